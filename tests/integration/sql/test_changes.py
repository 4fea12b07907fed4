"""Integration tests that extend `tests/unit/sql/test_changes.py`."""

from typing import Any

import pytest

import kafkalite
from tests.unit.sql.changes_kit import shop, take

pytestmark = pytest.mark.store("memory")


__all__ = ["shop"]  # fixtures

pytest.importorskip("duckdb")


def test_whole_numbers_may_be_followed_by_fractions(store: kafkalite.Store, shop: Any) -> None:
    """The records that are there at first show whole numbers only."""
    orders, customers = shop
    rows = store.sql("SELECT n FROM orders WHERE n > 2 EMIT CHANGES")
    sums = store.sql("SELECT _key, sum(n) AS total, max(n) FROM orders GROUP BY _key EMIT CHANGES")
    groups = store.sql("SELECT n, count(*) FROM orders GROUP BY n EMIT CHANGES")
    customers.append_many([{"rebate": 2}, {"rebate": 3}], keys=[b"alice", b"bob"])
    joined = store.sql("SELECT n * rebate FROM orders o JOIN customers c ON o._key = c._key EMIT CHANGES")
    assert next(rows) == (3,)
    assert sorted(take(sums, 3)) == [("alice", 1, 1), ("bob", 2, 2), ("carol", 3, 3)]
    assert take(groups, 3)
    assert take(joined, 2) == [(2,), (6,)]
    customers.append({"rebate": 0.5}, key=b"alice")
    orders.append_many([{"n": 9.5}, {"n": 1}], keys=[b"alice", b"bob"])
    assert next(rows) == (9.5,)
    assert sorted(take(sums, 2)) == [("alice", 10.5, 9.5), ("bob", 3, 2)]
    assert sorted(take(groups, 2)) == [(1, 2), (9.5, 1)]
    assert take(joined, 2) == [(4.75,), (3,)]

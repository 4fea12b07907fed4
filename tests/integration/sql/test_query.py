"""Integration tests that extend `tests/unit/sql/test_query.py`."""

import gc
import os
import signal
import threading

import pytest

import kafkalite

pytest.importorskip("duckdb")

from tests.unit.sql.query_kit import store

__all__ = ["store"]  # fixtures


@pytest.mark.parametrize("seconds", [0.002, 0.005, 0.05, 0.2])
def test_ctrl_c_ends_a_query(store: kafkalite.Store, seconds: float) -> None:
    list(store.sql("SELECT 1"))  # imports what it needs
    gc.collect()  # Python ignores an interrupt while it frees an object
    timer = threading.Timer(seconds, lambda: os.kill(os.getpid(), signal.SIGINT))
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012  (the interrupt may come as soon as the timer runs)
        timer.start()
        list(store.sql("SELECT count(*) FROM orders a, orders b, orders c, orders d, orders e WHERE a.id + e.id = 7"))
    timer.join()
    assert list(store.sql("SELECT count(*) FROM orders")) == [(100,)]


def test_a_fraction_far_from_both_ends_of_a_large_result(store: kafkalite.Store) -> None:
    """DuckDB reads ahead, but not without end."""
    prices = store.topic("prices", value=kafkalite.JSON)
    for price in [1] * 70 + [2.5] + [1]:
        prices.append_many([{"price": price}] * 4096)
    rows = list(store.sql("SELECT _offset, price FROM prices"))
    assert [offset for offset, _ in rows] == list(range(72 * 4096))
    assert sum(price for _, price in rows) == 4096 * 73.5
    text = "SELECT a.price FROM prices a JOIN orders ON a._offset % 100 = id"
    assert sum(price for (price,) in store.sql(text)) == 4096 * 73.5
    assert store.sql(text).arrow().num_rows == 72 * 4096

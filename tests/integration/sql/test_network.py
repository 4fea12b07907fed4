"""SQL and `to_arrow` through `kafka://`. Expected values come from the same calls on the served file."""

from collections.abc import Iterator
from itertools import islice
from pathlib import Path

import pytest

import kafkalite

pytest.importorskip("duckdb")
pytest.importorskip("confluent_kafka")

from tests.unit.sql.kit import catch_up, latest

Stores = tuple[kafkalite.Store, kafkalite.Store]


@pytest.fixture
def stores(tmp_path: Path) -> Iterator[Stores]:
    with (
        kafkalite.connect(tmp_path / "shop.klite") as local,
        kafkalite.serve(local, port=0) as server,
        kafkalite.connect(f"kafka://127.0.0.1:{server.port}") as remote,
    ):
        local.topic("items", cleanup_policy="compact").append_many(
            [b'{"name": "old"}', b'{"name": "tea"}', b'{"name": "rice"}'], keys=[b"0", b"0", b"1"]
        )
        local.topic("orders", partitions=2)
        add_orders(remote, range(20))
        yield local, remote


def add_orders(store: kafkalite.Store, numbers: range) -> None:
    store.topic("orders", value=kafkalite.JSON).append_many(
        [{"n": n, "item": str(n % 2)} for n in numbers],
        keys=[b"%d" % n for n in numbers],
        timestamps_ms=[1000 * (n + 1) for n in numbers],
    )


def test_queries_and_arrow_return_what_the_file_returns(stores: Stores) -> None:
    local, remote = stores
    for query in (
        "SELECT n FROM orders WHERE _timestamp > '1970-01-01 00:00:10' AND _offset > 1 ORDER BY n",
        "SELECT name, sum(n) FROM orders JOIN items ON item = items._key GROUP BY name ORDER BY name",
    ):
        assert list(remote.sql(query)) == list(local.sql(query)) != []
    first, second = (store.topic("orders").to_arrow().read_all().sort_by("n") for store in stores)
    assert first.num_rows == 20
    assert first == second
    rows = remote.sql("SELECT n, name FROM orders JOIN items ON item = items._key EMIT CHANGES")
    assert sorted(islice(rows, 20)) == [(n, "rice" if n % 2 else "tea") for n in range(20)]


def test_an_insert_resumes_on_either_backend_without_duplicates(stores: Stores) -> None:
    local, remote = stores
    statement = "INSERT INTO totals SELECT item, count(*) AS n FROM orders GROUP BY item EMIT CHANGES"
    assert catch_up(remote, statement)["read"] == 20
    for start, store in ((20, local), (30, remote)):
        add_orders(remote, range(start, start + 10))
        assert catch_up(store, statement)["read"] == 10
    assert latest(local, "totals") == {b"0": {"item": "0", "n": 20}, b"1": {"item": "1", "n": 20}}

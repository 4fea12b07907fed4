"""Integration tests that extend `tests/unit/sql/test_persistent.py`."""

import datetime as dt
from contextlib import nullcontext
from decimal import Decimal
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import OffsetOutOfRangeError

pytest.importorskip("duckdb")

from kafkalite.errors import QueryError
from kafkalite.formats.tables import chunk
from tests.unit.sql.kit import latest
from tests.unit.sql.persistent_kit import HOURLY, MINUTE_MS, TOTALS, add, click, counts, run, values

pytestmark = pytest.mark.store("memory")


def test_queries_read_each_other_s_results_with_their_types(store: kafkalite.Store) -> None:
    store.sql("CREATE STREAM orders (item STRING, amount DECIMAL(20, 2), time TIMESTAMP) WITH (value_format = 'json')")
    store.sql("CREATE STREAM z AS SELECT * FROM orders WHERE amount > 1")
    store.sql("CREATE TABLE y AS SELECT item, sum(amount) AS total, max(time) AS last FROM z GROUP BY item")
    store.sql("CREATE TABLE x AS SELECT last, sum(total) AS total FROM y GROUP BY last")
    assert [(row["name"], row["status"], row["lag"]) for row in store.sql("SHOW QUERIES")] == [
        (name, "new", 0) for name in "xyz"
    ]
    for amount, day in (("123456789012345678.99", 1), ("0.02", 3), ("10.50", 2)):
        store.topic("orders").append(
            b'{"item":"tea","amount":%s,"time":"2026-01-0%d 00:00:00"}' % (amount.encode(), day)
        )
        run(store)
    assert list(store.sql("SELECT last, total FROM x")) == [(dt.datetime(2026, 1, 2), Decimal("123456789012345689.49"))]  # noqa: DTZ001
    assert [name for (name,) in store.sql("SHOW TABLES")] == ["orders", "x", "y", "z"]


def test_a_query_may_be_created_before_its_source_has_records(store: kafkalite.Store) -> None:
    store.topic("orders")
    store.sql(f"CREATE {TOTALS}")
    store.sql("CREATE TABLE n AS SELECT count(*) AS items FROM totals WHERE total > 2 AND item <> ''")
    run(store)
    assert latest(store, "n") == {b"[]": {"items": 0}}
    add(store, 1, 2.5)
    run(store)
    assert latest(store, "n") == {b"[]": {"items": 1}}
    assert latest(store, "totals")[b"tea"]["total"] == 3.5


@pytest.mark.gate
def test_a_declaration_cannot_change_the_types_of_state(store: kafkalite.Store) -> None:
    add(store, 1)
    store.sql(f"CREATE {TOTALS}")
    run(store)
    with pytest.raises(QueryError, match=r"state .*'amount' is BIGINT"):
        store.sql("CREATE STREAM orders (item VARCHAR, amount VARCHAR)")
    store.sql("CREATE STREAM orders (item VARCHAR, amount BIGINT)")
    add(store, 2.5, 2)
    with pytest.raises(QueryError, match="BIGINT"):
        run(store)
    store.sql(f"CREATE OR REPLACE {TOTALS.replace(' AS ', " WITH (on_error = 'skip') AS ", 1)}")
    assert run(store)["totals"]["failed"] == 1
    assert latest(store, "totals")[b"tea"]["total"] == 3


def test_an_aggregate_continues_with_try_cast(store: kafkalite.Store) -> None:
    add(store, "1", "x", "3")
    store.sql(f"CREATE {TOTALS.replace('(amount)', '(CAST(amount AS INT))')}")
    with pytest.raises(QueryError, match="TRY_CAST"):
        run(store)
    store.sql(f"CREATE OR REPLACE {TOTALS.replace('(amount)', '(TRY_CAST(amount AS INT))')}")
    run(store)
    assert latest(store, "totals")[b"tea"]["total"] == 4


@pytest.mark.gate
def test_a_query_that_has_read_nothing_can_change_freely(store: kafkalite.Store) -> None:
    store.topic("orders")
    store.sql("CREATE TABLE totals AS SELECT max(amount) AS largest FROM orders")
    run(store)
    store.sql(f"CREATE OR REPLACE {TOTALS}")
    add(store, 2)
    run(store)
    assert list(store.sql("SELECT item, total FROM totals")) == [("tea", 2)]
    assert len(store.admin.groups()) == 1


@pytest.mark.parametrize(
    ("select", "first", "odd", "text"),
    [
        ("amount::VARCHAR AS a", 1, {"amount": 1.5}, "would change from BIGINT to DOUBLE"),
        ("amount // 2 AS a", 1, {"amount": 1.5}, "would change from BIGINT to DOUBLE"),
        ("amount > '5' AS a", "9", {"amount": 10}, "order numbers as text"),
        ("amount", 1, {"Amount": 1}, "ambiguous"),
    ],
)
def test_a_record_that_would_change_the_meaning_of_a_column_fails(
    store: kafkalite.Store, select: str, first: Any, odd: dict[str, Any], text: str
) -> None:
    add(store, first)
    store.sql(f"CREATE STREAM out WITH (dead_letter = 'dead') AS SELECT {select} FROM orders")
    run(store)
    store.topic("orders", value=kafkalite.JSON).append_many([odd, {"amount": first}])
    assert run(store)["out"]["failed"] == 1
    assert values(store, "out") == values(store, "out")[:1] * 2
    assert text.encode() in (dict(next(store.topic("dead").read()).headers)["_dlq.errors.message"] or b"")


def test_the_types_of_a_new_query_come_from_all_records(store: kafkalite.Store) -> None:
    add(store, *[1] * 600, "x", *[1] * 600)
    store.sql("CREATE TABLE out AS SELECT amount, count(*) AS n FROM orders GROUP BY amount")
    run(store)
    assert {key: row["n"] for key, row in latest(store, "out").items()} == {b"1": 1200, b"x": 1}


def test_a_query_stops_when_its_topics_no_longer_mean_the_same(store: kafkalite.Store) -> None:
    add(store, 1)
    store.sql(f"CREATE {TOTALS}")
    run(store)
    store.topic("totals").alter(partitions=3, key_partitioning="any")
    add(store, 2)
    with pytest.raises(QueryError, match=r"'totals'.*topic repartition"):
        run(store)
    store.delete_topic("totals")
    store.topic("totals", cleanup_policy="compact")
    with pytest.raises(QueryError, match=r"table .* was deleted"):
        run(store)
    store.topic("orders").alter(cleanup_policy="compact")
    with pytest.raises(QueryError, match="cleanup policy of 'orders'"):
        run(store)


@pytest.mark.parametrize("removed", [1, 2])
def test_records_after_create_must_not_be_removed_before_the_first_run(store: kafkalite.Store, removed: int) -> None:
    add(store, 1)
    store.sql(f"CREATE {TOTALS}")
    add(store, 2, 3)
    store.topic("orders").delete_records({0: removed})
    with pytest.raises(OffsetOutOfRangeError) if removed == 2 else nullcontext():
        assert run(store)["totals"]["read"] == 2


@pytest.mark.gate
def test_a_backlog_in_one_partition_is_not_late(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nor does a partition without records keep windows open."""
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 2)
    store.topic("clicks", partitions=3)
    for partition in (0, 1):
        for minute in (0, 60, 120, 180, 250 * (1 - partition) or 181):
            click(store, minute, partition=partition)
    store.sql(HOURLY)
    assert run(store)["hourly"]["late"] == 0
    assert counts(store) == [(0, 2), (1, 2), (2, 2), (3, 3)]


@pytest.mark.parametrize("query", ["AS SELECT n", "AS SELECT n % 5 AS _key, n", "WITH (partitions = 1) AS SELECT *"])
def test_a_derived_stream_keeps_event_time_in_order(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, query: str
) -> None:
    monkeypatch.setattr(chunk, "CHUNK_RECORDS", 16)
    source = store.topic("source", partitions=3, value=kafkalite.JSON)
    for partition in range(3):
        for minute in range(partition, 60, 3):
            source.append({"n": minute}, timestamp_ms=minute * 10 * MINUTE_MS, partition=partition)
    store.sql(f"CREATE STREAM clicks {query} FROM source")
    store.sql(HOURLY)
    assert run(store)["hourly"]["late"] == 0
    assert counts(store) == [(hour, 6) for hour in range(9)]
    assert sorted(record.timestamp_ms for record in store.topic("hourly").read())[1] == 60 * MINUTE_MS

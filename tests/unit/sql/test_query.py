"""Queries over topics: which records they see, their restrictions, and their errors."""

import gc
import threading
from collections import deque
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import CorruptRecordError, QueryError, UnsupportedError

pytest.importorskip("duckdb")

from kafkalite.sql import database, lease
from tests.unit.sql.query_kit import store

__all__ = ["store"]  # fixtures


def test_a_topic_is_a_table(store: kafkalite.Store) -> None:
    result = store.sql("SELECT item, count(*) AS n, sum(amount) FROM orders GROUP BY item ORDER BY n")
    assert result.columns == ("item", "n", "sum(amount)")
    assert list(result) == [("pot", 34, 841.5), ("tea", 66, 1633.5)]


@pytest.mark.parametrize(
    ("condition", "count"),
    [
        ("_timestamp >= '1970-01-01 01:00'", 40),
        ("_timestamp BETWEEN '1970-01-01 00:10' AND '1970-01-01 00:19:59'", 10),
        ("_timestamp > now() - INTERVAL 1 HOUR", 0),
        ("_key = '3'", 10),
        ("_key LIKE '3%' AND amount > 10", 8),
        ("_partition IN (0, 2) OR _partition = 1", 100),
        ("_offset < 5", 15),
        ("_offset IN (1, 3) AND item IS NOT NULL", 6),
        ("item = 'pot' AND amount BETWEEN 3 AND 6", 3),
        ("amount IS NULL", 0),
        ("_headers['a'] IS NULL AND id % 2 = 0", 50),
        ("_value LIKE '%\"id\":42,%'", 1),
    ],
)
def test_conditions_are_exact(store: kafkalite.Store, condition: str, count: int) -> None:
    assert [*store.sql(f"SELECT count(*) FROM orders WHERE {condition}")] == [(count,)]
    rows = list(store.sql(f"SELECT id, _error FROM orders WHERE {condition}"))
    assert len({row["id"] for row in rows}) == count
    assert {row["_error"] for row in rows} <= {None}


def test_topics_can_be_joined(store: kafkalite.Store) -> None:
    prices = store.topic("Item-prices", value=kafkalite.JSON)
    prices.append_many([{"price": 3}, {"price": 8}], keys=[b"tea", b"pot"])
    text = 'SELECT o.id, p.price FROM Orders o JOIN "item-prices" p ON o.item = p._key WHERE o.id < ? ORDER BY o.id'
    assert list(store.sql(text, [3])) == [(0, 8), (1, 3), (2, 3)]
    assert list(store.sql("SELECT id FROM orders WHERE id = $id", {"id": 5})) == [(5,)]


@pytest.mark.parametrize("key_index", [False, True])
def test_a_compacted_topic_is_its_latest_state(store: kafkalite.Store, key_index: bool) -> None:
    stock = store.topic(
        "stock", partitions=2, value=kafkalite.optional(kafkalite.JSON), cleanup_policy="compact", key_index=key_index
    )
    for number in range(30):
        stock.append({"pieces": number}, key=b"%d" % (number % 5), timestamp_ms=number * 1000)
    stock.append(None, key=b"0", timestamp_ms=31_000)
    assert sorted(store.sql("SELECT _key, pieces FROM stock")) == [("1", 26), ("2", 27), ("3", 28), ("4", 29)]
    assert list(store.sql("SELECT count(*) FROM stock WHERE _timestamp < '1970-01-01 00:00:20'")) == [(0,)]
    assert list(store.sql("SELECT _key FROM stock WHERE _timestamp > '1970-01-01 00:00:28'")) == [("4",)]
    assert list(store.sql("SELECT count(*) FROM stock a JOIN stock b USING (_key)")) == [(4,)]


def test_types_of_handles_are_used(store: kafkalite.Store) -> None:
    packed = store.topic("packed", key=int, value=kafkalite.MSGPACK)
    packed.append({"id": 5}, key=1)
    assert list(store.sql("SELECT _key, id FROM packed", topics=[packed])) == [(1, 5)]


@pytest.mark.parametrize(("method", "library"), [("df", "pandas"), ("pl", "polars")])
def test_results_are_data_frames(store: kafkalite.Store, method: str, library: str) -> None:
    pytest.importorskip(library)
    assert list(getattr(store.sql("SELECT id FROM orders ORDER BY id LIMIT 3"), method)()["id"]) == [0, 1, 2]


def test_times_are_in_utc(store: kafkalite.Store) -> None:
    text = "SELECT current_setting('TimeZone') AS zone"
    assert list(store.sql(text)) == [("UTC",)]
    assert store.sql(text).arrow().to_pylist() == [{"zone": "UTC"}]


def test_results_are_rows_or_tables(store: kafkalite.Store) -> None:
    text = "SELECT id, item FROM orders WHERE id < 2 ORDER BY id"
    assert store.sql(text).arrow().to_pylist() == [{"id": 0, "item": "pot"}, {"id": 1, "item": "tea"}]
    assert sum(1 for _ in store.sql("SELECT * FROM orders a, orders b LIMIT 2500")) == 2500


def test_a_query_sees_what_was_there_at_the_call(store: kafkalite.Store) -> None:
    result = store.sql("SELECT id FROM orders")
    store.topic("orders", value=kafkalite.JSON).append({"id": 100})
    assert sum(1 for _ in result) == 100


@pytest.mark.parametrize(
    ("text", "error", "message"),
    [
        ("SELEC 1", QueryError, "syntax error"),
        ("SELECT * FROM ordrs", QueryError, "ordrs does not exist"),
        ("SELECT nothing FROM orders", QueryError, "nothing"),
        ("SELECT id::DATE FROM orders", QueryError, "DATE"),
        ("SELECT 1; SELECT 2", QueryError, "2 statements"),
        ("", QueryError, "0 statements"),
        ("DELETE FROM orders", UnsupportedError, "DELETE .*tombstone"),
        ("INSERT INTO copy SELECT * FROM orders", UnsupportedError, "ends in EMIT CHANGES"),
        ("SELECT * FROM read_text('/etc/passwd')", QueryError, "disabled"),
        ("SELECT * FROM '/etc/passwd'", QueryError, "does not exist"),
        ("SELECT * FROM store", QueryError, "does not exist"),
        ("ATTACH 'x.db'", UnsupportedError, "ATTACH"),
        ("COPY orders TO 'x.csv'", UnsupportedError, "COPY"),
        ("SET enable_external_access = true", UnsupportedError, "SET"),
        ("SELECT getenv('HOME')", QueryError, "getenv"),
    ],
)
def test_invalid_statements_are_refused(
    store: kafkalite.Store, text: str, error: type[Exception], message: str
) -> None:
    with pytest.raises(error, match=message):
        list(store.sql(text))


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("SELECT * FROM ordrs", "did you mean 'orders'"),
        ("SELECT * FROM elsewhere", "SHOW TABLES"),
        ("SELECT * FROM order-events", 'double quotes: "order-events"'),
        ("SELECT * FROM orders.failed", 'double quotes: "orders.failed"'),
        ("SELECT * FROM group", 'double quotes: "group"'),
        ("SELECT * FROM 'orders.failed'", 'double quotes: "orders.failed"'),
        ('SELECT id FROM "orders.failed"', "'orders.failed' is empty"),
    ],
)
def test_an_error_names_the_topic_that_the_query_means(store: kafkalite.Store, text: str, hint: str) -> None:
    for name in ("order-events", "orders.failed", "group"):
        store.topic(name)
    with pytest.raises(QueryError, match=hint):
        store.sql(text)
    with pytest.raises(QueryError) as error:
        store.sql("SELECT ( FROM orders")
    assert "double quotes" not in str(error.value)


@pytest.mark.parametrize(
    "text", ["SELECT level FROM logs", "SELECT logs.level FROM logs", "SELECT level FROM logs EMIT CHANGES"]
)
def test_a_missing_column_of_a_text_topic_points_to_the_value(store: kafkalite.Store, text: str) -> None:
    store.topic("logs", value=str).append('{"level": "info"}')

    with pytest.raises(QueryError, match=r"'logs' .*without fields.*select _value"):
        next(store.sql(text))

    assert list(store.sql("SELECT _value->>'level' FROM logs")) == [("info",)]


def test_a_missing_column_of_a_json_topic_does_not_point_to_the_value(store: kafkalite.Store) -> None:
    with pytest.raises(QueryError) as error:
        store.sql("SELECT level FROM orders")

    assert "without fields" not in str(error.value)


def test_show_tables_lists_the_topics(store: kafkalite.Store) -> None:
    store.topic("order-events")
    assert list(store.sql("show tables;")) == [("order-events",), ("orders",)]
    assert list(store.sql("SHOW TABLES")) == [("order-events",), ("orders",)]


def test_a_query_that_needs_too_much_memory_fails(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(database.SETTINGS, "memory_limit", "20MB")
    monkeypatch.setattr(lease, "_kept", deque())  # Only a new database has the setting, and only this test gets it.
    with pytest.raises(QueryError, match="Out of Memory"):
        list(store.sql("SELECT a.id, random() r FROM orders a, orders b, orders c, orders d ORDER BY r"))


def test_topics_that_differ_only_in_case(store: kafkalite.Store) -> None:
    store.topic("ORDERS", value=kafkalite.JSON).append({"id": 1})
    assert list(store.sql("SELECT count(*) FROM ORDERS")) == [(1,)]
    with pytest.raises(UnsupportedError, match="case"):
        store.sql("SELECT * FROM orders, ORDERS")


def test_an_error_of_reading_is_raised_as_it_is(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: Any) -> Any:
        raise CorruptRecordError("offsets 3 to 4")

    monkeypatch.setattr("kafkalite.local.read.log_reader.LogReader.next_batch", broken)
    store.topic("typed")  # has no sample to read
    with pytest.raises(CorruptRecordError, match="3 to 4"):
        list(store.sql("SELECT id FROM orders"))


def test_whole_numbers_may_have_fractions_between_them(store: kafkalite.Store) -> None:
    """A sample of the first and last records does not show them."""
    prices = store.topic("prices", value=kafkalite.JSON)
    prices.append_many([{"price": price} for price in [1] * 600 + [2.5, 2.5] + [1] * 600])
    assert list(store.sql("SELECT sum(price), count(price) FROM prices")) == [(1205, 1202)]
    assert list(store.sql("SELECT count(*) FROM prices WHERE price > 2")) == [(2,)]
    assert store.sql("SELECT price FROM prices WHERE price > 1").arrow().to_pylist() == [{"price": 2.5}] * 2


def test_a_field_may_be_null_at_both_ends(store: kafkalite.Store) -> None:
    for name, value in {"text": "X", "number": 5, "other": [1]}.items():
        topic = store.topic(name, value=kafkalite.JSON)
        topic.append_many([{"x": part} for part in [None] * 600 + [value] + [None] * 600])
    assert list(store.sql("SELECT count(*) FROM text WHERE x = 'X'")) == [(1,)]
    assert list(store.sql("SELECT max(x) + 1 FROM number WHERE x > 4")) == [(6,)]
    assert list(store.sql("SELECT x->>0 FROM other WHERE x IS NOT NULL")) == [("1",)]


@pytest.mark.needs("proc")
def test_an_error_leaves_no_threads(store: kafkalite.Store) -> None:
    """DuckDB's threads end with its database, which an error must not keep until the next garbage collection."""

    def count() -> int:
        return sum(1 for _ in Path("/proc/self/task").iterdir())

    assert list(store.sql("SELECT count(*) FROM orders")) == [(100,)]
    gc.collect()
    before = count()
    gc.disable()
    try:
        for _ in range(10):
            with pytest.raises(QueryError):
                store.sql("SELECT nothing FROM orders")
        assert count() <= before + 10  # those of the last error, which pytest may still hold
    finally:
        gc.enable()


def test_threads_query_at_the_same_time(store: kafkalite.Store) -> None:
    results: list[Any] = []
    threads = [
        threading.Thread(target=lambda: results.append(list(store.sql("SELECT sum(id) FROM orders")))) for _ in range(4)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert results == [[(4950,)]] * 4

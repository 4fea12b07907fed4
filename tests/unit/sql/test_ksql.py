"""ksqlDB syntax either works, or raises an error that names the supported alternative."""

import re
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConfigError, QueryError, TopicSettingsError, UnsupportedError

pytest.importorskip("duckdb")

from kafkalite.sql.ksql import SPELLINGS
from tests.kit.table import check_each
from tests.unit.sql.kit import catch_up, latest

pytestmark = pytest.mark.store("memory")

CHANGE = {"ts_ms": 1500, "path": "ts_ms", "source": {"ts_ms": 1000, "db": {"name": "shop"}}, "tags": ["x"]}


def forms(select: str) -> list[str]:
    """Return a query as a plain, a streaming and a persistent one."""
    return [select, f"{select} EMIT CHANGES", f"INSERT INTO out {select} EMIT CHANGES"]


@pytest.mark.parametrize("is_declared", [True, False])
def test_what_duckdb_would_misread_is_refused(store: kafkalite.Store, is_declared: bool) -> None:
    store.topic("changes", value=kafkalite.JSON).append(CHANGE)
    if is_declared:
        columns = "ts_ms BIGINT, path STRING, source STRUCT<ts_ms BIGINT, db STRUCT<name STRING>>, tags ARRAY<STRING>"
        store.sql(f"CREATE STREAM changes ({columns})")

    def refused(item: str, advice: str) -> None:
        for text in forms(f"SELECT {item} FROM changes c"):
            with pytest.raises(QueryError, match=re.escape(advice)):
                store.sql(text)

    def works(item: str, expected: str) -> None:
        for text in forms(f"SELECT ({item})::VARCHAR FROM changes")[:2]:
            assert next(store.sql(text)) == (expected,)

    rows = [
        ("source->ts_ms", "source.ts_ms"),
        ("c.source -> /* the commit */ TS_MS + 1", "source->>'TS_MS'"),
        ('source->"ts_ms"', "source->>'ts_ms'"),
        ("source->db->name", "source.db"),
        ("source->'db'->path", "….path"),
        ("[source][1]->ts_ms", "….ts_ms"),
        ("source->*", "source.*"),
        ("list_filter(tags, tag -> tag = 'x')", "lambda x:"),
        ("REGEXP_EXTRACT('t.', path)", "REGEXP_EXTRACT(text, 't.')"),
        ("regexp_extract_all('(t).', c.path, 1)", "second argument"),
    ]
    check_each(rows, refused)
    rows = [
        ("source.ts_ms", "1000"),
        ("source->'ts_ms'", "1000"),
        ("source->'db'->>'name'", "shop"),
        ("tags->0", '"x"'),
        ("source->lower(path)", "1000"),
        ("json_extract(source, path)", "1000"),
        ("'a->b'", "a->b"),
        ("regexp_extract(path, 't.') || regexp_extract('ab', 'b') || regexp_extract(('ts_ms'), path)", "tsbts_ms"),
    ]
    check_each(rows, works)


def test_an_error_names_our_spelling(store: kafkalite.Store) -> None:
    store.topic("events", value=kafkalite.JSON).append({"n": 1})
    store.topic("empty")

    def check(select: str, ours: str) -> None:
        for text in forms(select):
            with pytest.raises(QueryError, match=f"For ksqlDB's .*{re.escape(ours)}"):
                store.sql(text)

    rows = [
        ("SELECT ROWTIME FROM events", "_timestamp"),
        ("SELECT rowtime AS rowtime FROM events", "_timestamp"),
        ("SELECT n FROM events e WHERE e.ROWTIME > 0", "_timestamp"),
        ("SELECT ROWTIME FROM empty", "_timestamp"),
        ("SELECT count(*) FROM events GROUP BY ROWKEY", "_key"),
        ("SELECT max(RowPartition) FROM events", "_partition"),
        ("SELECT count(*) FROM events HAVING max(ROWOFFSET) > 1", "_offset"),
        ("SELECT WINDOWSTART FROM events", "window_start"),
        ("SELECT n, COLLECT_LIST(n) FROM events GROUP BY n", "list(x)"),
        ("SELECT EXTRACTJSONFIELD(_value, '$.n') FROM events", "->>"),
        ("SELECT unix_timestamp(n) FROM empty", "epoch_ms"),
    ]
    check_each(rows, check)
    builtin = {name for (name,) in store.sql("SELECT function_name FROM duckdb_functions()")}
    assert not builtin & set(SPELLINGS), "these would cause no error"
    store.topic("own", value=kafkalite.JSON).append({"rowtime": 7})
    assert next(store.sql("SELECT ROWTIME FROM own EMIT CHANGES")) == (7,)


def test_the_clock_only_says_where_a_streaming_query_starts(store: kafkalite.Store) -> None:
    store.topic("events", value=kafkalite.JSON).append({"n": 1})

    def refused(select: str) -> None:
        plain, *streaming = forms(select)
        list(store.sql(plain))
        for text in streaming:
            with pytest.raises(UnsupportedError, match=r"current time .*now\(\)"):
                store.sql(text)

    rows = [
        "SELECT n FROM events GROUP BY n HAVING max(_timestamp) < now() - INTERVAL 5 MINUTES",
        "SELECT n, now() AS seen FROM events",
        "SELECT CURRENT_TIMESTAMP - _timestamp FROM events",
        "SELECT count(*) FILTER (_timestamp > now()) FROM events",
        "SELECT count(*) FROM events GROUP BY today()",
        "SELECT count(*) FROM events WHERE _timestamp > now() - INTERVAL 1 HOUR",
        "SELECT count(*) FROM events WHERE _timestamp >= current_date",
        "SELECT n FROM events WHERE _timestamp < now()",
        "SELECT n FROM events WHERE NOT _timestamp > now()",
        "SELECT n FROM events WHERE to_timestamp(n) > now()",
        "SELECT n FROM events WHERE _timestamp > now() - to_seconds(n)",
    ]
    check_each(rows, refused)
    rows = [
        "SELECT n FROM events e WHERE n > 0 AND now() - INTERVAL 1 HOUR <= e._timestamp",
        "SELECT n FROM events WHERE _timestamp >= current_date",
        "SELECT count(*) FROM events WHERE _timestamp > now()",
        (
            "SELECT count(*) FROM events WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 DAY) "
            "WHERE _timestamp > now() - INTERVAL 1 DAY"
        ),
    ]
    check_each(rows, lambda select: store.sql(f"{select} EMIT CHANGES"))


BY_OFFSET = """
    SELECT latest_by_offset(x) AS a, EARLIEST_BY_OFFSET(x, true) AS b, latest_by_offset(x, false) AS c,
        earliest_by_offset(x, false) AS d, latest_by_offset(x) FILTER (_offset < 2) AS e
    FROM events
"""


@pytest.mark.parametrize(
    ("kind", "first", "second"),
    [
        (None, 9, 0.5),
        (None, "it's, {a}: \\ \"", "NULL"),
        (None, " ", ""),
        ("ARRAY<STRING>", ["NULL", None, "a, b"], []),
        ("MAP<STRING, INT>", {"b=": 1}, {"a": None}),
        ("STRUCT<s STRING>", {"s": "'"}, {"s": None}),
        ("JSON", {"a": ["'\\"]}, {"b": "null"}),
    ],
)
def test_by_offset_across_restarts(store: kafkalite.Store, kind: str | None, first: Any, second: Any) -> None:
    events = store.topic("events", value=kafkalite.JSON)
    if kind:
        store.sql(f"CREATE STREAM events (x {kind})")
    for time_ms, x in zip((4, 3, 2, 1), (None, first, second, None), strict=True):
        events.append({"x": x}, timestamp_ms=time_ms)
        catch_up(store, f"INSERT INTO out {BY_OFFSET} EMIT CHANGES")
    assert latest(store, "out") == {b"[]": {"a": second, "b": first, "c": None, "d": None, "e": first}}
    _, first_stored, second_stored, _ = (x for (x,) in store.sql("SELECT x FROM events"))
    assert (
        next(store.sql(BY_OFFSET))
        == next(store.sql(f"{BY_OFFSET} EMIT CHANGES"))
        == (second_stored, first_stored, None, None, first_stored)
    )


def test_timestamps_order_the_records_of_different_partitions(store: kafkalite.Store) -> None:
    events = store.topic("events", partitions=2, value=kafkalite.JSON)
    for partition, time_ms, x in ((0, 20, "a"), (0, 30, "b"), (1, 10, "c"), (0, 35, "d"), (1, 40, "e")):
        events.append({"x": x}, partition=partition, timestamp_ms=time_ms)
    for text in forms("SELECT earliest_by_offset(x), upper(latest_by_offset(x)) FROM events WHERE x <> ?")[:2]:
        row = next(store.sql(text, ["z"]))
        assert dict(row) == {"earliest_by_offset(x)": "c", "upper(latest_by_offset(x))": "E"}


def test_by_offset_uses_the_offsets_of_the_stream(store: kafkalite.Store) -> None:
    store.topic("events", value=kafkalite.JSON).append_many([{"x": 1}, {"x": 2}], keys=[b"a", b"b"])
    store.topic("names", cleanup_policy="compact").append_many([b'{"name": "B"}', b'{"name": "A"}'], keys=[b"b", b"a"])
    joined = "SELECT latest_by_offset(name) AS name FROM names JOIN events e USING (_key)"
    assert list(store.sql(f"WITH one AS ({joined}) SELECT name, $n FROM one", {"n": 1})) == [("B", 1)]

    def refused(text: str, advice: str) -> None:
        with pytest.raises((UnsupportedError, QueryError), match=advice):
            store.sql(text)

    rows = [
        *((text, "ORDER BY _offset") for text in forms("SELECT latest_by_offset(x, 2) FROM events")),
        ("SELECT latest_by_offset() FROM events", "are supported"),
        ("SELECT latest_by_offset(DISTINCT x) FROM events", "are supported"),
        ("SELECT earliest_by_offset(x) FROM (FROM events)", "arg_min"),
        ("SELECT latest_by_offset(a.x) FROM events a, events b", "exactly one stream"),
        ("SELECT latest_by_offset(x) OVER () FROM events", "without OVER"),
    ]
    check_each(rows, refused)


def test_by_offset_stops_if_the_offsets_start_again(store: kafkalite.Store) -> None:
    text = "INSERT INTO out SELECT latest_by_offset(x) AS x FROM events EMIT CHANGES"
    store.topic("events", value=kafkalite.JSON).append_many([{"x": 1}, {"x": 2}])
    catch_up(store, text)
    store.delete_topic("events")
    store.topic("events", value=kafkalite.JSON).append({"x": 3})
    with pytest.raises(QueryError, match="deleted and created again"):
        catch_up(store, text)


def test_with_takes_topic_settings(store: kafkalite.Store) -> None:
    store.topic("events", value=kafkalite.JSON).append({"n": 1})
    count = "AS SELECT count(*) AS n FROM events"

    def created(text: str, expected: dict[str, Any]) -> None:
        store.sql(text)
        assert store.topic("t").settings.items() >= expected.items()
        store.sql("DROP STREAM t DELETE TOPIC")

    def refused(text: str, error: type[Exception], advice: str) -> None:
        with pytest.raises(error, match=advice):
            store.sql(text)
        assert "t" not in store.topics()

    accepted = [
        ("CREATE STREAM t (n INT) WITH (RETENTION_MS=5000)", {"retention_ms": 5000, "cleanup_policy": "delete"}),
        ("CREATE STREAM t WITH (retention_ms=-1, retention_bytes = -1) AS FROM events", {"retention_ms": -1}),
        ("CREATE STREAM t WITH ('max.message.bytes' = '900') AS FROM events", {"max_message_bytes": 900}),
        (f"CREATE TABLE t WITH (key_index = true) {count}", {"key_index": True, "cleanup_policy": "compact"}),
        ("CREATE TABLE t (n INT) WITH (min_cleanable_dirty_ratio = 0.25)", {"min_cleanable_dirty_ratio": 0.25}),
        (
            f"CREATE TABLE t WITH (retention_ms = 5000) {count} WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 DAY)",
            {"retention_ms": 5000, "cleanup_policy": "compact,delete"},
        ),
    ]
    check_each(accepted, created)
    rows = [
        ("CREATE STREAM t (n INT) WITH (retention_ms = 'long')", ConfigError, "milliseconds"),
        ("CREATE STREAM t (n INT) WITH (retention = 5)", UnsupportedError, "such as retention_ms"),
        ("CREATE STREAM t (n INT) WITH (replicas = 3)", UnsupportedError, "replicated store"),
        ("CREATE STREAM t (n INT) WITH (cleanup_policy = 'compact')", QueryError, "use CREATE TABLE"),
        (f"CREATE TABLE t WITH (cleanup_policy = 'delete') {count}", UnsupportedError, "not compacted"),
        (f"CREATE TABLE t WITH (retention_ms = 5000) {count}", ConfigError, "compact,delete"),
        ("INSERT INTO t WITH (cleanup_policy = 'compact') SELECT n FROM events EMIT CHANGES", QueryError, "need a key"),
        ("CREATE STREAM events (n INT) WITH (retention_ms = 5000)", TopicSettingsError, "not 5000"),
        ("CREATE STREAM events (n INT) WITH (partitions = 2)", TopicSettingsError, "not 2"),
    ]
    check_each(rows, refused)
    store.sql("CREATE STREAM copy WITH (retention_ms = 5000) AS FROM events")
    store.sql("CREATE STREAM IF NOT EXISTS copy WITH (retention_ms = 6000) AS FROM events")
    refused("CREATE OR REPLACE STREAM copy WITH (retention_ms = 6000) AS FROM events", TopicSettingsError, "alter")

"""CREATE, DROP, SHOW QUERIES, `on_error`, and windows of persistent queries."""

import contextlib
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

import kafkalite
from kafkalite.errors import ProducerFencedError

pytest.importorskip("duckdb")

from kafkalite.errors import ConfigError, QueryError, UnsupportedError
from kafkalite.sql.catalog import Catalog, last_checkpoint, read_latest
from kafkalite.sql.event_time import EventTime
from kafkalite.sql.persistent import QueryExecution
from kafkalite.sql.stream import TopicStream
from tests.kit.stalls import stalled_flushes
from tests.unit.sql.kit import latest
from tests.unit.sql.persistent_kit import HOURLY, MINUTE_MS, TOTALS, add, click, counts, run, values

pytestmark = pytest.mark.store("memory")


def test_replace_continues_at_the_same_offsets(store: kafkalite.Store) -> None:
    add(store, 1, 7)
    store.sql("CREATE STREAM large AS SELECT amount FROM orders WHERE amount > 5")
    run(store)
    with pytest.raises(QueryError, match=r"exists: .*CREATE OR REPLACE"):
        store.sql("CREATE STREAM LARGE AS SELECT amount FROM orders")
    store.sql("CREATE STREAM IF NOT EXISTS large AS SELECT 0 AS amount FROM orders")
    add(store, 2, 8)
    run(store)
    store.sql("CREATE OR REPLACE STREAM large AS SELECT amount, item FROM orders")
    add(store, 3)
    assert run(store)["large"]["read"] == 5
    assert values(store, "large") == [{"amount": 7}, {"amount": 8}, {"amount": 3, "item": "tea"}]


def test_replace_emits_the_groups_again_if_the_state_fits(store: kafkalite.Store) -> None:
    add(store, 1, 7)
    add(store, 2, item="pot")
    store.sql(f"CREATE {TOTALS}")
    run(store)
    for change in (("sum(", "max("), ("GROUP", "WHERE amount > 1 GROUP"), ("BY item", "BY item, amount")):
        with pytest.raises(QueryError, match=r"state .*new SQL"):
            store.sql(f"CREATE OR REPLACE {TOTALS.replace(*change)}")
    store.sql(f"CREATE OR REPLACE {TOTALS.replace('sum(amount) AS total', 'avg(AMOUNT) AS mean')} HAVING count(*) > 1")
    assert run(store)["totals"]["read"] == 3
    assert latest(store, "totals") == {b"tea": {"item": "tea", "mean": 4}, b"pot": None}
    assert next(store.sql("SELECT * FROM totals")).columns[:2] == ("item", "mean")


@pytest.mark.gate
def test_drop_removes_the_query_and_keeps_the_records(store: kafkalite.Store) -> None:
    add(store, 1)
    add(store, 2, item="pot")
    store.sql(f"CREATE {TOTALS}")
    store.sql("CREATE TABLE copy AS SELECT * FROM totals")
    run(store)

    with pytest.raises(QueryError, match="'copy' reads 'totals'"):
        store.sql("DROP TABLE totals DELETE TOPIC")
    store.sql("DROP TABLE totals")
    assert len(latest(store, "totals")) == 2

    store.sql(f"CREATE {TOTALS.replace('GROUP', 'WHERE amount > 1 GROUP')}")
    run(store)
    assert list(store.sql("SELECT item, total FROM copy")) == [("pot", 2)]

    for name in ("copy", "totals"):
        store.sql(f"DROP TABLE {name} DELETE TOPIC")
    assert store.topics() == ["_sql", "orders"]
    assert store.admin.groups() == []
    assert read_latest(store, "_sql") == {}

    with pytest.raises(QueryError, match="no query"):
        store.sql("DROP TABLE totals")
    store.sql("DROP TABLE IF EXISTS totals")


def test_a_stream_is_not_created_onto_the_rows_of_a_dropped_query(store: kafkalite.Store) -> None:
    create = "CREATE STREAM large AS SELECT amount FROM orders"
    add(store, 7)
    store.sql(create)
    run(store)
    store.sql("DROP STREAM large")

    with pytest.raises(QueryError, match=r'DROP STREAM "large" DELETE TOPIC.*CREATE OR REPLACE'):
        store.sql(create)

    store.sql('DROP STREAM "large" DELETE TOPIC')
    store.sql(create)
    run(store)
    assert len(values(store, "large")) == 1


def test_drop_fences_a_running_query(store: kafkalite.Store) -> None:
    add(store, 1)
    running = store.sql("INSERT INTO out SELECT * FROM orders EMIT CHANGES")
    next(running)
    store.sql("DROP STREAM out")
    with pytest.raises(ProducerFencedError):
        next(running)
    assert values(store, "out") == []


@pytest.mark.parametrize(
    ("statement", "error", "text"),
    [
        ("CREATE STREAM x AS SELECT count(*) FROM orders", UnsupportedError, "use CREATE TABLE"),
        ("CREATE STREAM x AS SELECT * FROM stock", UnsupportedError, "use CREATE TABLE"),
        ("CREATE TABLE x AS SELECT * FROM orders", UnsupportedError, "use CREATE STREAM"),
        ("INSERT INTO other SELECT count(*) FROM orders EMIT CHANGES", UnsupportedError, "not compacted"),
        ("INSERT INTO other SELECT * FROM stock EMIT CHANGES", UnsupportedError, "not compacted"),
        ("INSERT INTO stock SELECT item FROM orders EMIT CHANGES", QueryError, "need a key"),
        ("CREATE STREAM other AS SELECT * FROM orders", QueryError, "already has records"),
        ("CREATE TABLE x AS SELECT n AS _key FROM stock", UnsupportedError, "GROUP BY.*new key"),
        ("CREATE TABLE x AS SELECT _key, count(*) FROM orders GROUP BY _key, item", UnsupportedError, "_key AS id"),
        ("CREATE STREAM x AS SELECT _offset, item FROM orders", QueryError, "rename it with AS"),
        ("CREATE STREAM x AS SELECT _value, item FROM orders", QueryError, "no room for 'item'"),
        ("CREATE STREAM x AS SELECT itme FROM orders", QueryError, "itme"),
        ("CREATE STREAM x WITH (on_error = 'log') AS FROM orders", ConfigError, "raise, skip, dead_letter"),
        ("CREATE STREAM x WITH (dead_letter = 'orders') AS FROM orders", ConfigError, "own results"),
        ("CREATE STREAM x WITH (timestamp = 'at') AS FROM orders", UnsupportedError, "AS _timestamp"),
        ("CREATE STREAM x WITH (value_format = 'AVRO') AS FROM orders", UnsupportedError, "write JSON"),
        ("CREATE STREAM x-y AS FROM orders", QueryError, "double quotes"),
        ("CREATE STREAM x AS FROM orders; DROP STREAM x", QueryError, "several statements"),
        ("CREATE STREAM x AS SELECT item FROM orders EMIT FINAL", UnsupportedError, "needs a WINDOW"),
        ("CREATE TABLE x AS SELECT count(*) FROM orders WINDOW TUMBLING (SIZE 0 DAYS)", QueryError, "positive"),
        ("CREATE TABLE x AS SELECT count(*) FROM orders WINDOW TUMBLING (SIZE 1 MONTH)", QueryError, "HOURS, DAYS"),
        ("SELECT count(*) FROM orders WINDOW TUMBLING (SIZE 1 DAY)", UnsupportedError, "time_bucket"),
        ("CREATE TABLE orders (item VARCHAR)", QueryError, "use CREATE STREAM"),
        ("CREATE VIEW x AS FROM orders", UnsupportedError, "CREATE VIEW"),
        ("INSERT INTO orders VALUES (1)", UnsupportedError, "append"),
        ("CREATE TABLE x AS SELECT 1 AS n FROM orders GROUP BY to_hours(amount)", UnsupportedError, "epoch"),
        ("TERMINATE x", UnsupportedError, "DROP QUERY"),
    ],
)
def test_a_refused_statement_changes_nothing(store: kafkalite.Store, statement: str, error: Any, text: str) -> None:
    add(store, 1)
    store.topic("other").append(b"{}")
    store.topic("stock", cleanup_policy="compact").append(b'{"n":1}', key=b"k")
    with pytest.raises(error, match=text):
        store.sql(statement)
    assert store.topics() == ["orders", "other", "stock"]


def test_queries_cannot_form_a_cycle(store: kafkalite.Store) -> None:
    add(store, 1)
    store.sql("CREATE STREAM a AS FROM orders")
    store.sql("CREATE STREAM b AS FROM a")
    with pytest.raises(ConfigError, match="own results"):
        store.sql("INSERT INTO orders SELECT * FROM b EMIT CHANGES")


def test_a_query_that_needs_serdes_does_not_run_without_them(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.MSGPACK, value_format="bytes")
    orders.append({"item": "tea", "amount": 2})
    store.sql(f"CREATE {TOTALS}", topics=[orders])
    with pytest.raises(UnsupportedError, match="pass the same handle"):
        run(store)
    run(store, topics=[orders])
    assert latest(store, "totals")[b"tea"]["total"] == 2


# Errors

CAST = "STREAM out WITH (on_error = '{}') AS SELECT amount::INT AS n FROM orders"


def test_a_failing_record_stops_only_its_query_until_it_is_replaced(store: kafkalite.Store) -> None:
    add(store, "1", "x", "3")
    store.sql(f"CREATE {CAST.format('raise')}")
    store.sql("CREATE STREAM second AS FROM orders")
    for _ in range(2):
        with pytest.raises(QueryError, match="topic 'orders', partition 0, offset 1: Conversion Error"):
            run(store)
    out, second = store.sql("SHOW QUERIES")
    assert out["status"] == "failed"
    assert out["lag"] == 2
    assert second["status"] == "ok"
    assert second["lag"] == 0
    assert "offset 1" in out["error"]
    store.sql(f"CREATE OR REPLACE {CAST.format('skip')}")
    assert run(store)["out"].items() >= {"status": "ok", "read": 3, "written": 2, "failed": 1}.items()
    assert values(store, "out") == [{"n": 1}, {"n": 3}]


def test_dead_letters_say_where_they_come_from(store: kafkalite.Store) -> None:
    add(store, "1", "x")
    store.topic("orders").append(b"\0\0\0\0\x63\x02", key=b"\xff", headers={"h": b"1"})  # an unknown schema
    add(store, "4")
    store.sql(f"CREATE {CAST.format('dead_letter')}")
    assert run(store)["out"]["failed"] == 2
    assert values(store, "out") == [{"n": 1}, {"n": 4}]
    first, second = store.topic("out.dlq").read()
    assert first.value == b'{"item":"tea","amount":"x"}'
    assert second.key == b"\xff"
    assert second.headers[0] == ("h", b"1")
    headers = dict(second.headers)
    assert headers["_dlq.errors.topic"] == b"orders"
    assert headers["_dlq.errors.offset"] == b"2"
    assert b"schema 99" in (headers["_dlq.errors.message"] or b"")


def test_no_setting_refuses_a_dead_letter_once_the_query_exists(store: kafkalite.Store) -> None:
    store.topic("orders").append(b'{"amount":"%s"}' % (b"x" * 2000), timestamp_ms=5)
    letters = store.topic("out.dlq", cleanup_policy="compact")
    with pytest.raises(ConfigError, match="is compacted"):
        store.sql(f"CREATE {CAST.format('dead_letter')}")
    letters.alter(cleanup_policy="delete")
    store.sql(f"CREATE {CAST.format('dead_letter')}")
    letters.alter(cleanup_policy="compact", max_message_bytes=100, message_timestamp_before_max_ms=3_600_000)
    assert run(store)["out"]["failed"] == 1
    assert [letter.timestamp_ms > 5 for letter in letters.read()] == [True]


def test_a_timestamp_that_the_target_refuses_fails_only_its_record(store: kafkalite.Store) -> None:
    store.topic("orders").append_many([b'{"amount":"1"}', b'{"amount":"2"}'], timestamps_ms=[2**42, 5])
    store.sql(f"CREATE {CAST.format('dead_letter')}")
    for name in "out", "out.dlq":
        store.topic(name).alter(retention_ms=2**50)

    assert run(store)["out"]["failed"] == 1
    assert values(store, "out") == [{"n": 2}]
    assert values(store, "out.dlq") == [{"amount": "1"}]


def test_a_tombstone_from_the_future_still_deletes_its_key(store: kafkalite.Store) -> None:
    prices = store.topic("prices", cleanup_policy="compact")
    prices.append(b'{"amount":1}', key=b"tea")
    store.sql("CREATE TABLE out AS SELECT amount FROM prices")
    store.topic("out").alter(cleanup_policy="compact,delete", retention_ms=2**50)
    run(store)

    prices.append(None, key=b"tea", timestamp_ms=2**42)
    run(store)

    assert [record.value for record in store.topic("out").read()] == [b'{"amount":1}', None]


def test_dead_letters_are_divided_to_fit_max_commit_bytes(store: kafkalite.Store) -> None:
    add(store, *["1", "x" * 300_000] * 4)
    store.alter(max_commit_bytes=1 << 20)
    store.sql(f"CREATE {CAST.format('dead_letter')}")
    assert [run(store)["out"][count] for count in ("read", "written", "failed")] == [8, 4, 4]
    assert values(store, "out") == [{"n": 1}] * 4
    assert [dict(letter.headers)["_dlq.errors.offset"] for letter in store.topic("out.dlq").read()] == [
        b"1",
        b"3",
        b"5",
        b"7",
    ]


def test_a_result_whose_key_or_headers_exceed_the_limit_becomes_a_dead_letter(store: kafkalite.Store) -> None:
    keys = [b"k" * 95, b"k", b"k"]
    headers = [{}, {"h": b"v" * 95}, {"h": b"v"}]
    store.topic("orders").append_many([b'{"n":1}'] * 3, keys=keys, headers=headers)
    store.topic("small", max_message_bytes=100)
    store.sql("CREATE STREAM small WITH (on_error = 'dead_letter') AS FROM orders")
    assert run(store)["small"]["failed"] == 2
    assert store.topic("small").end_offsets() == {0: 1}


def test_a_skipped_record_does_not_decide_the_type_of_a_column(store: kafkalite.Store) -> None:
    add(store, None)
    store.sql("CREATE " + TOTALS.replace("AS SELECT", "WITH (on_error = 'skip') AS SELECT"))
    add(store, "n/a", 2, 3)
    assert run(store)["totals"]["failed"] == 1
    assert latest(store, "totals")[b"tea"]["total"] == 5


# Windows


def test_a_window_closes_after_its_grace_period_and_frees_its_state(store: kafkalite.Store) -> None:
    click(store, 0, 69, 59)
    store.sql(HOURLY)
    run(store)
    assert counts(store) == []
    click(store, 70, 58)
    assert run(store)["hourly"]["late"] == 1
    click(store, 57)
    assert run(store)["hourly"]["late"] == 2
    assert values(store, "hourly") == [
        {"n": 2, "window_start": "1970-01-01T00:00:00.000000Z", "window_end": "1970-01-01T01:00:00.000000Z"}
    ]
    assert len(read_latest(store, Catalog(store).queries["hourly"].state_topic)) == 2  # one window, and the checkpoint


def test_a_record_from_the_far_future_closes_nothing(store: kafkalite.Store, caplog: pytest.LogCaptureFixture) -> None:
    click(store, 0, 10**8, 2**62 // MINUTE_MS, 1, 70)
    store.sql(HOURLY)
    assert run(store)["hourly"]["late"] == 0
    assert counts(store) == [(0, 2)]
    assert re.search(r"topic 'clicks', partition 0, offset 1 .*future", caplog.text)


def test_the_columns_of_a_window(store: kafkalite.Store) -> None:
    click(store, 90)
    rows = store.sql("""
        SELECT WINDOWSTART, WindowEnd, hour(window_end) AS hour, count(*)
        FROM clicks WINDOW HOPPING (SIZE 1 HOUR, ADVANCE BY 1 HOUR, GRACE PERIOD 1 DAY)
        GROUP BY window_start EMIT CHANGES
    """)
    assert dict(next(rows)) == {"WINDOWSTART": 3_600_000, "WindowEnd": 7_200_000, "hour": 2, "count_star()": 1}


@pytest.mark.parametrize("chunk_records", [1, 1000])
def test_the_slowest_partition_with_unread_records_holds_the_watermark(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, chunk_records: int
) -> None:
    """The partitions are read one after the other, as they are when the backlog does not fit into memory."""
    monkeypatch.setattr("kafkalite.formats.tables.chunk.CHUNK_RECORDS", chunk_records)
    monkeypatch.setattr(TopicStream, "poll_merged", TopicStream.poll)
    store.topic("clicks", partitions=2)
    for minute in (0, 200, 400):
        click(store, minute)
    for minute in (1, 2, 3, 401):
        click(store, minute, partition=1)
    store.sql(HOURLY)
    assert run(store)["hourly"]["late"] == 0
    assert counts(store) == [(0, 4), (3, 1)]


def test_a_record_of_an_idle_partition_is_late_for_a_closed_window(store: kafkalite.Store) -> None:
    store.topic("clicks", partitions=2)
    click(store, 0, 200)
    store.sql(HOURLY)
    run(store)
    click(store, 1, partition=1)
    assert run(store)["hourly"]["late"] == 1
    assert counts(store) == [(0, 1)]


def test_the_watermark_never_moves_back() -> None:
    event_time = EventTime[int]()
    event_time.stream_times_ms = {0: 500}
    event_time.advance([0, 1], [], is_finite=True)
    event_time.advance([0, 1], [1], is_finite=True)  # an idle partition has got a record
    assert event_time.watermark_ms == 500


def test_a_restarted_query_remembers_the_time_of_each_partition(store: kafkalite.Store) -> None:
    store.topic("clicks", partitions=2)
    click(store, 5)
    click(store, 7, partition=1)
    store.sql(HOURLY)
    run(store)
    click(store, 6)
    run(store)
    checkpoint = last_checkpoint(store, Catalog(store).queries["hourly"])
    assert checkpoint is not None
    assert checkpoint.stream_times_ms == {0: 6 * MINUTE_MS, 1: 7 * MINUTE_MS}


# Unknown outcomes


def test_a_query_whose_commit_timed_out_continues_from_the_stored_checkpoint(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path
) -> None:
    store = open_store(tmp_path / "shop.klite")
    add(store, 1)
    store.sql(f"CREATE {TOTALS}")
    stall = contextlib.ExitStack()
    with (  # noqa: PT012
        stall,
        pytest.raises(kafkalite.OutcomeUnknownError),
        QueryExecution(store, Catalog(store).queries["totals"], ()) as query,
    ):
        while query.lag:
            query.step()
        add(store, 2)
        stall.enter_context(stalled_flushes())
        query.step()
    with stalled_flushes(), pytest.raises(kafkalite.OutcomeUnknownError) as _keeps_the_claim_alive:
        QueryExecution(store, Catalog(store).queries["totals"], ())
    add(store, 4)
    assert run(store)["totals"]["read"] == 3
    assert [row["total"] for row in values(store, "totals")] == [1, 3, 7]


@pytest.mark.parametrize("prefix", ["", "CREATE TABLE hourly AS", "INSERT INTO hourly"])
@pytest.mark.parametrize("emit", ["FINAL", "CHANGES"])
def test_a_window_needs_a_grace_period(store: kafkalite.Store, prefix: str, emit: str) -> None:
    store.topic("clicks")

    with pytest.raises(QueryError, match="GRACE PERIOD"):
        store.sql(f"{prefix} SELECT count(*) AS n FROM clicks WINDOW TUMBLING (SIZE 1 HOUR) EMIT {emit}")


def test_a_stored_query_without_a_grace_period_keeps_its_meaning(store: kafkalite.Store) -> None:
    store.topic("clicks")
    click(store, 5, 61, 59)
    statement = HOURLY.replace("10 MINUTES", "0 SECONDS")
    store.sql(statement)
    text = statement.replace(", GRACE PERIOD 0 SECONDS", "")
    definition = msgspec.structs.replace(Catalog(store).queries["hourly"], sql=text)
    store.topic("_sql").append(msgspec.json.encode(definition), key=b"query:hourly")

    assert run(store)["hourly"]["late"] == 1
    assert counts(store) == [(0, 1)]

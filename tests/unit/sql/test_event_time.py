"""The rule for time in streaming SQL: idle partitions, chains of queries, late records, and stopped queries."""

import json
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.errors import ConfigError, QueryError, UnsupportedError
from kafkalite.system import clock

pytest.importorskip("duckdb")

from kafkalite.sql import QueryRunner
from kafkalite.sql.catalog import Catalog, last_checkpoint
from kafkalite.sql.fillers import watch_fillers
from kafkalite.sql.persistent import QueryExecution
from tests.kit.manual_clock import ManualClock
from tests.unit.sql.kit import catch_up
from tests.unit.sql.persistent_kit import HOURLY, MINUTE_MS, add, click, counts, run, values

pytestmark = pytest.mark.store("memory")

COPY = "CREATE STREAM clicks AS SELECT * FROM raw"
HOMES = "CREATE TABLE homes AS SELECT customer, max({}) AS zip FROM moves GROUP BY customer"
LOCATED = "CREATE STREAM located AS SELECT zip FROM orders JOIN homes ON orders.customer = homes.customer"


def start(store: Store, name: str, **options: Any) -> QueryExecution:
    return QueryExecution(store, Catalog(store).queries[name], (), **options)


def settle(execution: QueryExecution) -> None:
    """Take enough steps to read a few records, and for an idle partition to count."""
    for _ in range(4):
        execution.step()


def add_raw(store: Store, *minutes: int, partition: int = 0) -> None:
    timestamps_ms = [minute * MINUTE_MS for minute in minutes]
    store.topic("raw").append_many([b"{}"] * len(minutes), timestamps_ms=timestamps_ms, partition=partition)


# Idle partitions


def test_a_window_waits_30_seconds_for_an_empty_partition(store: Store, manual_clock: ManualClock) -> None:
    store.topic("clicks", partitions=2)
    click(store, 0, 200)
    store.sql(HOURLY)

    with start(store, "hourly") as hourly:
        manual_clock.advance(20)
        settle(hourly)
        before = counts(store)
        manual_clock.advance(10)
        settle(hourly)

    assert before == []
    assert counts(store) == [(0, 1)]


def test_a_restart_remembers_the_idle_partitions(store: Store, manual_clock: ManualClock) -> None:
    store.topic("clicks", partitions=2)
    click(store, 0)
    store.sql(HOURLY)
    with start(store, "hourly", idle=timedelta(seconds=2)) as hourly:
        settle(hourly)
        manual_clock.advance(2)
        settle(hourly)

    click(store, 200)
    with start(store, "hourly") as hourly:
        settle(hourly)

    assert counts(store) == [(0, 1)]


def test_a_checkpoint_without_idle_partitions_loads(store: Store) -> None:
    click(store, 0)
    store.sql(HOURLY)
    run(store)
    state = store.topic(Catalog(store).queries["hourly"].state_topic)
    (record,) = state.tail(1)
    checkpoint = json.loads(record.value or b"")
    del checkpoint["idle"]
    state.append(json.dumps(checkpoint).encode(), key=record.key)

    click(store, 200)
    run(store)

    assert counts(store) == [(0, 1)]


@pytest.mark.parametrize("idle", [30, timedelta(seconds=-1)])
def test_an_invalid_idle_time_is_refused(store: Store, idle: Any) -> None:
    with pytest.raises(ConfigError, match="idle="):
        QueryRunner(store, idle=idle)


def test_one_fast_clock_makes_no_record_late(store: Store) -> None:
    clicks = store.topic("clicks")
    clicks.append(b"{}", timestamp_ms=clock.now_ms() + 120 * MINUTE_MS)
    store.sql(HOURLY)
    run(store)

    clicks.append(b"{}")

    assert run(store)["hourly"]["late"] == 0


def test_a_null_event_time_fails_its_record(store: Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append_many([{"placed": time} for time in (1000, None, 2000)])
    store.sql("CREATE STREAM timed WITH (on_error = 'skip') AS SELECT epoch_ms(placed) AS _timestamp FROM orders")

    queries = run(store)

    assert queries["timed"]["failed"] == 1
    assert [record.timestamp_ms for record in store.topic("timed").read()] == [1000, 2000]


# Chains


@pytest.mark.parametrize("was_idle", [False, True])
def test_a_window_waits_for_the_query_that_fills_its_source(
    store: Store, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture, was_idle: bool
) -> None:
    store.topic("raw", partitions=2)
    store.sql(COPY)
    store.sql(HOURLY)

    with start(store, "hourly") as hourly:
        if was_idle:
            manual_clock.advance(30)
            settle(hourly)
        add_raw(store, 1, 201, partition=1)
        click(store, 0, 200)  # as if the first query had copied only this partition so far
        for _ in range(3):
            settle(hourly)
            manual_clock.advance(30)
        with start(store, "clicks") as copy:
            settle(copy)
        settle(hourly)

    assert counts(store) == [(0, 2)]
    assert "waits for the query 'clicks'" in caplog.text


def test_a_chain_has_caught_up_once_its_records_have_passed_all_queries(
    store: Store, manual_clock: ManualClock
) -> None:
    add_raw(store, 0)
    store.sql(COPY)
    store.sql("CREATE STREAM visits AS SELECT * FROM clicks")
    has_caught_up = watch_fillers(store, "visits")

    answers = []
    for name in ("visits", "clicks", "visits"):
        with start(store, name) as execution:
            settle(execution)
        manual_clock.advance(1)
        answers.append(has_caught_up())
        add_raw(store, 1)

    assert answers == [False, False, True]


def test_dropping_a_query_ends_the_wait_for_it(store: Store, manual_clock: ManualClock) -> None:
    add_raw(store, 0)
    store.sql(COPY)
    has_caught_up = watch_fillers(store, "clicks")
    assert not has_caught_up()

    store.sql("DROP QUERY clicks")
    manual_clock.advance(1)

    assert has_caught_up()


def create_join(store: Store, zip_code: str) -> None:
    store.topic("moves", value=kafkalite.JSON).append({"customer": 1, "zip": zip_code})
    store.topic("orders", value=kafkalite.JSON).append({"customer": 1})
    store.sql(HOMES.format("zip::INTEGER"))
    store.sql(LOCATED)


def test_a_join_waits_for_the_query_that_fills_its_table(store: Store) -> None:
    create_join(store, "150")

    with start(store, "located") as located:
        settle(located)
        with start(store, "homes") as homes:
            settle(homes)
        settle(located)

    assert values(store, "located") == [{"zip": 150}]


def test_a_join_is_not_run_once_if_its_table_has_failed(store: Store, caplog: pytest.LogCaptureFixture) -> None:
    create_join(store, "n/a")

    with pytest.raises(QueryError, match="'homes'"):
        run(store)

    assert last_checkpoint(store, Catalog(store).queries["located"]) is None
    assert "'located' was not run" in caplog.text


def test_joins_in_a_cycle_do_not_wait_for_each_other(store: Store) -> None:
    for name in "ab":
        store.topic(name, value=kafkalite.JSON).append({"n": 1}, key=b"k")
        store.sql(f"CREATE TABLE last_{name} (n BIGINT)")
    for name, other in ("ab", "ba"):
        select = f"SELECT s._key, s.n FROM {name} s LEFT JOIN last_{other} t ON s.n = t.n"
        store.sql(f"INSERT INTO last_{name} {select} EMIT CHANGES")

    with ExitStack() as stack:
        executions = [stack.enter_context(start(store, name)) for name in Catalog(store).queries]
        for execution in executions:
            settle(execution)

    assert [execution.counts["read"] for execution in executions] == [1, 1]


# Late records


def make_late(store: Store) -> QueryRunner:
    """Run a query for which the last records of Ann and of Bob are late."""
    clicks = store.topic("clicks", key_index=True)
    clicks.append_many([b"{}"] * 3, keys=[b"ann", b"ann", b"bob"], timestamps_ms=[200 * MINUTE_MS, 1, 2])
    store.sql(HOURLY)
    runner = QueryRunner(store)
    runner.run(until="end")
    return runner


def test_late_records_are_copied_once(store: Store) -> None:
    runner = make_late(store)
    run(store)

    letters = list(kafkalite.dead_letters(store, "hourly.late"))

    assert runner.late_count == 2
    assert [(letter.source_topic, letter.source_offset) for letter in letters] == [("clicks", 1), ("clicks", 2)]
    assert [letter.record.timestamp_ms for letter in letters] == [1, 2]


def test_delete_key_deletes_only_the_late_copies_of_its_topic(store: Store) -> None:
    make_late(store)
    late = store.topic("hourly.late")
    late.append(b"own", key=b"ann", headers=[("_dlq.errors.topic", b"clicks")])
    late.append(b"other", key=b"ann", headers=[("_dlq.errors.topic", b"views"), ("_dlq.errors.late", b"true")])

    count = store.topic("clicks").delete_key(b"ann")

    assert count == 3
    assert [(record.key, record.value) for record in late.read()] == [
        (b"bob", b"{}"),
        (b"ann", b"own"),
        (b"ann", b"other"),
    ]


@pytest.mark.parametrize("to", [None, "clicks"])
def test_resend_refuses_late_records(store: Store, to: str | None) -> None:
    make_late(store)

    with pytest.raises(ConfigError, match="late record"):
        kafkalite.resend(store, "hourly.late", to=to)

    assert store.topic("clicks").end_offsets() == {0: 3}


# Stopped queries


@dataclass
class Trip:
    meters: int


def to_meters(event: dict[str, int]) -> dict[str, int]:
    return {"meters": event["km"] * 1000} if "km" in event else event


@pytest.mark.parametrize("has_plain_handle", [False, True])
def test_a_query_stops_without_its_upcast(store: Store, has_plain_handle: bool) -> None:
    plain = store.topic("trips", value=kafkalite.JSON)
    plain.append_many([{"km": 2}, {"meters": 5}])
    trips = store.topic("trips", value=kafkalite.json(Trip, upcast=to_meters))
    store.sql("CREATE TABLE distance AS SELECT sum(meters) AS total FROM trips", topics=[trips])

    with pytest.raises(UnsupportedError, match=r"upcast.*topics="):
        run(store, topics=[plain] if has_plain_handle else [])
    run(store, topics=[trips])

    assert values(store, "distance") == [{"total": 2005}]


@pytest.mark.parametrize(
    ("select", "expected"), [("amount FROM orders", [1, 2]), ("sum(amount) AS amount FROM orders", [1, 1, 3])]
)
def test_a_stopped_insert_accepts_the_condition_that_its_error_names(
    store: Store, select: str, expected: list[int]
) -> None:
    statement = f"INSERT INTO target SELECT {select} WHERE amount > 0 {{}} EMIT CHANGES"
    add(store, 1)
    catch_up(store, statement.format(""))
    add(store, "n/a", 2)
    with pytest.raises(QueryError, match="_error IS NULL") as stopped:
        catch_up(store, statement.format(""))

    catch_up(store, statement.format("AND _error IS NULL"))

    assert "TRY_CAST" not in str(stopped.value)
    assert [row["amount"] for row in values(store, "target")] == expected


def test_a_stopped_insert_accepts_the_cast_that_its_error_names(store: Store) -> None:
    statement = "INSERT INTO target SELECT {}(amount AS INTEGER) AS amount FROM orders EMIT CHANGES"
    add(store, "1", "n/a", "2")
    with pytest.raises(QueryError, match="TRY_CAST"):
        catch_up(store, statement.format("CAST"))

    catch_up(store, statement.format("TRY_CAST"))

    assert [row["amount"] for row in values(store, "target")] == [1, None, 2]

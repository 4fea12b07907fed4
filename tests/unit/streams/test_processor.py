"""A processor's tables, state and commits, and what it does with bad input."""

import os
from datetime import datetime, timedelta
from functools import partial

import pyarrow as pa
import pytest

import kafkalite
from kafkalite.errors import (
    ConfigError,
    OffsetOutOfRangeError,
    ProducerFencedError,
    QueryError,
    RecordTooLargeError,
    SerializationError,
    TransactionStateError,
)
from kafkalite.streams import Processor
from tests.kit import do_nothing
from tests.unit.streams.kit import MINUTE, MINUTE_MS, START, START_MS, Meter, Reading, run_live


@pytest.fixture
def meter(store):
    return Meter(store)


def tables_of(store, topic, **options):
    tables = []
    handler = lambda period: tables.append(period.table(topic, **options))  # noqa: E731
    Processor(store, "tables", [topic], handler, size=MINUTE, grace=MINUTE).run(until="final")
    return tables


# Tables


def test_a_table_is_sorted_and_has_the_columns_of_to_arrow_even_if_it_is_empty(store):
    topic = store.topic("readings", key=str, value=Reading, partitions=2)
    for number, (partition, seconds) in enumerate([(1, 30), (1, 10), (0, 30), (1, 30), (0, 120)]):
        topic.append(Reading(number), partition=partition, timestamp_ms=START_MS + 1000 * seconds)

    first, empty, _ = tables_of(store, topic)

    assert first["number"].to_pylist() == [1, 2, 0, 3]
    assert first.schema == empty.schema == topic.to_arrow().schema


def test_the_columns_may_come_from_append_table(store):
    topic = store.topic("sales")
    topic.append_table(pa.table({"amount": [2.5], "time": [START]}), timestamp="time")

    (table,) = tables_of(store, topic)

    assert table.select(["amount", "time"]).to_pylist() == [{"amount": 2.5, "time": START}]


def test_the_columns_may_come_from_an_empty_table(store, meter):
    meter.add(0)
    with store.transaction() as tx:
        tx.send_table(store.topic("alerts"), pa.table({"delay": [2.5]})[:0])
    types = []

    def look(period):
        types.append(period.table("alerts")["delay"].type)

    Processor(store, "p", ["readings", "alerts"], look, size=MINUTE, grace=MINUTE).run(until="final")

    assert types == [pa.float64()]


def test_a_topic_without_known_columns_is_refused(store):
    topic = store.topic("sales", value=dict)
    topic.append({"amount": 1})

    with pytest.raises(ConfigError, match="no known columns"):
        tables_of(store, topic)


@pytest.mark.parametrize("value", [b"{", b'{"amount": "much"}', b'{"amount": 1, "shop": "a"}'])
def test_an_invalid_record_stops_its_period_and_is_not_lost(store, value):
    topic = store.topic("sales")
    topic.append_table(pa.table({"amount": [1], "time": [START]}), timestamp="time")
    topic.append(value, timestamp_ms=START_MS + 1)

    with pytest.raises(QueryError, match=r"'sales', partition 0, offset 1.*keep_invalid=True"):
        tables_of(store, topic)
    (table,) = tables_of(store, topic, keep_invalid=True)

    assert [error is None for error in table["_error"].to_pylist()] == [True, False]


def test_a_column_that_append_table_adds_appears_during_a_run(store):
    topic = store.topic("sales")
    names = []

    def load(minute, **columns):
        topic.append_table(pa.table({"time": [START + minute * MINUTE], **columns}), timestamp="time")

    processor = Processor(
        store,
        "p",
        [topic],
        lambda period: names.append(period.table(topic).schema.names),
        size=MINUTE,
        grace=0 * MINUTE,
    )
    run_live(processor, [partial(load, 0), partial(load, 1), partial(load, 2, shop=["a"]), partial(load, 3)])

    assert ["shop" in period_names for period_names in (names[0], names[-1])] == [False, True]


def test_the_table_of_another_topic_is_refused(meter):
    meter.add(0)

    with pytest.raises(ConfigError, match=r"'minutes'.*\['readings'\]"):
        meter.processor(lambda period: period.table(meter.minutes)).run(until="final")


# State


def sum_up(meter, period):
    total = period.state["total"]["number"][0].as_py() if period.state else 0
    total += sum(period.table("readings")["number"].to_pylist())
    period.state["total"] = pa.record_batch({"number": [total]})
    period.tx.send(meter.minutes, (total, []))


def test_the_state_reaches_the_next_call_and_the_next_run(meter):
    for minutes in ([1, 2, 3], [4], [5]):
        meter.add(*minutes)
        meter.processor(partial(sum_up, meter)).run(until="end")

    assert [total for total, _ in meter.output()] == [1, 3, 6, 10]


def test_a_state_of_several_records_grows_shrinks_and_goes(meter):
    blobs = [os.urandom(1_500_000), b"small", None]
    seen = []

    def keep(period):
        seen.append(period.state["blob"]["data"][0].as_py() if period.state else None)
        period.state.clear()
        if blob := blobs[len(seen) % len(blobs) - 1]:
            period.state["blob"] = pa.table({"data": [blob]})

    for minute in range(4):
        meter.add(minute)
        meter.processor(keep).run(until="final")

    assert seen == [None, *blobs]


def test_a_state_that_is_no_table_is_refused(meter):
    meter.add(0)

    with pytest.raises(SerializationError, match=r"period.state\['count'\] is a int"):
        meter.processor(lambda period: period.state.update(count=1)).run(until="final")


# Commits


def test_an_exception_names_its_period_and_loses_nothing(meter):
    meter.add(0, 1, 2)

    def fail(period):
        meter.write_down(period)
        if period.start == START + MINUTE:
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError, match="period from 2024-01-01T00:01:00"):
        meter.processor(fail).run(until="final")
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0]), (1, [1]), (2, [2])]


@pytest.mark.parametrize("method", ["commit", "abort"])
def test_a_handler_cannot_end_its_transaction(meter, method):
    meter.add(0)

    def end(period):
        meter.write_down(period)
        getattr(period.tx, method)()

    with pytest.raises(TransactionStateError, match=r"cannot end period\.tx"):
        meter.processor(end).run(until="final")

    assert meter.output() == []


def test_a_conflict_repeats_the_period(meter, store):
    rates = store.topic("rates", key=str, value=int, key_index=True)
    rates.append(1, key="tea")
    meter.add(0)

    def look_up(period):
        rate = period.tx.get(rates, "tea").value
        if rate == 1:
            with store.autocommit():
                rates.append(2, key="tea")
        period.tx.send(meter.minutes, (rate, []))

    meter.processor(look_up).run(until="final")

    assert meter.output() == [(2, [])]


@pytest.mark.parametrize("part", ["output", "state"])
def test_a_period_beyond_the_commits_limit_is_refused_and_not_lost(meter, store, part):
    store.alter(max_commit_bytes=2 << 20)
    blobs = store.topic("blobs")
    meter.add(0)

    def overflow(period):
        values = [os.urandom(900_000) for _ in range(3)]
        if part == "state":
            period.state["blobs"] = pa.table({"data": values})
        else:
            period.tx.send_many(blobs, values)

    with pytest.raises(RecordTooLargeError, match="choose a smaller size"):
        meter.processor(overflow).run(until="final")
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0])]


def test_periods_that_do_not_fit_in_one_commit_get_several(meter, store):
    store.alter(max_commit_bytes=2 << 20)
    blobs = store.topic("blobs")
    meter.add(*range(5))

    meter.processor(lambda period: period.tx.send(blobs, os.urandom(900_000))).run(until="final")

    assert blobs.end_offsets() == {0: 5}


@pytest.mark.store("file")
@pytest.mark.parametrize("connection", ["same", "other"])
def test_a_second_runner_fences_the_first(meter, store, connection):
    meter.add(0)

    with kafkalite.connect(store.path) as other_store:
        second = Meter(store if connection == "same" else other_store).processor()
        steps = [partial(second.run, until="final"), partial(meter.add, 1, 2)]
        with pytest.raises(ProducerFencedError):
            run_live(meter.processor(), steps)

    assert meter.output() == [(0, [0])]


def test_stop_ends_a_backlog_after_the_current_call(meter):
    meter.add(*range(5))

    def stop(period):
        meter.write_down(period)
        processor.stop()

    processor = meter.processor(stop)
    processor.run(until="final")
    processor.run(until="final")

    assert meter.output() == [(0, [0]), (1, [1])]


# Its progress


def test_its_group_shows_the_open_periods_as_lag(meter, store):
    meter.add(0, 1, 1.5)

    meter.processor().run(until="end")

    (group,) = store.admin.groups("meter")
    assert [(progress.committed, progress.lag) for progress in group.partitions] == [(1, 2)]


def test_removed_records_are_an_error(meter):
    meter.add(0, 1)
    meter.processor().run(until="end")
    meter.readings.delete_records({0: 2})

    with pytest.raises(OffsetOutOfRangeError, match=r"from offset 1 on.*delete_finished=\['meter'\]"):
        meter.processor().run(until="end")


def test_a_restart_with_another_size_or_other_topics_is_refused(meter, store):
    meter.add(0, 1)
    meter.processor().run(until="end")

    with pytest.raises(ConfigError, match=r"size=0:01:00, not 0:02:00.*reset"):
        meter.processor(size=2 * MINUTE).run(until="end")
    with pytest.raises(ConfigError, match=r"topics=\['readings'\], not \['readings', 'minutes'\]"):
        Processor(store, "meter", ["readings", "minutes"], do_nothing, size=MINUTE, grace=MINUTE).run(until="end")

    store.delete_topic("readings")
    with pytest.raises(ConfigError, match="deleted and created again"):
        Meter(store).processor().run(until="end")


def test_reset_replaces_the_output_the_state_and_the_late_records(meter):
    meter.add(1, 3, 1)
    processor = meter.processor(partial(sum_up, meter))
    processor.run(until="final")

    processor.reset(outputs=[meter.minutes])
    processor.run(until="final")

    assert [total for total, _ in meter.output()] == [1, 1, 4]
    assert meter.late() == [1]


def test_an_interrupted_reset_must_be_repeated(meter, monkeypatch):
    meter.add(0)
    meter.processor().run(until="final")
    with monkeypatch.context() as patch:
        patch.setattr(kafkalite.Admin, "delete_group", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            meter.processor().reset(outputs=["minutes"])

    with pytest.raises(ConfigError, match="interrupted: call it again"):
        meter.processor().run(until="final")
    meter.processor().reset(outputs=["minutes"])
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0])]


def test_reset_does_not_empty_an_input(meter):
    meter.add(0)

    with pytest.raises(ConfigError, match="which the processor reads"):
        meter.processor().reset(outputs=[meter.readings])

    assert len(list(meter.readings.read())) == 1


async def coroutine(_period):
    pass


def test_a_handler_that_returns_a_coroutine_commits_nothing(meter):
    meter.add(0)

    with pytest.raises(ConfigError, match="coroutine"):
        meter.processor(lambda period: coroutine(period)).run(until="final")  # noqa: PLW0108
    meter.processor().run(until="final")

    assert meter.output() == [(0, [0])]


@pytest.mark.parametrize(
    "arguments",
    [
        {"size": 60},
        {"size": timedelta(0)},
        {"size": timedelta(microseconds=1500)},
        {"grace": -MINUTE},
        {"idle": 30},
        {"close_after": MINUTE_MS},
        {"max_periods": 0},
        {"start": datetime(2024, 1, 1)},  # noqa: DTZ001
        {"handler": coroutine},
        {"name": "a b"},
        {"topics": "readings"},
        {"topics": []},
        {"topics": ["readings", "readings"]},
    ],
    ids=lambda arguments: next(iter(arguments)),
)
def test_an_invalid_argument_is_named(meter, store, arguments):
    valid = {"name": "p", "topics": [meter.readings], "handler": do_nothing, "size": MINUTE, "grace": MINUTE}

    with pytest.raises(ConfigError, match=f"^{next(iter(arguments))}="):
        Processor(store, **valid | arguments)

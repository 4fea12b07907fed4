"""Isolation: what readers see of Kafka clients' transactions, using hand-built record batches and markers."""

import itertools
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records import control, native
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import LogReader
from kafkalite.storage import batch_reads, catalog_changes
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.engine import Engine
from kafkalite.system import clock
from tests.kit import v2_batches
from tests.unit.local.read.kit import Encode, Wire, put
from tests.unit.storage.kit import LOG, append

HANGS = 60.0


@pytest.fixture(params=[native.encode, v2_batches.encode], ids=["native", "v2"])
def encode(request: pytest.FixtureRequest) -> Encode:
    if request.param is v2_batches.encode:
        pytest.importorskip("crc32c")
    encoder: Encode = request.param
    return encoder


@pytest.fixture
def topic(engine: Engine) -> TopicState:
    return catalog_changes.create_topic(engine, "t", 1, {})


def read(found: LogReader) -> list[bytes | None]:
    values: list[bytes | None] = []
    while (fetched := found.next_batch()) is not None:
        values += fetched.columns.values
    return values


def seen(engine: Engine, topic: TopicState) -> list[bytes | None]:
    return read(LogReader(engine, topic, 0, 0))


def test_undecided_batch_hides_itself_and_later_batches(engine: Engine, topic: TopicState, encode: Encode) -> None:
    engine.commit(append(b"before"))
    Wire(engine, encode, 5).send(b"open")
    engine.commit(append(b"behind"))
    reader = LogReader(engine, topic, 0, 0)
    assert reader.has_next()
    assert read(reader) == [b"before"]
    assert reader.offset == 1
    assert not reader.has_next()
    assert reader.next_batch() is None


def test_a_commit_shows_and_an_abort_hides(engine: Engine, topic: TopicState, encode: Encode) -> None:
    first = Wire(engine, encode, 5)
    second = Wire(engine, encode, 6)
    first.send(b"1a", b"1b")
    second.send(b"2a")
    engine.commit(append(b"plain"))
    first.send(b"1c")
    second.end(control.ABORT)
    assert seen(engine, topic) == []
    first.end(control.COMMIT)
    assert seen(engine, topic) == [b"1a", b"1b", b"plain", b"1c"]


def test_one_producers_transactions_are_decided_each_for_itself(
    engine: Engine, topic: TopicState, encode: Encode
) -> None:
    producer = Wire(engine, encode, 5)
    for number, kind in enumerate([control.COMMIT, control.ABORT, control.ABORT, control.COMMIT]):
        producer.send(b"%d" % number)
        producer.send(b"%d" % number)
        producer.end(kind)
    producer.send(b"open")
    assert seen(engine, topic) == [b"0", b"0", b"3", b"3"]


def test_waiting_reader_continues_when_the_transaction_ends(engine: Engine, topic: TopicState, encode: Encode) -> None:
    first = Wire(engine, encode, 5)
    second = Wire(engine, encode, 6)
    reader = LogReader(engine, topic, 0, 0)
    first.send(b"1")
    second.send(b"2")
    assert read(reader) == []
    engine.commit(append(b"3"))
    assert not reader.has_next()
    second.end(control.COMMIT)
    assert not reader.has_next(), "the first one is open still"
    first.end(control.ABORT)
    assert reader.has_next()
    assert read(reader) == [b"2", b"3"]
    first.send(b"4")
    assert not reader.has_next() or reader.next_batch() is None
    first.end(control.COMMIT)
    assert read(reader) == [b"4"]


def test_a_reader_that_begins_within_a_transaction(engine: Engine, topic: TopicState, encode: Encode) -> None:
    producer = Wire(engine, encode, 5)
    producer.send(b"0", b"1", b"2")
    producer.send(b"3")
    reader = LogReader(engine, topic, 0, 2)
    assert read(reader) == []
    assert reader.offset == 2
    producer.end(control.COMMIT)
    assert read(reader) == [b"0", b"1", b"2", b"3"], "batches are whole: what is before the offset is the caller's"
    reader.seek(0)
    assert read(reader) == [b"0", b"1", b"2", b"3"]


def test_read_uncommitted_sees_everything_at_once(engine: Engine, topic: TopicState, encode: Encode) -> None:
    producer = Wire(engine, encode, 5)
    producer.send(b"aborted")
    producer.end(control.ABORT)
    producer.send(b"open")
    reader = LogReader(engine, topic, 0, 0)
    reader.reads_committed = False
    values = []
    while (fetched := reader.next_batch()) is not None:
        if not fetched.envelope.is_control:
            values += fetched.columns.values
    assert values == [b"aborted", b"open"]


def test_a_look_ahead_over_many_batches_reads_each_once(
    engine: Engine, topic: TopicState, encode: Encode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_reader, "LOOKUP_ROWS", 7)
    producers = [Wire(engine, encode, 10 + number) for number in range(5)]
    for number in range(60):
        producers[number % 5].send(b"%d" % number)
    for number, producer in enumerate(producers):
        producer.end(control.ABORT if number % 2 else control.COMMIT)
    reads = []
    view = batch_reads.read
    monkeypatch.setattr(batch_reads, "read", lambda *place: (reads.append(place), view(*place))[1])
    assert seen(engine, topic) == [b"%d" % number for number in range(60) if number % 5 % 2 == 0]
    assert len(reads) == 2 * 65 - 1, "the look ahead begins after the first batch"


@pytest.mark.parametrize("is_known", [False, True])
def test_the_rest_of_a_transaction_can_be_read_when_its_first_record_was_removed(
    engine: Engine, topic: TopicState, encode: Encode, *, is_known: bool
) -> None:
    producer = Wire(engine, encode, 7)
    producer.send(b"before")
    producer.end(control.COMMIT)
    reader = LogReader(engine, topic, 0, 0)
    if is_known:  # the reader has looked ahead up to here
        assert read(reader) == [b"before"]
    producer.send(b"removed", b"left")
    producer.end(control.COMMIT)
    remove_before(engine, {LOG: 3})
    reader.seek(3)
    assert read(reader)[-1] == b"left"


def test_without_transactions_nothing_is_read_ahead(engine: Engine, topic: TopicState) -> None:
    for number in range(5):
        engine.commit(append(b"%d" % number))
    reader = LogReader(engine, topic, 0, 0)
    assert len(read(reader)) == 5
    assert reader.markers is None


def test_topics_and_groups_see_what_is_committed(tmp_path: Path, encode: Encode) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        engine = engine_of(store)
        producer = Wire(engine, encode, 5)

        producer.send(b"aborted")
        producer.end(control.ABORT)
        topic.append(b"plain")
        producer.send(b"committed")
        producer.end(control.COMMIT)
        producer.send(b"open")
        topic.append(b"behind")

        # The open transaction holds back the plain record after it, too.
        assert [record.value for record in topic.read()] == [b"plain", b"committed"]
        with store.consumer_group("g", topic) as group:
            records: list[Any] = group.poll(timeout=0) + group.poll(timeout=0) + group.poll(timeout=0)
            assert [record.value for record in records] == [b"plain", b"committed"]

        producer.end(control.COMMIT)
        assert [record.value for record in topic.read()] == [b"plain", b"committed", b"open", b"behind"]
        with store.consumer_group("g", topic) as group:
            records = list(group.records(until="end"))
            assert [record.value for record in records] == [b"open", b"behind"]
        assert store.check().ok


@pytest.mark.parametrize("way", ["records", "batches"])
@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
def test_the_end_of_a_group_is_what_its_isolation_level_shows(
    tmp_path: Path, encode: Encode, level: Any, way: str
) -> None:
    """An open transaction does not keep `until="end"` waiting, neither at its partition nor at another one."""
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t", partitions=2)
        producer = Wire(engine_of(store), encode, 5)
        topic.append(b"before", partition=0)
        producer.send(b"open")
        topic.append(b"behind", partition=0)
        topic.append(b"other", partition=1)

        def to_the_end(group: kafkalite.ConsumerGroup[Any, Any]) -> list[Any]:
            iterator = getattr(group, way)(until="end", timeout=HANGS)
            flat = iterator if way == "records" else itertools.chain.from_iterable(iterator)
            return sorted((record.partition, record.value) for record in flat)

        with store.consumer_group("g", topic, isolation_level=level) as group:
            began = clock.monotonic()
            shown = to_the_end(group)
            assert clock.monotonic() - began < HANGS
            held_back = [(0, b"behind"), (0, b"open")]
            rest = [] if level == "read_uncommitted" else held_back
            assert shown == sorted([(0, b"before"), (1, b"other"), *held_back[len(rest) :]])
            producer.end(control.COMMIT)
            assert to_the_end(group) == rest
        assert store.check().ok


def test_follower_continues_after_old_records_were_removed(tmp_path: Path, encode: Encode) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        producer = Wire(engine_of(store), encode, 5)
        records = topic.read(until=None)
        producer.send(b"0")
        producer.end(control.COMMIT)
        topic.append_many([b"1", b"2"])
        assert [next(records).value for _ in range(3)] == [b"0", b"1", b"2"]
        topic.delete_records({0: 4})
        producer.send(b"3")
        producer.end(control.COMMIT)
        assert next(records).value == b"3"


def test_an_interrupted_look_ahead_loses_no_record(
    engine: Engine, topic: TopicState, encode: Encode, monkeypatch: pytest.MonkeyPatch
) -> None:
    producer = Wire(engine, encode, 5)
    producer.send(b"0")
    producer.end(control.COMMIT)
    reader = LogReader(engine, topic, 0, 0)
    with monkeypatch.context() as patched:
        patched.setattr(reader, "_scan_for_marker", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            reader.next_batch()
    assert read(reader) == [b"0"]


def test_a_time_within_an_open_transaction_is_its_first_record(tmp_path: Path, encode: Encode) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        producer = Wire(engine_of(store), encode, 5)
        topic.append(b"before", timestamp_ms=10)
        producer.send(b"0", b"1")
        since = topic.read(start=datetime.fromtimestamp(0.5, UTC), until=3)
        producer.end(control.COMMIT)
        assert [record.value for record in since] == [b"0", b"1"]


def test_lag_is_0_where_no_record_is_left(engine: Engine, topic: TopicState, encode: Encode) -> None:
    """A reader stays before a marker and before aborted records."""

    def lag(offset: int) -> int:
        _, end = log_reader.bounds(engine, topic, [0])[0]
        return log_reader.lag(engine, topic, 0, offset, end)

    engine.commit(append(b"a", b"b"))
    assert lag(0) == 2
    assert lag(1) == 1
    assert lag(2) == 0
    wire = Wire(engine, encode, 5)
    wire.send(b"c")
    assert lag(2) == 1
    assert lag(0) == 3
    wire.end(control.COMMIT)
    assert lag(2) == 2
    assert lag(3) == 0
    assert lag(4) == 0
    wire.send(b"d", b"e")
    wire.end(control.ABORT)
    assert lag(2) == 5
    assert lag(3) == 0
    put(engine, native.encode([b"f"], base_timestamp=1))
    assert lag(3) == 5

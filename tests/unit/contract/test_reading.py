"""Reading without a group: by offset, by time, to the end, and following."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import pytest

import kafkalite
from kafkalite import Record
from kafkalite.errors import ConfigError, DeserializationError, OffsetOutOfRangeError
from tests.kit.awaiting import started
from tests.unit.contract.kit import SERVERS, blocking_only, only
from tests.unit.local.read.waiting import on_wait


@dataclass
class Order:
    id: int


def fill(topic: kafkalite.Topic[bytes, str], *values: str, partition: int = 0, timestamp_ms: int = 1_000) -> None:
    for value in values:
        topic.append(value, partition=partition, timestamp_ms=timestamp_ms)


def test_record_round_trips(store: kafkalite.Store) -> None:
    orders = store.topic("orders", key=str, value=Order)
    timestamp_ms = 1_700_000_000_000

    metadata = orders.append(Order(7), key="alice", headers=[("a", b"1"), ("a", None)], timestamp_ms=timestamp_ms)

    assert metadata == kafkalite.RecordMetadata("orders", partition=0, offset=0, timestamp_ms=timestamp_ms)
    assert list(orders.read()) == [Record("orders", 0, 0, timestamp_ms, "alice", Order(7), (("a", b"1"), ("a", None)))]


def test_null_and_empty_differ(store: kafkalite.Store) -> None:
    raw = store.topic("raw")

    raw.append(None, key=b"")
    raw.append(b"", key=None)

    assert [(record.key, record.value) for record in raw.read()] == [(b"", None), (None, b"")]


def test_resuming_reads_the_partitions_without_a_saved_offset(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2, value=str)
    topic.append("seen", partition=0)
    offsets = {record.partition: record.offset + 1 for record in topic.read()}
    topic.append_many(["deleted", "new"], partition=1)
    topic.delete_records({1: 1})

    assert [record.value for record in topic.read(start=offsets)] == ["new"]
    assert [record.value for record in store.read([topic], start=offsets)] == ["new"]


def test_positions(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2, value=str)
    fill(topic, "a", "b", "c", timestamp_ms=1_000)
    fill(topic, "d", timestamp_ms=9_000)
    fill(topic, "x", partition=1, timestamp_ms=5_000)

    def read(**arguments: object) -> list[str]:
        return sorted(record.value for record in topic.read(**arguments))  # type: ignore[arg-type]

    assert read() == ["a", "b", "c", "d", "x"]
    assert read(partition=0, start=1, until=3) == ["b", "c"]
    assert read(start={0: 3}) == ["d", "x"]
    assert read(start={0: 3}, until={0: 4}) == ["d"]
    assert read(start={0: 3}, until={1: 1}) == ["d", "x"]
    assert read(partition=1, start={0: 3}) == ["x"]
    assert read(start={0: 1, 1: 0}, until={0: 2, 1: 1}) == ["b", "x"]

    assert read(start=datetime.fromtimestamp(5, UTC)) == ["d", "x"]
    assert read(until=datetime.fromtimestamp(5, UTC)) == ["a", "b", "c"]
    assert read(start=timedelta(hours=1)) == []  # the records are from 1970, and not from the last hour

    assert read(start="latest") == []
    assert sorted(record.value for record in topic.tail(1)) == ["d", "x"]  # one from each partition
    assert topic.beginning_offsets() == {0: 0, 1: 0}
    assert topic.end_offsets() == {0: 4, 1: 1}


def test_a_period_has_its_records_in_any_order(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=str, value=int)
    for seconds in [[9, 10], [12], [8], [13, 11, 7], [10]]:
        timestamps_ms = [second * 1000 for second in seconds]
        topic.append_many(seconds, keys=["a"] * len(seconds), timestamps_ms=timestamps_ms)
    topic.append(11, key="b", timestamp_ms=11_999)
    start = datetime.fromtimestamp(10, UTC)
    until = datetime.fromtimestamp(12, UTC)

    assert [record.value for record in topic.read(start=start, until=until)] == [10, 11, 10, 11]
    assert [record.value for record in store.read([topic], start=start, until=until)] == [10, 11, 10, 11]
    assert [value for batch in topic.batches(start=start, until=until) for value in batch.values] == [10, 11, 10, 11]
    assert [record.value for record in topic.read(key="a", start=start, until=until)] == [10, 11, 10]
    assert [record.value for record in topic.read(key="a", start=until)] == [12, 13]
    assert [record.value for record in topic.read(start=1, until=start)] == [8, 7]


@only("file", *SERVERS)
def test_a_period_of_an_indexed_key_has_its_records_in_any_order(store: kafkalite.Store) -> None:
    topic = store.topic("t", key=str, value=int, key_index=True)
    for second in [9, 10, 12, 8, 11]:
        topic.append(second, key="a", timestamp_ms=second * 1000)
    start = datetime.fromtimestamp(10, UTC)

    assert [record.value for record in topic.read(key="a", start=start)] == [10, 12, 11]
    assert [record.value for record in topic.read(key="a", start=start, until=start + timedelta(seconds=2))] == [10, 11]


def test_records_outside_a_period_are_not_deserialized(store: kafkalite.Store) -> None:
    store.topic("t").append_many([b'{"id": 1}', b"broken", b'{"id": 2}'], timestamps_ms=[1000, 9000, 1000])

    records = store.topic("t", value=Order).read(until=datetime.fromtimestamp(2, UTC))

    assert [record.value for record in records] == [Order(1), Order(2)]


def test_a_follower_gets_every_record_after_its_start(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=int)
    topic.append_many([1, 5, 2], timestamps_ms=[1000, 5000, 2000])

    records = topic.read(start=datetime.fromtimestamp(5, UTC), until=None)

    assert [next(records).value, next(records).value] == [5, 2]


def test_positions_are_checked(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2)

    with pytest.raises(OffsetOutOfRangeError, match="start=5 is outside"):
        started(topic.read(0, start=5))
    with pytest.raises(ConfigError, match="2 partitions"):
        started(topic.read(start=0))
    with pytest.raises(ConfigError, match="time zone"):
        started(topic.read(start=datetime(2026, 1, 1)))  # noqa: DTZ001
    with pytest.raises(ConfigError, match="no partition 2"):
        started(topic.read(2))


def test_records_of_one_key(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=3, key=str, value=str)
    for value in ("1", "2", "3"):
        topic.append(value, key="a")
        topic.append(value, key="b")

    assert [record.value for record in topic.read(key="b")] == ["1", "2", "3"]


def test_several_topics(store: kafkalite.Store) -> None:
    store.topic("a").append(b"1")
    names = store.topic("b", value=str)
    names.append("2")

    assert sorted((record.topic, record.value) for record in store.read(["a", names])) == [("a", b"1"), ("b", "2")]


def test_batches_have_columns(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=str)
    fill(topic, "a", "b")

    batches = list(topic.batches())

    assert [value for batch in batches for value in batch.values] == ["a", "b"]
    assert [offset for batch in batches for offset in batch.offsets] == [0, 1]
    assert {batch.timestamp_type for batch in batches} == {"create"}


def test_an_undecodable_record_raises_in_its_place(store: kafkalite.Store) -> None:
    raw = store.topic("t")
    for value in (b'{"id":1}', b"nonsense", b'{"id":3}'):
        raw.append(value)

    records = store.topic("t", value=Order).read()
    assert next(records).value == Order(1)

    with pytest.raises(DeserializationError, match="partition 0, offset 1") as caught:
        next(records)
    assert caught.value.record.value == b"nonsense"

    assert next(records).value == Order(3)
    assert next(records, None) is None


@blocking_only("an event loop does not wait through the hook")
def test_follower_receives_later_records(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=str)
    topic.append("before")
    records = topic.read(until=None)
    assert next(records).value == "before"

    with on_wait(lambda: topic.append("after")):
        assert next(records).value == "after"


def test_an_iterator_says_what_it_reads_without_reading(store: kafkalite.Store) -> None:
    topic = store.topic("orders", value=str)
    topic.append("tea")

    for records in topic.read(), topic.read(until=None, timeout=60):
        assert repr(records).endswith(f"iterator of records from {topic!r}>")
        assert next(records).value == "tea"

    assert repr(topic.batches()).endswith(f"iterator of record batches from {topic!r}>")
    assert repr(store.read([topic])).endswith(f"iterator of records from {store!r}>")


def test_a_missing_key_does_not_read_all_keys(store: kafkalite.Store) -> None:
    events = store.topic("events", key=str)
    events.append(b"private", key="alice")

    for read in events.read, events.batches, events.tail:
        with pytest.raises(ConfigError, match=r"key=None.*omit the argument"):
            read(key=None)

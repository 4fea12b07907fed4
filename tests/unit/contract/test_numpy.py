"""NumPy's scalars work wherever Python's do, on every backend and with both APIs."""

from dataclasses import dataclass
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition, errors

np = pytest.importorskip("numpy")

ZERO, ONE, TWO = np.arange(3, dtype="int16")
SECONDS = np.float32(30)


@dataclass
class Reading:
    count: int
    level: float
    is_ok: bool


def test_arguments_of_topics_and_producers(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=TWO, retention_ms=np.int64(-1), config={"max.message.bytes": np.uint32(9999)})

    metadata = topic.append(b"0", partition=ONE, timestamp_ms=np.int64(5))
    assert metadata.partition == 1
    assert metadata.offset == 0
    assert metadata.timestamp_ms == 5

    topic.append_many([b"1", b"2"], partition=ONE, timestamps_ms=np.array([6, 7]))
    with store.producer(linger_ms=ONE) as producer:
        producer.send(topic, b"3", partition=ONE, timestamp_ms=np.uint64(8), delay=None).result(SECONDS)
        producer.send_many(topic, [b"4"], partition=ONE, timestamps_ms=np.array([9]))
        producer.flush(SECONDS)
    with store.transaction() as transaction:
        transaction.send(topic, b"5", partition=ONE, timestamp_ms=np.int32(10))

    records = list(topic.read(ONE, start=ZERO, until={ONE: np.int64(99)}, timeout=SECONDS))
    assert [record.partition for record in records] == [1] * 6
    assert [record.timestamp_ms for record in records] == [5, 6, 7, 8, 9, 10]
    for record in records:
        assert type(record.partition) is int
        assert type(record.offset) is int
        assert type(record.timestamp_ms) is int

    topic.delete_records({ONE: TWO})
    assert topic.beginning_offsets()[1] == 2
    assert len(list(topic.tail(ONE))) == 1


def test_arguments_of_groups(store: kafkalite.Store) -> None:
    topic = store.topic("t")
    topic.append_many([b"0", b"1", b"2"])
    store.admin.alter_offsets("g", {TopicPartition("t", ZERO): ONE})

    with store.consumer_group("g", topic) as group:
        assert [record.value for record in group.poll(max_records=ONE, timeout=SECONDS)] == [b"1"]

        group.seek(TopicPartition("t", ZERO), ZERO)
        assert [record.value for record in group.records(until="end", max_records=ONE, timeout=SECONDS)] == [b"0"]

        group.commit({TopicPartition("t", ZERO): TWO})


@pytest.mark.parametrize(
    ("serde", "value", "expected"),
    [
        (int, np.uint8(200), 200),
        (kafkalite.json(int), ONE, 1),
        (kafkalite.json(float), np.float32(0.5), 0.5),
        (
            kafkalite.JSON,
            [ONE, np.float32(0.5), np.float64(2), np.True_, np.str_("a"), None],
            [1, 0.5, 2, True, "a", None],
        ),
        (kafkalite.MSGPACK, {"a": ONE}, {"a": 1}),
        (dict, {"a": ONE}, {"a": 1}),
        (Reading, Reading(ONE, np.float32(0.5), np.True_), Reading(1, 0.5, True)),
    ],
)
def test_keys_and_values(serde: Any, value: Any, expected: Any) -> None:
    with kafkalite.connect(":memory:") as store:
        topic = store.topic("t", value=serde)
        topic.append(value)
        topic.append_many([value])
        assert [record.value for record in topic.read()] == [expected] * 2

        for key_type, numpy_key, python_key in [(int, ONE, 1), (dict, {"a": ONE}, {"a": 1})]:
            table = store.topic(key_type.__name__, key=key_type, key_index=True)
            table.append(b"found", key=numpy_key)
            assert table.get(python_key) is not None


@pytest.mark.parametrize(
    "value", [np.float32("nan"), np.float64("inf"), np.datetime64(1, "ns"), np.timedelta64(1, "ns")]
)
def test_what_json_cannot_hold_is_refused(value: Any) -> None:
    with kafkalite.connect(":memory:") as store, pytest.raises(errors.SerializationError):
        store.topic("t", value=kafkalite.JSON).append({"a": value})


def test_delays_and_parameters() -> None:
    assert kafkalite.Backoff(TWO, jitter=ZERO).delay(1) == 2
    assert kafkalite.RetryAfter(TWO).seconds == 2

    with kafkalite.connect(":memory:") as store, store.producer() as producer:
        topic = store.topic("t", value=kafkalite.JSON)
        topic.append({"n": 1}, expected_end_offset=ZERO)
        producer.send(topic, {"n": 2}, delay=np.int16(3600)).result()
        assert topic.scheduled_count() == 1

        for emit in "", " EMIT CHANGES LIMIT 1":
            assert list(store.sql(f"SELECT n FROM t WHERE n = ? AND _offset < ?{emit}", [ONE, SECONDS])) == [(1,)]
        assert list(store.sql("SELECT n FROM t WHERE n IN $some", {"some": (ONE, TWO)})) == [(1,)]

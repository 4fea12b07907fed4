"""Producers and appends."""

import pytest

import kafkalite
from kafkalite.errors import (
    ClosedError,
    ConfigError,
    InvalidRecordError,
    RecordTooLargeError,
    SerializationError,
    UnknownTopicError,
)
from kafkalite.formats.records.partitioner import KeyPartitions

KEYS = [b"alice", b"bob", b"carol", b"dave", b""]


def test_keys_choose_the_same_partitions_everywhere(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=5)
    partition_by_key = KeyPartitions(5)
    expected_partitions = [partition_by_key[key] for key in KEYS]

    with store.producer() as producer:
        deliveries = [producer.send(topic, b"", key=key) for key in KEYS]
    assert [delivery.result().partition for delivery in deliveries] == expected_partitions

    outcomes = [topic.append(b"", key=key) for key in KEYS]
    assert [outcome.partition for outcome in outcomes] == expected_partitions


def test_deliveries_report_offsets_and_run_callbacks(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=str)
    callback_offsets: list[int] = []

    with store.producer(linger_ms=3_600_000) as producer:
        first = producer.send(topic, "a", timestamp_ms=5)
        first.add_done_callback(lambda delivery: callback_offsets.append(delivery.result().offset))
        assert first.result(timeout=60) == kafkalite.RecordMetadata("t", partition=0, offset=0, timestamp_ms=5)

        second = producer.send("t", b"b", headers={"h": b"1"})
        producer.flush(timeout=60)
        assert second.done()
        assert second.exception() is None
        assert callback_offsets == [0]

    assert [(record.value, record.headers) for record in topic.read()] == [("a", ()), ("b", (("h", b"1"),))]


def test_many_records_keep_their_order(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2, key=int, value=int)

    with store.producer(compression_type="zstd") as producer:
        ranges = producer.send_many(topic, range(2_500), keys=(number % 7 for number in range(2_500))).result()

    assert sum(map(len, ranges.values())) == 2_500

    by_key: dict[int | None, list[int]] = {}
    for record in topic.read():
        by_key.setdefault(record.key, []).append(record.value)
    assert by_key == {key: list(range(key, 2_500, 7)) for key in range(7)}


def test_leaving_the_block_commits_everything(store: kafkalite.Store) -> None:
    topic = store.topic("t")

    with store.producer(linger_ms=3_600_000) as producer:
        producer.send(topic, b"1")

    assert len(list(topic.read())) == 1
    with pytest.raises(ClosedError):
        producer.send(topic, b"2")


def test_bad_records_are_refused_at_once(store: kafkalite.Store) -> None:
    names = store.topic("names", value=str)
    small = store.topic("small", max_message_bytes=100)
    compacted = store.topic("compacted", cleanup_policy="compact")

    with store.producer() as producer:
        for send, error_type in (
            (lambda: producer.send(names, 5), SerializationError),  # type: ignore[misc]
            (lambda: producer.send(small, b"x" * 101), RecordTooLargeError),
            (lambda: producer.send(compacted, b"x"), InvalidRecordError),
            (lambda: producer.send("missing", b"x"), UnknownTopicError),
            (lambda: producer.send(names, "x", timestamp_ms=-1), ConfigError),
            (lambda: producer.send(names, "x", partition=1), ConfigError),
            (lambda: producer.send_many(names, ["x"], keys=[b"a", b"b"]), ConfigError),
        ):
            with pytest.raises(error_type):
                send()

    assert store.topics() == ["compacted", "names", "small"]
    assert list(store.read(["compacted", "names", "small"])) == []


def test_settings_are_checked(store: kafkalite.Store) -> None:
    with pytest.raises(ConfigError, match="linger_ms"):
        store.producer(lingr_ms=5)  # type: ignore[call-arg]

    with store.producer(config={"linger.ms": "20"}) as producer:
        assert producer.settings["linger_ms"] == 20.0


def test_many_records_are_appended_together(store: kafkalite.Store) -> None:
    topic = store.topic("t", partitions=2, value=str)

    ranges = topic.append_many(["a", "b", "c"], partition=1, timestamps_ms=[1, 2, 3])
    assert ranges == {1: range(3)}
    assert [(record.value, record.timestamp_ms) for record in topic.read()] == [("a", 1), ("b", 2), ("c", 3)]

    with pytest.raises(SerializationError):
        topic.append_many(["d", 5])  # type: ignore[list-item]
    assert topic.append_many([]) == {}
    assert len(list(topic.read())) == 3  # d was refused together with the invalid value


@pytest.mark.parametrize("change", ["altered", "created again"])
def test_clients_that_have_used_a_topic_write_to_its_added_partitions(store: kafkalite.Store, change: str) -> None:
    topic = store.topic("t")
    with store.producer() as producer:
        topic.append(b"old")
        topic.append_many([b"old", b"old"])
        producer.send(topic, b"old").result()
        if change == "altered":
            topic.alter(partitions=2)
        else:
            store.delete_topic("t")
            topic = store.topic("t", partitions=2)

        topic.append(b"1", partition=1)
        topic.append_many([b"2", b"3"], partition=1)
        producer.send(topic, b"4", partition=1).result()

    assert [record.value for record in topic.read() if record.partition == 1] == [b"1", b"2", b"3", b"4"]

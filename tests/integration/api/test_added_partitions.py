"""Integration tests that extend `tests/unit/api/test_added_partitions.py`."""

import threading
import time
from collections import Counter
from itertools import islice
from queue import Queue
from typing import Final

import pytest

from kafkalite import Record, Store
from kafkalite.api.store import engine_of
from kafkalite.errors import UnknownPartitionError
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.system import wakeup
from tests.kit import other_process
from tests.unit.api.kit import AN_HOUR

PATIENCE: Final = 60


def test_another_process_adds_partitions_and_this_one_sees_them(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    topic.append(b"old", key=b"k")
    other_process.grow(store, "t", 5, "theirs")
    assert topic.append(b"mine", partition=3).offset == 0
    other_process.grow(store, "t", 6)
    assert topic.partition_count == 6
    other_process.grow(store, "t", 7)
    assert set(topic.end_offsets()) == set(range(7))
    other_process.grow(store, "t", 8)
    assert [record.value for record in topic.read(7)] == []
    assert sorted(record.value or b"" for record in topic.read()) == [b"mine", b"old", b"theirs"]


def test_another_process_added_partitions_and_keys_follow_from_the_next_commit_on(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    keys = [b"%d" % number for number in range(20)]
    topic.append(b"", key=b"k")
    other_process.grow(store, "t", 9)
    topic.append_many([b""], keys=[b"k"])
    many = topic.append_many(keys, keys=keys)
    assert {number: len(offsets) for number, offsets in many.items()} == Counter(KeyPartitions(9)[key] for key in keys)
    other_process.grow(store, "t", 30)
    topic.append(b"", key=b"k")
    assert [topic.append(b"", key=key).partition for key in keys] == [KeyPartitions(30)[key] for key in keys]


def test_partition_count_does_not_depend_on_process_start_order(store: Store) -> None:
    consumer = store.topic("t", value=str)
    follower = store.read([consumer], until=None)
    other_process.ask(store, "t", 4, "hello")
    assert next(follower).partition == 3
    assert consumer.partition_count == 4
    assert store.topic("t", partitions=4).end_offsets() == {0: 0, 1: 0, 2: 0, 3: 1}


def test_next_batch_uses_partitions_added_by_another_process(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    keys = [b"%d" % number for number in range(40)]
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.send(topic, b"", key=b"k").result()
        other_process.grow(store, "t", 9)
        later = [producer.send(topic, b"", key=key) for key in keys]
        assert [future.result().partition for future in later] == [KeyPartitions(9)[key] for key in keys]
        other_process.grow(store, "t", 20)
        many = producer.send_many(topic, keys, keys=keys).result()
        assert set(many) == {KeyPartitions(20)[key] for key in keys}
        other_process.grow(store, "t", 30)
        assert producer.send(topic, b"", partition=29).result().offset == 0
        other_process.grow(store, "t", 31)
        assert producer.send_many(topic, [b""], partition=30).result() == {30: range(1)}
        with pytest.raises(UnknownPartitionError, match="use 0 to 30"):
            producer.send(topic, b"", partition=31)


def until_asleep(store: Store) -> None:
    """Wait until somebody sleeps, or is about to, until a log grows."""
    end = time.monotonic() + PATIENCE
    while not any(engine_of(store).wakeup.page.armed):
        assert time.monotonic() < end
        time.sleep(0.002)


def test_a_follower_that_sleeps_is_woken_by_new_partitions(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 2.0 * PATIENCE)  # by nothing else
    topic = store.topic("t")
    received: Queue[Record[bytes, bytes | None]] = Queue()
    follower = threading.Thread(target=lambda: [received.put(record) for record in islice(topic.read(until=None), 2)])
    follower.start()
    until_asleep(store)
    other_process.grow(store, "t", 3, "there before it is followed")
    assert received.get(timeout=PATIENCE).partition == 2
    until_asleep(store)
    topic.append(b"wakes at once", partition=1)
    assert received.get(timeout=PATIENCE).partition == 1
    follower.join(PATIENCE)

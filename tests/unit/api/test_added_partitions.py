"""Adding partitions, in this process or another: the effect on handles, producers and followers.

The tests run in each storage layout. `local/groups/test_growth.py` covers groups.
"""

import threading
from collections import Counter, defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from itertools import islice
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import Producer, Record, Store, Topic
from kafkalite.errors import ConfigError, InvalidPartitionsError, TopicSettingsError
from kafkalite.formats.records.partitioner import KeyPartitions
from tests.conftest import OpenStore
from tests.unit.api.kit import AN_HOUR

PATIENCE: Final = 60


def numbered(store: Store, partitions: int, count: int) -> Topic[bytes, bytes | None]:
    """A topic whose partitions hold "0", "1" …, each in a batch of its own."""
    topic = store.topic("t", partitions=partitions)
    for number in range(partitions * count):
        topic.append(b"%d" % (number // partitions), partition=number % partitions)
    return topic


def values(records: Iterator[Record[Any, Any]]) -> list[Any]:
    return [record.value for record in records]


# Handles


def test_adding_partitions_keeps_existing_records(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    handle = store.topic("t", value=str)
    store.topic("between")
    topic.append_many([b"%d" % number for number in range(20)], keys=[b"%d" % number for number in range(20)])
    before = {number: list(topic.read(number)) for number in range(2)}
    topic.alter(partitions=5)
    assert topic.partition_count == 5
    assert handle.partition_count == 5
    assert store.topic("t").partition_count == 5
    assert {number: list(topic.read(number)) for number in range(2)} == before
    assert [topic.end_offsets()[number] for number in (2, 3, 4)] == [0, 0, 0]
    assert handle.append("x", partition=4)[:3] == ("t", 4, 0)
    assert topic.append_many([b"y", b"z"], partition=3) == {3: range(2)}
    assert [record.value for record in topic.tail(1)][2:] == [b"z", b"x"]
    assert len(list(store.read(["t", "between"]))) == 23


def test_keys_use_the_new_partition_count(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    keys = [b"%d" % number for number in range(40)]
    topic.append(b"", key=keys[0])
    topic.alter(partitions=7)
    partitions = [topic.append(b"", key=key).partition for key in keys]
    many = topic.append_many(keys, keys=keys)
    assert partitions == [KeyPartitions(7)[key] for key in keys]
    assert {number: len(offsets) for number, offsets in many.items()} == Counter(partitions)


def test_records_without_a_key_go_to_new_partitions_as_well(store: Store) -> None:
    topic = store.topic("t")
    topic.alter(partitions=4)
    assert {topic.append(b"").partition for _ in range(8)} == {0, 1, 2, 3}


def test_settings_and_partitions_are_altered_together_or_not_at_all(store: Store) -> None:
    topic = store.topic("t")
    topic.alter(partitions=2, config={"retention.ms": 5})
    assert topic.partition_count == 2
    assert topic.settings["retention_ms"] == 5
    with pytest.raises(InvalidPartitionsError) as caught:
        topic.alter(partitions=2, retention_ms=6)
    assert caught.value.code == 37
    assert topic.settings["retention_ms"] == 5
    with pytest.raises(ConfigError, match="no setting"):
        topic.alter()


@pytest.mark.parametrize("count", [0, -1, 1_000_001, True, "3", 2.0])
def test_invalid_partition_count_is_rejected(store: Store, count: Any) -> None:
    with pytest.raises(InvalidPartitionsError, match=r"partitions=.* 1 to 1000000"):
        store.topic("t").alter(partitions=count)


def test_original_partition_count_conflicts_with_a_grown_topic(store: Store) -> None:
    store.topic("t", partitions=2).alter(partitions=3)
    with pytest.raises(TopicSettingsError, match=r"has 3 partitions, not 2: omit partitions=$"):
        store.topic("t", partitions=2)
    with pytest.raises(TopicSettingsError, match=r"topic\.alter\(partitions=4\)"):
        store.topic("t", partitions=4)


# A number of partitions that nobody has chosen yet


@pytest.mark.parametrize("count", [1, 3])
def test_first_explicit_partition_count_wins(store: Store, count: int) -> None:
    store.topic("t")
    store.topic("t", partitions=count)
    with pytest.raises(TopicSettingsError, match=rf"has {count} partitions?, not 4: .* topic.alter\(partitions=4\)"):
        store.topic("t", partitions=4)


def test_adding_partitions_fixes_the_count_but_altering_a_setting_does_not(store: Store) -> None:
    store.topic("t").alter(retention_ms=AN_HOUR)
    assert store.topic("t", partitions=2, retention_ms=AN_HOUR).partition_count == 2
    store.topic("u").alter(partitions=2)
    with pytest.raises(TopicSettingsError, match="has 2 partitions, not 4"):
        store.topic("u", partitions=4)


def test_a_topic_that_has_records_keeps_its_one_partition(store: Store) -> None:
    topic = store.topic("t")
    topic.append(b"first")
    with pytest.raises(TopicSettingsError, match=r"topic\.alter\(partitions=4\)"):
        store.topic("t", partitions=4)
    assert store.topic("t", partitions=1).partition_count == 1


def test_failed_call_does_not_fix_the_partition_count(store: Store) -> None:
    store.topic("t")
    with pytest.raises(TopicSettingsError, match="retention_ms"):
        store.topic("t", partitions=3, retention_ms=5)
    assert store.topic("t", partitions=4).partition_count == 4


def test_threads_with_different_partition_counts_agree_on_one(store: Store) -> None:
    store.topic("t")

    def ask(count: int) -> int | None:
        try:
            return store.topic("t", partitions=count).partition_count
        except TopicSettingsError:
            return None

    with ThreadPoolExecutor(8) as pool:
        counts = list(pool.map(ask, range(2, 10)))
    assert [count for count in counts if count] == [store.topic("t").partition_count]


def test_unchosen_partition_count_survives_rebuild_and_backup(tmp_path: Path, open_store: OpenStore) -> None:
    with kafkalite.connect(tmp_path / "s") as store:
        store.topic("open")
        store.topic("chosen", partitions=1)
        store.backup(tmp_path / "backup")
    (tmp_path / "s" / "index").unlink()
    for name in ("s", "backup"):
        again = open_store(tmp_path / name)
        assert again.topic("open", partitions=4).partition_count == 4
        with pytest.raises(TopicSettingsError, match="has 1 partition, not 4"):
            again.topic("chosen", partitions=4)


# Producers


def test_keys_are_spread_over_new_partitions_from_the_next_batch_on(store: Store) -> None:
    topic = store.topic("t", partitions=2)
    keys = [b"%d" % number for number in range(40)]
    with store.producer(linger_ms=AN_HOUR) as producer:
        open_ones = [producer.send(topic, b"", key=key) for key in keys]
        topic.alter(partitions=9)
        producer.flush()
        assert [delivery.result().partition for delivery in open_ones] == [KeyPartitions(2)[key] for key in keys]
        for target in (topic, "t", store.topic("t")):
            later = [producer.send(target, b"", key=key) for key in keys]
            assert [delivery.result().partition for delivery in later] == [KeyPartitions(9)[key] for key in keys]


def test_records_without_a_key_reach_new_partitions(store: Store) -> None:
    topic = store.topic("t")
    with store.producer(linger_ms=AN_HOUR) as producer:
        producer.send(topic, b"").result()
        topic.alter(partitions=3)
        assert {producer.send(topic, b"").result().partition for _ in range(7)} == {0, 1, 2}


def test_threads_send_by_key_while_the_topic_grows(store: Store) -> None:
    topic = store.topic("t")
    counts = range(2, 12)

    def send(producer: Producer, name: int) -> None:
        for number in range(600):
            producer.send(topic, b"%d" % number, key=b"%d" % name)

    with store.producer(linger_ms=0) as producer:
        threads = [threading.Thread(target=send, args=(producer, name)) for name in range(3)]
        for thread in threads:
            thread.start()
        for count in counts:
            topic.alter(partitions=count)
        for thread in threads:
            thread.join(PATIENCE)
    values_by_key = defaultdict(list)
    for number in range(topic.partition_count):
        for record in topic.read(number):
            values_by_key[record.key].append(int(record.value or b""))
            assert record.partition in {KeyPartitions(count)[record.key or b""] for count in (1, *counts)}
    assert {key: sorted(numbers) for key, numbers in values_by_key.items()} == {
        b"%d" % name: list(range(600)) for name in range(3)
    }


# Followers


@pytest.mark.parametrize("start", ["earliest", "latest", timedelta(days=1), {0: 0}])
def test_a_follower_of_a_whole_topic_follows_new_partitions_from_their_beginning(store: Store, start: Any) -> None:
    topic = numbered(store, partitions=2, count=2)
    following = topic.read(start=start, until=None)
    several = store.read([topic, store.topic("other")], start=start, until=None)
    topic.alter(partitions=4)
    topic.append_many([b"a", b"b"], partition=3)
    topic.append(b"c", partition=2)
    for records in (following, several):
        received = values(islice(records, 3 if start == "latest" else 7))
        assert [value for value in received if value in (b"a", b"b")] == [b"a", b"b"]
        assert b"c" in received


def test_a_follower_of_one_partition_stays_with_it(store: Store) -> None:
    topic = numbered(store, partitions=2, count=1)
    single = topic.read(1, until=None)
    assert next(single).partition == 1
    topic.alter(partitions=3)
    topic.append(b"new", partition=2)
    topic.append(b"next", partition=1)
    topic.append(b"next", partition=0)
    assert next(single).value == b"next"


def test_reading_to_the_end_reads_the_partitions_of_the_call(store: Store) -> None:
    topic = numbered(store, partitions=2, count=2)
    reading = topic.read()
    next(reading)
    topic.alter(partitions=3)
    topic.append(b"new", partition=2)
    assert len(list(reading)) == 3
    assert len(list(topic.read())) == 5

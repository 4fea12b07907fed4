"""Partitions that are added to a group's topics: their assignment and their starting offsets."""

import re
from collections import Counter
from typing import Any

import pytest

from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.formats.codec.group_records import ConsumerGroupPartitionMetadata
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.storage import internal_logs
from kafkalite.storage.index import index
from kafkalite.storage.internal_logs import OFFSETS_LOG
from tests.kit.manual_clock import until
from tests.unit.local.groups.growth_kit import following
from tests.unit.local.groups.kit import FIRST, PATIENCE_S, SECOND, Calls, Store, filled, next_offset

pytestmark = pytest.mark.store(durability="none")

THIRD = TopicPartition("t", 2)


@pytest.mark.parametrize("topics", [["t"], [re.compile("t")]])
def test_a_member_that_waits_takes_new_partitions_and_their_records(store: Store, topics: Any) -> None:
    topic = filled(store, 1)
    with following(store.consumer_group("g", topics)) as received:
        assert received.get(timeout=PATIENCE_S).partition == 0
        topic.alter(partitions=3)
        topic.append_many([b"a", b"b"], partition=2)
        topic.append(b"c", partition=1)
        records = [received.get(timeout=PATIENCE_S) for _ in range(3)]
        assert [record.value for record in records if record.partition == 2] == [b"a", b"b"]
    assert [next_offset(store, at=at) for at in (FIRST, SECOND, THIRD)] == [1, 1, 2]


def test_a_member_that_subscribed_first_takes_the_partitions_that_a_producer_asks_for(store: Store) -> None:
    store.topic("t")
    with following(store.consumer_group("g", ["t"])) as received:
        until(lambda: [group.state for group in store.admin.groups()] == ["Stable"], "the member has its partition")
        topic = store.topic("t", partitions=3)
        for number in range(3):
            topic.append(b"", partition=number)
        assert {received.get(timeout=PATIENCE_S).partition for _ in range(3)} == {0, 1, 2}


def test_new_partitions_are_assigned_without_interrupting_members(store: Store) -> None:
    topic = filled(store, 1, partitions=2)
    one_calls = Calls()
    other_calls = Calls()
    first, other = (store.consumer_group("g", topic, **calls.settings()) for calls in (one_calls, other_calls))
    with first, other:
        until(lambda: [first.poll(timeout=0), other.poll(timeout=0)] and len(other.assignment) == 1, "both have one")
        had = [set(member.assignment) for member in (first, other)]
        one_calls.seen.clear()
        other_calls.seen.clear()
        topic.alter(partitions=6)
        until(
            lambda: [m.poll(timeout=0) for m in (first, other)] and len(first.assignment) == len(other.assignment) == 3,
            "three each",
        )
        assert [set(member.assignment) >= owned for member, owned in zip((first, other), had, strict=True)] == [
            True
        ] * 2
        assert {what for what, _ in one_calls.seen + other_calls.seen} == {"assigned"}


@pytest.mark.parametrize("how", ["latest", "error"])
def test_added_partitions_start_at_the_beginning_regardless_of_auto_offset_reset(store: Store, how: Any) -> None:
    topic = filled(store, 2, partitions=2)
    store.admin.alter_offsets("g", {FIRST: 2, SECOND: 2})
    with store.consumer_group("g", topic, auto_offset_reset=how) as group:
        assert list(group.records(until="end")) == []
        topic.alter(partitions=3)
        topic.append_many([b"a", b"b"], partition=2)
        records = list(group.records(until=None, max_records=2, timeout=PATIENCE_S))
        assert [(record.partition, record.value) for record in records] == [(2, b"a"), (2, b"b")]


def test_partitions_added_while_the_group_was_empty_start_at_the_beginning(store: Store) -> None:
    topic = filled(store, 2)
    with store.consumer_group("g", topic, auto_offset_reset="latest") as group:
        assert group.position() == {FIRST: 2}
    topic.alter(partitions=3)
    for partition in range(3):
        topic.append(b"meanwhile", partition=partition)
    topic.alter(partitions=4)
    for _ in range(2):
        with store.consumer_group("g", topic, auto_offset_reset="latest") as group:
            assert group.position() == {FIRST: 2, SECOND: 0, THIRD: 0, TopicPartition("t", 3): 0}
    with store.consumer_group("g", topic, auto_offset_reset="latest") as group:
        assert Counter(record.value for record in group.records(until="end")) == {b"meanwhile": 3}


def test_partitions_that_a_group_finds_when_it_begins_are_not_new_to_it(store: Store) -> None:
    filled(store, 2).alter(partitions=2)
    store.topic("t").append(b"before", partition=1)
    with store.consumer_group("g", ["t"], auto_offset_reset="latest") as group:
        assert group.position() == {FIRST: 2, SECOND: 1}


def test_a_partition_nobody_has_read_yet_is_not_new_because_others_were(store: Store) -> None:
    """What was there when the group began follows the reset, also for who takes it late."""
    topic = filled(store, 2, partitions=2)
    store.admin.alter_offsets("g", {FIRST: 1})
    with store.consumer_group("g", topic, auto_offset_reset="latest") as group:
        assert group.position() == {FIRST: 1, SECOND: 2}


def test_recreated_topic_is_new_to_the_group(store: Store) -> None:
    filled(store, 2)
    with store.consumer_group("g", ["t"], auto_offset_reset="latest"):
        pass
    store.delete_topic("t")
    filled(store, 2, partitions=3)
    with store.consumer_group("g", ["t"], auto_offset_reset="latest") as group:
        assert group.position() == {FIRST: 2, SECOND: 2, THIRD: 2}
        store.topic("t").alter(partitions=4)
        until(lambda: group.poll(timeout=0.01) == [] and len(group.position()) == 4, "the new one comes")
        assert group.position()[TopicPartition("t", 3)] == 0


def test_a_deleted_group_remembers_nothing(store: Store) -> None:
    topic = filled(store, 2)
    with store.consumer_group("g", topic):
        pass
    topic.alter(partitions=2)
    topic.append(b"x", partition=1)
    store.admin.delete_group("g")
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        key = ConsumerGroupPartitionMetadata.key_of(group_id="g")
        assert index.get(transaction, internal_logs.state_key(OFFSETS_LOG, key)) is None
    with store.consumer_group("g", topic, auto_offset_reset="latest") as group:
        assert group.position() == {FIRST: 2, SECOND: 1}


def test_lag_and_ends_know_the_new_partitions(store: Store) -> None:
    topic = filled(store, 2)
    with store.consumer_group("g", topic) as group:
        list(group.records(until="end"))
        topic.alter(partitions=2)
        topic.append_many([b"a", b"b", b"c"], partition=1)
        until(lambda: len(group.lag()) == 2 or group.poll(timeout=0.01, max_records=1), "it is known")
        assert sum(group.lag().values()) in (2, 3)
        list(group.records(until="end"))
        assert group.lag() == {FIRST: 0, SECOND: 0}
    (info,) = store.admin.groups()
    assert [(partition.partition, partition.lag) for partition in info.partitions] == [(0, 0), (1, 0)]


# Transactions


def test_a_transaction_writes_to_and_reads_from_new_partitions(store: Store) -> None:
    origin = filled(store, 1)
    target = store.topic("target")
    keys = [b"%d" % number for number in range(20)]

    with store.producer() as producer, store.consumer_group("g", origin, enable_auto_commit=False) as group:
        with producer.transaction(group) as tx:
            for record in group.records(until="end"):
                tx.send(target, record.value)

        origin.alter(partitions=3)
        target.alter(partitions=5)
        until(lambda: group.poll(timeout=0.01) == [] and len(group.assignment) == 3, "the new ones come")

        origin.append_many(keys, partition=2)
        with producer.transaction(group) as tx:
            for record in group.records(until=None, max_records=20, timeout=PATIENCE_S):
                tx.send(target, record.value, key=record.value)
            tx.send_many("target", keys, keys=keys)
            tx.send(target, b"last", partition=4)

    assert next_offset(store, at=THIRD) == 20
    placed = [record for record in target.read() if record.key is not None]
    assert len(placed) == 40
    assert all(record.partition == KeyPartitions(5)[record.key or b""] for record in placed)

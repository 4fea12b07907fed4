"""Group administration: descriptions from one snapshot, and refused changes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import (
    GroupNotEmptyError,
    GroupNotFoundError,
    InvalidGroupIdError,
    OffsetOutOfRangeError,
    UnknownPartitionError,
    UnknownTopicError,
)
from kafkalite.formats.codec.group_records import ShareGroupMemberMetadata
from kafkalite.formats.records import control
from kafkalite.local.groups.admin import describe_group
from kafkalite.local.share_groups.admin import topic_ids
from kafkalite.storage.index.index import MEMBERS

ZERO = TopicPartition("t", 0)
ONE = TopicPartition("t", 1)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path / "a.klite") as store:
        topic = store.topic("t", partitions=2)
        topic.append_many([b"a", b"b"], partition=0)
        topic.append_many([b"c"], partition=1)
        yield store
        assert store.check().ok


def test_partition_without_an_offset_has_no_lag(store: kafkalite.Store) -> None:
    store.admin.alter_offsets("g", {ZERO: 1})
    (info,) = store.admin.groups()
    assert [(partition.committed, partition.end, partition.lag) for partition in info.partitions] == [
        (1, 2, 1),
        (None, 1, None),
    ]
    assert info.lag == 1
    assert store.admin.groups("g") == [info]


def test_the_marker_of_a_transaction_is_no_lag(store: kafkalite.Store) -> None:
    """A Kafka client's transaction ends with a marker, which takes an offset and is no record."""
    marker = control.encode(control.COMMIT, producer_id=5, producer_epoch=0, coordinator_epoch=0, timestamp_ms=1)
    engine_of(store).commit(Operation([Append(store.topic("t")._state.log_id(0), marker)]))
    store.admin.alter_offsets("g", {ZERO: 2, ONE: 1})
    assert [
        (partition.committed, partition.end, partition.lag)
        for partition in describe_group(engine_of(store), "g").partitions
    ] == [(2, 3, 0), (1, 1, 0)]
    with store.consumer_group("g", "t") as group:
        assert group.lag() == {ZERO: 1, ONE: 0}  # as on Kafka, until the member's position has passed the marker
        assert list(group.records(until="end")) == []
        assert group.lag() == {ZERO: 0, ONE: 0}
    with store.share_group("queue", "t") as queue:
        assert len(list(queue.records(until="end"))) == 3
        assert queue.lag() == {ZERO: 0, ONE: 0}
    assert describe_group(engine_of(store), "queue").lag == 0


def test_recreated_topic_does_not_inherit_offsets(store: kafkalite.Store) -> None:
    store.topic("u")
    store.admin.alter_offsets("g", {ZERO: 2, TopicPartition("u", 0): 0})
    store.delete_topic("t")
    assert [partition.topic for partition in describe_group(engine_of(store), "g").partitions] == ["u"]
    store.topic("t").append(b"new")
    assert all(
        partition.committed is None
        for partition in describe_group(engine_of(store), "g").partitions
        if partition.topic == "t"
    )


def test_share_groups_forget_a_deleted_topic(store: kafkalite.Store) -> None:
    for name in ("t", "other"):
        topic = store.topic(name)
        topic.append(b"job")
        with store.share_group("queue", topic) as queue:
            queue.poll()

    def recorded() -> int:
        return len(engine_of(store).read(topic_ids, "queue"))

    assert recorded() == 2
    store.delete_topic("t")
    assert recorded() == 1
    assert store.check().ok


def test_members_and_their_partitions_are_shown_until_they_leave(store: kafkalite.Store) -> None:
    with store.consumer_group("g", "t", client_id="desk") as group:
        next(group.records(until="end"))
        info = describe_group(engine_of(store), "g")
        (member,) = info.members
        assert info.state == "Stable"
        assert member.client_id == "desk"
        assert member.partitions == (ZERO, ONE)
        assert {partition.owner for partition in info.partitions} == {member.member_id}
        for refused in (lambda: store.admin.alter_offsets("g", {ZERO: 0}), lambda: store.admin.delete_group("g")):
            with pytest.raises(GroupNotEmptyError, match=member.member_id):
                refused()
    info = describe_group(engine_of(store), "g")
    assert info.state == "Empty"
    assert info.members == ()
    assert {partition.owner for partition in info.partitions} == {None}


def test_changes_of_several_offsets_are_one_commit_or_none(store: kafkalite.Store) -> None:
    with pytest.raises(OffsetOutOfRangeError, match="offsets 0 to 1"):
        store.admin.alter_offsets("g", {ZERO: 1, ONE: 5})
    with pytest.raises(UnknownTopicError):
        store.admin.alter_offsets("g", {ZERO: 1, TopicPartition("nowhere", 0): 0})
    with pytest.raises(UnknownPartitionError):
        store.admin.alter_offsets("g", {ZERO: 1, TopicPartition("t", 9): 0})
    assert store.admin.groups() == []


def progress(store: kafkalite.Store) -> list[tuple[int | None, int | None, int | None]]:
    return [
        (partition.committed, partition.in_flight, partition.lag)
        for partition in describe_group(engine_of(store), "g").partitions
    ]


def test_share_group_is_listed_with_what_is_in_flight(store: kafkalite.Store) -> None:
    store.admin.alter_offsets("a", {ZERO: 1})
    with store.share_group("g", ["t"]) as group:
        first = min(group.poll()[:])  # A slice is no loop, so leaving releases the others.
        assert progress(store) == [(0, 2, 2), (0, 1, 1)]
        group.accept(first)
        group.commit()
        assert progress(store) == [(1, 1, 1), (0, 1, 1)]
        consumers, queue = store.admin.groups()
        assert consumers.type == "Consumer"
        assert queue.type == "Share"
        assert queue.state == "Stable"
        assert queue.lag == 2
        assert [member.partitions for member in queue.members] == [(ZERO, ONE)]
    assert progress(store) == [(1, 0, 1), (0, 0, 1)]
    left = describe_group(engine_of(store), "g")
    assert left.state == "Empty"
    assert left.members == ()


def test_member_of_a_share_group_whose_process_died_does_not_count(store: kafkalite.Store) -> None:
    with store.share_group("g", ["t"]):
        pass
    dead = ShareGroupMemberMetadata(
        group_id="g", member_id="share-0001-0000000000000007-1", subscribed_topic_names=("t",)
    )
    with engine_of(store).index.begin(write=True) as transaction:
        transaction.put(MEMBERS + dead.key(), dead.value())
    assert describe_group(engine_of(store), "g").members == ()
    with store.share_group("g", ["t"]), engine_of(store).index.begin(write=True) as transaction:
        assert transaction.get(MEMBERS + dead.key()) is None


def test_share_group_begins_again_at_altered_offsets_and_with_its_deletion(store: kafkalite.Store) -> None:
    def values() -> list[bytes | None]:
        with store.share_group("g", ["t"]) as group:
            for refused in (lambda: store.admin.alter_offsets("g", {ZERO: 0}), lambda: store.admin.delete_group("g")):
                with pytest.raises(GroupNotEmptyError, match=r"'g' has members \(share-"):
                    refused()
            return sorted(record.value for record in group.records(until="end"))

    assert values() == [b"a", b"b", b"c"]
    store.admin.alter_offsets("g", {ZERO: 1})
    assert progress(store) == [(1, 0, 1), (1, 0, 0)]
    assert values() == [b"b"]
    store.admin.delete_group("g")
    assert store.admin.groups() == []
    assert values() == [b"a", b"b", b"c"]


def test_deleted_group_leaves_nothing_and_is_not_there(store: kafkalite.Store) -> None:
    with store.consumer_group("g", "t") as group:
        assert sum(1 for _ in group.records(until="end")) == 3
    store.admin.delete_group("g")
    assert store.admin.groups() == []
    for gone in (lambda: store.admin.delete_group("g"), lambda: describe_group(engine_of(store), "g")):
        with pytest.raises(GroupNotFoundError, match="group 'g'"):
            gone()
    with store.consumer_group("g", "t") as group:
        assert sum(1 for _ in group.records(until="end")) == 3


def test_invalid_group_ids_are_refused(store: kafkalite.Store) -> None:
    for call in (lambda: describe_group(engine_of(store), ""), lambda: store.admin.alter_offsets("x" * 250, {})):
        with pytest.raises(InvalidGroupIdError):
            call()

"""The members of share groups: volatile rows of the index, which are valid only while their processes run.

    key      the key of Kafka's ShareGroupMemberMetadata
    value    its value: the topics to which the member subscribes, where it runs, and when it joined

A member adds its row when it joins, and removes it when it leaves. The rows of a killed process are ignored, and the
next member that joins removes them.

A member's id ends with the name of its file (`member_file`), whose lock shows whether the member is alive.

The group's epoch, and the topics that its members were ever assigned, are durable records of `__consumer_offsets`.
Only Kafka clients change the epoch: other members read all partitions of their topics.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from kafkalite.backend.operation import Append
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.codec.group_records import (
    ShareGroupMemberMetadata,
    ShareGroupMetadata,
    ShareGroupStatePartitionMetadata,
    TopicPartitions,
)
from kafkalite.formats.codec.internal_records import decode, group_prefix
from kafkalite.storage import internal_logs
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import find_record
from kafkalite.system import clock, processes
from kafkalite.system.member_file import MemberFiles


def is_share_group(snapshot: Snapshot, group_id: str) -> bool:
    """Return whether a share group with this name exists."""
    return snapshot.state(OFFSETS_LOG, ShareGroupMetadata.key_of(group_id=group_id)) is not None


def group_epoch(snapshot: Snapshot, group_id: str) -> int:
    """Return a share group's epoch, or 0 if there is no such group."""
    record = find_record(snapshot, ShareGroupMetadata, group_id=group_id)
    return 0 if record is None else record.epoch


def raise_epoch(snapshot: Snapshot, group_id: str, assigned: Iterable[TopicState]) -> list[Append]:
    """Return the records of a group's next epoch, in which a Kafka client is assigned these topics."""
    epoch = group_epoch(snapshot, group_id)
    if not epoch:
        # The group was deleted after its last member left, and must not be created again.
        return []

    record = ShareGroupMetadata(group_id=group_id, epoch=epoch + 1)
    epoch_append = internal_logs.append_of(OFFSETS_LOG, [(record.key(), record.value())])
    return [epoch_append, *assign(snapshot, group_id, assigned)]


def assign(snapshot: Snapshot, group_id: str, assigned: Iterable[TopicState]) -> list[Append]:
    """Return the record that adds these topics to those of a group, if they are new or have grown."""
    topics = assigned_topics(snapshot, group_id)
    for topic in assigned:
        numbers = tuple(range(topic.partition_count))
        topics[topic.topic_id] = TopicPartitions(topic_id=topic.topic_id, topic=topic.name, partitions=numbers)
    return set_assigned_topics(snapshot, group_id, topics.values())


def assigned_topics(snapshot: Snapshot, group_id: str) -> dict[bytes, TopicPartitions]:
    """Return the topics that members of a group were assigned, by id."""
    record = find_record(snapshot, ShareGroupStatePartitionMetadata, group_id=group_id)
    if record is None:
        return {}
    return {topic.topic_id: topic for topic in record.initialized_topics}


def set_assigned_topics(snapshot: Snapshot, group_id: str, topics: Iterable[TopicPartitions]) -> list[Append]:
    """Return the record that replaces a group's topics, if they have changed. Without topics, it is a tombstone."""
    record = ShareGroupStatePartitionMetadata(group_id=group_id, initialized_topics=tuple(topics))
    key = record.key()
    value = record.value() if record.initialized_topics else None
    if snapshot.state(OFFSETS_LOG, key) == value:
        return []
    return [internal_logs.append_of(OFFSETS_LOG, [(key, value)])]


class Client(NamedTuple):
    """A member's client. Only Kafka's share consumers have a host; kafkalite's own members do not."""

    client_id: str = ""
    host: str = ""
    remote_host: str = ""
    """The address of one of kafkalite's own members that is connected to a server."""


EMBEDDED: Final = Client()


def enter(
    snapshot: WritableSnapshot,
    files: MemberFiles,
    group_id: str,
    member_id: str,
    topics: Sequence[str],
    client: Client = EMBEDDED,
) -> None:
    """Add a member of this process, and remove those that are dead."""
    for other_member in list(_members(snapshot, group_id)):
        if not files.is_alive(other_member.member_id):
            leave(snapshot, group_id, other_member.member_id)

    is_local = not client.host and not client.remote_host
    member = ShareGroupMemberMetadata(
        group_id=group_id,
        member_id=member_id,
        client_id=client.client_id,
        client_host=client.host,
        subscribed_topic_names=topics,
        process=str(processes.current()) if is_local else "",
        remote_host=client.remote_host,
        join_timestamp_ms=clock.now_ms(),
    )
    snapshot.set_share_member(member.key(), member.value())


def leave(snapshot: WritableSnapshot, group_id: str, member_id: str) -> None:
    """Remove a member."""
    snapshot.set_share_member(ShareGroupMemberMetadata.key_of(group_id=group_id, member_id=member_id), None)


def live_members(snapshot: Snapshot, files: MemberFiles, group_id: str) -> list[ShareGroupMemberMetadata]:
    """Return the members of a group whose processes are running."""
    return [member for member in _members(snapshot, group_id) if files.is_alive(member.member_id)]


def has_embedded(snapshot: Snapshot, files: MemberFiles, group_id: str) -> bool:
    """Return whether a group has a live member that is kafkalite's own, not a Kafka share consumer."""
    return any(not member.client_host for member in live_members(snapshot, files, group_id))


def _members(snapshot: Snapshot, group_id: str) -> Iterator[ShareGroupMemberMetadata]:
    """Yield all members of a group that have a row, including dead ones."""
    for key, value in snapshot.share_members(group_prefix(ShareGroupMemberMetadata, group_id)):
        record = decode(OFFSETS_LOG, key, value)
        if isinstance(record, ShareGroupMemberMetadata):
            yield record

"""Administration of share groups: listing them, reporting their progress, resetting start offsets, and deletion.

`groups.admin` presents share groups together with consumer groups. Functions that change a group require WRITE and,
except for `forget_topic`, a group without members. They remove locks from the index directly, and return the appends
that the caller must commit. A record whose value is None is a tombstone.

The key of a partition's state and of its locks is the group's prefix, the topic id, and the partition's number.

A group's *assigned topics* are those that its members have ever been assigned.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from kafkalite.backend.operation import Append
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.codec.group_records import ShareGroupMetadata
from kafkalite.formats.codec.internal_records import ShareSnapshot, group_prefix
from kafkalite.local.share_groups import retries
from kafkalite.local.share_groups.membership import assigned_topics, set_assigned_topics
from kafkalite.local.share_groups.state import SharePartitionKey, SharePartitionProgress, ShareState
from kafkalite.storage import internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, SHARE_LOG
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import records_of_kind

TOPIC_ID_SIZE: Final = 16
PARTITION_SIZE: Final = 4


def share_groups(snapshot: Snapshot) -> list[str]:
    """Return the names of all share groups."""
    return [record.group_id for record in records_of_kind(snapshot, ShareGroupMetadata)]


def topic_ids(snapshot: Snapshot, group_id: str) -> set[bytes]:
    """Return the topics that the group was assigned or has acquired records from, including deleted ones."""
    prefix = group_prefix(ShareSnapshot, group_id)
    keys = snapshot.state_keys(SHARE_LOG, prefix)
    keys += snapshot.locked_share_partitions(prefix)
    ids_in_keys = {key[len(prefix) : len(prefix) + TOPIC_ID_SIZE] for key in keys}
    return ids_in_keys | set(assigned_topics(snapshot, group_id))


def has_state(snapshot: Snapshot, group_id: str, topic_id: bytes, partition: int) -> bool:
    """Return whether the group has durable state in a partition. Acquiring records creates none."""
    key = ShareSnapshot.key_of(group_id=group_id, topic_id=topic_id, partition=partition)
    return snapshot.state(SHARE_LOG, key) is not None


def progress(
    engine: Engine, group_id: str, topics: Iterable[TopicState]
) -> list[tuple[SharePartitionKey, SharePartitionProgress]]:
    """Return the group's progress in each partition of these topics."""
    keys = []
    for topic in topics:
        keys += [SharePartitionKey(group_id, topic, number) for number in range(topic.partition_count)]
    return list(ShareState(engine, group_id).progress(keys).items())


def restart(
    engine: Engine, snapshot: WritableSnapshot, group_id: str, starts: Mapping[tuple[TopicState, int], int]
) -> list[Append]:
    """Set the group's start offsets, by topic and partition, as if no later record had been delivered."""
    starts_by_key = {SharePartitionKey(group_id, topic, number): offset for (topic, number), offset in starts.items()}
    return ShareState(engine, group_id).restart(snapshot, starts_by_key)


def forget_partitions(
    snapshot: WritableSnapshot, group_id: str, partitions: Collection[tuple[bytes, int]]
) -> list[Append]:
    """Remove the state of these partitions, each identified by its topic id and number."""
    keys = [
        ShareSnapshot.key_of(group_id=group_id, topic_id=topic_id, partition=number) for topic_id, number in partitions
    ]
    for key in keys:
        snapshot.set_share_locks(key, None)

    tombstones = [(key, None) for key in keys if snapshot.state(SHARE_LOG, key) is not None]
    appends = _unassign(snapshot, group_id, {topic_id for topic_id, _ in partitions})
    for key in keys:
        appends += retries.forget(snapshot, key)
    if tombstones:
        appends.insert(0, internal_logs.append_of(SHARE_LOG, tombstones))
    return appends


def forget(snapshot: WritableSnapshot, group_id: str) -> list[Append]:
    """Remove all state of a share group."""
    tombstone = (ShareGroupMetadata.key_of(group_id=group_id), None)
    appends = [internal_logs.append_of(OFFSETS_LOG, [tombstone])]
    appends += set_assigned_topics(snapshot, group_id, ())
    appends += _forget_prefix(snapshot, group_prefix(ShareSnapshot, group_id))
    return appends


def forget_topic(snapshot: WritableSnapshot, topic_id: bytes) -> list[Append]:
    """Remove the state of a topic from all share groups."""
    # The locks of all groups are searched, because a group may have locks in the topic but no durable state yet.
    for key in snapshot.locked_share_partitions(b""):
        if key[:-PARTITION_SIZE].endswith(topic_id):
            snapshot.set_share_locks(key, None)

    appends: list[Append] = []
    for group_id in snapshot.share_groups_of(topic_id):
        appends += _unassign(snapshot, group_id, {topic_id})
        appends += _forget_prefix(snapshot, group_prefix(ShareSnapshot, group_id) + topic_id)
    return appends


def _unassign(snapshot: Snapshot, group_id: str, removed_ids: Collection[bytes]) -> list[Append]:
    """Return the record that removes topics from those that the group was assigned."""
    topics = assigned_topics(snapshot, group_id).values()
    remaining_topics = [topic for topic in topics if topic.topic_id not in removed_ids]
    return set_assigned_topics(snapshot, group_id, remaining_topics)


def _forget_prefix(snapshot: WritableSnapshot, prefix: bytes) -> list[Append]:
    """Remove the locks, states and retries of all partitions whose keys have this prefix."""
    for key in snapshot.locked_share_partitions(prefix):
        snapshot.set_share_locks(key, None)

    tombstones = [(key, None) for key in snapshot.state_keys(SHARE_LOG, prefix)]
    if not tombstones:
        return []
    return [internal_logs.append_of(SHARE_LOG, tombstones), *retries.forget(snapshot, prefix)]

"""Administration of share groups: listing them, reporting their progress, resetting start offsets, and deletion.

`groups.admin` presents share groups together with consumer groups. Functions that change a group require WRITE, and a
group without members.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from kafkalite.formats.schemas.group_records import ShareGroupMetadata
from kafkalite.formats.schemas.internal_records import ShareSnapshot, decode, group_prefix
from kafkalite.local.share_groups.state import Progress, SharePartitionKey, ShareState
from kafkalite.storage import internal
from kafkalite.storage.catalog import TopicState
from kafkalite.storage.commit import Append
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal import OFFSETS_LOG, SHARE_LOG
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot

TOPIC_ID_SIZE: Final = 16


def share_groups(snapshot: Snapshot) -> list[str]:
    """Return the names of all share groups."""
    found = snapshot.states(OFFSETS_LOG, ShareGroupMetadata.KIND.to_bytes(2))
    records = (decode(OFFSETS_LOG, key, value) for key, value in found)
    return [record.group_id for record in records if isinstance(record, ShareGroupMetadata)]


def topic_ids(snapshot: Snapshot, group_id: str) -> set[bytes]:
    """Return the topics from which the group has acquired records, including deleted ones."""
    prefix = group_prefix(ShareSnapshot, group_id)
    keys = [key for key, _ in snapshot.states(SHARE_LOG, prefix)]
    keys += snapshot.locked_share_partitions(prefix)
    return {key[len(prefix) : len(prefix) + TOPIC_ID_SIZE] for key in keys}


def progress(engine: Engine, group_id: str, topics: Iterable[TopicState]) -> list[tuple[SharePartitionKey, Progress]]:
    """Return the group's progress in each partition of these topics."""
    keys = [SharePartitionKey(group_id, topic, number) for topic in topics for number in range(topic.partition_count)]
    return list(ShareState(engine, group_id).progress(keys).items())


def restart(
    engine: Engine, snapshot: WritableSnapshot, group_id: str, starts: Mapping[tuple[TopicState, int], int]
) -> list[Append]:
    """Set the group's start offsets, by topic and partition, as if no later record had been delivered."""
    keys = {SharePartitionKey(group_id, topic, number): offset for (topic, number), offset in starts.items()}
    return ShareState(engine, group_id).restart(snapshot, keys)


def forget_partitions(
    snapshot: WritableSnapshot, group_id: str, partitions: Iterable[tuple[bytes, int]]
) -> list[Append]:
    """Remove the state of these partitions, each identified by its topic id and number."""
    keys = [ShareSnapshot.key_of(group_id=group_id, topic_id=one, partition=number) for one, number in partitions]
    for key in keys:
        snapshot.set_share_locks(key, None)
    states = [(key, None) for key in keys if snapshot.state(SHARE_LOG, key) is not None]
    return [Append(SHARE_LOG, internal.batch_of(states))] if states else []


def forget(snapshot: WritableSnapshot, group_id: str) -> list[Append]:
    """Remove all state of a share group."""
    group = [(ShareGroupMetadata.key_of(group_id=group_id), None)]
    return [Append(OFFSETS_LOG, internal.batch_of(group)), *_forget(snapshot, group_prefix(ShareSnapshot, group_id))]


def forget_topic(snapshot: WritableSnapshot, topic_id: bytes) -> list[Append]:
    """Remove the state of a topic from all share groups."""
    prefixes = [group_prefix(ShareSnapshot, group_id) + topic_id for group_id in share_groups(snapshot)]
    return [append for prefix in prefixes for append in _forget(snapshot, prefix)]


def _forget(snapshot: WritableSnapshot, prefix: bytes) -> list[Append]:
    """Remove the locks and states of all partitions whose keys have this prefix."""
    for key in snapshot.locked_share_partitions(prefix):
        snapshot.set_share_locks(key, None)
    states = [(key, None) for key, _ in snapshot.states(SHARE_LOG, prefix)]
    return [Append(SHARE_LOG, internal.batch_of(states))] if states else []

"""The records that all groups of a topic have finished, for `delete_finished`.

A group counts from the time it joins, not from its first commit: another group may finish every record before that.
"""

from collections.abc import Iterable, Iterator

from kafkalite.common.topic_state import TopicState
from kafkalite.formats.codec.group_records import ConsumerGroupPartitionMetadata, GroupMetadata
from kafkalite.formats.codec.internal_records import OffsetCommits, decode
from kafkalite.local.groups import classic_log
from kafkalite.local.groups.group_log import committed_offset
from kafkalite.local.share_groups.state import SharePartitionKey, first_unfinished
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot


def finished(engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
    """Return the offset before which all groups have finished, for the partitions that have such records."""
    consumers = [OffsetCommits(one) for one in engine.read(lambda snapshot: set(_consumer_groups(snapshot, topic)))]

    def end(snapshot: Snapshot, number: int) -> int:
        keys = [SharePartitionKey(one, topic, number) for one in snapshot.share_groups_of(topic.topic_id)]
        offsets = [first_unfinished(snapshot, key) for key in keys]
        offsets += [committed_offset(snapshot, one, topic, number) or 0 for one in consumers]
        log_id = topic.log_id(number)
        offset = min(min(offsets, default=0), snapshot.high_watermark(log_id))  # Kafka clients may commit any offset
        return offset if offset > snapshot.log_start_offset(log_id) else 0

    return {number: offset for number in partitions if (offset := engine.read(end, number))}


def _consumer_groups(snapshot: Snapshot, topic: TopicState) -> Iterator[str]:
    yield from snapshot.groups_with_offsets(topic.name)
    for kind, mention in ((ConsumerGroupPartitionMetadata, topic.topic_id), (GroupMetadata, topic.name.encode())):
        for key, value in snapshot.states(OFFSETS_LOG, kind.KIND.to_bytes(2)):
            match mention in value and decode(OFFSETS_LOG, key, value):  # decoding every group would be slow
                case ConsumerGroupPartitionMetadata() as group:
                    yield group.group_id
                case GroupMetadata() as classic:
                    assigned = (classic_log.assigned(classic, member.assignment) for member in classic.members)
                    if any(one.topic == topic.name for some in assigned for one in some):
                        yield classic.group_id

"""Finds the records that all groups of a topic have finished, for the topic setting `delete_finished`.

A group counts from the time it joins, not from its first commit: another group may finish every record before that.
The groups that the setting names count even earlier.

With that setting, the cleaner removes those records. Its value is a bool, or group ids separated by commas.
"""

from collections.abc import Iterable

from kafkalite import config
from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.codec.internal_records import OffsetCommits
from kafkalite.local.groups import joined_topics
from kafkalite.local.groups.admin import group_type
from kafkalite.local.groups.group_log import committed_offset
from kafkalite.local.share_groups.membership import is_share_group
from kafkalite.local.share_groups.state import SharePartitionKey, first_unfinished
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot


def finished(engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
    """Return the offset before which all groups have finished, for the partitions that have such records."""
    setting = topic.settings["delete_finished"]
    group_ids = engine.read(_groups_of_topic, topic)
    if isinstance(setting, str):
        group_ids.update(config.items(setting))
    # `OffsetCommits` encodes the keys of one group's offsets, and decodes their values.
    consumer_groups = {
        group_id: OffsetCommits(group_id) for group_id in group_ids if not engine.read(is_share_group, group_id)
    }

    def finished_end(snapshot: Snapshot, number: int) -> int:
        """Return the slowest group's offset in a partition, or 0 if no record before it is left."""
        share_groups = set(snapshot.share_groups_of(topic.topic_id))
        share_groups |= group_ids - consumer_groups.keys()
        # A group that has no progress in this partition counts as offset 0, and so keeps all of its records.
        offsets = [first_unfinished(snapshot, SharePartitionKey(group_id, topic, number)) for group_id in share_groups]
        offsets += [committed_offset(snapshot, commits, topic, number) or 0 for commits in consumer_groups.values()]
        slowest_offset = min(offsets, default=0)

        # Kafka clients may commit any offset, even one after the end of the log.
        log_id = topic.log_id(number)
        end = min(slowest_offset, snapshot.high_watermark(log_id))
        return end if end > snapshot.log_start_offset(log_id) else 0

    ends = {}
    for number in partitions:
        end = engine.read(finished_end, number)
        if end:
            ends[number] = end
    return ends


def _groups_of_topic(snapshot: Snapshot, topic: TopicState) -> set[str]:
    """Return the existing groups that have offsets in a topic, or have joined to read it."""
    joined = (group_id for group_id in joined_topics.groups_of(snapshot, topic) if group_type(snapshot, group_id))
    return {*snapshot.groups_with_offsets(topic.name), *joined}

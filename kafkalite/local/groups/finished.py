"""Finds the records that all groups of a topic have finished, for `delete_finished` and for tombstones.

A group counts from the time it joins, not from its first commit: another group may finish every record before that.
The groups that the topic setting `delete_finished` names count even earlier.

With that setting, the cleaner removes those records. Its value is a bool, or group ids separated by commas. In any
compacted topic, the cleaner keeps the tombstones that a group has not finished.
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
    groups = _TopicGroups(engine, topic)

    def finished_end(snapshot: Snapshot, number: int) -> int:
        """Return the slowest group's offset in a partition, or 0 if no record before it is left."""
        slowest_offset = min(groups.offsets(snapshot, number).values(), default=0)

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


def unfinished_offsets(engine: Engine, topic: TopicState, partition: int) -> dict[str, int]:
    """Return the first offset of a partition that each group has not finished."""
    return engine.read(_TopicGroups(engine, topic).offsets, partition)


class _TopicGroups:
    """The groups that count in a topic."""

    def __init__(self, engine: Engine, topic: TopicState) -> None:
        self._topic = topic
        setting = topic.settings["delete_finished"]
        group_ids = engine.read(_groups_of_topic, topic)
        if isinstance(setting, str):
            group_ids.update(config.items(setting))

        self._share_groups = {group_id for group_id in group_ids if engine.read(is_share_group, group_id)}
        # `OffsetCommits` encodes the keys of one group's offsets, and decodes their values.
        self._consumer_groups = {group_id: OffsetCommits(group_id) for group_id in group_ids - self._share_groups}

    def offsets(self, snapshot: Snapshot, number: int) -> dict[str, int]:
        """Return each group's first unfinished offset in a partition. Without progress there, that is 0."""
        topic = self._topic
        offsets = {}
        for group_id, commits in self._consumer_groups.items():
            offsets[group_id] = committed_offset(snapshot, commits, topic, number) or 0
        for group_id in self._share_groups.union(snapshot.share_groups_of(topic.topic_id)):
            offsets[group_id] = first_unfinished(snapshot, SharePartitionKey(group_id, topic, number))
        return offsets


def _groups_of_topic(snapshot: Snapshot, topic: TopicState) -> set[str]:
    """Return the existing groups that have offsets in a topic, or have joined to read it."""
    joined = (group_id for group_id in joined_topics.groups_of(snapshot, topic) if group_type(snapshot, group_id))
    return {*snapshot.groups_with_offsets(topic.name), *joined}

"""Translates the committed offsets of consumer groups, and commits them in the target.

A group that has members in the target is skipped. Any other group gets the offset that corresponds to its offset in the
source. That offset only moves forward, unless the mirror itself committed the current one: members may have consumed in
the meantime. Share groups are not mirrored, because their state is more than an offset. Neither are the offsets in
a merged topic: a group would skip the records of the other sources.
"""

from collections.abc import Iterable, Mapping

from kafkalite import GroupInfo, Store, TopicPartition
from kafkalite.errors import GroupNotEmptyError, OffsetOutOfRangeError
from kafkalite.mirror.mirrored_topic import MirroredTopic
from kafkalite.mirror.progress import rarely

Committed = dict[str, dict[TopicPartition, int]]
"""The next offset of each partition, by group."""


class GroupOffsetSync:
    """The groups of one mirror."""

    def __init__(self, source: Store, target: Store, topics: Mapping[str, MirroredTopic]) -> None:
        """`topics` are those of the session, which updates them in place."""
        self._topics = topics
        self._source = source
        self._target = target
        self._synced: Committed = {}
        """The source offsets that need no further work."""
        self._written: Committed = {}
        """The target offsets that this mirror committed."""
        self._merged: set[str] = set()
        """The topics whose offsets are not mirrored."""

    def committed(self) -> Committed:
        """Return the offsets that groups have committed in the source."""
        return _committed(self._source.admin.groups())

    def changed(self, committed: Committed) -> Committed:
        """Return the offsets that need to be translated."""
        changed = {group_id: self._changed(group_id, offsets) for group_id, offsets in committed.items()}
        return {group_id: updates for group_id, updates in changed.items() if updates}

    def sync(self, changed: Committed) -> None:
        """Commit the translated offsets in the target."""
        for name in {one.topic for offsets in changed.values() for one in offsets if self._topics[one.topic].is_merged}:
            self._merged.add(name)
            rarely.warning(
                "group offsets of topic %r are not mirrored: its copy has other sources or fewer partitions", name
            )
        groups = self._target.admin.groups()
        in_target = _committed(groups)
        active = {group.group_id for group in groups if group.members}
        for group_id, offsets in changed.items():
            if group_id not in active:
                self._commit(group_id, offsets, in_target.get(group_id, {}))

    def _changed(self, group_id: str, offsets: dict[TopicPartition, int]) -> dict[TopicPartition, int]:
        synced = self._synced.get(group_id, {})
        return {
            topic_partition: offset
            for topic_partition, offset in offsets.items()
            if synced.get(topic_partition) != offset
            and topic_partition.topic in self._topics
            and topic_partition.topic not in self._merged
            and topic_partition.partition < len(self._topics[topic_partition.topic].partitions)
        }

    def _commit(self, group_id: str, offsets: dict[TopicPartition, int], in_target: dict[TopicPartition, int]) -> None:
        written = self._written.setdefault(group_id, {})
        updates, synced = {}, {}
        for topic_partition, offset in offsets.items():
            topic = self._topics[topic_partition.topic]
            if topic.is_merged:
                continue
            translated, is_final = topic.offset_in_copy(topic_partition.partition, offset)
            if is_final:
                synced[topic_partition] = offset
            in_copy = TopicPartition(topic.route.copy, topic_partition.partition)
            current = in_target.get(in_copy)
            if current is None or current < translated or (current > translated and current == written.get(in_copy)):
                updates[in_copy] = translated
        if updates:
            try:
                self._target.admin.alter_offsets(group_id, updates)
            except (GroupNotEmptyError, OffsetOutOfRangeError):  # the latter after an open transaction in the target
                return
            written |= updates
        self._synced.setdefault(group_id, {}).update(synced)


def _committed(groups: Iterable[GroupInfo]) -> Committed:
    return {
        group.group_id: {
            TopicPartition(one.topic, one.partition): one.committed
            for one in group.partitions
            if one.committed is not None
        }
        for group in groups
        if group.type != "Share" and group.group_id  # only Kafka's clients can commit for the empty id
    }

"""GroupOffsets: committed offsets of consumer groups, which follow into the copy.

A group that has members in the target is left alone. A group without members there gets the offset that belongs to its
offset in the source, but only forwards, unless the mirror itself put it where it is: members may have been there in
between. Share groups are left out, since they have more than an offset.
"""

from collections.abc import Iterable, Mapping

from kafkalite import GroupInfo, GroupNotEmptyError, OffsetOutOfRangeError, Store, TopicPartition
from kafkalite.mirror.mirrored_topic import MirroredTopic

Committed = dict[str, dict[TopicPartition, int]]
"""The next offset of each partition, by group."""


class GroupOffsets:
    """The groups of one mirror."""

    def __init__(self, source: Store, target: Store) -> None:
        self._source = source
        self._target = target
        self._done: Committed = {}
        """Offsets of the source that have been handled."""
        self._given: Committed = {}
        """Offsets of the target that this mirror committed."""

    def committed(self) -> Committed:
        """The offsets that groups have committed in the source."""
        return _committed(self._source.groups())

    def follow(self, committed: Committed, topics: Mapping[str, MirroredTopic]) -> None:
        """Commit the offsets of the source in the target, where these records are copied."""
        changed = {
            group_id: wanted
            for group_id, offsets in committed.items()
            if (wanted := self._changed(group_id, offsets, topics))
        }
        if not changed:
            return
        groups = self._target.groups()
        there = _committed(groups)
        busy = {group.group_id for group in groups if group.members}
        for group_id, offsets in changed.items():
            if group_id not in busy:
                self._commit(group_id, offsets, there.get(group_id, {}), topics)

    def _changed(
        self, group_id: str, offsets: dict[TopicPartition, int], topics: Mapping[str, MirroredTopic]
    ) -> dict[TopicPartition, int]:
        done = self._done.get(group_id, {})
        return {
            place: offset
            for place, offset in offsets.items()
            if done.get(place) != offset
            and place.topic in topics
            and place.partition < len(topics[place.topic].partitions)
        }

    def _commit(
        self,
        group_id: str,
        offsets: dict[TopicPartition, int],
        there: dict[TopicPartition, int],
        topics: Mapping[str, MirroredTopic],
    ) -> None:
        given = self._given.setdefault(group_id, {})
        wanted, done = {}, {}
        for place, offset in offsets.items():
            found, is_final = topics[place.topic].offset_in_copy(place.partition, offset)
            if is_final:
                done[place] = offset
            now = there.get(place)
            if now is None or now < found or (now > found and now == given.get(place)):
                wanted[place] = found
        if wanted:
            try:
                self._target.alter_offsets(group_id, wanted)
            except (GroupNotEmptyError, OffsetOutOfRangeError):  # the latter after an open transaction in the target
                return
            given |= wanted
        self._done.setdefault(group_id, {}).update(done)


def _committed(groups: Iterable[GroupInfo]) -> Committed:
    return {
        group.group_id: {
            TopicPartition(one.topic, one.partition): one.committed
            for one in group.partitions
            if one.committed is not None
        }
        for group in groups
        if group.type != "Share"
    }

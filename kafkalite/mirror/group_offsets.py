"""Translates the committed offsets of consumer groups and the start offsets of share groups, for the target.

A group that has members in the target is skipped. Any other group gets the offset that corresponds to its offset in the
source. That offset only moves forward, unless the mirror itself committed the current one: members may have consumed in
the meantime. The offsets in a combined topic are not mirrored: a group would skip the records of the other sources.

A share group's start offset is that of its first unfinished record. The rest of its state is not mirrored, so the
records after that offset are delivered in the target even if they are finished in the source.
"""

from collections.abc import Iterable, Mapping

from kafkalite import GroupInfo, Store, TopicPartition
from kafkalite.errors import GroupNotEmptyError, OffsetOutOfRangeError, StorePermissionError, UnsupportedError
from kafkalite.mirror.mirrored_topic import MirroredTopic
from kafkalite.mirror.omissions import Omissions

Committed = dict[str, dict[TopicPartition, int]]
"""The next offset of each partition, by group."""


class GroupOffsetSync:
    """The groups of one mirror."""

    def __init__(self, source: Store, target: Store, topics: Mapping[str, MirroredTopic], omissions: Omissions) -> None:
        """`topics` are those of the session, which updates them in place."""
        self._topics = topics
        self._source = source
        self._target = target
        self._omissions = omissions
        self._share_groups: set[str] = set()
        """The ids of the source's share groups."""
        self._synced: Committed = {}
        """The source offsets that need no further work."""
        self._written: Committed = {}
        """The target offsets that this mirror committed."""
        self._combined: set[str] = set()
        """The topics whose offsets are not mirrored."""

    def committed(self) -> Committed:
        """Return the offsets that groups have committed in the source."""
        groups = self._source.admin.groups()
        self._share_groups = {group.group_id for group in groups if group.type == "Share"}
        return _committed(groups)

    def changed(self, committed: Committed) -> Committed:
        """Return the offsets that need to be translated."""
        changed = {group_id: self._changed(group_id, offsets) for group_id, offsets in committed.items()}
        return {group_id: updates for group_id, updates in changed.items() if updates}

    def sync(self, changed: Committed) -> None:
        """Commit the translated offsets in the target."""
        names = {partition.topic for offsets in changed.values() for partition in offsets}
        for name in names:
            if not self._topics[name].is_combined:
                continue
            self._combined.add(name)
            subject = f"group offsets of topic {name!r}"
            self._omissions.add(
                subject,
                f"{subject}: its copy has other sources or fewer partitions, so the offsets cannot be translated",
            )

        groups = self._target.admin.groups()
        in_target = _committed(groups)
        active = {group.group_id for group in groups if group.members}
        is_share_in_target = {group.group_id: group.type == "Share" for group in groups}
        for group_id, offsets in changed.items():
            is_share = group_id in self._share_groups
            if is_share_in_target.get(group_id, is_share) != is_share:
                self._report(group_id, "the target has another type of group with this id; delete that one")
            elif group_id in active:
                self._report(group_id, "it has members in the target")
            else:
                self._commit(group_id, offsets, in_target.get(group_id, {}))

    def _subject(self, group_id: str) -> str:
        kind = "share group" if group_id in self._share_groups else "consumer group"
        return f"the offsets of {kind} {group_id!r}"

    def _report(self, group_id: str, reason: object) -> None:
        """Report why a group's offsets are not copied."""
        subject = self._subject(group_id)
        self._omissions.add(subject, f"{subject}: {reason}")

    def _changed(self, group_id: str, offsets: dict[TopicPartition, int]) -> dict[TopicPartition, int]:
        """Return a group's source offsets that are not synchronized yet, for the partitions that are mirrored."""
        synced = self._synced.get(group_id, {})
        return {
            topic_partition: offset
            for topic_partition, offset in offsets.items()
            if synced.get(topic_partition) != offset
            and topic_partition.topic in self._topics
            and topic_partition.topic not in self._combined
            and topic_partition.partition < len(self._topics[topic_partition.topic].partitions)
        }

    def _commit(self, group_id: str, offsets: dict[TopicPartition, int], in_target: dict[TopicPartition, int]) -> None:
        """Translate and commit a group's offsets. `in_target` has those that the group has in the target now."""
        written = self._written.setdefault(group_id, {})
        updates = {}
        synced = {}
        for topic_partition, offset in offsets.items():
            topic = self._topics[topic_partition.topic]
            if topic.is_combined:
                continue
            translated, is_final = topic.offset_in_target(topic_partition.partition, offset)
            if is_final:
                synced[topic_partition] = offset

            target_partition = TopicPartition(topic.route.target_topic, topic_partition.partition)
            current = in_target.get(target_partition)
            # An offset moves backward only if it is still the one that this mirror committed.
            if (
                current is None
                or current < translated
                or (current > translated and current == written.get(target_partition))
            ):
                updates[target_partition] = translated

            subject = f"{self._subject(group_id)} in partition {topic_partition.partition} of topic {topic.name!r}"
            if is_final and current is not None and current > translated and target_partition not in updates:
                self._omissions.add(
                    subject,
                    f"{subject}: the group is at offset {current} in the target, and is not moved back to "
                    f"{translated}. If you have rewound it in the source, rewind it in the target too",
                )
            else:
                self._omissions.remove(subject)

        try:
            self._alter(group_id, updates)
        except (GroupNotEmptyError, OffsetOutOfRangeError) as error:
            # An offset is out of range if it is after an open transaction in the target.
            self._report(group_id, error)
            return
        except (UnsupportedError, StorePermissionError) as error:
            if group_id not in self._share_groups:
                raise
            # The target cannot take share groups. It is not asked again until the group has moved.
            self._report(group_id, f"its finished records would be delivered again in the target ({error})")
        else:
            written |= updates
            self._omissions.remove(self._subject(group_id))
        self._synced.setdefault(group_id, {}).update(synced)

    def _alter(self, group_id: str, offsets: dict[TopicPartition, int]) -> None:
        if not offsets:
            return
        if group_id in self._share_groups:
            self._target.admin.alter_share_group_offsets(group_id, offsets)
        else:
            self._target.admin.alter_offsets(group_id, offsets)


def _committed(groups: Iterable[GroupInfo]) -> Committed:
    return {
        group.group_id: {
            TopicPartition(partition.topic, partition.partition): partition.committed
            for partition in group.partitions
            if partition.committed is not None
        }
        for group in groups
        if group.group_id  # Only Kafka's clients can commit for the empty group id.
    }

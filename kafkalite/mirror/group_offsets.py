"""Translates the committed offsets of consumer groups and the start offsets of share groups, for the target.

A group that the target uses is never moved, because it would skip records. That is one that has or had members there,
or has an offset that no mirror gave it. To know that after a restart too, a mirror stores an offset in its progress
before it commits it. Any other group gets the offset that corresponds to its offset in the source.

Apache Kafka expires each offset of a group without members `offsets.retention.minutes` after its own last commit. So
the mirror commits all offsets of such a group again at intervals, also those of partitions that have not changed.

The offsets in a combined topic are not mirrored: a group would skip the records of the other sources. Nor are those of
position groups, which describe the readers of the source.

A share group's start offset is that of its first unfinished record. The rest of its state is not mirrored, so the
records after that offset are delivered in the target even if they are finished in the source.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from kafkalite import GroupInfo, Store, TopicPartition
from kafkalite.errors import (
    GroupNotEmptyError,
    GroupNotFoundError,
    OffsetOutOfRangeError,
    StorePermissionError,
    UnsupportedError,
)
from kafkalite.formats.position_groups import is_position_group
from kafkalite.mirror.mirrored_topic import MirroredTopic
from kafkalite.mirror.omissions import Omissions
from kafkalite.mirror.progress import MirroredOffset, MirroredOffsets, Route, StoredProgress

Committed = dict[str, dict[TopicPartition, int]]
"""The next offset of each partition, by group."""


class _Move(NamedTuple):
    """The change of one group's offsets in the target."""

    offsets: dict[TopicPartition, MirroredOffset]
    """The new offsets, by the source's partition."""
    target_offsets: dict[TopicPartition, int]
    """The same, by the target's partition."""
    final: dict[TopicPartition, int]
    """The source offsets that need no further work afterward."""


class GroupOffsetSync:
    """The groups of one mirror."""

    def __init__(
        self,
        source: Store,
        target: Store,
        topics: Mapping[str, MirroredTopic],
        omissions: Omissions,
        save_progress: Callable[[], None],
    ) -> None:
        """The session updates `topics` in place. `save_progress` commits the progress of their `unsaved` partitions."""
        self._save_progress = save_progress
        self._topics = topics
        self._source = source
        self._target = target
        self._omissions = omissions
        self._share_groups: set[str] = set()
        """The ids of the source's share groups."""
        self._synced: Committed = {}
        """The source offsets that need no further work."""
        self._stored: dict[tuple[Route, int], MirroredOffsets] = {}
        """By route and partition, the offsets that any mirror has given to the target's groups."""
        self._combined: set[str] = set()
        """The topics whose offsets are not mirrored."""

    def learn(self, known: StoredProgress) -> None:
        """Take the offsets that mirrors have given to groups from a read of their progress."""
        for route, partitions in known.progress.items():
            for number, progress in partitions.items():
                self._stored[route, number] = progress.groups

    def committed(self) -> Committed:
        """Return the offsets that groups have committed in the source."""
        groups = [group for group in self._source.admin.groups() if not is_position_group(group.group_id)]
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

        groups = {group.group_id: group for group in self._target.admin.groups()}
        in_target = _committed(groups.values())
        self._forget_outdated(in_target)

        moves = {}
        for group_id, offsets in changed.items():
            move = self._translate(group_id, offsets, in_target.get(group_id, {}))
            obstacle = self._obstacle(groups[group_id], move) if group_id in groups else None
            if obstacle:
                self._report(group_id, obstacle)
            else:
                moves[group_id] = move
                self._remember(group_id, move)
        self._save_progress()

        for group_id, move in moves.items():
            if self._commit(group_id, move):
                in_target.setdefault(group_id, {}).update(move.target_offsets)
        self._forget_outdated(in_target)
        self._save_progress()

    def refresh(self, committed: Committed) -> None:
        """Keep the target from expiring the mirrored offsets of these groups of the source.

        An offset that it has lost already counts as `changed` afterward.
        """
        mirrored = {
            group_id for topic in self._topics.values() for progress in topic.partitions for group_id in progress.groups
        }
        group_ids = sorted(mirrored.intersection(committed) - self._share_groups)
        if not group_ids or not _may_expire_offsets(self._target):
            return
        for group_id in group_ids:
            try:
                self._refresh_group(group_id)
            except GroupNotFoundError:
                self._synced.pop(group_id, None)
            except GroupNotEmptyError, OffsetOutOfRangeError:
                pass  # A member has just joined, or retention has just passed an offset.
            except StorePermissionError as error:
                self._report(group_id, f"they cannot be kept from expiring in the target ({error})")

    def _refresh_group(self, group_id: str) -> None:
        (group,) = self._target.admin.groups(group_id)
        if group.type == "Share" or group.members or self._is_used(group):
            return

        in_target = {
            TopicPartition(partition.topic, partition.partition): partition
            for partition in group.partitions
            if partition.committed is not None
        }
        synced = self._synced.get(group_id, {})
        for name, number in list(synced):
            if name not in self._topics or (self._topics[name].route.target_topic, number) not in in_target:
                del synced[TopicPartition(name, number)]

        # An offset that retention has passed cannot be committed. Without it, the group is reset just the same.
        offsets = {
            place: partition.committed
            for place, partition in in_target.items()
            if partition.committed is not None and partition.committed >= partition.start
        }
        self._alter(group_id, offsets)

    def _obstacle(self, group: GroupInfo, move: _Move) -> str | None:
        """Return why a group of the target must not be moved, if so."""
        is_share = group.group_id in self._share_groups
        if (group.type == "Share") != is_share:
            return "the target has another type of group with this id; delete that one"
        if group.members:
            return "it has members in the target"
        if move.target_offsets and self._is_used(group):
            return (
                "the target has its own group with this id, which is not moved. To give it the source's offsets "
                "instead, delete it there"
            )
        return None

    def _is_used(self, group: GroupInfo) -> bool:
        """Return whether a group of the target has had members, or has offsets that no mirror gave it."""
        mirrored = {
            (route.target_topic, number, offset.target)
            for (route, number), groups in self._stored.items()
            for offset in groups.get(group.group_id, ())
        }
        is_share = group.type == "Share"
        # A member raises a consumer group's epoch from 0. Apache Kafka reports no epoch, but a group that has only
        # been given offsets is classic there.
        if (group.type == "Consumer" and group.epoch != 0) or (group.type == "Classic" and group.epoch > 0):
            return True

        for partition in group.partitions:
            if partition.delayed or partition.failed_attempts:
                return True
            if partition.committed is None or (partition.topic, partition.partition, partition.committed) in mirrored:
                continue
            # A share group is at the log start where it has no offset yet, and where retention has passed it.
            if not (is_share and mirrored and partition.committed == partition.start):
                return True
        return False

    def _remember(self, group_id: str, move: _Move) -> None:
        """Add a group's new offsets to the progress, beside the old ones: the mirror may be killed before the move."""
        for (name, number), offset in move.offsets.items():
            topic = self._topics[name]
            offsets = topic.partitions[number].groups.setdefault(group_id, [])
            offsets[:] = [*(old for old in offsets if old.target != offset.target), offset]
            topic.unsaved.add(number)

    def _forget_outdated(self, in_target: Committed) -> None:
        """Reduce the progress to the offsets that the target's groups have now."""
        for topic in self._topics.values():
            for number, progress in enumerate(topic.partitions):
                target_partition = TopicPartition(topic.route.target_topic, number)
                groups = {}
                for group_id, offsets in progress.groups.items():
                    current = in_target.get(group_id, {}).get(target_partition)
                    if matching := [offset for offset in offsets if offset.target == current]:
                        groups[group_id] = matching

                if groups != progress.groups:
                    progress.groups = groups
                    topic.unsaved.add(number)
                self._stored[topic.route, number] = progress.groups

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

    def _translate(
        self, group_id: str, offsets: dict[TopicPartition, int], in_target: dict[TopicPartition, int]
    ) -> _Move:
        """Translate a group's source offsets. `in_target` has those that the group has in the target now."""
        move = _Move({}, {}, {})
        for topic_partition, offset in offsets.items():
            name, number = topic_partition
            topic = self._topics[name]
            if topic.is_combined:
                continue
            translated, is_final = topic.offset_in_target(number, offset)
            if is_final:
                move.final[topic_partition] = offset

            target_partition = TopicPartition(topic.route.target_topic, number)
            current = in_target.get(target_partition)
            earlier = topic.partitions[number].groups.get(group_id, ())
            # A translation may be only a lower bound, so a lower one counts only if the group was rewound.
            is_estimate = any(old.source <= offset and old.target > translated for old in earlier)
            if translated != current and not is_estimate:
                move.offsets[topic_partition] = MirroredOffset(offset, translated)
                move.target_offsets[target_partition] = translated
        return move

    def _commit(self, group_id: str, move: _Move) -> bool:
        """Move a group in the target, and return whether that has succeeded."""
        has_moved = False
        try:
            self._alter(group_id, move.target_offsets)
        except (GroupNotEmptyError, OffsetOutOfRangeError) as error:
            # An offset is out of range if it is after an open transaction in the target.
            self._report(group_id, error)
            return False
        except (UnsupportedError, StorePermissionError) as error:
            if group_id not in self._share_groups:
                raise
            # The target cannot take share groups. It is not asked again until the group has moved.
            self._report(group_id, f"its finished records would be delivered again in the target ({error})")
        else:
            has_moved = True
            self._omissions.remove(self._subject(group_id))
        self._synced.setdefault(group_id, {}).update(move.final)
        return has_moved

    def _alter(self, group_id: str, offsets: dict[TopicPartition, int]) -> None:
        if not offsets:
            return
        if group_id in self._share_groups:
            self._target.admin.alter_share_group_offsets(group_id, offsets)
        else:
            self._target.admin.alter_offsets(group_id, offsets)


def _may_expire_offsets(store: Store) -> bool:
    try:
        return bool(store.settings["offsets_retention_minutes"] >= 0)
    except UnsupportedError, StorePermissionError:  # It is Apache Kafka, or does not show its settings.
        return True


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

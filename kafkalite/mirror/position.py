"""Shows in the source how far a mirror with a name has come, as the offsets of a position group.

The source then reports the mirror's lag, and keeps records for it as for any group. The mirror never resumes from these
offsets. They are committed after the target has stored the records, so they may be behind, but never ahead.

The group is `kafkalite-mirror-NAME`, which a topic's `delete_finished` can name before the mirror's first run. The
metadata of its offsets is the cluster id of the target, or empty if the mirror has not reached that yet.

Mirrors to several targets may have the same name. If they shared the group, the fastest would let the source delete
what the others lack. So each further one uses `kafkalite-mirror-NAME@CLUSTER_ID`.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from kafkalite import GroupInfo, KafkaliteError, Store, TopicPartition
from kafkalite.api.transaction import show_position
from kafkalite.errors import GroupNotFoundError, UnknownTopicError
from kafkalite.formats.position_groups import MIRROR_PREFIX
from kafkalite.mirror.destination import is_apache_kafka
from kafkalite.mirror.progress import rarely
from kafkalite.runtime.log import log

TARGET_SEPARATOR: Final = "@"
"""A character that no mirror's name has."""


class SourcePosition:
    """The position group of one mirror, while its source is open. Failures are logged, and do not stop the copying."""

    def __init__(self, source: Store, name: str) -> None:
        self._source = source
        self._group_id = MIRROR_PREFIX + name
        self._is_enabled = bool(name) and not is_apache_kafka(source)
        self._has_own_group: bool | None = None
        """Whether the last update used the group with the target's id. None before the first."""

    def hold(self, selects: Callable[[str], bool]) -> None:
        """Make the source keep the records of the selected topics, although the target cannot be reached."""
        if not self._is_enabled:
            return

        with self._logging_errors():
            groups = {group.group_id: group for group in self._source.admin.groups()}
            if any(group_id.startswith(self._group_id + TARGET_SEPARATOR) for group_id in groups):
                return  # Only the target's id would tell which of the groups is this mirror's.

            stored = _stored(groups.get(self._group_id))
            starts = {}
            for name in filter(selects, self._source.topics()):
                for number, start in self._source.topic(name, create=False).beginning_offsets().items():
                    if (name, number) not in stored:
                        starts[TopicPartition(name, number)] = start
            self._commit(self._group_id, starts, target_id="")

    def update(self, offsets: Mapping[TopicPartition, int], target_id: str) -> None:
        """Store the next offsets to copy. The target must have committed all earlier records."""
        if not self._is_enabled:
            return

        with self._logging_errors():
            stored = _stored(self._describe(self._group_id))
            own_group_id = self._group_id + TARGET_SEPARATOR + target_id
            is_taken = any(owner not in ("", target_id) for _, owner in stored.values())
            if is_taken:
                stored = _stored(self._describe(own_group_id))

            changed = {place: offset for place, offset in offsets.items() if stored.get(place) != (offset, target_id)}
            self._commit(own_group_id if is_taken else self._group_id, changed, target_id)

            if is_taken != self._has_own_group:
                self._switch_group(own_group_id, is_used=is_taken)

    def _switch_group(self, own_group_id: str, *, is_used: bool) -> None:
        """Report that the group with the target's id is used, or delete it because it no longer is."""
        if is_used:
            log("kafkalite.mirror").warning(
                f"the source's group {self._group_id!r} belongs to a mirror to another target, so this one uses "
                f"{own_group_id!r}. If that target is gone, delete its group, or the source keeps records for it"
            )
        elif self._describe(own_group_id):
            self._source.admin.delete_group(own_group_id)
        self._has_own_group = is_used

    def _describe(self, group_id: str) -> GroupInfo | None:
        try:
            (group,) = self._source.admin.groups(group_id)
        except GroupNotFoundError:
            return None
        return group

    def _commit(self, group_id: str, offsets: Mapping[TopicPartition, int], target_id: str) -> None:
        if not offsets:
            return
        show_position(self._source.transaction(), group_id, offsets, dict.fromkeys(offsets, target_id))

    @contextmanager
    def _logging_errors(self) -> Iterator[None]:
        try:
            yield
        except UnknownTopicError:
            pass  # The mirror's next read notices that the topic was deleted.
        except KafkaliteError as error:
            self._is_enabled = error.retriable
            rarely.warning(
                "the mirror cannot store its position in the source's group %r, so delete_finished and compaction "
                "there do not follow it: %s",
                self._group_id,
                error,
            )


def _stored(group: GroupInfo | None) -> dict[TopicPartition, tuple[int, str]]:
    """Return a group's offsets, each with the id of its target."""
    if group is None:
        return {}
    return {
        TopicPartition(partition.topic, partition.partition): (partition.committed, partition.metadata)
        for partition in group.partitions
        if partition.committed is not None
    }

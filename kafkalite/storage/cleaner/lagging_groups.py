"""Keeps a tombstone until the topic's groups have passed it, even after its `delete_retention_ms`.

A group that keeps a copy of a compacted topic would otherwise never learn that the key was deleted. A full store waits
too. Only a purge that the user has asked for does not: it overtakes the groups, and reports them.
"""

from collections.abc import Callable, Mapping
from functools import cached_property

from kafkalite.runtime.log import plural


class LaggingGroups:
    """The groups of one partition, during one compaction.

    `read_offsets` returns the first offset that each group has not finished. It is called only if a tombstone expires.
    """

    def __init__(self, read_offsets: Callable[[], Mapping[str, int]], *, overtakes: bool) -> None:
        self._read_offsets = read_offsets
        self._overtakes = overtakes
        self._last_expired = -1

    @cached_property
    def _offsets(self) -> Mapping[str, int]:
        return self._read_offsets()

    @cached_property
    def _slowest_offset(self) -> int | None:
        return min(self._offsets.values(), default=None)

    def keep(self, offset: int) -> bool:
        """Return whether the expired tombstone at this offset has to stay."""
        self._last_expired = max(self._last_expired, offset)
        if self._overtakes or self._slowest_offset is None:
            return False
        return offset >= self._slowest_offset

    def group_ids(self) -> list[str]:
        """Return the groups that have not passed all the expired tombstones."""
        if self._last_expired < 0:
            return []
        return [group_id for group_id, offset in self._offsets.items() if offset <= self._last_expired]


class OvertakenGroups:
    """The groups that one purge has overtaken."""

    def __init__(self) -> None:
        self._partitions: dict[tuple[str, str], set[int]] = {}
        """By group id and topic, the partitions in which the group has missed a tombstone."""

    def add(self, group_id: str, topic: str, partition: int) -> None:
        """Record that a group has missed a tombstone."""
        self._partitions.setdefault((group_id, topic), set()).add(partition)

    def notes(self) -> list[str]:
        """Describe what each group has missed."""
        return [
            f"the purge has overtaken group {group_id!r}, which had not read the tombstones that it removed from "
            f"{plural(len(partitions), 'partition')} of topic {topic!r}: if that group keeps a copy of the topic, "
            "rebuild the copy, or the deleted keys stay there"
            for (group_id, topic), partitions in sorted(self._partitions.items())
        ]

"""The order in which a worker runs the records of a consumer group: `partition_order` or `key_order`.

In a pool, a partition's confirmed position is the offset of its first unfinished record. No commit passes it. A
partition is identified by the member's key for it, as in `backend.Member`.
"""

from collections.abc import Callable, Collection, Hashable, Mapping
from contextlib import AbstractContextManager
from typing import Any, Protocol

from kafkalite.backend.protocols import Fetched, Member

Ends = Mapping[Any, int] | None
PrepareTake = Callable[[Hashable], int]
"""Precedes each read of a partition, and returns how many records to take. 0 means that it may no longer be ready."""


class AttemptRecords:
    """The serialized records of an attempt."""

    __slots__ = ("fetched", "offset", "partition", "size_bytes")

    def __init__(self, partition: Hashable, fetched: Fetched, size_bytes: int | None = None) -> None:
        self.partition = partition
        self.fetched = fetched
        self.offset = fetched.columns.offsets[0]
        """The offset of the first record."""
        self.size_bytes = size_bytes
        """The size of the records, if the order has measured it."""

    def is_owned_by(self, member: Member[Any]) -> bool:
        """Return False if the member has lost the partition, or its topic was deleted and created again."""
        return owns(member, self.partition, self.fetched.source.topic.topic_id)


def owns(member: Member[Any], partition: Any, topic_id: bytes) -> bool:
    """Return whether a member has a partition, and that is still of the topic with this id."""
    if partition not in member.positions:
        return False
    topic, _ = member.owned[partition]
    return topic.topic_id == topic_id


class Order(Protocol):
    """Decides which records may run. Each `AttemptRecords` is given back with one call of `finish` or `delay`."""

    def take(self, ends: Ends) -> AttemptRecords | None:
        """Return records that may run now, or None. Does not wait."""

    def is_current(self, taken: AttemptRecords) -> bool:
        """Return whether the records are still the worker's. The partition may have been lost or moved."""

    def position_after(self, taken: AttemptRecords, count: int) -> int:
        """Return the partition's position if the first `count` of these records were finished."""

    def finish(self, taken: AttemptRecords, count: int) -> None:
        """Finish the first `count` records. The others may run again at once."""

    def delay(self, taken: AttemptRecords, due_ms: int) -> None:
        """Have the records run again at a time, in ms since boot."""

    def resume_due(self, *, is_rebalanced: bool) -> None:
        """Let the delayed records run whose time has come."""

    def seconds_to_wait(self) -> float | None:
        """Return when `take` may succeed even without new records, or None if it will not."""

    def is_filling(self) -> bool:
        """Return whether the member has records that wait for their batch to fill."""

    def positions(self) -> Mapping[Any, int]:
        """Return the position of each partition."""

    def needs_commit(self) -> bool:
        """Return whether the positions should be committed now, although the worker is busy."""

    def record_commit(self) -> None:
        """Record that all positions are committed."""

    def finished_ahead(self, partition: Hashable) -> set[int]:
        """Return the offsets of the finished records after a partition's position."""

    def release(self, partitions: Collection[Hashable]) -> None:
        """Forget partitions that the member is giving up."""

    def showing_positions(self) -> AbstractContextManager[None]:
        """Return a block in which the member's own positions are these, so that the user's callbacks may commit.

        At its end, the partitions in the member's `sought` start over.
        """

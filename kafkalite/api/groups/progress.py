"""Which records of a list or batch count as processed: a state machine without I/O, for both kinds of group.

    delivered  --a loop moves on-->  passed  --a request, a commit, a normal exit-->  confirmed  --a commit-->  stored

A record is *passed* once a loop has asked for the one after it. `loops` observes that, and reports it as a `Reach`. Of
several loops, the furthest decides:

    the program's loops        a request or a commit confirms     a normal exit from the block confirms
    one has run to the end     all                                all
    all were left early        what the furthest has passed       what the furthest has passed
    there was none             all                                nothing

Records are identified by their indexes in the list or batch, as it was delivered.
"""

from collections.abc import Hashable, Iterable, Sequence
from typing import Final, NamedTuple

MAX_REPEATS: Final = 5
"""How many times in a row loops may be left at the same record, before a consumer group raises an error."""


class Reach(NamedTuple):
    """The records that a loop has not passed."""

    current: int | None
    """The record that the loop has returned last. None before the first record, and after the end."""
    ahead: Sequence[int]
    """The records that it has not returned."""

    def unpassed(self) -> list[int]:
        """Return the current record, and those ahead."""
        if self.current is None:
            return list(self.ahead)
        return [self.current, *self.ahead]


END: Final = Reach(None, ())
"""The reach of a loop that has run to the end."""


class Progress:
    """The state of one list or batch. In its methods, `furthest` is None if no loop has begun."""

    __slots__ = ("delivered_count", "is_transacted", "stored_count")

    def __init__(self, delivered_count: int) -> None:
        self.delivered_count = delivered_count
        self.stored_count = 0
        """How many of the first records a commit has covered."""
        self.is_transacted = False
        """Whether a transaction has committed these records, which only one may do."""

    def rest_at_request(self, furthest: Reach | None) -> Reach:
        """Return the records that a request for more leaves unconfirmed."""
        return END if furthest is None else furthest

    def rest_at_exit(self, furthest: Reach | None) -> Reach:
        """Return the records that a normal exit from the group's block leaves unconfirmed."""
        if furthest is None:
            return Reach(None, range(self.delivered_count))
        return furthest

    def confirmed_count(self, rest: Reach) -> int:
        """Return how many records precede all unconfirmed ones. An offset can confirm only those."""
        if rest is END:
            return self.delivered_count
        first_unconfirmed = min(rest.unpassed(), default=self.delivered_count)
        # A second loop must not take back what a commit in the first one has stored.
        return max(first_unconfirmed, self.stored_count)

    def count_to_commit(self, furthest: Reach | None, running: Iterable[Reach]) -> int:
        """Return how many records a commit covers. Inside running loops, the slowest one decides."""
        counts = [self.confirmed_count(reach) for reach in running]
        if counts:
            return min(counts)
        return self.confirmed_count(self.rest_at_request(furthest))

    def is_whole(self, furthest: Reach | None) -> bool:
        """Return whether a transaction may cover all records: no loop has begun, or one has reached the last record."""
        return not self.rest_at_request(furthest).ahead

    def record_commit(self, count: int) -> None:
        """Record that the first `count` records are stored."""
        self.stored_count = max(self.stored_count, count)

    def record_transaction(self) -> None:
        """Record that a transaction has stored all records."""
        self.stored_count = self.delivered_count
        self.is_transacted = True

    def record_seek(self) -> None:
        """Record that the program has moved a position, which a further transaction may commit."""
        self.is_transacted = False


class Repeats:
    """Counts how many times in a row loops were left at the same record. Partitions take turns, so each has a count."""

    def __init__(self) -> None:
        self._counts: dict[Hashable, tuple[int, int]] = {}
        """The offset of that record and the count, by partition."""

    def reaches_limit(self, partition: Hashable, offset: int) -> bool:
        """Count a loop that was left at this offset. At `MAX_REPEATS`, return True, and start the count again."""
        last_offset, count = self._counts.pop(partition, (offset, 0))
        count = count + 1 if offset == last_offset else 1
        if count == MAX_REPEATS:
            return True
        self._counts[partition] = (offset, count)
        return False

    def reset(self, partition: Hashable) -> None:
        """Start a partition's count again."""
        self._counts.pop(partition, None)

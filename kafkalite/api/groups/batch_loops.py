"""Tracks a program's loops over a batch from `poll` or `batches`, so that no commit passes the records ahead of them.

Any iterator over the batch counts as a loop. It is unfinished until it has raised StopIteration, or the program has
dropped it, as `break` and `next(iter(batch))` do. Its current record is the one that it has returned last. That record
may not be processed yet: `itertools.groupby`, for example, reads one record ahead.

No Python code runs for each record. A loop's progress is read from its *cursor*, a built-in iterator that advances with
it and knows how many items it has left.

The cursor of the loop that got furthest is kept after that loop has ended. If it has records left when the batch is
confirmed, they are *unreached*, as after an exception that was caught outside the loop. That only causes a warning: the
loop may have been a peek, and the program may have processed the records in another way.
"""

import weakref
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import length_hint
from typing import Any, Final, TypeVar

from kafkalite.model import Record
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.log import warn_visibly
from kafkalite.system.clock import Deadline

T = TypeVar("T")

WARNING_INTERVAL_SECONDS: Final = 60.0
_EXHAUSTED: Final[Iterator[Any]] = iter(())


class _Loop(list[Iterator[Any]]):
    """The input of the `chain` that the program iterates over. Its only item is the iterator of the records."""

    __slots__ = ("__weakref__", "batch", "cursor")
    batch: Any
    """A `RecordBatch` or a list, with the records in the order of this loop."""
    cursor: Iterator[Any]

    def commit_limit(self, end_offset: int) -> int:
        """Return the lowest offset among the current record and those ahead, or `end_offset` at the last record."""
        remaining_count = length_hint(self.cursor)
        if not remaining_count:
            return end_offset

        current_and_ahead = slice(-remaining_count - 1, None)
        if isinstance(self.batch, list):
            # The program may have put other objects in the list, which could stand for any record.
            offsets = [item.offset if type(item) is Record else 0 for item in self.batch[current_and_ahead]]
        else:
            offsets = self.batch.offsets[current_and_ahead]
        # The program may also have sorted the records.
        return min(offsets, default=0)


class BatchLoops(list["weakref.ref[_Loop]"]):
    """The unfinished loops over one batch."""

    _successor: "BatchLoops | None" = None
    _cursors: tuple[Iterator[Any], ...] = ()
    """The cursors of the loops that have got furthest, or still may."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the loops out of a pickled batch."""
        return BatchLoops, ()

    def track(self, records: Iterator[T], batch: Sequence[T], cursor: Iterator[Any]) -> Iterator[T]:
        """Return an iterator over `records` that is in this list until it is finished."""
        # `_Loop` has no `__init__`, whose call would be a noticeable part of the cost of a small batch.
        loop = _Loop((records,))
        loop.batch = batch
        loop.cursor = cursor

        if self._successor is None:
            if self._cursors:
                # A batch may have any number of loops, so forget those that can no longer get furthest.
                furthest = min(self._cursors, key=length_hint)
                self._cursors = (furthest, *(other.cursor for other in self._loops()))
            self._cursors += (cursor,)

        # Only the chain refers to `loop`, and it releases its input both when it is exhausted and when it is dropped.
        loops = self if self._successor is None else self._successor
        loops.append(weakref.ref(loop, loops.remove))
        return chain.from_iterable(loop)

    def track_reversed(self, batch: Sequence[T]) -> Iterator[T]:
        """Return an iterator from the last record to the first that is in this list until it is finished."""
        reversed_batch = batch[::-1]
        records = iter(reversed_batch)
        return self.track(records, reversed_batch, records)

    def move_to(self, successor: "BatchLoops") -> None:
        """Let another list have the unfinished loops over this batch, and all that begin later."""
        self._successor = successor
        self._cursors = ()  # The cursor of a list refers to the list, which refers to this object.
        if self:
            successor.extend(weakref.ref(loop, successor.remove) for loop in self._loops())
            self.clear()

    def _loops(self) -> list[_Loop]:
        loops = (reference() for reference in self.copy())
        return [loop for loop in loops if loop is not None]

    def take_unreached_count(self) -> int:
        """Return the number of unreached records, or 0 if no loop has begun. After that, none counts as unreached."""
        cursors = self._cursors
        if not cursors:
            return 0

        self._cursors = (_EXHAUSTED,)
        return min(map(length_hint, cursors))

    def have_records_ahead(self) -> bool:
        """Return whether any loop has not reached its last record."""
        return any(length_hint(loop.cursor) for loop in self._loops())

    def commit_limit(self, end_offset: int) -> int:
        """Return the highest offset that all loops allow a commit to store. `end_offset` is that of the batch."""
        return min([end_offset, *(loop.commit_limit(end_offset) for loop in self._loops())])


class UnreachedWarning:
    """One member's warning about unreached records. It is visible even if the program has not configured logging."""

    def __init__(self, group_id: str) -> None:
        self._group_id = group_id
        self._quiet_period: Deadline | None = None

    def issue(self, count: int) -> None:
        """Warn that the member confirms this many unreached records, unless it has warned recently."""
        if self._quiet_period is not None and not self._quiet_period.passed():
            return

        self._quiet_period = Deadline(WARNING_INTERVAL_SECONDS)
        warn_visibly(
            f"group {self._group_id!r} confirms a whole batch, but the loop over it never reached {count} of its "
            "records. Unless the program processes them in another way, they are skipped. Catch exceptions inside the "
            "loop and do not leave it early, or use `for record in group.records():`, which confirms one record at a "
            "time. This warning appears at most once a minute"
        )


class PolledRecords(list[T], metaclass=AnswersHabits):
    """The list that a group's `poll` returns."""

    _loops: BatchLoops | None = None
    """None if the list is empty, or was built by other code, such as `dataclasses.asdict`."""

    def __iter__(self) -> Iterator[T]:
        records = list.__iter__(self)
        if self._loops is None:
            return records
        return self._loops.track(records, self, records)

    def __reversed__(self) -> Iterator[T]:
        if self._loops is None:
            return list.__reversed__(self)
        return self._loops.track_reversed(self)

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy as a plain list."""
        return list, (self.copy(),)

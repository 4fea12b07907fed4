"""Tracks a program's loops over a batch from `poll` or `batches`, so that no commit passes the records ahead of them.

Any iterator over the batch counts as a loop. It is unfinished until it has raised StopIteration, or the program has
dropped it, as `break` and `next(iter(batch))` do. Its current record is the one that it has returned last. That record
may not be processed yet: `itertools.groupby`, for example, reads one record ahead.

No Python code runs for each record. A loop's progress is read from its *cursor*, a built-in iterator that advances with
it and knows how many items it has left.
"""

import weakref
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import length_hint
from typing import Any, TypeVar

from kafkalite.model import Record
from kafkalite.runtime.habits import AnswersHabits

T = TypeVar("T")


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

    def __reduce__(self) -> tuple[Any, ...]:
        """Leave the loops out of a pickled batch."""
        return BatchLoops, ()

    def track(self, records: Iterator[T], batch: Sequence[T], cursor: Iterator[Any]) -> Iterator[T]:
        """Return an iterator over `records` that is in this list until it is finished."""
        # `_Loop` has no `__init__`, whose call would be a noticeable part of the cost of a small batch.
        loop = _Loop((records,))
        loop.batch = batch
        loop.cursor = cursor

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
        if self:
            successor.extend(weakref.ref(loop, successor.remove) for loop in self._loops())
            self.clear()

    def _loops(self) -> list[_Loop]:
        loops = (reference() for reference in self.copy())
        return [loop for loop in loops if loop is not None]

    def have_records_ahead(self) -> bool:
        """Return whether any loop has not reached its last record."""
        return any(length_hint(loop.cursor) for loop in self._loops())

    def commit_limit(self, end_offset: int) -> int:
        """Return the highest offset that all loops allow a commit to store. `end_offset` is that of the batch."""
        return min([end_offset, *(loop.commit_limit(end_offset) for loop in self._loops())])


class PolledRecords(list[T], metaclass=AnswersHabits):
    """The list that a group's `poll` returns."""

    _loops: BatchLoops | None = None
    """None if the list is empty, is a share group's, or was built by other code, such as `dataclasses.asdict`."""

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

"""The in-flight records of a consumer group's member.

A loop receives a run from an iterator that consists only of C functions.

The member's file holds the offset of the record that the member is handling (`system.member_file`). The column of
offsets passes through `filterfalse(store_offset, offsets)`: that function stores each offset in the file's map and
returns None, so `filterfalse` yields the offset. Thus the offset is stored before the user gets the record, and no
Python code runs.

Once a transaction has begun, the loop may be inside it. So the rest of the run takes its offsets from a Python function
that checks each request first (`api.enclosing`).
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import chain, filterfalse, repeat
from operator import length_hint
from typing import Any, Final, Self

from kafkalite.api.batches import RecordBatch
from kafkalite.backend.protocols import Fetched
from kafkalite.model import Record

_new_tuple: Final[Callable[..., Any]] = tuple.__new__
"""Creates a named tuple without calling its `__new__`, which is Python code."""


class InFlight:
    """A run of records, which `records` delivers one at a time."""

    __slots__ = (
        "_checked_offsets",
        "_start",
        "_timestamps",
        "check_each_record",
        "fetched",
        "offsets",
        "partition",
        "records",
    )

    def __init__(
        self,
        partition: Hashable,
        fetched: Fetched,
        batch: RecordBatch[Any, Any],
        store_offset: Callable[[int], None],
        check_delivery: Callable[[], None],
    ) -> None:
        self.partition = partition
        self.fetched = fetched
        self.offsets: Sequence[int] = batch.offsets
        self._start = self.offsets[0]
        """The position never falls below this offset, which `commit` advances."""
        self._timestamps = iter(batch.timestamps_ms)

        unchecked_offsets = list(batch.offsets)
        self.check_each_record = unchecked_offsets.clear
        """Has the run call `check_delivery` before each further record. Any thread may call this at any time."""
        self._checked_offsets = _CheckedOffsets(self.offsets, self._timestamps, check_delivery)

        rows = zip(
            repeat(batch.topic),
            repeat(batch.partition),
            filterfalse(store_offset, chain(unchecked_offsets, self._checked_offsets)),
            self._timestamps,
            batch.keys,
            batch.values,
            batch.headers,
        )
        self.records: Iterator[Any] = map(_new_tuple, repeat(Record), rows)

    def position(self, *, confirms: bool) -> int:
        """Return the offset after the last delivered record, or without `confirms` that record's offset."""
        # `zip` takes a timestamp only after it got an offset. So the timestamps count the delivered records exactly,
        # wherever the offsets have come from.
        delivered_count = len(self.offsets) - length_hint(self._timestamps)
        if not delivered_count:
            return self._start

        last_offset = self.offsets[delivered_count - 1]
        if confirms:
            return last_offset + 1
        return max(self._start, last_offset)

    def commit(self) -> None:
        """Mark all delivered records as processed."""
        self._start = self.position(confirms=True)

    def interrupt(self) -> None:
        """End the run before its next record. Another thread, such as the heartbeat's, may call this at any time."""
        self._checked_offsets.is_interrupted = True
        self.check_each_record()


class _CheckedOffsets:
    """An iterator of the offsets that a run has not delivered yet. After a failed check, it continues where it was."""

    __slots__ = ("_check_delivery", "_offsets", "_timestamps", "is_interrupted")

    def __init__(self, offsets: Sequence[int], timestamps: Iterator[int], check_delivery: Callable[[], None]) -> None:
        self._offsets = offsets
        self._timestamps = timestamps
        self._check_delivery = check_delivery
        self.is_interrupted = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> int:
        remaining_count = length_hint(self._timestamps)
        if not remaining_count:
            raise StopIteration

        self._check_delivery()
        if self.is_interrupted:
            raise StopIteration
        return self._offsets[-remaining_count]


class InFlightBatch:
    """Records that are delivered together, and confirmed together by the next request."""

    __slots__ = ("_start", "commit_count", "fetched", "offsets", "partition")

    def __init__(self, partition: Hashable, fetched: Fetched) -> None:
        self.partition = partition
        self.fetched = fetched
        self.offsets = fetched.columns.offsets
        self._start = self.offsets[0]
        self.commit_count = 0
        """How often the batch was committed outside a loop over it."""

    def position(self, *, confirms: bool) -> int:
        """Return the offset after the batch, or without `confirms` that of its first uncommitted record."""
        if confirms:
            return self.offsets[-1] + 1
        return self._start

    def commit(self) -> None:
        """Mark the batch as processed."""
        self._start = self.position(confirms=True)
        self.commit_count += 1

    def commit_up_to(self, offset: int) -> None:
        """Mark the records before this offset as processed."""
        self._start = offset

    def interrupt(self) -> None:
        """Do nothing: the records were all delivered together."""

"""The in-flight records of a consumer group's member.

A loop receives a run from an iterator that consists only of C functions.

The member's file holds the offset of the record that the member is handling (`system.member_file`). The column of
offsets passes through `filterfalse(store_offset, offsets)`: that function stores each offset in the file's map and
returns None, so `filterfalse` yields the offset. Thus the offset is stored before the user gets the record, and no
Python code runs.

Once a transaction has begun, the loop may be inside it. So the rest of the run takes its offsets from a Python function
that checks each request first (`api.enclosing`).
"""

from bisect import bisect_left
from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import chain, filterfalse, repeat
from operator import length_hint
from typing import Any, Final, Self

from kafkalite.api.batches import RecordBatch
from kafkalite.api.groups.loops import Loops
from kafkalite.api.groups.progress import Progress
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
        """The position never falls below this offset, which a commit advances."""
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

    def end_offset(self) -> int:
        """Return the offset after the last delivered record."""
        return self.position(confirms=True)

    def record_commit(self, offset: int) -> None:
        """Record that this offset is stored."""
        self._start = offset

    def record_transaction(self) -> None:
        """Record that a transaction has stored the offset after all delivered records."""
        self._start = self.end_offset()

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
    """A list or batch, whose records are delivered together. It translates between `Progress` and offsets."""

    __slots__ = ("fetched", "loops", "offsets", "partition", "progress")

    def __init__(self, partition: Hashable, fetched: Fetched) -> None:
        self.partition = partition
        self.fetched = fetched
        self.offsets = fetched.columns.offsets
        self.progress = Progress(len(self.offsets))
        self.loops = Loops()

    def origin(self) -> str:
        """Return the topic and the partition, for an error."""
        return f"topic {self.fetched.source.topic.name!r}, partition {self.fetched.partition}"

    def position(self, *, confirms: bool) -> int:
        """Return the offset after what a request confirms, or without `confirms` after what is stored."""
        if not confirms:
            return self._offset_after(self.progress.stored_count)
        rest = self.progress.rest_at_request(self.loops.furthest())
        return self._offset_after(self.progress.confirmed_count(rest))

    def position_at_exit(self) -> int:
        """Return the offset after what a normal exit from the group's block confirms."""
        rest = self.progress.rest_at_exit(self.loops.furthest())
        return self._offset_after(self.progress.confirmed_count(rest))

    def offset_to_commit(self) -> int:
        """Return the offset after what a commit covers."""
        return self._offset_after(self.progress.count_to_commit(self.loops.furthest(), self.loops.running()))

    def end_offset(self) -> int:
        """Return the offset after the last record."""
        return self.offsets[-1] + 1

    def _offset_after(self, count: int) -> int:
        if count < len(self.offsets):
            return self.offsets[count]
        return self.offsets[-1] + 1

    def record_commit(self, offset: int) -> None:
        """Record that this offset is stored."""
        self.progress.record_commit(bisect_left(self.offsets, offset))

    def record_transaction(self) -> None:
        """Record that a transaction has stored the offset after all records."""
        self.progress.record_transaction()

    def interrupt(self) -> None:
        """Do nothing: the records were all delivered together."""

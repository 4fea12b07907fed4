"""Runs: the records of one batch, which a group delivers using only C functions.

The member's file holds the offset of the record that the member is handling (`member_file`). The column of offsets
passes through `filterfalse(write, offsets)`: `write` stores each offset in the file's map and returns None,
so `filterfalse` yields the offset. Thus the offset is stored before the user gets the record, and no Python code runs.
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from itertools import filterfalse, repeat
from operator import length_hint
from typing import Any, Final

from kafkalite.api.batches import RecordBatch
from kafkalite.backend import Fetched
from kafkalite.model import Record

_new: Final[Callable[..., Any]] = tuple.__new__
Write = Callable[[int], None]


class InFlight:
    """The in-flight records of one batch. The heartbeat thread may truncate `offsets` at any time."""

    __slots__ = ("_stamps", "columns", "fetched", "offsets", "partition", "records", "start")

    def __init__(self, partition: Hashable, fetched: Fetched, batch: RecordBatch[Any, Any], write: Write) -> None:
        self.partition = partition
        self.fetched = fetched
        self.columns: Sequence[int] = batch.offsets
        self.start = self.columns[0]
        self.offsets = list(batch.offsets)
        self._stamps = iter(batch.timestamps_ms)
        rows = zip(
            repeat(batch.topic), repeat(batch.partition), filterfalse(write, self.offsets),
            self._stamps, batch.keys, batch.values, batch.headers,
        )  # fmt: skip
        self.records: Iterator[Any] = map(_new, repeat(Record), rows)

    def position(self, *, confirms: bool) -> int:
        """Return the offset after the last delivered record, or without `confirms` that record's offset."""
        # Timestamps are consumed after offsets, so truncation skips none.
        count = len(self.columns) - length_hint(self._stamps)
        if not count:
            return self.start
        return self.columns[count - 1] + 1 if confirms else max(self.start, self.columns[count - 1])

    def commit(self) -> None:
        """Mark all delivered records as processed."""
        self.start = self.position(confirms=True)

    def interrupt(self) -> None:
        """End the run before its next record."""
        self.offsets.clear()


class InFlightBatch:
    """Records that are delivered together, and confirmed together by the next request."""

    __slots__ = ("_start", "columns", "fetched", "partition")

    def __init__(self, partition: Hashable, fetched: Fetched) -> None:
        self.partition = partition
        self.fetched = fetched
        self.columns = fetched.columns.offsets
        self._start = self.columns[0]

    def position(self, *, confirms: bool) -> int:
        """Return the offset after the batch, or without `confirms` the offset of the first."""
        return self.columns[-1] + 1 if confirms else self._start

    def commit(self) -> None:
        """Mark the batch as processed."""
        self._start = self.position(confirms=True)

    def interrupt(self) -> None:
        """Do nothing: the records were all delivered together."""

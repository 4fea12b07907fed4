"""Runs: records of one batch that a group hands out, through C functions only.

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
    """Records of one batch that are being handed out. The background thread may cut `offsets` short at any time."""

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
        """The offset behind the last record handed out, or without `confirms` that record's offset."""
        count = self.handed_out()
        if not count:
            return self.start
        return self.columns[count - 1] + 1 if confirms else max(self.start, self.columns[count - 1])

    def commit(self) -> int:
        """Count all records handed out as done; returns the offset behind them."""
        self.start = self.position(confirms=True)
        return self.start

    def handed_out(self) -> int:
        """How many records were handed out. Timestamps are taken after offsets, so a run cut short takes none."""
        return len(self.columns) - length_hint(self._stamps)

    def cut(self) -> None:
        """End the run before its next record."""
        self.offsets.clear()


class InFlightBatch:
    """Records that are handed out together, and confirmed together by the next request."""

    __slots__ = ("_start", "columns", "fetched", "partition")

    def __init__(self, partition: Hashable, fetched: Fetched) -> None:
        self.partition = partition
        self.fetched = fetched
        self.columns = fetched.columns.offsets
        self._start = self.columns[0]

    def position(self, *, confirms: bool) -> int:
        """The offset behind them, or without `confirms` the offset of the first."""
        return self.columns[-1] + 1 if confirms else self._start

    def commit(self) -> int:
        """As `InFlight`."""
        self._start = self.position(confirms=True)
        return self._start

    def cut(self) -> None:
        """Do nothing: the records were handed out at once."""


class Ending(Iterator[Any]):
    """The end of an iterator: asking it for more confirms the records before."""

    def __init__(self, told: Callable[[], object]) -> None:
        self._told = told

    def __next__(self) -> Any:
        self._told()
        raise StopIteration

"""Reads of a period: those whose `start` or `until` is a time.

Timestamps need not be in order, so the records of a period are not a range of offsets:

    offset      0     1      2      3      4
    timestamp   9:30  10:30  12:30  9:45   11:15     the period from 10:00 to 12:00 has the offsets 1 and 4

Such a read starts at the first record at or after the period's start. From there on, the backend names the ranges of
offsets that may have records before the period's end (`Topics.ranges_before`). The read covers those, and leaves out
the records of other times. With timestamps in order, a partition has one range. Each late record may add another.

A reader takes one range for each partition. So the ranges are read in *passes*: the first of each partition, then the
second, and so on.
"""

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from itertools import zip_longest
from typing import NamedTuple

from kafkalite.api.positions import timestamp_of
from kafkalite.backend.protocols import Fetched, Range, Reader, Source, Topics
from kafkalite.config import INT64_MAX
from kafkalite.errors import KafkaliteError
from kafkalite.formats.records.native import pick
from kafkalite.model import Position, Until
from kafkalite.runtime.noop import always
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import NO_LOGS, Wait


class Period(NamedTuple):
    """The timestamps to read, and the offsets at which the search for them ends."""

    timestamps_ms: range
    until: Until
    """The `until` of the underlying read, which is never a time."""

    @property
    def has_end(self) -> bool:
        """Whether the read's `until` is a time."""
        return self.timestamps_ms.stop <= INT64_MAX


def period_of(start: Position, until: Until, *, has_key: bool = False) -> Period | None:
    """Return the period that the arguments of `read` select, if any. Raises `ConfigError`.

    A follower has none. It misses no new record, even if that comes from a writer whose clock is behind.
    """
    if until is None:
        return None

    start_ms = -INT64_MAX - 1
    if isinstance(start, datetime | timedelta):
        start_ms = timestamp_of(start, "start")
    if isinstance(until, datetime | timedelta):
        # Inside a transaction, a read of a key to the "end" would need the key index. One to "latest" is a scan.
        return Period(range(start_ms, timestamp_of(until, "until")), "latest" if has_key else "end")
    if isinstance(start, datetime | timedelta):
        return Period(range(start_ms, INT64_MAX + 1), until)
    return None


def passes_before(topics: Topics, sources: Sequence[Source], timestamp_ms: int) -> list[list[Source]]:
    """Return the sources for each pass over the records before a timestamp. The first pass may have no ranges."""
    parts_by_source = [_parts_before(topics, source, timestamp_ms) for source in sources]
    return [[part for part in parts if part is not None] for parts in zip_longest(*parts_by_source)] or [[]]


def _parts_before(topics: Topics, source: Source, timestamp_ms: int) -> list[Source]:
    """Return a source once for each of its passes, with the ranges of that pass."""
    starts = {partition: start for partition, start, end in source.ranges if start != end}
    found = topics.ranges_before(source.topic, starts, timestamp_ms) if starts else {}

    ranges_by_pass: list[list[Range]] = [[]]
    for partition, position, end in source.ranges:
        assert end is not None, "a period has an end"
        pass_number = 0
        for found_start, found_end in found.get(partition, [(position, end)]):
            range_start = max(found_start, position)
            range_end = min(found_end, end)
            if range_start >= range_end:
                continue
            if pass_number == len(ranges_by_pass):
                ranges_by_pass.append([])
            ranges_by_pass[pass_number].append(Range(partition, range_start, range_end))
            pass_number += 1
    return [source._replace(ranges=ranges) for ranges in ranges_by_pass]


class PassReader:
    """A `Reader` of one pass after another. It opens the first one at once."""

    def __init__(self, passes: Sequence[list[Source]], open_pass: Callable[[list[Source]], Reader]) -> None:
        self._open_pass = open_pass
        self._reader = open_pass(passes[0])
        self._later_passes = passes[1:]

    def take[T](self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`. Raises StopIteration after the last pass."""
        while True:
            try:
                return self._reader.take(decode, timeout)
            except StopIteration:
                if not self._later_passes:
                    raise
            # This is one statement, so that an interrupt neither skips nor repeats a pass.
            self._reader, self._later_passes = self._open_pass(self._later_passes[0]), self._later_passes[1:]


class _OutsidePeriodError(KafkaliteError):
    """A batch has no record of the period. A reader moves past a batch whose decoding raises a `KafkaliteError`."""


class PeriodReader:
    """A `Reader` of those records of `reader` that have one of these timestamps. The others are not deserialized."""

    def __init__(self, reader: Reader, timestamps_ms: range, wait: Wait | None) -> None:
        self._reader = reader
        self._timestamps_ms = timestamps_ms
        self._wait = wait

    def take[T](self, decode: Callable[[Fetched], T], timeout: float | None) -> T:
        """Return the next records, passed through `decode`. Raises StopIteration after the last one."""
        while True:
            try:
                return self._reader.take(lambda fetched: decode(self._select(fetched)), timeout)
            except _OutsidePeriodError:
                pass
            if self._wait is not None:
                self._wait(NO_LOGS, always, Deadline(0))  # This lets asyncio run other tasks during the scan.

    def _select(self, fetched: Fetched) -> Fetched:
        period = self._timestamps_ms
        timestamps_ms = fetched.columns.timestamps_ms
        earliest_ms = min(timestamps_ms)
        if earliest_ms >= period.stop:
            raise _OutsidePeriodError
        if earliest_ms in period and max(timestamps_ms) in period:
            return fetched

        indexes = [index for index, timestamp_ms in enumerate(timestamps_ms) if timestamp_ms in period]
        if not indexes:
            raise _OutsidePeriodError
        first_index = indexes[0]
        end_index = indexes[-1] + 1
        if end_index - first_index == len(indexes):
            return fetched.part(first_index, end_index)
        return fetched._replace(columns=pick(fetched.columns, indexes))

"""Reads of a period: those whose `start` or `until` is a time.

Timestamps need not be in order, so the records of a period are not a range of offsets:

    offset      0     1      2      3      4
    timestamp   9:30  10:30  12:30  9:45   11:15     the period from 10:00 to 12:00 has the offsets 1 and 4

The index finds the first record at or after a time, but not the last one before a time. So such a read starts at that
first record, continues to the end of the partition, and leaves out the records of other times.
"""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import NamedTuple

from kafkalite.api.positions import timestamp_of
from kafkalite.backend.protocols import Fetched, Reader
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
        return fetched._replace(columns=pick(fetched.columns, indexes))

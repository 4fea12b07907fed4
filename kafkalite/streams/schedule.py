"""Where a processor's periods begin and close. All times are milliseconds since the Unix epoch."""

from datetime import datetime, timedelta
from typing import Final, NamedTuple

from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS
from kafkalite.model import EPOCH

MILLISECOND: Final = timedelta(milliseconds=1)


class Schedule(NamedTuple):
    """The arguments of a `Processor` that concern time."""

    size_ms: int
    grace_ms: int
    start_ms: int | None
    """The start of the first period, if the program has chosen one."""
    max_periods: int
    idle: timedelta
    close_after: timedelta | None

    def start_of(self, timestamp_ms: int) -> int:
        """Return the start of the period that contains a time."""
        return timestamp_ms - timestamp_ms % self.size_ms

    def closed_until(self, time_ms: int) -> int:
        """Return the end of the last period that is closed at this event time."""
        return self.start_of(time_ms - self.grace_ms)


def time_of(timestamp_ms: int) -> datetime:
    """Return a timestamp as an aware datetime, clamped to the years that Python has."""
    return EPOCH + MILLISECOND * min(max(timestamp_ms, EARLIEST_MS), LATEST_MS)

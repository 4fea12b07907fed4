"""Tumbling and hopping windows, and the event time that closes them.

The watermark waits only for partitions with unread records. So a backlog may be read in any order of
partitions, and an idle partition delays nothing. A window closes when the watermark reaches its end plus the grace
period.

A record is late for a window if the watermark or the stream time of its own partition has reached that point. The
second condition makes the result for one partition independent of how its records are divided into chunks.
"""

import time
from collections.abc import Collection
from typing import Final, NamedTuple

from kafkalite.formats.tables.chunk import Chunk

DAY_MS: Final = 86_400_000
ORIGIN_MS: Final = 946_857_600_000
"""Windows are aligned to Monday, 2000-01-03, as those of DuckDB's `time_bucket` are."""
NO_TIME: Final = -(2**62)
START_COLUMN: Final = "#window"
"""The start of a row's window, in milliseconds since the Unix epoch."""
TIME_COLUMN: Final = "#time"
"""The event time at which a record was read."""


class Window(NamedTuple):
    """The WINDOW clause. A tumbling window advances by its size."""

    size_ms: int
    advance_ms: int
    grace_ms: int

    def columns(self) -> dict[str, str]:
        """Return the SQL of the columns that describe a row's window: Flink's timestamps, and ksqlDB's milliseconds."""
        start = f'"{START_COLUMN}"'
        end = f'("{START_COLUMN}" + {self.size_ms})'
        return {
            "window_start": f"epoch_ms({start})::TIMESTAMPTZ",
            "window_end": f"epoch_ms({end})::TIMESTAMPTZ",
            "windowstart": start,
            "windowend": end,
        }

    def starts(self) -> str:
        """Return a select item that repeats a record for each of its open windows."""

        def aligned(time_ms: str) -> str:
            step = self.advance_ms
            return f"({time_ms}) - ((({time_ms}) - {ORIGIN_MS}) % {step} + {step}) % {step}"

        timestamp = "epoch_ms(_timestamp)"
        last_closed = aligned(f'greatest("{TIME_COLUMN}" - {self.grace_ms}, {timestamp}) - {self.size_ms}')
        starts = f"range({last_closed} + {self.advance_ms}, {timestamp} + 1, {self.advance_ms})"
        return f'unnest({starts}) AS "{START_COLUMN}"'

    def closing_time_ms(self, start_ms: int) -> int:
        """Return the watermark at which the window with this start closes."""
        return start_ms + self.size_ms + self.grace_ms

    def first_start_ms(self, timestamp_ms: int) -> int:
        """Return the start of the earliest window that contains a timestamp."""
        before_ms = timestamp_ms - self.size_ms
        return before_ms - (before_ms - ORIGIN_MS) % self.advance_ms + self.advance_ms


class Observation(NamedTuple):
    """The effect of a chunk on event time."""

    times_ms: list[int]
    """The event time at which each record was read."""
    stream_times_ms: dict[int, int]
    late: int
    """The number of records that are late for at least one of their windows."""
    future: list[int]
    """The indexes of the records that are too far ahead of the clock to advance the stream time."""


class EventTime:
    """The stream times and the watermark of a query."""

    def __init__(self, window: Window) -> None:
        self._window = window
        self.stream_times_ms: dict[int, int] = {}
        self.watermark_ms = NO_TIME

    def observe(self, chunk: Chunk) -> Observation:
        """Return the effect of a chunk, without applying it.

        One record with a wrong clock would close all windows, and make all later records late. A record that is more
        than a day, a window and a grace period ahead therefore counts in its window, but advances nothing.
        """
        window = self._window
        watermark_ms = self.watermark_ms
        stream_times_ms = dict(self.stream_times_ms)
        limit_ms = window.closing_time_ms(time.time_ns() // 1_000_000) + DAY_MS

        times_ms: list[int] = []
        late = 0
        future = []
        for partition, timestamp_ms in zip(chunk.partitions, chunk.columns.timestamps_ms, strict=True):
            time_ms = stream_times_ms.get(partition, NO_TIME)
            if timestamp_ms > limit_ms:
                future.append(len(times_ms))
            elif timestamp_ms > time_ms:
                time_ms = stream_times_ms[partition] = timestamp_ms
            time_ms = max(time_ms, watermark_ms)
            is_past_grace = time_ms - window.grace_ms > timestamp_ms  # This cheap test spares most records two calls.
            if is_past_grace and window.closing_time_ms(window.first_start_ms(timestamp_ms)) <= time_ms:
                late += 1
            times_ms.append(time_ms)
        return Observation(times_ms, stream_times_ms, late, future)

    def advance(self, lagging: Collection[int]) -> None:
        """Advance the watermark, given the partitions that have unread records."""
        if lagging:
            time_ms = min(self.stream_times_ms.get(partition, NO_TIME) for partition in lagging)
        else:
            time_ms = max(self.stream_times_ms.values(), default=NO_TIME)
        self.watermark_ms = max(self.watermark_ms, time_ms)

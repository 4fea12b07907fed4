"""Tumbling and hopping windows, and what a chunk means for them. `event_time` has the rule that closes them.

A record's lateness depends on the stream time of its own partition when it is read. That makes the result independent
of how the records are divided into chunks.
"""

from collections import defaultdict
from typing import Final, NamedTuple

from kafkalite.formats.tables.chunk import Chunk
from kafkalite.sql.event_time import EventTime, latest_plausible_ms

DAY_MS: Final = 86_400_000
ORIGIN_MS: Final = 946_857_600_000
"""Windows are aligned to Monday, 2000-01-03, as those of DuckDB's `time_bucket` are."""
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


class Observation:
    """The effect of a chunk on event time. It takes place only with `apply`, because the chunk may still fail.

    Attributes:
        times_ms: The event time at which each record was read.
        late: The indexes of the records that are late for at least one of their windows.
        future: The indexes of the records that are too far ahead of the clock to advance the stream time.
    """

    def __init__(self, event_time: EventTime[int], window: Window, chunk: Chunk) -> None:
        self._event_time = event_time
        self._limit_ms = limit_ms = latest_plausible_ms()
        timestamps_ms = chunk.columns.timestamps_ms
        self._timestamps_ms: defaultdict[int, list[int]] = defaultdict(list)
        """By partition."""
        for partition, timestamp_ms in zip(chunk.partitions, timestamps_ms, strict=True):
            self._timestamps_ms[partition].append(timestamp_ms)

        stream_times_ms = {
            partition: iter(event_time.times_of(partition, part, limit_ms))
            for partition, part in self._timestamps_ms.items()
        }
        watermark_ms = event_time.watermark_ms
        self.times_ms = [max(next(stream_times_ms[partition]), watermark_ms) for partition in chunk.partitions]

        # The first test is cheap, and spares most records the two calls of the second.
        grace_ms = window.grace_ms
        self.late = [
            index
            for index, (timestamp_ms, time_ms) in enumerate(zip(timestamps_ms, self.times_ms, strict=True))
            if time_ms - grace_ms > timestamp_ms
            and window.closing_time_ms(window.first_start_ms(timestamp_ms)) <= time_ms
        ]
        self.future = [index for index, timestamp_ms in enumerate(timestamps_ms) if timestamp_ms > limit_ms]

    def apply(self) -> None:
        """Count the chunk's records as read."""
        for partition, timestamps_ms in self._timestamps_ms.items():
            self._event_time.observe(partition, timestamps_ms, self._limit_ms)

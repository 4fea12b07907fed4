"""Replay a topic from a timestamp, without scanning for the starting point.

As in Kafka, each partition starts at the first record at or after the timestamp, and continues in offset order. If the
data is not sorted by time, records with earlier timestamps may follow. These are counted separately.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from time import perf_counter
from typing import Any

from examples.flights.flights import Flight
from kafkalite import Record, Topic


@dataclass(frozen=True, slots=True)
class Replayed:
    """A replay of `count` records, `earlier` of which predate `start`. `first` is the first that does not."""

    start: datetime
    count: int
    earlier: int
    first: Record[Any, Any] | None
    seconds: float


def midnight_near_the_end(rows: Sequence[Flight]) -> datetime:
    """Return the midnight (UTC) before the last quarter of the rows' time span."""
    first, last = min(row.timestamp_ms for row in rows), max(row.timestamp_ms for row in rows)
    point = datetime.fromtimestamp((first + (last - first) * 3 // 4) / 1000, UTC)
    return point.replace(hour=0, minute=0, second=0, microsecond=0)


def replay(topic: Topic[Any, Any], start: datetime) -> Replayed:
    """Read `topic` starting at `start`."""
    started = perf_counter()
    records = list(topic.read(start=start))
    seconds = perf_counter() - started
    start_ms = round(start.timestamp() * 1000)
    later = [record for record in records if record.timestamp_ms >= start_ms]
    first = min(later, key=lambda record: record.timestamp_ms, default=None)
    return Replayed(start, len(records), len(records) - len(later), first, seconds)

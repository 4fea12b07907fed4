"""An event store in which each aircraft is an aggregate, and each of its flights is an event.

The key is the tail number, or None where the file has none. The first events are appended as an application would:
one at a time, and only if the aircraft's last event is still the one that the writer knows. The rest are imported in
chunks.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from time import perf_counter
from typing import Final

import kafkalite
from examples.flights.flights import COLUMN, MISSING, Flight

NO_EVENTS: Final = -1
"""The `expected_key_offset` of a key that has no events."""
SINGLE_APPENDS: Final = 300
"""The number of events that are appended one at a time."""
EVENTS_PER_CHUNK: Final = 200
"""Events per imported batch. A read by key decodes the batches that have the key, so small ones make it faster."""


@dataclass(frozen=True)
class Departed:
    """A flight that left `delay` minutes late."""

    carrier: str
    origin: str
    dest: str
    delay: int


@dataclass(frozen=True)
class Canceled:
    """A flight that never left."""

    carrier: str
    origin: str
    dest: str


Event = Departed | Canceled


@dataclass(frozen=True, slots=True)
class Recorded:
    """`count` events were stored, the first `singly` of them one at a time, which took `seconds`."""

    count: int
    singly: int
    seconds: float


@dataclass(frozen=True, slots=True)
class History:
    """The events of one aircraft, the time it took to read them, and whether an outdated append was refused."""

    aircraft: str
    records: list[kafkalite.Record[str, Event]]
    seconds: float
    is_conflict_detected: bool


def events_topic(store: kafkalite.Store) -> kafkalite.Topic[str, Event]:
    """Open or create the topic of events."""
    return store.topic("events", key=str, value=Event, key_index=True)


def aircraft_of(row: Flight) -> str | None:
    """Return a flight's tail number, or None if the file has none."""
    if row.key is None:
        return None
    return row.key.decode()


def event_of(row: Flight) -> Event:
    """Convert a flight to an event. A flight without a departure delay was canceled."""
    fields = row.line.split(b",")
    carrier = fields[COLUMN["carrier"]].decode()
    origin = fields[COLUMN["origin"]].decode()
    dest = fields[COLUMN["dest"]].decode()
    delay = fields[COLUMN["dep_delay"]]

    if delay == MISSING:
        return Canceled(carrier, origin, dest)
    return Departed(carrier, origin, dest, int(delay))


def record(events: kafkalite.Topic[str, Event], rows: Sequence[Flight], advance: Callable[[int], object]) -> Recorded:
    """Store an event for each row. Calls `advance(n)` when n more are on disk."""
    last_offsets: dict[str | None, int] = {}
    started = perf_counter()
    for row in rows[:SINGLE_APPENDS]:
        aircraft = aircraft_of(row)
        expected_offset = None if aircraft is None else last_offsets.get(aircraft, NO_EVENTS)
        metadata = events.append(
            event_of(row), key=aircraft, timestamp_ms=row.timestamp_ms, expected_key_offset=expected_offset
        )
        last_offsets[aircraft] = metadata.offset
        advance(1)
    seconds = perf_counter() - started

    for start in range(SINGLE_APPENDS, len(rows), EVENTS_PER_CHUNK):
        chunk = rows[start : start + EVENTS_PER_CHUNK]
        timestamps_ms = [row.timestamp_ms for row in chunk]
        events.append_many(map(event_of, chunk), keys=map(aircraft_of, chunk), timestamps_ms=timestamps_ms)
        advance(len(chunk))

    return Recorded(count=len(rows), singly=min(len(rows), SINGLE_APPENDS), seconds=seconds)


def history(events: kafkalite.Topic[str, Event], aircraft: str) -> History:
    """Read an aircraft's events, and try to append as a writer that has missed the last one."""
    started = perf_counter()
    records = list(events.read(key=aircraft))
    seconds = perf_counter() - started

    outdated_offset = records[-2].offset if len(records) > 1 else NO_EVENTS
    try:
        events.append(Canceled("UA", "EWR", "IAH"), key=aircraft, expected_key_offset=outdated_offset)
    except kafkalite.OffsetConflictError:
        return History(aircraft, records, seconds, is_conflict_detected=True)
    return History(aircraft, records, seconds, is_conflict_detected=False)

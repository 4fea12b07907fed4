"""Summarize each day's departures with a stream processor, which gets a day's records once that day is complete.

Days are in UTC. A record's timestamp is its flight's scheduled hour.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import date, timedelta
from operator import attrgetter
from time import perf_counter

import duckdb

import kafkalite
from examples.flights.events import Departed, aircraft_of, event_of
from examples.flights.flights import Flight
from kafkalite.streams import Period, Processor


@dataclass(frozen=True)
class Day:
    """One day's departures, and the 95th percentile of their delays in minutes."""

    day: date
    departures: int
    p95_delay: int


@dataclass(frozen=True, slots=True)
class Windowed:
    """The `days` that have departures, and the `seconds` that the processor took."""

    days: list[Day]
    seconds: float


def departed(rows: Sequence[Flight]) -> list[tuple[Flight, Departed]]:
    """Return the flights that were not canceled, with their events, by scheduled hour."""
    events = ((row, event_of(row)) for row in sorted(rows, key=attrgetter("timestamp_ms")))
    return [(row, event) for row, event in events if isinstance(event, Departed)]


def summarize_days(store: kafkalite.Store, flights: Sequence[tuple[Flight, Departed]]) -> Windowed:
    """Append the flights to a topic, and process it to its end."""
    departures = store.topic("departures", partitions=4, key=str, value=Departed)
    days = store.topic("days", value=Day)
    with store.producer() as producer:
        for row, event in flights:
            producer.send(departures, event, key=aircraft_of(row), timestamp_ms=row.timestamp_ms)

    def summarize_day(period: Period) -> None:
        table = duckdb.from_arrow(period.table(departures))
        [(count, p95_delay)] = table.aggregate("count(*), quantile_disc(delay, 0.95)").fetchall()
        if count:
            period.tx.send(days, Day(period.start.date(), count, p95_delay))

    started = perf_counter()
    processor = Processor(store, "daily", [departures], summarize_day, size=timedelta(days=1), grace=timedelta(0))
    processor.run(until="final")
    return Windowed([record.value for record in days.read()], perf_counter() - started)

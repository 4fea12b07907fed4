"""Summarize departures and delays by carrier, with SQL over the topic of events.

Delays are in minutes, and negative for early departures. Canceled flights have none, and are counted separately.
"""

from dataclasses import dataclass
from time import perf_counter
from typing import Final

import kafkalite

QUERY: Final = """\
SELECT carrier, count(delay) AS departures, avg(delay) AS delay,
       count(*) FILTER (type = 'Canceled') AS canceled
FROM events GROUP BY carrier ORDER BY departures DESC, carrier"""


@dataclass(frozen=True, slots=True)
class Tally:
    """One carrier's departures, their mean delay (0 without any), and its cancellations."""

    departures: int
    mean_delay: float
    canceled: int


@dataclass(frozen=True, slots=True)
class Summary:
    """Tallies by the carrier's two-letter code, busiest first, and the `seconds` of the query."""

    by_carrier: dict[str, Tally]
    seconds: float

    @property
    def count(self) -> int:
        """The number of flights that the query counted."""
        return sum(tally.departures + tally.canceled for tally in self.by_carrier.values())


def summarize(store: kafkalite.Store) -> Summary:
    """Run the query, and measure its time."""
    list(store.sql("SELECT 1"))  # The first query loads DuckDB, which should not be timed.

    started = perf_counter()
    tallies = {}
    for carrier, departures, mean_delay, canceled in store.sql(QUERY):
        tallies[carrier] = Tally(departures, mean_delay or 0.0, canceled)
    return Summary(tallies, perf_counter() - started)

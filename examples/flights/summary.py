"""Summarize departures and delays by carrier and by hour of the day, in one pass over the topic.

Rows without a delay are canceled flights, and are counted separately. Delays are in minutes, and negative for early
departures. The hour is the scheduled hour in New York (the `hour` column).
"""

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from examples.flights.flights import COLUMN, MISSING
from kafkalite import Record

_CARRIER = COLUMN["carrier"]
_DELAY = COLUMN["dep_delay"]
_HOUR = COLUMN["hour"]


@dataclass(slots=True)
class Tally:
    """The departures, total delay in minutes, and cancellations for one carrier or hour."""

    departures: int = 0
    delay: int = 0
    cancelled: int = 0

    @property
    def mean_delay(self) -> float:
        """The mean delay in minutes, or 0 if there were no departures."""
        return self.delay / self.departures if self.departures else 0.0

    def count(self, delay: bytes) -> None:
        """Add one row's raw delay field."""
        if delay == MISSING:
            self.cancelled += 1
        else:
            self.departures += 1
            self.delay += int(delay)


@dataclass(frozen=True, slots=True)
class Summary:
    """Tallies by carrier (its two-letter code) and by hour of the day."""

    by_carrier: dict[str, Tally] = field(default_factory=lambda: defaultdict(Tally))
    by_hour: dict[int, Tally] = field(default_factory=lambda: defaultdict(Tally))


def summarize(records: Iterable[Record[Any, Any]]) -> Summary:
    """Tally the lines in the records' values."""
    summary = Summary()
    for record in records:
        fields = record.value.split(b",")
        summary.by_carrier[fields[_CARRIER].decode()].count(fields[_DELAY])
        summary.by_hour[int(fields[_HOUR])].count(fields[_DELAY])
    return summary

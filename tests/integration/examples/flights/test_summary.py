"""The SQL step: departures, delays and cancellations by carrier."""

import csv
from statistics import mean

import pytest

import kafkalite
from examples.flights.events import Canceled, Departed, events_topic, record
from examples.flights.flights import HEADER, Flights
from examples.flights.summary import Tally, summarize


def test_early_departures_count_negative_and_canceled_ones_apart(store: kafkalite.Store) -> None:
    flights = [Departed("UA", "EWR", "IAH", -4), Departed("UA", "EWR", "IAH", 10), Canceled("UA", "EWR", "IAH")]
    events_topic(store).append_many([*flights, Canceled("OO", "LGA", "ORD")])
    summary = summarize(store)
    assert list(summary.by_carrier.items()) == [("UA", Tally(2, 3.0, 1)), ("OO", Tally(0, 0.0, 1))]
    assert summary.count == 4


def test_january_agrees_with_a_csv_reader(store: kafkalite.Store, january: Flights) -> None:
    record(events_topic(store), january.rows, lambda _: None)
    summary = summarize(store)
    parsed = list(csv.DictReader([HEADER.decode(), *(row.line.decode() for row in january.rows)]))
    assert set(summary.by_carrier) == {row["carrier"] for row in parsed}
    for carrier, tally in summary.by_carrier.items():
        fields = [row["dep_delay"] for row in parsed if row["carrier"] == carrier]
        delays = [int(field) for field in fields if field != "NA"]
        assert tally.departures == len(delays)
        assert tally.canceled == fields.count("NA")
        assert tally.mean_delay == pytest.approx(mean(delays))

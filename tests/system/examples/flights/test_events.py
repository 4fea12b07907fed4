"""The steps that show the event store and the workers."""

import pytest

import kafkalite
from examples.flights import jobs
from examples.flights.events import Departed, events_topic, history, record
from examples.flights.flights import Flights


def test_a_history_has_the_single_and_the_imported_events(store: kafkalite.Store, january: Flights) -> None:
    rows, events, advanced = january.rows[:3000], events_topic(store), []
    recorded = record(events, rows, advanced.append)
    assert (recorded.count, recorded.singly, sum(advanced)) == (3000, 300, 3000)
    found = history(events, "N730MQ")
    offsets = [number for number, row in enumerate(rows) if b",N730MQ," in row.line]
    assert offsets[0] < 300 < offsets[-1]
    assert [one.offset for one in found.records] == offsets
    assert found.records[0].value == Departed("MQ", "LGA", "DTW", -3)
    assert found.is_conflict_detected
    assert events.end_offsets() == {0: 3000}


def test_each_canceled_flight_gets_a_notice_or_a_dead_letter(
    store: kafkalite.Store, january: Flights, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(jobs.STORE_VARIABLE, "")  # restores the variable afterward
    rows = january.rows[:6000]
    tail_numbers = [fields[11] for row in rows if (fields := row.line.split(b","))[5] == b"NA"]
    unknown, failing = tail_numbers.count(b"NA"), sum(one != b"NA" for one in tail_numbers[::25])
    assert unknown
    assert failing
    found = jobs.work(store, rows)
    assert (found.jobs, found.sent, found.lost) == (len(tail_numbers), len(tail_numbers) - unknown, 0)
    assert (found.dead, found.retried) == (unknown, failing)

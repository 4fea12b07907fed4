"""The chapter on the event store."""

import kafkalite
from examples.flights.events import Departed, events_topic, history, record
from examples.flights.flights import Flights


def test_a_history_has_the_single_and_the_imported_events(store: kafkalite.Store, january: Flights) -> None:
    rows = january.rows[:3000]
    events = events_topic(store)
    advanced = []
    recorded = record(events, rows, advanced.append)
    assert recorded.count == 3000
    assert recorded.singly == 300
    assert sum(advanced) == 3000
    aircraft_history = history(events, "N730MQ")
    offsets = [number for number, row in enumerate(rows) if b",N730MQ," in row.line]
    assert offsets[0] < 300 < offsets[-1]
    assert [event.offset for event in aircraft_history.records] == offsets
    assert aircraft_history.records[0].value == Departed("MQ", "LGA", "DTW", -3)
    assert aircraft_history.is_conflict_detected
    assert events.end_offsets() == {0: 3000}

"""What the demo prints: in a wide terminal, a narrow one, a pipe, and without block characters."""

import io
from collections import Counter
from pathlib import Path

import pytest
from rich.console import Console

from examples.flights import DemoFailedError, snippets, tour
from examples.flights.client import Consumed
from examples.flights.events import Canceled, Departed, History, Recorded, events_topic, record
from examples.flights.flights import Flights
from examples.flights.jobs import Worked
from examples.flights.pipeline import Processed
from examples.flights.report import Report, bar
from examples.flights.summary import Summary, Tally
from kafkalite import Record, Store

SUMMARY = Summary({"UA": Tally(4605, 8.33, 32), "EV": Tally(3989, 24.23, 182)}, 0.1)
EVENTS = [
    Record("events", 0, 0, 1_357_034_400_000, "N14228", event, ())
    for event in (Departed("UA", "EWR", "IAH", 2), Canceled("UA", "EWR", "MIA"))
]


def printed(flights: Flights, width: int, encoding: str = "utf-8") -> str:
    """The whole report, as piped into a file of this encoding."""
    buffer = io.BytesIO()
    file = io.TextIOWrapper(buffer, encoding=encoding, errors="strict")
    report = Report(Console(file=file, width=width, highlight=False))
    report.opening("1.2.3", Path("/tmp/kafkalite-demo-abcdefgh/flights.klite"), flights)
    report.processed(Processed(9900, killed=1, by_airport=Counter(EWR=9893), repeated=12, seconds=1.0))
    with report.progress(10) as advance:
        advance(10)
    report.recorded(Recorded(27_004, 1000, 0.5), History("N14228", EVENTS, 0.001, is_conflict_detected=True))
    report.worked(Worked(tasks=521, retried=15, killed=1, notified=[], seconds=1.0))
    report.following("EWR")
    report.arrived("05:15  UA 1545 to IAH", 0.0012)
    report.summarized(SUMMARY)
    with report.working("reading"):
        report.consumed(Consumed("127.0.0.1:9092", [b"{}"], 0.5))
    report.code(snippets.STREAM)
    report.closing(3.2, None)
    file.flush()
    return buffer.getvalue().decode(encoding)


def test_piped_output_is_plain_and_fits_80_columns(january: Flights) -> None:
    text = printed(january, 80)

    assert "\x1b" not in text
    assert "\r" not in text
    assert max(map(len, text.splitlines())) <= 80
    assert all(line == line.rstrip() for line in text.splitlines())

    for expected in (
        "27,004 departures, 2.5 MB",
        "to IAH   flushed and received in 1.2 ms",
        "UA United Air Lines          4,605  \u2588",
        "EWR    9,893 flights",
        "Lost: 7.",
        "0.50 ms each",
        "2013-01-01  EWR to IAH  departed, delay +2 min",
        "2013-01-01  EWR to MIA  canceled",
        "after a simulated error: 15",
        "+24.2       182",
        'with kafkalite.connect("flights.klite") as store:',
        "Done in 3.2 s; the store was removed",
    ):
        assert expected in text


@pytest.mark.parametrize("width", [20, 40, 49, 50, 60, 72, 80, 200])
def test_every_width_keeps_the_numbers_and_the_tables_within_it(january: Flights, width: int) -> None:
    text = printed(january, width)
    assert ("United Air Lines" in text) == (width >= 72)
    assert ("\u2588" in text) == (width >= 50)
    if width >= 40:
        united = next(line for line in text.splitlines() if line.strip().startswith("UA"))
        assert united.split()[-2:] == ["+8.3", "32"]
        assert "4,605" in united
        assert len(united) <= width


def test_encoding_without_block_characters_draws_with_hashes(january: Flights) -> None:
    text = printed(january, 80, encoding="ascii")
    assert "UA United Air Lines          4,605  ####" in text


def test_terminal_gets_color() -> None:
    file = io.StringIO()
    report = Report(Console(file=file, width=80, force_terminal=True, color_system="standard", _environ={}))
    report.summarized(SUMMARY)
    report.code(snippets.STREAM)
    assert "\x1b[36m" in file.getvalue()


def test_a_failed_check_is_shown_and_stops_the_demo(store: Store, january: Flights) -> None:
    record(events_topic(store), january.rows[1:4], [].append)
    file = io.StringIO()
    with pytest.raises(DemoFailedError, match="client's records"):
        tour._consume(Report(Console(file=file, width=80)), store, january.rows[:3])
    assert "WRONG  the client's records" in file.getvalue()


def test_bar_is_empty_full_and_exact_to_an_eighth() -> None:
    assert bar(0, 10) == ""
    assert bar(1, 10) == "\u2588" * 10
    assert bar(0.5, 3) == "\u2588\u258c"
    assert bar(0.01, 10) == "\u258f"
    assert bar(0.5, 10, is_ascii=True) == "#####"

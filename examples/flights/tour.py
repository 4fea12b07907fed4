"""Run the demo's chapters in order.

The demo always creates a new store, by default in a temporary directory that is deleted afterward.
"""

import json
import shutil
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from time import perf_counter
from typing import Final

import kafkalite
from examples.flights import DemoFailedError, snippets
from examples.flights.client import consume
from examples.flights.events import Canceled, aircraft_of, event_of, events_topic, history, record
from examples.flights.flights import Flight, read_flights
from examples.flights.jobs import work
from examples.flights.pipeline import origin_of, process
from examples.flights.report import Report
from examples.flights.stream import ANNOUNCED, departure_of, follow
from examples.flights.summary import summarize
from examples.flights.windows import departed, summarize_days
from kafkalite.errors import ConfigError

STORE_NAME: Final = "flights.klite"


@dataclass(frozen=True, slots=True)
class Options:
    """Command line options. If `store` is None, a temporary store is used, and deleted unless `keep` is set."""

    data: Path | None = None
    limit: int | None = None
    store: Path | None = None
    keep: bool = False


def run(report: Report, options: Options) -> None:
    """Run the demo. Raises `DemoFailedError` if a check fails, and `KafkaliteError` for bad input."""
    started = perf_counter()
    flights = read_flights(options.data, limit=options.limit)
    if not flights.rows:
        raise ConfigError(f"{flights.name} holds no flights; pass a file with at least one row")

    with _temporary_directory(keep=options.keep) as directory:
        path = _new_store_path(options.store or directory / STORE_NAME)
        report.opening(kafkalite.__version__, path, flights)
        with kafkalite.connect(path) as store:
            _process(report, store, flights.rows)
            _record(report, store, flights.rows)
            _work(report, path, flights.rows)
            _follow(report, store, flights.rows)
            _summarize(report, store, len(flights.rows))
            _window(report, store, flights.rows)
            _consume(report, store, flights.rows)

        kept_path = path if options.store or options.keep else None
        report.closing(perf_counter() - started, kept_path)


def _process(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    """Run chapter 1: a topic, a producer and a consumer group."""
    with report.working("a consumer group is reading the flights"):
        result = process(store, rows)
    report.processed(result)

    expected = Counter(origin_of(row.line) for row in rows)
    _verify(report, "one process was killed, and the others took over its partitions", result.killed == 1)
    _verify(report, "the counts of distinct flights match the file", result.by_airport == expected)
    report.code(snippets.PIPELINE)


def _record(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    """Run chapter 2: an event store, with the history of the first aircraft in the file."""
    aircraft = next((aircraft_of(row) for row in rows if row.key), None)
    if aircraft is None:
        raise ConfigError("no flight has a tail number; pass a file with at least one")

    events = events_topic(store)
    with report.progress(len(rows)) as advance:
        result = record(events, rows, advance)
    aircraft_history = history(events, aircraft)
    report.recorded(result, aircraft_history)

    expected = [event_of(row) for row in rows if aircraft_of(row) == aircraft]
    stored_events = [event_record.value for event_record in aircraft_history.records]
    _verify(report, "the history matches the file", stored_events == expected)
    _verify(report, "a writer that missed the last event is refused", aircraft_history.is_conflict_detected)
    report.code(snippets.EVENTS)


def _work(report: Report, path: Path, rows: Sequence[Flight]) -> None:
    """Run chapter 3: a background task for each canceled flight."""
    canceled = [number for number, row in enumerate(rows) if isinstance(event_of(row), Canceled)]
    with report.working("workers are sending notices"):
        result = work(path, canceled)
    report.worked(result)

    _verify(report, "each canceled flight has exactly one notice", sorted(result.notified) == canceled)
    report.code(snippets.TASKS)


def _follow(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    """Run chapter 4: a live stream of the departures from the first flight's airport."""
    departures = [departure_of(row) for row in rows[:ANNOUNCED]]
    airport, _ = departures[0]
    report.following(airport)

    received = []
    with closing(follow(store, departures, airport)) as lines:
        for text, seconds in lines:
            report.arrived(text, seconds)
            received.append(text)

    expected = [text for origin, text in departures if origin == airport]
    _verify(report, "each arrived once and in order, with a resume halfway", received == expected)
    report.code(snippets.STREAM)


def _summarize(report: Report, store: kafkalite.Store, total: int) -> None:
    """Run chapter 5: SQL over the events of chapter 2."""
    with report.working("running a query"):
        summary = summarize(store)
    report.summarized(summary)

    _verify(report, "the query counted every flight", summary.count == total)
    report.code(snippets.SQL)


def _window(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    """Run chapter 6: a stream processor with a window for each day."""
    flights = departed(rows)
    with report.working("a processor is reading the departures"):
        result = summarize_days(store, flights)
    report.windowed(result)

    expected = Counter(datetime.fromtimestamp(row.timestamp_ms / 1000, UTC).date() for row, _ in flights)
    counts = [(day.day, day.departures) for day in result.days]
    _verify(report, "each day has one result, and its count matches the file", counts == sorted(expected.items()))
    report.code(snippets.WINDOWS)


def _consume(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    """Run chapter 7: a Kafka client reads the events of chapter 2."""
    with report.working("a Kafka client is reading"):
        result = consume(store, len(rows))
    report.consumed(result)

    expected = [{"type": type(event).__name__, **vars(event)} for event in map(event_of, rows)]
    received = [json.loads(value) for value in result.values]
    _verify(report, "the client's records match the file", received == expected)
    report.code(snippets.CLIENT)


def _verify(report: Report, claim: str, is_true: bool) -> None:
    report.verdict(claim, is_good=is_true)
    if not is_true:
        raise DemoFailedError(f"this check failed: {claim}")


def _new_store_path(path: Path) -> Path:
    if path.exists():
        raise ConfigError(f"{path} exists, and the demo needs a new store; pass a different path")
    return path


@contextmanager
def _temporary_directory(*, keep: bool) -> Iterator[Path]:
    """Yield a temporary directory, which is deleted afterward unless it is to be kept or a check fails."""
    path = Path(tempfile.mkdtemp(prefix="kafkalite-demo-"))
    try:
        yield path
    except DemoFailedError as error:
        keep = True
        raise DemoFailedError(f"{error}; the files were kept in {path}") from error
    finally:
        if not keep:
            shutil.rmtree(path, ignore_errors=True)

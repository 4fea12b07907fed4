"""Run the demo's steps in order.

The demo always creates a new store, by default in a temporary directory that is deleted afterward. The store is closed
before the crash test, so that the killed writers have exclusive use of it.
"""

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from time import perf_counter
from typing import Any, Final

import kafkalite
from examples.flights import DemoFailedError, snippets
from examples.flights.crash import crash
from examples.flights.events import aircraft_of, event_of, events_topic, history, record
from examples.flights.flights import Flight, Flights, read_flights, sha256, weave
from examples.flights.groups import share
from examples.flights.ingest import ingest
from examples.flights.jobs import work
from examples.flights.readers import Reading, read_at_once
from examples.flights.replay import midnight_near_the_end, replay
from examples.flights.report import Report
from examples.flights.summary import summarize
from kafkalite.errors import ConfigError

TOPIC: Final = "flights"
CRASH_TOPIC: Final = "crash-proof"
STORE_NAME: Final = "flights.klite"


@dataclass(frozen=True, slots=True)
class Options:
    """Command line options. If `store` is None, a temporary store is used, and deleted unless `keep` is set."""

    data: Path | None = None
    limit: int | None = None
    store: Path | None = None
    keep: bool = False
    partitions: int = 8
    readers: int = 3
    kills: int = 3
    members: int = 4


def run(report: Report, options: Options) -> None:
    """Run the demo. Raises `DemoFailedError` if a check fails, and `KafkaliteError` for bad input."""
    started = perf_counter()
    flights = read_flights(options.data, limit=options.limit)
    if not flights.rows:
        raise ConfigError(f"{flights.name} holds no flights; pass a file with at least one row")
    with _workshop(keep=options.keep) as workshop:
        path = _new_store_path(options.store or workshop / STORE_NAME)
        report.opening(kafkalite.__version__, path, flights)
        with kafkalite.connect(path) as store:
            _record(report, store, flights.rows)
            _work(report, store, flights.rows)
            _summarize(report, store, len(flights.rows))
            topic = store.topic(TOPIC, partitions=options.partitions)
            _ingest(report, store, topic, flights, options)
            _read(report, topic, flights.rows, path, options.readers)
            _replay(report, topic, flights.rows)
            store.topic(CRASH_TOPIC, partitions=options.partitions)
        _crash(report, path, workshop, options.kills)
        _share(report, path, len(flights.rows), workshop, max(2, min(options.members, options.partitions)))
        report.closing(perf_counter() - started, path if options.store or options.keep else None)


def _record(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    aircraft = next(filter(None, map(aircraft_of, rows)), None)
    if aircraft is None:
        raise ConfigError("no flight has a tail number; pass a file with at least one")
    events = events_topic(store)
    with report.progress(len(rows)) as advance:
        result = record(events, rows, advance)
    found = history(events, aircraft)
    report.recorded(result, found)
    report.code(snippets.EVENTS)
    if [one.value for one in found.records] != [event_of(row) for row in rows if aircraft_of(row) == aircraft]:
        raise DemoFailedError(f"the events of {aircraft} do not match the file")
    if not found.is_conflict_detected:
        raise DemoFailedError("an append with an outdated offset was stored")


def _work(report: Report, store: kafkalite.Store, rows: Sequence[Flight]) -> None:
    with report.working("workers are sending notices"):
        result = work(store, rows)
    report.worked(result)
    report.code(snippets.JOBS)
    if result.lost:
        raise DemoFailedError(f"{result.lost} jobs have neither a notice nor a dead letter")


def _summarize(report: Report, store: kafkalite.Store, total: int) -> None:
    with report.working("running a query"):
        summary = summarize(store)
    report.summarized(summary)
    report.code(snippets.SQL)
    if summary.count != total:
        raise DemoFailedError(f"the query counted {summary.count} of {total} flights")


def _ingest(
    report: Report,
    store: kafkalite.Store,
    topic: kafkalite.Topic[Any, Any],
    flights: Flights,
    options: Options,
) -> None:
    with report.progress(len(flights.rows)) as advance:
        result = ingest(store, topic, flights.rows, advance)
    report.ingested(result, flights.size)
    source = [repr(str(options.data))] if options.data else []
    limit = [f"limit={options.limit}"] if options.limit else []
    report.code(snippets.INGEST, source=", ".join(source + limit), partitions=topic.partition_count)


def _read(report: Report, topic: kafkalite.Topic[Any, Any], rows: Sequence[Flight], path: Path, processes: int) -> None:
    with report.working(f"{processes} processes are reading"):
        readings = read_at_once(path, topic.name, processes)
        digest = _proved_digest(topic, rows, readings)
    report.read_at_once(readings, digest)
    report.code(snippets.READ)


def _proved_digest(topic: kafkalite.Topic[Any, Any], rows: Sequence[Flight], readings: list[Reading]) -> str:
    """Verify that every reader read exactly the file's contents, and return their SHA-256."""
    partitions = [[record.value for record in topic.read(partition)] for partition in range(topic.partition_count)]
    if {reading.digests for reading in readings} != {tuple(map(sha256, partitions))}:
        raise DemoFailedError(f"the processes did not read the same bytes: {readings}")
    try:
        return sha256(weave((row.line for row in rows), partitions))
    except ValueError as error:
        raise DemoFailedError(f"the records do not match the file: {error}") from None


def _replay(report: Report, topic: kafkalite.Topic[Any, Any], rows: Sequence[Flight]) -> None:
    start = midnight_near_the_end(rows)
    report.replayed(replay(topic, start))
    report.code(snippets.REPLAY, start=f"{start.year}, {start.month}, {start.day}")


def _crash(report: Report, path: Path, workshop: Path, kills: int) -> None:
    with report.working("killing writers"):
        result = crash(path, CRASH_TOPIC, workshop / "acknowledgements", kills=kills)
    report.crashed(result)
    report.code(snippets.CRASH)
    if not result.is_proved:
        raise DemoFailedError(f"the crash test failed: {result}")


def _share(report: Report, path: Path, total: int, workshop: Path, members: int) -> None:
    with report.working(f"{members} processes share the partitions, and one is killed"):
        result = share(path, TOPIC, total, workshop, members=members)
    report.shared(result)
    report.code(snippets.GROUP)
    if not result.is_proved:
        raise DemoFailedError(f"the group missed {result.missing} records and processed {result.repeats} twice")


def _new_store_path(path: Path) -> Path:
    if path.exists():
        raise ConfigError(f"{path} exists, and the demo needs a new store; pass a different path")
    return path


@contextmanager
def _workshop(*, keep: bool) -> Iterator[Path]:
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

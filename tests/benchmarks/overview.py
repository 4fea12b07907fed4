"""`python -m tests.benchmarks.overview` measures the README's table in one run, within five minutes.

It compares kafkalite with SQLite, Redis and huey, whose programs are in `overview_systems`. A round measures every row.
Within a row, the systems take turns in a random order. Each turn has new files and closes them, so no system's
background work runs in another's turn. Every turn checks its results.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import random
import re
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from importlib import util
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.benchmarks import report, task_applications
from tests.benchmarks.measuring import in_turns, seconds_of
from tests.benchmarks.overview_systems import (
    HUEY_TASKS,
    KAFKALITE_TASKS,
    Kafkalite,
    Record,
    Redis,
    Sqlite,
    Value,
    batches_of,
)
from tests.benchmarks.peers import BATCH_RECORDS, PATIENCE_S, Peer
from tests.benchmarks.queues import POLL_S, Huey

MARK: Final = "<!-- overview: `python -m tests.benchmarks.overview --markdown` writes what follows -->"
HOW_TO_READ: Final = "In parentheses: kafkalite's time divided by that system's. Above 1, kafkalite is slower."
QUICK_NOTE: Final = (
    "**This was a run with `--quick`, which only shows that the benchmark works. Its numbers mean nothing.**"
)
CUSTOMERS: Final = 10_000
PRODUCTS: Final = ("tea", "milk", "cake", "bread", "coffee", "honey")
PAUSE_S: Final = 0.005
"""The average pause before a live record or a round trip."""
APPLICATIONS: Final = {Kafkalite: KAFKALITE_TASKS, Huey: HUEY_TASKS}


class Sizes(NamedTuple):
    """How much a run measures. The counts are those of one turn."""

    rounds: int = 5
    calls: int = 1000
    backlog: int = 30_000
    indexed: int = 100_000
    latencies: int = 100
    warm_up: int = 100
    """The calls, live records or round trips that precede the measured ones."""
    writers: int = 16
    writing_s: float = 1.5


QUICK: Final = Sizes(
    rounds=1,
    calls=10,
    backlog=2 * BATCH_RECORDS,
    indexed=BATCH_RECORDS,
    latencies=3,
    warm_up=1,
    writers=2,
    writing_s=0.01,
)


# Records and checks


@cache
def orders(count: int) -> list[Record]:
    """Return orders of about 100 bytes as JSON, keyed by customer. All turns get the same ones."""
    generator = random.Random(0)
    records = []
    for number in range(count):
        customer = f"customer-{generator.randrange(CUSTOMERS)}"
        order = {
            "order": 1_000_000 + number,
            "customer": customer,
            "items": generator.choices(PRODUCTS, k=2),
            "cents": generator.randrange(100, 20_000),
            "currency": "USD",
        }
        records.append((customer, order))
    return records


def invoice_for(order: Value) -> Value:
    return {"order": order["order"], "cents": order["cents"], "tax_cents": order["cents"] // 5}


def check(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise RuntimeError(f"wrong {what}: expected {expected!r:.200}, but got {actual!r:.200}")


# Timing


def median_call(function: Callable[..., object], calls: Sequence[Sequence[object]], sizes: Sizes) -> float:
    """Call the function with each sequence of arguments, and return the median seconds after the warm-up."""
    seconds = [seconds_of(partial(function, *arguments)) for arguments in calls]
    return statistics.median(seconds[sizes.warm_up :])


def pause() -> None:
    """Sleep for a random time, so that the calls do not keep in step with a process that polls."""
    time.sleep(random.uniform(0.5, 1.5) * PAUSE_S)


# One turn of each row. These functions return seconds.


@contextlib.contextmanager
def opened(system: type[Peer], directory: Path, *, durable: bool = True) -> Iterator[Any]:
    with system.running(directory, durable=durable), system.opened(directory, durable=durable) as log:
        yield log


def append(system: type[Peer], directory: Path, sizes: Sizes, *, durable: bool) -> float:
    records = orders(sizes.warm_up + sizes.calls)
    with opened(system, directory, durable=durable) as log:
        seconds = median_call(log.append, records, sizes)
        check("orders", log.stored("orders"), records)
    return seconds


def append_many(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    columns_by_batch = [list(zip(*batch, strict=True)) for batch in batches_of(records)]
    with opened(system, directory) as log:
        seconds = sum(seconds_of(partial(log.append_many, keys, values)) for keys, values in columns_by_batch)
        check("orders", log.stored("orders"), records)
    return seconds / len(records)


def append_for_a_while(system: type[Peer], directory: Path, seconds: float, parent: Connection) -> None:
    """Append from the parent's signal on. Send it the time before the first call, and the time after each call."""
    (record,) = orders(1)
    with system.opened(directory, durable=True) as log:
        log.append(*record)
        parent.send(None)
        parent.recv()

        times = [time.monotonic()]
        while times[-1] < times[0] + seconds:
            log.append(*record)
            times.append(time.monotonic())

        parent.send(times)
        parent.recv()  # Closing now would disturb the writers that have not finished.


def run_writers(system: type[Peer], directory: Path, sizes: Sizes) -> list[list[float]]:
    """Let several processes append at the same time, and return the times that each has sent."""
    context = multiprocessing.get_context("spawn")
    with opened(system, directory) as log, contextlib.ExitStack() as stack:
        pipes = []
        for _ in range(sizes.writers):
            pipe, writers_end = context.Pipe()
            pipes.append(stack.enter_context(pipe))
            writer = context.Process(target=append_for_a_while, args=(system, directory, sizes.writing_s, writers_end))
            with writers_end:
                writer.start()
            stack.callback(writer.join)
            stack.callback(writer.kill)

        for pipe in pipes:
            wait_for_message(pipe)
        for pipe in pipes:
            pipe.send(None)
        times_by_writer = [wait_for_message(pipe) for pipe in pipes]

        check("number of orders", len(log.stored("orders")), sum(map(len, times_by_writer)))
    return times_by_writer


def concurrent_append(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    times_by_writer = run_writers(system, directory, sizes)
    start = min(times[0] for times in times_by_writer)
    end = max(times[-1] for times in times_by_writer)
    call_count = sum(len(times) - 1 for times in times_by_writer)
    return (end - start) / call_count


def longest_concurrent_append(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    times_by_writer = run_writers(system, directory, sizes)
    return max(after - before for times in times_by_writer for before, after in itertools.pairwise(times))


def send(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    with opened(system, directory) as log:
        seconds = seconds_of(partial(log.send_all, records))
        check("orders", log.stored("orders"), records)
    return seconds / len(records)


def consume(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    keys: list[str] = []
    numbers: list[int] = []

    def handle(key: str, order: Value) -> None:
        keys.append(key)
        numbers.append(order["order"])

    with opened(system, directory) as log:
        log.send_all(records)

        start = time.perf_counter()
        batch_count = log.consume(handle)
        seconds = time.perf_counter() - start

        check("number of uncommitted orders", log.uncommitted(), 0)
    check("number of batches", batch_count, len(records) // BATCH_RECORDS)
    check("keys", keys, [key for key, _ in records])
    check("orders", numbers, [order["order"] for _, order in records])
    return seconds / len(records)


def receive_live_records(system: type[Peer], directory: Path, count: int, parent: Connection) -> None:
    """Tell the parent when the first record has arrived. At the end, send it each record with its arrival time."""
    arrivals = []
    with system.opened(directory, durable=True) as log, contextlib.closing(log.follow()) as records:
        for record in itertools.islice(records, count):
            arrivals.append((time.monotonic(), record))
            if len(arrivals) == 1:
                parent.send(None)
    parent.send(arrivals)


def wait_for_message(child: Connection) -> Any:
    if not child.poll(PATIENCE_S):
        raise RuntimeError(f"a child process sent no message within {PATIENCE_S} s")
    return child.recv()


def live_record(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.warm_up + sizes.latencies)
    # A forked consumer would inherit the writer's SQLite connection.
    context = multiprocessing.get_context("spawn")
    receiving_end, sending_end = context.Pipe(duplex=False)
    consumer = context.Process(target=receive_live_records, args=(system, directory, len(records), sending_end))

    with opened(system, directory) as log, receiving_end:
        with sending_end:
            consumer.start()
        try:
            starts = []
            for key, order in records:
                pause()
                starts.append(time.monotonic())
                log.append(key, order)
                if len(starts) == 1:
                    wait_for_message(receiving_end)
            arrivals = wait_for_message(receiving_end)
        finally:
            consumer.kill()
            consumer.join()

    check("orders", [record for _, record in arrivals], records)
    seconds = [arrival - start for start, (arrival, _) in zip(starts, arrivals, strict=True)]
    return statistics.median(seconds[sizes.warm_up :])


def pipeline_stage(system: type[Peer], directory: Path, sizes: Sizes, *, in_bulk: bool = False) -> float:
    records = orders(sizes.backlog)
    with opened(system, directory) as log:
        log.send_all(records)
        run_stage = log.run_bulk_stage if in_bulk else log.run_stage

        start = time.perf_counter()
        batch_count = run_stage(invoice_for)
        seconds = time.perf_counter() - start

        check("invoices", log.stored("invoices"), [(key, invoice_for(order)) for key, order in records])
        check("number of uncommitted orders", log.uncommitted(), 0)
    check("number of batches", batch_count, len(records) // BATCH_RECORDS)
    return seconds / len(records)


def look_up(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.indexed)
    latest = dict(records)
    keys = random.Random(0).choices(list(latest), k=sizes.warm_up + sizes.calls)

    with opened(system, directory) as log:
        log.store_for_lookups(records)
        seconds = median_call(log.latest, [(key,) for key in keys], sizes)
        check("latest orders", [log.latest(key) for key in keys], [latest[key] for key in keys])
    return seconds


def enqueue(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    calls = [(order,) for _, order in orders(sizes.warm_up + sizes.calls)]
    with task_applications.loaded(APPLICATIONS[system], directory) as app:
        app["warm_up"]()
        seconds = median_call(app["enqueue"], calls, sizes)
        check("number of waiting tasks", app["count_waiting"](), len(calls))
    return seconds


def round_trip(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    application = APPLICATIONS[system]
    seconds = []
    with task_applications.loaded(application, directory) as app:
        app["warm_up"]()
        with task_applications.workers(application, directory):
            for _, order in orders(sizes.warm_up + sizes.latencies):
                pause()
                start = time.perf_counter()
                result = app["get_result"](app["enqueue"](order), PATIENCE_S)
                seconds.append(time.perf_counter() - start)
                check("result", result, len(order["items"]))
    return statistics.median(seconds[sizes.warm_up :])


# The table


class Row(NamedTuple):
    name: str
    systems: tuple[type[Peer], ...]
    measure: Callable[[type[Peer], Path, Sizes], float]


LOGS: Final = (Kafkalite, Sqlite, Redis)
TASK_QUEUES: Final = (Kafkalite, Huey)
PEERS: Final = (Sqlite, Redis, Huey)
SYSTEMS: Final = (Kafkalite, *PEERS)
ROWS: Final = (
    Row("Append one record, flushed", LOGS, partial(append, durable=True)),
    Row("Append one record, unflushed", LOGS, partial(append, durable=False)),
    Row(f"Append from {Sizes().writers} processes, per record", LOGS, concurrent_append),
    Row(f"Append from {Sizes().writers} processes, the longest call", LOGS, longest_concurrent_append),
    Row(f"append_many of {BATCH_RECORDS:,}, per record", (Kafkalite, Sqlite), append_many),
    Row("Send through a producer, per record", LOGS, send),
    Row("Consume a backlog in a group, per record", LOGS, consume),
    Row("Deliver a live record to another process", LOGS, live_record),
    Row("Run an exactly-once pipeline stage, per record", LOGS, pipeline_stage),
    Row("Run that stage with send_many, per record", LOGS, partial(pipeline_stage, in_bulk=True)),
    Row(f"Look up a key among {Sizes().indexed:,} records", LOGS, look_up),
    Row("Enqueue a task", TASK_QUEUES, enqueue),
    Row(f"Run a task and get its result (huey polls every {POLL_S * 1000:g} ms)", TASK_QUEUES, round_trip),
)


@dataclass
class Outcome:
    """The seconds of each round, by row and system."""

    sizes: Sizes
    conditions: report.Conditions
    samples: dict[tuple[Row, type[Peer]], list[float]] = field(default_factory=dict)

    def cell(self, row: Row, system: type[Peer]) -> str:
        if (row, system) not in self.samples:
            return report.NOTHING

        seconds = statistics.median(self.samples[row, system])
        duration = f"{report.number(seconds * 1e6)} µs"
        if system is Kafkalite:
            return duration

        own_seconds = statistics.median(self.samples[row, Kafkalite])
        return f"{duration} ({report.number(own_seconds / seconds)})"

    def table(self) -> list[list[str]]:
        headings = [report.HEADING, *(system.name for system in SYSTEMS)]
        lines = [[row.name, *(self.cell(row, system) for system in SYSTEMS)] for row in ROWS]
        return [headings, *lines]

    def notes(self) -> Iterator[str]:
        if self.sizes == QUICK:
            yield QUICK_NOTE

        yield HOW_TO_READ

        redis_client = " through redis-py with hiredis" if util.find_spec("hiredis") else " through redis-py alone"
        versions = []
        for peer in PEERS:
            if peer.missing():
                yield f"Not measured: {peer.name} ({peer.missing()})."
            else:
                client = redis_client if peer is Redis else ""
                versions.append(f"{peer.name.split()[0]} {peer.version()}{client}")

        yield f"{self.conditions.describe(versions)} Medians; rounds: {self.sizes.rounds}."


def measure(sizes: Sizes, directory: Path, rows: Sequence[Row]) -> Outcome:
    outcome = Outcome(sizes, report.Conditions(directory))
    for number, row in itertools.product(range(sizes.rounds), rows):
        sys.stderr.write(f"round {number + 1} of {sizes.rounds}: {row.name} ...\n")
        systems = [system for system in row.systems if not system.missing()]
        for system, seconds in in_turns(row.measure)(systems, directory, sizes).items():
            outcome.samples.setdefault((row, system), []).append(seconds)
    return outcome


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.overview", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one very short round: shows that it works")
    parser.add_argument("--rounds", type=int, default=Sizes().rounds, metavar="N", help="default: %(default)s")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the rows whose name matches")
    parser.add_argument("--markdown", type=Path, metavar="PAGE", help="write the table into this page")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    sizes = QUICK if options.quick else Sizes(rounds=options.rounds)
    rows = [row for row in ROWS if re.search(options.only, row.name)]
    outcome = measure(sizes, options.directory.resolve(), rows)

    report.show(outcome)
    if options.markdown:
        report.renew(options.markdown, outcome, MARK)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

"""`python -m tests.benchmarks.overview` measures the README's table in one run, in about a minute for each round.

It compares kafkalite with SQLite, Redis, Apache Kafka and huey, whose programs are in `overview_systems` and
`overview_kafka`. Those without a server are also measured with an emulated flush delay of 1 ms. A round measures every
row. Within a row, the systems take turns in a random order. Each turn has new files and closes them, so apart from the
idle broker, no system runs in another's turn. Every turn checks its results.
"""

import argparse
import contextlib
import itertools
import math
import multiprocessing
import os
import random
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from importlib import util
from multiprocessing.connection import Connection
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.benchmarks import flush_delay, overview_kafka, report, summary, task_applications
from tests.benchmarks.measuring import PROJECT, in_turns, seconds_of
from tests.benchmarks.overview_kafka import FlushedKafka, Kafka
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

MARK: Final = summary.PAGE_MARK
HOW_TO_READ: Final = "In parentheses: kafkalite's time divided by that system's. Above 1, kafkalite is slower."
QUICK_NOTE: Final = (
    "**This was a run with `--quick`, which only shows that the benchmark works. Its numbers mean nothing.**"
)
EMULATION_NOTE: Final = (
    "The flush delay is emulated: each flush is followed by a sleep. A ratio uses kafkalite's time with the same delay."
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
    """The calls that precede the measured ones."""
    latency_warm_up: int = 20
    """The live records or round trips that precede the measured ones."""
    broker_warm_up: int = 2
    """How often the broker serves an append, a consumer and a stage of these sizes, before the first round."""
    writers: int = 16
    writing_s: float = 1.0
    partitions: int = 1


QUICK: Final = Sizes(
    rounds=1,
    calls=10,
    backlog=2 * BATCH_RECORDS,
    indexed=BATCH_RECORDS,
    latencies=3,
    warm_up=1,
    latency_warm_up=1,
    broker_warm_up=0,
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


def check_records(
    what: str, actual: Sequence[tuple[str, Any]], expected: Sequence[tuple[str, Any]], sizes: Sizes
) -> None:
    """Compare keys with their values. With several partitions, only the records of each key have an order."""
    if sizes.partitions > 1:
        actual = sorted(actual, key=itemgetter(0))
        expected = sorted(expected, key=itemgetter(0))
    check(what, actual, expected)


def check_batch_count(batch_count: int, sizes: Sizes) -> None:
    """No system may commit less often than the others. With several partitions, a batch need not be full."""
    full_batches = sizes.backlog // BATCH_RECORDS
    if sizes.partitions == 1 or batch_count < full_batches:
        check("number of batches", batch_count, full_batches)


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
def opened(system: type[Peer], directory: Path, sizes: Sizes, *, durable: bool = True) -> Iterator[Any]:
    with (
        system.running(directory, durable=durable),
        system.opened(directory, durable=durable, partitions=sizes.partitions) as log,
    ):
        yield log


def append(system: type[Peer], directory: Path, sizes: Sizes, *, durable: bool) -> float:
    records = orders(sizes.warm_up + sizes.calls)
    with opened(system, directory, sizes, durable=durable) as log:
        seconds = median_call(log.append, records, sizes)
        check_records("orders", log.stored("orders"), records, sizes)
    return seconds


def append_many(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    columns_by_batch = [list(zip(*batch, strict=True)) for batch in batches_of(records)]
    with opened(system, directory, sizes) as log:
        seconds = sum(seconds_of(partial(log.append_many, keys, values)) for keys, values in columns_by_batch)
        check_records("orders", log.stored("orders"), records, sizes)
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
    with opened(system, directory, sizes) as log, contextlib.ExitStack() as stack:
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


class Contention(NamedTuple):
    """Two rows come from one run of the writers, because starting them is expensive."""

    per_record_s: float
    longest_call_s: float


def concurrent_append(system: type[Peer], directory: Path, sizes: Sizes) -> Contention:
    times_by_writer = run_writers(system, directory, sizes)
    start = min(times[0] for times in times_by_writer)
    end = max(times[-1] for times in times_by_writer)
    calls_s = [after - before for times in times_by_writer for before, after in itertools.pairwise(times)]
    return Contention((end - start) / len(calls_s), max(calls_s))


def send(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    with opened(system, directory, sizes) as log:
        seconds = seconds_of(partial(log.send_all, records))
        check_records("orders", log.stored("orders"), records, sizes)
    return seconds / len(records)


def consume(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.backlog)
    keys: list[str] = []
    numbers: list[int] = []

    def handle(key: str, order: Value) -> None:
        keys.append(key)
        numbers.append(order["order"])

    with opened(system, directory, sizes) as log:
        log.send_all(records)

        start = time.perf_counter()
        batch_count = log.consume(handle)
        seconds = time.perf_counter() - start - log.untimed_s

        check("number of uncommitted orders", log.uncommitted(), 0)
    check_batch_count(batch_count, sizes)
    handled = list(zip(keys, numbers, strict=True))
    check_records("orders", handled, [(key, order["order"]) for key, order in records], sizes)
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
    records = orders(sizes.latency_warm_up + sizes.latencies)
    # A forked consumer would inherit the writer's SQLite connection.
    context = multiprocessing.get_context("spawn")
    receiving_end, sending_end = context.Pipe(duplex=False)
    consumer = context.Process(target=receive_live_records, args=(system, directory, len(records), sending_end))

    with opened(system, directory, sizes) as log, receiving_end:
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

    check_records("orders", [record for _, record in arrivals], records, sizes)
    arrival_by_number = {order["order"]: arrival for arrival, (_, order) in arrivals}
    seconds = [arrival_by_number[order["order"]] - start for start, (_, order) in zip(starts, records, strict=True)]
    return statistics.median(seconds[sizes.latency_warm_up :])


def pipeline_stage(system: type[Peer], directory: Path, sizes: Sizes, *, in_bulk: bool = False) -> float:
    records = orders(sizes.backlog)
    with opened(system, directory, sizes) as log:
        log.send_all(records)
        run_stage = log.run_bulk_stage if in_bulk else log.run_stage

        start = time.perf_counter()
        batch_count = run_stage(invoice_for)
        seconds = time.perf_counter() - start - log.untimed_s

        invoices = [(key, invoice_for(order)) for key, order in records]
        check_records("invoices", log.stored("invoices"), invoices, sizes)
        check("number of uncommitted orders", log.uncommitted(), 0)
    check_batch_count(batch_count, sizes)
    return seconds / len(records)


def look_up(system: type[Peer], directory: Path, sizes: Sizes) -> float:
    records = orders(sizes.indexed)
    latest = dict(records)
    keys = random.Random(0).choices(list(latest), k=sizes.warm_up + sizes.calls)

    with opened(system, directory, sizes) as log:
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
            for _, order in orders(sizes.latency_warm_up + sizes.latencies):
                pause()
                start = time.perf_counter()
                result = app["get_result"](app["enqueue"](order), PATIENCE_S)
                seconds.append(time.perf_counter() - start)
                check("result", result, len(order["items"]))
    return statistics.median(seconds[sizes.latency_warm_up :])


# The table


class Row(NamedTuple):
    name: str
    systems: tuple[type[Peer], ...]
    measure: Callable[[type[Peer], Path, Sizes], Any]
    seconds: Callable[[Any], float] = float
    """Takes the row's time from the result of `measure`. Rows with the same `measure` share its turns."""
    flushes: bool = True


LOGS: Final = (Kafkalite, Sqlite, Redis)
KAFKAS: Final = (FlushedKafka, Kafka)
STREAMS: Final = (*LOGS, *KAFKAS)
TASK_QUEUES: Final = (Kafkalite, Huey)
SYSTEMS: Final = (*STREAMS, Huey)
WRITERS: Final = f"Append from {Sizes().writers} processes"
ROWS: Final = (
    Row("Append one record, flushed", STREAMS, partial(append, durable=True)),
    Row("Append one record, unflushed", (*LOGS, Kafka), partial(append, durable=False), flushes=False),
    Row(f"{WRITERS}, per record", LOGS, concurrent_append, attrgetter("per_record_s")),
    Row(f"{WRITERS}, the longest call", LOGS, concurrent_append, attrgetter("longest_call_s")),
    Row(f"append_many of {BATCH_RECORDS:,}, per record", (Kafkalite, Sqlite), append_many),
    Row("Send through a producer, per record", STREAMS, send),
    Row("Consume a backlog in a group, per record", STREAMS, consume),
    Row("Deliver a live record to another process", STREAMS, live_record),
    Row("Run an exactly-once pipeline stage, per record", STREAMS, pipeline_stage),
    Row("Run that stage with send_many, per record", LOGS, partial(pipeline_stage, in_bulk=True)),
    Row(f"Look up a key among {Sizes().indexed:,} records", LOGS, look_up, flushes=False),
    Row("Enqueue a task", TASK_QUEUES, enqueue),
    Row(f"Run a task and get its result (huey polls every {POLL_S * 1000:g} ms)", TASK_QUEUES, round_trip),
)


class Disk(NamedTuple):
    """A section of the table: the rows and systems that are measured with one flush delay."""

    delay_ms: float = 0
    rows: tuple[Row, ...] = ROWS
    systems: tuple[type[Peer], ...] = SYSTEMS


REAL_DISK: Final = Disk()
SLOW_DISK: Final = Disk(summary.DELAY_MS, tuple(row for row in ROWS if row.flushes), (Kafkalite, Sqlite, Huey))


@dataclass
class Outcome:
    """The seconds of each round, by flush delay, row and system."""

    sizes: Sizes
    conditions: report.Conditions
    disks: Sequence[Disk] = (REAL_DISK,)
    samples: dict[tuple[float, Row, type[Peer]], list[float]] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)
    """The reason for everything that is not measured, by its name."""

    def cell(self, delay_ms: float, row: Row, system: type[Peer]) -> str:
        if (delay_ms, row, system) not in self.samples:
            return report.NOTHING

        seconds = statistics.median(self.samples[delay_ms, row, system])
        duration = f"{report.number(seconds * 1e6)} µs"
        if system is Kafkalite:
            return duration

        own_seconds = statistics.median(self.samples[delay_ms, row, Kafkalite])
        return f"{duration} ({report.number(own_seconds / seconds)})"

    def table(self) -> list[list[str]]:
        lines = [[report.HEADING, *(system.name for system in SYSTEMS)]]
        for disk in self.disks:
            if disk.delay_ms:
                lines.append([summary.delay_heading(disk.delay_ms), *[""] * len(SYSTEMS)])
            lines += [[row.name, *(self.cell(disk.delay_ms, row, system) for system in SYSTEMS)] for row in disk.rows]
        return lines

    def notes(self) -> Iterator[str]:
        if self.sizes.calls == QUICK.calls:
            yield QUICK_NOTE

        yield HOW_TO_READ
        if any(disk.delay_ms for disk in self.disks):
            yield EMULATION_NOTE
        if self.sizes.partitions > 1:
            yield f"The topics of kafkalite and Kafka have {self.sizes.partitions} partitions."
        for name, reason in self.missing.items():
            yield f"Not measured: {name} ({reason})."

        redis_client = " through redis-py with hiredis" if util.find_spec("hiredis") else " through redis-py alone"
        measured = {system for _, _, system in self.samples}
        versions = {}
        for peer in SYSTEMS[1:]:
            if peer in measured:
                product = re.split("[ ,]", peer.name)[0]
                client = redis_client if peer is Redis else ""
                versions[product] = f"{product} {peer.version()}{client}"

        yield f"{self.conditions.describe(list(versions.values()))} Medians; rounds: {self.sizes.rounds}."


def warm_up_broker(directory: Path, sizes: Sizes) -> None:
    sys.stderr.write("warming up Kafka ...\n")
    for _ in range(sizes.broker_warm_up):
        for work in partial(append, durable=True), consume, pipeline_stage:
            in_turns(work)(KAFKAS, directory, sizes)


def measure_round(outcome: Outcome, disk: Disk, directory: Path) -> None:
    results_by_measure = {}
    for row in disk.rows:
        if row.measure not in results_by_measure:
            sys.stderr.write(f"  {row.name} ...\n")
            systems = [
                system for system in row.systems if system in disk.systems and system.name not in outcome.missing
            ]
            with flush_delay.delayed(disk.delay_ms):
                results_by_measure[row.measure] = in_turns(row.measure)(systems, directory, outcome.sizes)

        for system, result in results_by_measure[row.measure].items():
            outcome.samples.setdefault((disk.delay_ms, row, system), []).append(row.seconds(result))


def measure(sizes: Sizes, directory: Path, disks: Sequence[Disk]) -> Outcome:
    outcome = Outcome(sizes, report.Conditions(directory), disks)
    outcome.missing = {system.name: reason for system in SYSTEMS if (reason := system.missing())}
    needs_broker = any(Kafka in row.systems for disk in disks for row in disk.rows)

    # A process's first consumer is slow, which would leave the median with one good round less.
    in_turns(consume)([Kafkalite], directory, QUICK)

    with contextlib.ExitStack() as stack:
        if needs_broker and not Kafka.missing():
            try:
                stack.enter_context(overview_kafka.broker(directory))
            except overview_kafka.MissingJarsError as error:
                outcome.missing |= {system.name: str(error) for system in KAFKAS}
            else:
                warm_up_broker(directory, sizes)

        for number, disk in itertools.product(range(sizes.rounds), disks):
            sys.stderr.write(f"round {number + 1} of {sizes.rounds}, flush delay {disk.delay_ms:g} ms\n")
            measure_round(outcome, disk, directory)
    return outcome


# The command


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.overview", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="one very short round: shows that it works")
    parser.add_argument("--rounds", type=int, default=Sizes().rounds, metavar="N", help="default: %(default)s")
    parser.add_argument("--only", default="", metavar="REGEX", help="measure only the rows whose name matches")
    parser.add_argument(
        "--flush-delay",
        type=float,
        metavar="MS",
        help="measure all systems on one emulated disk, whose flushes take this much longer; 0 is the disk as it is",
    )
    parser.add_argument(
        "--partitions", type=int, default=1, metavar="N", help="of kafkalite's and Kafka's topics; default: %(default)s"
    )
    parser.add_argument(
        "--markdown",
        type=Path,
        metavar="PAGE",
        help="write the table into this page; README.md also renews docs/benchmarks.md and its chart",
    )
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    if options.rounds < 1 or options.partitions < 1:
        parser.error("--rounds and --partitions must be at least 1")
    if options.flush_delay and not 0 < options.flush_delay < math.inf:
        parser.error(f"--flush-delay must be 0 or more milliseconds, not {options.flush_delay}")
    if options.flush_delay and flush_delay.missing():
        parser.error(f"cannot delay flushes: {flush_delay.missing()}")

    is_standard = options.flush_delay is None and options.partitions == 1 and not options.only
    if is_readme(options.markdown) and not is_standard:
        parser.error("the README shows the standard run: omit --flush-delay, --partitions and --only")
    return options


def is_readme(page: Path | None) -> bool:
    return page is not None and summary.MARK in page.read_text("utf-8")


def choose_disks(options: argparse.Namespace) -> list[Disk]:
    if options.flush_delay is not None:
        disks = [Disk(options.flush_delay)]
    elif flush_delay.missing():
        disks = [REAL_DISK]
    else:
        disks = [REAL_DISK, SLOW_DISK]
    return [disk._replace(rows=tuple(row for row in disk.rows if re.search(options.only, row.name))) for disk in disks]


def run_with_delay_library(arguments: Sequence[str]) -> int:
    """Run the command again, because a library can be preloaded only when a process starts."""
    with flush_delay.environment() as environment:
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, [str(PROJECT), environment.get("PYTHONPATH")]))
        with subprocess.Popen([sys.executable, "-m", "tests.benchmarks.overview", *arguments], env=environment) as run:
            return run.wait()


def write(page: Path, outcome: Outcome) -> None:
    if not is_readme(page):
        report.renew(page, outcome, MARK)
        return

    full_page = page.parent / summary.PAGE.relative_to(PROJECT)
    report.renew(full_page, outcome, MARK)
    summary.main(full_page, page.parent / summary.CHART.relative_to(PROJECT), page)


def main(arguments: Sequence[str] | None = None) -> int:
    if arguments is None:
        arguments = sys.argv[1:]
    options = parse(arguments)
    disks = choose_disks(options)
    if any(disk.delay_ms for disk in disks) and not flush_delay.is_loaded():
        return run_with_delay_library(arguments)

    sizes = QUICK if options.quick else Sizes(rounds=options.rounds)
    outcome = measure(sizes._replace(partitions=options.partitions), options.directory.resolve(), disks)
    if options.flush_delay is None and (reason := flush_delay.missing()):
        outcome.missing["a flush delay"] = reason

    report.show(outcome)
    if options.markdown:
        write(options.markdown, outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

"""The experiments. In every round, each one measures all peers for its rows of the table.

A single measurement is unreliable on a shared machine, so the peers take turns in a random order, in several rounds.
The speed of a shared disk changes within milliseconds, so peers that wait for the disk take turns at every step.
"""

import contextlib
import gc
import multiprocessing
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.benchmarks.peers import BATCH_RECORDS, Kafkalite, Lmdb, Machine, Peer, PersistQueue, Redis, Sqlite

VALUES = [os.urandom(100) for _ in range(BATCH_RECORDS)]
VALUE = VALUES[0]
WARM_UP_STEPS = 3
PROCESSES = 4
ANSWER_S = 120
STORED_RECORDS = 100
"""In the store that is opened again: a few, since persist-queue flushes each."""
PROJECT = Path(__file__).parents[2]


@dataclass(frozen=True, slots=True)
class Effort:
    """How long everything may take."""

    rounds: int = 5
    seconds: float = 0.3
    batches: int = 100
    singles: int = 10_000
    steps: int = 500
    """Most steps of an experiment that takes them one by one; the jobs of a queue."""


QUICK = Effort(rounds=1, seconds=0.01, batches=1, singles=10, steps=5)
"""Shows that everything works; its figures mean nothing."""


@dataclass(frozen=True, slots=True)
class Row:
    """One line of the table; of a cost, less is better."""

    name: str
    unit: str
    is_cost: bool = True


@dataclass(frozen=True, slots=True)
class Experiment:
    """`measure` runs one round below the given directory, or the temporary one, and returns a figure for each row."""

    name: str
    rows: tuple[Row, ...]
    peers: tuple[type[Peer], ...]
    measure: Callable[[Sequence[type[Peer]], Path | None, Effort], Mapping[type[Peer], Sequence[float]]]
    is_exact: bool = False
    """Every round would find the same: one is enough."""


def in_turns(measure: Callable[[type[Peer], Path, Any], object]) -> Any:
    """An experiment that measures one peer after the other. It passes its `effort` on to `measure`."""

    def measure_all(peers: Sequence[type[Peer]], directory: Path | None, effort: object) -> Mapping[type[Peer], Any]:
        figures = {}
        for peer in random.sample(peers, len(peers)):
            with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=directory) as place:
                gc.collect()
                figures[peer] = measure(peer, Path(place), effort)
        return figures

    return measure_all


def step_by_step(
    peers: Sequence[type[Peer]],
    directory: Path | None,
    effort: Effort,
    prepare: Callable[[Any, contextlib.ExitStack], Callable[[], object]],
) -> Mapping[type[Peer], list[float]]:
    """Seconds of single durable steps, which the peers take in turns; `prepare` returns what a step calls."""
    taken: dict[type[Peer], list[float]] = {peer: [] for peer in peers}
    with contextlib.ExitStack() as stack:
        steps = {}
        for peer in peers:
            place = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=directory)))
            stack.enter_context(peer.running(place, durable=True))
            steps[peer] = prepare(stack.enter_context(peer.opened(place, durable=True)), stack)
        end = time.perf_counter() + effort.seconds * len(peers)
        for number in range(effort.steps):
            if number and time.perf_counter() > end:
                break
            for peer in random.sample(peers, len(peers)):
                taken[peer].append(seconds_of(steps[peer]))
    return taken


def latencies(step: Callable[[], object], seconds: float) -> list[float]:
    """Seconds of each call; only the last one ends after `seconds` are over."""
    now = time.perf_counter
    taken: list[float] = []
    begin = now()
    end = begin + seconds
    while not taken or begin < end:
        step()
        done = now()
        taken.append(done - begin)
        begin = done
    return taken


def seconds_of(step: Callable[[], object]) -> float:
    begin = time.perf_counter()
    step()
    return time.perf_counter() - begin


def percentile(values: Sequence[float], share: float) -> float:
    """The value that `share` (0 to 1) of the values do not exceed."""
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]


def warm_up(log: Any) -> None:
    """Opens what is opened late."""
    for _ in range(WARM_UP_STEPS):
        log.append(VALUE)


def expect(count: int, found: int) -> None:
    if found != count:
        raise ValueError(f"found {found} records of {count}: a figure for a wrong answer is worth nothing")


def append_durably(peers: Sequence[type[Peer]], directory: Path | None, effort: Effort) -> Mapping[type[Peer], Any]:
    def prepare(log: Any, _stack: contextlib.ExitStack) -> Callable[[], object]:
        warm_up(log)
        return lambda: log.append(VALUE)

    taken = step_by_step(peers, directory, effort, prepare)
    return {
        peer: (statistics.median(timings) * 1e6, percentile(timings, 0.99) * 1e6) for peer, timings in taken.items()
    }


def append_without_flush(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    with peer.running(directory, durable=False), peer.opened(directory, durable=False) as log:
        warm_up(log)
        return (statistics.median(latencies(lambda: log.append(VALUE), effort.seconds)) * 1e6,)


def append_in_bulk(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    with peer.running(directory, durable=False), peer.opened(directory, durable=False) as log:
        warm_up(log)
        taken = latencies(lambda: log.append_many(VALUES), effort.seconds)
        return (len(taken) * BATCH_RECORDS / sum(taken) / 1e6,)


def read(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    count = effort.batches * BATCH_RECORDS
    with peer.running(directory, durable=False), peer.opened(directory, durable=False) as log:
        for _ in range(effort.batches):
            log.fill(VALUES)

        def by_record() -> None:
            expect(count, sum(1 for _ in log.records()))

        def by_batch() -> None:
            expect(count, sum(map(len, log.batches())))

        by_batch()  # the first pass maps the file
        return tuple(
            count / statistics.median(latencies(read_once, effort.seconds)) / 1e6 for read_once in (by_record, by_batch)
        )


def append_from_processes(
    peer: type[Peer], directory: Path, effort: Effort, processes: int = PROCESSES
) -> Sequence[float]:
    """The sum of the processes' rates in one common window."""
    context = multiprocessing.get_context("fork")
    answers: Any = context.Queue()
    barrier = context.Barrier(processes)

    def work() -> None:
        with peer.opened(directory, durable=True) as log:
            # Before the barrier, so that all are ready when the window begins.
            warm_up(log)
            barrier.wait(ANSWER_S)
            answers.put(1 / statistics.fmean(latencies(lambda: log.append(VALUE), effort.seconds)))

    with peer.running(directory, durable=True):
        with peer.opened(directory, durable=True):
            pass
        children = [context.Process(target=work) for _ in range(processes)]
        for child in children:
            child.start()
        try:
            return (sum(answers.get(timeout=ANSWER_S) for _ in children),)
        finally:
            for child in children:
                child.join(ANSWER_S)


def finish_each_job(peers: Sequence[type[Peer]], directory: Path | None, effort: Effort) -> Mapping[type[Peer], Any]:
    def prepare(log: Any, stack: contextlib.ExitStack) -> Callable[[], object]:
        log.append_many(VALUES[: effort.steps])
        jobs = stack.enter_context(contextlib.closing(log.each_job()))
        return lambda: next(jobs)

    taken = step_by_step(peers, directory, effort, prepare)
    return {peer: (statistics.median(timings) * 1e6,) for peer, timings in taken.items()}


def finish_all_jobs(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    with peer.running(directory, durable=True), peer.opened(directory, durable=True) as log:
        log.append_many(VALUES[: effort.steps])
        return (effort.steps / seconds_of(lambda: expect(effort.steps, log.all_jobs())),)


def start_up(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    """An import in a new interpreter, and an existing store opened up to its first record."""
    # Compiled modules are kept, as those of an installed package are.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    code = f"import time; begin = time.perf_counter(); import {peer.module}; print(time.perf_counter() - begin)"
    command = [sys.executable, "-c", code]
    imported = subprocess.run(command, cwd=PROJECT, env=environment, check=True, capture_output=True)
    with peer.opened(directory, durable=True) as log:
        log.append_many(VALUES[:STORED_RECORDS])

    def open_and_read() -> None:
        with peer.opened(directory, durable=True) as log:
            next(iter(log.records()))

    return float(imported.stdout) * 1e3, statistics.median(latencies(open_and_read, effort.seconds)) * 1e3


def disk_space(peer: type[Peer], directory: Path, effort: Effort) -> Sequence[float]:
    """Blocks that the files take after closing, for each record: appended one by one, and in batches."""

    def taken(name: str, count: int, fill: Callable[[Any], None]) -> float:
        place = directory / f"{directory.name}-{name}"
        place.mkdir()
        with peer.running(place, durable=False):
            with peer.opened(place, durable=False) as log:
                fill(log)
            return sum(path.stat().st_blocks for path in place.rglob("*") if path.is_file()) * 512 / count

    def one_by_one(log: Any) -> None:
        for number in range(effort.singles):
            log.append(VALUES[number % BATCH_RECORDS])

    def in_batches(log: Any) -> None:
        for _ in range(effort.batches):
            log.append_many(VALUES)

    return (
        taken("single", effort.singles, one_by_one),
        taken("batches", effort.batches * BATCH_RECORDS, in_batches),
    )


LOGS = (Kafkalite, Sqlite, Lmdb, Redis, Machine)
QUEUES = (Kafkalite, PersistQueue, Redis)
EXPERIMENTS = (
    Experiment(
        "durable",
        (Row("append one record, flushed: median", "µs"), Row("… p99", "µs")),
        (Kafkalite, Sqlite, Lmdb, PersistQueue, Redis, Machine),
        append_durably,
    ),
    Experiment("quick", (Row("append one record, unflushed", "µs"),), LOGS, in_turns(append_without_flush)),
    Experiment(
        "processes",
        (Row(f"{PROCESSES} processes append single records, flushed", "records/s", is_cost=False),),
        LOGS,
        in_turns(append_from_processes),
    ),
    Experiment("jobs", (Row("acquire and acknowledge one job, flushed", "µs"),), QUEUES, finish_each_job),
    Experiment(
        "bulk",
        (Row("append batches of 1,000, unflushed", "M records/s", is_cost=False),),
        LOGS,
        in_turns(append_in_bulk),
    ),
    Experiment(
        "read",
        (Row("read as records", "M records/s", is_cost=False), Row("read as batches", "M records/s", is_cost=False)),
        LOGS,
        in_turns(read),
    ),
    Experiment("loop", (Row("process jobs in a loop", "jobs/s", is_cost=False),), QUEUES, in_turns(finish_all_jobs)),
    Experiment(
        "start",
        (Row("import", "ms"), Row("open an existing store, read a record, close", "ms")),
        (Kafkalite, Sqlite, Lmdb, PersistQueue),
        in_turns(start_up),
    ),
    Experiment(
        "disk",
        (Row("disk per record, appended singly", "bytes"), Row("disk per record, appended in batches", "bytes")),
        LOGS,
        in_turns(disk_space),
        is_exact=True,
    ),
)

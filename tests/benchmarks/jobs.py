"""`python -m tests.benchmarks.jobs` compares a worker pool with huey on SQLite and Celery on Redis, within 2 minutes.

With `--tasks`, it compares `kafkalite.tasks` with huey, both with results.
With `--django`, it compares backends of `django.tasks` instead: ours, that of huey, and `django-tasks-db`.

The systems take turns in a random order, each with and without flushes. `queues` has their settings. One turn:

1. Start the worker command, and block each worker in a job.
2. Enqueue the backlog, one call per job.
3. Unblock the workers, and wait until the last job of the backlog starts.
4. Enqueue single jobs at random intervals, so that they do not keep in step with a worker that polls.
5. Stop the workers, and verify that each job ran exactly once.
"""

import argparse
import contextlib
import fcntl
import os
import platform
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from importlib import metadata
from multiprocessing import get_context
from pathlib import Path
from typing import Final

from tests.benchmarks import report
from tests.benchmarks.measuring import PROJECT, Row, percentile
from tests.benchmarks.peers import PATIENCE_S
from tests.benchmarks.queues import DJANGO_QUEUES, GATE, QUEUES, STARTS, TASK_QUEUES, WORKERS, Queue
from tests.kit.procs import AckFile

LEVELS: Final = {"flushed": True, "unflushed": False}
ROWS: Final = (
    Row("enqueue", "jobs/s", is_cost=False),
    Row("drain", "jobs/s", is_cost=False),
    Row("enqueue to start, median", "ms"),
    Row("enqueue to start, p99", "ms"),
)
INTERVAL_S: Final = 0.02
"""The average pause between the jobs whose latency is measured."""
SETTLE_S: Final = 0.3
"""The pause after the backlog, in which workers write their last acknowledgments."""
STOP_S: Final = 10
APP: Final = """
from pathlib import Path
from tests.benchmarks import queues
directory, durable = Path(__file__).parent, {durable}
{source}
"""


@contextlib.contextmanager
def workers(queue: type[Queue], directory: Path, *, durable: bool) -> Iterator[Callable[[int], None]]:
    """Run the worker command. Yields a function that waits until a total number of jobs have started."""
    (directory / "app.py").write_text(APP.format(durable=durable, source=queue.source))
    starts = directory / STARTS
    log = directory / "workers.log"
    starts.touch()
    with log.open("wb") as out:
        command = [sys.executable, "-m", *queue.command.split()]
        env = os.environ | {"PYTHONPATH": str(PROJECT)}
        processes = [
            subprocess.Popen(command, cwd=directory, env=env, stdout=out, stderr=out, start_new_session=True)
            for _ in range(queue.commands)
        ]

    def wait_for(count: int) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while (started := starts.read_bytes().count(b"\n")) < count:
            if any(process.poll() is not None for process in processes) or time.monotonic() > deadline:
                raise RuntimeError(f"{queue.name} started {started} of {count} jobs. Its log:\n{log.read_text()}")
            time.sleep(0.05)

    try:
        yield wait_for
    finally:
        for process in processes:
            process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(STOP_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def start_times(starts: Iterable[Sequence[int]], count: int) -> list[int]:
    """Return the start time of each job, by its number. Raises `RuntimeError` unless each one ran exactly once."""
    starts = sorted(starts)
    runs = Counter(number for number, _ in starts)
    lost = [number for number in range(count) if number not in runs]
    repeated = [number for number, times in runs.items() if times > 1]
    if lost or repeated:
        raise RuntimeError(f"jobs that did not run: {lost[:10]}; jobs that ran more than once: {repeated[:10]}")
    return [time_ns for _, time_ns in starts]


def measure(queue: type[Queue], directory: Path, backlog: int, samples: int, *, durable: bool) -> Sequence[float]:
    """Return a measurement for each of `ROWS`."""
    now = time.monotonic_ns
    first_sample = WORKERS + backlog

    with (
        queue.running(directory, durable=durable),
        queue.opened(directory, durable=durable) as client,
        workers(queue, directory, durable=durable) as wait_for,
    ):
        with (directory / GATE).open("w") as gate:
            fcntl.flock(gate, fcntl.LOCK_EX)
            for number in range(WORKERS):
                client.enqueue(number)
                wait_for(number + 1)
            begin = now()
            for number in range(WORKERS, first_sample):
                client.enqueue(number)
            filled = now()
        wait_for(first_sample)

        time.sleep(SETTLE_S)
        enqueued = []
        for number in range(first_sample, first_sample + samples):
            time.sleep(random.uniform(0.5, 1.5) * INTERVAL_S)
            enqueued.append(now())
            client.enqueue(number)
        wait_for(first_sample + samples)

    started = start_times(AckFile(directory / STARTS).read(), first_sample + samples)
    latencies_ms = [(start - call) / 1e6 for call, start in zip(enqueued, started[first_sample:], strict=True)]
    return (
        backlog / (filled - begin) * 1e9,
        backlog / (max(started[:first_sample]) - filled) * 1e9,
        statistics.median(latencies_ms),
        percentile(latencies_ms, 0.99),
    )


@dataclass
class Outcome:
    """The measurements of all rounds, by durability level and queue."""

    backlog: int
    samples: int
    wanted: Sequence[type[Queue]]
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    rounds: list[dict[tuple[str, type[Queue]], Sequence[float]]] = field(default_factory=list)

    @property
    def queues(self) -> list[type[Queue]]:
        return [queue for queue in self.wanted if not queue.missing()]

    def table(self) -> list[list[str]]:
        lines = [["Measurement", *(queue.name for queue in self.queues)]]
        for level in LEVELS:
            for index, row in enumerate(ROWS):
                medians = (
                    statistics.median(measurements[level, queue][index] for measurements in self.rounds)
                    for queue in self.queues
                )
                lines.append([f"{level}: {row.name}", *(f"{report.number(median)} {row.unit}" for median in medians)])
        return lines

    def notes(self) -> Iterator[str]:
        yield "\n".join(f"- {queue.name}: {queue.description}" for queue in self.queues)
        versions = ", ".join(f"{queue.name.split()[0]} {queue.version()}" for queue in self.queues)
        versions += f", Django {metadata.version('django')}" if self.wanted is DJANGO_QUEUES else ""
        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, load {self.load:.1f} at the start, "
            f"Python {platform.python_version()}; {versions}. {WORKERS} worker processes, a backlog of "
            f"{self.backlog:,} jobs, and the latency of {self.samples:,} jobs about {INTERVAL_S * 1000:g} ms apart. "
            f"Medians; rounds: {len(self.rounds)}."
        )
        for queue in self.wanted:
            if queue not in self.queues:
                yield f"Not measured: {queue.name} ({queue.missing()})."


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.jobs", description=__doc__)
    parser.add_argument("--tasks", action="store_true", help="compare tasks with results")
    parser.add_argument("--django", action="store_true", help="compare backends of django.tasks")
    parser.add_argument("--rounds", type=int, default=1, metavar="N", help="default: %(default)s")
    parser.add_argument("--backlog", type=int, default=3000, metavar="N", help="jobs to drain; default: %(default)s")
    parser.add_argument("--samples", type=int, default=300, metavar="N", help="of the latency; default: %(default)s")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    selected = DJANGO_QUEUES if options.django else TASK_QUEUES if options.tasks else QUEUES
    outcome = Outcome(options.backlog, options.samples, selected)
    for _ in range(options.rounds):
        measured = {}
        for level, durable in LEVELS.items():
            for queue in random.sample(outcome.queues, len(outcome.queues)):
                sys.stderr.write(f"{queue.name}, {level} ...\n")
                with (
                    tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as place,
                    ProcessPoolExecutor(1, get_context("spawn")) as client,  # a process configures Django only once
                ):
                    sizes = options.backlog, options.samples
                    turn = client.submit(measure, queue, Path(place).resolve(), *sizes, durable=durable)
                    measured[level, queue] = turn.result()
        outcome.rounds.append(measured)

    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

"""`python -m tests.benchmarks.pipelines` measures transactional pools, and order by key.

A transactional pool is compared with the handwritten loop, and on Apache Kafka also with Quix Streams in exactly-once
mode. Order by key is compared with one call at a time. Each program has one worker, and reads one partition of flights.
It measures itself, from within its handler, so no rate includes the start of a process. All results are checked.

Apache Kafka needs `java` and `mvn`; `KAFKALITE_KAFKA_JARS` names a directory that keeps the jars. Quix Streams is
installed into a temporary environment, unless `KAFKALITE_QUIX_PYTHON` names the interpreter of one that has it.
"""

import argparse
import json
import multiprocessing
import os
import pickle
import platform
import statistics
import subprocess
import sys
import tempfile
import time
import uuid
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from typing import Any, NamedTuple

import kafkalite
from examples.flights.flights import Flight, read_flights
from tests.benchmarks import pipeline_stages, report
from tests.benchmarks.measuring import PROJECT
from tests.benchmarks.pipeline_stages import Notifier, Stage, Stopwatch, miles_of
from tests.kit.apache_kafka import KAFKA, apache_kafka, running
from tests.kit.environments import python_with
from tests.kit.ports import reserve_port

QUIX = "3.28"
TARGETS = {"file": "file", "server": "server", "kafka": "Apache Kafka"}
BATCH_SIZE = 500
"""The default of `max_poll_records`."""
LARGE_BATCH_SIZE = 5000
"""By default, Quix Streams commits far less often than a pool does, so both also run with larger transactions."""
CONCURRENCY = 32


class Sample(NamedTuple):
    """Records a second, and the worker's CPU time for each."""

    rate: float
    cpu_us: float

    @classmethod
    def of(cls, times: dict[str, Any], count: int) -> "Sample":
        return cls(count / times["seconds"], 1e6 * times["cpu_seconds"] / count)


@dataclass
class Outcome:
    """Samples by workload and program. The first program of a workload is its baseline."""

    details: str
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    workloads: dict[str, dict[str, list[Sample]]] = field(default_factory=dict)

    def add(self, workload: str, program: str, sample: Sample) -> None:
        self.workloads.setdefault(workload, {}).setdefault(program, []).append(sample)

    def table(self) -> list[list[str]]:
        lines = [["Workload and program", "records/s", "relative rate", "CPU µs per record"]]
        for workload, programs in self.workloads.items():
            baseline = None
            for program, samples in programs.items():
                rate = statistics.median(sample.rate for sample in samples)
                cpu_us = statistics.median(sample.cpu_us for sample in samples)
                name = f"… {program}"
                if baseline is None:
                    baseline = rate
                    name = f"{workload}: {program}"
                lines.append([name, *map(report.number, (rate, rate / baseline, cpu_us))])
        return lines

    def notes(self) -> Iterator[str]:
        yield "The CPU time is that of the process that runs the handler, without the server's."
        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, load {self.load:.1f} at the start, "
            f"Python {platform.python_version()}; kafkalite {kafkalite.__version__}, Apache Kafka {KAFKA}, "
            f"Quix Streams {QUIX}. {self.details}"
        )


def flights_by_aircraft(count: int) -> list[Flight]:
    """Return January's flights that have an aircraft, repeated as often as necessary."""
    return list(islice(cycle(flight for flight in read_flights().rows if flight.key), count))


def with_frequent_key(flights: Sequence[Flight]) -> list[Flight]:
    """Give every fifth flight the same key."""
    changed = list(flights)
    changed[::5] = [flight._replace(key=b"frequent") for flight in flights[::5]]
    return changed


def check_output(output: Sequence[tuple[Any, bytes]], flights: Sequence[Flight], *, has_state: bool) -> None:
    """Raise unless a stage has sent the right key and value for each flight, once and in order."""
    totals = Counter[Any]()
    expected = []
    for flight in flights:
        miles = miles_of(flight.line)
        if has_state:
            totals[flight.key] += miles
            miles = totals[flight.key]
        expected.append((flight.key, b"%d" % miles))

    if output != expected:
        raise RuntimeError(f"the {len(output)} records of the output are not the {len(expected)} expected ones")


def check_order(events: Sequence[int], flights: Sequence[Flight]) -> None:
    """Raise unless `Notifier.events` show that each flight ran once, after the previous one of its key had ended."""
    events_by_key = defaultdict(list)
    for offset in events:
        events_by_key[flights[offset].key].append(offset)

    expected = defaultdict(list)
    for offset, flight in enumerate(flights):
        expected[flight.key] += [offset, offset]

    if events_by_key != expected:
        raise RuntimeError("the calls of a key were lost, repeated, concurrent or out of order")


def run_loop(stage: Stage) -> None:
    # Like a worker, the loop gets a new process. In this one, the flights would slow down its garbage collector.
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
        process.submit(stage.run_loop).result()


def run_quix(python: str | Path, stage: Stage) -> None:
    command = [python, "-m", pipeline_stages.__name__]
    subprocess.run(command, input=pickle.dumps(stage), cwd=PROJECT, check=True, timeout=600)


PROGRAMS: dict[str, Callable[[Stage], None]] = {"handwritten loop": run_loop, "transactional pool": Stage.run_pool}


@dataclass
class Target:
    """Runs programs on one store or broker, each with new topics and a new group."""

    store: kafkalite.Store
    location: str
    directory: Path

    def _new_topic(self, **settings: Any) -> kafkalite.Topic[bytes, bytes]:
        return self.store.topic(f"benchmark-{uuid.uuid4().hex}", partitions=1, **settings)

    def _load(self, flights: Sequence[Flight]) -> str:
        topic = self._new_topic()
        topic.append_many([flight.line for flight in flights], keys=[flight.key for flight in flights])
        return topic.name

    def measure_stage(self, run: Callable[[Stage], None], count: int, batch_size: int, *, has_state: bool) -> Sample:
        timed_offsets = range(batch_size, batch_size + count)  # The first transaction also opens connections.
        flights = flights_by_aircraft(timed_offsets.stop + 1)
        output = self._new_topic()
        state = None
        if has_state:
            state = self._new_topic(key_index=True, cleanup_policy="compact").name
        stopwatch = Stopwatch(self.directory / output.name)

        run(Stage(self.location, self._load(flights), output.name, state, batch_size, timed_offsets, stopwatch))

        check_output([(record.key, record.value) for record in output.read()], flights, has_state=has_state)
        return Sample.of(json.loads(stopwatch.path.read_text()), count)

    def measure_waits(self, flights: Sequence[Flight], *, is_async: bool, **options: Any) -> Sample:
        source = self._load(flights)
        notifier = Notifier(len(flights), Stopwatch(self.directory / source))
        handler = notifier.notify_async if is_async else notifier.notify

        self.store.consumer_group(source, source).run(handler, workers=1, until="end", **options)

        times = json.loads(notifier.stopwatch.path.read_text())
        check_order(times["events"], flights)
        return Sample.of(times, len(flights))


Measurements = Iterator[tuple[str, str, Sample]]
"""Each has its workload and its program. Slower workloads get fewer records, so that all take about equally long."""


def measure_store(target: Target, count: int) -> Measurements:
    for program, run in PROGRAMS.items():
        yield "without state", program, target.measure_stage(run, count, BATCH_SIZE, has_state=False)
    for program, run in PROGRAMS.items():
        yield "with state", program, target.measure_stage(run, count // 10, BATCH_SIZE, has_state=True)

    flights = flights_by_aircraft(count // 10)
    for workload, is_async in ("5 ms, blocking", False), ("5 ms, async", True):
        one_at_a_time = partial(target.measure_waits, is_async=is_async)
        by_key = partial(one_at_a_time, ordering="key", concurrency=CONCURRENCY)
        yield workload, "one call", one_at_a_time(flights[: count // 500])
        yield workload, f"{CONCURRENCY} calls, by aircraft", by_key(flights)
        yield workload, f"{CONCURRENCY} calls, one key has 20 %", by_key(with_frequent_key(flights[: count // 40]))


def measure_kafka(target: Target, count: int, quix_python: str | Path) -> Measurements:
    programs = PROGRAMS | {"Quix Streams": partial(run_quix, quix_python)}
    for batch_size, record_count in (BATCH_SIZE, count // 5), (LARGE_BATCH_SIZE, count):
        for program, run in programs.items():
            sample = target.measure_stage(run, record_count, batch_size, has_state=False)
            yield f"transactions of {batch_size:,}", program, sample


@contextmanager
def started(name: str, directory: Path) -> Iterator[str]:
    """Yield the location of a new store or broker, with its default settings."""
    path = str(directory / "flights.klite")
    if name == "file":
        yield path
        return

    if name == "kafka":
        server = apache_kafka(directory, 1)
    else:
        kafkalite.connect(path).close()
        port = reserve_port()
        command = [sys.executable, "-m", "kafkalite", "serve", path, "--port", str(port)]
        server = running(command, port, directory / "server.log")
    with server as broker:
        yield f"kafka://{broker.bootstrap}"


def measure(name: str, directory: Path, count: int, rounds: int) -> Measurements:
    with started(name, directory) as location, kafkalite.connect(location) as store:
        target = Target(store, location, directory)
        measure_round = partial(measure_store, target, count)
        if name == "kafka":
            python = os.environ.get("KAFKALITE_QUIX_PYTHON") or python_with(directory, f"quixstreams=={QUIX}.*")
            measure_round = partial(measure_kafka, target, count, python)
            # Java compiles what has run often. Without this, the first program would get a slower broker.
            target.measure_stage(Stage.run_loop, count, BATCH_SIZE, has_state=False)

        for _ in range(rounds):
            yield from measure_round()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.pipelines", description=__doc__)
    parser.add_argument("--rounds", type=int, default=2, metavar="N", help="default: %(default)s")
    parser.add_argument("--records", type=int, default=50_000, metavar="N", help="at most; default: %(default)s")
    parser.add_argument("--only", choices=TARGETS, help="measure only on this target")
    parser.add_argument("--directory", type=Path, metavar="PATH", help="where to put the data: the disk to measure")
    options = parser.parse_args(arguments)
    if options.records < BATCH_SIZE:
        parser.error(f"--records {options.records} is less than one transaction: pass at least {BATCH_SIZE}")

    outcome = Outcome(f"Up to {options.records:,} records in a run. Medians; rounds: {options.rounds}.")
    for name in [options.only] if options.only else TARGETS:
        sys.stderr.write(f"{TARGETS[name]} ...\n")
        with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
            for workload, program, sample in measure(name, Path(directory).resolve(), options.records, options.rounds):
                outcome.add(f"{TARGETS[name]}, {workload}", program, sample)

    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

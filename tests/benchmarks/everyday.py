"""`python -m tests.benchmarks.everyday` compares the CPU time of everyday work with that of Redis and huey.

kafkalite and the peer take turns, after one round that warms both up. Every write is flushed. CPU time includes all
threads and processes: each system runs its workers, consumers and servers in a directory of its own, by which they are
found in Linux's `/proc`.
"""

import argparse
import asyncio
import contextlib
import json
import multiprocessing
import os
import platform
import resource
import runpy
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from multiprocessing.sharedctypes import RawValue
from pathlib import Path
from typing import Any, Final, NamedTuple

import kafkalite
from kafkalite import JSON, aio
from tests.benchmarks import report
from tests.benchmarks.experiments import PROJECT
from tests.benchmarks.peers import PATIENCE_S, Peer, Redis
from tests.benchmarks.queues import WORKERS, Huey

ORDER: Final = {"order": 1234567, "user": "alice", "items": ["tea", "milk"], "cents": 1250}
CONCURRENCY: Final = 100
TRANSACTIONS_PER_TASK: Final = 2
ENQUEUES: Final = 80
ROUND_TRIPS: Final = 10
LIVE_RECORDS: Final = 80
LIVE_INTERVAL_S: Final = 0.005
IDLE_INTERVAL_S: Final = 0.25
MAX_IDLE_CPU_NS: Final = 5_000_000
"""Processes are idle once they use less CPU time than this in `IDLE_INTERVAL_S`."""

Round = Callable[[], int]
"""Does the work of one round, and returns the number of operations."""
System = Callable[[Path], AbstractContextManager[Round]]
"""Prepares a system in an empty directory."""


# CPU time


def cpu_ns_in(directory: Path) -> int:
    """Return the CPU time of the processes that run in a directory."""
    total = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has exited, or belongs to another user.
            if (process / "cwd").readlink() == directory:
                clock_id = ~int(process.name) << 3 | 2  # This is what `clock_getcpuclockid` computes.
                total += time.clock_gettime_ns(clock_id)
    return total


def own_cpu_ns() -> float:
    """Return the CPU time of this process, and of its children that have exited."""
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time_ns() + (children.ru_utime + children.ru_stime) * 1e9


def cpu_us_per_operation(run_round: Round, directory: Path) -> float:
    # Searching `/proc` takes CPU time too, so it lies outside this process's measurement.
    others_before = cpu_ns_in(directory)
    own_before = own_cpu_ns()
    operations = run_round()
    own_ns = own_cpu_ns() - own_before
    others_ns = cpu_ns_in(directory) - others_before
    return (own_ns + others_ns) / operations / 1000


def wait_until_idle(directory: Path) -> None:
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        cpu_before = cpu_ns_in(directory)
        time.sleep(IDLE_INTERVAL_S)
        if cpu_ns_in(directory) - cpu_before < MAX_IDLE_CPU_NS:
            return
    raise RuntimeError(f"the processes in {directory} are still busy after {PATIENCE_S} s")


# Rounds


def repeat(operation: Callable[[], object], count: int) -> int:
    for _ in range(count):
        operation()
    return count


def repeat_concurrently(runner: asyncio.Runner, operation: Callable[[str], Awaitable[object]], per_task: int) -> int:
    """Call `operation(key)` in `CONCURRENCY` asyncio tasks, and return the number of calls."""

    async def run_task(key: str) -> None:
        for _ in range(per_task):
            await operation(key)

    async def run_tasks() -> None:
        await asyncio.gather(*(run_task(f"user-{number}") for number in range(CONCURRENCY)))

    runner.run(run_tasks())
    return CONCURRENCY * per_task


# Transactions


@contextlib.contextmanager
def our_transactions(directory: Path) -> Iterator[Round]:
    async def connect() -> aio.Store:
        return await aio.connect(directory / "store.klite")

    async def transact(key: str) -> None:
        async with store.transaction() as transaction:
            await transaction.send(orders, ORDER, key=key)
            await transaction.send(outbox, ORDER, key=key)

    with asyncio.Runner() as runner:
        store = runner.run(connect())
        try:
            orders = runner.run(store.topic("orders", key=str, value=JSON))
            outbox = runner.run(store.topic("outbox", key=str, value=JSON))
            yield partial(repeat_concurrently, runner, transact, TRANSACTIONS_PER_TASK)
        finally:
            runner.run(store.close())


@contextlib.contextmanager
def redis_transactions(directory: Path) -> Iterator[Round]:
    import redis.asyncio

    async def transact(key: str) -> None:
        transaction = client.pipeline(transaction=True)
        transaction.xadd("orders", {"key": key, "value": json.dumps(ORDER)})
        transaction.xadd("outbox", {"key": key, "value": json.dumps(ORDER)})
        await transaction.execute()

    with Redis.running(directory, durable=True), asyncio.Runner() as runner:
        client: Any = redis.asyncio.Redis(unix_socket_path=str(Redis._socket(directory)))
        try:
            yield partial(repeat_concurrently, runner, transact, TRANSACTIONS_PER_TASK)
        finally:
            runner.run(client.aclose())


# Live records


@contextlib.contextmanager
def live_records(
    directory: Path, send: Callable[[str], object], receive: Callable[[], Iterator[object]]
) -> Iterator[Round]:
    """Iterate over `receive()` in a forked process. A round calls `send(key)` so slowly that the consumer keeps up."""
    received = RawValue("i", 0)

    def consume() -> None:
        os.chdir(directory)
        for value in receive():
            assert value == ORDER
            received.value += 1

    def run_round() -> int:
        expected = received.value + LIVE_RECORDS
        for number in range(LIVE_RECORDS):
            send(f"user-{number}")
            time.sleep(LIVE_INTERVAL_S)

        deadline = time.monotonic() + PATIENCE_S
        while received.value < expected:
            if not consumer.is_alive() or time.monotonic() > deadline:
                raise RuntimeError(f"the consumer received {received.value} of {expected} records")
            time.sleep(LIVE_INTERVAL_S)
        return LIVE_RECORDS

    consumer = multiprocessing.get_context("fork").Process(target=consume)
    consumer.start()
    try:
        yield run_round
    finally:
        consumer.kill()
        consumer.join()


@contextlib.contextmanager
def our_live_records(directory: Path) -> Iterator[Round]:
    def send(key: str) -> None:
        producer.send(orders, ORDER, key=key)

    def receive() -> Iterator[object]:
        with store.consumer_group("billing", orders) as group:
            for record in group:
                yield record.value

    with kafkalite.connect(directory / "store.klite") as store, store.producer() as producer:
        orders = store.topic("orders", partitions=8, key=str, value=JSON)
        with live_records(directory, send, receive) as run_round:
            yield run_round


@contextlib.contextmanager
def redis_live_records(directory: Path) -> Iterator[Round]:
    import redis

    def send(key: str) -> None:
        client.xadd("orders", {"key": key, "value": json.dumps(ORDER)})

    def receive() -> Iterator[object]:
        while True:
            [(_stream, entries)] = client.xreadgroup("billing", "member", {"orders": ">"}, block=0)
            for _, fields in entries:
                yield json.loads(fields[b"value"])
            client.xack("orders", "billing", *(entry_id for entry_id, _ in entries))

    client: Any = redis.Redis(unix_socket_path=str(Redis._socket(directory)), protocol=2, socket_timeout=None)
    with Redis.running(directory, durable=True), client:
        client.xgroup_create("orders", "billing", mkstream=True)
        with live_records(directory, send, receive) as run_round:
            yield run_round


# Tasks. Unlike those of `queues`, these applications import nothing of the benchmarks, and their task only adds.


class Application(NamedTuple):
    source: str
    """The module `app`. It defines `close`, and around a task functions such as `enqueue` and `get_result`."""
    command: tuple[str, ...]
    """The arguments of `python` that run the command line."""
    worker_arguments: str


OUR_APPLICATION: Final = Application(
    source="""
import os
from kafkalite.tasks import Tasks

app = Tasks(os.path.join(os.path.dirname(__file__), "store.klite"))

@app.task
def add(a: int, b: int) -> int:
    return a + b

def get_result(result, timeout):
    return result.get(timeout=timeout)

enqueue = add.enqueue
aenqueue = add.aenqueue
close = app.close
""",
    command=("-m", "kafkalite"),
    worker_arguments=f"tasks run app:app --workers {WORKERS}",
)

# huey imports redis if that is installed, which it would not be for a user of SQLite.
HUEY_WITHOUT_REDIS: Final = """
import runpy, sys
sys.modules["redis"] = None
runpy.run_module("huey.bin.huey_consumer", run_name="__main__")
"""
HUEY_APPLICATION: Final = Application(
    source="""
import asyncio, os
from huey import SqliteHuey

app = SqliteHuey(filename=os.path.join(os.path.dirname(__file__), "huey.db"), fsync=True)

@app.task()
def add(a: int, b: int) -> int:
    return a + b

def aenqueue(a, b):
    return asyncio.to_thread(add, a, b)

def get_result(result, timeout):
    return result.get(blocking=True, timeout=timeout)

enqueue = add
close = app.storage.close
close()  # The worker command forks, and a SQLite connection must not cross a fork.
""",
    command=("-c", HUEY_WITHOUT_REDIS),
    worker_arguments=f"app.app --worker-type process --workers {WORKERS} --max-delay 0.1",
)


@contextlib.contextmanager
def loaded(application: Application, directory: Path) -> Iterator[dict[str, Any]]:
    """Write the application's module, run it in this process, and yield its names."""
    path = directory / "app.py"
    path.write_text(application.source)
    names = runpy.run_path(str(path), run_name="app")
    try:
        yield names
    finally:
        names["close"]()


def start(application: Application, directory: Path, arguments: str) -> subprocess.Popen[bytes]:
    """Start the application's command line. Its output goes to the file `log`."""
    environment = os.environ | {"PYTHONPATH": str(PROJECT)}
    # An installed package has bytecode, so its commands do not compile their modules each time.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)

    command = [sys.executable, *application.command, *arguments.split()]
    with (directory / "log").open("wb") as log:
        return subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True)


@contextlib.contextmanager
def workers(application: Application, directory: Path) -> Iterator[None]:
    """Run the application's workers. They may still be starting when the block begins."""
    with start(application, directory, application.worker_arguments) as pool:
        try:
            yield
        finally:
            pool.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                pool.wait(PATIENCE_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(pool.pid, signal.SIGKILL)


@contextlib.contextmanager
def enqueues(application: Application, directory: Path) -> Iterator[Round]:
    with loaded(application, directory) as app:
        yield partial(repeat, partial(app["enqueue"], 1, 2), ENQUEUES)


@contextlib.contextmanager
def concurrent_enqueues(application: Application, directory: Path) -> Iterator[Round]:
    with loaded(application, directory) as app, asyncio.Runner() as runner:
        yield partial(repeat_concurrently, runner, lambda _key: app["aenqueue"](1, 2), per_task=1)


@contextlib.contextmanager
def round_trips(application: Application, directory: Path) -> Iterator[Round]:
    def round_trip() -> None:
        result = app["enqueue"](1, 2)
        assert app["get_result"](result, PATIENCE_S) == 3

    with loaded(application, directory) as app, workers(application, directory):
        round_trip()
        # The other worker may still be starting.
        wait_until_idle(directory)
        yield partial(repeat, round_trip, ROUND_TRIPS)


@contextlib.contextmanager
def help_command(application: Application, directory: Path) -> Iterator[Round]:
    def show_help() -> None:
        if start(application, directory, "--help").wait() != 0:
            raise RuntimeError(f"--help failed:\n{(directory / 'log').read_text()}")

    yield partial(repeat, show_help, 1)


# The table


class Comparison(NamedTuple):
    name: str
    peer: type[Peer]
    our_system: System
    peer_system: System


def with_huey(name: str, system: Callable[[Application, Path], AbstractContextManager[Round]]) -> Comparison:
    return Comparison(name, Huey, partial(system, OUR_APPLICATION), partial(system, HUEY_APPLICATION))


ROWS: Final = (
    Comparison(f"asyncio transactions, {CONCURRENCY} at a time", Redis, our_transactions, redis_transactions),
    with_huey(f"`aenqueue`, {CONCURRENCY} at a time", concurrent_enqueues),
    Comparison("a live record, from producer to group", Redis, our_live_records, redis_live_records),
    with_huey("`enqueue`", enqueues),
    with_huey("a task's round trip", round_trips),
    with_huey("`--help`", help_command),
)


class Sample(NamedTuple):
    """The CPU time of one operation in one round."""

    our_us: float
    peer_us: float


def measure(row: Comparison, parent: Path, rounds: int) -> list[Sample]:
    with contextlib.ExitStack() as stack:

        def prepare(system: System) -> Callable[[], float]:
            name = stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=parent))
            directory = Path(name).resolve()
            run_round = stack.enter_context(system(directory))
            run_round()  # This round warms up.
            return partial(cpu_us_per_operation, run_round, directory)

        measure_ours = prepare(row.our_system)
        measure_peer = prepare(row.peer_system)
        return [Sample(measure_ours(), measure_peer()) for _ in range(rounds)]


@dataclass
class Outcome:
    rounds: int
    load: float = field(default_factory=lambda: os.getloadavg()[0])
    samples: dict[Comparison, list[Sample]] = field(default_factory=dict)

    def table(self) -> list[list[str]]:
        lines = [["CPU time of one", "peer", "kafkalite", "the peer", "kafkalite / peer"]]
        for row, samples in self.samples.items():
            our_us = report.number(statistics.median(sample.our_us for sample in samples))
            peer_us = report.number(statistics.median(sample.peer_us for sample in samples))
            ratio = statistics.median(sample.our_us / sample.peer_us for sample in samples)
            lines.append([row.name, row.peer.name, f"{our_us} µs", f"{peer_us} µs", f"{ratio:.2f}"])
        return lines

    def notes(self) -> Iterator[str]:
        versions = [f"kafkalite {kafkalite.__version__}"]
        for peer in (Redis, Huey):
            if peer.missing():
                yield f"Not measured: {peer.name} ({peer.missing()})."
            else:
                versions.append(f"{peer.name.split()[0]} {peer.version()}")

        yield (
            f"Measured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, load {self.load:.1f} at the start, "
            f"Python {platform.python_version()}; {', '.join(versions)}. Each number, including the ratio, is the "
            f"median of all rounds; rounds: {self.rounds}."
        )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.everyday", description=__doc__)
    parser.add_argument("--rounds", type=int, default=7, metavar="N", help="default: %(default)s")
    parser.add_argument("--only", default="", metavar="TEXT", help="measure the rows whose names contain this")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)

    outcome = Outcome(options.rounds)
    for row in ROWS:
        if options.only in row.name and not row.peer.missing():
            sys.stderr.write(f"{row.name} ...\n")
            outcome.samples[row] = measure(row, options.directory, options.rounds)

    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

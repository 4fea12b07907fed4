"""`python -m tests.benchmarks.lone` measures one job, or one small transaction, at a time, within 30 seconds.

Jobs are compared with huey on SQLite, and transactions with SQLite, in alternating rounds.
"""

import argparse
import contextlib
import itertools
import platform
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import kafkalite
from tests.benchmarks import jobs, queues, report

VALUE: Final = bytes(100)

Measure = Callable[[int], tuple[float, float]]
"""Repeats an operation, and returns the CPU time and the wall time of one, in nanoseconds."""
System = Callable[[Path, bool], AbstractContextManager[Measure]]


def timed(operation: Callable[[], object], count: int) -> tuple[float, float]:
    cpu = time.process_time_ns()
    wall = time.monotonic_ns()
    for _ in range(count):
        operation()
    return (time.process_time_ns() - cpu) / count, (time.monotonic_ns() - wall) / count


def connect(directory: Path, durable: bool) -> kafkalite.Store:
    return kafkalite.connect(directory / "store.klite", durability="commit" if durable else "interval")


@contextlib.contextmanager
def our_job(directory: Path, durable: bool, *, commits: bool) -> Iterator[Measure]:
    with connect(directory, durable) as store, store.share_group("workers", topic := store.topic("jobs")) as group:

        def job() -> None:
            topic.append(VALUE)
            [record] = group.poll()
            if commits:
                group.accept(record)
                group.commit()

        yield partial(timed, job)


@contextlib.contextmanager
def huey_job(directory: Path, durable: bool) -> Iterator[Measure]:
    from huey import SqliteHuey

    app = SqliteHuey(filename=str(directory / "huey.db"), fsync=durable, results=False)
    enqueue = app.task()(lambda _: None)
    with contextlib.closing(app.storage):
        yield partial(timed, lambda: (enqueue(VALUE), app.execute(app.dequeue())))


@contextlib.contextmanager
def our_transaction(kind: str, directory: Path, durable: bool) -> Iterator[Measure]:
    with connect(directory, durable) as store, contextlib.ExitStack() as stack:
        orders = store.topic("orders", key_index=kind == "get")
        outbox = store.topic("outbox")
        group = None
        if kind == "offsets":
            store.topic("inbox").append_many([b""] * 100_000)
            group = stack.enter_context(store.consumer_group("copier", "inbox", enable_auto_commit=False))
        records = iter(group or ())

        def transact() -> None:
            next(records, None)
            with store.transaction(group) as transaction:
                if kind == "get":
                    transaction.get(orders, b"key")
                transaction.send(orders, VALUE, key=b"key")
                transaction.send(outbox, VALUE)

        yield partial(timed, transact)


@contextlib.contextmanager
def sqlite_transaction(kind: str, directory: Path, durable: bool) -> Iterator[Measure]:
    with contextlib.closing(sqlite3.connect(directory / "sqlite.db", isolation_level=None)) as database:
        database.executescript(
            f"PRAGMA journal_mode=WAL; PRAGMA synchronous={'FULL' if durable else 'NORMAL'};"
            "CREATE TABLE orders (key, value); CREATE TABLE outbox (value); CREATE TABLE offsets AS SELECT 0 AS next;"
        )
        if kind == "get":
            database.execute("CREATE INDEX by_key ON orders (key)")

        def transact() -> None:
            database.execute("BEGIN IMMEDIATE")
            if kind == "get":
                database.execute("SELECT * FROM orders WHERE key = ? ORDER BY rowid DESC LIMIT 1", [b"key"]).fetchall()
            database.execute("INSERT INTO orders VALUES (?, ?)", (b"key", VALUE))
            database.execute("INSERT INTO outbox VALUES (?)", (VALUE,))
            if kind == "offsets":
                database.execute("UPDATE offsets SET next = next + 1")
            database.execute("COMMIT")

        yield partial(timed, transact)


ROWS: Final[dict[str, tuple[System, System]]] = {
    "job: append, poll": (partial(our_job, commits=False), huey_job),
    "job: append, poll, accept, commit": (partial(our_job, commits=True), huey_job),
    "transaction: two records": (partial(our_transaction, "plain"), partial(sqlite_transaction, "plain")),
    "transaction: with a lookup": (partial(our_transaction, "get"), partial(sqlite_transaction, "get")),
    "transaction: with offsets": (partial(our_transaction, "offsets"), partial(sqlite_transaction, "offsets")),
}


@dataclass
class Outcome:
    """The CPU time and the wall time of both systems, by row and round."""

    rows: dict[str, list[tuple[float, ...]]] = field(default_factory=dict)

    def table(self) -> list[list[str]]:
        lines = [["µs", "kafkalite, CPU", "kafkalite, wall", "peer, CPU", "peer, wall"]]
        for name, rounds in self.rows.items():
            lines.append(
                [name, *(report.number(statistics.median(timings) / 1000) for timings in zip(*rounds, strict=True))]
            )
        return lines

    def notes(self) -> Iterator[str]:
        yield (
            f"Medians, with Python {platform.python_version()}. The peer is huey {queues.Huey.version()} for jobs, and "
            "SQLite for transactions. huey deletes a job before it runs, so it writes no acknowledgment."
        )


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.lone", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, metavar="N", help="default: %(default)s")
    parser.add_argument("--count", type=int, default=50, metavar="N", help="in each round; default: %(default)s")
    parser.add_argument("--only", default="", metavar="TEXT", help="measure the rows whose names contain this")
    parser.add_argument("--directory", default="/var/tmp", metavar="PATH", help="for stores; default: %(default)s")
    options = parser.parse_args(arguments)
    outcome = Outcome()
    for (level, durable), (name, systems) in itertools.product(jobs.LEVELS.items(), ROWS.items()):
        if options.only not in (title := f"{level} {name}"):
            continue
        with contextlib.ExitStack() as stack:
            enter = stack.enter_context
            place = partial(tempfile.TemporaryDirectory, dir=options.directory)
            ours, peer = (enter(system(Path(enter(place())).resolve(), durable)) for system in systems)
            outcome.rows[title] = [(*ours(options.count), *peer(options.count)) for _ in range(options.rounds)]
    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

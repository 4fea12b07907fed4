"""`python -m tests.benchmarks.calls flights.csv.zip`: single calls beside SQLite.

kafkalite takes short turns with SQLite, in a process of their own. With `--slow-flush`, a preloaded library adds 1 ms
to every flush of every peer instead; that needs Linux and a C compiler.
"""

import argparse
import asyncio
import itertools
import json
import os
import platform
import random
import sqlite3
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import kafkalite
from examples.flights.flights import read_flights
from tests.benchmarks import events, report
from tests.benchmarks.experiments import PROJECT, VALUE, Effort, append_from_processes, in_turns, seconds_of
from tests.benchmarks.peers import Kafkalite, Lmdb, Machine, Peer, Redis, Sqlite

EVENTS: Final = 100_000
TURN: Final = 200
SLOW_FLUSH: Final = """
#include <sys/syscall.h>
#include <unistd.h>
int fsync(int fd) { usleep(1000); return syscall(SYS_fsync, fd); }
int fdatasync(int fd) { usleep(1000); return syscall(SYS_fdatasync, fd); }
"""

Rows = Iterator[tuple[str, list[float]]]
"""A name, and the microseconds of each contestant."""


@dataclass
class Outcome:
    lines: list[list[str]]
    note: str

    def table(self) -> list[list[str]]:
        return self.lines

    def notes(self) -> Iterator[str]:
        yield self.note


def alternating(rounds: int, *turns: Callable[[], float]) -> list[float]:
    """Return the median of each function's seconds, in microseconds."""
    samples = [[turn() for turn in turns] for _ in range(rounds)]
    return [statistics.median(timings) * 1e6 for timings in zip(*samples, strict=True)]


def median_call(call: Callable[[], object]) -> Callable[[], float]:
    return lambda: statistics.median(seconds_of(call) for _ in range(TURN))


def appends(folder: Path, count: int, *, is_durable: bool, is_conditional: bool) -> Rows:
    name = f"{'conditional ' * is_conditional}append, {'flushed' if is_durable else 'unflushed'}"
    keys = itertools.cycle([b"%d" % random.randrange(5000) for _ in range(20_000)])
    versions = itertools.count()
    (folder := folder / name).mkdir()
    with Kafkalite.opened(folder, durable=is_durable) as own, Sqlite.opened(folder, durable=is_durable) as peer:
        topic = own.store.topic("events", key_index=is_conditional)
        last = dict[bytes, int]()
        peer.execute("create table events(id integer primary key, key blob, version int, timestamp_ms int, value blob)")
        if is_conditional:
            peer.execute("create unique index by_key on events(key, version)")

        def conditional() -> None:
            key = next(keys)
            last[key] = topic.append(VALUE, key=key, expected_key_offset=last.get(key, -1)).offset

        def insert() -> None:
            row = next(keys), next(versions), time.time_ns() // 1_000_000, VALUE
            peer.execute("insert into events values(null, ?, ?, ?, ?)", row)

        async def awaited() -> float:
            async with kafkalite.aio.connect(own.store.path) as store:
                append = (await store.topic("events")).append
                times = [time.perf_counter()]
                for _ in range(TURN):
                    await append(VALUE, key=next(keys))
                    times.append(time.perf_counter())
            return statistics.median(end - start for start, end in itertools.pairwise(times))

        rounds = 1 + count // 2000
        ours = conditional if is_conditional else lambda: topic.append(VALUE, key=next(keys))
        yield name, alternating(rounds, median_call(ours), median_call(insert))
        if not is_conditional:
            yield (
                f"{name}, with asyncio",
                alternating(1 + rounds // 3, lambda: asyncio.run(awaited()), median_call(insert)),
            )


def writers(folder: Path, count: int, peers: Sequence[type[Peer]], processes: int) -> list[float]:
    """Return the elapsed time for each record, while several processes append."""
    measure = in_turns(partial(append_from_processes, processes=processes))
    effort = Effort(seconds=count / EVENTS)
    rounds = [measure(peers, folder, effort) for _ in range(1 + 4 * count // EVENTS)]
    return [1e6 / statistics.median(measurements[peer][0] for measurements in rounds) for peer in peers]


def reads(folder: Path, count: int, data: Path | None) -> Rows:
    source = (flight._replace(line=events.as_json(flight.line)) for flight in read_flights(data, limit=count).rows)
    flights = list(itertools.islice(itertools.cycle(source), count))
    (folder := folder / "reads").mkdir()
    with (
        kafkalite.connect(folder / events.STORE, durability="none") as store,
        closing(sqlite3.connect(folder.with_suffix(".db"), isolation_level=None)) as table,
    ):
        table.executescript(events.SCHEMA)
        topic = store.topic("events", key_index=True, merge_batches=False)
        events.append_to_store(store, flights)
        events.append_to_table(table, flights)
        keys = random.Random(0).choices(sorted({key for _, key, _ in flights if key}), k=TURN)
        pairs: dict[str, tuple[Callable[[], Any], Callable[[], Any]]] = {
            "`get`": (
                lambda: (topic.get(key) for key in keys),
                lambda: (table.execute(events.LATEST, (key,)).fetchone() for key in keys),
            ),
            "a key's records": (
                lambda: (record for key in keys for record in topic.read(key=key)),
                lambda: (row for key in keys for row in table.execute(events.BY_KEY, (key,))),
            ),
            "replay": (topic.read, lambda: table.execute(events.SCAN)),
        }

        def each(read: Callable[[], Any]) -> float:
            began = time.perf_counter()
            records_read = events.length(read())
            return (time.perf_counter() - began) / records_read

        for state in "as appended", "merged":
            for name, (ours, theirs) in pairs.items():
                events.assert_equal(ours(), theirs())
                yield f"{name}, {state}", alternating(7, partial(each, ours), partial(each, theirs))
            events.merge(store)
        table.execute("vacuum")
    kafkalite.vacuum(folder / events.STORE)
    yield "disk", [events.disk_bytes(folder), folder.with_suffix(".db").stat().st_size]


def spread(folder: Path, count: int) -> list[float]:
    """Return the mean time of an append into one partition, and into 2,000, including the work of other threads."""
    stores = [kafkalite.connect(folder / f"{number}.klite", durability="none") for number in range(2)]
    with stores[0], stores[1]:

        def turn(topic: Any) -> float:
            return seconds_of(lambda: [topic.append(VALUE, key=b"%d" % key) for key in range(count // 10)]) * 10 / count

        return alternating(
            7,
            *(
                partial(turn, sized_store.topic("t", partitions=size))
                for sized_store, size in zip(stores, (1, 2000), strict=True)
            ),
        )


def measure(folder: Path, options: argparse.Namespace) -> Rows:
    count = options.events
    with Machine.opened(folder, durable=True) as machine:
        yield "flush", alternating(5, median_call(lambda: machine.append(VALUE)))
    if options.slow_flush:
        yield from ((f"{number}", writers(folder, count, slow_peers(), number)) for number in (1, 4, 16))
        return
    for is_durable, is_conditional in itertools.product((False, True), repeat=2):
        yield from appends(folder, count, is_durable=is_durable, is_conditional=is_conditional)
    for number in 4, 16:
        yield f"{number} processes append, flushed", writers(folder, count, (Kafkalite, Sqlite), number)
    yield from reads(folder, count, options.flights)
    yield "spread", spread(folder, count)


def slow_peers() -> list[type[Peer]]:
    return [peer for peer in (Kafkalite, Sqlite, Lmdb, Redis) if not peer.missing()]


def in_child(arguments: Sequence[str], **environment: str) -> Any:
    command = [sys.executable, "-m", "tests.benchmarks.calls", "--json", *arguments]
    return json.loads(subprocess.check_output(command, env=os.environ | environment | {"PYTHONPATH": str(PROJECT)}))


def compare(arguments: Sequence[str]) -> Outcome:
    results = in_child(arguments)
    (flush,) = results.pop("flush")
    disk = results.pop("disk")
    single, many = results.pop("spread")

    lines = [["µs per record", "kafkalite", "SQLite", "SQLite / kafkalite"]]
    for name, (own, theirs) in results.items():
        lines.append([name, *map(report.number, (own, theirs, theirs / own))])
    return Outcome(
        lines,
        f"A bare write and flush took {flush:,.0f} µs. After `vacuum`, the store took {disk[0] / disk[1]:.2f} of "
        f"SQLite's disk space. Appends to 2,000 partitions ran at {single / many:.2f} of the rate into one.",
    )


def compare_slow_flush(arguments: Sequence[str], folder: Path) -> Outcome:
    library = str(folder.resolve() / "slow_flush.so")
    subprocess.run(["cc", "-shared", "-fPIC", "-xc", "-", "-o", library], input=SLOW_FLUSH.encode(), check=True)
    slow_results = in_child(arguments, LD_PRELOAD=library)
    note = f"A bare write and flush took {slow_results.pop('flush')[0]:,.0f} µs."
    lines = [[name, *(f"{1e6 / cost_us:,.0f} records/s" for cost_us in row)] for name, row in slow_results.items()]
    return Outcome([["writers", *(peer.name for peer in slow_peers())], *lines], note)


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.benchmarks.calls", description=__doc__)
    parser.add_argument("flights", type=Path, nargs="?", help="default: the demo's sample, repeated")
    parser.add_argument("--events", type=int, default=EVENTS, help="fewer make every row shorter")
    parser.add_argument("--slow-flush", action="store_true")
    parser.add_argument("--directory", type=Path, metavar="PATH", help="where stores are created: the disk to measure")
    parser.add_argument("--json", action="store_true", help="measure in this process, and print the raw numbers")
    options = parser.parse_args(arguments)

    load = os.getloadavg()[0]
    with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as folder:
        if options.json:
            print(json.dumps(dict(measure(Path(folder), options))))
            return 0
        outcome = compare_slow_flush(arguments, Path(folder)) if options.slow_flush else compare(arguments)

    outcome.note += (
        f"\n\nMeasured on {time.strftime('%Y-%m-%d')}: {os.cpu_count()} processors, load {load:.1f} at the start, "
        f"Python {platform.python_version()}; kafkalite {kafkalite.__version__}, SQLite {sqlite3.sqlite_version}."
    )
    report.show(outcome)
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))

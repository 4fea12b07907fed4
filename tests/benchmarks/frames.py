"""Frames: the CPU time of a stage that reads a topic as a frame and stores another, beside the same stage on SQLite.

    python -m tests.benchmarks.frames [--rows 30000] [--calls 200] [--rounds 5] [--quick]

The rows are generated, and have the 19 columns of the New York flights. A stage reads all rows into Arrow, adds a
column, and stores the result. SQLite has a table with these columns, and is used through `sqlite3`, which leaves
`time_hour` as text. A call is one period of a `Processor`, whose handler reads 40 rows and sends them again. The CPU
time includes all threads, and each result is the median of the rounds.
"""

import argparse
import gc
import random
import sqlite3
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import pyarrow as pa
from pyarrow import compute

import kafkalite
from kafkalite.streams import Period, Processor

ROWS_PER_CALL = 40
PERIOD = timedelta(hours=1)
START = datetime(2013, 1, 1, tzinfo=UTC)


def generate_flights(count: int) -> pa.Table:
    """Return flights, `ROWS_PER_CALL` in each period. One in fifty is canceled, and has nulls."""
    choices = random.Random(0)
    rows = []
    for number in range(count):
        hour = START + PERIOD * (number // ROWS_PER_CALL)
        minute = choices.randrange(60)
        actual = {
            "dep_time": choices.randrange(2400),
            "dep_delay": float(choices.randrange(-10, 90)),
            "arr_time": choices.randrange(2400),
            "arr_delay": float(choices.randrange(-30, 90)),
            "air_time": float(choices.randrange(30, 400)),
        }
        planned = {
            "year": hour.year,
            "month": hour.month,
            "day": hour.day,
            "sched_dep_time": 100 * hour.hour + minute,
            "sched_arr_time": choices.randrange(2400),
            "carrier": choices.choice(["AA", "B6", "DL", "EV", "UA"]),
            "flight": choices.randrange(5000),
            "tailnum": f"N{choices.randrange(10_000, 13_000)}",
            "origin": choices.choice(["EWR", "JFK", "LGA"]),
            "dest": choices.choice(["ATL", "BOS", "LAX", "MIA", "ORD"]),
            "distance": choices.randrange(100, 3000),
            "hour": hour.hour,
            "minute": minute,
            "time_hour": hour,
        }
        is_canceled = number % 50 == 49
        rows.append(planned | (dict.fromkeys(actual) if is_canceled else actual))
    return pa.Table.from_pylist(rows)


def transform(flights: pa.Table) -> pa.Table:
    return flights.append_column("gain", compute.subtract(flights["dep_delay"], flights["arr_delay"]))


def cpu_seconds_of(step: Callable[[], object]) -> float:
    gc.collect()
    begin = time.process_time()
    step()
    return time.process_time() - begin


def measure_sqlite(flights: pa.Table, directory: Path) -> dict[str, float]:
    def insert(name: str, table: pa.Table) -> None:
        rows = zip(*(column.to_pylist() for column in table.columns), strict=True)
        with database:
            database.execute(f"CREATE TABLE {name} ({', '.join(table.column_names)})")
            database.executemany(f"INSERT INTO {name} VALUES ({', '.join('?' * table.num_columns)})", rows)

    def read() -> pa.Table:
        rows = database.execute("SELECT * FROM flights").fetchall()
        return pa.table(list(zip(*rows, strict=True)), schema=stored.schema)

    def stage() -> None:
        insert("gains", transform(read()))

    times = flights["time_hour"].cast(pa.string())
    stored = flights.set_column(flights.column_names.index("time_hour"), "time_hour", times)
    with closing(sqlite3.connect(directory / "flights.sqlite")) as database:
        database.execute("PRAGMA journal_mode=WAL")
        insert("flights", stored)
        return {"read": cpu_seconds_of(read), "stage": cpu_seconds_of(stage)}


def measure_kafkalite(flights: pa.Table, directory: Path) -> dict[str, float]:
    def read() -> pa.Table:
        return source.to_arrow().read_all()

    def append() -> None:
        store.topic("appended").append_table(transform(read()))

    def send() -> None:
        with store.transaction() as tx:
            tx.send_table(sent, transform(read()))

    with kafkalite.connect(directory / "flights.klite") as store:
        source = store.topic("flights")
        source.append_table(flights)
        sent = store.topic("sent")
        return {"read": cpu_seconds_of(read), "append": cpu_seconds_of(append), "send": cpu_seconds_of(send)}


def measure_calls(flights: pa.Table, directory: Path) -> dict[str, float]:
    """Return the CPU seconds of one call, in a backlog."""

    def copy(period: Period) -> None:
        period.tx.send_table(output, period.table(source), key="tailnum", timestamp="time_hour")

    with kafkalite.connect(directory / "calls.klite") as store:
        source = store.topic("flights")
        source.append_table(flights, key="tailnum", timestamp="time_hour")
        output = store.topic("copies")
        processor = Processor(store, "copy", [source], copy, size=PERIOD, grace=timedelta(0))
        seconds = cpu_seconds_of(partial(processor.run, until="final"))
        assert sum(output.end_offsets().values()) == len(flights)
    return {"call": seconds * ROWS_PER_CALL / len(flights)}


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for option, default in ("--rows", 30_000), ("--calls", 200), ("--rounds", 5):
        parser.add_argument(option, type=int, default=default)
    parser.add_argument("--quick", action="store_true", help="only check that the benchmark runs")
    parser.add_argument("--directory", type=Path, help="where to put the files")
    options = parser.parse_args(arguments)
    if options.quick:
        options.rows = 200
        options.calls = 3
        options.rounds = 1

    flights = generate_flights(options.rows)
    experiments = {
        "SQLite": partial(measure_sqlite, flights),
        "kafkalite": partial(measure_kafkalite, flights),
        "processor": partial(measure_calls, generate_flights(options.calls * ROWS_PER_CALL)),
    }
    rounds: dict[tuple[str, str], list[float]] = {}
    for system in [*experiments] * options.rounds:
        with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as place:
            for step, seconds in experiments[system](Path(place)).items():
                rounds.setdefault((system, step), []).append(seconds)
    medians = {name: statistics.median(seconds) for name, seconds in rounds.items()}

    print("| CPU time per row | kafkalite | SQLite | ratio |\n|---|--:|--:|--:|")
    for title, step, sqlite_step in (
        ("`to_arrow`", "read", "read"),
        ("a stage with `append_table`", "append", "stage"),
        ("a stage with `send_table`", "send", "stage"),
    ):
        ours_us = medians["kafkalite", step] * 1e6 / options.rows
        theirs_us = medians["SQLite", sqlite_step] * 1e6 / options.rows
        print(f"| {title} | {ours_us:.1f} µs | {theirs_us:.1f} µs | {ours_us / max(theirs_us, 1e-9):.2f} |")
    print(f"\nOne call of a processor, with {ROWS_PER_CALL} rows: {medians['processor', 'call'] * 1000:.2f} ms")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())

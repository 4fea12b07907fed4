"""Hourly windows over flights that are replayed with shifted dates, through a persistent query in its own process."""

import os
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, NamedTuple

import duckdb
import msgspec
import pyarrow as pa

import kafkalite
from examples.flights.flights import COLUMN, MISSING, Flight
from kafkalite.sql.catalog import CHECKPOINT, Catalog
from kafkalite.sql.persistent import committed_offsets
from tests.kit.procs import Child

TEXTS: Final = ("carrier", "tailnum", "origin", "dest", "time_hour")
YEAR_MS: Final = 365 * 86_400_000
PARTITIONS: Final = 3
APPEND_RECORDS: Final = 1000
POLL_SECONDS: Final = 0.05
STALL_SECONDS: Final = 120
AGGREGATES: Final = "origin, count(*) AS n, sum(distance) AS miles, avg(dep_delay) AS mean, max(dep_delay) AS worst"
QUERY: Final = f"""
    CREATE TABLE hourly AS SELECT window_start, {AGGREGATES}
    FROM flights WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 0 SECONDS) GROUP BY origin EMIT FINAL
"""


class Records(NamedTuple):
    """One year of flights, in the order of their time."""

    values: Sequence[dict[str, Any]]
    keys: Sequence[bytes | None]
    timestamps_ms: Sequence[int]


class Year(NamedTuple):
    """The query's process when it has read another year."""

    records: int
    """The records that it has read since it started."""
    cpu_seconds: float
    """The CPU time that it has used since it started."""
    memory_mib: float
    """Its anonymous resident memory, which excludes the store's mapped files."""
    state_entries: int
    """The largest number of entries that its state had at a commit during the year."""


def replay(path: Path, records: Records, years: int, *, backlog: bool, remote: bool = False) -> list[Year]:
    """Run the query, and check its result. With `backlog`, all years are written before it starts."""
    values = list(map(msgspec.json.encode, records.values))
    with kafkalite.connect(path) as store, ExitStack() as stack:
        topic = store.topic("flights", partitions=PARTITIONS)

        def append(year: int) -> None:
            for start in range(0, len(values), APPEND_RECORDS):
                part = slice(start, start + APPEND_RECORDS)
                times = [time_ms + year * YEAR_MS for time_ms in records.timestamps_ms[part]]
                topic.append_many(values[part], keys=records.keys[part], timestamps_ms=times)

        written = years if backlog else 1
        for year in range(written):
            append(year)
        store.sql(QUERY)
        location = f"kafka://{stack.enter_context(kafkalite.serve(store, port=0)).bootstrap}" if remote else str(path)
        runner = stack.enter_context(Child([sys.executable, "-m", "kafkalite", "sql", location, "--run"]))
        progress = _progress(store, runner)
        measured_years = []
        for year in range(years):
            if year >= written:
                append(year)
            read = peak = 0
            while read < (year + 1) * len(values):
                read, entries = next(progress)
                peak = max(peak, entries)
            measured_years.append(Year(read, *_usage(runner.pid), peak))
        _check(store, records, years)
    return measured_years


def _progress(store: kafkalite.Store, runner: Child) -> Iterator[tuple[int, int]]:
    """Yield the number of records read, and the largest size of the state since the last item."""
    definition = Catalog(store).queries["hourly"]
    keys: set[bytes | None] = set()
    position = 0
    changed_at = time.monotonic()

    while True:
        time.sleep(POLL_SECONDS)
        assert runner.is_running(), runner.complaints
        assert time.monotonic() - changed_at < STALL_SECONDS, "the query makes no progress"

        read = sum(partition.committed or 0 for partition in committed_offsets(store, definition))
        peak = 0
        for record in store.topic(definition.state_topic).read(0, start=position) if read else ():
            position = record.offset + 1
            changed_at = time.monotonic()
            if record.key == CHECKPOINT:  # the last record of a commit
                peak = max(peak, len(keys))
            elif record.value is None:
                keys.discard(record.key)
            else:
                keys.add(record.key)
        yield read, peak


def _usage(pid: int) -> tuple[float, float]:
    """Return a process's CPU time in seconds, and its anonymous resident memory in MiB."""
    ticks = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    anonymous_kib = Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"), int(anonymous_kib) / 1024


def _check(store: kafkalite.Store, records: Records, years: int) -> None:
    """Compare the rows with DuckDB's `time_bucket`, and check that each was written once. The last hour is open."""
    columns = {name: [value[name] for value in records.values] for name in ("origin", "distance", "dep_delay")}
    with duckdb.connect() as database:
        database.from_arrow(pa.table(columns | {"ms": records.timestamps_ms})).create_view("flights")
        expected = database.execute(f"""
            SELECT epoch_ms(time_bucket(INTERVAL 1 HOUR, epoch_ms(ms + year * {YEAR_MS}))) AS start, {AGGREGATES}
            FROM flights, range({years}) years(year) GROUP BY start, origin ORDER BY start, origin
        """).fetchall()
    closed = [row for row in expected if row[0] < expected[-1][0]]
    rows = store.sql("SELECT epoch_ms(window_start), origin, n, miles, mean, worst FROM hourly ORDER BY 1, 2")
    assert list(map(tuple, rows)) == closed
    (query,) = store.sql("SHOW QUERIES")
    assert query["read"] == years * len(records.values)
    assert query["written"] == len(closed)
    assert query["late"] == 0


def as_object(flight: Flight) -> dict[str, Any]:
    """A line of the file as a JSON object."""
    cells = flight.line.split(b",")
    return {
        name: None if cells[number] == MISSING else cells[number].decode() if name in TEXTS else int(cells[number])
        for name, number in COLUMN.items()
    }


def as_records(flights: Iterable[Flight]) -> Records:
    """Return the flights as records, in the order of their time."""
    ordered = sorted(flights, key=lambda flight: flight.timestamp_ms)
    times = [flight.timestamp_ms for flight in ordered]
    return Records(list(map(as_object, ordered)), [flight.key for flight in ordered], times)

"""The input of `examples/stream_processing`, and what plain Polars computes from all of it at once.

Run as a module, this kills runners of that pipeline: python -m … STORE KILLS SEED
"""

import importlib
import itertools
import os
import random
import signal
import sys
import threading
import traceback
from datetime import timedelta

import polars as pl
import pyarrow as pa
from polars.testing import assert_frame_equal

import kafkalite
from examples.flights.flights import HEADER, read_flights
from examples.stream_processing import load, pipeline
from examples.stream_processing.load import Tables
from kafkalite.streams import Period, run

HOUR = timedelta(hours=1)
Results = dict[str, pl.DataFrame]


def first_days(days: int, *, every: int = 1) -> Tables:
    """Return every nth of the demo's flights, with invented weather and seats. Some hours and planes have none."""
    lines = [row.line for row in read_flights(limit=1000 * days).rows]
    rows = load.read_csv(b"\n".join([HEADER, *lines])).filter(pl.col("day") <= days)
    flights = load.departures(rows).gather_every(every)

    hours = flights.select("origin", observed=pl.col("scheduled").dt.truncate("1h")).unique().sort("observed", "origin")
    weather = hours.with_columns(temperature=pl.int_range(pl.len()) / 4, visibility=10.0).gather_every(4, offset=1)
    airlines = flights.select(pl.col("carrier").unique().sort()).with_columns(airline=pl.col("carrier") + " Air")
    planes = flights.select(pl.col("tailnum").unique().sort()).with_columns(seats=pl.int_range(pl.len()))
    return Tables(flights, weather, airlines, planes.gather_every(2))


def stored(store: kafkalite.Store, name: str) -> pl.DataFrame:
    return pl.DataFrame(store.topic(name).to_arrow())


def expected_results(store: kafkalite.Store, tables: Tables) -> Results:
    """Compute every output from the tables. The store only says which partition each plane has."""
    partitions = stored(store, "flights").select("tailnum", "_partition").unique()
    arrivals = tables.flights.join(partitions, on="tailnum", how="left", maintain_order="left")
    hour = pl.col("scheduled").dt.truncate("1h")
    is_late = pl.col("scheduled").cum_max().over("_partition") >= hour + 3 * HOUR
    late = arrivals.filter(is_late).drop("_partition")
    flights = arrivals.filter(~is_late).drop("_partition").sort("scheduled")

    enriched = flights.join(tables.airlines, on="carrier", how="left").join(tables.planes, on="tailnum", how="left")
    joined = enriched.sort("scheduled").join_asof(
        tables.weather, left_on="scheduled", right_on="observed", by="origin", check_sortedness=False
    )
    hourly = flights.group_by("origin", hour=hour).agg(
        flights=pl.len().cast(pl.Int64), mean_delay=pl.mean("delay"), p95_delay=pl.quantile("delay", 0.95, "linear")
    )

    is_first = (pl.col("scheduled").diff() > 12 * HOUR).fill_null(True)
    numbered = flights.with_columns(number=is_first.cum_sum().over("tailnum"))
    sessions = numbered.group_by("tailnum", "number").agg(
        first=pl.min("scheduled"), last=pl.max("scheduled"), flights=pl.len().cast(pl.Int64)
    )
    end = max(flights.select(hour.max()).item(), tables.weather["observed"].max()) + HOUR
    return {
        "joined": joined,
        "hourly": hourly,
        "alerts": hourly.filter(pl.col("mean_delay") > 30),
        "sessions": sessions.filter(pl.col("last") + 12 * HOUR < end).drop("number"),
        "airports.late": late,
    }


def assert_equals_polars(store: kafkalite.Store, tables: Tables) -> None:
    expected = expected_results(store, tables)
    late = expected.pop("airports.late")

    for name, rows in expected.items():
        assert len(rows) > 0, f"the input is too small to test {name}"
        actual = stored(store, name).select(pl.exclude("^_.*$"))
        assert_frame_equal(actual.sort(actual.columns), rows.sort(actual.columns), check_column_order=False)

    copies = []
    if "airports.late" in store.topics():
        copies = [record.value for record in store.topic("airports.late", value=kafkalite.JSON).read()]
    assert sorted((copy["tailnum"], copy["delay"]) for copy in copies) == sorted(late["tailnum", "delay"].rows())


def run_to_the_end(store: kafkalite.Store, max_periods: int = 1) -> run.Counts:
    return pipeline.processor(store, pipeline.Airports(store), max_periods=max_periods).run(until="final")


def run_until_killed(target: str, fatal_call: int, delay_s: float) -> None:
    """Die this long after a call, and at the latest in the third, so that the input lasts at any speed."""
    run.COMMIT_SECONDS = 0
    store = kafkalite.connect(target)
    airports = pipeline.Airports(store)
    calls = itertools.count(1)

    def handle(period: Period) -> None:
        airports(period)
        call = next(calls)
        if call == fatal_call:
            threading.Timer(delay_s, os.kill, [os.getpid(), signal.SIGKILL]).start()
        if call == 3:
            os.kill(os.getpid(), signal.SIGKILL)

    pipeline.processor(store, handle).run(until="final")


def kill_runners(target: str, kills: int, seed: int) -> None:
    """Fork each runner, which saves its imports. Polars would hang in a child if this process had used it."""
    chance = random.Random(seed)
    for _ in range(kills):
        fatal_call = chance.choice([1, 2])
        delay_s = chance.uniform(0, 0.02)
        pid = os.fork()
        if pid == 0:
            try:
                run_until_killed(target, fatal_call, delay_s)
            except BaseException:
                traceback.print_exc()
            os._exit(1)
        _, status = os.waitpid(pid, 0)
        assert os.waitstatus_to_exitcode(status) == -signal.SIGKILL


if __name__ == "__main__":
    # Each runner would otherwise import these, and pandas for its first array.
    for module in ("kafkalite.api.export", "kafkalite.api.writing.tables", "kafkalite.network.client.backend"):
        importlib.import_module(module)
    pa.array([0])

    kill_runners(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))

"""Stream processing by event time: windows, joins and sessions in Python, with the same result in every replay.

    def count_delays(period: Period) -> None:
        flights = pl.from_arrow(period.table(departures))
        delays = flights.group_by("origin").agg(pl.median("delay"), hour=pl.lit(period.start))
        period.tx.send_table(hourly, delays, key="origin", timestamp="hour")

    Processor(store, "delays", [departures], count_delays, size=timedelta(hours=1), grace=timedelta(hours=2)).run()

kafkalite knows when a period is complete, and commits its results exactly once. Polars or DuckDB do the rest. This
package needs the extra `sql`, and shares its rule for time with streaming SQL (`kafkalite.sql.event_time`).

Modules:

    processor    `Processor`: checks its arguments, and starts runs
    schedule     where periods begin and close
    run          one run: reads, calls the handler, and commits
    inputs       reads the slowest partition, and holds the records of open periods
    period       `Period`, and a topic's records as its table
    checkpoint   what the store keeps of a processor

Terms:

    *period*       An interval of event time, whose records the handler gets together.
    *open period*  One that the handler has not been called for.
    *held record*  A record of an open period. It is kept in memory, and read again after a restart.

Stream time, watermark, late, idle, window and state topic are terms of `sql`. Chunk is from `storage`, column from
`formats`, and claim from `backend`.
"""

from kafkalite.runtime.extras import Extra

with Extra("kafkalite.streams", "sql", error=ModuleNotFoundError):
    from kafkalite.streams.period import Period
    from kafkalite.streams.processor import Processor

__all__ = ["Period", "Processor"]

"""New York's flights, enriched and joined with the weather, with hourly windows, sessions and alerts, exactly once.

No step assumes that a period is one hour long, so the results are the same with any `max_periods`.
"""

import argparse
from collections.abc import Callable
from datetime import timedelta

import polars as pl

import kafkalite
from kafkalite.streams import Period, Processor

HOUR = timedelta(hours=1)
GRACE = timedelta(hours=2)
SESSION_GAP = timedelta(hours=12)
ALERT_DELAY_MINUTES = 30
OUTPUTS = ("joined", "hourly", "alerts", "sessions")


class Airports:
    """The handler, with its lookup tables and its output topics."""

    def __init__(self, store: kafkalite.Store) -> None:
        # The handler runs inside a transaction, so whole topics are read before it starts.
        self.airlines = pl.DataFrame(store.topic("airlines").to_arrow()).select("carrier", "airline")
        self.planes = pl.DataFrame(store.topic("planes").to_arrow()).select("tailnum", "seats")
        self.outputs = {name: store.topic(name) for name in OUTPUTS}

    def __call__(self, period: Period) -> None:
        """Compute and send the results of a period."""
        flights = pl.DataFrame(period.table("flights")).select(pl.exclude("^_.*$"))  # without `_offset` and the like
        flights = flights.join(self.airlines, on="carrier", how="left", maintain_order="left")
        flights = flights.join(self.planes, on="tailnum", how="left", maintain_order="left")
        joined = with_weather(period, flights)
        period.tx.send_table(self.outputs["joined"], joined, key="origin", timestamp="scheduled")

        hourly = by_hour(flights)
        alerts = hourly.filter(pl.col("mean_delay") > ALERT_DELAY_MINUTES)
        period.tx.send_table(self.outputs["hourly"], hourly, key="origin", timestamp="hour")
        period.tx.send_table(self.outputs["alerts"], alerts, key="origin", timestamp="hour")

        sessions = ended_sessions(period, flights)
        period.tx.send_table(self.outputs["sessions"], sessions, key="tailnum", timestamp="last")


def after_state(period: Period, name: str, rows: pl.DataFrame) -> pl.DataFrame:
    """Return the rows that the previous call has kept under a name, followed by new ones."""
    if name not in period.state:
        return rows
    return pl.concat([pl.DataFrame(period.state[name]), rows])


def with_weather(period: Period, flights: pl.DataFrame) -> pl.DataFrame:
    """Add the airport's latest report as of each flight's time. That report may be from an earlier period."""
    reports = pl.DataFrame(period.table("weather")).select("origin", "observed", "temperature", "visibility")
    reports = after_state(period, "weather", reports)
    period.state["weather"] = reports.unique("origin", keep="last", maintain_order=True)

    # A period's tables are sorted by time, which Polars cannot verify for a join with `by`.
    return flights.join_asof(reports, left_on="scheduled", right_on="observed", by="origin", check_sortedness=False)


def by_hour(flights: pl.DataFrame) -> pl.DataFrame:
    """Summarize each airport's hours."""
    hours = flights.group_by("origin", hour=pl.col("scheduled").dt.truncate(HOUR)).agg(
        flights=pl.len().cast(pl.Int64),
        mean_delay=pl.col("delay").mean(),
        p95_delay=pl.col("delay").quantile(0.95, interpolation="linear"),
    )
    return hours.sort("hour", "origin")


def ended_sessions(period: Period, flights: pl.DataFrame) -> pl.DataFrame:
    """Return the sessions that no later flight can extend, and keep the others in the state."""
    # Each flight starts as a session of its own, and is merged with its plane's previous one if that is near enough.
    spans = flights.select("tailnum", first="scheduled", last="scheduled", flights=pl.lit(1, pl.Int64))
    spans = after_state(period, "sessions", spans).sort("tailnum", "first")
    is_other_plane = pl.col("tailnum").ne_missing(pl.col("tailnum").shift())
    is_after_gap = pl.col("first") - pl.col("last").shift() > SESSION_GAP
    numbered = spans.group_by("tailnum", number=(is_other_plane | is_after_gap).cum_sum())
    sessions = numbered.agg(pl.min("first"), pl.max("last"), pl.sum("flights")).drop("number")

    has_ended = pl.col("last") < period.end - SESSION_GAP
    period.state["sessions"] = sessions.filter(~has_ended)
    return sessions.filter(has_ended).sort("last", "tailnum")


def processor(
    store: kafkalite.Store,
    handler: Callable[[Period], None],
    *,
    max_periods: int = 1,
    idle: timedelta = timedelta(seconds=30),
) -> Processor:
    """Return the processor that calls a handler for each hour of flights and weather."""
    topics = ["flights", "weather"]
    return Processor(store, "airports", topics, handler, size=HOUR, grace=GRACE, max_periods=max_periods, idle=idle)


def main() -> None:
    """Process the store that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("store", nargs="?", default="flights.klite", help="a path or a kafka:// URL")
    parser.add_argument("--until", choices=["end", "final"], help="stop after the existing records")
    parser.add_argument("--max-periods", type=int, default=1, help="how many hours one call may cover")
    parser.add_argument("--reset", action="store_true", help="empty the outputs, and start over")
    arguments = parser.parse_args()

    with kafkalite.connect(arguments.store, create=False) as store:
        airports = processor(store, Airports(store), max_periods=arguments.max_periods)
        if arguments.reset:
            airports.reset(outputs=OUTPUTS)
        counts = airports.run(until=arguments.until)
    print(f"{counts.period_count} hours, {counts.record_count} records, {counts.late_count} late")


if __name__ == "__main__":
    main()

"""The table for `docs/benchmarks.md`: the worst rows and the typical ones, in words that need no look at the source."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from tests.benchmarks import report
from tests.benchmarks.wide.inputs import Data
from tests.benchmarks.wide.rows import Result, Row

SHOWN_ROWS: Final = 10
"""How many of the worst rows the table has, and how many typical ones."""

TITLES: Final = {
    "start": "Start Python, open a store of {records}, and append one",
    "reopen": "Open a store of {records}, append one and close it, 20 times",
    "cli-help": "Run `kafkalite --help`",
    "cli-produce": "Store {size} lines with `kafkalite produce`",
    "cli-produce-json": "Store {records} with `kafkalite produce --json`",
    "cli-produce-csv": "Import {size} rows of CSV with `kafkalite produce`",
    "cli-consume": "Print {records} with `kafkalite consume`",
    "cli-consume-json": "Print {records} with `kafkalite consume --json`",
    "cli-sql": "Aggregate {records} with `kafkalite sql`",
    "cli-sql-csv": "Print {records} with `kafkalite sql --csv`",
    "read": "Read {records}",
    "tail": "Read the last ten records of each partition, among {size}, 20 times",
    "read-by-time": "Read the last 100 of {records} by their time, 20 times",
    "read-no-news": "Check a topic of {records} for new ones, 200 times",
    "read-reverse": "Read {records}, newest first",
    "items": "Read the latest record of each key, among {size}",
    "history": "Read the history of 200 keys, among {records}",
    "key-scan": "Read the history of ten keys without a key index, among {records}",
    "keys": "List the keys of {records}",
    "upcast": "Read {records}, and convert each to a newer class",
    "projection": "Apply {records} to a table in SQLite",
    "append-many-10": "Append {records}, ten at a time",
    "append-many-1000": "Append {records}, 1,000 at a time",
    "append-blobs": "Append {records}, one at a time",
    "transaction": "Commit {size} transactions of two records",
    "producer": "Send {records} through a producer",
    "create-topics": "Create {size} topics",
    "delayed": "Schedule {records}, and read them when they are due",
    "timer-cancel": "Set and cancel 200 timers, while {size} others wait",
    "sql-filter": "Filter {records} with SQL, twice",
    "sql-aggregate": "Aggregate {records} with SQL, twice",
    "sql-small": "Run ten SQL queries on {records}",
    "sql-by-key": "Count one key's records with SQL, among {size}, ten times",
    "sql-join": "Join {records} with themselves in SQL, twice",
    "sql-rows": "Fetch {size} rows of a SQL query as Python objects",
    "to-arrow": "Read {records} as an Arrow table",
    "append-table": "Append an Arrow table of {size} rows",
    "job-loop": "Process {size} jobs in a loop",
    "job-retry": "Process {size} jobs, and retry every second one",
    "job-reject": "Reject {size} jobs, and read their dead letters",
    "group-rejoin": "Join a group, process ten of {records} and leave, 20 times",
    "group-lag": "List the lag of {size} groups, ten times",
    "pool": "Process {records} in a consumer group's pool",
    "pool-by-key": "Process {records} in a pool that orders by key",
    "pool-of-jobs": "Process {size} jobs in a pool",
    "delete-key": "Delete 20 keys one at a time, among {records}",
    "compact": "Compact a topic of {records}",
    "backup": "Back up a store of {records}",
    "check": "Check a store of {records}",
    "mirror": "Mirror {records} to another store",
    "repartition": "Repartition {records} into eight partitions",
    "aio-read": "Read {records} with asyncio",
    "aio-append": "Append {records} with asyncio, one at a time",
    "aio-transaction": "Commit {size} transactions with asyncio",
    "aio-gather": "Send {records}, each in an asyncio task of its own",
    "aio-job-loop": "Process {size} jobs in an asyncio loop",
    "url-read": "Read {records} from a server",
    "url-tail": "Read the last ten records of each partition from a server, among {size}, ten times",
    "url-append-many": "Append {records} to a server, 1,000 at a time",
    "url-transaction": "Commit {size} transactions on a server",
}
"""What each row does, by its name. `{size}` is the size of its input, and `{records}` is that with its noun."""

SHAPES: Final = {
    "wide": "100 fields",
    "long keys": "keys of 200 characters",
    "headers": "four headers",
    "dataclass": "dataclasses",
    "pydantic": "Pydantic models",
    "blobs": "200 kB each",
}
PEERS: Final = {
    "sqlite3": "SQLite",
    "sqlite3, thread": "SQLite in a thread",
    "sqlite3 shell": "SQLite's shell",
    "DuckDB, JSON": "DuckDB on a JSON file",
    "DuckDB, table": "DuckDB on its own table",
    "bare click": "a minimal Click program",
}
"""The peers whose short names do not explain themselves."""

type Measurement = tuple[Row, Result]


def ratio_of(measurement: Measurement) -> float:
    _, result = measurement
    return result.own_seconds / result.peer_seconds


def title_of(name: str, data: Data) -> str:
    """Return what a row does, followed by the ways in which its input is not the plain one."""
    size = f"{data.size:,}"
    records = "one record" if data.size == 1 else f"{size} records"
    title = TITLES[name].format(size=size, records=records)

    details = []
    if data.shape != "plain":
        details.append(SHAPES[data.shape])
    if data.partitions > 1:
        details.append(f"{data.partitions:,} partitions")
    if data.indexed:
        details.append("key index")

    if not details:
        return title
    return f"{title} ({', '.join(details)})"


def cells_of(measurement: Measurement) -> list[str]:
    row, result = measurement
    return [
        title_of(row.name, row.data),
        f"{report.number(result.own_seconds * 1000)} ms",
        PEERS.get(row.peer_name, row.peer_name),
        f"{report.number(result.peer_seconds * 1000)} ms",
        report.number(ratio_of(measurement)),
    ]


@dataclass
class Excerpt:
    """The rows with the highest ratios, each kind of work only once, and the rows around the median ratio."""

    measurements: Sequence[Measurement]
    note: str

    def table(self) -> list[list[str]]:
        ranked = sorted(self.measurements, key=ratio_of, reverse=True)

        worst_by_name: dict[str, Measurement] = {}
        for row, result in ranked:
            worst_by_name.setdefault(row.name, (row, result))
        worst = list(worst_by_name.values())[:SHOWN_ROWS]

        first_typical = max(0, (len(ranked) - SHOWN_ROWS) // 2)
        typical = ranked[first_typical : first_typical + SHOWN_ROWS]

        lines = [["CPU time (lower is better)", "kafkalite", "Alternative", "Its time", "kafkalite / alternative"]]
        for heading, measurements in (("**The worst**", worst), ("**Typical**", typical)):
            lines.append([heading, "", "", "", ""])
            lines.extend(map(cells_of, measurements))
        return lines

    def notes(self) -> list[str]:
        ratios = [ratio_of(measurement) for measurement in self.measurements]
        wins = [ratio for ratio in ratios if ratio < 1]
        summary = (
            f"The command prints all {len(ratios)} rows. Their median ratio is "
            f"{report.number(statistics.median(ratios))}, and {len(wins)} of them are below 1."
        )
        return [summary, self.note]

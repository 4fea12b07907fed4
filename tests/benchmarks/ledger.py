"""`python -m tests.benchmarks.ledger`: an event-sourced application, beside a SQLite table of events.

The table has an index on (stream, position). Each account has 50 events, and one feed has 50,000. They are interleaved,
and stored in commits of 100. Both systems decode the events with msgspec, and flush each command. Each answer of
kafkalite is compared with SQLite's.
"""

import argparse
import random
import sqlite3
import statistics
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from functools import partial
from itertools import batched, count, islice
from pathlib import Path
from typing import Any, Final

import msgspec

import kafkalite
from tests.benchmarks import report

SIZES: Final = (100_000, 5_000_000)
FEED: Final = "feed"
FEED_EVENTS: Final = 50_000
DEPTH: Final = 40_000
PAGE: Final = 20
ACCOUNT_EVENTS: Final = 50
ACCOUNTS_PER_USER: Final = 100
COMMIT_EVENTS: Final = 100
CALLS: Final = 500
MARK: Final = "<!-- ledger: `python -m tests.benchmarks.ledger --markdown` writes what follows -->"

SCHEMA: Final = """
    PRAGMA journal_mode=WAL;
    PRAGMA synchronous=OFF;
    PRAGMA cache_size=-262144;
    CREATE TABLE events (id INTEGER PRIMARY KEY, stream TEXT, position INTEGER, data BLOB, UNIQUE (stream, position));
"""
INSERT: Final = "INSERT INTO events (stream, position, data) VALUES (?, ?, ?)"
ADD_TO_BALANCE: Final = (
    "INSERT INTO balances VALUES (?, ?) ON CONFLICT (account) DO UPDATE SET balance = balance + excluded.balance"
)


class Deposited(msgspec.Struct, tag=True):
    amount: int
    reference: str


class Withdrawn(msgspec.Struct, tag=True):
    amount: int
    reference: str


Event = Deposited | Withdrawn
decode = msgspec.json.Decoder(Event).decode


def change_of(event: Event) -> int:
    return event.amount if isinstance(event, Deposited) else -event.amount


def account_name(number: int) -> str:
    return f"user-{number // ACCOUNTS_PER_USER}/{number % ACCOUNTS_PER_USER}"


def account_count(size: int) -> int:
    return (size - FEED_EVENTS) // ACCOUNT_EVENTS


def history(size: int) -> Iterator[tuple[str, Event]]:
    """Yield each event with its stream."""
    account_numbers = count()
    for number in range(size):
        is_feed = number % (size // FEED_EVENTS) == 0
        stream = FEED if is_feed else account_name(next(account_numbers) % account_count(size))
        kind = Withdrawn if number % 3 == 0 else Deposited
        yield stream, kind(number % 100, f"invoice {number}")


def read_model(path: Path) -> sqlite3.Connection:
    connection = sqlite3.connect(path)
    connection.executescript("PRAGMA journal_mode=WAL; CREATE TABLE balances (account TEXT PRIMARY KEY, balance INT)")
    return connection


def total_of(connection: sqlite3.Connection) -> tuple[int, int]:
    return connection.execute("SELECT count(*), sum(balance) FROM balances").fetchone()


class OnKafkalite:
    def __init__(self, directory: Path, size: int) -> None:
        self._directory = directory
        self._store = kafkalite.connect(directory / "events.klite", durability="none")
        self._events = self._store.topic("events", key=str, value=Event, key_index=True)
        for commit in batched(history(size), COMMIT_EVENTS, strict=False):
            streams, events = zip(*commit, strict=True)
            self._events.append_many(events, keys=streams)
        self._store.alter(durability="commit")
        self._store.flush()
        self._deep_end = next(islice(self._events.read(key=FEED), FEED_EVENTS - DEPTH, None)).offset

    def close(self) -> None:
        self._store.close()

    def command(self, account: str) -> int:
        records = list(self._events.read(key=account))
        balance = sum(change_of(record.value) for record in records)
        self._events.append(Deposited(1, "interest"), key=account, expected_key_offset=records[-1].offset)
        return balance

    def newest_page(self) -> list[Event]:
        return [record.value for record in islice(self._events.read(key=FEED, reverse=True), PAGE)]

    def deep_page(self) -> list[Event]:
        records = self._events.read(key=FEED, reverse=True, until=self._deep_end)
        return [record.value for record in islice(records, PAGE)]

    def accounts(self, prefix: str) -> list[str]:
        return list(self._events.keys(prefix=prefix))

    def rebuild(self, name: str) -> tuple[int, int]:
        def apply(record: kafkalite.Record[str, Event], cursor: sqlite3.Cursor) -> None:
            cursor.execute(ADD_TO_BALANCE, (record.key, change_of(record.value)))

        with closing(read_model(self._directory / f"kafkalite-{name}.db")) as connection:
            self._store.projection(name, self._events, connection, apply).catch_up()
            return total_of(connection)


class OnSqlite:
    def __init__(self, directory: Path, size: int) -> None:
        self._directory = directory
        self._table = sqlite3.connect(directory / "events.db")
        self._table.executescript(SCHEMA)
        positions = Counter[str]()
        with self._table:
            for stream, event in history(size):
                self._table.execute(INSERT, (stream, positions[stream], msgspec.json.encode(event)))
                positions[stream] += 1
        self._table.executescript("PRAGMA synchronous=FULL; PRAGMA wal_checkpoint(TRUNCATE); ANALYZE")

    def close(self) -> None:
        self._table.close()

    def command(self, account: str) -> int:
        query = "SELECT position, data FROM events WHERE stream = ? ORDER BY position"
        rows = self._table.execute(query, (account,)).fetchall()
        balance = sum(change_of(decode(data)) for _, data in rows)
        with self._table:
            self._table.execute(INSERT, (account, rows[-1][0] + 1, msgspec.json.encode(Deposited(1, "interest"))))
        return balance

    def newest_page(self) -> list[Event]:
        query = "SELECT data FROM events WHERE stream = ? ORDER BY position DESC LIMIT ?"
        return [decode(data) for (data,) in self._table.execute(query, (FEED, PAGE))]

    def deep_page(self) -> list[Event]:
        query = "SELECT data FROM events WHERE stream = ? AND position < ? ORDER BY position DESC LIMIT ?"
        return [decode(data) for (data,) in self._table.execute(query, (FEED, FEED_EVENTS - DEPTH, PAGE))]

    def accounts(self, prefix: str) -> list[str]:
        query = "SELECT DISTINCT stream FROM events WHERE stream >= ? AND stream < ? ORDER BY stream"
        return [stream for (stream,) in self._table.execute(query, (prefix, f"{prefix}\x7f"))]

    def rebuild(self, name: str) -> tuple[int, int]:
        with closing(read_model(self._directory / f"sqlite-{name}.db")) as connection:
            cursor = connection.cursor()
            with connection:
                for stream, data in self._table.execute("SELECT stream, data FROM events ORDER BY id"):
                    cursor.execute(ADD_TO_BALANCE, (stream, change_of(decode(data))))
            return total_of(connection)


def median_seconds(systems: Sequence[Any], method: str, arguments: Sequence[tuple[Any, ...]]) -> list[float]:
    """Call a method of the systems in turns, check that they agree, and return the median time of each."""
    samples: list[list[float]] = [[] for _ in systems]
    for call_arguments in arguments:
        answers = []
        for system, seconds in zip(systems, samples, strict=True):
            call: Callable[[], object] = partial(getattr(system, method), *call_arguments)
            began = time.perf_counter()
            answers.append(call())
            seconds.append(time.perf_counter() - began)
        assert answers[0] == answers[1], (method, call_arguments)
    return [statistics.median(seconds) for seconds in samples]


def measure(directory: Path, size: int) -> Iterator[report.Cost]:
    chance = random.Random(0)
    accounts = [(account_name(number),) for number in chance.sample(range(account_count(size)), CALLS)]
    prefixes = [(f"user-{chance.randrange(account_count(size) // ACCOUNTS_PER_USER)}/",) for _ in range(CALLS)]
    rows = [
        (f"A command on {ACCOUNT_EVENTS} events", "command", accounts, 1),
        (f"The newest {PAGE} events", "newest_page", [()] * CALLS, 1),
        (f"The page {DEPTH:,} events deep", "deep_page", [()] * CALLS, 1),
        (f"{ACCOUNTS_PER_USER} keys with a prefix", "accounts", prefixes, 1),
        ("Rebuild a projection, per event", "rebuild", [("first",), ("second",), ("third",)], size),
    ]

    with closing(OnKafkalite(directory, size)) as own, closing(OnSqlite(directory, size)) as peer:
        for name, method, arguments, units in rows:
            own_us, peer_us = (seconds * 1e6 / units for seconds in median_seconds((own, peer), method, arguments))
            yield report.Cost(f"{name}, among {size:,}", "µs", own_us, peer_us)


def main(arguments: Sequence[str] | None = None) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--events", type=int, nargs="+", default=SIZES, metavar="N", help="multiples of 100,000")
    parser.add_argument("--markdown", type=Path, metavar="PAGE", help="also write the table into this page")
    report.add_directory_option(parser)
    options = parser.parse_args(arguments)
    if any(size <= 0 or size % SIZES[0] for size in options.events):
        parser.error(f"--events {options.events} is not valid: pass multiples of {SIZES[0]}")

    conditions = report.Conditions(options.directory)
    costs: list[report.Cost] = []
    for size in options.events:
        with tempfile.TemporaryDirectory(prefix="kafkalite-benchmark-", dir=options.directory) as directory:
            costs += measure(Path(directory), size)

    note = f"{conditions.describe([f'SQLite {sqlite3.sqlite_version}'])} Medians."
    comparison = report.Comparison("SQLite", costs, note)
    report.show(comparison)
    if options.markdown:
        report.renew(options.markdown, comparison, MARK)
    return 0


if __name__ == "__main__":
    sys.exit(main())

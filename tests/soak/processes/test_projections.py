"""Projections that are killed at random apply each event once, and never show half of a transfer."""

import importlib
import itertools
import os
import random
import sqlite3
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from typing import Any

import confluent_kafka
import psycopg
import pytest

import kafkalite
from kafkalite import Record, Store, Topic
from tests.kit import budget, procs
from tests.kit.postgres import postgres

PARTITIONS = 4
ACCOUNTS = 16
SCHEMA = "CREATE TABLE balances (account TEXT PRIMARY KEY, balance INTEGER, events INTEGER)"
UPSERT = (
    "INSERT INTO balances VALUES (?, ?, 1) ON CONFLICT (account) "
    "DO UPDATE SET balance = balances.balance + excluded.balance, events = balances.events + 1"
)


@pytest.fixture(params=["sqlite", "duckdb", pytest.param("postgresql", marks=pytest.mark.needs("psql"))])
def database_url(request: pytest.FixtureRequest, open_to_all: Path) -> Iterator[str]:
    if request.param == "postgresql":
        with postgres(open_to_all) as url:
            yield url
    else:
        yield f"{open_to_all}/read.{request.param}"


def connect(url: str, variant: int = 0) -> Any:
    """Connect in one of the driver's modes."""
    if url.endswith(".duckdb"):
        import duckdb

        return duckdb.connect(url, config={"threads": 1})
    if url.endswith(".sqlite"):
        modes: list[dict[str, Any]] = [{}, {"isolation_level": None}, {"autocommit": True}, {"autocommit": False}]
        return sqlite3.connect(url, timeout=60, **modes[variant % len(modes)])

    connection = psycopg.connect(url, autocommit=variant % 3 == 0)
    if variant % 3 == 2:
        connection.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
    return connection


def events_of(store: Store) -> Topic[str, int]:
    return store.topic("events", key=str, value=kafkalite.json(int), partitions=PARTITIONS)


def apply_for(url: str) -> Callable[[Record[str, int], Any], None]:
    statement = UPSERT.replace("?", "%s") if url.startswith("postgresql:") else UPSERT
    return lambda record, cursor: cursor.execute(statement, (record.key, record.value))


def total(connection: Any) -> int:
    ((amount,),) = connection.execute("SELECT coalesce(sum(balance), 0) FROM balances").fetchall()
    return int(amount)


def project(location: str, url: str, variant: int) -> None:
    """Run in a child until it is killed. Only this process can observe a DuckDB file that it has open."""
    connection = connect(url, variant)
    apply = apply_for(url)
    calls = itertools.count()

    def announce_and_apply(record: Record[str, int], cursor: Any) -> None:
        apply(record, cursor)
        if next(calls) == 0:
            report(f"applying {os.getpid()}")

    def report_totals(cursor: Any) -> None:
        while True:
            report(f"total {total(cursor)}")
            time.sleep(0.005)

    if url.endswith(".duckdb"):
        threading.Thread(target=report_totals, args=(connection.cursor(),), daemon=True).start()
    with kafkalite.connect(location) as store:
        store.projection("balances", events_of(store), connection, announce_and_apply).run()


def launch(location: str, url: str) -> None:
    """Fork a projection for each line of input, which is much cheaper than a new interpreter."""
    assert sys.platform != "win32"
    importlib.import_module("kafkalite.network.client.backend")
    for variant in sys.stdin:
        pid = os.fork()
        if pid == 0:
            project(location, url, int(variant))
        _, status = os.waitpid(pid, 0)
        assert os.waitstatus_to_exitcode(status) == -procs.KILL
        report("killed")


def report(line: str) -> None:
    """Print a line in one write, so that neither a kill nor another thread splits it."""
    os.write(sys.stdout.fileno(), f"{line}\n".encode())


def transfers(chance: random.Random, stop: threading.Event) -> Iterator[list[tuple[int, int]]]:
    """Yield the accounts and amounts of each transfer."""
    while not stop.wait(chance.uniform(0, 0.15)):
        payer, payee = chance.sample(range(ACCOUNTS), 2)
        amount = chance.randint(1, 100)
        yield [(payer, -amount), (payee, amount)]


def write_directly(store: Store, chance: random.Random, stop: threading.Event) -> None:
    events = events_of(store)
    for transfer in transfers(chance, stop):
        with store.transaction() as transaction:
            for account, amount in transfer:
                transaction.send(events, amount, key=str(account), partition=account % PARTITIONS)


def write_as_kafka_client(address: str, name: str, chance: random.Random, stop: threading.Event) -> None:
    """Store the halves of each transfer one after the other, and abort some transfers after the first."""

    producer = confluent_kafka.Producer({"bootstrap.servers": address, "transactional.id": name, "linger.ms": 0})
    producer.init_transactions()
    for transfer in transfers(chance, stop):
        is_aborted = chance.random() < 0.2
        producer.begin_transaction()
        for account, amount in transfer[:1] if is_aborted else transfer:
            producer.produce("events", str(amount), str(account), partition=account % PARTITIONS)
            producer.flush()
        if is_aborted:
            producer.abort_transaction()
        else:
            producer.commit_transaction()


def observe(url: str, totals: Counter[int], stop: threading.Event) -> None:
    with closing(connect(url)) as connection:
        while not stop.wait(0.005):
            totals[total(connection)] += 1


def kill_projections(location: str, url: str, kills: int, chance: random.Random) -> Counter[int]:
    """Kill processes soon after they have begun to apply events. Return the totals that they have observed."""
    process_count = 1 if url.endswith(".duckdb") else 2
    with ExitStack() as stack:
        launchers = [
            stack.enter_context(procs.function(f"{__name__}:launch", location, url)) for _ in range(process_count)
        ]
        for launcher in launchers:
            launcher.say("0")

        for variant in range(kills):
            launcher = chance.choice(launchers)
            _, pid = launcher.wait_for("applying", timeout=180).split()
            time.sleep(chance.choice([0, chance.uniform(0, 0.01), chance.uniform(0, 0.3)]))
            os.kill(int(pid), procs.KILL)
            launcher.wait_for("killed")
            launcher.say(str(variant))

        assert all(launcher.is_running() for launcher in launchers)
    lines = [line for launcher in launchers for line in launcher.lines]
    return Counter(int(line.split()[1]) for line in lines if line.startswith("total "))


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("is_remote", [False, True], ids=["file", "server"])
def test_killed_projections_show_only_whole_transfers(
    tmp_path: Path, database_url: str, is_remote: bool, seed: int
) -> None:
    """One writer uses kafkalite's transactions, and two use those of a Kafka client."""
    procs.need_signals()
    chance = random.Random(seed)
    kills = budget.size(8, release=100)
    with closing(connect(database_url)) as connection:
        if database_url.endswith(".sqlite"):
            connection.execute("PRAGMA journal_mode = WAL")
        connection.execute(SCHEMA)

    with kafkalite.connect(tmp_path / "bank.klite") as store, kafkalite.serve(store, port=0) as server:
        events = events_of(store)
        address = f"127.0.0.1:{server.port}"
        location = f"kafka://{address}" if is_remote else store.location
        stop = threading.Event()
        totals = Counter[int]()
        jobs: list[Callable[[threading.Event], None]] = [
            partial(write_directly, store, random.Random(seed + 1)),
            partial(write_as_kafka_client, address, "first", random.Random(seed + 2)),
            partial(write_as_kafka_client, address, "second", random.Random(seed + 3)),
        ]
        if not database_url.endswith(".duckdb"):
            jobs.append(partial(observe, database_url, totals))

        with ThreadPoolExecutor(len(jobs)) as threads:
            futures = [threads.submit(job, stop) for job in jobs]
            try:
                child_totals = kill_projections(location, database_url, kills, chance)
            finally:
                stop.set()
        for future in futures:
            future.result()
        totals += child_totals

        with closing(connect(database_url)) as connection:
            store.projection("balances", events, connection, apply_for(database_url)).catch_up()
            rows = connection.execute("SELECT account, balance, events FROM balances").fetchall()
        records = list(events.read())
        lag = store.admin.groups("kafkalite-projection-balances")[0].lag

    print(f"{kills} kills, {len(records)} events, observed totals: {dict(totals)}")
    balances = Counter[str | None]()
    for record in records:
        balances[record.key] += record.value
    counts = Counter(record.key for record in records)

    assert set(totals) == {0}
    assert sorted(rows) == sorted((account, balances[account], count) for account, count in counts.items())
    assert lag == 0

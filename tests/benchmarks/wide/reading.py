"""Reads of a local store, beside a SQLite table."""

import dataclasses
import random
from contextlib import contextmanager
from datetime import UTC, datetime

import msgspec

import kafkalite
from tests.benchmarks.wide.inputs import (
    FIRST_MS,
    HEADERS,
    KEYED,
    KEYED_64,
    LARGE,
    LARGE_64,
    LONG_KEYS,
    MEDIUM_64,
    TYPED,
    WIDE,
    database,
)
from tests.benchmarks.wide.rows import count, fresh, new_name, row


def reading(data, read, times=1, target=None):
    """Return a side that calls `read(topic)`, and counts the records."""

    def side(clock):
        with kafkalite.connect(target or data.store) as store:
            topic = data.topic(store)
            with clock:
                return sum(count(read(topic)) for _ in range(times))

    return side


def selecting(path, read, times=1):
    def side(clock):
        with database(path) as db, clock:
            return sum(count(read(db)) for _ in range(times))

    return side


def read_all(topic):
    return ((record.key, record.headers, record.value) for record in topic.read())


@row("read", "sqlite3", LARGE_64, WIDE, HEADERS, *TYPED, KEYED_64)
def read(data):
    return reading(data, read_all), selecting(data.db, data.select)


@row("tail", "sqlite3", LARGE, WIDE, LARGE_64)
def tail(data):
    """Read the last ten records of each partition, 20 times."""

    def last(db):
        for part in range(data.partitions):
            yield from data.select(db, "WHERE part = ? ORDER BY id DESC LIMIT 10", [part])

    return reading(data, lambda topic: topic.tail(10), 20), selecting(data.new_db("part"), last, 20)


def last_100(data):
    return FIRST_MS + 1000 * (data.size - 100)


def read_last_100(data):
    return lambda topic: topic.read(start=datetime.fromtimestamp(last_100(data) / 1000, UTC))


@row("read-by-time", "sqlite3", LARGE, LARGE_64)
def read_by_time(data):
    """Read the records of the last 100 seconds, 20 times."""
    peer = selecting(data.new_db("ts"), lambda db: data.select(db, "WHERE ts >= ?", [last_100(data)]), 20)
    return reading(data, read_last_100(data), 20), peer


@row("read-no-news", "sqlite3", LARGE, LARGE_64)
def read_no_news(data):
    """Ask 200 times for the records after a saved position, and get none."""
    with kafkalite.connect(data.store) as store:
        ends = data.topic(store).end_offsets()
    peer = selecting(data.db, lambda db: data.select(db, "WHERE id > ?", [data.size]), 200)
    return reading(data, lambda topic: topic.read(start=ends), 200), peer


@row("items", "sqlite3", KEYED, LONG_KEYS, KEYED_64)
def items(data):
    latest = "WHERE id IN (SELECT max(id) FROM orders GROUP BY key)"
    return reading(data, lambda topic: topic.items()), selecting(data.db, lambda db: data.select(db, latest))


@row("history", "sqlite3", LONG_KEYS, KEYED_64)
def history(data):
    """Read all records of 200 keys."""
    keys = random.Random(1).choices(sorted(set(data.keys)), k=200)
    ours = reading(data, lambda topic: (record for key in keys for record in topic.read(key=key)))
    return ours, selecting(data.db, lambda db: (r for key in keys for r in data.select(db, "WHERE key = ?", [key])))


@row("key-scan", "sqlite3", MEDIUM_64, LARGE_64)
def key_scan(data):
    """Read the records of ten keys, without an index."""
    keys = data.keys[:10]
    ours = reading(data, lambda topic: (record for key in keys for record in topic.read(key=key)))
    return ours, selecting(data.db, lambda db: (r for key in keys for r in data.select(db, "WHERE key = ?", [key])))


@row("read-reverse", "sqlite3", LARGE, LARGE_64)
def read_reverse(data):
    ours = reading(data, lambda topic: ((record.key, record.value) for record in topic.read(reverse=True)))
    return ours, selecting(data.db, lambda db: data.select(db, "ORDER BY id DESC"))


@row("keys", "sqlite3", LONG_KEYS, KEYED_64)
def list_keys(data):
    peer = selecting(data.db, lambda db: db.execute("SELECT DISTINCT key FROM orders ORDER BY key"))
    return reading(data, lambda topic: topic.keys()), peer


@dataclasses.dataclass
class OrderInCents:
    id: int
    city: str
    cents: int
    paid: bool
    note: str


def in_cents(event):
    event["cents"] = round(event.pop("amount") * 100)
    return event


@row("upcast", "sqlite3", LARGE)
def upcast(data):
    """Read records into a class that has replaced one of their fields."""

    def ours(clock):
        with kafkalite.connect(data.store) as store:
            topic = store.topic("orders", key=str, value=kafkalite.json(OrderInCents, upcast=in_cents))
            with clock:
                return sum(record.value.cents for record in topic.read())

    def peer(clock):
        with database(data.db) as db, clock:
            return sum(msgspec.convert(in_cents(value), OrderInCents).cents for *_, value in data.select(db))

    return ours, peer


ADD_ORDER = "INSERT INTO totals VALUES (?, 1) ON CONFLICT (city) DO UPDATE SET orders = orders + 1"


@contextmanager
def read_model():
    with database(fresh(".db")) as model:
        model.execute("CREATE TABLE totals(city PRIMARY KEY, orders)")
        yield model


@row("projection", "sqlite3", LARGE, LARGE_64)
def projection(data):
    """Count the orders of each city in a SQLite table."""

    def apply(record, cursor):
        cursor.execute(ADD_ORDER, [record.value["city"]])

    def ours(clock):
        with kafkalite.connect(data.store) as store, read_model() as model:
            with clock:
                store.projection(new_name(), data.topic(store), model, apply).catch_up()
            return sorted(model.execute("SELECT * FROM totals"))

    def peer(clock):
        with database(data.db) as db, read_model() as model:
            with clock, model:
                for *_, value in data.select(db):
                    model.execute(ADD_ORDER, [value["city"]])
            return sorted(model.execute("SELECT * FROM totals"))

    return ours, peer

"""Appends, sends and transactions on a local store, beside a SQLite table."""

import itertools

import kafkalite
from tests.benchmarks.wide.inputs import (
    HEADERS,
    MEDIUM,
    MEDIUM_64,
    SMALL,
    SMALL_64,
    TYPED,
    WIDE,
    Data,
    database,
    decode,
)
from tests.benchmarks.wide.rows import count, fresh, new_name, row


def appending(data, size, target=None):
    chunks = list(data.chunks(size))

    def side(clock):
        with kafkalite.connect(target or fresh(".klite")) as store:
            topic = data.topic(store, new_name())
            with clock:
                for chunk in chunks:
                    topic.append_many(**chunk)

    return side


def inserting(data, size):
    chunks = list(data.chunks(size))

    def side(clock):
        with database(fresh(".db"), *["key"] * data.indexed) as db, clock:
            for chunk in chunks:
                data.insert(db, **chunk)

    return side


@row("append-many-10", "sqlite3", SMALL, SMALL_64)
def append_many_10(data):
    return appending(data, 10), inserting(data, 10)


@row("append-many-1000", "sqlite3", MEDIUM_64, WIDE, HEADERS, *TYPED, Data(20_000, "long keys", 64))
def append_many_1000(data):
    return appending(data, 1000), inserting(data, 1000)


def transacting(data, target=None):
    def side(clock):
        with kafkalite.connect(target or fresh(".klite")) as store:
            topics = [data.topic(store, new_name()) for _ in range(2)]
            with clock:
                for key, value in zip(data.keys, data.values, strict=True):
                    with store.transaction() as tx:
                        for topic in topics:
                            tx.send(topic, value, key=key)

    return side


def committing(data):
    def side(clock):
        with database(fresh(".db"), *["key"] * data.indexed) as db, clock:
            for key, value in zip(data.keys, data.values, strict=True):
                data.insert(db, [value, value], [key, key], [0, 0], None)

    return side


@row("transaction", "sqlite3", Data(300), Data(300, "pydantic", 64, indexed=True))
def transaction(data):
    """Commit two records at a time, in two topics."""
    return transacting(data), committing(data)


@row("producer", "sqlite3", *(Data(15_000, partitions=partitions) for partitions in (64, 500, 5000)))
def producer(data):
    """Send records with different keys."""

    def ours(clock):
        with kafkalite.connect(fresh(".klite")) as store:
            topic = data.topic(store)
            with clock, store.producer() as sender:
                for i, value in enumerate(data.values):
                    sender.send(topic, value, key=str(i))

    return ours, inserting(data, 1000)


@row("create-topics", "sqlite3", Data(100), Data(100, partitions=64))
def create_topics(data):
    """Create a topic for each record."""

    def ours(clock):
        with kafkalite.connect(fresh(".klite")) as store, clock:
            for i in range(data.size):
                store.topic(f"t{i}", partitions=data.partitions)

    def peer(clock):
        with database(fresh(".db")) as db, clock:
            for i in range(data.size):
                db.execute(f"CREATE TABLE t{i}(id INTEGER PRIMARY KEY, key, value)")

    return ours, peer


@row("delayed", "sqlite3", MEDIUM)
def delayed(data):
    """Schedule records, 1,000 at a time, and read them when they are due."""

    def ours(clock):
        with kafkalite.connect(fresh(".klite")) as store:
            topic = data.topic(store)
            with clock:
                for chunk in data.chunks(1000):
                    topic.append_many(chunk["values"], keys=chunk["keys"], delay=0.05)
                return count(itertools.islice(topic.read(until=None), data.size))

    def peer(clock):
        with database(fresh(".db"), "ts") as db:
            db.execute("CREATE TABLE due(id INTEGER PRIMARY KEY, key, value)")
            with clock:
                for chunk in data.chunks(1000):
                    data.insert(db, **chunk)
                    with db:
                        db.execute("INSERT INTO due(key, value) SELECT key, value FROM orders WHERE ts > 0")
                        db.execute("DELETE FROM orders WHERE ts > 0")
                return count(decode(value) for _, value in db.execute("SELECT key, value FROM due"))

    return ours, peer


@row("append-blobs", "sqlite3", Data(20, "blobs"), Data(200, "blobs"))
def append_blobs(data):
    """Append large records one at a time."""
    return appending(data, 1), inserting(data, 1)


@row("timer-cancel", "sqlite3", SMALL, MEDIUM)
def timer_cancel(data):
    """Set 200 timers and cancel them, one at a time, while the input's records are scheduled too."""

    def ours(clock):
        with kafkalite.connect(fresh(".klite")) as store:
            topic = data.topic(store)
            topic.append_many(data.values, keys=data.keys, delay=3600)
            with clock:
                timers = [topic.append({"id": number}, key="a", delay=1800).schedule_id for number in range(200)]
                return sum(map(topic.cancel, timers))

    def peer(clock):
        with database(data.new_db("ts")) as db, clock:
            for number in range(200):
                data.insert(db, [{"id": number}], ["a"], [0], None)
            canceled = 0
            for number in range(200):
                with db:
                    canceled += db.execute("DELETE FROM orders WHERE id = ?", [data.size + 1 + number]).rowcount
            return canceled

    return ours, peer

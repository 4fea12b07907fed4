"""The pipeline's topics, and the handler and the pool of each stage.

    lines --parse--> flights --enrich--> enriched --load--> SQLite

Every topic's key is the aircraft's tail number. Each worker opens the topics in its lifespan, so the same code runs on
a file and on a URL.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any

import kafkalite
from examples.flights.flights import COLUMN
from kafkalite import Record, RecordBatch, Topic, Transaction

PARTITIONS = 6
CREATE_TABLE = """
    CREATE TABLE IF NOT EXISTS flights (
        source_partition, source_offset, aircraft, carrier, miles, total_miles,
        PRIMARY KEY (source_partition, source_offset)
    )
"""


@dataclass
class Flight:
    """A flight that took off. `total_miles`, which `enrich` adds, includes the aircraft's earlier flights."""

    carrier: str
    miles: int
    total_miles: int | None = None


class Topics:
    """The pipeline's topics, which are created if they do not exist."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self.lines = store.topic("lines", partitions=PARTITIONS, key=str, value=str)
        self.flights = store.topic("flights", partitions=PARTITIONS, key=str, value=Flight)
        self.enriched = store.topic("enriched", partitions=PARTITIONS, key=str, value=Flight)
        self.failed = store.topic("failed")

    @cached_property
    def mileage(self) -> Topic[str, int]:
        """The state of `enrich`. The other stages do not open it, because Apache Kafka has no key index."""
        return self._store.topic("mileage", key=str, value=int, key_index=True, cleanup_policy="compact")


def open_topics(location: str) -> Iterator[Topics]:
    """The lifespan of `parse` and `enrich`."""
    with kafkalite.connect(location) as store:
        yield Topics(store)


def open_database(path: str) -> Iterator[sqlite3.Connection]:
    """The lifespan of `load`."""
    with closing(sqlite3.connect(path, timeout=60)) as database:
        database.execute(CREATE_TABLE)
        yield database


def parse(line: Record[str, str], topics: Topics, *, tx: Transaction) -> None:
    """Turn a line of CSV into a flight, unless the flight was canceled."""
    try:
        row = dict(zip(COLUMN, line.value.split(","), strict=True))
        flight = Flight(row["carrier"], int(row["distance"]))
    except ValueError as error:
        raise kafkalite.DoNotRetry(f"not a flight: {line.value!r}") from error

    if row["dep_time"] != "NA":
        tx.send(topics.flights, flight, key=row["tailnum"])


def enrich(flight: Record[str, Flight], topics: Topics, *, tx: Transaction) -> None:
    """Add the miles that the aircraft has flown so far."""
    previous = tx.get(topics.mileage, flight.key)
    total_miles = flight.value.miles
    if previous is not None:
        total_miles += previous.value

    tx.send(topics.mileage, total_miles, key=flight.key)
    tx.send(topics.enriched, replace(flight.value, total_miles=total_miles), key=flight.key)


def load(flights: RecordBatch[str, Flight], database: sqlite3.Connection) -> None:
    """Insert a batch. A row's primary key is its record's position, so a repeated batch adds nothing."""
    rows = [
        (flights.partition, offset, aircraft, flight.carrier, flight.miles, flight.total_miles)
        for offset, aircraft, flight in zip(flights.offsets, flights.keys, flights.values, strict=True)
    ]
    with database:
        database.executemany("INSERT OR REPLACE INTO flights VALUES (?, ?, ?, ?, ?, ?)", rows)


def run_parse(location: str, **options: Any) -> None:
    """Run the first stage. `options` are for its pool."""
    with kafkalite.connect(location) as store:
        topics = Topics(store)
        lifespan = partial(open_topics, location)
        group = store.consumer_group("parse", topics.lines)
        group.run(parse, transactional=True, lifespan=lifespan, dead_letter=topics.failed, **options)


def run_enrich(location: str, **options: Any) -> None:
    """Run the second stage. Raises `UnsupportedError` on Apache Kafka."""
    with kafkalite.connect(location) as store:
        topics = Topics(store)
        # Create the state's topic now, so that a store without key indexes fails here, and not for every record.
        _ = topics.mileage

        lifespan = partial(open_topics, location)
        group = store.consumer_group("enrich", topics.flights)
        group.run(enrich, transactional=True, lifespan=lifespan, dead_letter=topics.failed, **options)


def run_load(location: str, database_path: str, *, is_stateless: bool = False, **options: Any) -> None:
    """Run the last stage. It has no dead letter topic, so that a broken database stops it."""
    with kafkalite.connect(location) as store:
        topics = Topics(store)
        source = topics.flights if is_stateless else topics.enriched
        lifespan = partial(open_database, database_path)
        group = store.consumer_group("load", source)
        group.run_batches(load, max_records=1000, max_wait=0.2, lifespan=lifespan, **options)

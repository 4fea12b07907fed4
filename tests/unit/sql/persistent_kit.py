"""Persistent queries with and without windows, and their input."""

import json
from typing import Any

import kafkalite
from kafkalite.sql.runner import QueryRunner

MINUTE_MS = 60_000
TOTALS = "TABLE totals AS SELECT item, sum(amount) AS total FROM orders GROUP BY item"


def add(store: kafkalite.Store, *amounts: Any, item: str = "tea") -> None:
    store.topic("orders", value=kafkalite.JSON).append_many([{"item": item, "amount": amount} for amount in amounts])


def run(store: kafkalite.Store, **options: Any) -> dict[str, dict[str, Any]]:
    """Run all queries until they have caught up, and return their rows of SHOW QUERIES."""
    QueryRunner(store, **options).run(until="end")
    return {row["name"]: dict(row) for row in store.sql("SHOW QUERIES")}


def values(store: kafkalite.Store, name: str) -> list[Any]:
    return [json.loads(record.value or b"null") for record in store.topic(name).read()]


HOURLY = """
    CREATE TABLE hourly AS SELECT count(*) AS n
    FROM clicks WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 10 MINUTES) EMIT FINAL
"""


def click(store: kafkalite.Store, *minutes: int, partition: int = 0) -> None:
    timestamps_ms = [minute * MINUTE_MS for minute in minutes]
    store.topic("clicks").append_many([b"{}"] * len(minutes), timestamps_ms=timestamps_ms, partition=partition)


def counts(store: kafkalite.Store) -> list[tuple[int, int]]:
    return sorted((int(row["window_start"][11:13]), row["n"]) for row in values(store, "hourly"))

"""Runs persistent queries until they have caught up, and reads their results."""

import json
from typing import Any

import kafkalite

TOTALS = """
    INSERT INTO totals SELECT item, count(*) AS n, sum(amount) AS total, max(_offset) AS last
    FROM orders GROUP BY item EMIT CHANGES
"""
LARGE = "INSERT INTO large SELECT * FROM orders WHERE amount > 50 EMIT CHANGES"


def catch_up(store: kafkalite.Store, text: str, *parameters: object, **options: Any) -> dict[str, Any]:
    """Run a statement until it has read everything. Return its progress, without the problems that are 0."""
    for progress in store.sql(text, parameters, **options):
        if progress["lag"] == 0:
            return {
                name: count for name, count in dict(progress).items() if count or name in ("read", "written", "lag")
            }
    raise AssertionError


def latest(store: kafkalite.Store, name: str) -> dict[Any, Any]:
    return {record.key: json.loads(record.value or b"null") for record in store.topic(name).read()}

"""A store for streaming queries, and a way to take their changes."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite


def take(rows: Iterator[Any], count: int) -> list[Any]:
    return [next(rows) for _ in range(count)]


@pytest.fixture
def shop(store: kafkalite.Store) -> tuple[kafkalite.Topic[bytes, Any], kafkalite.Topic[bytes, Any]]:
    """Orders, and the customers who send them."""
    value = kafkalite.optional(kafkalite.JSON)
    customers = store.topic("customers", partitions=2, value=value, cleanup_policy="compact")
    customers.append_many([{"city": "Oslo"}, {"city": "Rome"}], keys=[b"alice", b"bob"])
    orders = store.topic("orders", value=value)
    orders.append_many([{"n": 1}, {"n": 2}, {"n": 3}], keys=[b"alice", b"bob", b"carol"])
    return orders, customers

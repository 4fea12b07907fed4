"""A store with orders to query."""

from collections.abc import Callable

import pytest

import kafkalite

Open = Callable[..., kafkalite.Store]


@pytest.fixture
def store(open_store: Open) -> kafkalite.Store:
    """Orders 0 to 99 in three partitions, a minute apart."""
    store = open_store(":memory:")
    orders = store.topic("orders", partitions=3, value=kafkalite.JSON)
    values = [{"id": number, "item": "tea" if number % 3 else "pot", "amount": number / 2} for number in range(100)]
    orders.append_many(
        values, keys=[b"%d" % (number % 10) for number in range(100)], timestamps_ms=range(0, 6_000_000, 60_000)
    )
    return store

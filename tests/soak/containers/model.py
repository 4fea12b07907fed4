"""The topics of the test, and what must be true of them.

    counters   each key counts 1, 2, 3, and so on, by conditional appends
    copies     the records of `counters`, copied by a consumer group in transactions
    orders     random numbers, each committed together with a task
    shipped    the same numbers, written by the tasks
    ballast    large records with a short retention, which fill the store unless the cleaner works

What the store has acknowledged is recorded outside it, in files of the volume.
"""

import os
from collections import defaultdict
from pathlib import Path
from typing import Final

import kafkalite
from kafkalite.config import MIB
from tests.kit.procs import AckFile

KEYS: Final = 8
MAX_NODES: Final = 4
MAX_STORE_BYTES: Final = 128 * MIB
COUNTER_ACKS: Final = "counters.acks"
ORDER_ACKS: Final = "orders.acks"
LATEST_COUNTS: Final = "latest-counts"
"""A file that all nodes map. It has one word for each node and key: the last count that was acknowledged."""


def store_name() -> str:
    return os.environ["STORE"]


def create(path: Path) -> None:
    with kafkalite.connect(path, max_store_bytes=MAX_STORE_BYTES, segment_bytes=MIB) as store:
        store.topic("counters", key=int, value=int, partitions=4, key_index=True)
        store.topic("copies", key=int, value=int)
        store.topic("orders", value=int)
        store.topic("shipped", value=int)
        store.topic("ballast", retention_bytes=MIB)

    path.with_name(COUNTER_ACKS).touch()
    path.with_name(ORDER_ACKS).touch()
    path.with_name(LATEST_COUNTS).write_bytes(bytes(8 * KEYS * MAX_NODES))


def counts(store: kafkalite.Store, topic: str) -> dict[int | None, int]:
    """Return the last count of each key, after checking that none was skipped or repeated."""
    last_counts: dict[int | None, int] = defaultdict(int)
    for record in store.topic(topic, key=int, value=int).read():
        last_counts[record.key] += 1
        assert record.value == last_counts[record.key], f"expected {last_counts[record.key]}: {record}"
    return last_counts


def numbers(store: kafkalite.Store, topic: str) -> set[int]:
    """Return the values of a topic, after checking that none was repeated."""
    values = [record.value for record in store.topic(topic, value=int).read()]
    assert len(values) == len(set(values)), f"{topic} has duplicates"
    return set(values)


def is_drained(store: kafkalite.Store) -> bool:
    """Return whether every counter is copied and every order is shipped."""
    is_copied = counts(store, "copies") == counts(store, "counters")
    return is_copied and numbers(store, "shipped") == numbers(store, "orders")


class Acknowledged:
    """Everything that was acknowledged to any node before this object was created."""

    def __init__(self, volume: Path) -> None:
        self.counters = list(AckFile(volume / COUNTER_ACKS).read())
        self.orders = {order for (order,) in AckFile(volume / ORDER_ACKS).read()}

    def verify(self, store: kafkalite.Store) -> None:
        """Check a store or a backup that nobody appends to."""
        assert len(self.counters) == len(set(self.counters)), "two appends of the same count have succeeded"
        last_counts = counts(store, "counters")
        assert all(count <= last_counts[key] for key, count in self.counters), "a count was lost"
        assert all(count <= last_counts[key] for key, count in counts(store, "copies").items())

        orders = numbers(store, "orders")
        assert self.orders <= orders, "an order was lost"
        assert numbers(store, "shipped") <= orders
        assert store.check().ok

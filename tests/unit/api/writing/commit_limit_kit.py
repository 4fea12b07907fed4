"""Atomic writes, and a generator that fails if it is read far past a limit of 1 MiB."""

from collections.abc import Iterator
from itertools import count
from typing import Any

import kafkalite
from kafkalite.config import MIB

LARGE = bytes(10_000)
MAX_TAKEN = 4 * MIB // len(LARGE)


def endless(entry: object) -> Iterator[Any]:
    for taken in count():
        assert taken < MAX_TAKEN
        yield entry


def append_many(store: kafkalite.Store, **columns: Any) -> None:
    store.topic("t").append_many(**columns)


def send_many(store: kafkalite.Store, **columns: Any) -> None:
    topic = store.topic("t")
    with store.transaction() as tx:
        tx.send_many(topic, **columns)

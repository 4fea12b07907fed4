"""Fills a bounded store with transactions that require free space."""

import os
from typing import Any

import kafkalite

BOUND = 8 << 20
SIZE = 50_000
HALF = (4 << 20) // 2 // SIZE
"""The records that fill half of what the smallest store has beside its reserve."""


def offer(store: kafkalite.Store, size: int = SIZE, fraction: float = 0.5, **options: Any) -> bool:
    """Return whether a record is accepted."""
    try:
        with store.transaction() as transaction:
            transaction.require_free_space(fraction)
            transaction.send("t", os.urandom(size), **options)
    except kafkalite.StoreFullError:
        return False
    return True


def fill(store: kafkalite.Store, **options: Any) -> int:
    return next(count for count in range(1000) if not offer(store, key=b"%d" % count, **options))

"""A topic to repartition, and the records that it must have afterward."""

from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.storage.cleaner import published
from kafkalite.storage.index import index
from tests.conftest import OpenStore

Raw = kafkalite.Topic[bytes, bytes | None]


class Site:
    """A store that is closed for each repartition of its topic `t`."""

    def __init__(self, open_store: OpenStore, path: Path) -> None:
        self._open_store = open_store
        self.path = path
        self.store: Store = open_store(path, segment_bytes=512 * 1024)

    def repartition(self, partitions: int, **options: Any) -> Raw:
        self.store.close()
        try:
            kafkalite.repartition(self.path, "t", partitions, **options)
        finally:
            self.store = self._open_store(self.path)
        assert self.store.check().ok
        return self.store.topic("t", partitions=partitions)


@pytest.fixture
def site(open_store: OpenStore, path: Path) -> Site:
    return Site(open_store, path)


def by_key(topic: Raw) -> dict[bytes | None, list[bytes | None]]:
    """The values of each key in order. Each must be in its key's partition."""
    values_by_key = defaultdict(list)
    for record in topic.read():
        assert record.key is None or record.partition == topic._encoder.partition_of(record.key)
        values_by_key[record.key].append(record.value)
    return dict(values_by_key)


def fill(topic: Raw, count: int, first: int = 0) -> None:
    """Append numbered records of ten keys, in several batches."""
    for start in range(first, first + count, 7):
        numbers = range(start, min(start + 7, first + count))
        topic.append_many([b"%d" % number for number in numbers], keys=[b"k%d" % (number % 10) for number in numbers])


def expected(count: int) -> dict[bytes | None, list[bytes | None]]:
    return {b"k%d" % key: [b"%d" % number for number in range(key, count, 10)] for key in range(10)}


def numbers(records: Iterable[Any]) -> list[int]:
    return sorted(int(record.value) for record in records)


def log_count(store: Store) -> int:
    """The number of user logs that have batches in the index, whether or not a topic has them."""
    logs = {index.BATCH_KEY.unpack(key)[1] for key, _ in published.table(engine_of(store), index.BATCHES)}
    return sum(log_id >= 16 for log_id in logs)

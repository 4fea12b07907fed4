"""How much of a topic a scan reads."""

from collections.abc import Callable
from typing import Any

import pytest

import kafkalite

pytest.importorskip("duckdb")

from kafkalite.local.read.chunk import ChunkIterator
from kafkalite.local.read.iterators import Range
from kafkalite.sql import stored

Open = Callable[..., kafkalite.Store]


@pytest.fixture
def scanned(open_store: Open, monkeypatch: pytest.MonkeyPatch) -> Callable[[str], list[Range]]:
    """A function that returns what a query with this condition reads: 2 partitions of 10 batches of 10 records, of
    which each has the time of its offset, in seconds.
    """
    store = open_store(":memory:")
    topic = store.topic("t", partitions=2, value=kafkalite.JSON)
    for partition in (0, 1):
        for start in range(0, 100, 10):
            numbers = range(start, start + 10)
            times = [number * 1000 for number in numbers]
            topic.append_many([{"n": number} for number in numbers], partition=partition, timestamps_ms=times)
    read: list[Range] = []

    class Spy(ChunkIterator):
        def __init__(self, engine: Any, sources: Any, **options: Any) -> None:
            read.extend(sources[0].ranges)
            super().__init__(engine, sources, **options)

    monkeypatch.setattr(stored, "ChunkIterator", Spy)

    def scan(condition: str) -> list[Range]:
        read.clear()
        list(store.sql(f"SELECT n FROM t WHERE {condition}"))
        return list(read)

    return scan


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("true", [(0, 0, 100), (1, 0, 100)]),
        ("_partition = 1", [(1, 0, 100)]),
        ("_partition = 7", []),
        ("_partition = 0 AND _timestamp >= '1970-01-01 00:01:33'", [(0, 90, 100)]),
        ("_partition = 0 AND _offset = 57", [(0, 50, 58)]),
        ("_partition <> 0 AND _offset BETWEEN 22 AND 30", [(1, 20, 31)]),
        ("_partition = 0 AND _offset IN (41, 62)", [(0, 40, 63)]),
        ("_partition = 0 AND _offset >= 95 AND n > 3", [(0, 90, 100)]),
        ("_partition = 0 AND n > 3", [(0, 0, 100)]),
    ],
)
def test_only_what_can_match_is_read(scanned: Any, condition: str, expected: list[Any]) -> None:
    assert scanned(condition) == expected

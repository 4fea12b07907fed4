"""How much of a topic a scan reads."""

from collections.abc import Callable
from typing import Any

import pytest

import kafkalite

pytest.importorskip("duckdb")

from kafkalite.formats.tables.readers import read_ranges
from kafkalite.sql import stored

Open = Callable[..., kafkalite.Store]
Range = tuple[int, int, int]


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

    def spy(raw: Any, ranges: dict[int, range]) -> Any:
        read.extend((partition, offsets.start, offsets.stop) for partition, offsets in ranges.items() if offsets)
        return read_ranges(raw, ranges)

    monkeypatch.setattr(stored, "read_ranges", spy)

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
        ("_partition = 0 AND _timestamp >= '1970-01-01 00:01:33'", [(0, 93, 100)]),
        ("_partition = 0 AND _offset = 57", [(0, 57, 58)]),
        ("_partition <> 0 AND _offset BETWEEN 22 AND 30", [(1, 22, 31)]),
        ("_partition = 0 AND _offset IN (41, 62)", [(0, 41, 63)]),
        ("_partition = 0 AND _offset >= 95 AND n > 3", [(0, 95, 100)]),
        ("_partition = 0 AND n > 3", [(0, 0, 100)]),
    ],
)
def test_only_what_can_match_is_read(scanned: Any, condition: str, expected: list[Any]) -> None:
    assert scanned(condition) == expected

"""Chunks that do not come straight from batches: of single records, and of the last record of each key."""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from kafkalite.formats.records.native import Columns
from kafkalite.formats.tables import chunk as chunking
from kafkalite.formats.tables.chunk import Chunk, size_of
from kafkalite.model import RawRecord

RECORDS_PER_SIZE_CHECK: Final = 64


def from_records(records: Iterator[RawRecord]) -> Iterator[Chunk]:
    """Combine a finite number of records into chunks."""
    while True:
        rows: list[RawRecord] = []
        size = 0
        while len(rows) < chunking.CHUNK_RECORDS and size < chunking.CHUNK_BYTES:
            more = list(islice(records, RECORDS_PER_SIZE_CHECK))
            if not more:
                break
            rows += more
            size += size_of([record.value for record in more])
        if not rows:
            return
        _, partitions, *columns = zip(*rows, strict=True)
        yield Chunk(partitions, Columns(*columns))


def latest(chunks: Iterable[Chunk]) -> Iterator[Chunk]:
    """Yield the last record of each key, oldest first, without tombstones. Keeps these records in memory."""
    # A row is (partition, offset, timestamp, key, value, headers).
    by_key: dict[tuple[int, bytes | None], tuple[Any, ...]] = {}
    for chunk in chunks:
        for row in zip(chunk.partitions, *chunk.columns, strict=True):
            key = (row[0], row[3])
            by_key.pop(key, None)  # so that the key moves to the end
            by_key[key] = row

    rows = [row for row in by_key.values() if row[4] is not None]
    for start in range(0, len(rows), chunking.CHUNK_RECORDS):
        partitions, *columns = zip(*rows[start : start + chunking.CHUNK_RECORDS], strict=True)
        yield Chunk(partitions, Columns(*columns))

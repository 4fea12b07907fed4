"""Chunks: records of several batches and partitions as one set of columns.

A batch may hold a single record, and Arrow and DuckDB take some microseconds for each array. So what works on arrays
reads chunks of some thousand records.
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import repeat
from typing import Any, Final, NamedTuple

from kafkalite.formats.records.native import Columns, pick
from kafkalite.local.read.iterators import BatchIterator, Source
from kafkalite.storage.engine import Engine
from kafkalite.system.clock import Deadline

CHUNK_RECORDS: Final = 4096
CHUNK_BYTES: Final = 16 << 20
"""A chunk takes no further batch when it has this many records or bytes."""


class Chunk(NamedTuple):
    """Records, with the partition of each."""

    partitions: Sequence[int]
    columns: Columns

    def pick(self, places: Sequence[int]) -> "Chunk":
        """The records at these places."""
        return Chunk([self.partitions[place] for place in places], pick(self.columns, places))


class _NothingMoreError(Exception):
    """Nothing more is there yet, and the chunk has records."""


class ChunkIterator(Iterator[Chunk]):
    """Reads sources in chunks. When it follows them, a chunk ends where it would have to wait."""

    def __init__(self, engine: Engine, sources: Sequence[Source], *, follow: bool = False, store: object) -> None:
        self._wakeup = engine.wakeup
        self._batches: BatchIterator[Any, Any] = BatchIterator(
            engine, sources, follow=follow, store=store, wait=self._wait
        )
        self._partitions: list[int] = []

    def _wait(self, log_ids: Iterable[int], ready: Any, deadline: Deadline) -> None:
        if self._partitions:
            raise _NothingMoreError
        self._wakeup.wait(log_ids, ready, deadline)

    def __next__(self) -> Chunk:
        self._partitions = []
        parts: Columns = Columns([], [], [], [], [])
        size = 0
        try:
            while len(self._partitions) < CHUNK_RECORDS and size < CHUNK_BYTES:
                reader, fetched, columns = self._batches.next_columns()
                self._partitions += repeat(reader.log.partition, len(columns.values))
                size += fetched.envelope.batch_length
                for part, column in zip(parts, columns, strict=True):
                    part.extend(column)  # type: ignore[attr-defined]  # they are lists here
        except (StopIteration, _NothingMoreError):
            if not self._partitions:
                raise
        return Chunk(self._partitions, parts)


def latest(chunks: Iterable[Chunk]) -> Iterator[Chunk]:
    """The last record of each key, oldest first, without tombstones. Keeps these records in memory."""
    found: dict[tuple[int, bytes | None], tuple[Any, ...]] = {}
    for chunk in chunks:
        for row in zip(chunk.partitions, *chunk.columns, strict=True):
            key = (row[0], row[3])
            found.pop(key, None)
            found[key] = row
    rows = [row for row in found.values() if row[4] is not None]
    for start in range(0, len(rows), CHUNK_RECORDS):
        partitions, *columns = zip(*rows[start : start + CHUNK_RECORDS], strict=True)
        yield Chunk(partitions, Columns(*columns))

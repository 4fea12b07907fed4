"""Chunks: the records of several batches and partitions as one set of columns.

A batch may hold a single record, and Arrow and DuckDB spend several microseconds on each array. Code that works on
arrays therefore reads chunks of a few thousand records.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kafkalite.formats.records.native import Columns, pick
from kafkalite.formats.tables.readers import RawBatch, TopicReader
from kafkalite.model import Position

CHUNK_RECORDS: Final = 4096
CHUNK_BYTES: Final = 16 << 20
"""A chunk is full when it has this many records, or this many bytes of values."""
POLL_SECONDS: Final = 0.1
"""The longest time that `ChunkFollower.poll` waits for a batch."""


class Chunk(NamedTuple):
    """Records, with the partition of each."""

    partitions: Sequence[int]
    columns: Columns

    def place(self, index: int) -> str:
        """Describe where a record is, for a message."""
        return f"partition {self.partitions[index]}, offset {self.columns.offsets[index]}"

    def pick(self, indexes: Sequence[int]) -> "Chunk":
        """Return the records at these indexes."""
        return Chunk([self.partitions[index] for index in indexes], pick(self.columns, indexes))

    def slice(self, start: int, end: int) -> "Chunk":
        """Return the records from one index up to another."""
        return Chunk(self.partitions[start:end], Columns._make([column[start:end] for column in self.columns]))

    def without_tombstones(self) -> "Chunk":
        """Return the records that have a value."""
        values = self.columns.values
        if all(values):
            return self
        return self.pick([index for index, value in enumerate(values) if value is not None])


class _Builder:
    """Collects batches into a chunk."""

    def __init__(self) -> None:
        self.partitions: list[int] = []
        self._columns: list[list[Any]] = [[] for _ in Columns._fields]
        self._size = 0

    def add(self, batch: RawBatch) -> bool:
        """Add a batch, and return whether the chunk is full."""
        values = batch.values
        self.partitions += [batch.partition] * len(values)
        for name, column in zip(Columns._fields, self._columns, strict=True):
            column.extend(getattr(batch, name))
        self._size += size_of(values)
        return len(self.partitions) >= CHUNK_RECORDS or self._size >= CHUNK_BYTES

    def build(self) -> Chunk:
        return Chunk(self.partitions, Columns(*self._columns))


def size_of(values: Sequence[Any]) -> int:
    """Return the total bytes of values, some of which may be None."""
    try:
        return len(b"".join(values))  # twice as fast as a sum of lengths
    except TypeError:  # a tombstone
        return sum(map(len, filter(None, values)))


def from_batches(batches: Iterable[RawBatch]) -> Iterator[Chunk]:
    """Combine a finite number of batches into chunks."""
    builder = _Builder()
    for batch in batches:
        if builder.add(batch):
            yield builder.build()
            builder = _Builder()
    if builder.partitions:
        yield builder.build()


class ChunkFollower:
    """Follows a topic in chunks. A chunk ends at the end offsets that the topic had when the chunk began.

    A partition may end in offsets that no reader gets, such as a transaction marker. Then the chunk ends with the first
    newer record, or after `POLL_SECONDS` without one.
    """

    def __init__(self, topic: TopicReader, start: Position) -> None:
        self._topic = topic
        self._batches = topic.batches(start=start, until=None, timeout=POLL_SECONDS)
        self._positions = dict(start) if isinstance(start, Mapping) else topic.beginning_offsets()
        """The progress by partition. It decides only where chunks end, not what is read."""

    def poll(self) -> Chunk | None:
        """Return the next chunk, or None if no record arrives within `POLL_SECONDS`."""
        builder = _Builder()
        positions = self._positions
        ends: dict[int, int] = {}
        lagging: set[int] = set()
        for batch in self._batches:
            if not ends:
                ends = self._topic.end_offsets()
                lagging = {partition for partition, end in ends.items() if positions.get(partition, 0) < end}

            position = batch.offsets[-1] + 1
            positions[batch.partition] = position
            end = ends.get(batch.partition, 0)
            if position >= end:
                lagging.discard(batch.partition)
            if builder.add(batch) or position > end or not lagging:
                break
        else:
            # No batch arrived in time, so the rest of these partitions holds nothing that a reader gets.
            positions |= {partition: ends[partition] for partition in lagging}
        return builder.build() if builder.partitions else None

    def __iter__(self) -> Iterator[Chunk]:
        while True:
            chunk = self.poll()
            if chunk is not None:
                yield chunk

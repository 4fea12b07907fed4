"""Finds the last records of each partition, for `Topic.tail`.

Transaction markers, aborted records and compaction leave offsets without a record. So the search reads backward in
growing chunks, until it has seen enough records. It reads the chunks of all partitions together, because over the
network each reader is a new Kafka consumer. It keeps the records that it finds, unless they take too much memory.
"""

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from kafkalite.api.history import take_first
from kafkalite.backend.protocols import Backend, Fetched, Range, Reader, Source
from kafkalite.config import MIB
from kafkalite.errors import ForkedError
from kafkalite.system import forking
from kafkalite.system.wakeup import Wait

MIN_CHUNK: Final = 64
"""The fewest offsets that are read at a time, after the first chunk did not have enough records."""
CHUNK_GROWTH: Final = 4
MAX_KEPT_BYTES: Final = 8 * MIB
MAX_KEPT_RECORDS: Final = 10_000
"""Of one partition."""


class _PartitionTail:
    """The search in one partition. The records that it has found have start <= offset < end."""

    def __init__(self, log_start: int, end: int, count: int) -> None:
        self.log_start = log_start
        self.start = end
        self.end = end
        self.missing_count = count
        self.chunk_size = count
        self.chunk_offsets: deque[int] = deque()
        """The offsets of the last `missing_count` records of the chunk that is being read."""
        self.kept: list[Fetched] = []
        """All records that were read, in any order of the chunks."""

    def is_unfinished(self) -> bool:
        return self.missing_count > 0 and self.start > self.log_start

    def chunk_start(self) -> int:
        return max(self.log_start, self.start - self.chunk_size)

    def takes_whole_chunk(self) -> bool:
        """Return whether the next chunk is the last one, and cannot have too many records."""
        return self.chunk_start() == self.log_start and self.chunk_size <= self.missing_count

    def add(self, fetched: Fetched) -> None:
        self.chunk_offsets.extend(fetched.columns.offsets[-self.missing_count :])
        while len(self.chunk_offsets) > self.missing_count:
            self.chunk_offsets.popleft()

    def finish_chunk(self) -> None:
        self.missing_count -= len(self.chunk_offsets)
        self.start = self.chunk_start() if self.missing_count else self.chunk_offsets[0]
        self.chunk_size = max(MIN_CHUNK, CHUNK_GROWTH * self.chunk_size)
        self.chunk_offsets.clear()

    def kept_records(self) -> list[Fetched]:
        parts = []
        for fetched in self.kept:
            offsets = fetched.columns.offsets
            if offsets[0] >= self.start:
                parts.append(fetched)
            elif offsets[-1] >= self.start:
                parts.append(fetched.part(bisect_left(offsets, self.start), None))
        return sorted(parts, key=lambda fetched: fetched.columns.offsets[0])


class TailSearch:
    """Searches for the last `count` records of each partition of a source. `source` then has their offsets."""

    def __init__(self, backend: Backend, source: Source, count: int, bounds: Mapping[int, tuple[int, int]]) -> None:
        self._backend = backend
        self._tails = {partition: _PartitionTail(*offsets, count) for partition, offsets in bounds.items()}
        self._keeps_records = count <= MAX_KEPT_RECORDS
        self._kept_bytes = 0

        while unfinished := {partition: tail for partition, tail in self._tails.items() if tail.is_unfinished()}:
            chunks = [
                Range(partition, tail.chunk_start(), tail.start)
                for partition, tail in unfinished.items()
                if self._keeps_records or not tail.takes_whole_chunk()
            ]
            self._read(source._replace(ranges=chunks))
            for tail in unfinished.values():
                tail.finish_chunk()

        ranges = [Range(partition, tail.start, tail.end) for partition, tail in self._tails.items()]
        self.source = source._replace(ranges=ranges)

    def _read(self, chunks: Source) -> None:
        reader = self._backend.reader([chunks], follow=False, wait=None)
        with suppress(StopIteration):
            while True:
                reader.take(self._add, None)

    def _add(self, fetched: Fetched) -> None:
        tail = self._tails[fetched.partition]
        tail.add(fetched)
        if self._keeps_records:
            tail.kept.append(fetched)
            self._kept_bytes += fetched.size_bytes()
            self._keeps_records = self._kept_bytes <= MAX_KEPT_BYTES

    def reader(self, wait: Wait | None) -> Reader:
        """Return a reader of the records that were found."""
        if not self._keeps_records:
            return self._backend.reader([self.source], follow=False, wait=wait)
        return _KeptRecords(deque(fetched for tail in self._tails.values() for fetched in tail.kept_records()))


class _KeptRecords:
    """A `Reader` of records that are in memory."""

    def __init__(self, records: deque[Fetched]) -> None:
        self._records = records
        self._forks = forking.forks

    def take[T](self, decode: Callable[[Fetched], T], timeout: float | None) -> T:  # noqa: ARG002  (it never waits)
        if self._forks != forking.forks:
            raise ForkedError("this iterator belongs to the parent process: read again in the child")
        if not self._records:
            raise StopIteration
        return take_first(self._records, decode)

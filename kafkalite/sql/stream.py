"""A topic that a streaming query follows, and the query's positions in it."""

import heapq
import time
from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Mapping
from itertools import islice
from operator import itemgetter
from typing import Any, Final

from kafkalite.errors import CorruptRecordError, OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns
from kafkalite.formats.tables import chunk as chunks
from kafkalite.formats.tables.chunk import Chunk, ChunkFollower, from_batches
from kafkalite.formats.tables.readers import MAX_OFFSET, offset_ranges, read_ranges
from kafkalite.sql.topics import SourceTopic

PROBE_OFFSETS: Final = 100
"""How close to the end of a partition `lags` first searches for an unread record."""
MAX_HELD_BYTES: Final = 64 << 20
HELD_RECORD_BYTES: Final = 250
"""The memory that a held record needs besides its value."""


class TopicStream:
    """Reads a topic chunk by chunk. It never skips a record: if one was removed unread, it raises an error.

    Attributes:
        positions: The next offset to process, by partition.
        may_have_missed_tombstone: Whether the stream has passed offsets without a record while it was far enough behind
            for compaction to have removed a tombstone there. The caller resets it.
    """

    def __init__(self, topic: SourceTopic) -> None:
        self._topic = topic
        self._raw = topic.raw
        self.positions: dict[int, int] = {}
        self.may_have_missed_tombstone = False
        self._tombstone_seconds: float = topic.raw.settings["delete_retention_ms"] / 1000
        self._caught_up_at: float | None = None
        """When `lags` last found no unread record."""
        self._follower: ChunkFollower | None = None
        self._held: defaultdict[int, deque[Any]] = defaultdict(deque)
        """The records that `poll_merged` has read ahead, by partition: each a partition and a row of `Columns`."""
        self._held_bytes = 0
        self._unread: dict[int, int] = {}
        """The offset of a record that `lags` has found, by partition."""

    def seek(self, offsets: Mapping[int, int]) -> None:
        """Continue at these offsets, or without any at the log start offsets. Raises `OffsetOutOfRangeError`."""
        positions = {}
        for partition, available in offset_ranges(self._raw).items():
            if offsets:  # A partition without an offset was added later, so none of its records may be skipped.
                positions[partition] = offsets.get(partition, 0)
            else:
                positions[partition] = available.start
            self._check(partition, available, positions[partition])
        self.positions = positions
        self._follower = None
        self._held_bytes = 0
        self._held.clear()

    def _check(self, partition: int, available: range, offset: int) -> None:
        """Raise `OffsetOutOfRangeError` if the query cannot continue at an offset."""
        where = f"topic {self._topic.name!r}, partition {partition}"
        if offset < available.start:
            raise OffsetOutOfRangeError(
                f"offsets {offset} to {available.start - 1} of {where} were removed before the query read them. To "
                "continue without them, move the query's group with `kafkalite group seek`; or DROP the query"
            )
        if offset <= available.stop:
            return

        # `available` ends at the last stable offset. An offset up to the high watermark is valid too.
        end = self._raw.end_offsets(isolation_level="read_uncommitted")[partition]
        if offset > end:
            raise OffsetOutOfRangeError(
                f"the query's offset {offset} is beyond {where}, which ends at {end}: move the query's group with "
                "`kafkalite group seek`, or DROP the query"
            )

    def poll(self) -> Chunk | None:
        """Return the next chunk, or None if no record arrives soon. Call `advance` for what was processed."""
        if self._follower is not None and self._raw.partition_count > len(self.positions):
            self.seek(self.positions)
        try:
            if self._follower is None:
                self._follower = ChunkFollower(self._raw, self.positions)
            chunk = self._follower.poll()
        except OffsetOutOfRangeError:
            self.seek(self.positions)  # raises, unless the removed offsets had no records
            return None

        if chunk is not None and max(chunk.partitions) not in self.positions:
            # A partition was added during the poll. `seek` gives it a position, and the next poll repeats the chunk.
            self.seek(self.positions)
            return None
        return chunk

    def poll_merged(self) -> Chunk | None:
        """Like `poll`, but interleave the partitions by timestamp, as far as reading `MAX_HELD_BYTES` ahead allows."""
        held = self._held
        while (held and self._should_read_ahead()) or not held:  # `_should_read_ahead` may seek, which empties `held`
            chunk = self.poll()
            if chunk is None or len(self.positions) == 1:
                if not held:
                    return chunk
                break
            self._held_bytes += _held_bytes_of(chunk)
            for row in zip(chunk.partitions, *chunk.columns, strict=True):
                held[row[0]].append(row)

        # A row is (partition, offset, timestamp, …). This loop runs for each record, so it does not unpack them.
        rows = []
        for row in islice(heapq.merge(*held.values(), key=itemgetter(2)), chunks.CHUNK_RECORDS):
            rows.append(row)
            if row is held[row[0]][-1] and self._unread.get(row[0], -1) > row[1]:
                break  # the partition's next record may be earlier than all that are held

        for partition, *_ in rows:
            held[partition].popleft()
            if not held[partition]:
                del held[partition]
        partitions, *columns = zip(*rows, strict=True)
        chunk = Chunk(partitions, Columns(*columns))
        self._held_bytes -= _held_bytes_of(chunk)
        return chunk

    def _should_read_ahead(self) -> bool:
        """Return whether there is room for more records, and a partition has unread records but no held ones."""
        return self._held_bytes < MAX_HELD_BYTES and not self.lags().keys() <= self._held.keys()

    def catch_up(self) -> Iterator[Chunk]:
        """Yield the chunks up to the end of the topic, and advance past each."""
        self.seek(self.positions)
        ranges = {partition: range(offset, MAX_OFFSET) for partition, offset in self.positions.items()}
        for chunk in from_batches(read_ranges(self._raw, ranges)):
            yield chunk
            self.advance(chunk)
        self.lags()

    def advance(self, chunk: Chunk) -> None:
        """Move the positions past these records."""
        counts = Counter(chunk.partitions) if self._topic.is_compacted else {}
        for partition, offset in dict(zip(chunk.partitions, chunk.columns.offsets, strict=True)).items():
            self._move(partition, offset + 1, counts.get(partition, 0))

    def _move(self, partition: int, offset: int, records: int) -> None:
        """Set a position. If it passes more offsets than `records`, the others may have been compacted away."""
        if self._topic.is_compacted and offset - self.positions[partition] > records:
            since = self._caught_up_at
            self.may_have_missed_tombstone |= since is None or time.time() - since >= self._tombstone_seconds
        self.positions[partition] = offset

    def lags(self) -> dict[int, int]:
        """Return the number of unread offsets of each partition that has an unread record.

        The last offsets of a partition may belong to a transaction marker, or to aborted or compacted records. The
        position moves past those.
        """
        started_at = time.time()
        available = offset_ranges(self._raw)
        if len(available) > len(self.positions):
            self.seek(self.positions)

        ranges = {partition: range(self.positions[partition], offsets.stop) for partition, offsets in available.items()}
        unknown = {
            partition: offsets
            for partition, offsets in ranges.items()
            if offsets and self._unread.get(partition, -1) not in offsets
        }
        for partition in self._without_records(unknown):
            self._move(partition, ranges.pop(partition).stop, 0)

        lags = {partition: len(offsets) for partition, offsets in ranges.items() if offsets}
        if not lags:
            self._caught_up_at = started_at
        return lags

    def _without_records(self, ranges: dict[int, range]) -> list[int]:
        """Return the partitions that have no record in their range.

        The search starts near the ends, because a record there answers all calls until the stream has read it.
        """
        try:
            for batch in read_ranges(self._raw, {number: part[-PROBE_OFFSETS:] for number, part in ranges.items()}):
                self._unread[batch.partition] = batch.offsets[-1]
            for partition, offsets in ranges.items():
                if self._unread.get(partition, -1) not in offsets:
                    first = next(read_ranges(self._raw, {partition: offsets[:-PROBE_OFFSETS]}), None)
                    self._unread[partition] = -1 if first is None else first.offsets[-1]
        except CorruptRecordError, OffsetOutOfRangeError:  # `poll` reports it
            return []
        return [partition for partition, offsets in ranges.items() if self._unread[partition] not in offsets]


def _held_bytes_of(chunk: Chunk) -> int:
    return chunks.size_of(chunk.columns.values) + HELD_RECORD_BYTES * len(chunk.partitions)

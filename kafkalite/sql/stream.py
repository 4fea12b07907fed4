"""A topic that a streaming query follows: a table that holds one chunk at a time."""

import logging
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Final

from kafkalite import CorruptRecordError, OffsetOutOfRangeError
from kafkalite.formats.tables.chunk import Chunk, Follower, from_batches
from kafkalite.formats.tables.readers import MAX_OFFSET, offset_ranges, read_ranges
from kafkalite.model import REPARTITION_GAP
from kafkalite.sql.stored import prune
from kafkalite.sql.table import Condition, TopicTable
from kafkalite.sql.topics import SourceTopic

log: Final = logging.getLogger("kafkalite.sql")
log.addHandler(logging.NullHandler())

PROBE_OFFSETS: Final = 100
"""How close to the end of a partition `lag` first searches for an unread record."""


class TopicStream:
    """Reads a topic chunk by chunk, and tracks its positions. It has a table once its columns are known."""

    def __init__(self, topic: SourceTopic, *, has_value: bool, may_skip: bool) -> None:
        """With `may_skip`, `seek` skips the records that the condition of the last scan excludes."""
        self.topic = topic
        self.chunk: Chunk | None = None
        """The current contents of the table."""
        self.positions: dict[int, int] = {}
        """The next offset to read, by partition."""
        self._raw = topic.raw
        self._has_value = has_value
        self._may_skip = may_skip
        self._condition: Condition | None = None
        self._table: TopicTable | None = None
        self._follower: Follower | None = None
        self._unread: tuple[int, int] | None = None
        """The partition and offset of the record that `lag` last found."""

    def has_columns(self) -> bool:
        """Return whether the columns are known, from the topic's type or from a record."""
        return self.topic.declares_fields or any(offset_ranges(self._raw).values())

    def wait_for_columns(self) -> None:
        """Wait for the first record, unless the columns are known."""
        if not self.has_columns():
            with suppress(OffsetOutOfRangeError):  # it was removed immediately
                next(self._raw.batches(until=None))

    def table(self) -> TopicTable:
        """Return the table that holds `chunk`. Every call returns the same object."""
        if self._table is not None:
            return self._table

        def chunks(condition: Condition | None) -> list[Chunk]:
            self._condition = condition
            return [] if self.chunk is None else [self.chunk]

        self._table = TopicTable(self.topic.layout(has_value=self._has_value), chunks)
        return self._table

    def seek(self, offsets: Mapping[int, int]) -> None:
        """Continue at these offsets, and at the log start offset in all other partitions.

        An offset that retention has removed is reset to the log start offset, as in a consumer group by default.

        Raises:
            OffsetOutOfRangeError: An offset is from before a repartition, or beyond the end of its partition.
        """
        ranges = {
            partition: range(self._checked(partition, available, offsets.get(partition)), available.stop)
            for partition, available in offset_ranges(self._raw).items()
        }
        if self._condition is not None and self._may_skip:
            ranges = prune(self._raw, ranges, self._condition)
        self.positions = {partition: remaining.start for partition, remaining in ranges.items()}
        self._follower = None

    def _checked(self, partition: int, available: range, offset: int | None) -> int:
        if offset is None:
            return available.start
        if available.start - offset >= REPARTITION_GAP:
            raise OffsetOutOfRangeError(
                f"offset {offset} of topic {self.topic.name!r}, partition {partition} is from before the topic was "
                f"repartitioned, and its offsets now start at {available.start}: run the statement again"
            )
        if offset > available.stop and offset > (
            end := self._raw.end_offsets(isolation_level="read_uncommitted")[partition]
        ):
            raise OffsetOutOfRangeError(
                f"the statement's offset {offset} is beyond topic {self.topic.name!r}, partition {partition}, which "
                f"ends at {end}: set it with `kafkalite group reset`"
            )
        if offset < available.start:
            log.warning(
                "topic %r, partition %d: offsets %d to %d were removed before the statement read them",
                self.topic.name, partition, offset, available.start - 1,
            )  # fmt: skip
        return max(offset, available.start)

    def is_out_of_range(self) -> bool:
        """Return whether a position is below its log start offset, after retention or a repartition."""
        starts = self._raw.beginning_offsets()
        return any(self.positions.get(partition, start) < start for partition, start in starts.items())

    def catch_up(self) -> Iterator[Chunk]:
        """Load each chunk up to the end of the topic into the table, and yield it."""
        self.seek(self.positions)
        ranges = {partition: range(offset, MAX_OFFSET) for partition, offset in self.positions.items()}
        return map(self._load, from_batches(read_ranges(self._raw, ranges)))

    def next_chunk(self) -> Chunk:
        """Wait for the next chunk, and load it into the table."""
        while True:
            if self._follower is None:
                self._follower = Follower(self._raw, self.positions)
            elif self._raw.partition_count > len(self.positions) and not self.is_out_of_range():
                self.seek(self.positions)  # partitions were added; after a repartition, the follower raises instead
                continue
            if (chunk := self._follower.poll()) is not None:
                return self._load(chunk)

    def _load(self, chunk: Chunk) -> Chunk:
        self.chunk = chunk
        last_offsets = dict(zip(chunk.partitions, chunk.columns.offsets, strict=True))
        self.positions |= {partition: offset + 1 for partition, offset in last_offsets.items()}
        return chunk

    def lag(self) -> int:
        """Return the number of offsets before the last stable offsets that are unread, or 0 if none has a record.

        The last offsets of a partition may belong to a transaction marker, or to aborted or compacted records.
        """
        ranges = {
            partition: range(max(offsets.start, self.positions.get(partition, 0)), offsets.stop)
            for partition, offsets in offset_ranges(self._raw).items()
        }
        return sum(map(len, ranges.values())) if self._has_record(ranges) else 0

    def _has_record(self, ranges: dict[int, range]) -> bool:
        """Search near the ends first: a record there answers all calls until the stream has read it."""
        if self._unread is not None and self._unread[1] in ranges.get(self._unread[0], ()):
            return True
        tails = {partition: offsets[-PROBE_OFFSETS:] for partition, offsets in ranges.items()}
        heads = {partition: offsets[:-PROBE_OFFSETS] for partition, offsets in ranges.items()}
        try:
            batch = next(read_ranges(self._raw, tails), None) or next(read_ranges(self._raw, heads), None)
        except (CorruptRecordError, OffsetOutOfRangeError):  # the next read reports it
            return True
        self._unread = None if batch is None else (batch.partition, batch.offsets[-1])
        return batch is not None

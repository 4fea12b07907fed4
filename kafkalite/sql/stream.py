"""The records of a topic as they come: a table that has one chunk at a time."""

from collections.abc import Iterator, Mapping
from typing import Any

from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.serde.typed import TypedSerde
from kafkalite.local.read import log_reader
from kafkalite.local.read.arrow import layout
from kafkalite.local.read.chunk import Chunk, ChunkIterator
from kafkalite.local.read.iterators import Range, Source, source
from kafkalite.log import log
from kafkalite.sql.names import AnyTopic
from kafkalite.sql.stored import narrowed
from kafkalite.sql.table import Condition, TopicTable
from kafkalite.storage.handle import StoreHandle
from kafkalite.system.clock import Deadline


class TopicStream(Iterator[Chunk]):
    """A topic that is followed. It has a table once its columns are known."""

    def __init__(self, store: StoreHandle, topic: AnyTopic, *, has_value: bool, may_skip: bool) -> None:
        """With `may_skip`, `begin` leaves out what the condition of the last query excludes for ever."""
        self._may_skip = may_skip
        self._store = store
        self._engine = store._engine
        self.topic = topic
        self._has_value = has_value
        self.chunk: Chunk | None = None
        """What the table has now."""
        self.positions: dict[int, int] = {}
        """The next offset to read, by partition."""
        self._condition: Condition | None = None
        self._table: TopicTable | None = None

    def _whole(self) -> Source:
        topic = self.topic
        return source(self._engine, topic._state, topic.key_serde, topic.value_serde, None, "earliest", "end")

    def has_columns(self) -> bool:
        """Whether the columns are known: by the topic's type, or by a record."""
        serde = self.topic.value_serde
        is_typed = isinstance(serde, TypedSerde) and serde.tp is not Any
        return is_typed or any(one.start != one.end for one in self._whole().ranges)

    def wait_for_columns(self) -> None:
        """Wait for the first record, unless the columns are known."""
        self._engine.wakeup.wait(self.topic._state.log_ids, self.has_columns, Deadline(None))

    def table(self) -> TopicTable:
        """The table of the chunk, always the same one."""
        if self._table is not None:
            return self._table

        def chunks(condition: Condition | None) -> list[Chunk]:
            self._condition = condition
            return [] if self.chunk is None else [self.chunk]

        columns = layout(self._engine, self._whole(), self._store, has_value=self._has_value, may_widen=True)
        self._table = TopicTable(columns, chunks)
        return self._table

    def begin(self, offsets: Mapping[int, int], *, follow: bool = True) -> None:
        """Begin at these offsets, or with the first records. Without `follow`, the stream ends where the topic does.

        Where retention has removed an offset, it begins at the log start offset, as a consumer group does by default.
        Raises `OffsetOutOfRangeError` for an offset from before a repartition, or beyond the end.
        """
        whole = self._whole()
        ranges = []
        for one in whole.ranges:
            found = one._replace(start=self._valid(one, offsets.get(one.partition, one.start)))
            if self._condition is not None and self._may_skip:
                found = narrowed(self._engine, whole, found, self._condition)
            ranges.append(Range(one.partition, found.start, None))
        self.positions = {one.partition: one.start for one in ranges}
        wanted = whole._replace(ranges=ranges, grows=follow)
        self._chunks = ChunkIterator(self._engine, [wanted], follow=follow, store=self._store)

    def _valid(self, available: Range, offset: int) -> int:
        partition, start, end = available
        self.topic._state.refuse_stale(partition, offset)
        if end is not None and offset > end:
            raise OffsetOutOfRangeError(
                f"the statement's offset {offset} is beyond topic {self.topic.name!r}, partition {partition}, which "
                f"ends at {end}: set it with `kafkalite group reset`"
            )
        if offset < start:
            log().warning(
                "topic %r, partition %d: offsets %d to %d were removed before the statement read them",
                self.topic.name, partition, offset, start - 1,
            )  # fmt: skip
        return max(offset, start)

    def is_overtaken(self) -> bool:
        """Whether a position lies before its log start offset: records were removed, or the topic was repartitioned."""
        return any(self.positions.get(one.partition, one.start) < one.start for one in self._whole().ranges)

    def __next__(self) -> Chunk:
        """Wait for the next chunk, and put it into the table."""
        self.chunk = next(self._chunks)
        self.positions |= {
            number: offset + 1 for number, offset in zip(self.chunk.partitions, self.chunk.columns.offsets, strict=True)
        }
        return self.chunk

    def lag(self) -> int:
        """How many offsets are still to be read, apart from those of open transactions."""
        state, lag = self.topic._state, 0
        for number, (start, end) in log_reader.bounds(self._engine, state, range(self.topic.partition_count)).items():
            offset = max(start, self.positions.get(number, 0))
            lag += log_reader.lag(self._engine, state, number, offset, end, counts_undecided=False)
        return lag

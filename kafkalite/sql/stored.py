"""The records that a topic has, for a query: the partitions, offsets and times in which its condition is possible."""

from collections.abc import Iterable

from kafkalite.local.read import log_reader
from kafkalite.local.read.arrow import EARLIEST_MS, LATEST_MS
from kafkalite.local.read.chunk import Chunk, ChunkIterator, latest
from kafkalite.local.read.iterators import Range, Source
from kafkalite.local.read.table import latest_of_all
from kafkalite.sql.table import Condition
from kafkalite.storage.engine import Engine


class StoredRecords:
    """The records of a topic up to its end, or with `is_latest` the last record of each key."""

    def __init__(self, engine: Engine, source: Source, store: object, *, is_latest: bool) -> None:
        self._engine = engine
        self._source = source
        self._store = store
        self._is_latest = is_latest

    def __call__(self, condition: Condition | None) -> Iterable[Chunk]:
        """Read what a condition allows."""
        source = self._source
        if self._is_latest and source.topic.settings["key_index"]:
            return ChunkIterator(self._engine, [latest_of_all(self._engine, source)], store=self._store)
        if condition is not None:
            ranges = [narrowed(self._engine, source, one, condition) for one in source.ranges]
            source = source._replace(ranges=[one for one in ranges if one.start != one.end])
        if self._is_latest:
            # To the very end: compaction may remove a record as soon as its key has a later one.
            endless = [one._replace(end=None) for one in source.ranges]
            return latest(ChunkIterator(self._engine, [source._replace(ranges=endless)], store=self._store))
        return ChunkIterator(self._engine, [source], store=self._store)


def narrowed(engine: Engine, source: Source, wanted: Range, condition: Condition) -> Range:
    """Leave out the beginning and the end of a range, as far as no record there can fulfil a condition.

    The index has the greatest timestamp up to each batch. So a lower limit of time leaves out the beginning; an upper
    limit leaves out nothing, since later records may have earlier times.
    """
    partition, start, end = wanted
    assert end is not None
    low, high = start, end
    while low < high:
        middle = (low + high) // 2
        row = log_reader.batch_at(engine, source.topic, partition, middle)
        if (
            row is not None
            and row.last_offset < end
            and not condition.may_hold(partition, start, row.last_offset + 1, EARLIEST_MS, row.max_timestamp)
        ):
            low = row.last_offset + 1
        else:
            high = middle
    first, high = low, end
    while low < high:
        middle = (low + high) // 2
        if condition.may_hold(partition, middle, end, EARLIEST_MS, LATEST_MS):
            low = middle + 1
        else:
            high = middle
    return Range(partition, first, high)

"""A topic as a table: the last record of a key, the last records of all keys, and all records of one key.

The key index (`storage.index.key_index`) locates only a key's last record. To find all
records of a key, its partition is read up to the last one.

The index names a record as soon as it is appended, and readers see it only when it is flushed. So a lookup that finds
an unflushed record flushes it.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Final

from kafkalite.backend import Fetched, Range, Source
from kafkalite.common.operation import NO_RECORD
from kafkalite.common.topic_state import TopicState, require_key_index
from kafkalite.errors import OffsetOutOfRangeError
from kafkalite.formats.records.native import Columns, pick
from kafkalite.local.read import log_reader
from kafkalite.local.read.reader import LocalReader, PartitionReader
from kafkalite.storage.engine import Engine
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.snapshot import Snapshot

ROWS_PER_SNAPSHOT: Final = 4096

Wanted = tuple[int, bytes]
"""The offset of a key's last record, and the key's token in the key index."""


def get(engine: Engine, source: Source, key: bytes, partition_of: Callable[[bytes], int]) -> Fetched | None:
    """Return the last record of a key, or None if there is none or it is a tombstone."""
    tried = NO_RECORD
    while (found := engine.read(_latest, source.topic, key, partition_of)) is not None and found[1] != tried:
        partition, tried, row, is_published = found
        if not is_published:
            engine.flush()
        if row is None:
            break
        # The record may be removed before it is read: then the key may have a later one.
        reader = PartitionReader(engine, source, partition, tried, tried + 1)
        reader.log.begin_with(row)
        columns = _read(reader)
        if columns is not None and columns.values:
            return reader.wrap(columns)
    return None


def _latest(
    snapshot: Snapshot, topic: TopicState, key: bytes, partition_of: Callable[[bytes], int]
) -> tuple[int, int, BatchRow | None, bool] | None:
    """Return the partition, offset and batch of a key's last record, and whether it is published.

    A tombstone has no batch here, and counts only until it is published.
    """
    snapshot.refresh(topic)
    require_key_index(topic)
    partition = partition_of(key)
    log_id = topic.log_id(partition)
    offset = snapshot.key_offset(log_id, key)
    if offset == NO_RECORD:
        end = snapshot.key_end_offset(log_id, key) if snapshot.positions.published < snapshot.positions.tail else None
        return (partition, end - 1, None, False) if end and end > snapshot.high_watermark(log_id) else None
    row = next(snapshot.batches(log_id, offset), None)
    return None if row is None else (partition, offset, row, row.position < snapshot.positions.published)


def _publish_all(engine: Engine) -> None:
    """Flush what was appended, so that readers see it."""
    positions = engine.read(lambda snapshot: snapshot.positions)
    if positions.published < positions.tail:
        engine.flush()


def _read(reader: PartitionReader) -> Columns | None:
    try:
        reader.fetched = fetched = reader.log.next_batch()
    except OffsetOutOfRangeError:
        return None
    return None if fetched is None else log_reader.between(fetched.columns, reader.start, reader.end)


def bounded(engine: Engine, source: Source) -> Source:
    """Make a read of one key end at the key's last record, if the topic has a key index and the read has an end."""
    key = source.only_key
    ranges = source.ranges
    if key is not None and source.topic.settings["key_index"]:
        log_ids = [source.topic.log_id(one.partition) for one in ranges]
        ends = engine.read(lambda snapshot: [snapshot.key_end_offset(log_id, key) for log_id in log_ids])
        ranges = [_up_to(one, end) for one, end in zip(ranges, ends, strict=True)]
    return source._replace(ranges=ranges)


def _up_to(wanted: Range, end: int | None) -> Range:
    if end is None or wanted.end is None:  # a key that was deleted may be missing from the index
        return wanted
    return wanted._replace(end=min(wanted.end, end))


def latest_of_all(engine: Engine, source: Source) -> LocalReader:
    """Return a reader of the current last record of each key, without tombstones, in offset order."""
    latest = _Latest(engine, source.topic)
    ranges = [Range(partition, keys[-1][0], keys[0][0] + 1) for partition, keys in latest.wanted.items() if keys]
    return LocalReader(engine, [source._replace(ranges=ranges)], select=latest.choose)


class _Latest:
    """The last records of all keys of a topic, to be read in the order of the log."""

    def __init__(self, engine: Engine, topic: TopicState) -> None:
        self._engine = engine
        self._topic = topic
        engine.current(topic)
        require_key_index(topic)
        self.wanted = {
            partition: sorted(self._rows(log_id), reverse=True) for partition, log_id in enumerate(topic.log_ids)
        }
        """By partition; the next one is the last of the list."""
        _publish_all(engine)

    def _rows(self, log_id: int) -> Iterator[Wanted]:
        def page(snapshot: Snapshot, start: bytes) -> tuple[int, list[Wanted]]:
            rows = list(islice(snapshot.key_offsets(log_id, start), ROWS_PER_SNAPSHOT))
            return snapshot.log_start_offset(log_id), rows

        start = b""
        while True:
            first, rows = self._engine.read(page, start)
            yield from [row for row in rows if row[0] >= first]
            if len(rows) < ROWS_PER_SNAPSHOT:
                return
            start = rows[-1][1] + b"\0"

    def choose(self, reader: PartitionReader, columns: Columns) -> Columns:
        """Select the wanted records of one batch, and move the reader to the next wanted offset."""
        wanted, offsets = self.wanted[reader.log.partition], columns.offsets
        indexes: list[int] = []
        missing: list[bytes] = []
        while wanted and wanted[-1][0] < reader.log.offset:
            offset, key = wanted.pop()
            index = bisect_left(offsets, offset)
            if index < len(offsets) and offsets[index] == offset:
                indexes.append(index)
            else:
                missing.append(key)
        if missing:
            self._look_up_again(reader, wanted, missing)
        if wanted:
            reader.log.seek(wanted[-1][0])
        return pick(columns, indexes)

    def _look_up_again(self, reader: PartitionReader, wanted: list[Wanted], missing: Sequence[bytes]) -> None:
        """Look up keys whose records compaction has removed, and read their newer records instead."""
        log_id = reader.log.log_id
        rows = self._engine.read(lambda snapshot: [next(snapshot.key_offsets(log_id, key), None) for key in missing])
        for row, key in zip(rows, missing, strict=True):
            offset = row[0] if row is not None and row[1] == key else NO_RECORD
            if offset >= reader.log.offset:
                insort(wanted, (offset, key), key=lambda one: -one[0])
                reader.end = max(reader.end or 0, offset + 1)
        _publish_all(self._engine)

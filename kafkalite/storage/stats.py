"""Statistics: what a store holds, and what all processes together did with it.

Contents are counted on demand. Operations are counted where they happen: commits in the row of positions, in their
own transaction, and flushes in the shared page. So no process has to be queried, a killed process still counts, and a
commit pays only 0.1 µs. The counters are volatile: they start at 0 when an index is rebuilt, for example after a power
cut.

`PartitionWatch` has the statistics of each partition. The first poll reads every row of the offset index and the header
of its batch, later ones only the new rows. Headers are needed because an offset may have no record: transaction
markers, aborted transactions, compaction and repairs leave gaps. Each snapshot lasts a few milliseconds, so a watcher
does not let the index grow.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import islice
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, UnknownTopicError, UnsupportedError
from kafkalite.formats.records import batch, control
from kafkalite.formats.records.envelope import CONTROL, HEADER_SIZE, TRANSACTIONAL, parse
from kafkalite.stats import PartitionStats, Stats
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, secondary
from kafkalite.storage.index.index import BatchRow, Positions
from kafkalite.storage.journal import frame, upload_state
from kafkalite.storage.journal.journal import Journal
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

SNAPSHOT_SECONDS: Final = 0.003
ROWS_PER_STEP: Final = 1000
_TOTALS: Final = secondary.TOPIC_COUNT, secondary.PARTITION_COUNT
_HEADER: Final = Struct(">q13xhi16xq6xi")
"""Base offset, attributes, last offset delta, producer id and record count of a batch's header."""


def collect_stats(engine: Engine) -> Stats:
    """Return the current statistics."""
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.visible_positions(transaction)
        rows = index.rows(transaction, index.SEGMENTS)
        sizes = {index.SEGMENT_KEY.unpack(key)[1]: index.SEGMENT_ROW.unpack(value)[0] for key, value in rows}
        topics, partitions = (secondary.total(transaction, key) for key in _TOTALS)
    lag_seconds, lag_bytes = upload_state.lag(engine.current_location(), engine.journal.store_id, positions.tail, sizes)
    free_bytes, size_bytes = _disk_space(engine.current_location().path)
    return Stats(
        topics=topics,
        partitions=partitions,
        segments=len(sizes),
        journal_bytes=sum(sizes.values()) + positions.spare_size,
        index_bytes=disk.used_bytes(engine.current_location().index),
        era=positions.era,
        unpublished_bytes=_unpublished_bytes(positions),
        commits=positions.commits,
        batches=positions.batches,
        records=positions.records,
        appended_bytes=positions.bytes,
        flushes=positions.flushes,
        flush_seconds=positions.flush_us / 1e6,
        is_cleaning=engine.locks.is_cleaning(),
        backup_lag_seconds=lag_seconds,
        backup_lag_bytes=lag_bytes,
        disk_free_bytes=free_bytes,
        disk_size_bytes=size_bytes,
    )


def _disk_space(path: Path) -> tuple[int | None, int | None]:
    """Return the available bytes and the size of a store's file system."""
    try:
        path = path if path.is_dir() else path.parent  # a directory may be a mount point
        return disk.free_bytes(path), disk.total_bytes(path)
    except OSError:  # the store was just moved
        return None, None


def _unpublished_bytes(positions: Positions) -> int:
    """Return the bytes from `published` to the tail; after a roll in between, from the segment's beginning."""
    if positions.published >> 32 == positions.tail >> 32:
        return positions.tail - positions.published
    return positions.tail & 0xFFFF_FFFF


class _Counted(NamedTuple):
    """How far a log was counted."""

    state: object = None
    """The log start offset and the progress of compaction. If they change, the log is counted again."""
    start: int = 0
    end: int = 0
    size: int = 0
    records: int = 0
    undecided: Mapping[int, int] = {}
    """The records of open transactions, by producer id."""
    unreadable: int | None = None
    """The position of a batch that could not be read. The cleaner may just have moved it, so it is tried twice."""
    is_damaged: bool = False
    appended: int = 0
    markers: int = 0
    appended_end: int = 0
    """The end of what `appended` and `markers` include: past `end` while a log is counted again."""


class PartitionWatch:
    """The statistics of the partitions of a store, for a caller that polls repeatedly."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._catalog = -1
        self._rows: Mapping[str, bytes] = {}
        """The catalog's rows of the topics that were polled so far."""
        self._has_all = False
        self._topics: dict[str, TopicState] = {}
        self._logs: dict[int, _Counted] = {}

    def poll(self, names: Sequence[str] = ()) -> list[PartitionStats]:
        """Return the current statistics of these topics, or of all. Raises `UnknownTopicError`, `ClosedError`."""
        self._read_topics(self._engine, names)
        for name in names:
            if name not in self._topics:
                raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists the names")
        topics = [self._topics[name] for name in names or self._topics]
        self._count(self._engine, [log_id for topic in topics for log_id in topic.log_ids])
        return [
            PartitionStats(
                topic.name, partition, log.start, log.end, log.size, log.appended,
                None if log.is_damaged else log.records, log.end - log.markers,
            )
            for topic in topics
            for partition, log in enumerate(map(self._logs.__getitem__, topic.log_ids))
        ]  # fmt: skip

    def _read_topics(self, engine: Engine, names: Sequence[str]) -> None:
        """Update these topics and those of earlier polls, or all. Forget the logs of those that were deleted."""
        with engine.reading, engine.snapshot() as transaction:
            epoch = engine.index.visible_positions(transaction).catalog
            if epoch == self._catalog and (self._has_all or (names and self._rows.keys() >= set(names))):
                return
            has_all = self._has_all or not names
            if has_all:
                rows = {key[1:].decode(): value for key, value in index.rows(transaction, index.TOPICS)}
            else:
                found = {name: index.get(transaction, index.topic_key(name)) for name in {*self._rows, *names}}
                rows = {name: value for name, value in found.items() if value is not None}
        topics = [
            self._topics[name] if self._rows.get(name) == value else TopicState(name, msgpack.unpackb(value), epoch)
            for name, value in rows.items()
        ]
        self._topics, self._rows = {topic.name: topic for topic in topics}, rows
        self._catalog, self._has_all = epoch, has_all
        self._logs = {one: self._logs[one] for topic in topics for one in topic.log_ids if one in self._logs}

    def _count(self, engine: Engine, log_ids: Sequence[int]) -> None:
        self._logs = logs = dict(self._logs)  # a shallow copy of this watch shares nothing that changes
        left = list(reversed(log_ids))
        while left:
            with engine.reading, engine.snapshot() as transaction:
                published = engine.index.visible_positions(transaction).published
                deadline = Deadline(SNAPSHOT_SECONDS)
                while left and not deadline.passed():
                    log_id = left[-1]
                    known = _current(transaction, log_id, logs.get(log_id, _Counted()))
                    rows = list(islice(index.batches(transaction, log_id, known.end), ROWS_PER_STEP))
                    visible = [row for row in rows if row.position < published or row.is_copy]
                    logs[log_id] = _add_batches(engine.journal, known, visible) if visible else known
                    if logs[log_id].unreadable != known.unreadable:
                        break
                    if len(visible) < ROWS_PER_STEP:
                        left.pop()


def _current(transaction: lmdb.Transaction, log_id: int, known: _Counted) -> _Counted:
    """Return `known`, or a count that restarts at the log start offset if the log was cleaned."""
    start = index.log_bounds(transaction, log_id)[0]
    state = start, index.cleaned(transaction, log_id)
    if state == known.state:
        return known
    return _Counted(
        state, start, start, appended=known.appended, markers=known.markers, appended_end=known.appended_end
    )


def _add_batches(journal: Journal, known: _Counted, rows: Sequence[BatchRow]) -> _Counted:
    """Count a log's next batches. Stop before one that is unreadable for the first time."""
    state, start, end, size, records, undecided, unreadable, is_damaged, appended, markers, appended_end = known
    undecided = dict(undecided)
    for row in rows:
        is_new = row.last_offset >= appended_end
        try:
            attributes, producer_id, count = _summary(journal, row, end)
            if attributes & CONTROL:
                kind = _control_type(journal, row)
                decided = undecided.pop(producer_id, 0) if kind in (control.COMMIT, control.ABORT) else 0
                records += decided if kind == control.COMMIT else 0
                markers += is_new
            elif attributes & TRANSACTIONAL:
                undecided[producer_id] = undecided.get(producer_id, 0) + count
            else:
                records += count
        except (CorruptRecordError, UnsupportedError):
            if not is_damaged and unreadable != row.position:
                unreadable = row.position
                break
            is_damaged = True
        end = row.last_offset + 1
        size += row.length
        if is_new:
            appended += row.length
    return _Counted(
        state, start, end, size, records, undecided, unreadable, is_damaged, appended, markers, max(end, appended_end)
    )


def _summary(journal: Journal, row: BatchRow, start: int) -> tuple[int, int, int]:
    """Return a batch's attributes, its producer id, and the number of its records from offset `start` on."""
    position = row.position + frame.HEADER_SIZE
    base_offset, attributes, delta, producer_id, count = _HEADER.unpack(journal.read(position, HEADER_SIZE))
    if base_offset + delta != row.last_offset or not 0 <= count <= delta + 1:
        raise CorruptRecordError(f"the batch at {position:#x} does not match the index")
    if base_offset < start and count == delta + 1:
        count -= start - base_offset
    elif base_offset < start:
        count -= bisect_left(batch.decode(journal.read(position, row.length))[1].offsets, start)
    return attributes, producer_id, count


def _control_type(journal: Journal, row: BatchRow) -> int:
    data = journal.read(row.position + frame.HEADER_SIZE, row.length)
    return control.decode(parse(data), memoryview(data)[HEADER_SIZE:]).type

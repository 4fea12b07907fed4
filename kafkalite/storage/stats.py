"""Statistics: what a store holds, and what all processes together did with it.

Contents are counted on demand. Operations are counted where they happen: commits in the row of positions, in their
own transaction, and flushes in the shared page. So no process has to be queried, a killed process still counts, and a
commit pays only 0.1 µs. The counters are volatile: they start at 0 when an index is rebuilt, for example after a power
cut.

`PartitionWatch` has the statistics of each partition. The first poll reads every row of the offset index and the header
of its batch, later ones only the new rows. Headers are needed because an offset may have no record: transaction
markers, aborted transactions, compaction and repairs leave gaps. When retention moves a log's start, only the rows up
to the next of its subtotals are read again. Each snapshot lasts a few milliseconds, so a watcher does not let the index
grow.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.topic_state import MAX_LISTED_PARTITIONS, log_ids_of
from kafkalite.errors import CorruptRecordError, UnknownTopicError, UnsupportedError
from kafkalite.formats.records import batch, control
from kafkalite.formats.records.envelope import CONTROL, HEADER_SIZE, TRANSACTIONAL, parse
from kafkalite.stats import PartitionStats, Stats
from kafkalite.storage import batch_reads
from kafkalite.storage.batch_reads import UnreadableBatchError, retrying
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger, secondary
from kafkalite.storage.index.index import BatchRow, Positions
from kafkalite.storage.journal import upload_state
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

SNAPSHOT_SECONDS: Final = 0.003
ROWS_PER_STEP: Final = 1000
ROWS_PER_SUBTOTAL: Final = 100
_TOTALS: Final = secondary.TOPIC_COUNT, secondary.PARTITION_COUNT


def collect_stats(engine: Engine) -> Stats:
    """Return the current statistics."""
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.visible_positions(transaction)
        sizes = index.segment_sizes(transaction)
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

    cleaned: object = None
    """The progress of compaction, and how often batches were rewritten. If it changes, the log is counted again."""
    start: int = 0
    end: int = 0
    size: int = 0
    records: int = 0
    undecided: Mapping[int, int] = {}
    """The records of open transactions, by producer id."""
    is_damaged: bool = False
    appended: int = 0
    markers: int = 0
    appended_end: int = 0
    """The end of what `appended` and `markers` include: past `end` while a log is counted again."""
    subtotals: tuple[tuple[int, int, int], ...] = ()
    """Earlier values of `end`, `size` and `records`, at which no transaction was open."""
    rows: int = 0
    """The batches since the last subtotal."""
    removed: tuple[int, int] = 0, 0
    """The part of `size` and `records` that lies before `start`."""

    def stats(self, topic: str, partition: int) -> PartitionStats:
        size, records = self.size - self.removed[0], None if self.is_damaged else self.records - self.removed[1]
        return PartitionStats(
            topic, partition, self.start, self.end, size, self.appended, records, self.end - self.markers
        )


class PartitionWatch:
    """The statistics of the partitions of a store, for callers that poll repeatedly.

    Threads need no lock: each count is immutable, and valid whichever thread stores its own last.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._all: tuple[int, Mapping[str, Sequence[int]]] = -1, {}
        """A version of the catalog, and the logs of all its topics."""
        self._logs: dict[int, _Counted] = {}

    def poll(self, names: Sequence[str] = ()) -> list[PartitionStats]:
        """Return the current statistics of these topics, or of all. Raises `UnknownTopicError`, `ClosedError`."""
        topics = self._engine.read(_logs_of, names) if names else self._all_logs()
        if (count := sum(map(len, topics.values()))) > MAX_LISTED_PARTITIONS:
            raise UnsupportedError(
                f"statistics cover at most {MAX_LISTED_PARTITIONS} partitions at once, not {count}: name fewer topics"
            )
        counted = self._count([log_id for log_ids in topics.values() for log_id in log_ids])
        self._logs.update(counted)
        if len(self._logs) > 2 * self._engine.read(Snapshot.partition_count):  # most belong to deleted topics
            existing = {log_id for log_ids in self._all_logs().values() for log_id in log_ids}
            self._logs = {log_id: log for log_id, log in self._logs.copy().items() if log_id in existing}
        return [
            counted[log_id].stats(name, partition)
            for name in names or topics
            for partition, log_id in enumerate(topics[name])
        ]

    def _all_logs(self) -> Mapping[str, Sequence[int]]:
        with self._engine.reading, self._engine.snapshot() as transaction:
            epoch, (known_epoch, topics) = index.read_positions(transaction).catalog, self._all
            if epoch == known_epoch:
                return topics
            rows = list(index.rows(transaction, index.TOPICS))
        topics = {key[1:].decode(): log_ids_of(msgpack.unpackb(value)["logs"]) for key, value in rows}
        self._all = epoch, topics
        return topics

    def _count(self, log_ids: Sequence[int]) -> dict[int, _Counted]:
        engine, logs = self._engine, {log_id: self._logs.get(log_id, _Counted()) for log_id in log_ids}
        left = list(reversed(log_ids))

        def count_some(snapshot: Snapshot) -> None:
            deadline = Deadline(SNAPSHOT_SECONDS)
            while left and not deadline.passed():
                log_id = left[-1]
                logs[log_id] = known = _current(snapshot.lmdb_transaction, engine.journal, log_id, logs[log_id])
                rows = list(filter(snapshot.is_published, islice(snapshot.batches(log_id, known.end), ROWS_PER_STEP)))
                logs[log_id] = _add_batches(engine.journal, log_id, known, rows) if rows else known
                if len(rows) < ROWS_PER_STEP:
                    left.pop()

        while left:
            try:
                retrying(engine.read, count_some)
            except UnreadableBatchError as error:
                logs[error.log_id] = logs[error.log_id]._replace(is_damaged=True)
        return logs


def _logs_of(snapshot: Snapshot, names: Sequence[str]) -> Mapping[str, Sequence[int]]:
    found = {}
    for name in names:
        if (topic := snapshot.topic(name)) is None:
            raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists the names")
        found[name] = topic.log_ids
    return found


def _current(transaction: lmdb.Transaction, journal: Journal, log_id: int, known: _Counted) -> _Counted:
    """Return `known` without what retention has removed, or else a count that restarts at the log start offset."""
    start = index.log_bounds(transaction, log_id)[0]
    cleaned = index.cleaned(transaction, log_id), ledger.totals(transaction, log_id).rewrites
    if (start, cleaned) == (known.start, known.cleaned):
        return known
    restarted = _Counted(
        cleaned, start, start, appended=known.appended, markers=known.markers, appended_end=known.appended_end
    )
    subtotals = known.subtotals[bisect_left(known.subtotals, (start,)) :]
    if cleaned != known.cleaned or known.is_damaged or not subtotals:
        return restarted
    end, size, records = subtotals[0]
    rows = list(islice(index.batches(transaction, log_id, start, end), ROWS_PER_STEP))
    head = _add_batches(journal, log_id, restarted, rows)
    if head.end != end or head.undecided or head.is_damaged:
        return restarted
    return known._replace(start=start, subtotals=subtotals, removed=(size - head.size, records - head.records))


def _add_batches(journal: Journal, log_id: int, known: _Counted, rows: Sequence[BatchRow]) -> _Counted:
    """Count a log's next batches. Raises `UnreadableBatchError`, unless the log is known to be damaged."""
    end, size, records, undecided, is_damaged, appended, markers, appended_end = known[2:10]
    undecided, subtotals, since_subtotal = dict(undecided), [], known.rows
    for row in rows:
        is_new = row.last_offset >= appended_end
        try:
            base_offset, attributes, producer_id, count = batch_reads.read_summary(journal, log_id, row)
            if base_offset < end and base_offset + count > row.last_offset:
                count -= end - base_offset
            elif base_offset < end:
                count -= bisect_left(batch.decode(batch_reads.read(journal, log_id, row), False)[1].offsets, end)
            if attributes & CONTROL:
                view = batch_reads.read(journal, log_id, row)
                kind = control.decode(parse(view), view[HEADER_SIZE:]).type
                decided = undecided.pop(producer_id, 0) if kind in (control.COMMIT, control.ABORT) else 0
                records += decided if kind == control.COMMIT else 0
                markers += is_new
            elif attributes & TRANSACTIONAL:
                undecided[producer_id] = undecided.get(producer_id, 0) + count
            else:
                records += count
        except UnreadableBatchError:
            if not is_damaged:
                raise
        except (CorruptRecordError, UnsupportedError):
            is_damaged = True
        end = row.last_offset + 1
        size += row.length
        if is_new:
            appended += row.length
        since_subtotal += 1
        if since_subtotal >= ROWS_PER_SUBTOTAL and not undecided:
            subtotals.append((end, size, records))
            since_subtotal = 0
    return _Counted(
        known.cleaned, known.start, end, size, records, undecided, is_damaged, appended, markers,
        max(end, appended_end), known.subtotals + tuple(subtotals), since_subtotal, known.removed,
    )  # fmt: skip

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

The batches of a topic with a key index are so small that their headers fill the whole journal. But such a topic has no
transactions, so only the headers of the cleaner's copies and of a repair's empty batches are read.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from itertools import chain, islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.backend.topic_state import MAX_LISTED_PARTITIONS, log_ids_of
from kafkalite.errors import CorruptRecordError, UnknownTopicError, UnsupportedError
from kafkalite.formats.records import batch, control, native
from kafkalite.formats.records.envelope import CONTROL, HEADER_SIZE, NO_PRODUCER, TRANSACTIONAL, parse
from kafkalite.runtime import interrupts
from kafkalite.stats import PartitionStats, Stats
from kafkalite.storage import batch_reads
from kafkalite.storage.batch_reads import UnreadableBatchError, retrying
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger, secondary
from kafkalite.storage.index.index import BatchRow, Positions
from kafkalite.storage.journal import segment, upload_state
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

SNAPSHOT_SECONDS: Final = 0.003
"""After this time, counting continues in a new snapshot."""
ROWS_PER_CHUNK: Final = 1000
ROWS_PER_SUBTOTAL: Final = 100
EMPTY_BATCH_BYTES: Final = native.encode([], base_timestamp=0, last_offset_delta=0).size


def collect_stats(engine: Engine) -> Stats:
    """Return the current statistics."""
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.visible_positions(transaction)
        sizes = index.segment_sizes(transaction)
        topics = secondary.total(transaction, secondary.TOPIC_COUNT)
        partitions = secondary.total(transaction, secondary.PARTITION_COUNT)

    # The lag is what the most outdated backup lacks. Both values are None without a backup.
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
    """Return the available bytes and the size of a store's file system; None for both if they are unknown."""
    try:
        # A store's directory may be a mount point, so its parent may be on another file system.
        directory = path if disk.is_dir(path) else path.parent
        return disk.free_bytes(directory), disk.total_bytes(directory)
    except OSError:
        interrupts.reraise()
        # The store may just have been moved.
        return None, None


def _unpublished_bytes(positions: Positions) -> int:
    """Return the bytes at the journal's end that readers do not see yet. Only the last segment is counted."""
    if segment.number_of(positions.published) == segment.number_of(positions.tail):
        return positions.tail - positions.published
    return segment.byte_of(positions.tail)


class _LogTally(NamedTuple):
    """The totals of a log's batches, as far as they have been counted."""

    cleaned: object = None
    """The progress of compaction, and how often batches were rewritten. If it changes, the log is counted again."""
    start: int = 0
    """The log start offset."""
    end: int = 0
    """The offset at which counting continues."""
    size: int = 0
    """The bytes of the counted batches, including their frames."""
    records: int = 0
    """The committed records in the counted batches."""
    undecided: Mapping[int, int] = {}
    """The records of open transactions, by producer id."""
    is_damaged: bool = False
    """Whether a batch was unreadable, so that the number of records is unknown."""
    appended_bytes: int = 0
    """Like `size`, but it does not restart when the log is counted again."""
    markers: int = 0
    """The control batches, which have an offset but no user's record. This does not restart either."""
    appended_end: int = 0
    """The end of what `appended_bytes` and `markers` include: past `end` while a log is counted again."""
    subtotals: tuple[tuple[int, int, int], ...] = ()
    """Earlier values of `end`, `size` and `records`, at which no transaction was open."""
    batches_since_subtotal: int = 0
    removed_size: int = 0
    """The part of `size` that lies before `start`."""
    removed_records: int = 0
    """The part of `records` that lies before `start`."""

    def stats(self, topic: str, partition: int) -> PartitionStats:
        """Return the public form of these totals."""
        size_bytes = self.size - self.removed_size
        records = None if self.is_damaged else self.records - self.removed_records
        appended_records = self.end - self.markers
        return PartitionStats(
            topic, partition, self.start, self.end, size_bytes, self.appended_bytes, records, appended_records
        )


class PartitionWatch:
    """The statistics of the partitions of a store, for callers that poll repeatedly.

    Threads need no lock: each tally is immutable, and valid whichever thread stores its own last.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._catalog_cache: tuple[int, Mapping[str, Sequence[int]]] = (-1, {})
        """A version of the catalog, and the logs of all its topics. As one tuple, they are replaced atomically."""
        self._tallies: dict[int, _LogTally] = {}

    def poll(self, names: Sequence[str] = ()) -> list[PartitionStats]:
        """Return the current statistics of these topics, or of all. Raises `UnknownTopicError`, `ClosedError`."""
        logs_by_topic = self._engine.read(_logs_of, names) if names else self._all_logs()
        count = sum(map(len, logs_by_topic.values()))
        if count > MAX_LISTED_PARTITIONS:
            raise UnsupportedError(
                f"statistics cover at most {MAX_LISTED_PARTITIONS} partitions at once, not {count}: name fewer topics"
            )

        tallies = self._count(list(chain.from_iterable(logs_by_topic.values())))
        self._tallies.update(tallies)
        self._forget_deleted_topics()

        partition_stats = []
        for name in names or logs_by_topic:
            for partition, log_id in enumerate(logs_by_topic[name]):
                partition_stats.append(tallies[log_id].stats(name, partition))
        return partition_stats

    def _forget_deleted_topics(self) -> None:
        """Drop the tallies of deleted topics, once they outnumber the store's partitions."""
        if len(self._tallies) > 2 * self._engine.read(Snapshot.partition_count):
            existing_logs = set(chain.from_iterable(self._all_logs().values()))
            # Iterate over a copy, because another thread may be adding tallies.
            self._tallies = {log_id: tally for log_id, tally in self._tallies.copy().items() if log_id in existing_logs}

    def _all_logs(self) -> Mapping[str, Sequence[int]]:
        """Return the log ids of all topics, by name. They are read again only when the catalog has changed."""
        with self._engine.reading, self._engine.snapshot() as transaction:
            catalog_version = index.read_positions(transaction).catalog
            cached_version, cached_logs = self._catalog_cache
            if catalog_version == cached_version:
                return cached_logs
            rows = list(index.rows(transaction, index.TOPICS))

        logs_by_topic = {}
        for key, value in rows:
            name = key[len(index.TOPICS) :].decode()
            logs_by_topic[name] = log_ids_of(msgpack.unpackb(value)["logs"])
        self._catalog_cache = (catalog_version, logs_by_topic)
        return logs_by_topic

    def _count(self, log_ids: Sequence[int]) -> dict[int, _LogTally]:
        """Return the tallies of these logs, brought up to date in as many short snapshots as that takes."""
        engine = self._engine
        tallies = {log_id: self._tallies.get(log_id, _LogTally()) for log_id in log_ids}
        pending_logs = list(reversed(log_ids))

        def count_until_deadline(snapshot: Snapshot) -> None:
            deadline = Deadline(SNAPSHOT_SECONDS)
            while pending_logs and not deadline.passed():
                log_id = pending_logs[-1]
                tally = _apply_cleaning(snapshot.lmdb_transaction, engine.journal, log_id, tallies[log_id])
                tallies[log_id] = tally

                rows = list(islice(snapshot.batches(log_id, tally.end), ROWS_PER_CHUNK))
                published_rows = list(filter(snapshot.is_published, rows))
                if published_rows:
                    # Looking up the topic pays only for a long log.
                    has_index = len(rows) == ROWS_PER_CHUNK and _has_key_index(snapshot, log_id)
                    tallies[log_id] = _add_batches(engine.journal, log_id, tally, published_rows, has_index=has_index)
                if len(published_rows) < ROWS_PER_CHUNK:
                    pending_logs.pop()

        while pending_logs:
            try:
                retrying(engine.read, count_until_deadline)
            except UnreadableBatchError as error:
                # `retrying` has ruled out a move by the cleaner. From now on, an unreadable batch adds only its size.
                tallies[error.log_id] = tallies[error.log_id]._replace(is_damaged=True)
        return tallies


def _logs_of(snapshot: Snapshot, names: Sequence[str]) -> Mapping[str, Sequence[int]]:
    """Return the log ids of these topics, by name. Raises `UnknownTopicError`."""
    logs_by_topic = {}
    for name in names:
        topic = snapshot.topic(name)
        if topic is None:
            raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists the names")
        logs_by_topic[name] = topic.log_ids
    return logs_by_topic


def _has_key_index(snapshot: Snapshot, log_id: int) -> bool:
    topic = ledger.owner(snapshot.lmdb_transaction, log_id)
    return topic is not None and bool(topic.settings["key_index"])


def _apply_cleaning(transaction: lmdb.Transaction, journal: Journal, log_id: int, tally: _LogTally) -> _LogTally:
    """Return `tally` without what retention has removed, or else a tally that restarts at the log start offset."""
    start, _ = index.log_bounds(transaction, log_id)
    cleaned = (index.cleaned(transaction, log_id), ledger.totals(transaction, log_id).rewrites)
    if start == tally.start and cleaned == tally.cleaned:
        return tally

    restarted = _LogTally(
        cleaned,
        start=start,
        end=start,
        appended_bytes=tally.appended_bytes,
        markers=tally.markers,
        appended_end=tally.appended_end,
    )
    first_subtotal = bisect_left(tally.subtotals, (start,))
    subtotals = tally.subtotals[first_subtotal:]
    if cleaned != tally.cleaned or tally.is_damaged or not subtotals:
        return restarted

    # Only the start has moved. Count from there to the next subtotal: the rest of that subtotal was removed.
    end, size, records = subtotals[0]
    rows = list(islice(index.batches(transaction, log_id, start, end), ROWS_PER_CHUNK))
    head = _add_batches(journal, log_id, restarted, rows)
    if head.end != end or head.undecided or head.is_damaged:
        return restarted
    return tally._replace(
        start=start, subtotals=subtotals, removed_size=size - head.size, removed_records=records - head.records
    )


def _apply_marker(view: memoryview, producer_id: int, undecided: dict[int, int]) -> int:
    """Remove the transaction that a control batch ends from `undecided`. Return how many records that commits."""
    marker_type = control.decode(parse(view), view[HEADER_SIZE:]).type
    if marker_type == control.COMMIT:
        return undecided.pop(producer_id, 0)
    if marker_type == control.ABORT:
        undecided.pop(producer_id, 0)
    return 0


def _add_batches(
    journal: Journal, log_id: int, tally: _LogTally, rows: Sequence[BatchRow], *, has_index: bool = False
) -> _LogTally:
    """Count a log's next batches. Raises `UnreadableBatchError`, unless the log is known to be damaged.

    A transaction's records stay in `undecided` until its marker, a control batch, commits or aborts them.
    """
    end = tally.end
    size = tally.size
    records = tally.records
    undecided = dict(tally.undecided)
    is_damaged = tally.is_damaged
    appended_bytes = tally.appended_bytes
    markers = tally.markers
    batches_since_subtotal = tally.batches_since_subtotal
    new_subtotals = []

    for row in rows:
        is_new = row.last_offset >= tally.appended_end
        try:
            if has_index and not row.is_copy and row.length > EMPTY_BATCH_BYTES:
                summary = (end, 0, NO_PRODUCER, row.last_offset + 1 - end)
            else:
                summary = batch_reads.read_summary(journal, log_id, row)
            base_offset, attributes, producer_id, count = summary
            if base_offset < end:
                # The log starts within this batch.
                count -= _records_before(journal, log_id, row, base_offset, count, end)

            if attributes & CONTROL:
                records += _apply_marker(batch_reads.read(journal, log_id, row), producer_id, undecided)
                if is_new:
                    markers += 1
            elif attributes & TRANSACTIONAL:
                undecided[producer_id] = undecided.get(producer_id, 0) + count
            else:
                records += count
        except UnreadableBatchError:
            # The cleaner may have moved the batch, which the caller finds out by trying again.
            if not is_damaged:
                raise
        except CorruptRecordError, UnsupportedError:
            is_damaged = True

        end = row.last_offset + 1
        frame_size = padded_size(row.length)
        size += frame_size
        if is_new:
            appended_bytes += frame_size

        batches_since_subtotal += 1
        if batches_since_subtotal >= ROWS_PER_SUBTOTAL and not undecided:
            new_subtotals.append((end, size, records))
            batches_since_subtotal = 0

    return tally._replace(
        end=end,
        size=size,
        records=records,
        undecided=undecided,
        is_damaged=is_damaged,
        appended_bytes=appended_bytes,
        markers=markers,
        appended_end=max(end, tally.appended_end),
        subtotals=tally.subtotals + tuple(new_subtotals),
        batches_since_subtotal=batches_since_subtotal,
    )


def _records_before(journal: Journal, log_id: int, row: BatchRow, base_offset: int, count: int, offset: int) -> int:
    """Return how many of a batch's `count` records precede `offset`. Only a batch with gaps has to be decoded."""
    has_every_offset = base_offset + count > row.last_offset
    if has_every_offset:
        return offset - base_offset

    _, columns = batch.decode(batch_reads.read(journal, log_id, row), with_headers=False)
    return bisect_left(columns.offsets, offset)

"""Disk usage: what each part of a store's files is used for.

The journal's segments are divided like this, and every other file of the store is measured as a whole:

    | header | frames of topics, frames of internal logs, and removed frames, in any order | not written yet |

The size of each log comes from the ledger. The ledger lags for the logs that have changed since the last cleaning, so
their new and their removed batches are looked up. If there are too many of those, they are sampled: the cost depends on
the numbers of segments and partitions, but not on the number of batches. The samples of new batches only decide how the
bytes written since then are divided among the logs. The sum is known.

Removed frames have no row in the index. As for the cleaner, they are the written frames that belong to no log. After a
rebuild of the index, all batches are new, so sampled logs include the removed frames until the next cleaning.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from kafkalite.backend.topic_state import TopicState
from kafkalite.stats import DiskUsage
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.cleaner import retention
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.own_files import IGNORE_FILE_NAME
from kafkalite.storage.journal.segment import Region
from kafkalite.system import clock, disk

MAX_ROWS: Final = 20_000
"""How many batches of changed logs are read before sampling begins. Sampling reads as many again."""
MIN_ROWS_PER_LOG: Final = 64
"""A changed log's part of `MAX_ROWS` is at least this, however many logs have changed."""
ROWS_PER_SAMPLE: Final = 16


class _LogSizes(NamedTuple):
    """The bytes of the frames that readers can reach."""

    topics: Counter[str]
    internal_bytes: int
    overdue_bytes: int
    is_estimate: bool


class _Size(NamedTuple):
    """The bytes of the frames in a range of offsets: of those whose rows were read, and a guess for the others."""

    read: int = 0
    guessed: int = 0
    first_position: int | None = None
    """The lowest position in the journal among the rows that were read."""

    def total(self, scale: float = 1.0) -> int:
        return self.read + round(self.guessed * scale)


class _Change(NamedTuple):
    """What has happened to a log since the ledger counted it."""

    keeps_counted_batches: bool
    removed: _Size
    """The counted batches before the log start offset. It is not measured if that is all of them."""
    new_but_removed: _Size
    new: _Size


def measure_disk_usage(engine: Engine) -> DiskUsage:
    """Return what the store's disk space is used for. This writes nothing."""
    with engine.reading, engine.snapshot() as transaction:
        tail = index.read_positions(transaction).tail
        regions = engine.journal.segments.regions()
        written_sizes = _written_sizes(regions, tail)
        logs = _log_sizes(transaction, written_sizes)

    segment_bytes = sum(region.size for region in regions)
    written_bytes = sum(written_sizes.values())
    header_bytes = len(written_sizes) * segment.HEADER_SIZE
    frame_bytes = written_bytes - header_bytes
    unwritten_bytes = segment_bytes - written_bytes

    # On a file system without holes, a single file keeps the space of freed segments for later ones.
    free_range_bytes = max(0, engine.journal.segments.used_bytes() - superblock.SIZE - segment_bytes)

    # In a sparse copy of a store, the unwritten parts are holes.
    place = engine.current_location()
    max_unwritten_bytes = max(0, _used_bytes(place.journal_files()) - superblock.SIZE - written_bytes)
    unwritten_bytes = min(unwritten_bytes, max_unwritten_bytes)

    ignore_file = place.index_directory / IGNORE_FILE_NAME
    small_files = [place.index_directory, ignore_file, place.index_superblock, *place.upload_states()]

    topic_bytes = logs.topics.total()
    return DiskUsage(
        topics=dict(sorted(logs.topics.items())),
        topic_bytes=topic_bytes,
        internal_bytes=logs.internal_bytes,
        index_bytes=_used_bytes([place.index]),
        checkpoint_bytes=_used_bytes([place.checkpoint]),
        header_bytes=superblock.SIZE + header_bytes + _used_bytes(small_files),
        runtime_bytes=_used_bytes([place.index_lock, place.run, *place.run.rglob("*")]),
        reserved_bytes=unwritten_bytes + free_range_bytes + _used_bytes([place.reserve]),
        reclaimable_bytes=max(0, frame_bytes - topic_bytes - logs.internal_bytes),
        overdue_bytes=logs.overdue_bytes,
        is_estimate=logs.is_estimate,
        is_replicated=bool(engine.replica.id),
    )


def _used_bytes(paths: Iterable[Path]) -> int:
    """Return the disk space of those files that exist."""
    size = 0
    for path in paths:
        with suppress(FileNotFoundError):
            size += disk.used_bytes(path)
    return size


def _written_sizes(regions: Sequence[Region], tail: int) -> dict[int, int]:
    """Return how many bytes are written up to the position `tail`, including headers, by segment number."""
    headers = [region.header for region in regions if region.header]

    # Only a later segment's header says where a segment ends.
    end_positions = [header.predecessor for header in headers]
    end_positions += [header.previous.position for header in headers]
    end_positions.append(tail)
    ends = {segment.number_of(position): segment.byte_of(position) for position in end_positions}

    # A segment that no header leads to is about to be freed, and all of it counts as removed.
    last_number = segment.number_of(tail)
    return {header.number: ends.get(header.number, header.size) for header in headers if header.number <= last_number}


def _log_sizes(transaction: lmdb.Transaction, written_sizes: Mapping[int, int]) -> _LogSizes:
    """Return the size of each topic that has batches, and that of the internal logs."""
    sizes: Counter[int] = Counter()
    counted_by_segment: Counter[int] = Counter()
    for key, value in index.rows(transaction, ledger.SHARES):
        _, segment_number, log_id, _ = ledger.SHARE_KEY.unpack(key)
        size, _ = ledger.SHARE_ROW.unpack(value)
        sizes[log_id] += size
        counted_by_segment[segment_number] += size

    changed_logs = [index.log_id_of(key) for key, _ in index.rows(transaction, ledger.CHANGED)]
    changes = {log_id: _change_of(transaction, log_id, _rows_per_log(changed_logs)) for log_id in changed_logs}
    scale = _scale_of_guesses(changes.values(), written_sizes, counted_by_segment)
    new_sizes = {log_id: change.new.total(scale) for log_id, change in changes.items()}
    for log_id, change in changes.items():
        kept_size = max(0, sizes[log_id] - change.removed.total()) if change.keeps_counted_batches else 0
        sizes[log_id] = kept_size + new_sizes[log_id]

    # The ledger's due times are outdated for the changed logs, so any of those may be due as well.
    possibly_due_logs = {*changed_logs, *_due_logs(transaction)}
    max_rows = _rows_per_log(possibly_due_logs)

    topics: Counter[str] = Counter()
    internal_bytes = 0
    overdue_bytes = 0
    topic = None
    for log_id, size in sorted(sizes.items()):
        if log_id < FIRST_USER_LOG:
            internal_bytes += size
            continue
        if topic is None or not topic.has_log(log_id):
            topic = ledger.owner(transaction, log_id)
        # The log of a deleted topic has no owner. It keeps its rows until the next cleaning.
        if topic is None or not size:
            continue
        topics[topic.name] += size
        if log_id in possibly_due_logs:
            overdue_bytes += _overdue_bytes(transaction, log_id, topic, size, new_sizes.get(log_id, 0), max_rows)

    is_estimate = any(change.new.guessed or change.removed.guessed for change in changes.values())
    return _LogSizes(topics, internal_bytes, overdue_bytes, is_estimate)


def _rows_per_log(log_ids: Collection[int]) -> int:
    return max(MIN_ROWS_PER_LOG, MAX_ROWS // max(1, len(log_ids)))


def _change_of(transaction: lmdb.Transaction, log_id: int, max_rows: int) -> _Change:
    """Return how a log differs from what the ledger has counted."""
    start, _ = index.log_bounds(transaction, log_id)
    end, _ = index.log_end(transaction, log_id)
    counted_end = ledger.totals(transaction, log_id).end

    keeps_counted_batches = start < counted_end
    return _Change(
        keeps_counted_batches=keeps_counted_batches,
        removed=_size_between(transaction, log_id, 0, start, max_rows) if keeps_counted_batches else _Size(),
        new_but_removed=_size_between(transaction, log_id, counted_end, start, max_rows),
        new=_size_between(transaction, log_id, max(start, counted_end), end, max_rows),
    )


def _scale_of_guesses(
    changes: Collection[_Change], written_sizes: Mapping[int, int], counted_by_segment: Counter[int]
) -> float:
    """Return the factor that makes the uncounted batches add up to the bytes that the journal has for them.

    A sample easily misses a few large batches, whose bytes would then seem to belong to removed records.
    """
    sizes = [size for change in changes for size in (change.new_but_removed, change.new)]
    guessed_bytes = sum(size.guessed for size in sizes)
    if not guessed_bytes:
        return 1.0

    first_position = min(size.first_position for size in sizes if size.first_position is not None)
    first_segment = segment.number_of(first_position)
    uncounted_bytes = 0
    for number, written_size in written_sizes.items():
        segment_bytes = written_size - segment.HEADER_SIZE - counted_by_segment[number]
        if number == first_segment:
            uncounted_bytes += min(segment_bytes, written_size - segment.byte_of(first_position))
        elif number > first_segment:
            uncounted_bytes += segment_bytes

    read_bytes = sum(size.read for size in sizes)
    return max(0, uncounted_bytes - read_bytes) / guessed_bytes


def _size_between(transaction: lmdb.Transaction, log_id: int, start: int, end: int, max_rows: int) -> _Size:
    """Return the size of the batches whose last offset is in [start, end)."""
    rows = list(islice(index.batches(transaction, log_id, start, end), max_rows))
    guessed_bytes = 0
    if len(rows) == max_rows:
        # Divide the other offsets into equal ranges, and let the first batches of each range stand for all of it.
        unread_start = rows[-1].last_offset + 1
        range_length = (end - unread_start) // (max_rows // ROWS_PER_SAMPLE) + 1
        for range_start in range(unread_start, end, range_length):
            range_end = min(end, range_start + range_length)
            sample = list(islice(index.batches(transaction, log_id, range_start, range_end), ROWS_PER_SAMPLE))
            rows += sample
            if len(sample) == ROWS_PER_SAMPLE:
                # The first batch is left out of the ratio, because the index does not say at which offset it begins.
                sampled_offsets = sample[-1].last_offset - sample[0].last_offset
                unread_offsets = range_end - 1 - sample[-1].last_offset
                guessed_bytes += _frame_bytes(sample[1:]) * unread_offsets // sampled_offsets

    first_position = min((row.position for row in rows), default=None)
    return _Size(_frame_bytes(rows), guessed_bytes, first_position)


def _frame_bytes(rows: Iterable[BatchRow]) -> int:
    return sum(padded_size(row.length) for row in rows)


# What the next cleaning will remove


def _due_logs(transaction: lmdb.Transaction) -> Iterator[int]:
    """Yield the logs in which the ledger says that the cleaner has work."""
    now_ms = clock.now_ms()
    for key, _ in index.rows(transaction, ledger.DUE):
        _, due_ms, log_id = ledger.DUE_KEY.unpack(key)
        if due_ms > now_ms:
            return
        yield log_id


def _overdue_bytes(
    transaction: lmdb.Transaction, log_id: int, topic: TopicState, size: int, new_size: int, max_rows: int
) -> int:
    """Estimate for how many of a log's `size` bytes retention or compaction is due. `new_size` are not counted yet."""
    retention_ms, retention_bytes = retention.limits(topic)
    if retention_ms < 0 and retention_bytes < 0 and not topic.is_compacted:
        return 0

    now_ms = clock.now_ms()
    start, _ = index.log_bounds(transaction, log_id)
    end, _ = index.log_end(transaction, log_id)
    totals = ledger.totals(transaction, log_id)

    def size_older_than(time_ms: int, offset: int) -> int:
        """Estimate the bytes of the batches from `offset` up to the first one that has reached `time_ms`."""

        def is_recent(candidate: int) -> bool:
            # A row has the maximum timestamp of its log so far, so the rows are sorted by it.
            row = index.batch_at(transaction, log_id, candidate)
            return row is None or row.max_timestamp >= time_ms

        if is_recent(offset):
            return 0
        old_end = offset + bisect_left(range(offset, end), x=True, key=is_recent)
        if offset == start and old_end == end:
            return size
        return min(size, _size_between(transaction, log_id, offset, old_end, max_rows).total())

    overdue_bytes = 0
    if retention_ms >= 0:
        overdue_bytes = size_older_than(now_ms - retention_ms, start)

    if retention_bytes >= 0:
        # The limit applies to the batches without their frames, and only whole batches are removed.
        batch_bytes = min(size, totals.size + new_size)
        excess = batch_bytes - retention_bytes
        first_row = index.batch_at(transaction, log_id, start)
        if first_row is not None and excess >= first_row.length:
            overdue_bytes = max(overdue_bytes, size * excess // batch_bytes)

    if topic.is_compacted:
        # Only compacting tells how many records are superseded. Each dirty one, not compacted yet, may supersede one.
        min_lag_ms = topic.settings["min_compaction_lag_ms"]
        dirty_start = max(start, index.cleaned(transaction, log_id).end)
        dirty_bytes = size_older_than(now_ms - min_lag_ms if min_lag_ms else ledger.NEVER, dirty_start)
        if totals.due_ms <= now_ms or dirty_bytes >= topic.settings["min_cleanable_dirty_ratio"] * size:
            overdue_bytes = max(overdue_bytes, dirty_bytes)
    return overdue_bytes

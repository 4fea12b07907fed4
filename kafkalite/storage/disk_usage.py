"""Disk usage: what each part of a store's files is used for.

The journal's segments are divided like this, and every other file of the store is measured as a whole:

    | header | frames of topics, frames of internal logs, and removed frames, in any order | not written yet |

The size of each log comes from the *ledger*, the cleaner's tables in the index. The ledger lags for the logs that have
changed since the last cleaning, so their new and their removed batches are looked up. If there are too many of those,
they are sampled: the cost depends on the numbers of segments and partitions, but not on the number of batches.

Removed frames have no row in the index. As for the cleaner, they are the written frames that belong to no log.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import islice
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from kafkalite import interrupts
from kafkalite.stats import DiskUsage
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.segment import Extent
from kafkalite.system import disk

MAX_ROWS: Final = 20_000
"""How many batches of changed logs are read before sampling begins. Sampling reads as many again."""
MIN_ROWS_PER_LOG: Final = 64
"""A changed log's part of `MAX_ROWS` is at least this, however many logs have changed."""
ROWS_PER_SAMPLE: Final = 16


class _LogSizes(NamedTuple):
    """The bytes of the frames that readers can reach."""

    topics: Counter[str]
    internal_bytes: int
    is_estimate: bool


def measure_disk_usage(engine: Engine) -> DiskUsage:
    """Return what the store's disk space is used for. This writes nothing."""
    with engine.reading, engine.snapshot() as transaction:
        tail = index.read_positions(transaction).tail
        logs = _log_sizes(transaction)

    extents = engine.journal.segments.extents()
    segment_bytes = sum(extent.size for extent in extents)
    written_sizes = _written_sizes(extents, tail)
    header_bytes = len(written_sizes) * segment.HEADER_SIZE
    frame_bytes = sum(written_sizes) - header_bytes
    unwritten_bytes = segment_bytes - sum(written_sizes)

    # On a file system without holes, a single file keeps the space of freed segments for later ones.
    free_range_bytes = max(0, engine.journal.segments.used_bytes() - superblock.SIZE - segment_bytes)

    # In a sparse copy of a store, the unwritten parts are holes.
    place = engine.current_location()
    journal_files = [place.file, *place.path.glob("*.segment")] if place.is_directory else [place.file]
    max_unwritten_bytes = max(0, _used_bytes(journal_files) - superblock.SIZE - sum(written_sizes))
    unwritten_bytes = min(unwritten_bytes, max_unwritten_bytes)

    small_files = [place.index_seal, *place.upload_states()]
    if place.is_directory:
        small_files.append(place.path)

    topic_bytes = logs.topics.total()
    return DiskUsage(
        topics=dict(sorted(logs.topics.items())),
        topic_bytes=topic_bytes,
        internal_bytes=logs.internal_bytes,
        index_bytes=_used_bytes([place.index]),
        checkpoint_bytes=_used_bytes([place.checkpoint]),
        header_bytes=superblock.SIZE + header_bytes + _used_bytes(small_files),
        runtime_bytes=_used_bytes([place.index_lock, place.run, *place.run.glob("*")]),
        reserved_bytes=unwritten_bytes + free_range_bytes + _used_bytes([place.reserve]),
        reclaimable_bytes=max(0, frame_bytes - topic_bytes - logs.internal_bytes),
        is_estimate=logs.is_estimate,
        is_replicated=bool(engine.replica.id),
    )


def _used_bytes(paths: Iterable[Path]) -> int:
    """Return the disk space of those files that exist."""
    size = 0
    for path in paths:
        with interrupts.suppress(FileNotFoundError):
            size += disk.used_bytes(path)
    return size


def _written_sizes(extents: Sequence[Extent], tail: int) -> list[int]:
    """Return how many bytes are written in each segment up to the position `tail`, including its header."""
    headers = [extent.header for extent in extents if extent.header]

    # Only a later segment's header says where a segment ends.
    end_positions = [header.predecessor for header in headers]
    end_positions += [header.previous.position for header in headers]
    end_positions.append(tail)
    ends = {segment.number_of(position): segment.byte_of(position) for position in end_positions}

    # A segment that no header leads to is about to be freed, and all of it counts as removed.
    last_number = segment.number_of(tail)
    return [ends.get(header.number, header.size) for header in headers if header.number <= last_number]


def _log_sizes(transaction: lmdb.Transaction) -> _LogSizes:
    """Return the size of each topic that has batches, and that of the internal logs."""
    sizes: Counter[int] = Counter()
    for key, value in index.rows(transaction, ledger.SHARES):
        _, _, log_id, _ = ledger.SHARE_KEY.unpack(key)
        size, _ = ledger.SHARE_ROW.unpack(value)
        sizes[log_id] += size

    is_estimate = False
    changed_logs = [index.log_id_of(key) for key, _ in index.rows(transaction, ledger.CHANGED)]
    for log_id in changed_logs:
        max_rows = max(MIN_ROWS_PER_LOG, MAX_ROWS // len(changed_logs))
        sizes[log_id], is_exact = _changed_log_size(transaction, log_id, sizes[log_id], max_rows)
        if not is_exact:
            is_estimate = True

    topics: Counter[str] = Counter()
    internal_bytes = 0
    topic = None
    for log_id, size in sorted(sizes.items()):
        if log_id < FIRST_USER_LOG:
            internal_bytes += size
            continue
        if topic is None or not topic.has_log(log_id):
            topic = ledger.owner(transaction, log_id)
        # The log of a deleted topic has no owner. It keeps its rows until the next cleaning.
        if topic is not None and size:
            topics[topic.name] += size
    return _LogSizes(topics, internal_bytes, is_estimate)


def _changed_log_size(transaction: lmdb.Transaction, log_id: int, counted_size: int, max_rows: int) -> tuple[int, bool]:
    """Return the size of a log for which the ledger has `counted_size`, and whether the result is exact."""
    start, _ = index.log_bounds(transaction, log_id)
    end, _ = index.log_end(transaction, log_id)
    counted_end = ledger.totals(transaction, log_id).end
    if start >= counted_end:
        return _size_between(transaction, log_id, start, end, max_rows)

    removed_size, is_removed_exact = _size_between(transaction, log_id, 0, start, max_rows)
    new_size, is_new_exact = _size_between(transaction, log_id, counted_end, end, max_rows)
    return max(0, counted_size - removed_size) + new_size, is_removed_exact and is_new_exact


def _size_between(transaction: lmdb.Transaction, log_id: int, start: int, end: int, max_rows: int) -> tuple[int, bool]:
    """Return the bytes of the batches whose last offset is in [start, end), and whether the result is exact."""
    rows = list(islice(index.batches(transaction, log_id, start, end), max_rows))
    size = _frame_bytes(rows)
    if len(rows) < max_rows:
        return size, True

    # Divide the other offsets into equal ranges, and let the first batches of each range stand for all of it.
    unread_start = rows[-1].last_offset + 1
    range_length = (end - unread_start) // (max_rows // ROWS_PER_SAMPLE) + 1
    is_exact = True
    for range_start in range(unread_start, end, range_length):
        range_end = min(end, range_start + range_length)
        sample = list(islice(index.batches(transaction, log_id, range_start, range_end), ROWS_PER_SAMPLE))
        size += _frame_bytes(sample)
        if len(sample) == ROWS_PER_SAMPLE:
            # The first batch is left out of the ratio, because the index does not say at which offset it begins.
            sampled_offsets = sample[-1].last_offset - sample[0].last_offset
            unread_offsets = range_end - 1 - sample[-1].last_offset
            size += _frame_bytes(sample[1:]) * unread_offsets // sampled_offsets
            is_exact = False
    return size, is_exact


def _frame_bytes(rows: Iterable[BatchRow]) -> int:
    return sum(padded_size(row.length) for row in rows)

"""Retention: which records a topic no longer has to keep.

Two functions over index rows decide that: `expired` for `retention_ms`, and `exceeding` for `retention_bytes`.
`apply_retention` then raises the log start offsets. `due_ms` says when it will next have something to remove.
`retention_bytes` counts a log's batches and its key index (`key_index_size`).
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

import lmdb

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.records import batch, native
from kafkalite.formats.records.envelope import parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage.cleaner import key_index_size, published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

LOGS_PER_CHUNK: Final = 100
MAX_EMPTY_BATCHES: Final = 16
"""A log that starts with more empty batches is always due: `due_ms` blocks appends, so it does not read them all."""


def expired(
    rows: Iterable[BatchRow],
    oldest_ms: int,
    own_timestamp: Callable[[BatchRow], int],
    records_of: Callable[[BatchRow], Columns | None] = lambda _: None,
) -> int | None:
    """Return the end offset of a log's leading records that are all older than `oldest_ms`; None if there are none.

    The maximum timestamp of a batch decides. A row has the maximum timestamp of its log so far, which may come from
    an earlier batch. Then `own_timestamp` returns the batch's own. Compaction joins old and new records, so a batch
    that is not old enough still loses its first records if `records_of` returns them. One that has no records left
    holds up no other, but does not expire early by itself: a group may still be at its offset.
    """
    end = None
    for row in rows:
        is_expired_by_row = row.max_timestamp < oldest_ms and not row.is_copy
        if is_expired_by_row or own_timestamp(row) < oldest_ms:
            end = row.last_offset + 1
            continue

        records = records_of(row)
        if records is None:
            return end
        for offset, timestamp_ms in zip(records.offsets, records.timestamps_ms, strict=True):
            if timestamp_ms < 0 or timestamp_ms >= oldest_ms:  # A record without a timestamp expires with its batch.
                return end
            end = offset + 1
    return end


def exceeding(
    rows: Iterable[BatchRow], excess: int, index_bytes_from: Callable[[int], int] = lambda _: 0
) -> int | None:
    """Return the end of the leading batches that a log can lose without falling below its limit; None without any.

    `excess` is the size of all batches minus that limit. `index_bytes_from` returns the size of the key index for the
    records from an offset on.
    """
    end = None
    for row in rows:
        excess -= row.length
        if excess < 0 and excess + index_bytes_from(row.last_offset + 1) < 0:
            break
        end = row.last_offset + 1
    return end


def limits(topic: TopicState) -> tuple[int, int]:
    """Return a topic's retention in milliseconds and bytes; negative for no limit."""
    if "delete" not in topic.settings["cleanup_policy"]:
        return -1, -1
    return topic.settings["retention_ms"], topic.settings["retention_bytes"]


def due_ms(engine: Engine, transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> int:
    """Return when a log's first record expires, unless the log changes: 0 for now, or `ledger.NEVER`.

    A log with records is always due if its topic has the setting `delete_finished`, which removes the records that all
    groups have finished. The cleaner applies that setting only to logs that are due.
    """
    retention_ms, retention_bytes = limits(topic)
    start, _ = index.log_bounds(transaction, log_id)
    first_row = index.batch_at(transaction, log_id, start)
    if first_row is None:
        return ledger.NEVER

    if retention_bytes >= 0:
        index_size = key_index_size.known(transaction, log_id, topic)
        if index_size is None:
            return 0  # `apply_retention` has to measure it.
        # The ledger, the cleaner's own tables in the index, has the total bytes of the log's batches.
        excess = ledger.totals(transaction, log_id).size - retention_bytes
        if exceeding([first_row], excess, index_size.from_offset) is not None:
            return 0
    if topic.settings["delete_finished"]:  # A group may finish records at any time.
        return 0
    if retention_ms < 0:
        return ledger.NEVER

    # An empty batch does not keep later records from expiring, so read on to the first batch that has records.
    oldest_ms = ledger.NEVER
    for number, row in enumerate(index.batches(transaction, log_id, start)):
        if number == MAX_EMPTY_BATCHES:
            return 0
        oldest_ms = min(oldest_ms, timestamp_of(engine, log_id, row))
        records = _records_of(engine, log_id, topic, start, row)
        if records is None:
            break
        if records.offsets:
            first_timestamp_ms = records.timestamps_ms[0]
            if first_timestamp_ms >= 0:
                oldest_ms = min(oldest_ms, first_timestamp_ms)
            break
    return oldest_ms + retention_ms + 1


def apply_retention(engine: Engine, topic: TopicState, logs: Mapping[int, int]) -> tuple[dict[int, int], int]:
    """Remove the expired records of a topic's logs, whose ids are given by partition.

    Return the raised log start offsets by partition, and the number of records removed.
    """
    starts: dict[int, int] = {}
    retention_ms, retention_bytes = limits(topic)
    for partition, log_id in logs.items():
        with engine.reading, engine.snapshot() as transaction:
            start, _ = index.log_bounds(transaction, log_id)
            size = ledger.totals(transaction, log_id).size

        end_by_time = None
        if retention_ms >= 0:
            end_by_time = expired(
                published.forward(engine, log_id),
                oldest_ms=clock.now_ms() - retention_ms,
                own_timestamp=partial(timestamp_of, engine, log_id),
                records_of=partial(_records_of, engine, log_id, topic, start),
            )

        end_by_size = None
        if retention_bytes >= 0:
            index_size = key_index_size.current(engine, log_id, topic)
            # The size includes removed batches as long as they have rows, so the scan includes them too.
            end_by_size = exceeding(published.stored(engine, log_id), size - retention_bytes, index_size.from_offset)

        new_start = max(end_by_time or 0, end_by_size or 0)
        if new_start > start:
            starts[partition] = new_start
    removed_count = raise_starts(engine, logs, starts)
    return starts, removed_count


def raise_starts(engine: Engine, logs: Mapping[int, int], starts: Mapping[int, int]) -> int:
    """Raise the log start offsets, given by partition like the logs; return the number of records removed."""
    log_starts = [(logs[partition], start) for partition, start in starts.items()]
    removed_count = 0
    for chunk_start in range(0, len(log_starts), LOGS_PER_CHUNK):
        chunk = dict(log_starts[chunk_start : chunk_start + LOGS_PER_CHUNK])
        removed_count += remove_before(engine, chunk)
    return removed_count


def timestamp_of(engine: Engine, log_id: int, row: BatchRow) -> int:
    """Return a batch's own maximum timestamp. For a damaged batch, the one in its row."""
    try:
        return parse(published.read(engine, log_id, row)).max_timestamp
    except CorruptRecordError:
        return row.max_timestamp


def _records_of(engine: Engine, log_id: int, topic: TopicState, start: int, row: BatchRow) -> Columns | None:
    """Return a batch's records from offset `start` on, if they expire one by one; None if it expires as a whole.

    Records expire one by one in a readable batch that may have been joined from several, or that has lost some.
    """
    try:
        view = published.read(engine, log_id, row)
        envelope = parse(view)
        is_whole = envelope.count and envelope.base_offset >= start
        may_be_joined = topic.is_compacted or row.is_copy
        if envelope.is_control or (is_whole and not may_be_joined):
            return None
        _, columns = batch.decode(view)
    except CorruptRecordError, UnsupportedError:
        return None

    removed_count = bisect_left(columns.offsets, start)
    if not removed_count:
        return columns
    return native.pick(columns, range(removed_count, envelope.count))

"""Retention: which records a topic no longer has to keep.

Two functions over index rows decide that: `expired` for `retention_ms`, and `exceeding` for `retention_bytes`.
`apply_retention` then raises the log start offsets. `due_ms` says when it will next have something to remove.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final

import lmdb

from kafkalite.common.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.records import batch, native
from kafkalite.formats.records.envelope import parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage.cleaner import published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

LOGS_PER_STEP: Final = 100
MAX_EMPTY_BATCHES: Final = 16
"""A log that starts with more is always due: they are not all read under WRITE."""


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
        if (row.max_timestamp < oldest_ms and not row.is_copy) or own_timestamp(row) < oldest_ms:
            end = row.last_offset + 1
            continue
        records = records_of(row)
        if records is None:
            return end
        for offset, timestamp_ms in zip(records.offsets, records.timestamps_ms, strict=True):
            if not 0 <= timestamp_ms < oldest_ms:
                return end
            end = offset + 1
    return end


def exceeding(rows: Iterable[BatchRow], excess: int) -> int | None:
    """Return the end of a log's leading batches that have at most `excess` bytes together; None if there are none."""
    end = None
    for row in rows:
        excess -= row.length
        if excess < 0:
            break
        end = row.last_offset + 1
    return end


def limits(topic: TopicState) -> tuple[int, int]:
    """Return a topic's retention in milliseconds and bytes; negative for no limit."""
    if "delete" not in topic.settings["cleanup_policy"]:
        return -1, -1
    return topic.settings["retention_ms"], topic.settings["retention_bytes"]


def due_ms(engine: Engine, transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> int:
    """Return when a log's first record expires, unless the log changes."""
    retention_ms, retention_bytes = limits(topic)
    start, _ = index.log_bounds(transaction, log_id)
    row = index.batch_at(transaction, log_id, start)
    if row is not None and 0 <= retention_bytes <= ledger.totals(transaction, log_id).size - row.length:
        return 0
    if row is not None and topic.settings["delete_finished"]:  # a group may finish records at any time
        return 0
    if row is None or retention_ms < 0:
        return ledger.NEVER
    oldest_ms = ledger.NEVER
    for number, row in enumerate(index.batches(transaction, log_id, start)):
        if number == MAX_EMPTY_BATCHES:
            return 0
        oldest_ms = min(oldest_ms, timestamp_of(engine, log_id, row))
        if (records := _records_of(engine, log_id, topic, start, row)) is None:
            break
        if records.offsets:
            oldest_ms = min([oldest_ms, *(one for one in records.timestamps_ms[:1] if one >= 0)])
            break
    return oldest_ms + retention_ms + 1


def apply_retention(engine: Engine, topic: TopicState, logs: Mapping[int, int]) -> tuple[dict[int, int], int]:
    """Remove the expired records of a topic's logs, given by partition; return the new log start offsets and the number
    of records removed.
    """
    starts: dict[int, int] = {}
    retention_ms, retention_bytes = limits(topic)
    for partition, log_id in logs.items():
        with engine.reading, engine.snapshot() as transaction:
            start, size = index.log_bounds(transaction, log_id)[0], ledger.totals(transaction, log_id).size
        ends: list[int | None] = []
        if retention_ms >= 0:
            oldest_ms = clock.now_ms() - retention_ms
            rows, own_timestamp = published.forward(engine, log_id), partial(timestamp_of, engine, log_id)
            ends.append(expired(rows, oldest_ms, own_timestamp, partial(_records_of, engine, log_id, topic, start)))
        if retention_bytes >= 0:  # the size includes removed batches as long as they have rows
            ends.append(exceeding(published.stored(engine, log_id), size - retention_bytes))
        if (end := max(filter(None, ends), default=0)) > start:
            starts[partition] = end
    return starts, raise_starts(engine, logs, starts)


def raise_starts(engine: Engine, logs: Mapping[int, int], starts: Mapping[int, int]) -> int:
    """Raise the log start offsets, given by partition like the logs; return the number of records removed."""
    by_log = [(logs[partition], start) for partition, start in starts.items()]
    parts = range(0, len(by_log), LOGS_PER_STEP)
    return sum(remove_before(engine, dict(by_log[first : first + LOGS_PER_STEP])) for first in parts)


def timestamp_of(engine: Engine, log_id: int, row: BatchRow) -> int:
    """Return a batch's own maximum timestamp. For a damaged batch, the one in its row."""
    try:
        return parse(published.read(engine, log_id, row)).max_timestamp
    except CorruptRecordError:
        return row.max_timestamp


def _records_of(engine: Engine, log_id: int, topic: TopicState, start: int, row: BatchRow) -> Columns | None:
    """Return the remaining records of a batch that may have been joined, or has lost some; None for any other batch."""
    try:
        view = published.read(engine, log_id, row)
        envelope = parse(view)
        is_whole = envelope.count and envelope.base_offset >= start
        if envelope.is_control or (is_whole and not (topic.is_compacted or row.is_copy)):
            return None
        columns = batch.decode(view)[1]
    except (CorruptRecordError, UnsupportedError):
        return None
    first = bisect_left(columns.offsets, start)
    return native.pick(columns, range(first, envelope.count)) if first else columns

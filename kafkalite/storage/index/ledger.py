"""The ledger: the index's tables from which the cleaner knows its work without reading the whole index.

    table        key after the first byte               value
    14 changed   log id (4)                             nothing: the log has grown, was trimmed, or its topic changed
    15 totals    log id (4)                             msgpack: `LogTotals`
    16 due       time (8), log id (4)                   nothing: when the cleaner has work in the log
    17 shares    segment (4), log id (4), is copy (1)   bytes of the log's frames there (8), and a lower bound of their
                                                        last offsets (8)
    18 live      segment (4)                            the sum of its shares, without those of internal logs (8)
    19 memos     a name                                 msgpack: what a phase of the last cleaning has found

An append only marks its log as changed, and only if it is not marked yet. The cleaner counts the new batches later, and
removes the mark (`cleaner.changed_logs`). So two things hold after every transaction, and `check` verifies them:

1. Totals, shares and live bytes count exactly the rows of batches before each log's `LogTotals.end`.
2. A log with a later row is marked as changed.

The ledger is not derived from the journal. A rebuild deletes it, and marks all logs.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple

import lmdb
import msgpack

from kafkalite.backend.topic_state import TopicState
from kafkalite.formats.records.split import may_be_large
from kafkalite.storage import catalog
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.index import index, secondary
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.segment import NUMBER_SHIFT

TABLES: Final = tuple(bytes((number,)) for number in range(14, 20))
CHANGED, TOTALS, DUE, SHARES, LIVE, MEMOS = TABLES
LOG_TABLES: Final = (index.BATCHES, index.PRODUCERS, index.KEYS, index.HISTORY, index.ZONES, index.LOGS, index.CLEAN)
"""The other tables whose rows belong to a log. Its id is the first field of the key."""
NOTHING_TO_FREE: Final = MEMOS + b"space"
"""The key of the row that describes the journal when no segment was left to free. Appending a copy deletes the row."""
MERGED: Final = MEMOS + b"merged"
"""The key of the row with the last segment that a full store has tried to merge. Changing a topic deletes the row."""
COUNTED: Final = MEMOS + b"counted"
"""In a bounded store: a position, and the live bytes of the users' batches before it (`storage.free_space`)."""
KEY_INDEX_SIZE: Final = MEMOS + b"keys"
"""With a log id: the last measurement of the log's key index (`cleaner.key_index_size`)."""
CLEANED_INDEX_BYTES: Final = MEMOS + b"index"
"""In a bounded store: the index's size after its growth last caused a cleaning (`storage.allocator`)."""
DUE_KEY: Final = Struct(">cQI")
SHARE_KEY: Final = Struct(">cII?")
SHARE_ROW: Final = Struct(">QQ")
_SEGMENT_FIELD: Final = slice(1, 5)
"""The segment in a `SHARE_KEY`."""
_SIZE_FIELD: Final = slice(0, 8)
"""The bytes in a value of `SHARES` or `LIVE`."""
_LOWEST_OFFSET_FIELD: Final = slice(8, None)
"""The lower bound of the offsets in a value of `SHARES`."""
_LOG_ID_SIZE: Final = 4
NEVER: Final = index.OFFSET_MAX

Rows = list[tuple[bytes, bytes | None]]
"""Rows to put into the index: key and value, or None to delete the key."""


class LogTotals(NamedTuple):
    """What the cleaner knows of a log."""

    end: int = 0
    """The offset up to which batches are counted."""
    size: int = 0
    """The bytes of these batches."""
    dirty: int = 0
    """How many bytes were counted since the last compaction. Retention may have removed some."""
    due_ms: int = NEVER
    """The time in the log's row of the table `DUE`."""
    sweep_at: int = 0
    """Stale keys are deleted again when the sum of the log's start and end offsets reaches this."""
    next_key: bytes = b""
    """Where the deletion of stale keys continues, if it is in progress."""
    seen: Sequence[int] = (0, 0)
    """An end offset of the log, and a time by which it was reached: a clock for idle producers."""
    state: Sequence[int] = (0, 0)
    """For an internal log, the size of its state, and the end offset at which to measure it again."""
    merged: int = 0
    """The offset up to which small batches are merged."""
    small: int = 0
    """How many small batches were counted since the last merging."""
    rewrites: int = 0
    """How often batches were replaced by copies."""
    replacements: Sequence[Sequence[int]] = ()
    """Where the replacements of compacted records are (`replacements`)."""
    large_from: int = NEVER
    """The offset from which batches may be too large for lookups by key (`cleaner.splitting`)."""
    deletions: Sequence[Sequence[int]] = ()
    """Up to which offsets keys were deleted, and when (`deletions`)."""


def key_of(table: bytes, number: int) -> bytes:
    """Return the key of a log or segment in a table, or the prefix of its keys."""
    return table + number.to_bytes(4)


def memo(transaction: lmdb.Transaction, key: bytes) -> Any:
    """Return the value of a row in msgpack, or None."""
    row = index.get(transaction, key)
    return None if row is None else msgpack.unpackb(row)


def totals(transaction: lmdb.Transaction, log_id: int) -> LogTotals:
    """Return a log's totals; the defaults if the cleaner has not visited it yet."""
    fields = memo(transaction, key_of(TOTALS, log_id)) or ()
    return LogTotals(*fields)


def set_totals(transaction: lmdb.Transaction, log_id: int, **changes: Any) -> None:
    """Change fields of a log's totals, and keep its row in `DUE` consistent with them."""
    old_totals = totals(transaction, log_id)
    new_totals = old_totals._replace(**changes)
    transaction.put(key_of(TOTALS, log_id), msgpack.packb(new_totals))

    if new_totals.due_ms != old_totals.due_ms:
        transaction.delete(DUE_KEY.pack(DUE, old_totals.due_ms, log_id))
        if new_totals.due_ms != NEVER:
            transaction.put(DUE_KEY.pack(DUE, new_totals.due_ms, log_id), b"")


def owner(transaction: lmdb.Transaction, log_id: int) -> TopicState | None:
    """Return the topic that a log belongs to, if any."""
    # Each key has the last id of a range of a topic's logs, and then the topic's name. Only the first range that ends
    # at or after this log can contain it.
    key = next(secondary.keys(transaction, secondary.TOPIC_BY_LOG, log_id.to_bytes(_LOG_ID_SIZE)), None)
    if key is None:
        return None

    topic = catalog.read_topic(transaction, key[_LOG_ID_SIZE:].decode(), catalog.NO_VERSION)
    if topic is None or not topic.has_log(log_id):
        return None
    return topic


# Marks


def mark(transaction: lmdb.Transaction, log_id: int) -> list[tuple[bytes, bytes]]:
    """Return the row that marks a log as changed, unless the index has it."""
    key = key_of(CHANGED, log_id)
    return [(key, b"")] if transaction.get(key) is None else []


def mark_affected(transaction: lmdb.Transaction, facts: Rows) -> None:
    """Mark the logs that these rows of the catalog change. Call it before the rows are written.

    A new log start offset marks its log. A topic that is altered or deleted marks the logs that it had.
    """
    log_ids: list[int] = []
    for key, value in facts:
        table = key[:1]
        if table == index.LOGS and value != index.get(transaction, key):
            log_ids.append(index.log_id_of(key))
        elif table == index.TOPICS:
            old_value = index.get(transaction, key)
            if old_value and old_value != value:
                transaction.delete(MERGED)
                # A log without totals is marked already, or has no rows.
                for first_log, log_count in msgpack.unpackb(old_value)["logs"]:
                    log_ids += _logs_with_totals(transaction, first_log, first_log + log_count)

    for log_id in log_ids:
        transaction.put(key_of(CHANGED, log_id), b"")


def _logs_with_totals(transaction: lmdb.Transaction, start: int, end: int) -> Iterator[int]:
    """Yield the logs with start <= id < end that have a row in `TOTALS`."""
    for key, _ in index.rows(transaction, TOTALS, key_of(TOTALS, start)):
        log_id = index.log_id_of(key)
        if log_id >= end:
            return
        yield log_id


def mark_all(transaction: lmdb.Transaction) -> None:
    """Mark every log that has rows."""
    for log_id in index.logs_in(transaction, *LOG_TABLES):
        transaction.put(key_of(CHANGED, log_id), b"")


# Counting


def _shares(log_id: int, rows: Iterable[BatchRow]) -> dict[bytes, tuple[int, int]]:
    """Return the bytes and the lowest last offset of these batches in each share, by the share's key."""
    sizes: dict[tuple[int, bool], int] = {}
    lowest_offsets: dict[tuple[int, bool], int] = {}
    for last_offset, position, length, _, is_copy in rows:
        # The high bits of a position in the journal are its segment's number.
        share = (position >> NUMBER_SHIFT, is_copy)
        if share not in sizes:
            sizes[share] = 0
            lowest_offsets[share] = last_offset
        sizes[share] += padded_size(length)

    return {
        SHARE_KEY.pack(SHARES, segment, log_id, is_copy): (size, lowest_offsets[segment, is_copy])
        for (segment, is_copy), size in sizes.items()
    }


def count(transaction: lmdb.Transaction, log_id: int, rows: Sequence[BatchRow], sign: int = 1) -> None:
    """Add batches to the totals, shares and live bytes; with `sign` -1, subtract them.

    The rows must be in the log's order. Those at or after `LogTotals.end` are ignored.
    """
    log_totals = totals(transaction, log_id)
    rows = [row for row in rows if row.last_offset < log_totals.end]
    for share_key, (size, lowest_offset) in _shares(log_id, rows).items():
        _add_to_share(transaction, share_key, sign * size, lowest_offset)
        if log_id >= FIRST_USER_LOG:
            _add_live_bytes(transaction, LIVE + share_key[_SEGMENT_FIELD], sign * size)

    if rows:
        batch_bytes = sum(row.length for row in rows)
        set_totals(transaction, log_id, size=log_totals.size + sign * batch_bytes)


def _add_to_share(transaction: lmdb.Transaction, key: bytes, size: int, lowest_offset: int) -> None:
    """Add a positive or negative size to a row of `SHARES`, which exists only while its size is not zero."""
    if value := index.get(transaction, key):
        old_size, old_lowest_offset = SHARE_ROW.unpack(value)
        size += old_size
        lowest_offset = min(lowest_offset, old_lowest_offset)

    if size:
        transaction.put(key, SHARE_ROW.pack(size, lowest_offset))
    else:
        transaction.delete(key)


def _add_live_bytes(transaction: lmdb.Transaction, key: bytes, size: int) -> None:
    """Add a positive or negative size to a row of `LIVE`, which exists only while it is not zero."""
    live_bytes = int.from_bytes(index.get(transaction, key) or b"") + size
    if live_bytes:
        transaction.put(key, live_bytes.to_bytes(8))
    else:
        transaction.delete(key)


def record_large(transaction: lmdb.Transaction, log_id: int, batches: Iterable[tuple[int, BatchRow]]) -> None:
    """Lower a log's `large_from` for those of its batches that may be large. Each is given with its base offset."""
    large_offsets = [
        base_offset for base_offset, row in batches if may_be_large(row.last_offset + 1 - base_offset, row.length)
    ]
    if large_offsets and min(large_offsets) < totals(transaction, log_id).large_from:
        set_totals(transaction, log_id, large_from=min(large_offsets))


def delete_batches(transaction: lmdb.Transaction, log_id: int, rows: Sequence[BatchRow]) -> None:
    """Delete the rows of batches, and subtract them."""
    count(transaction, log_id, rows, sign=-1)
    for row in rows:
        transaction.delete(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset))


def replace_batches(transaction: lmdb.Transaction, log_id: int, copies: Sequence[tuple[int, BatchRow]]) -> int:
    """Replace batches by the cleaner's copies, each given with its base offset. Return how many were replaced."""
    log_start, _ = index.log_bounds(transaction, log_id)
    old_rows: list[BatchRow] = []
    new_rows: list[BatchRow] = []
    for base_offset, copy in copies:
        if copy.last_offset < log_start:
            # The copied records were removed meanwhile. A follower's cleaner may have deleted all rows of the log, and
            # the copy's row would then move the log end offset back.
            continue
        old_rows += index.batches(transaction, log_id, base_offset, copy.last_offset + 1)
        # A row has the running maximum timestamp of its log, so the copy inherits it from the batch in which it ends.
        last_row = index.batch_at(transaction, log_id, copy.last_offset) or copy
        new_rows.append(copy._replace(max_timestamp=last_row.max_timestamp))

    record_large(transaction, log_id, copies)
    delete_batches(transaction, log_id, old_rows)
    count(transaction, log_id, sorted(new_rows))
    set_totals(transaction, log_id, rewrites=totals(transaction, log_id).rewrites + 1)

    changes: Rows = [(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset), row.encode()) for row in new_rows]
    changes.append((NOTHING_TO_FREE, None))
    changes += mark(transaction, log_id)
    index.put_rows(transaction, changes)
    return len(old_rows)


# Checking


def problems(batches: Iterable[tuple[int, Iterable[BatchRow]]], ledger: dict[bytes, bytes]) -> Iterator[str]:
    """Yield a message for each row of a ledger that disagrees with the batches, which are given with their log ids."""
    expected_amounts, lowest_offsets = _recount(batches, ledger)
    stored_keys = {key for key in ledger if key[:1] in (TOTALS, SHARES, LIVE)}

    for key in sorted(expected_amounts.keys() | stored_keys):
        value = ledger.get(key)
        amount = _stored_amount(key, value)
        is_bound_too_high = False
        if value and key in lowest_offsets:
            is_bound_too_high = int.from_bytes(value[_LOWEST_OFFSET_FIELD]) > lowest_offsets[key]
        if amount != expected_amounts[key] or is_bound_too_high:
            yield f"index, ledger: the row {key.hex()} counts {amount}, the batches {expected_amounts[key]}"


def _recount(
    batches: Iterable[tuple[int, Iterable[BatchRow]]], ledger: dict[bytes, bytes]
) -> tuple[Counter[bytes], dict[bytes, int]]:
    """Return, by key, the `_stored_amount` that each row should have, and the lowest last offset in each share."""
    amounts: Counter[bytes] = Counter()
    lowest_offsets: dict[bytes, int] = {}
    for log_id, rows in batches:
        totals_key = key_of(TOTALS, log_id)
        counted_end = 0
        if totals_key in ledger:
            counted_end = LogTotals(*msgpack.unpackb(ledger[totals_key])).end

        for row in rows:
            if row.last_offset >= counted_end:
                amounts[key_of(CHANGED, log_id)] = 1
                continue
            share_key = SHARE_KEY.pack(SHARES, row.position >> NUMBER_SHIFT, log_id, row.is_copy)
            lowest_offsets.setdefault(share_key, row.last_offset)
            amounts[share_key] += padded_size(row.length)
            if log_id >= FIRST_USER_LOG:
                amounts[LIVE + share_key[_SEGMENT_FIELD]] += padded_size(row.length)
            amounts[totals_key] += row.length
    return amounts, lowest_offsets


def _stored_amount(key: bytes, value: bytes | None) -> int:
    """Return the bytes that a row of the ledger counts; 1 for a mark in `CHANGED`, and 0 for a missing row."""
    if value is None:
        return 0
    if key.startswith(CHANGED):
        return 1
    if key.startswith(TOTALS):
        return LogTotals(*msgpack.unpackb(value)).size
    return int.from_bytes(value[_SIZE_FIELD])

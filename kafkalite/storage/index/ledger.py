"""The ledger: the index's tables from which the cleaner knows its work without reading the whole index.

    table        key after the first byte               value
    14 changed   log id (4)                             nothing: the log has grown, was trimmed, or its topic changed
    15 totals    log id (4)                             msgpack: `LogTotals`
    16 due       time (8), log id (4)                   nothing: when the cleaner has work in the log
    17 shares    segment (4), log id (4), is copy (1)   bytes of the log's frames there (8), and a lower bound of their
                                                        last offsets (8)
    18 live      segment (4)                            the sum of its shares, without those of internal logs (8)
    19 memos     a name                                 msgpack: what a step of the last cleaning has found

An append only marks its log as changed, and only if it is not marked yet. The cleaner counts the new batches later, and
removes the mark (`cleaner.changed_logs`). So two things hold after every transaction, and `check` verifies them:

1. Totals, shares and live bytes count exactly the rows of batches before each log's `LogTotals.end`.
2. A log with a later row is marked as changed.

The ledger is not derived from the journal. A rebuild deletes it, and marks all logs.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import takewhile
from struct import Struct
from typing import Any, Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.topic_state import TopicState
from kafkalite.storage import catalog
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.index import index, secondary
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.segment import NUMBER_SHIFT

TABLES: Final = tuple(bytes((number,)) for number in range(14, 20))
CHANGED, TOTALS, DUE, SHARES, LIVE, MEMOS = TABLES
LOG_TABLES: Final = (index.BATCHES, index.PRODUCERS, index.KEYS, index.HISTORY, index.LOGS, index.CLEAN)
"""The other tables whose rows belong to a log. Its id is the first field of the key."""
NOTHING_TO_FREE: Final = MEMOS + b"space"
"""The state of the journal in which no segment was left to free. A copy deletes it."""
MERGED: Final = MEMOS + b"merged"
"""The last segment that a full store has examined for small batches. A change of a topic deletes it."""
COUNTED: Final = MEMOS + b"counted"
"""In a bounded store: a position, and the live bytes of the users' batches before it (`storage.free_space`)."""
DUE_KEY: Final = Struct(">cQI")
SHARE_KEY: Final = Struct(">cII?")
SHARE_ROW: Final = Struct(">QQ")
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


def key_of(table: bytes, number: int) -> bytes:
    """Return the key of a log or segment in a table, or the prefix of its keys."""
    return table + number.to_bytes(4)


def memo(transaction: lmdb.Transaction, key: bytes) -> Any:
    """Return the value of a row in msgpack, or None."""
    row = index.get(transaction, key)
    return None if row is None else msgpack.unpackb(row)


def totals(transaction: lmdb.Transaction, log_id: int) -> LogTotals:
    return LogTotals(*memo(transaction, key_of(TOTALS, log_id)) or ())


def set_totals(transaction: lmdb.Transaction, log_id: int, **changes: Any) -> None:
    """Change fields of a log's totals."""
    old = totals(transaction, log_id)
    new = old._replace(**changes)
    transaction.put(key_of(TOTALS, log_id), msgpack.packb(new))
    if new.due_ms != old.due_ms:
        transaction.delete(DUE_KEY.pack(DUE, old.due_ms, log_id))
        if new.due_ms != NEVER:
            transaction.put(DUE_KEY.pack(DUE, new.due_ms, log_id), b"")


def owner(transaction: lmdb.Transaction, log_id: int) -> TopicState | None:
    """Return the topic that a log belongs to, if any."""
    extent = next(secondary.keys(transaction, secondary.TOPIC_BY_LOG, log_id.to_bytes(4)), None)
    topic = None if extent is None else catalog.read_topic(transaction, extent[4:].decode(), -1)
    return topic if topic is not None and topic.has_log(log_id) else None


# Marks


def mark(transaction: lmdb.Transaction, log_id: int) -> Rows:
    """Return the row that marks a log as changed, unless the index has it."""
    key = key_of(CHANGED, log_id)
    return [(key, b"")] if transaction.get(key) is None else []


def mark_affected(transaction: lmdb.Transaction, facts: Rows) -> None:
    """Mark the logs that these rows of the catalog are about to change."""
    logs: list[bytes] = []
    for key, value in facts:
        if key[:1] == index.LOGS and value != index.get(transaction, key):
            logs.append(key)
        elif key[:1] == index.TOPICS and (old := index.get(transaction, key)) and old != value:
            transaction.delete(MERGED)
            for first, count in msgpack.unpackb(old)["logs"]:  # a log without totals is marked already, or has no rows
                known = (one for one, _ in index.rows(transaction, TOTALS, key_of(TOTALS, first)))
                logs += takewhile(key_of(TOTALS, first + count - 1).__ge__, known)
    index.put_rows(transaction, [(CHANGED + key[1:], b"") for key in logs])


def mark_all(transaction: lmdb.Transaction) -> None:
    """Mark every log that has rows."""
    for log_id in index.logs_in(transaction, *LOG_TABLES):
        transaction.put(key_of(CHANGED, log_id), b"")


# Counting


def _shares(log_id: int, rows: Iterable[BatchRow]) -> dict[bytes, tuple[int, int]]:
    """Return the shares that a log's batches have by themselves."""
    found: dict[tuple[int, bool], list[int]] = {}
    for last_offset, position, length, _, is_copy in rows:
        found.setdefault((position >> NUMBER_SHIFT, is_copy), [0, last_offset])[0] += padded_size(length)
    return {SHARE_KEY.pack(SHARES, one[0], log_id, one[1]): (size, first) for one, (size, first) in found.items()}


def count(transaction: lmdb.Transaction, log_id: int, rows: Sequence[BatchRow], sign: int = 1) -> None:
    """Add batches, in the log's order, to the totals; with `sign` -1, subtract them. Later ones than `LogTotals.end`
    are left out.
    """
    known = totals(transaction, log_id)
    rows = [row for row in rows if row.last_offset < known.end]
    for key, (size, first) in _shares(log_id, rows).items():
        row = index.get(transaction, key)
        had, lowest = SHARE_ROW.unpack(row) if row else (0, first)
        left = had + sign * size
        changes = [(key, SHARE_ROW.pack(left, min(lowest, first)) if left else None)]
        if log_id >= FIRST_USER_LOG:
            left = int.from_bytes(index.get(transaction, LIVE + key[1:5]) or b"") + sign * size
            changes.append((LIVE + key[1:5], left.to_bytes(8) if left else None))
        index.put_rows(transaction, changes)
    if rows:
        set_totals(transaction, log_id, size=known.size + sign * sum(row.length for row in rows))


def delete_batches(transaction: lmdb.Transaction, log_id: int, rows: Sequence[BatchRow]) -> None:
    """Delete the rows of batches, and subtract them."""
    count(transaction, log_id, rows, -1)
    for row in rows:
        transaction.delete(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset))


def replace_batches(transaction: lmdb.Transaction, log_id: int, copies: Iterable[tuple[int, BatchRow]]) -> None:
    """Replace batches by the cleaner's copies, each given with its base offset, unless they have been removed.

    A follower's cleaner may have deleted all rows of the log, and the copy's row would move the log end offset back.
    """
    start, _ = index.log_bounds(transaction, log_id)
    old, new = list[BatchRow](), list[BatchRow]()
    for base_offset, copy in copies:
        if copy.last_offset >= start:
            replaced = list(index.batches(transaction, log_id, base_offset, copy.last_offset + 1))
            new.append(copy._replace(max_timestamp=(replaced or [copy])[-1].max_timestamp))
            old += replaced
    delete_batches(transaction, log_id, old)
    count(transaction, log_id, sorted(new))
    set_totals(transaction, log_id, rewrites=totals(transaction, log_id).rewrites + 1)
    rows = [(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset), row.encode()) for row in new]
    index.put_rows(transaction, [*rows, (NOTHING_TO_FREE, None), *mark(transaction, log_id)])


def problems(batches: Iterable[tuple[int, Iterable[BatchRow]]], ledger: dict[bytes, bytes]) -> Iterator[str]:
    """Compare the rows of a ledger with the batches of each log."""
    expected, lowest = Counter[bytes](), dict[bytes, int]()
    for log_id, some in batches:
        end = LogTotals(*msgpack.unpackb(ledger.get(key_of(TOTALS, log_id), b"\x90"))).end
        for row in some:
            if row.last_offset >= end:
                expected[key_of(CHANGED, log_id)] = 1
                continue
            key = SHARE_KEY.pack(SHARES, row.position >> NUMBER_SHIFT, log_id, row.is_copy)
            lowest.setdefault(key, row.last_offset)
            expected[key] += padded_size(row.length)
            expected[LIVE + key[1:5]] += padded_size(row.length) if log_id >= FIRST_USER_LOG else 0
            expected[key_of(TOTALS, log_id)] += row.length
    for key in sorted(expected.keys() | {key for key in ledger if key[:1] in (TOTALS, SHARES, LIVE)}):
        value = ledger.get(key)
        if value is None or key[:1] == CHANGED:
            found = int(value is not None)
        else:
            found = LogTotals(*msgpack.unpackb(value)).size if key[:1] == TOTALS else int.from_bytes(value[:8])
        if found != expected[key] or (value and key in lowest and int.from_bytes(value[8:]) > lowest[key]):
            yield f"index, ledger: the row {key.hex()} counts {found}, the batches {expected[key]}"

"""Changed logs: brings the index up to date for each log that the ledger marks (`storage.index.ledger`).

    1  deletes the rows of removed batches; if the log's topic was deleted, all its rows
    2  counts the new batches
    3  sweeps the key index for stale rows, once the log has changed by half as many records as it has keys
    4  records when retention, compaction or merging will have work, and removes the mark

Before that, it lowers the maximum timestamps that came from removed records (`timestamps`).

All this happens under CLEANER and WRITE, in transactions of a few rows: they block appends, and need free pages. A log
stays marked until it is done, so the next cleaning continues after a kill.
"""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Final, TypeVar

import lmdb

from kafkalite.common.topic_state import TopicState
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.cleaner import compaction, merging, retention, timestamps
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger
from kafkalite.storage.index.ledger import key_of
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

WRITE_SECONDS: Final = 0.001
"""How long one transaction may read rows: each LMDB call may have to wait for busy threads of this process."""
ROWS_PER_STEP: Final = 500
ROWS_PER_LOG: Final = 10
"""What a log counts as, in addition to its rows."""

T = TypeVar("T")


def update(engine: Engine, *, finishes_sweeps: bool = False) -> int:
    """Process the changed logs, up to the position that is published now, and return that.

    Unless `finishes_sweeps`, a log with many keys stays marked: its sweep must not delay retention.
    """
    timestamps.lower_changed(engine)
    with engine.reading, engine.snapshot() as transaction:
        published = engine.index.visible_positions(transaction).published
        log_id = index.next_log(transaction, ledger.CHANGED, 0)
    step = _Update(engine, published, finishes_sweeps).step
    while log_id is not None:
        log_id = engine.write_index(step, log_id)
    return published


def sweep_keys(engine: Engine, log_ids: Iterable[int]) -> None:
    """Delete all stale rows of these logs' key index now."""

    def request(transaction: lmdb.Transaction, log_id: int) -> None:
        ledger.set_totals(transaction, log_id, sweep_at=0, next_key=b"")
        index.put_rows(transaction, ledger.mark(transaction, log_id))

    for log_id in log_ids:
        if engine.read_index(key_index.has_rows, log_id):
            engine.write_index(request, log_id)
    update(engine, finishes_sweeps=True)


class _Update:
    """One pass over the changed logs. A method that returns False has more to do in the next transaction."""

    _transaction: lmdb.Transaction

    def __init__(self, engine: Engine, published: int, finishes_sweeps: bool) -> None:
        self._finishes_sweeps = finishes_sweeps
        self._engine = engine
        self._published = published
        self._swept_at: dict[int, int] = {}
        """The end offset of a log at the last step of its unfinished sweep."""

    def step(self, transaction: lmdb.Transaction, first: int) -> int | None:
        """Process the changed logs from `first` on; return the one to continue with, or None."""
        self._transaction, self._left, self._has_deleted, topic = transaction, ROWS_PER_STEP, False, None
        next_log = index.fact(transaction, "next_log") or FIRST_USER_LOG
        log_id = index.next_log(transaction, ledger.CHANGED, first)
        self._deadline = Deadline(WRITE_SECONDS)  # not earlier: another thread may have run until it needed WRITE
        while log_id is not None and self._left > 0:
            if topic is None or not topic.has_log(log_id):
                topic = ledger.owner(transaction, log_id)
            is_deleted = topic is None and FIRST_USER_LOG <= log_id < next_log
            if self._forget(log_id) if is_deleted else self._update(log_id, topic):
                log_id = index.next_log(transaction, ledger.CHANGED, log_id + 1)
            self._left = 0 if self._deadline.passed() else self._left - ROWS_PER_LOG
        if self._has_deleted:
            disk.fault_point("index commit")
        return log_id

    def _some(self, rows: Iterator[T], min_count: int = 1) -> tuple[list[T], bool]:
        """Return as many rows as this transaction may still process, and whether these are all."""
        found, passed = [], self._deadline.passed
        for row in rows:
            found.append(row)
            self._left -= 1
            if (self._left <= 0 or passed()) and len(found) >= min_count:
                self._left = 0
                return found, False
        return found, True

    def _delete_batches(self, log_id: int, end: int) -> bool:
        """Delete the rows of batches before an offset. The last row of a log goes last: it records where it ends."""
        rows, is_done = self._some(index.batches(self._transaction, log_id, 0, end))
        if rows:
            ledger.delete_batches(self._transaction, log_id, rows)
            self._has_deleted = True
        return is_done

    def _delete_rows(self, table: bytes, log_id: int) -> bool:
        rows, is_done = self._some(index.rows(self._transaction, key_of(table, log_id)))
        index.put_rows(self._transaction, [(key, None) for key, _ in rows])
        return is_done

    def _forget(self, log_id: int) -> bool:
        """Delete all rows of a log that belongs to no topic."""
        if not self._delete_batches(log_id, index.OFFSET_MAX + 1):
            return False
        if not all(self._delete_rows(table, log_id) for table in ledger.LOG_TABLES):
            return False
        ledger.set_totals(self._transaction, log_id, due_ms=ledger.NEVER)
        index.put_rows(self._transaction, [(key_of(table, log_id), None) for table in (ledger.TOTALS, ledger.CHANGED)])
        return True

    def _update(self, log_id: int, topic: TopicState | None) -> bool:
        transaction = self._transaction
        start, _ = index.log_bounds(transaction, log_id)
        if not (self._delete_batches(log_id, start) and self._count(log_id)):
            return False
        is_building = False
        if topic is not None and topic.settings["key_index"]:
            is_swept = self._sweep(log_id, start)
        elif is_building := key_index.has_rows(transaction, log_id) and self._engine.locks.is_indexing():
            is_swept = False
        else:
            is_swept = all(self._delete_rows(table, log_id) for table in key_index.TABLES)
        if not is_swept and self._finishes_sweeps and not is_building:
            return False
        due_ms = ledger.NEVER
        if topic is not None:
            due_ms = retention.due_ms(self._engine, transaction, log_id, topic)
            if topic.is_compacted:
                due_ms = min(due_ms, compaction.due_ms(self._engine, transaction, log_id, topic.settings))
            elif merging.is_due(transaction, log_id, topic):
                due_ms = 0
        ledger.set_totals(transaction, log_id, due_ms=min(max(0, due_ms), ledger.NEVER))
        if is_swept and index.batch_at(transaction, log_id, ledger.totals(transaction, log_id).end) is None:
            transaction.delete(key_of(ledger.CHANGED, log_id))
        return True

    def _count(self, log_id: int) -> bool:
        transaction, published = self._transaction, self._published
        known = ledger.totals(transaction, log_id)
        new = index.batches(transaction, log_id, known.end)
        rows, is_done = self._some(takewhile(lambda row: row.position < published or row.is_copy, new))
        if rows:
            clean_end = index.cleaned(transaction, log_id).end if log_id >= FIRST_USER_LOG else 0
            dirty = known.dirty + sum(row.length for row in rows if row.last_offset >= clean_end)
            small = known.small + sum(row.length < merging.SMALL_BYTES for row in rows)
            ledger.set_totals(transaction, log_id, end=rows[-1].last_offset + 1, dirty=dirty, small=small)
            ledger.count(transaction, log_id, rows)
        return is_done

    def _sweep(self, log_id: int, start: int) -> bool:
        """Delete the rows of the key index whose last record was removed."""
        transaction = self._transaction
        known = ledger.totals(transaction, log_id)
        if not known.next_key and (not start or start + known.end < known.sweep_at):
            return True
        end, _ = index.log_end(transaction, log_id)
        added, self._swept_at = end - self._swept_at.get(log_id, end), {log_id: end}
        prefixes = [key_of(table, log_id) for table in key_index.TABLES]
        keys = (row for one in prefixes for row in index.rows(transaction, one, max(one, known.next_key)))
        rows, is_done = self._some(keys, 4 * added)  # otherwise a writer of new keys could stay ahead forever
        stale: ledger.Rows = [(key, None) for key, value in rows if key_index.last_offset(value) < start]
        index.put_rows(transaction, stale)
        sweep_at = (known.sweep_at if known.next_key else start + known.end) + (len(rows) - len(stale)) // 2
        ledger.set_totals(transaction, log_id, sweep_at=sweep_at, next_key=b"" if is_done else rows[-1][0] + b"\0")
        return is_done

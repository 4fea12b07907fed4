"""Changed logs: brings the index up to date for each log that the ledger marks (`storage.index.ledger`).

For each log that is marked as changed, an update does this:

    1  deletes the rows of removed batches; if the log's topic was deleted, all its rows
    2  counts the new batches
    3  sweeps the key index for stale rows, once the log has changed by half as many records as it has keys
    4  records when retention, compaction, merging or splitting will have work, and removes the mark

Before that, it lowers the maximum timestamps that came from removed records (`timestamps`).

All this happens under the locks CLEANER and WRITE, in chunks: transactions of a few rows, because they block appends
and need free pages. A log stays marked until it is done, so the next cleaning continues after a kill.

Counting a batch adds its bytes to the totals of its log, and to the live bytes of its segment.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, takewhile
from typing import Final, TypeVar

import lmdb

from kafkalite.backend.topic_state import TopicState
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.cleaner import compaction, merging, retention, splitting, timestamps
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, key_index, ledger, zones
from kafkalite.storage.index.ledger import key_of
from kafkalite.system import disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import give_way

WRITE_SECONDS: Final = 0.001
"""How long one transaction may read rows: each LMDB call may have to wait for busy threads of this process."""
ROWS_PER_CHUNK: Final = 500
ROWS_PER_LOG: Final = 10
"""How many rows of a chunk's budget each log costs, in addition to its own rows."""
SWEPT_ROWS_PER_NEW_RECORD: Final = 4
"""The minimum pace of a sweep. Without it, a writer of new keys could stay ahead forever."""

T = TypeVar("T")


def update(engine: Engine, *, finishes_sweeps: bool = False) -> int:
    """Process the changed logs, up to the journal position that is published (visible) now. Return that position.

    Unless `finishes_sweeps`, a log with many keys stays marked: its sweep must not delay retention.
    """
    timestamps.lower_changed(engine)
    with engine.reading, engine.snapshot() as transaction:
        published = engine.index.visible_positions(transaction).published
        log_id = index.next_log(transaction, ledger.CHANGED, 0)

    update_pass = _UpdatePass(engine, published, finishes_sweeps)
    while log_id is not None:
        log_id = engine.write_index(update_pass.process_chunk, log_id)
        if log_id is not None:
            give_way()
    return published


def sweep_keys(engine: Engine, log_ids: Iterable[int]) -> None:
    """Delete all stale rows of these logs' key index now."""

    def request_sweep(transaction: lmdb.Transaction, log_id: int) -> None:
        # These totals make a sweep due now, from the first key on. The mark makes `update` visit the log.
        ledger.set_totals(transaction, log_id, sweep_at=0, next_key=b"")
        index.put_rows(transaction, ledger.mark(transaction, log_id))

    for log_id in log_ids:
        if engine.read_index(key_index.has_rows, log_id):
            engine.write_index(request_sweep, log_id)
    update(engine, finishes_sweeps=True)


class _UpdatePass:
    """One pass over the changed logs. A method that returns False has more to do in the next chunk."""

    # The state of the current chunk, which `process_chunk` sets.
    _transaction: lmdb.Transaction
    _row_budget: int
    _deadline: Deadline
    _has_deleted_batches: bool

    def __init__(self, engine: Engine, published: int, finishes_sweeps: bool) -> None:
        self._finishes_sweeps = finishes_sweeps
        self._engine = engine
        self._published = published
        self._end_at_last_sweep: dict[int, int] = {}
        """For the log that was swept last, its end offset at that time."""

    def process_chunk(self, transaction: lmdb.Transaction, first_log: int) -> int | None:
        """Process some changed logs from `first_log` on; return the log to continue with, or None after the last."""
        self._transaction = transaction
        self._row_budget = ROWS_PER_CHUNK
        self._has_deleted_batches = False
        first_unallocated_log = index.fact(transaction, "next_log") or FIRST_USER_LOG
        log_id = index.next_log(transaction, ledger.CHANGED, first_log)
        # The time counts only from here. During the calls above, another thread may have run until it needed WRITE.
        self._deadline = Deadline(WRITE_SECONDS)

        topic = None
        while log_id is not None and self._row_budget > 0:
            if topic is None or not topic.has_log(log_id):
                topic = ledger.owner(transaction, log_id)
            # Internal logs, and logs whose ids the catalog has not allocated yet, have no topic either.
            is_deleted = topic is None and FIRST_USER_LOG <= log_id < first_unallocated_log
            is_done = self._delete_log(log_id) if is_deleted else self._update_log(log_id, topic)
            if is_done:
                log_id = index.next_log(transaction, ledger.CHANGED, log_id + 1)
            if self._deadline.passed():
                break
            self._row_budget -= ROWS_PER_LOG

        if self._has_deleted_batches:
            # Tests inject faults here. Otherwise the call does nothing.
            disk.fault_point("index commit")
        return log_id

    def _take_within_budget(self, rows: Iterator[T], min_count: int = 1) -> tuple[list[T], bool]:
        """Return as many rows as this chunk may still process, but at least `min_count`, and whether these are all.

        Each row is charged to `_row_budget`. If the budget or the time runs out, the budget becomes 0, which ends the
        chunk.
        """
        taken_rows = []
        for row in rows:
            taken_rows.append(row)
            self._row_budget -= 1
            is_budget_spent = self._row_budget <= 0 or self._deadline.passed()
            if is_budget_spent and len(taken_rows) >= min_count:
                self._row_budget = 0
                return taken_rows, False
        return taken_rows, True

    def _delete_batches(self, log_id: int, end: int) -> bool:
        """Delete rows of batches before an offset; return whether none are left.

        The oldest go first, because the last row of a log records where the log ends.
        """
        rows, is_done = self._take_within_budget(index.batches(self._transaction, log_id, 0, end))
        if rows:
            ledger.delete_batches(self._transaction, log_id, rows)
            self._has_deleted_batches = True
        return is_done

    def _delete_zones(self, log_id: int, end: int) -> bool:
        """Delete the rows of the zones before an offset; return whether none are left."""
        if not end:
            return True
        keys, is_done = self._take_within_budget(zones.keys_before(self._transaction, log_id, end))
        index.put_rows(self._transaction, [(key, None) for key in keys])
        return is_done

    def _delete_rows(self, tables: Iterable[bytes], log_id: int) -> bool:
        """Delete a log's rows in these tables; return whether none are left."""
        for table in tables:
            rows, is_done = self._take_within_budget(index.rows(self._transaction, key_of(table, log_id)))
            index.put_rows(self._transaction, [(key, None) for key, _ in rows])
            if not is_done:
                return False
        return True

    def _delete_log(self, log_id: int) -> bool:
        """Delete the rows of a log that belongs to no topic; return whether none are left."""
        # The batches go first and separately, because they must also be subtracted from the ledger.
        if not self._delete_batches(log_id, index.OFFSET_MAX + 1):
            return False
        if not self._delete_rows(ledger.LOG_TABLES, log_id):
            return False

        ledger.set_totals(self._transaction, log_id, due_ms=ledger.NEVER)  # This deletes the row in `ledger.DUE`.
        self._transaction.delete(key_of(ledger.TOTALS, log_id))
        self._transaction.delete(key_of(ledger.KEY_INDEX_SIZE, log_id))
        self._transaction.delete(key_of(ledger.CHANGED, log_id))
        return True

    def _update_log(self, log_id: int, topic: TopicState | None) -> bool:
        """Update an existing log; return whether this pass is done with it. An internal log has no `topic`."""
        transaction = self._transaction
        start, _ = index.log_bounds(transaction, log_id)
        if not self._delete_batches(log_id, start) or not self._delete_zones(log_id, start):
            return False
        if not self._count_new_batches(log_id, topic):
            return False

        is_building = False
        if topic is not None and topic.settings["key_index"]:
            is_swept = self._sweep_keys(log_id, start)
        elif key_index.has_rows(transaction, log_id) and self._engine.locks.is_indexing():
            # These rows may be those of a key index that is being built: the setting is switched on only at the end.
            is_building = True
            is_swept = False
        else:
            is_swept = self._delete_rows(key_index.TABLES, log_id)
        if not is_swept and self._finishes_sweeps and not is_building:
            return False

        ledger.set_totals(transaction, log_id, due_ms=self._due_ms(log_id, topic))
        if is_swept and not self._has_uncounted_batches(log_id):
            transaction.delete(key_of(ledger.CHANGED, log_id))
        return True

    def _due_ms(self, log_id: int, topic: TopicState | None) -> int:
        """Return when the cleaner next has work in a log, from 0 to `ledger.NEVER`."""
        if topic is None:
            return ledger.NEVER

        due_ms = retention.due_ms(self._engine, self._transaction, log_id, topic)
        if topic.is_compacted:
            due_ms = min(due_ms, compaction.due_ms(self._engine, self._transaction, log_id, topic.settings))
        elif merging.is_due(self._transaction, log_id, topic):
            due_ms = 0
        if splitting.is_due(self._transaction, log_id, topic):
            due_ms = 0
        return min(max(0, due_ms), ledger.NEVER)

    def _has_uncounted_batches(self, log_id: int) -> bool:
        counted_end = ledger.totals(self._transaction, log_id).end
        return index.batch_at(self._transaction, log_id, counted_end) is not None

    def _count_new_batches(self, log_id: int, topic: TopicState | None) -> bool:
        """Add a log's new published batches to the ledger; return whether all of them are counted."""
        transaction = self._transaction
        totals = ledger.totals(transaction, log_id)
        new_rows = index.batches(transaction, log_id, totals.end)
        # The cleaner's copy is visible at any position, because the batches that it replaces were published.
        published_rows = takewhile(lambda row: row.position < self._published or row.is_copy, new_rows)
        rows, is_done = self._take_within_budget(published_rows)

        if rows:
            # Bytes that are not compacted yet ("dirty") make compaction due, and small batches make merging due.
            clean_end = index.cleaned(transaction, log_id).end if log_id >= FIRST_USER_LOG else 0
            dirty_bytes = totals.dirty + sum(row.length for row in rows if row.last_offset >= clean_end)
            base_offsets = [totals.end, *(row.last_offset + 1 for row in rows[:-1])]
            batches = list(zip(base_offsets, rows, strict=True))
            small_count = totals.small + merging.count_small(topic, batches)
            # The end is raised first, because `ledger.count` ignores the batches after it.
            ledger.set_totals(transaction, log_id, end=rows[-1].last_offset + 1, dirty=dirty_bytes, small=small_count)
            ledger.count(transaction, log_id, rows)
            ledger.record_large(transaction, log_id, batches)
        return is_done

    def _sweep_keys(self, log_id: int, start: int) -> bool:
        """Delete rows of the key index whose last record lies before the log's `start`.

        Return True if the sweep is complete, or if none is due.
        """
        transaction = self._transaction
        totals = ledger.totals(transaction, log_id)
        change_count = start + totals.end  # Each removed or appended record adds one.
        is_in_progress = bool(totals.next_key)
        is_due = start > 0 and change_count >= totals.sweep_at
        if not is_in_progress and not is_due:
            return True

        end, _ = index.log_end(transaction, log_id)
        new_records = end - self._end_at_last_sweep.get(log_id, end)
        self._end_at_last_sweep = {log_id: end}

        prefixes = [key_of(table, log_id) for table in key_index.TABLES]
        rows_by_table = (index.rows(transaction, prefix, max(prefix, totals.next_key)) for prefix in prefixes)
        min_count = SWEPT_ROWS_PER_NEW_RECORD * new_records
        rows, is_done = self._take_within_budget(chain.from_iterable(rows_by_table), min_count)
        deletions: ledger.Rows = [(key, None) for key, value in rows if key_index.last_offset(value) < start]
        index.put_rows(transaction, deletions)

        # The next sweep is due after half as many changes as this one leaves rows, summed over its chunks.
        sweep_at = totals.sweep_at if is_in_progress else change_count
        sweep_at += (len(rows) - len(deletions)) // 2
        next_key = b""
        if not is_done:
            last_key, _ = rows[-1]
            next_key = last_key + b"\0"
        ledger.set_totals(transaction, log_id, sweep_at=sweep_at, next_key=next_key)
        return is_done

"""Maximum timestamps after a removal.

A batch's row has the running maximum timestamp of its log. Removing a record changes no later row, so that is only an
upper bound, which never decreases from the log's start on. If a log has lost its greatest timestamp, the cleaner of
each replica lowers the rows. Otherwise one timestamp in the future would stop compaction, and turn every lookup by time
into a scan, long after its record is gone.
"""

from bisect import bisect_left
from itertools import islice
from typing import Final

import lmdb

from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import Envelope, parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage import batch_reads
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import NO_TIMESTAMP, BatchRow
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.snapshot import Snapshot

BYTES_PER_STEP: Final = 1 << 20
ROWS_PER_STEP: Final = 100


def of_records(envelope: Envelope, columns: Columns, start: int = 0) -> int:
    """Return the maximum timestamp of a batch's records from an offset on. A record without one has the batch's."""
    left = columns.timestamps_ms[bisect_left(columns.offsets, start) :]
    return envelope.max_timestamp if min(left, default=0) < 0 else max(left, default=NO_TIMESTAMP)


def _of_view(view: memoryview, start: int) -> int:
    envelope = parse(view)
    if envelope.base_offset < start:
        return of_records(*batch.decode(view, with_headers=False), start)
    return envelope.max_timestamp if envelope.count else NO_TIMESTAMP


def _of_batch(journal: Journal, log_id: int, row: BatchRow, start: int) -> int:
    """As `of_records`, for a stored batch that cannot move. An unreadable one has its row's timestamp."""
    try:
        return _of_view(batch_reads.read(journal, log_id, row), start)
    except (CorruptRecordError, UnsupportedError):
        return row.max_timestamp


def _of_current_batch(engine: Engine, log_id: int, row: BatchRow, start: int) -> int:
    """As `_of_batch`, without a lock."""

    def attempt(snapshot: Snapshot) -> int:
        found = next(snapshot.batches(log_id, row.last_offset), None)
        return _of_view(batch_reads.read(engine.journal, log_id, found), start) if found else NO_TIMESTAMP

    try:
        return batch_reads.retrying(engine.read, attempt)
    except (CorruptRecordError, UnsupportedError):
        return row.max_timestamp


def _before(transaction: lmdb.Transaction, log_id: int, offset: int, start: int) -> int:
    """Return the running maximum of the batches that end before an offset, but not before the log's start."""
    row = next(index.batches_backward(transaction, log_id, offset), None)
    return row.max_timestamp if row and row.last_offset >= start else NO_TIMESTAMP


def max_timestamp(engine: Engine, log_id: int, end: int = index.OFFSET_MAX) -> tuple[int, int | None]:
    """Return the greatest timestamp before offset `end`, and an offset in the first batch whose row exceeds it."""
    with engine.reading, engine.snapshot() as transaction:
        start, _ = index.log_bounds(transaction, log_id)
        end = min(end, index.log_end(transaction, log_id)[0])
        bound = _before(transaction, log_id, end, start)
        row = next(index.batches_backward(transaction, log_id, end), None)
    if row is None or bound == NO_TIMESTAMP or _of_current_batch(engine, log_id, row, start) >= bound:
        return bound, None
    row = engine.read(Snapshot.first_batch_since, log_id, bound, end) or row
    found, stale = _of_current_batch(engine, log_id, row, start), None
    while found < bound:
        with engine.reading, engine.snapshot() as transaction:
            row = next(index.batches_backward(transaction, log_id, end), None)
        if row is None or row.last_offset < start or row.max_timestamp <= found:
            return found, stale
        found = max(found, _of_current_batch(engine, log_id, row, start))
        stale = end = row.last_offset
    return found, None


def lower_changed(engine: Engine) -> None:
    """Correct the rows of the topics' changed logs. Under CLEANER."""
    changed = (int.from_bytes(key[1:]) for key, _ in published.table(engine, ledger.CHANGED))
    for _, log_id in published.owned(engine, changed):
        _lower(engine, log_id)


def _lower(engine: Engine, log_id: int) -> None:
    """Correct the rows that exceed a log's greatest timestamp. It can be stopped after any step."""

    def step(transaction: lmdb.Transaction, offset: int, appended: int) -> int | None:
        start, size = index.log_bounds(transaction, log_id)[0], 0
        latest = _before(transaction, log_id, offset, start)
        extra = sum(1 for _ in index.batches(transaction, log_id, appended))  # or a writer could stay ahead forever
        rows = list(islice(index.batches(transaction, log_id, max(offset, start)), ROWS_PER_STEP + extra))
        for number, row in enumerate(rows):
            if size > BYTES_PER_STEP and number > extra:
                return row.last_offset
            latest, size = max(latest, _of_batch(engine.journal, log_id, row, start)), size + row.length
            index.set_timestamp(transaction, log_id, row, min(latest, row.max_timestamp))
        return rows[-1].last_offset + 1 if len(rows) == ROWS_PER_STEP + extra else None

    offset, end = max_timestamp(engine, log_id)[1], index.OFFSET_MAX
    while offset is not None:
        appended, end = end, engine.read(Snapshot.log_end_offset, log_id)
        offset = engine.write_index(step, offset, appended)


def is_valid(transaction: lmdb.Transaction, journal: Journal, log_id: int, offset: int) -> bool:
    """Return whether the row at an offset is an upper bound of its batch, and lies between its neighbors."""
    start, _ = index.log_bounds(transaction, log_id)
    if offset < start or not (rows := list(islice(index.batches(transaction, log_id, offset), 2))):
        return True
    lowest = max(_before(transaction, log_id, offset, start), _of_batch(journal, log_id, rows[0], start))
    return lowest <= rows[0].max_timestamp <= rows[-1].max_timestamp

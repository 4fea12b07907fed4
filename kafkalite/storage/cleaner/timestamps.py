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

from kafkalite.config import MIB
from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import Envelope, parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage import batch_reads
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import NO_TIMESTAMP, BatchRow
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.locks import give_way

BYTES_PER_CHUNK: Final = MIB
ROWS_PER_CHUNK: Final = 100


def of_records(envelope: Envelope, columns: Columns, start: int = 0) -> int:
    """Return the maximum timestamp of a batch's records from an offset on. A record without one has the batch's."""
    timestamps = columns.timestamps_ms[bisect_left(columns.offsets, start) :]
    if min(timestamps, default=0) < 0:
        return envelope.max_timestamp
    return max(timestamps, default=NO_TIMESTAMP)


def _max_in_view(view: memoryview, start: int) -> int:
    """Return the maximum timestamp from offset `start` on in an encoded batch; `NO_TIMESTAMP` without records."""
    envelope = parse(view)
    if envelope.base_offset < start:  # The maximum in the header may be that of a removed record.
        envelope, columns = batch.decode(view, with_headers=False)
        return of_records(envelope, columns, start)
    return envelope.max_timestamp if envelope.count else NO_TIMESTAMP


def _max_in_batch(journal: Journal, log_id: int, row: BatchRow, start: int) -> int:
    """Return a stored batch's maximum timestamp from offset `start` on, or its row's if it is unreadable.

    The caller ensures that the cleaner cannot move the batch meanwhile.
    """
    try:
        return _max_in_view(batch_reads.read(journal, log_id, row), start)
    except CorruptRecordError, UnsupportedError:
        return row.max_timestamp


def _max_in_movable_batch(engine: Engine, log_id: int, row: BatchRow, start: int) -> int:
    """Like `_max_in_batch`, for a caller without a lock: if the cleaner moves the batch, it is looked up again."""

    def attempt(snapshot: Snapshot) -> int:
        current_row = next(snapshot.batches(log_id, row.last_offset), None)
        if current_row is None:
            return NO_TIMESTAMP
        return _max_in_view(batch_reads.read(engine.journal, log_id, current_row), start)

    try:
        return batch_reads.retrying(engine.read, attempt)
    except CorruptRecordError, UnsupportedError:
        return row.max_timestamp


def max_timestamp(engine: Engine, log_id: int, end: int = index.OFFSET_MAX) -> tuple[int, int | None]:
    """Return the greatest timestamp before offset `end`, and an offset in the first batch whose row exceeds it.

    The offset is None if no row does.
    """
    with engine.reading, engine.snapshot() as transaction:
        start, _ = index.log_bounds(transaction, log_id)
        log_end, _ = index.log_end(transaction, log_id)
        end = min(end, log_end)
        upper_bound = index.running_max_before(transaction, log_id, end, start)
        last_row = next(index.batches_backward(transaction, log_id, end), None)
    if last_row is None or upper_bound == NO_TIMESTAMP:
        return upper_bound, None

    # Usually a record still has the bound: in the last batch, or else in the first batch whose row reaches it.
    if _max_in_movable_batch(engine, log_id, last_row, start) >= upper_bound:
        return upper_bound, None
    first_row_at_bound = engine.read(Snapshot.first_batch_since, log_id, upper_bound, end) or last_row
    greatest_ms = _max_in_movable_batch(engine, log_id, first_row_at_bound, start)

    # If that record was removed, read backward until a row proves that no earlier batch has a greater timestamp.
    stale_offset = None
    while greatest_ms < upper_bound:
        with engine.reading, engine.snapshot() as transaction:
            row = next(index.batches_backward(transaction, log_id, end), None)
        if row is None or row.last_offset < start or row.max_timestamp <= greatest_ms:
            return greatest_ms, stale_offset
        greatest_ms = max(greatest_ms, _max_in_movable_batch(engine, log_id, row, start))
        stale_offset = row.last_offset
        end = row.last_offset
    return greatest_ms, None


def lower_changed(engine: Engine) -> None:
    """Correct the rows of the topics' changed logs. The caller holds the cleaner's lock, CLEANER."""
    for _, log_id in published.owned(engine, published.changed(engine)):
        _lower_log(engine, log_id)


def _lower_log(engine: Engine, log_id: int) -> None:
    """Correct the rows that exceed a log's greatest timestamp.

    This works from the oldest row to the newest, so the rows never decrease, and it can be stopped after any chunk.
    """
    _, offset = max_timestamp(engine, log_id)
    previous_end = index.OFFSET_MAX
    while offset is not None:
        end = engine.read(Snapshot.log_end_offset, log_id)
        offset = engine.write_index(_lower_chunk, engine.journal, log_id, offset, previous_end)
        previous_end = end
        if offset is not None:
            give_way()


def _lower_chunk(
    transaction: lmdb.Transaction, journal: Journal, log_id: int, offset: int, previous_end: int
) -> int | None:
    """Correct some rows from an offset on. Return the offset at which to continue, or None at the end of the log.

    New rows inherit the wrong maximum. So a chunk has an extra row for each batch after `previous_end`, where the log
    ended before the previous chunk. Otherwise a writer could stay ahead forever.
    """
    start, _ = index.log_bounds(transaction, log_id)
    running_max = index.running_max_before(transaction, log_id, offset, start)
    appended_count = sum(1 for _ in index.batches(transaction, log_id, previous_end))
    max_rows = ROWS_PER_CHUNK + appended_count
    rows = list(islice(index.batches(transaction, log_id, max(offset, start)), max_rows))

    read_bytes = 0
    for number, row in enumerate(rows):
        if read_bytes > BYTES_PER_CHUNK and number > appended_count:
            return row.last_offset
        running_max = max(running_max, _max_in_batch(journal, log_id, row, start))
        read_bytes += row.length
        index.set_timestamp(transaction, log_id, row, min(running_max, row.max_timestamp))

    if len(rows) < max_rows:
        return None
    return rows[-1].last_offset + 1


def is_valid(transaction: lmdb.Transaction, journal: Journal, log_id: int, offset: int) -> bool:
    """Return whether the row at an offset is an upper bound of its batch, and lies between its neighbors."""
    start, _ = index.log_bounds(transaction, log_id)
    if offset < start:
        return True
    rows = list(islice(index.batches(transaction, log_id, offset), 2))
    if not rows:
        return True

    row = rows[0]
    next_row = rows[-1]  # At the end of the log, this is the row itself.
    previous_max = index.running_max_before(transaction, log_id, offset, start)
    own_max = _max_in_batch(journal, log_id, row, start)
    return max(previous_max, own_max) <= row.max_timestamp <= next_row.max_timestamp

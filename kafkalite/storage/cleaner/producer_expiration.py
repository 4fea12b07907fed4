"""Expiration of the producer ids and transactional ids that Kafka clients no longer use.

Idle ids are searched without a lock. Each is checked again when it is removed, under WRITE.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Final

import lmdb

from kafkalite.backend.operation import Append, Priority
from kafkalite.formats.codec.internal_records import NO_TIMESTAMP, TransactionLog, decode
from kafkalite.storage import internal_logs
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.journal import segment
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

ROWS_PER_CHUNK: Final = 500
LOOKAHEAD_ROWS: Final = 10
"""How many later rows to inspect to determine when a batch was appended."""


def expire_producers(engine: Engine, oldest_ms: int) -> int:
    """Delete the rows of producers that have been idle since a time; return how many rows there were.

    Segments provide the timing: a batch in a segment that ended by then was appended before. The cleaner may free all
    such segments, so each log also has an offset that it is known to have reached at some time (`LogTotals.seen`).
    """
    if next(published.table(engine, index.PRODUCERS), None) is None:
        return 0
    old_end = _position_reached_by(engine, oldest_ms)

    def is_idle(transaction: lmdb.Transaction, key: bytes) -> bool:
        _, log_id, producer_id = index.PRODUCER_KEY.unpack(key)
        state = index.producer_state(transaction, log_id, producer_id)
        seen_offset, seen_ms = ledger.totals(transaction, log_id).seen
        if state is None:
            return False
        if state.last_offset < seen_offset and seen_ms <= oldest_ms:
            return True
        return old_end is not None and _was_appended_before(transaction, log_id, state.last_offset, old_end, oldest_ms)

    def delete_if_idle(transaction: lmdb.Transaction, keys: Sequence[bytes]) -> None:
        """Delete the rows under WRITE, so that none of these producers can append concurrently."""
        index.put_rows(transaction, [(key, None) for key in keys if is_idle(transaction, key)])

    row_count = 0
    all_keys = (key for key, _ in published.table(engine, index.PRODUCERS))
    for log_id, log_keys in groupby(all_keys, index.log_id_of):
        while keys := list(islice(log_keys, ROWS_PER_CHUNK)):
            row_count += len(keys)
            with engine.reading, engine.snapshot() as transaction:
                idle_keys = [key for key in keys if is_idle(transaction, key)]
                _, seen_ms = ledger.totals(transaction, log_id).seen
            if idle_keys:
                engine.write_index(delete_if_idle, idle_keys)

        # An observation is replaced only once it was old enough to be used. A time of 0 means that there is none.
        if seen_ms <= max(oldest_ms, 0):
            engine.write_index(_observe_log_end, log_id)
    return row_count


def _observe_log_end(transaction: lmdb.Transaction, log_id: int) -> None:
    """Record that a log has reached its current end offset by now."""
    end, _ = index.log_end(transaction, log_id)
    ledger.set_totals(transaction, log_id, seen=(end, clock.now_ms()))


def _position_reached_by(engine: Engine, time_ms: int) -> int | None:
    """Return the journal position of the last segment that was created by a time; None if all segments are newer."""
    numbers = range(segment.number_of(engine.positions().tail) + 1)
    first_newer_number = bisect_right(numbers, time_ms, key=partial(_created_ms, engine))
    if first_newer_number == 0:
        return None
    return segment.position_of(first_newer_number - 1, 0)


def _created_ms(engine: Engine, number: int) -> int:
    """Return when a segment was created; for one that was freed, when the next existing one was."""
    # The index has a row for each existing segment. This is the first one from `number` on.
    key, _ = next(published.table(engine, index.SEGMENTS, index.SEGMENT_KEY.pack(index.SEGMENT, number)))
    return engine.journal.header(index.segment_number(key)).created_ms


def _was_appended_before(
    transaction: lmdb.Transaction, log_id: int, last_offset: int, end: int, oldest_ms: int
) -> bool:
    """Return whether a producer's last batch was appended before the journal position `end`.

    That is true if the batch lies there, or if a later batch of the log does: the producer's own batch may have been
    removed, or copied to the journal's end. If neither is left, the log's maximum timestamp decides. A log without
    any batch normally has `index.NO_TIMESTAMP`, which counts as old.
    """
    rows = list(islice(index.batches(transaction, log_id, last_offset), LOOKAHEAD_ROWS))
    if not rows:
        _, max_timestamp = index.log_end(transaction, log_id)
        return max_timestamp < oldest_ms
    return any(row.position < end for row in rows)


def _transactional_ids(engine: Engine) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and values of the records of all transactional ids."""
    prefix = internal_logs.state_key(internal_logs.TRANSACTION_LOG, b"")
    return ((key[len(prefix) :], value) for key, value in published.table(engine, prefix))


def expire_transactional_ids(engine: Engine, oldest_ms: int) -> int:
    """Remove the ids that no producer has used since a time; return how many ids there were.

    An id with an open transaction stays.
    """

    def is_idle(key: bytes, value: bytes | None) -> bool:
        if value is None:
            return False
        record = decode(internal_logs.TRANSACTION_LOG, key, value)
        if not isinstance(record, TransactionLog):
            return False
        has_open_transaction = record.start_timestamp_ms != NO_TIMESTAMP
        return not has_open_transaction and record.last_update_timestamp_ms < oldest_ms

    def delete_if_idle(keys: Sequence[bytes], snapshot: Snapshot) -> Sequence[Append]:
        """Return the tombstones. Runs under WRITE, so that none of the ids can be claimed concurrently."""
        tombstones = [(key, None) for key in keys if is_idle(key, snapshot.state(internal_logs.TRANSACTION_LOG, key))]
        if not tombstones:
            return []
        return [Append(internal_logs.TRANSACTION_LOG, internal_logs.batch_of(tombstones))]

    id_count = 0
    idle_keys = []
    for key, value in _transactional_ids(engine):
        id_count += 1
        if is_idle(key, value):
            idle_keys.append(key)

    for start in range(0, len(idle_keys), ROWS_PER_CHUNK):
        chunk_keys = idle_keys[start : start + ROWS_PER_CHUNK]
        engine.decide(partial(delete_if_idle, chunk_keys), waits=False, priority=Priority.FREEING)
    return id_count

"""Expiration of the producer ids and transactional ids that Kafka clients no longer use."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, islice
from typing import Final

import lmdb

from kafkalite.common.operation import Append, Priority
from kafkalite.formats.codec.internal_records import NO_TIMESTAMP, TransactionLog, decode
from kafkalite.storage import internal_logs
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.journal import segment
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

ROWS_PER_STEP: Final = 500
LOOKAHEAD_ROWS: Final = 10
"""How many later rows to inspect to determine when a batch was appended."""


def expire_producers(engine: Engine, oldest_ms: int) -> int:
    """Delete the rows of producers that have been idle since a time; return how many rows there were.

    Segments provide the timing: a batch in a segment that ended by then was appended before. The cleaner may free all
    such segments, so each log also has an offset that it is known to have reached at some time (`LogTotals.seen`).
    """
    if next(published.table(engine, index.PRODUCERS), None) is None:
        return 0
    numbers = range(segment.number_of(engine.positions().tail) + 1)
    begun = bisect_right(numbers, oldest_ms, key=partial(_created_ms, engine))
    end = segment.position_of(begun - 1, 0) if begun else 0

    def is_idle(transaction: lmdb.Transaction, key: bytes) -> bool:
        _, log_id, producer_id = index.PRODUCER_KEY.unpack(key)
        state = index.producer_state(transaction, log_id, producer_id)
        offset, seen_ms = ledger.totals(transaction, log_id).seen
        return state is not None and (
            (state.last_offset < offset and seen_ms <= oldest_ms)
            or (begun > 0 and _is_before(transaction, log_id, state.last_offset, end, oldest_ms))
        )

    def forget(transaction: lmdb.Transaction, keys: Sequence[bytes]) -> None:
        """Delete the rows under WRITE, so that none of these producers can append concurrently."""
        index.put_rows(transaction, [(key, None) for key in keys if is_idle(transaction, key)])

    def renew(transaction: lmdb.Transaction, log_id: int) -> None:
        ledger.set_totals(transaction, log_id, seen=(index.log_end(transaction, log_id)[0], clock.now_ms()))

    count = 0
    for log_id, rows in groupby(published.table(engine, index.PRODUCERS), lambda row: int.from_bytes(row[0][1:5])):
        while keys := [key for key, _ in islice(rows, ROWS_PER_STEP)]:
            count += len(keys)
            with engine.reading, engine.snapshot() as transaction:
                idle = [key for key in keys if is_idle(transaction, key)]
                seen_ms = ledger.totals(transaction, log_id).seen[1]
            if idle:
                engine.write_index(forget, idle)
        if seen_ms <= max(oldest_ms, 0):
            engine.write_index(renew, log_id)
    return count


def _created_ms(engine: Engine, number: int) -> int:
    """Return when the first segment from this number on was created."""
    key, _ = next(published.table(engine, index.SEGMENTS, index.SEGMENT_KEY.pack(index.SEGMENT, number)))
    return engine.journal.header(index.SEGMENT_KEY.unpack(key)[1]).created_ms


def _is_before(transaction: lmdb.Transaction, log_id: int, last_offset: int, end: int, oldest_ms: int) -> bool:
    """Return whether a producer's last batch was appended before a position.

    That is true if the batch lies there, or if a later batch of the log does: the producer's own batch may have been
    removed, or copied to the journal's end. If no batch of the log is left, their timestamps decide.
    """
    rows = list(islice(index.batches(transaction, log_id, last_offset), LOOKAHEAD_ROWS))
    if not rows:
        return index.log_end(transaction, log_id)[1] < oldest_ms
    return any(row.position < end for row in rows)


def _transactional_ids(engine: Engine) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and values of the records of all transactional ids."""
    prefix = internal_logs.state_key(internal_logs.TRANSACTION_LOG, b"")
    return ((key[len(prefix) :], value) for key, value in published.table(engine, prefix))


def expire_transactional_ids(engine: Engine, oldest_ms: int) -> int:
    """Remove the ids that no producer has used since a time; return how many ids there were.

    One with an open transaction stays.
    """

    def is_idle(key: bytes, value: bytes | None) -> bool:
        found = decode(internal_logs.TRANSACTION_LOG, key, value) if value is not None else None
        return (
            isinstance(found, TransactionLog)
            and found.start_timestamp_ms == NO_TIMESTAMP
            and found.last_update_timestamp_ms < oldest_ms
        )

    def forget(keys: Sequence[bytes], snapshot: Snapshot) -> Sequence[Append]:
        """Return the tombstones. Runs under WRITE, so that none of the ids can be claimed concurrently."""
        idle = [key for key in keys if is_idle(key, snapshot.state(internal_logs.TRANSACTION_LOG, key))]
        records = internal_logs.batch_of([(key, None) for key in idle])
        return [Append(internal_logs.TRANSACTION_LOG, records)] if idle else []

    count, found = 0, []
    for key, value in _transactional_ids(engine):
        count += 1
        found += [key] if is_idle(key, value) else []
    for first in range(0, len(found), ROWS_PER_STEP):
        engine.decide(partial(forget, found[first : first + ROWS_PER_STEP]), waits=False, priority=Priority.FREEING)
    return count

"""Expiration of the producer ids and transactional ids that Kafka clients no longer use."""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

import lmdb

from kafkalite.common.operation import Append
from kafkalite.formats.codec.internal_records import NO_TIMESTAMP, TransactionLog, decode
from kafkalite.storage import internal_logs
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import ProducerState
from kafkalite.storage.journal import segment
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import clock

ROWS_PER_STEP: Final = 500
LOOKAHEAD_ROWS: Final = 10
"""How many later rows to inspect to determine when a batch was appended."""


def expire_producers(engine: Engine) -> None:
    """Delete the rows of producers that have been idle for `producer_id_expiration_ms`.

    Segments provide the timing: a batch in a segment that ended that long ago was appended before.
    """
    if next(published.table(engine, index.PRODUCERS), None) is None:
        return
    oldest_ms = clock.now_ms() - engine.settings()["producer_id_expiration_ms"]
    numbers = [index.SEGMENT_KEY.unpack(key)[1] for key, _ in published.table(engine, index.SEGMENTS)]
    begun = bisect_right(numbers, oldest_ms, key=lambda number: engine.journal.header(number).created_ms)
    if not begun:
        return
    end = segment.position_of(numbers[begun - 1], 0)

    def forget_some(transaction: lmdb.Transaction, first: bytes) -> bytes:
        """Delete the rows under WRITE, so that none of these producers can append concurrently."""
        rows = list(islice(index.rows(transaction, index.PRODUCERS, first), ROWS_PER_STEP))
        idle = [key for key, value in rows if _is_idle(transaction, key, value, end, oldest_ms)]
        for key in idle:
            transaction.delete(key)
        return rows[-1][0] + b"\0" if len(rows) == ROWS_PER_STEP else b""

    next_key = index.PRODUCERS
    while next_key:
        next_key = engine.locks.write.holding(DEFAULT_TIMEOUT, engine.index.write, forget_some, next_key)


def _is_idle(transaction: lmdb.Transaction, key: bytes, value: bytes, end: int, oldest_ms: int) -> bool:
    """Return whether the producer's last batch was appended before a position.

    That is true if the batch lies there, or if a later batch of the log does: the producer's own batch may have been
    removed, or copied to the journal's end. If no batch of the log is left, their timestamps decide.
    """
    _, log_id, _ = index.PRODUCER_KEY.unpack(key)
    last_offset = ProducerState.decode(value).last_offset
    rows = list(islice(index.batches(transaction, log_id, last_offset), LOOKAHEAD_ROWS))
    if not rows:
        return index.log_end(transaction, log_id)[1] < oldest_ms
    return any(row.position < end for row in rows)


def _transactional_ids(engine: Engine) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and values of the records of all transactional ids."""
    prefix = internal_logs.state_key(internal_logs.TRANSACTION_LOG, b"")
    return ((key[len(prefix) :], value) for key, value in published.table(engine, prefix))


def expire_transactional_ids(engine: Engine) -> None:
    """Remove the ids that no producer has used for `transactional_id_expiration_ms`. One with an open transaction
    stays.
    """
    oldest_ms = clock.now_ms() - engine.settings()["transactional_id_expiration_ms"]

    def is_idle(key: bytes, value: bytes | None) -> bool:
        found = decode(internal_logs.TRANSACTION_LOG, key, value) if value is not None else None
        return (
            isinstance(found, TransactionLog)
            and found.start_timestamp_ms == NO_TIMESTAMP
            and found.last_update_timestamp_ms < oldest_ms
        )

    def forget(keys: Sequence[bytes], snapshot: Snapshot) -> Sequence[Append]:
        """Return the tombstones. Runs under WRITE, so that none of the ids can be claimed concurrently."""
        idle = [
            key
            for key in keys
            if is_idle(key, internal_logs.state(snapshot.lmdb_transaction, internal_logs.TRANSACTION_LOG, key))
        ]
        records = internal_logs.batch_of([(key, None) for key in idle])
        return [Append(internal_logs.TRANSACTION_LOG, records)] if idle else []

    found = [key for key, value in _transactional_ids(engine) if is_idle(key, value)]
    for first in range(0, len(found), ROWS_PER_STEP):
        engine.decide(partial(forget, found[first : first + ROWS_PER_STEP]), waits=False)

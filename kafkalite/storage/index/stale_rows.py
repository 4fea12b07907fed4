"""Stale rows: which rows of the index have no effect anymore.

A removal is a record of log 0: it raises a log's start, or deletes a topic. It takes effect immediately. The cleaner
deletes the index rows of the removed batches later, a few at a time, so no append waits for long. What is removed stays
removed: a log's start only increases, and a log id is never used again.

Idle producers are forgotten without a record. Deriving the index again brings them back, which does no harm. So rows of
producers are compared only for batches in the newest segment, since their producers cannot be idle.
"""

from bisect import bisect_right
from collections.abc import Sequence

import lmdb
import msgpack

from kafkalite.storage.catalog import FIRST_USER_LOG, LOG_ID_LIMIT
from kafkalite.storage.index import index, key_index
from kafkalite.storage.index.index import ProducerState
from kafkalite.storage.index.ledger import LOG_TABLES
from kafkalite.storage.journal.segment import position_of


class _Logs:
    """A set of logs, as extents: [first log id, count]."""

    def __init__(self, extents: Sequence[list[int]]) -> None:
        ordered = sorted(extents)
        self._firsts = [first for first, _ in ordered]
        self._ends = [first + count for first, count in ordered]

    def __contains__(self, log_id: int) -> bool:
        at = bisect_right(self._firsts, log_id) - 1
        return at >= 0 and log_id < self._ends[at]


class StaleRows:
    """Determines which rows have an effect, as of one moment of the index. It reads the whole catalog."""

    def __init__(self, transaction: lmdb.Transaction) -> None:
        next_log = index.fact(transaction, "next_log") or FIRST_USER_LOG
        later = [next_log, LOG_ID_LIMIT - next_log]
        logs, indexed = [[0, FIRST_USER_LOG], later], [later]
        for _, value in index.rows(transaction, index.TOPICS):
            topic = msgpack.unpackb(value)
            logs += topic["logs"]
            if topic["settings"].get("key_index"):
                indexed += topic["logs"]
        self._logs = _Logs(logs)
        self._with_key_index = _Logs(indexed)
        self._transaction = transaction
        self._newest_segment = position_of(max(index.segment_sizes(transaction), default=0), 0)
        self.starts = {
            index.LOG_KEY.unpack(key)[1]: index.LOG_ROW.unpack(value)[0]
            for key, value in index.rows(transaction, index.LOGS)
        }

    def is_deleted(self, log_id: int) -> bool:
        """Return whether the topic that a log belonged to was deleted."""
        return log_id not in self._logs

    def effect(self, key: bytes, value: bytes) -> bytes | None:
        """Return the part of a row's value that has an effect; None if it has none."""
        log_id = int.from_bytes(key[1:5], "big")
        if key[:1] == index.KEYS:
            is_live = log_id in self._with_key_index and key_index.last_offset(value) >= self.starts.get(log_id, 0)
            return value if is_live else None
        if key[:1] not in LOG_TABLES:
            return value
        if self.is_deleted(log_id):
            return None
        start = self.starts.get(log_id, 0)
        if key[:1] in (index.LOGS, index.CLEAN):
            return value
        if key[:1] == index.BATCHES:
            return value if int.from_bytes(key[5:], "big") >= start else None
        state = ProducerState.decode(value)
        known = tuple(one for one in state.batches if one[2] >= start and self._is_in_newest_segment(log_id, one[2]))
        # The other fields depend on markers, which compaction removes.
        return ProducerState(state.epoch, batches=known).encode() if known else None

    def _is_in_newest_segment(self, log_id: int, offset: int) -> bool:
        """Return whether the newest segment has this batch. Only valid while the transaction is open."""
        row = index.batch_at(self._transaction, log_id, offset)
        return row is not None and row.position >= self._newest_segment and not row.is_copy

"""Stale rows: which rows of the index have no effect anymore.

A removal is a record of log 0, the catalog: it raises a log's start, or deletes a topic. It takes effect immediately.
The cleaner deletes the index rows of the removed batches later, a few at a time, so no append waits for long. What is
removed stays removed: a log's start only increases, and a log id is never used again.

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


class _LogSet:
    """A set of logs, as log ranges: [first log id, count]."""

    def __init__(self, log_ranges: Sequence[list[int]]) -> None:
        ordered = sorted(log_ranges)
        self._firsts = [first for first, _ in ordered]
        self._ends = [first + count for first, count in ordered]

    def __contains__(self, log_id: int) -> bool:
        log_range_number = bisect_right(self._firsts, log_id) - 1
        return log_range_number >= 0 and log_id < self._ends[log_range_number]


class StaleRows:
    """Determines which rows have an effect, as of one moment of the index. It reads the whole catalog."""

    def __init__(self, transaction: lmdb.Transaction) -> None:
        next_log = index.fact(transaction, "next_log") or FIRST_USER_LOG
        internal_log_range = [0, FIRST_USER_LOG]
        # Logs that are not allocated yet cannot have been deleted, and may get a key index.
        future_log_range = [next_log, LOG_ID_LIMIT - next_log]
        log_ranges = [internal_log_range, future_log_range]
        indexed_log_ranges = [future_log_range]
        for _, value in index.rows(transaction, index.TOPICS):
            topic = msgpack.unpackb(value)
            log_ranges += topic["logs"]
            if topic["settings"].get("key_index"):
                indexed_log_ranges += topic["logs"]
        self._logs = _LogSet(log_ranges)
        self._with_key_index = _LogSet(indexed_log_ranges)

        self._transaction = transaction
        newest_segment = max(index.segment_sizes(transaction), default=0)
        self._newest_segment_start = position_of(newest_segment, 0)

        self.starts: dict[int, int] = {}
        """The log start offsets by log id. A log that is missing starts at 0."""
        for key, value in index.rows(transaction, index.LOGS):
            _, log_id = index.LOG_KEY.unpack(key)
            start, _, _ = index.LOG_ROW.unpack(value)
            self.starts[log_id] = start

    def is_deleted(self, log_id: int) -> bool:
        """Return whether the topic that a log belonged to was deleted."""
        return log_id not in self._logs

    def effect(self, key: bytes, value: bytes) -> bytes | None:
        """Return the part of a row's value that has an effect; None if it has none.

        A check of the store compares only these parts between the index in use and one derived from the journal.
        """
        table = key[:1]
        if table not in LOG_TABLES:
            return value

        log_id = index.log_id_of(key)
        start = self.starts.get(log_id, 0)
        if table == index.KEYS:
            is_live = log_id in self._with_key_index and key_index.last_offset(value) >= start
            return value if is_live else None
        if self.is_deleted(log_id):
            return None

        if table in (index.LOGS, index.CLEAN):
            return value
        if table == index.BATCHES:
            last_offset = int.from_bytes(key[index.LOG_KEY.size :])
            return value if last_offset >= start else None
        return self._producer_effect(log_id, start, ProducerState.decode(value))

    def _producer_effect(self, log_id: int, start: int, state: ProducerState) -> bytes | None:
        """Return a producer's row with only its epoch and its live batches in the newest segment; None without any.

        The other fields depend on transaction markers, which compaction removes.
        """
        recent_batches = []
        for batch in state.batches:
            _, _, base_offset = batch
            if base_offset >= start and self._is_in_newest_segment(log_id, base_offset):
                recent_batches.append(batch)

        if not recent_batches:
            return None
        return ProducerState(state.epoch, batches=tuple(recent_batches)).encode()

    def _is_in_newest_segment(self, log_id: int, offset: int) -> bool:
        """Return whether a producer appended this batch to the newest segment. The transaction must still be open."""
        row = index.batch_at(self._transaction, log_id, offset)
        return row is not None and row.position >= self._newest_segment_start and not row.is_copy

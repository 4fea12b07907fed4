"""A batch of a producer or a transaction, from its first record to its outcome."""

import itertools
import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, Final, Protocol

from kafkalite.api.writing.failures import FailedRecords
from kafkalite.api.writing.send_owners import SendOwner
from kafkalite.api.writing.unstored_sends import destination_of, unstored_sends
from kafkalite.backend.encoder import RawColumns, TopicEncoder
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Backend, Commit
from kafkalite.errors import KafkaliteError
from kafkalite.formats.records.native import NO_HEADERS
from kafkalite.model import Record, RecordMetadata
from kafkalite.runtime import mutex
from kafkalite.system import forking
from kafkalite.system.clock import Deadline

NO_OFFSET: Final = -1
"""Stands for the offset of a record that has none yet, or whose offset is unknown."""
NOT_QUEUED: Final = -1
"""The `queued_size` of a batch that has not entered a commit queue."""

tokens: Iterator[int] = itertools.count()
"""Tokens, which mark records in their batches: numbers that are unique in this process. Take one with `next`.

A record with a delay has its schedule id instead.
"""


ROW: Final = 5
"""The number of entries that each record has in `PendingBatch.rows`. Their indexes within a row follow."""
_VALUE: Final = 0
_KEY: Final = 1
_TIMESTAMP: Final = 2
_HEADERS: Final = 3
_TOKEN: Final = 4


class BatchOwner(Protocol):
    """A producer's buffer, or the batches of a transaction."""

    @property
    def backend(self) -> Backend: ...

    def seal(self, batch: PendingBatch) -> None:
        """Give a batch no further records. Repeating this is harmless."""

    def deliver(self, batch: PendingBatch, deadline: Deadline, *, retries: bool) -> KafkaliteError | None:
        """Commit a batch now, until the deadline or only once. Return the retriable error that has prevented it."""

    def call_back(self, call: Callable[[], object]) -> None:
        """Run a user's callback."""


class PendingBatch:
    """Records of one partition before their commit: rows until the batch is sealed, then its outcome.

    `rows` is one flat list with `ROW` entries for each record. A column is a slice of it. It contains nothing that the
    garbage collector tracks: a tuple for each record would make `send` a third slower. Each row is appended without a
    lock, by one atomic call. Sealing counts the rows, under the producer's lock. So after appending, a sender checks
    `is_sealed`, and if it is set, whether its row was counted.

    A producer's batch is also a `Send` of `api.writing.unstored_sends`.
    """

    def __init__(self, owner: BatchOwner, encoder: TopicEncoder[Any, Any], partition: int) -> None:
        self.owner = owner
        self.encoder = encoder
        self.topic = encoder.state
        self.topic_name = self.topic.name
        self.partition = partition
        self.log_id = self.topic.log_ids[partition]

        # The records
        self.rows: list[Any] = []
        self.columns: RawColumns | None = None
        """The records of a sealed batch. A batch from `send_many` has only these, and no rows."""
        self.count = 0
        """The number of records, once the batch is sealed."""
        self.size = 0
        self.has_headers = False
        self.is_scheduled = False
        self._indexes_by_token_id: dict[int, int] = {}

        # The commit
        self.is_sealed = False
        self.queued_size = NOT_QUEUED
        """The bytes that the commit queue counts for the batch. A racing sender may still add to `size` after that."""
        self.append: Append | None = None
        self.operation: Commit | None = None

        # What only a producer sets
        self.expires = 0.0
        """The monotonic time after which a failed commit is no longer retried (`delivery_timeout_ms`)."""
        self.refused_since: float | None = None
        """The monotonic time since which a full store has refused the batch."""
        self.is_stuck = False
        self.holds_back_groups = False
        self.producer_token: object = None
        self.sender: threading.Thread | None = None
        self.send_owners: dict[object, SendOwner | None] | None = None
        """If a pool's handler has opened the batch: each record's owner by its token, which is None without `rows`."""

        # The outcome
        self.is_done = False
        self.has_outcome = False
        """Whether the outcome is known. Differs from `is_done` with `acks=0`, where a delivery does not wait for it."""
        self.has_callbacks = False
        self.offsets: Sequence[int] = ()
        """The offset of each record, once they are committed and their offsets are known."""
        self.failure: FailedRecords | None = None
        self._waiters: list[Callable[[], None]] | None = None
        """The functions to call when the batch has its outcome."""

    def seal(self, columns: RawColumns | None = None) -> None:
        """Seal the batch with its rows, or with `columns`. The caller holds its producer's or transaction's lock."""
        # Set the flag before counting: a sender that finds it clear after adding a row relies on being counted.
        self.is_sealed = True
        self.columns = columns
        self.count = len(columns.values) if columns else len(self.rows) // ROW

    def sealed_columns(self) -> RawColumns:
        """Return the records of a sealed batch as columns."""
        if self.columns is not None:
            return self.columns

        rows = self.rows
        end = self.count * ROW  # Any later rows were added after the sealing, and are sent again in another batch.
        values = rows[_VALUE:end:ROW]
        timestamps_ms = rows[_TIMESTAMP:end:ROW]
        keys = rows[_KEY:end:ROW]
        has_keys = any(keys) or keys.count(None) < len(keys)
        headers = None
        if self.has_headers:
            headers = [pairs or NO_HEADERS for pairs in rows[_HEADERS:end:ROW]]

        self.columns = RawColumns(values, keys if has_keys else None, headers, timestamps_ms)
        return self.columns

    def to_append(self, codec: int, expected_end: int | None = None) -> Append:
        """Encode a sealed batch. Return the result, and also keep it in `append`.

        `codec` is the compression, unless the topic specifies one. With `expected_end`, the commit fails unless the
        partition ends at that offset. The encoder builds the batch in its stored format.
        """
        if self.columns is None and not self.is_scheduled and self.count == 1:
            value, key, timestamp_ms, headers = self.rows[:_TOKEN]
            encoded_batch = self.encoder.seal_one(value, key, timestamp_ms, headers, codec)
            self.append = Append(self.log_id, encoded_batch, self.topic, expected_end)
            return self.append

        columns = self.sealed_columns()
        schedule_ids: Sequence[bytes] = ()
        if self.is_scheduled:
            # `send_many` puts the schedule ids in the columns, and `send` uses them as tokens.
            schedule_ids = columns.schedule_ids or self.rows[_TOKEN : self.count * ROW : ROW]

        encoded_batch = self.encoder.seal(columns, codec=codec)
        self.append = Append(self.log_id, encoded_batch, self.topic, expected_end, schedule_ids)
        return self.append

    def was_counted(self, token: object) -> bool:
        """Return whether a record in `rows` was added in time to be counted when the batch was sealed."""
        late_tokens = self.rows[self.count * ROW + _TOKEN :: ROW]
        return token not in late_tokens

    def index_of(self, token: object) -> int:
        """Return a record's index in the batch."""
        indexes = self._indexes_by_token_id
        if id(token) not in indexes:
            # With `acks=0`, a record has its result while its batch is still open, so more rows may follow.
            known_count = len(indexes)
            new_tokens = self.rows[known_count * ROW + _TOKEN :: ROW]
            indexes.update(zip(map(id, new_tokens), itertools.count(known_count)))
        return indexes[id(token)]

    def outcome_of(self, token: object) -> RecordMetadata:
        index = self.index_of(token)
        offset = self.offsets[index] if self.offsets else NO_OFFSET
        timestamp_ms = self.rows[index * ROW + _TIMESTAMP]
        if self.append is not None and self.topic.settings["message_timestamp_type"] == "LogAppendTime":
            # In such a topic, the time of the append has replaced the sender's timestamp.
            timestamp_ms = self.append.batch.max_timestamp

        # `tuple.__new__` saves the cost of the constructor.
        metadata = tuple.__new__(RecordMetadata, (self.topic.name, self.partition, offset, timestamp_ms))
        if isinstance(token, bytes):
            # The token is a schedule id. `RecordMetadata` has it as an ordinary attribute, outside its tuple.
            metadata.schedule_id = token.hex()
        return metadata

    def failures_of(self, token: object) -> Sequence[tuple[FailedRecords, Collection[int]]]:
        if self.failure is None:
            return ()
        return [(self.failure, [self.index_of(token)])]

    def wait(self, deadline: Deadline) -> None:
        self.owner.deliver(self, deadline, retries=True)

    # The outcome

    def failed_records(self, error: BaseException) -> FailedRecords:
        """Return the records of a sealed batch as a failure, with the offset -1."""
        records = [
            Record(self.topic_name, self.partition, NO_OFFSET, timestamp_ms, key, value, headers)
            for timestamp_ms, key, value, headers in self.sealed_columns().rows()
        ]
        owners: dict[int, SendOwner] = {}
        if self.send_owners is not None:
            record_tokens = self.rows[_TOKEN : self.count * ROW : ROW] if self.rows else [None] * self.count
            record_owners = enumerate(map(self.send_owners.get, record_tokens))
            owners = {index: owner for index, owner in record_owners if owner is not None}
        return FailedRecords(
            error, records, self.size, destination_of(self.topic_name, self.backend), owners, self.sender
        )

    def set_outcome(self, offsets: Sequence[int] = ()) -> None:
        """Publish the outcome, which is a success unless `failure` is set, and run the functions that wait for it."""
        self.offsets = () if self.is_scheduled else offsets

        # Groups learn the outcome first: a sender who sees it may ask its group for the next record at once.
        if self.producer_token is not None:
            unstored_sends.finish(self, () if self.failure is None else [self.failure])

        with _outcome_lock:
            self.has_outcome = True
            self.is_done = True
            waiters = self._waiters or ()
            self._waiters = None
        for waiter in waiters:
            waiter()

    def after_outcome(self, call: Callable[[], None]) -> None:
        """Call an internal function in the thread that sets the outcome, or at once if that is known."""
        with _outcome_lock:
            if not self.has_outcome:
                if self._waiters is None:
                    self._waiters = []
                self._waiters.append(call)
                return
        call()

    def when_done(self, call: Callable[[], None]) -> None:
        if self.is_done:
            call()
        else:
            self.after_outcome(call)

    def call_back(self, call: Callable[[], None]) -> None:
        """Run a user's callback when the batch is done, in the thread that its owner chooses."""
        self.has_callbacks = True
        self.when_done(partial(self.owner.call_back, call))

    # As a `Send`

    @property
    def backend(self) -> Backend:
        return self.owner.backend

    @property
    def error(self) -> BaseException | None:
        return None if self.failure is None else self.failure.error

    def may_have_any(self, keys: set[bytes]) -> bool:
        rows = self.rows
        columns = self.columns
        if rows or columns is None:
            return not keys.isdisjoint(rows[_KEY::ROW] + rows[_TOKEN::ROW])
        return not keys.isdisjoint([*(columns.keys or ()), *columns.schedule_ids])

    def stop_lingering(self) -> None:
        self.owner.seal(self)

    def try_store(self, deadline: Deadline) -> KafkaliteError | None:
        return self.owner.deliver(self, deadline, retries=False)


def after_all(batches: Sequence[PendingBatch], call: Callable[[], None]) -> None:
    """Call a function once all these batches have their outcomes."""
    pending_count = len(batches)
    if not pending_count:
        call()

    def count_outcome() -> None:
        nonlocal pending_count
        with _outcome_lock:
            pending_count -= 1
            is_last = pending_count == 0
        if is_last:
            call()

    for batch in batches:
        batch.after_outcome(count_outcome)


_outcome_lock = mutex.RLock()
"""Guards `has_outcome` and `_waiters`. It is held for only a few instructions, so one lock serves all batches."""


def _replace_outcome_lock() -> None:
    """Make a new lock in a forked child, since another thread of the parent may have held the old one."""
    global _outcome_lock  # noqa: PLW0603  (one for a process, and this is a new process)
    _outcome_lock = mutex.RLock()


forking.at_fork(in_child=_replace_outcome_lock)

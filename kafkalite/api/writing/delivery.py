"""Delivery: what `send` returns, a light future of the record's offset.

A `Delivery` is two words: the batch that has its record, and a token that marks the record there. All records of a
batch share its outcome: they are committed together, or fail together.
"""

import itertools
import threading
from collections.abc import Callable, Container, Iterable, Iterator, Sequence
from contextvars import ContextVar
from functools import cached_property, partial
from typing import Any, Final, Generic, Protocol, TypeVar, cast, final

from kafkalite.api.habits import AnswersHabits
from kafkalite.backend import Backend, Commit
from kafkalite.common.encoder import RawColumns, TopicEncoder
from kafkalite.common.operation import Append
from kafkalite.common.topic_state import TopicState
from kafkalite.common.unstored_sends import unstored_sends
from kafkalite.errors import KafkaTimeoutError
from kafkalite.formats.records.native import NO_HEADERS
from kafkalite.log import rarely
from kafkalite.model import OffsetRanges, Record, RecordMetadata
from kafkalite.scalars import plain
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline, check_timeout

T = TypeVar("T")
NO_OFFSET: Final = -1
NOT_QUEUED: Final = -1

_is_in_callback: Final = ContextVar("kafkalite.is_in_callback", default=False)
"""Whether a delivery's callback is running."""


class Pending(Protocol):
    """The work that a delivery waits for. Once it is done, it has an outcome for each record."""

    @property
    def is_done(self) -> bool: ...
    def wait(self, deadline: Deadline) -> None: ...
    def error_of(self, token: Any) -> BaseException | None: ...
    def take_error(self, token: Any) -> None: ...
    def outcome_of(self, token: Any) -> Any: ...
    def when_done(self, call: Callable[[], None]) -> None: ...
    def call_back(self, call: Callable[[], None]) -> None: ...


@final
class Delivery(Generic[T], metaclass=AnswersHabits):
    """A future for the outcome of `send` (`RecordMetadata`) or `send_many` (`OffsetRanges`)."""

    __slots__ = ("_pending", "_token")

    _pending: Pending
    _token: Any

    # The two attributes are set by `send` or `delivery_of`: an `__init__` would take longer than setting both.

    def __repr__(self) -> str:
        return f"<Delivery, {'done' if self._pending.is_done else 'pending'}>"

    @property
    def schedule_id(self) -> str:
        """The id for `cancel` of a record from `send`. Empty if it was sent without `delay` and `deliver_at`.

        It is known at once, so a transaction can store it. Other calls can cancel the record once it is committed.
        """
        return self._token.hex() if isinstance(self._token, bytes) else ""

    @property
    def schedule_ids(self) -> Sequence[str]:
        """The same as `schedule_id` for the records of `send_many`, in their order. Empty if they have no delay."""
        if isinstance(self._pending, PendingGroup):
            return self._pending.schedule_ids
        return (self.schedule_id,) if self.schedule_id else ()

    def done(self) -> bool:
        """Check for the outcome without waiting.

        Returns:
            Whether the record was committed or has failed. With `acks=0`, a producer's delivery is done immediately.
        """
        return self._pending.is_done

    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Commit the record's batch now, and wait for its error, if any.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Returns:
            The error that the commit failed with, or `None` if it succeeded.

        Raises:
            KafkaTimeoutError: The batch was not committed in time. It may still be.
            TransactionStateError: The record's transaction is still open.
            ForkedError: The record is pending in the parent process.
        """
        pending = self._pending
        if timeout is not None:
            check_timeout(timeout := plain(timeout))
        if not pending.is_done:
            _wait(pending, Deadline(timeout))
            if not pending.is_done:
                raise KafkaTimeoutError(
                    f"the record was not committed within {timeout} s, and may still be: allow more time, or check why "
                    "the store is slow"
                )

        error = pending.error_of(self._token)
        if error is not None and not _is_in_callback.get():  # a callback usually just logs the error
            pending.take_error(self._token)
        return error

    def result(self, timeout: float | None = None) -> T:
        """Commit the record's batch now, and wait for the outcome.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Returns:
            For `send`, the record's topic, partition, offset and timestamp; the offset is -1 if it is unknown, as with
            `acks=0`. For `send_many`, the offsets by partition.

        Raises:
            KafkaTimeoutError: The batch was not committed in time. It may still be.
            TransactionStateError: The record's transaction is still open.
            ForkedError: The record is pending in the parent process.
            StoreFullError: The disk is full. The batch was not stored.
            OutcomeUnknownError: Over `kafka://`, the response was lost. The records may have been stored.
            KafkaliteError: The commit failed for another reason.
        """
        error = self.exception(timeout)
        if error is not None:
            raise error
        return cast("T", self._pending.outcome_of(self._token))

    @lifecycle.call
    def add_done_callback(self, fn: "Callable[[Delivery[T]], object]", /) -> None:
        """Register a function to call when the delivery is done.

        A producer runs its callbacks one at a time in a dedicated thread, and `flush` and `close` wait for them. A
        transaction runs them in the thread that ends it.

        Args:
            fn: Called with this delivery. It may send records and wait for them. Exceptions that it raises are logged.
        """

        def call() -> None:
            outer = _is_in_callback.set(True)
            try:
                fn(self)
            except Exception:  # noqa: BLE001  (a user's callback may raise anything; the others still run)
                rarely.exception("a delivery's callback failed")
            finally:
                _is_in_callback.reset(outer)

        self._pending.call_back(call)


@lifecycle.call
def _wait(pending: Pending, deadline: Deadline) -> None:
    pending.wait(deadline)


def delivery_of(pending: Pending, token: Any = None) -> Delivery[Any]:
    """Return a delivery for the record that `token` identifies, or for all records."""
    delivery: Delivery[Any] = Delivery()
    delivery._pending = pending
    delivery._token = token
    return delivery


tokens: Iterator[int] = itertools.count()
"""Tokens, which mark records in their batches: numbers that are unique in this process. Take one with `next`.

A record with a delay has its schedule id instead.
"""


def in_sent_order(schedule_ids: Iterable[bytes]) -> Sequence[str]:
    """Return the ids of one `TopicEncoder.columns`, which were ascending until they were split by partition."""
    return tuple(map(bytes.hex, sorted(schedule_ids)))


ROW: Final = 5
"""Entries of a record in `PendingBatch.rows`: value, key, timestamp, headers, and a token."""

Deliver = Callable[["PendingBatch", Deadline], None]
"""A producer's function that commits a batch now, and returns when it is done or the deadline passes."""


class CallsBack(Protocol):
    """Runs users' callbacks."""

    def call_back(self, call: Callable[[], object]) -> None: ...


class PendingBatch:
    """Records of one partition before their commit: rows until the batch is sealed, then its outcome.

    `rows` is one flat list with `ROW` entries for each record. A column is a slice of it. It contains nothing that the
    garbage collector tracks: a tuple for each record would make `send` a third slower. Each row is appended without a
    lock, by one atomic call. Sealing counts the rows, under the producer's lock. So after appending, a sender checks
    `is_sealed`, and if it is set, whether its row was counted.
    """

    __slots__ = (
        "_calls", "_deliver", "_indexes", "_reported", "append", "columns", "count", "error", "expires",
        "has_callbacks", "has_headers", "has_outcome", "is_done", "is_scheduled", "is_sealed", "log_id", "offsets",
        "operation", "partition", "queue", "queued_size", "rows", "send", "size", "topic",
    )  # fmt: skip

    def __init__(
        self, queue: "CallsBack", deliver: "Deliver", topic: TopicState, partition: int, expires: float
    ) -> None:
        self.queue = queue
        self._deliver = deliver
        self.topic = topic
        self.partition = partition
        self.log_id = topic.log_ids[partition]
        self.expires = expires
        self.rows: list[Any] = []
        self.columns: RawColumns | None = None
        self.count = 0
        self.size = 0
        self.queued_size = NOT_QUEUED
        self.has_headers = False
        self.is_scheduled = False
        self.append: Append | None = None
        self.operation: Commit | None = None
        self.is_sealed = False
        self.is_done = False
        self.has_outcome = False
        """Whether the outcome is known. Differs from `is_done` with `acks=0`, where a delivery does not wait for it."""
        self.has_callbacks = False
        self.offsets: Sequence[int] = ()
        """The offset of each record, once they are committed and their offsets are known."""
        self.error: BaseException | None = None
        self.send: BatchSend | None = None
        """What holds back the groups of this process. None once the batch is stored, and if it holds back none."""
        self._reported: set[int] = set()
        self._indexes: dict[int, int] | None = None
        self._calls: list[Callable[[], None]] | None = None

    def seal(self, columns: RawColumns | None = None) -> None:
        """Seal the batch with its rows, or with `columns` instead. Under the producer's lock."""
        self.is_sealed = True
        self.columns = columns
        self.count = len(columns.values) if columns else len(self.rows) // ROW

    def sealed_columns(self) -> RawColumns:
        """Return the records of a sealed batch as columns."""
        if self.columns is None:
            rows, end = self.rows, self.count * ROW
            values, keys, stamps, headers = rows[0:end:ROW], rows[1:end:ROW], rows[2:end:ROW], rows[3:end:ROW]
            has_keys = keys.count(None) < len(keys)
            pairs = [one or NO_HEADERS for one in headers] if self.has_headers else None
            self.columns = RawColumns(values, keys if has_keys else None, pairs, stamps)
        return self.columns

    def to_append(self, encoder: TopicEncoder[Any, Any], codec: int, expected: int | None = None) -> Append:
        """Encode a sealed batch, and set `append`."""
        if self.count == 1 and self.columns is None and not self.is_scheduled:
            value, key, stamp, headers = self.rows[: ROW - 1]
            self.append = Append(self.log_id, encoder.seal_one(value, key, stamp, headers, codec), self.topic, expected)
            return self.append
        columns = self.sealed_columns()
        ids = columns.schedule_ids or self.rows[ROW - 1 : self.count * ROW : ROW] if self.is_scheduled else ()
        self.append = Append(self.log_id, encoder.seal(columns, codec=codec), self.topic, expected, ids)
        return self.append

    def holds(self, token: object) -> bool:
        """Whether a record was counted when the batch was sealed."""
        return not any(one is token for one in self.rows[self.count * ROW :])

    def index_of(self, token: object) -> int:
        """Return a record's index in the batch."""
        if self._indexes is None:
            self._indexes = {id(one): index for index, one in enumerate(self.rows[ROW - 1 :: ROW])}
        return self._indexes[id(token)]

    def wait(self, deadline: Deadline) -> None:
        self._deliver(self, deadline)

    def error_of(self, token: object) -> BaseException | None:
        if self.error is not None:
            self._reported.add(self.index_of(token))
        return self.error

    def take_error(self, token: object) -> None:
        """Record that the program has a record's error, so that its groups may continue."""
        if self.send is not None and self.error is not None:
            self.send.take_errors([self.index_of(token)])

    def outcome_of(self, token: object) -> RecordMetadata:
        index = self.index_of(token)
        offset = self.offsets[index] if self.offsets else NO_OFFSET
        timestamp = self.rows[index * ROW + 2]
        if self.append is not None and self.topic.settings["message_timestamp_type"] == "LogAppendTime":
            timestamp = self.append.batch.max_timestamp
        metadata = RecordMetadata(self.topic.name, self.partition, offset, timestamp)
        if isinstance(token, bytes):
            metadata.schedule_id = token.hex()
        return metadata

    def set_outcome(self, offsets: Sequence[int] = (), error: BaseException | None = None) -> None:
        """Set the outcome, and run the functions that wait for it."""
        self.offsets = () if self.is_scheduled else offsets
        self.error = error

        # Groups learn the outcome first: a sender who sees it may ask its group for the next record at once.
        if self.send is not None and error is not None:
            unstored_sends.fail(self.send)
        elif self.send is not None:
            unstored_sends.remove([self.send])
            self.send = None

        with _outcome_lock:
            self.has_outcome = self.is_done = True
            calls, self._calls = self._calls, None
        for call in calls or ():
            call()

    def when_done(self, call: Callable[[], None]) -> None:
        with _outcome_lock:
            if not self.is_done:
                self._calls = [*(self._calls or ()), call]
                return
        call()

    def call_back(self, call: Callable[[], None]) -> None:
        """Run a user's callback when the batch is done, in its queue's thread."""
        self.has_callbacks = True
        self.when_done(partial(self.queue.call_back, call))

    def mark_reported(self) -> None:
        """Record that the user has seen the failure of all records."""
        self._reported.update(range(self.count))

    def is_reported(self) -> bool:
        """Whether the user has seen the failure of every record."""
        return len(self._reported) >= self.count

    def failures(self) -> list[tuple[Record[Any, Any], BaseException]]:
        """Return the failed records that have not been reported to the user, with offset -1."""
        return self.failures_except(self._reported)

    def failures_except(self, indexes: Container[int]) -> list[tuple[Record[Any, Any], BaseException]]:
        """Return the failed records, without those at these indexes."""
        if self.error is None:
            return []
        columns = self.sealed_columns()
        name, partition, error = self.topic.name, self.partition, self.error
        return [
            (Record(name, partition, NO_OFFSET, stamp, key, value, headers), error)
            for index, (stamp, key, value, headers) in enumerate(columns.rows())
            if index not in indexes
        ]


class BatchSend:
    """A producer's batch, as the groups of this process see it: a `Send` of `common.unstored_sends`."""

    __slots__ = ("_backend", "_batch", "_is_raised_by_close", "_sender", "_taken", "stop_lingering")

    def __init__(self, batch: PendingBatch, backend: Backend, seal: Callable[[], None], sender: int | None) -> None:
        """`sender` is the thread that has opened the batch, or None for an event loop, whose tasks share a thread."""
        self.stop_lingering = seal
        self._batch = batch
        self._backend = backend
        self._sender = sender
        self._taken: set[int] = set()
        """The indexes of the records whose errors the program has taken."""
        self._is_raised_by_close = False

    @property
    def destination(self) -> str:
        return f"topic {self._batch.topic.name!r} of {self._backend.location}"

    def is_abandoned(self) -> bool:
        return not self._backend.is_open

    def wait(self, deadline: Deadline) -> None:
        self._batch.wait(deadline)

    def take_errors(self, indexes: Sequence[int]) -> None:
        """Record that deliveries have given these records' errors to the program."""
        self._taken.update(indexes)
        if len(self._taken) == self._batch.count:
            unstored_sends.alert_members()

    def mark_raised_by_close(self) -> None:
        """Record that `Producer.close` raises the error. If that tells the sender, other threads' groups continue."""
        self._is_raised_by_close = self._is_sender()
        unstored_sends.alert_members()

    def is_error_taken(self) -> bool:
        if len(self._taken) == self._batch.count:
            return True
        return self._is_raised_by_close and not self._is_sender()

    def is_error_ignored(self) -> bool:
        # Threads may share a batch. Only its first record is known to be the sender's.
        return self._is_sender() and 0 not in self._taken

    def _is_sender(self) -> bool:
        return self._sender == threading.get_ident()

    def untaken_failures(self) -> list[tuple[Record[Any, Any], BaseException]]:
        return self._batch.failures_except(self._taken)


_outcome_lock = threading.RLock()
"""Guards `is_done` and the list of functions to call. It is held for a few instructions, so one lock serves all
batches.
"""


def _new_lock() -> None:
    """Make a new lock in a forked child, since another thread of the parent may have held the old one."""
    global _outcome_lock  # noqa: PLW0603  (one for a process, and this is a new process)
    _outcome_lock = threading.RLock()


lifecycle.at_fork(in_child=_new_lock)


class PendingGroup:
    """The batches of one `send_many`."""

    def __init__(self, chunks: Sequence[Sequence[PendingBatch]]) -> None:
        self._chunks, self._batches = chunks, [batch for chunk in chunks for batch in chunk]

    @cached_property
    def schedule_ids(self) -> Sequence[str]:
        ids = ([one for batch in some if batch.columns for one in batch.columns.schedule_ids] for some in self._chunks)
        return tuple(one for some in ids for one in in_sent_order(some))

    @property
    def is_done(self) -> bool:
        return all(batch.is_done for batch in self._batches)

    def wait(self, deadline: Deadline) -> None:
        for batch in self._batches:
            if not batch.is_done:
                batch.wait(deadline)

    def error_of(self, _token: None) -> BaseException | None:
        failed = [batch for batch in self._batches if batch.error is not None]
        for batch in failed:
            batch.mark_reported()
        return failed[0].error if failed else None

    def take_error(self, _token: None) -> None:
        for batch in self._batches:
            if batch.send is not None and batch.error is not None:
                batch.send.take_errors(range(batch.count))

    def outcome_of(self, _token: None) -> OffsetRanges:
        """Return the offsets from the first record to the last, by partition."""
        ranges = OffsetRanges()
        ranges.schedule_ids = self.schedule_ids
        for batch in self._batches:
            if not batch.offsets:  # acks=0: the offset is not known
                continue
            start = ranges[batch.partition].start if batch.partition in ranges else batch.offsets[0]
            ranges[batch.partition] = range(start, batch.offsets[-1] + 1)
        return ranges

    def when_done(self, call: Callable[[], None]) -> None:
        left = len(self._batches)
        if not left:
            call()

        def one_done() -> None:
            nonlocal left
            with _outcome_lock:
                left -= 1
                is_last = left == 0
            if is_last:
                call()

        for batch in self._batches:
            batch.when_done(one_done)

    def call_back(self, call: Callable[[], None]) -> None:
        for batch in self._batches:
            batch.has_callbacks = True
        self.when_done(partial(self._batches[0].queue.call_back, call) if self._batches else call)

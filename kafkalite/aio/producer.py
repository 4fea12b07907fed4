"""Producer: records sent in one event loop iteration share a commit, as do records sent during a commit.

It wraps the blocking producer, which handles batching, partitioning and retries. `send` never commits: it only adds its
record to an open batch. At the end of the iteration, a thread *seals* the open batches, so that they accept no more
records, and commits until none remain. With `linger_ms`, the thread starts after that delay, or when a batch is full.

Adding a record may have to look up its topic. On a local store, that happens in the event loop as soon as the index is
free. On a `kafka://` connection, records are added in the store's *lookup thread*.

The blocking producer returns a `Delivery` for each send. Its `_pending` is the batch, or for `send_many` all batches,
and its `_token` identifies a single record there.

The groups of this process store no progress before its earlier sends are stored, so that a crash cannot lose those
records. A failed send holds them back until the program has received its error (`aio.task_sends`).
"""

import asyncio
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime, timedelta
from functools import partial
from itertools import chain, islice
from typing import Any, Final, Self, TypeVar, Unpack, overload

from kafkalite import interrupts
from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.task_sends import WaitingSend, take_errors_once_handled
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.aio.transaction import Transaction
from kafkalite.api import producer as sync
from kafkalite.api.options import SendManyOptions, SendOptions
from kafkalite.api.writing.commit_queue import RETRY_SECONDS
from kafkalite.api.writing.delivery import Delivery, PendingBatch
from kafkalite.common import calls
from kafkalite.errors import ClosedError, KafkaTimeoutError, SerializationError, noted_on
from kafkalite.habits import AnswersHabits
from kafkalite.model import Headers, OffsetRanges, Raw, RecordMetadata
from kafkalite.noop import do_nothing
from kafkalite.scalars import accepts_numpy
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.loop.threads import call_in_loop

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

STREAM_RECORDS: Final = 1_000
"""Records that `send_many` encodes before other tasks get their turn."""
MEMORY_POLL_SECONDS: Final = 1.0
"""How often a task that waits for memory checks again, even if nothing woke it."""

_Waiter = tuple[object, "asyncio.Future[RecordMetadata]"]
"""A task that waits for a record: the token that identifies the record in its batch, and the future that it awaits."""


class _BufferFull(Exception):  # noqa: N818  (a signal, not an error)
    """Raised where the blocking producer would wait because `buffer_memory` is full, so that the task waits instead."""


class _CommitScheduler:
    """Commits a blocking producer's batches in a thread, at the end of each event loop iteration."""

    def __init__(
        self,
        context: Context,
        settings: Mapping[str, Any],
        on_commit: Callable[[BaseException | None], None],
    ) -> None:
        """The committing thread calls `on_commit` after each commit, with any unexpected error, or else None."""
        self._context = context
        self._on_commit = on_commit
        self._linger_seconds: float = settings["linger_ms"] / 1000

        hooks = sync.CommitHooks(
            on_open=self._commit_later, on_full=self.commit_soon, wait_for_memory=self._check_memory
        )
        self.producer = sync.Producer(context.store._handle, context.store._own_topic, settings, hooks)

        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Reset to no running or scheduled commit, initially and in a forked child."""
        self._lock = threading.Lock()
        """Guards `_is_committing` and `_is_commit_requested`."""
        self._is_committing = False
        self._is_commit_requested = False

        self._timer_loop: asyncio.AbstractEventLoop | None = None
        """The loop in which the linger timer is pending, if any."""
        self._loop: asyncio.AbstractEventLoop | None = None
        """The loop whose tasks use the producer."""

    # Hooks of the blocking producer

    def _commit_later(self) -> None:
        """Schedule the commit of a newly opened batch. Called in the loop, or for a connection in the lookup thread."""
        if self._context.is_remote and self._loop is not None:
            call_in_loop(self._loop, self._start_linger_timer)
        else:
            self._start_linger_timer()

    def _start_linger_timer(self) -> None:
        """Have the loop request a commit after `linger_ms`, unless it will already do so for an earlier batch."""
        loop = asyncio.get_running_loop()
        if self._timer_loop is loop:
            return

        self._timer_loop = loop
        if self._linger_seconds:
            loop.call_later(self._linger_seconds, self._on_linger_expired)
        else:
            loop.call_soon(self._on_linger_expired)

    def _check_memory(self) -> None:
        """Raise `_BufferFull` in place of the blocking producer's wait for room in `buffer_memory`."""
        if not self.producer._has_memory():
            raise _BufferFull

    # Committing

    def switch_loop(self, loop: asyncio.AbstractEventLoop) -> None:
        """Send from this loop from now on. Commit what an earlier loop left, because its timer may never fire."""
        self._loop = loop
        if self._timer_loop is not None and self._timer_loop is not loop:
            self._timer_loop = None
            self.commit_soon()

    def _on_linger_expired(self) -> None:
        self._timer_loop = None
        self.commit_soon()

    def commit_soon(self) -> None:
        """Request a commit of everything sent so far. If a thread is already committing, it picks up this work."""
        with self._lock:
            self._is_commit_requested = True
            if self._is_committing:
                return
            self._is_committing = True

        try:
            self._context.threads.start(self._commit_while_requested)
        except ClosedError:
            # The store is being closed, which commits the remaining batches.
            self._is_committing = False

    def _commit_while_requested(self) -> None:
        """Commit until no request is left. Runs in a thread."""
        while self._take_request():
            error: BaseException | None = None
            try:
                self.producer._seal_all()
                self.producer._commit(Deadline(None))
            except BaseException as unexpected_error:  # noqa: BLE001  (reported to every waiting task)
                error = unexpected_error
                self.producer._linger_from_now(RETRY_SECONDS)  # The remaining batches are retried after this delay.
            self._on_commit(error)

    def _take_request(self) -> bool:
        """Clear the request for a commit, and return whether there was one. If not, the calling thread must stop."""
        # The flags change together, so that `commit_soon` never leaves its request to a thread that is about to stop.
        with self._lock:
            was_requested = self._is_commit_requested
            self._is_commit_requested = False
            self._is_committing = was_requested
        return was_requested


class Producer(metaclass=AnswersHabits, built_from=Context):
    """Sends records to a store's topics in batches. Created by `Store.producer`.

    The tasks of one event loop at a time may share it.

    No group of this process stores its progress before the earlier sends are stored, unless `acks` is 0. Await the send
    before you request the group's next record: one in a task that has not started is not known yet.

    Methods raise `ClosedError` once the producer is closed.

    Attributes:
        settings: The producer's settings, including defaults.
    """

    def __init__(self, context: Context, settings: Mapping[str, Any]) -> None:
        self._context = context
        self._is_closing = False
        self._transactions: weakref.WeakSet[Transaction] = weakref.WeakSet()
        self._reset()

        self._scheduler = _CommitScheduler(context, settings, self._on_commit)
        self._sync = self._scheduler.producer
        self.settings: Mapping[str, Any] = self._sync.settings
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Reset to no waiting tasks: initially, in a new event loop, and in a forked child."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._record_waiters: dict[PendingBatch, list[_Waiter]] = {}
        """The tasks that wait in `send`, by their record's batch."""
        self._memory_waiters: set[asyncio.Future[None]] = set()
        """The tasks that wait for room in `buffer_memory`."""
        self._delivery_waiters: dict[asyncio.Future[None], Delivery[Any]] = {}
        """The tasks that wait in `send_many`, each with the delivery that it waits for."""

        self._lookup_lock = asyncio.Lock()
        """Keeps the tasks that wait for a local store's index in order, because asyncio's locks are fair."""
        self._waiting_lookups = 0
        """The number of tasks that hold `_lookup_lock` or wait for it."""

    def __repr__(self) -> str:
        state = ", closed" if self._is_closing else ""
        return f"<aio.Producer of {self._context.backend.location!r}{state}>"

    async def __aenter__(self) -> Self:
        self._checked_loop()
        if self.settings["transactional_id"] is not None:
            # Claiming the id fences the earlier producers that have it, and may wait for their commits.
            await self._context.threads.call(self._sync._claim)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the producer"):
            await self.close()

    def _checked_loop(self) -> asyncio.AbstractEventLoop:
        """Return the running loop, and bind the producer to it. Raises `ClosedError` unless the producer is open."""
        if self._is_closing:
            raise ClosedError("the producer is closed: create a new one with store.producer()")
        self._context.check_open()

        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._reset()
            self._loop = loop
            self._scheduler.switch_loop(loop)
        return loop

    # Sending

    @overload
    async def send(
        self, topic: Topic[K, V], value: V, *, key: K | None = None, **options: Unpack[SendOptions]
    ) -> RecordMetadata: ...
    @overload
    async def send(
        self, topic: str, value: Raw, *, key: bytes | None = None, **options: Unpack[SendOptions]
    ) -> RecordMetadata: ...
    async def send(
        self,
        topic: Any,
        value: Any,
        *,
        key: Any = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
        delay: float | timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> RecordMetadata:
        """Send a record and wait until it is committed.

        Records sent in the same event loop iteration share a commit. Canceling the task while it waits for the commit
        does not withdraw the record.

        Args:
            topic: A topic handle, or the name of an existing topic. With a name, keys and values are `bytes`.
            value: The record's value. `None` is a tombstone, if the value type allows it.
            key: The record's key. Required in a compacted topic.
            partition: The partition. By default, it is chosen by the key's murmur2 hash, as in Kafka; records without a
                key are spread over the partitions.
            headers: Pairs of name and value, or a mapping. A `str` value is stored as UTF-8, and read as `bytes`.
            timestamp_ms: Milliseconds since the Unix epoch. Defaults to now.
            delay: Seconds until the record is appended to the topic. Until then, it is stored in the schedule. The
                timestamp defaults to the due time.
            deliver_at: The due time, as an aware `datetime`, instead of `delay`.

        Returns:
            The record's topic, partition, offset and timestamp. With `acks=0`, the offset is -1.

        Raises:
            SerializationError: A key or value does not match the topic's type.
            TopicSettingsError: The topic has another `key_format` or `value_format` than the handle writes.
            RecordTooLargeError: A record exceeds `max_message_bytes`.
            InvalidRecordError: A record for a compacted topic has no key.
            InvalidTimestampError: A timestamp is too far in the future (`message_timestamp_after_max_ms`).
            UnknownPartitionError: The partition does not exist.
            UnknownTopicError: The topic does not exist.
            TransactionStateError: The producer has an open transaction or a `transactional_id`.
            KafkaTimeoutError: `buffer_memory` stayed full for `max_block_ms`.
            StoreFullError: The disk is full.
            OutcomeUnknownError: Over `kafka://`, the response was lost. The records may have been stored.
            UnsupportedError: A delay was passed for Apache Kafka.
        """
        loop = self._checked_loop()
        handle = handle_of(topic)

        def add() -> Delivery[RecordMetadata]:
            return self._sync.send(
                handle,
                value,
                key=key,
                partition=partition,
                timestamp_ms=timestamp_ms,
                headers=headers,
                delay=delay,
                deliver_at=deliver_at,
            )

        # In the common case, the record joins its batch before the task is suspended.
        try:
            if self._can_add_now():
                return await self._wait_for_record(add(), loop)
        except _BufferFull:
            pass

        # The record is in no batch yet, so `WaitingSend` must keep groups from storing their progress before it.
        with WaitingSend(self._sync, handle):
            delivery = await self._add_when_possible(add)
            return await self._wait_for_record(delivery, loop)

    async def _wait_for_record(
        self, delivery: Delivery[RecordMetadata], loop: asyncio.AbstractEventLoop
    ) -> RecordMetadata:
        """Wait for the commit of one record, and return its metadata or raise its error."""
        batch = delivery._pending
        assert isinstance(batch, PendingBatch)
        if batch.is_done and batch.error is None:  # With `acks=0`, there is no outcome to wait for.
            return delivery.result()

        future: asyncio.Future[RecordMetadata] = loop.create_future()
        waiters = self._record_waiters.get(batch)
        if waiters is None:
            # One callback serves all records of the batch, so the committing thread wakes the loop only once for it.
            waiters = []
            self._record_waiters[batch] = waiters
            batch.when_done(lambda: call_in_loop(loop, self._notify_record_waiters, batch, None))
        waiters.append((delivery._token, future))

        try:
            return await future
        except Exception:
            # The groups may continue past this failed send, unless the error ends a task that nothing awaits.
            take_errors_once_handled([delivery])
            raise

    async def _add_when_possible(self, add: Callable[[], Delivery[T]]) -> Delivery[T]:
        """Call `add` as soon as it is this task's turn and there is memory for the records. Return their delivery."""
        deadline: Deadline | None = None
        while True:
            try:
                if self._can_add_now():
                    return add()
                return await self._look_up_in_order(add)
            except _BufferFull:
                if deadline is None:
                    deadline = Deadline(self.settings["max_block_ms"] / 1000)

            await self._wait_for_memory(deadline)
            self._checked_loop()  # Another task may have closed the producer meanwhile.

    def _can_add_now(self) -> bool:
        """Return whether a record can be added in the loop, without blocking it or overtaking an earlier record."""
        return not self._waiting_lookups and self._context.can_read_now()

    async def _look_up_in_order(self, work: Callable[[], T]) -> T:
        """Run a lookup after those that are already waiting, so that no record, flush or close overtakes a record."""
        if self._context.is_remote:
            return await self._context.look_up(work)  # The lookup thread keeps the order.

        self._waiting_lookups += 1
        try:
            async with self._lookup_lock:
                await self._context.wait_until_readable()
                return work()
        finally:
            self._waiting_lookups -= 1

    async def _wait_for_earlier_sends(self) -> None:
        """Wait until the records that tasks have sent are in batches, except those that wait for memory."""
        # The tasks of an earlier loop may never continue, so only those of the running loop are waited for.
        has_waiting_sends = self._waiting_lookups > 0 and self._loop is asyncio.get_running_loop()
        if self._context.is_remote or has_waiting_sends:
            await self._look_up_in_order(do_nothing)

    async def _wait_for_memory(self, deadline: Deadline) -> None:
        """Wait until less than `buffer_memory` is uncommitted; raises `KafkaTimeoutError` at the deadline."""
        loop = asyncio.get_running_loop()
        while not self._sync._has_memory():
            self._scheduler.commit_soon()
            if deadline.passed():
                raise KafkaTimeoutError(
                    f"more than buffer_memory={self.settings['buffer_memory']} bytes still wait to be committed "
                    f"after max_block_ms={self.settings['max_block_ms']}: raise "
                    "one of them, or check why the store is slow"
                )

            waiter: asyncio.Future[None] = loop.create_future()
            self._memory_waiters.add(waiter)
            try:
                await asyncio.wait([waiter], timeout=min(deadline.left(), MEMORY_POLL_SECONDS))
            finally:
                self._memory_waiters.discard(waiter)

    @overload
    async def send_many(
        self,
        topic: Topic[K, V],
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        **options: Unpack[SendManyOptions],
    ) -> OffsetRanges: ...
    @overload
    async def send_many(
        self,
        topic: str,
        values: Iterable[Raw],
        *,
        keys: Iterable[bytes | None] | None = None,
        **options: Unpack[SendManyOptions],
    ) -> OffsetRanges: ...
    async def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
        delay: float | timedelta | None = None,
        deliver_at: datetime | None = None,
    ) -> OffsetRanges:
        """Send many records efficiently, and wait until they are committed: batch by batch, not atomically.

        Other tasks can run after every 1,000 records. If this raises or is canceled, records from earlier in the
        iterable may still be committed.

        Args:
            topic: A topic handle, or the name of an existing topic. With a name, keys and values are `bytes`.
            values: The records' values.
            keys: One key per value.
            partition: The partition for all records. By default, each record's key determines it.
            timestamps_ms: One timestamp per value, in milliseconds since the Unix epoch. Defaults to now.
            headers: One set of headers per value.
            delay: Seconds until the records are appended to the topic. Until then, they are stored in the schedule. The
                timestamp defaults to the due time.
            deliver_at: The due time, as an aware `datetime`, instead of `delay`.

        Returns:
            The offsets from the first record to the last, by partition. A range may include records from other
            producers. Scheduled records have no offsets yet.

        Raises:
            SerializationError: A key or value does not match the topic's type.
            TopicSettingsError: The topic has another `key_format` or `value_format` than the handle writes.
            RecordTooLargeError: A record exceeds `max_message_bytes`.
            InvalidRecordError: A record for a compacted topic has no key.
            InvalidTimestampError: A timestamp is too far in the future (`message_timestamp_after_max_ms`).
            UnknownPartitionError: The partition does not exist.
            UnknownTopicError: The topic does not exist.
            TransactionStateError: The producer has an open transaction or a `transactional_id`.
            KafkaTimeoutError: `buffer_memory` stayed full for `max_block_ms`.
            StoreFullError: The disk is full.
            OutcomeUnknownError: Over `kafka://`, the response was lost. The records may have been stored.
            ConfigError: `keys`, `timestamps_ms` or `headers` differs in length from `values`.
            UnsupportedError: A delay was passed for Apache Kafka.
        """
        self._checked_loop()
        handle = handle_of(topic)
        columns = [None if column is None else iter(column) for column in (values, keys, timestamps_ms, headers)]
        deliveries: list[Delivery[OffsetRanges]] = []

        # The later chunks are in no batch yet, so `WaitingSend` must keep groups from storing their progress meanwhile.
        with WaitingSend(self._sync, handle):
            while True:
                if not self._sync._has_memory():
                    await self._wait_for_memory(Deadline(self.settings["max_block_ms"] / 1000))
                    self._checked_loop()  # Another task may have closed the producer meanwhile.

                chunk_values, chunk_keys, chunk_timestamps_ms, chunk_headers = map(_next_chunk, columns)
                if chunk_values is None:
                    chunk_values = []
                add = partial(
                    self._sync.send_many,
                    handle,
                    chunk_values,
                    keys=chunk_keys,
                    partition=partition,
                    timestamps_ms=chunk_timestamps_ms,
                    headers=chunk_headers,
                    delay=delay,
                    deliver_at=deliver_at,
                )

                try:
                    deliveries.append(await self._add_when_possible(add))
                except SerializationError:
                    # The error has the record's index in this chunk. Serializing the chunk again raises an error with
                    # its index in the whole iterable.
                    encoder = self._sync._target(handle).encoder
                    encoder.columns(chunk_values, chunk_keys, first=len(deliveries) * STREAM_RECORDS)
                    raise

                # The final, empty chunk was added too, which detects a column that is longer than `values`.
                if not chunk_values:
                    break
                await asyncio.sleep(0)

            return await self._wait_for_ranges(deliveries)

    async def _wait_for_ranges(self, deliveries: list[Delivery[OffsetRanges]]) -> OffsetRanges:
        """Wait for all deliveries. Return their offsets by partition, or raise the first error."""
        for delivery in deliveries:
            await self._wait_for_delivery(delivery)

        # `error_of` marks an error as reported. It is called for all deliveries, so that `close` raises none again.
        outcomes = [delivery._pending.error_of(None) for delivery in deliveries]
        errors = [error for error in outcomes if error is not None]
        if errors:
            # The groups may continue past these failed sends, unless the error ends a task that nothing awaits.
            take_errors_once_handled(deliveries)
            raise errors[0]

        ranges = OffsetRanges()
        ranges.schedule_ids = tuple(chain.from_iterable(delivery.schedule_ids for delivery in deliveries))
        for delivery in deliveries:
            for partition, offsets in delivery.result().items():
                earliest_offsets = ranges.get(partition, offsets)
                ranges[partition] = range(earliest_offsets.start, offsets.stop)
        return ranges

    async def _wait_for_delivery(self, delivery: Delivery[Any]) -> None:
        """Wait until a delivery has succeeded or failed. Raises only an unexpected error of the committing thread."""
        loop = asyncio.get_running_loop()
        while not delivery.done():
            waiter: asyncio.Future[None] = loop.create_future()
            self._delivery_waiters[waiter] = delivery
            delivery._pending.when_done(partial(call_in_loop, loop, _wake, waiter))
            try:
                await waiter
            finally:
                self._delivery_waiters.pop(waiter, None)

    # Transactions

    def transaction(self, group: ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """Create a transaction, whose records are committed atomically (KIP-98).

        Entering it first commits the records that this producer has already sent. A producer has at most one open
        transaction; while it is open, `Producer.send` raises `TransactionStateError`.

        Args:
            group: A consumer group member with `enable_auto_commit=False`. The transaction also commits the offsets of
                the records that it has delivered (KIP-447). If the transaction aborts, they are delivered again.

        Returns:
            A transaction for one `async with` block, which commits when the block exits and aborts if the task is
            canceled inside it. See `Transaction` for its errors.

        Raises:
            ConfigError: `group` is not a consumer group.
        """
        self._checked_loop()
        transaction = Transaction(self._context, self._sync.transaction, group)
        self._transactions.add(transaction)
        return transaction

    # Waking tasks after a commit

    def _on_commit(self, error: BaseException | None) -> None:
        """Notify the event loop that a commit has freed memory, or raised `error`. Runs in the committing thread."""
        if self._loop is not None and (self._memory_waiters or error is not None):
            call_in_loop(self._loop, self._wake_waiters, error)

    def _wake_waiters(self, error: BaseException | None) -> None:
        """Wake the tasks that are waiting for memory. Raise an unexpected error in tasks without an outcome."""
        for waiter in self._memory_waiters:
            _wake(waiter)

        if error is not None:
            for batch in list(self._record_waiters):
                self._notify_record_waiters(batch, error)
            for waiter, delivery in self._delivery_waiters.items():
                if not waiter.done() and not delivery.done():
                    waiter.set_exception(error)

    def _notify_record_waiters(self, batch: PendingBatch, unexpected_error: BaseException | None) -> None:
        """Deliver a batch's outcome to its waiting tasks, or `unexpected_error` if the batch has no outcome yet."""
        for token, future in self._record_waiters.pop(batch, ()):
            if future.done():
                continue  # The task was canceled. If its record has failed, `close` reports that.

            # `error_of` also marks the error as reported, so that `close` does not raise it again.
            error = batch.error_of(token) if batch.is_done else unexpected_error
            if error is None:
                future.set_result(batch.outcome_of(token))
            else:
                future.set_exception(error)

    # Ending

    @accepts_numpy
    async def flush(self, timeout: float | None = None) -> None:
        """Commit all records sent so far, and wait for their outcome.

        Failed records are reported by `send` or `close`, not here. Canceling the task does not stop the commit.

        Args:
            timeout: Seconds to wait. `None` waits forever.

        Raises:
            KafkaTimeoutError: Records are still pending after `timeout`. They may be committed later.
        """
        self._checked_loop()
        check_timeout(timeout)

        # The blocking flush applies `timeout` only once it has started. On a connection, earlier sends may occupy the
        # threads for longer than that, so the loop enforces a slightly later timeout of its own.
        loop_timeout = None
        if timeout is not None and self._context.is_remote:
            loop_timeout = timeout + calls.GRACE_SECONDS

        try:
            async with asyncio.timeout(loop_timeout) as scope:
                await self._wait_for_earlier_sends()
                await self._context.threads.call(lambda: self._sync.flush(timeout))
        except TimeoutError:
            interrupts.reraise()
            if scope.expired():
                raise KafkaTimeoutError(
                    "records were not committed in the time allowed, and may still be: allow more time, or check why "
                    "the store is slow"
                ) from None
            raise

    async def close(self) -> None:
        """Abort any open transaction, commit pending records and close the producer. Calling it again does nothing.

        If the task is canceled, the commit continues in its thread, and closing the store finishes closing the
        producer.

        Raises:
            DeliveryError: Records failed, and no task has received the error.
            KafkaTimeoutError: Records are still pending after `delivery_timeout_ms`. They may be committed later.
        """
        if self._sync._closed:
            return
        self._is_closing = True
        if not self._context.backend.is_open:
            # Without a store, this only marks the producer as closed, so it does not block the loop.
            self._sync.close()
            return

        for transaction in list(self._transactions):
            await transaction.close()

        try:
            await self._wait_for_earlier_sends()
            await self._context.threads.call(self._flush_for_close)
        except KafkaTimeoutError:
            self._sync._mark_closed()
            raise

        # This releases the producer's connections, and raises `DeliveryError` for the failures that no task received.
        # Every batch has its outcome. The timeout is 0, so that the loop does not block until the committing thread has
        # removed the last one from its queue.
        self._sync._close(0)

    def _flush_for_close(self) -> None:
        """Commit all batches within `delivery_timeout_ms`. Runs in a thread."""
        self._sync._flush(Deadline(self._sync._delivery_timeout))


def _next_chunk(column: Iterator[Any] | None) -> list[Any] | None:
    """Return the next values, keys, timestamps or headers of `send_many`, or None if that argument was omitted."""
    if column is None:
        return None
    return list(islice(column, STREAM_RECORDS))


def _wake(waiter: "asyncio.Future[None]") -> None:
    if not waiter.done():
        waiter.set_result(None)

"""Producer: what all tasks send in one turn of the loop shares a commit; what they send during a commit shares the
next.

The synchronous producer does the work, with its batches, partitions and retries; only the thread that commits differs.
`send` never commits. At the end of the turn, a thread seals the open batches and commits them, until none is left. With
`linger_ms` it starts that much later, or when a batch is full.
"""

import asyncio
import threading
import weakref
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Any, Final, Self, TypeVar, overload

from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.threads import tell_loop
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.aio.transaction import Transaction
from kafkalite.api import producer as sync
from kafkalite.api.commit_queue import RETRY_SECONDS
from kafkalite.api.delivery import Delivery, PendingBatch
from kafkalite.errors import ClosedError, KafkaTimeoutError, noted_on
from kafkalite.model import Headers, Raw, RecordMetadata
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

STREAM_RECORDS: Final = 1_000
"""Records that `send_many` encodes before other tasks get their turn."""
ROOM_SECONDS: Final = 1.0
"""How often a task that waits for memory checks again, even if nothing woke it."""

_Waiter = tuple[object, "asyncio.Future[RecordMetadata]"]


class _NoRoom(Exception):  # noqa: N818  (a signal, not an error)
    """`buffer_memory` is full."""


class _Turns:
    """Has a thread commit the batches of a synchronous producer, at the end of the loop's turn."""

    def __init__(
        self,
        context: Context,
        settings: Mapping[str, Any],
        tell: Callable[[BaseException | None], None],
    ) -> None:
        """The thread that commits calls `tell` after each commit, with the error that stopped it, or None."""
        self._context = context
        self._tell = tell
        self._linger: float = settings["linger_ms"] / 1000
        pace = sync.Pace(self._commit_later, self.commit_soon, self._check_room)
        self.producer = sync.Producer(context.store._handle, context.store._own_topic, settings, pace)
        self._begin()
        lifecycle.reset_in_child(self._begin)

    def _begin(self) -> None:
        self._guard = threading.Lock()
        self._is_running = self._is_wanted = False
        self._due_in: asyncio.AbstractEventLoop | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    # What the synchronous producer asks for

    def _commit_later(self) -> None:
        """Schedule a commit, because a batch was opened: in the loop, or for a connection in the lookup thread."""
        if self._context.is_remote and self._loop is not None:
            tell_loop(self._loop, self._schedule)
        else:
            self._schedule()

    def _schedule(self) -> None:
        loop = asyncio.get_running_loop()
        if self._due_in is loop:
            return
        self._due_in = loop
        if self._linger:
            loop.call_later(self._linger, self._turn_is_over)
        else:
            loop.call_soon(self._turn_is_over)

    def _check_room(self) -> None:
        if not self.producer._has_room():
            raise _NoRoom

    # Committing

    def begin_anew_in(self, loop: asyncio.AbstractEventLoop) -> None:
        """Send from this loop from now on, and commit what an earlier loop left."""
        self._loop = loop
        if self._due_in is not None and self._due_in is not loop:
            self._due_in = None
            self.commit_soon()

    def _turn_is_over(self) -> None:
        self._due_in = None
        self.commit_soon()

    def commit_soon(self) -> None:
        """Have a thread commit everything sent so far. A thread that is already committing does this as well."""
        with self._guard:
            self._is_wanted = True
            if self._is_running:
                return
            self._is_running = True
        try:
            self._context.threads.start(self._run)
        except ClosedError:  # closing commits the rest
            self._is_running = False

    def _run(self) -> None:
        """Commit until nothing is left. Runs in a thread."""
        while self._goes_on():
            error: BaseException | None = None
            try:
                self.producer._seal_all()
                self.producer._commit(Deadline(None))
            except BaseException as unforeseen:  # noqa: BLE001  (every delivery is told)
                error = unforeseen
                self.producer._linger_from_now(RETRY_SECONDS)
            self._tell(error)

    def _goes_on(self) -> bool:
        with self._guard:
            goes_on = self._is_wanted
            self._is_wanted = False
            self._is_running = goes_on
        return goes_on

    def settle(self) -> None:
        """Commit everything, and raise what `close` is to raise. Runs in a thread."""
        self.producer._flush(Deadline(self.producer._delivery_timeout))


class Producer:
    """Sends records to topics of one store; from `Store.producer`. The tasks of one loop at a time may share it."""

    def __init__(self, context: Context, settings: Mapping[str, Any]) -> None:
        self._context = context
        self._is_closing = False
        self._made: weakref.WeakSet[Transaction] = weakref.WeakSet()
        self._begin()
        self._turns = _Turns(context, settings, self._was_run)
        self._sync = self._turns.producer
        self.settings: Mapping[str, Any] = self._sync.settings
        lifecycle.reset_in_child(self._begin)

    def _begin(self) -> None:
        """Start without waiting tasks: at first, in another loop, and in a forked child."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._waiters: dict[PendingBatch, list[_Waiter]] = {}
        self._for_room: set[asyncio.Future[None]] = set()
        self._for_many: dict[asyncio.Future[None], Delivery[Any]] = {}

    def __repr__(self) -> str:
        return f"<aio.Producer of {self._context.backend.location!r}{', closed' if self._is_closing else ''}>"

    async def __aenter__(self) -> Self:
        self._use()
        if self.settings["transactional_id"] is not None:
            await self._context.threads.call(self._sync._claim)
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "closing the producer"):
            await self.close()

    def _use(self) -> asyncio.AbstractEventLoop:
        if self._is_closing:
            raise ClosedError("the producer is closed: make another with store.producer()")
        self._context.use()
        loop = asyncio.get_running_loop()
        if self._loop is not loop:
            self._begin()  # forgets the tasks of an earlier loop
            self._loop = loop
            self._turns.begin_anew_in(loop)
        return loop

    # Sending

    @overload
    async def send(
        self,
        topic: Topic[K, V],
        value: V,
        *,
        key: K | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
    ) -> RecordMetadata: ...
    @overload
    async def send(
        self,
        topic: str,
        value: Raw,
        *,
        key: bytes | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
        headers: Headers = (),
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
    ) -> RecordMetadata:
        """Send a record, and return its place once it is committed. What tasks send in the same turn shares a commit.

        Cancelling the task while it waits for the commit does not take the record back. Raises `SerializationError`,
        `RecordTooLargeError`, `UnknownPartitionError`, `UnknownTopicError` or `ClosedError` at once;
        `KafkaTimeoutError`, with nothing sent, when `buffer_memory` stays full for `max_block_ms`; or else the error of
        the commit. `timestamp_ms` is in milliseconds since 1970 UTC, by default now.
        """
        loop = self._use()
        handle = handle_of(topic)
        delivery: Delivery[RecordMetadata] = await self._added(
            lambda: self._sync.send(
                handle, value, key=key, partition=partition, timestamp_ms=timestamp_ms, headers=headers
            )
        )
        batch = delivery._pending
        if not isinstance(batch, PendingBatch) or batch.is_done:  # acks=0: there is no outcome to wait for
            return delivery.result()
        known: asyncio.Future[RecordMetadata] = loop.create_future()
        waiters = self._waiters.get(batch)
        if waiters is None:
            waiters = self._waiters[batch] = []
            batch.when_done(lambda: tell_loop(loop, self._tell, batch, None))
        waiters.append((delivery._token, known))
        return await known

    async def _added(self, add: Callable[[], Delivery[T]]) -> Delivery[T]:
        """Call `add` as soon as there is memory for the record, and return its delivery."""
        deadline: Deadline | None = None
        while True:
            try:
                return add() if self._context.may_look() else await self._context.look_up(add)
            except _NoRoom:
                deadline = deadline or Deadline(self.settings["max_block_ms"] / 1000)
            await self._room(deadline)
            self._use()

    async def _room(self, deadline: Deadline) -> None:
        """Wait until less than `buffer_memory` is uncommitted; raises `KafkaTimeoutError` at the deadline."""
        loop = asyncio.get_running_loop()
        while not self._sync._has_room():
            self._turns.commit_soon()
            if deadline.passed():
                raise KafkaTimeoutError(
                    f"more than buffer_memory={self.settings['buffer_memory']} bytes still wait to be committed "
                    f"after max_block_ms={self.settings['max_block_ms']}: raise "
                    "one of them, or check why the store is slow"
                )
            told: asyncio.Future[None] = loop.create_future()
            self._for_room.add(told)
            timer = loop.call_later(min(deadline.left(), ROOM_SECONDS), _wake, told)
            try:
                await told
            finally:
                timer.cancel()
                self._for_room.discard(told)

    @overload
    async def send_many(
        self,
        topic: Topic[K, V],
        values: Iterable[V],
        *,
        keys: Iterable[K | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
    ) -> dict[int, range]: ...
    @overload
    async def send_many(
        self,
        topic: str,
        values: Iterable[Raw],
        *,
        keys: Iterable[bytes | None] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
    ) -> dict[int, range]: ...
    async def send_many(
        self,
        topic: Any,
        values: Iterable[Any],
        *,
        keys: Iterable[Any] | None = None,
        partition: int | None = None,
        timestamps_ms: Iterable[int] | None = None,
        headers: Iterable[Headers] | None = None,
    ) -> dict[int, range]:
        """Send an iterable, the fast path, and return when all records are committed: batch by batch, not atomically.

        Returns, by partition, the offsets from the first record to the last; other producers' records may lie between.
        Other tasks get their turn every thousand records. Raises as `send`. Records taken before an error or a
        cancellation are sent.
        """
        self._use()
        handle = handle_of(topic)
        streams = [None if column is None else iter(column) for column in (values, keys, timestamps_ms, headers)]
        deliveries: list[Delivery[dict[int, range]]] = []
        while True:
            if not self._sync._has_room():
                await self._room(Deadline(self.settings["max_block_ms"] / 1000))
                self._use()
            taken, *others = [None if stream is None else list(islice(stream, STREAM_RECORDS)) for stream in streams]
            add = self._adding_many(handle, taken or [], others, partition)
            deliveries.append(await self._added(add))
            if not taken:
                break
            await asyncio.sleep(0)
        return await self._ranges(deliveries)

    def _adding_many(
        self, handle: Any, values: list[Any], others: list[list[Any] | None], partition: int | None
    ) -> Callable[[], Delivery[dict[int, range]]]:
        keys, stamps, headers = others
        return lambda: self._sync.send_many(
            handle, values, keys=keys, partition=partition, timestamps_ms=stamps, headers=headers
        )

    async def _ranges(self, deliveries: list[Delivery[dict[int, range]]]) -> dict[int, range]:
        """Wait for all deliveries, and return their offsets by partition."""
        for delivery in deliveries:
            await self._done(delivery)
        errors = [error for error in (delivery.exception() for delivery in deliveries) if error is not None]
        if errors:
            raise errors[0]
        ranges: dict[int, range] = {}
        for delivery in deliveries:
            for partition, found in delivery.result().items():
                start = ranges[partition].start if partition in ranges else found.start
                ranges[partition] = range(start, found.stop)
        return ranges

    async def _done(self, delivery: Delivery[Any]) -> None:
        loop = asyncio.get_running_loop()
        while not delivery.done():
            told: asyncio.Future[None] = loop.create_future()
            self._for_many[told] = delivery
            delivery._pending.when_done(partial(tell_loop, loop, _wake, told))
            try:
                await told
            finally:
                self._for_many.pop(told, None)

    # Transactions

    def transaction(self, group: ConsumerGroup[Any, Any] | None = None) -> Transaction:
        """A transaction for one `async with` block: what is sent through it is committed atomically at the block's end.

        With `group` (whose `enable_auto_commit` is False), the transaction also commits the offsets of the records that
        the group handed out. After an exception, a cancelled task, `abort()` or a failed commit, the group hands them
        out again. Records that this producer sent before are committed first. During the transaction `send` raises
        `TransactionStateError`. Leaving the block raises `OffsetConflictError`, `FencedMemberError` or
        `ProducerFencedError`, with nothing written; or `OutcomeUnknownError`.
        """
        self._use()
        transaction = Transaction(self._context, self._sync.transaction, group)
        self._made.add(transaction)
        return transaction

    # Run in the loop, on behalf of the thread that commits

    def _was_run(self, error: BaseException | None) -> None:
        """Tell the loop that a commit has ended. Runs in the thread."""
        if self._loop is not None and (self._for_room or error is not None):
            tell_loop(self._loop, self._after_run, error)

    def _after_run(self, error: BaseException | None) -> None:
        """Have the tasks that wait for memory look again. Raise an unexpected error in tasks without an outcome."""
        for told in self._for_room:
            _wake(told)
        if error is not None:
            for batch in list(self._waiters):
                self._tell(batch, error)
            for told, delivery in self._for_many.items():
                if not told.done() and not delivery.done():
                    told.set_exception(error)

    def _tell(self, batch: PendingBatch, error: BaseException | None) -> None:
        """Give every task that still waits for a batch its outcome. `close` reports failures that no task waits for."""
        for token, known in self._waiters.pop(batch, ()):
            if known.done():
                continue
            failed = batch.error_of(token) if batch.is_done else error
            if failed is None:
                known.set_result(batch.outcome_of(token))
            else:
                known.set_exception(failed)

    # Ending

    async def flush(self, timeout: float | None = None) -> None:
        """Commit everything sent so far; raises `KafkaTimeoutError`. Each `send` raises its own failure."""
        self._use()
        if self._context.is_remote:  # as in `close`
            await self._context.look_up(bool)
        await self._context.threads.call(lambda: self._sync.flush(timeout))

    async def close(self) -> None:
        """Abort an open transaction, commit the rest, and close. Idempotent.

        Raises `DeliveryError` for failures that no task was told. A cancelled close goes on in its thread; closing the
        store completes it.
        """
        if self._sync._closed:
            return
        self._is_closing = True
        if not self._context.backend.is_open:
            self._sync.close()
            return
        for transaction in list(self._made):
            await transaction.close()
        try:
            if self._context.is_remote:  # records that tasks have sent may still be in that thread
                await self._context.look_up(bool)
            await self._context.threads.call(self._turns.settle)
        except KafkaTimeoutError:
            self._sync._refuse_more()
            raise
        self._sync._close(0)  # every batch is settled; do not block the loop until the last one leaves the queue


def _wake(told: "asyncio.Future[None]") -> None:
    if not told.done():
        told.set_result(None)

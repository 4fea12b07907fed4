"""Transaction: commits records and a group's offsets atomically with asyncio.

It wraps the blocking transaction. Beginning and ending take locks, so they run in a thread, ordered by a `CallQueue`.
A commit that has started always runs to completion: `shielded_outcome` defers a cancellation until then.

That costs two threads' turns, and a flush for every few transactions. So a shared transaction begins in the event loop.
Unless it is unusual, the loop also builds its commit, and the store's queue writes that together with those of other
tasks.

A write, such as `send`, takes effect when it is called: at once, or in its turn in the `CallQueue`. A commit first
waits for the writes. If one has failed and the program has not received the error, it aborts instead.
"""

import asyncio
import sys
from collections.abc import Callable, Coroutine, Iterable, Mapping
from concurrent.futures import Future, wait
from functools import cached_property, partial
from inspect import markcoroutinefunction
from types import TracebackType
from typing import Any, Self, TypeVar, Unpack, overload

from kafkalite.aio.call_queue import CallQueue
from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.context import Context
from kafkalite.aio.forwarding import in_call_queue
from kafkalite.aio.serializing import raw_handle, serialize_record, serialize_records
from kafkalite.aio.task_sends import OptionalWait, SendFailure, let_errors_propagate
from kafkalite.aio.topic import Topic, handle_of
from kafkalite.aio.twins import twin_of, with_blocking_parameters
from kafkalite.api import transaction as sync
from kafkalite.api.options import TxSendManyOptions, TxSendOptions
from kafkalite.api.topic import Topic as BlockingTopic
from kafkalite.api.writing.delivery import Delivery
from kafkalite.backend.protocols import Commit
from kafkalite.errors import (
    ConfigError,
    KafkaliteError,
    KafkaTimeoutError,
    OffsetConflictError,
    TransactionStateError,
    noted_on,
)
from kafkalite.model import GroupMetadata, OffsetRanges, Raw, Record, RecordMetadata, TopicPartition
from kafkalite.runtime import interrupts
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system.loop.batching import BatchQueue
from kafkalite.system.loop.threads import in_this_context, outcome, shielded_outcome, wait_despite_cancellation

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


@accepts_numpy
@twin_of(sync.Transaction)
class Transaction(metaclass=AnswersHabits):
    """Records and consumer offsets that are committed atomically.

    Create one with `Producer.transaction` or `Store.transaction`, and use it for a single `async with` block. Records
    are buffered in memory. Exiting the block commits them; an exception or cancellation aborts the transaction and
    propagates. A cancellation during the commit is raised once the outcome is known, and the deliveries report that
    outcome.

    A transaction takes no lock, so others can write while it is open. Instead, the commit checks what the block has
    read, and fails if that has changed. An iterator counts where it is consumed, not where it was created.

    - A read by key makes that key a precondition: `get`, and a topic's `tail`, `read` and `batches` with `key=` and the
      default `until`. It requires `key_index=True`, and sees the transaction's own records.
    - A scan requires that its partitions gain no records and lose none to a deletion, unless the transaction only
      scans: `read`, `batches`, `items`, `tail` and `to_arrow`. It is refused once the transaction has sent to that
      topic, and on Apache Kafka. A scan up to explicit offsets is always allowed, and adds no precondition.
    - SQL, `Topic.scheduled` and reads with `until=None` cannot be checked, and are refused.

    If the block raises an exception of your own while a key that it has read has changed, `OffsetConflictError` is
    raised from that exception, because the block may have seen a state that never existed.

    Inside the block, other ways to write to the same store raise `TransactionStateError`. Inside
    `Store.autocommit`, nothing is refused or checked.

    The sends, `cancel` and `apply` take effect in the order of their calls, even without `await`. If one fails and the
    program does not receive the error, the commit aborts the transaction and raises it.

    A topic handle may come from any connection to the same file, or to the same cluster. That includes a blocking
    `kafkalite.Topic`, which a module can open at its top level.

    Its arguments and errors are as in `kafkalite.Transaction`.
    """

    def __init__(
        self,
        context: Context,
        make: Callable[[Any], sync.Transaction],
        group: ConsumerGroup[Any, Any] | None,
        shared_commits: "BatchQueue[Commit, None] | None" = None,
    ) -> None:
        """`make` creates the blocking transaction, given the blocking group or None."""
        if not isinstance(group, ConsumerGroup | None):
            raise ConfigError(f"group={group!r} is not valid: pass a group of this store, from store.consumer_group()")

        self._context = context
        if group is None:
            self._sync = make(None)
            self._shared_commits = shared_commits
        else:
            # The transaction uses the group's member, which allows one call at a time, so they share a queue.
            self._sync = make(group._sync)
            self._shared_commits = None
            self._call_queue = group._call_queue

        self._is_open = False
        """Whether tasks may use the transaction. It is also False while a thread begins or ends it."""
        self._last_queued_write: Future[Any] | None = None
        self._failures: list[SendFailure] = []

    @cached_property
    def _call_queue(self) -> CallQueue:
        """This is created on first use, because most shared transactions never need a thread of their own."""
        return CallQueue(self._context, "transaction")

    def _is_idle(self) -> bool:
        """Return whether no thread is using the blocking transaction."""
        return "_call_queue" not in vars(self) or self._call_queue.is_idle

    def __repr__(self) -> str:
        return f"<aio.Transaction that {self._sync._phase.value}>"

    async def __aenter__(self) -> Self:
        self._context.check_open()
        self._sync._refuse_nesting()
        if self._shared_commits is not None and self._is_idle():
            sync.begin_without_block(self._sync)
        else:
            await self._begin_in_thread()

        self._mark_open()
        self._sync._enter_scope(sys._getframe(1))
        return self

    async def _begin_in_thread(self) -> None:
        try:
            await self._call_queue.call(partial(sync.begin_without_block, self._sync))
        except asyncio.CancelledError:
            # The cancellation does not stop the thread from beginning, and `__aexit__` will not be called.
            await shielded_outcome(self._call_queue.begin(self._sync.close))
            raise

    def _mark_open(self) -> None:
        """Let tasks use the blocking transaction, which has begun."""
        self._is_open = True
        self._sync._scope.async_transaction = self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_open = False
        has_moved = self._sync._scope.has_moved()
        # The tasks that outlive the block may run during its commit, and are free by then.
        self._sync._scope.end()
        if isinstance(error, GeneratorExit):
            # The coroutine is being closed, so it may not await anything. The abort continues without it.
            self._call_queue.begin_if_open(partial(self._sync._abort_block, error))
        elif error is not None:
            if conflict := await self._abort_block(error):
                raise conflict from error
        elif has_moved:
            await shielded_outcome(self._call_queue.begin(partial(self._sync._end_block, None, has_moved=True)))
        else:
            await self._abort_unless_written()
            await self._commit(partial(self._sync._end_block, None), may_try_again=False)

    async def _abort_block(self, error: BaseException) -> OffsetConflictError | None:
        with noted_on(error, "aborting the transaction"):
            return await shielded_outcome(self._call_queue.begin(partial(self._sync._abort_block, error)))

    def _block_until_written(self) -> None:
        """Wait for the writes so far, which a lookup through a blocking topic must see."""
        queued_write = self._last_queued_write
        if queued_write is None or self._call_queue.is_runner():
            return

        if wait([queued_write], self._sync._max_block).not_done:
            raise KafkaTimeoutError(
                "the lookup has to see an earlier write of its transaction, which has not finished within "
                "max_block_ms: await that write first"
            )

    async def _finish_writes(self) -> BaseException | None:
        """Wait for the writes so far. Return the first error that the program has not received, if there is one."""
        queued_write = self._last_queued_write
        if queued_write is not None and not queued_write.done():
            await outcome(queued_write)
        if not self._failures:
            return None

        await let_errors_propagate()
        for failure in self._failures:
            if not failure.is_received():
                failure.error.add_note("Nothing awaited this failed write, so its transaction was not committed.")
                return failure.error
        return None

    async def _abort_unless_written(self) -> None:
        """Abort and raise if a commit would lack a write that the program relies on."""
        if self._sync._phase is not sync.TransactionPhase.OPEN:
            return
        try:
            error = await self._finish_writes()
        except asyncio.CancelledError as cancellation:
            error = cancellation
        if error is None:
            return

        await self._abort_block(error)
        raise error

    async def _commit(self, commit_alone: Callable[[], None], *, may_try_again: bool) -> None:
        """Commit with other tasks' transactions if that is possible, and otherwise call `commit_alone` in a thread."""
        commit = None
        if self._shared_commits is not None and self._is_idle() and not self._context.is_closed:
            commit = self._sync._begin_shared_commit()
        if commit is None or self._shared_commits is None:
            await shielded_outcome(self._call_queue.begin(commit_alone))
            return

        stored = self._shared_commits.submit(commit, self._sync._batches.bytes)
        cancellation = await wait_despite_cancellation(stored)
        try:
            if not self._sync._end_shared_commit(commit, stored.exception(), may_try_again=may_try_again):
                await shielded_outcome(self._call_queue.begin(commit_alone))
        except Exception as failure:
            if cancellation is None:
                raise
            raise cancellation from failure
        if cancellation is not None:
            raise cancellation

    # Reading

    @overload
    def get(
        self, topic: Topic[K, V] | BlockingTopic[K, V], key: K | None, *, partition: int | None = None
    ) -> Coroutine[Any, Any, Record[K, V] | None]: ...
    @overload
    def get(
        self, topic: str, key: bytes | None, *, partition: int | None = None
    ) -> Coroutine[Any, Any, Record[bytes, Raw] | None]: ...
    @markcoroutinefunction
    def get(
        self, topic: Any, key: Any, *, partition: int | None = None
    ) -> Coroutine[Any, Any, Record[Any, Any] | None]:
        """Look up the latest record of a key, and make it a precondition of the commit. Requires `key_index=True`.

        The rest is as in `kafkalite.Transaction.get`.

        If the task is canceled, the key may still become a precondition.
        """
        # The lookup starts now, or a `send` that is called later, as in `gather`, would overtake it.
        try:
            handle = _blocking_handle(topic)
            self._check_open()
            get = partial(self._sync.get, handle, key, partition=partition)

            # A key that was read before is in memory, so the loop can return it, unless a thread has the transaction.
            if self._call_queue.is_idle and self._sync._has_read(handle, key, partition):
                return _result_of(get())
            return outcome(self._call_queue.begin(get))
        except Exception as error:  # noqa: BLE001  (raised where the lookup is awaited)
            interrupts.reraise()
            return _result_of(SendFailure(error))

    # Sending

    @overload
    def send(
        self,
        topic: Topic[K, V] | BlockingTopic[K, V],
        value: V,
        *,
        key: K | None = None,
        **options: Unpack[TxSendOptions],
    ) -> Coroutine[Any, Any, Delivery[RecordMetadata]]: ...
    @overload
    def send(
        self, topic: str, value: Raw, *, key: bytes | None = None, **options: Unpack[TxSendOptions]
    ) -> Coroutine[Any, Any, Delivery[RecordMetadata]]: ...
    @markcoroutinefunction
    @with_blocking_parameters
    def send(self, topic: Any, value: Any, **options: Any) -> Coroutine[Any, Any, Delivery[RecordMetadata]]:
        """Add a record to the transaction. If awaiting this raises, the transaction remains open without the record.

        The rest is as in `kafkalite.Transaction.send`.

        The call itself adds the record. Canceling does not withdraw it, but a cancellation that leaves the block aborts
        the transaction.
        """
        return self._add(self._sync.send, topic, serialize_record, value=value, **options)

    @overload
    def send_many(
        self,
        topic: Topic[K, V] | BlockingTopic[K, V],
        values: Iterable[V],
        *,
        key: K | None = None,
        keys: Iterable[K | None] | None = None,
        **options: Unpack[TxSendManyOptions],
    ) -> Coroutine[Any, Any, Delivery[OffsetRanges]]: ...
    @overload
    def send_many(
        self,
        topic: str,
        values: Iterable[Raw],
        *,
        key: bytes | None = None,
        keys: Iterable[bytes | None] | None = None,
        **options: Unpack[TxSendManyOptions],
    ) -> Coroutine[Any, Any, Delivery[OffsetRanges]]: ...
    @markcoroutinefunction
    @with_blocking_parameters
    def send_many(self, topic: Any, values: Any, **options: Any) -> Coroutine[Any, Any, Delivery[OffsetRanges]]:
        """Add many records to the transaction efficiently. If this raises an error, none of them is added.

        The rest is as in `kafkalite.Transaction.send_many`.

        The call itself adds the records. Canceling does not withdraw them, but a cancellation that leaves the block
        aborts the transaction.
        """
        serialize = partial(serialize_records, check=self._sync._batches.check_room)
        return self._add(self._sync.send_many, topic, serialize, values=values, **options)

    @markcoroutinefunction
    def send_table(
        self,
        topic: Topic[Any, Any] | BlockingTopic[Any, Any] | str,
        table: Any,
        *,
        key: str | None = None,
        timestamp: str | None = None,
    ) -> Coroutine[Any, Any, int]:
        """Add one record for each row of a table, converted as in `Topic.append_table`. A failed call adds none.

        The rest is as in `kafkalite.Transaction.send_table`.

        A thread converts the table, so do not change it before you have awaited the call.
        """
        return self._queue_write(
            lambda: self._sync.send_table(_blocking_handle(topic), table, key=key, timestamp=timestamp)
        )

    @markcoroutinefunction
    def cancel(
        self, topic: Topic[Any, Any] | BlockingTopic[Any, Any] | str, schedule_id: str, *, missing_ok: bool = False
    ) -> Coroutine[Any, Any, None]:
        """Cancel a scheduled record when the transaction commits. With `send`, this moves a timer atomically.

        The rest is as in `kafkalite.Transaction.cancel`.

        Returns:
            A coroutine that waits until the transaction has the cancellation, and raises the errors.
        """
        return self._add(self._sync.cancel, topic, None, schedule_id=schedule_id, missing_ok=missing_ok)

    has_outdated_reads = in_call_queue(sync.Transaction.has_outdated_reads)

    @markcoroutinefunction
    def apply(self, function: Callable[[sync.Transaction], T]) -> Coroutine[Any, Any, T]:
        """Call a function that was written for the blocking API in a thread, as part of this transaction.

        The rest is as in `kafkalite.Transaction.apply`.

        Args:
            function: It gets this transaction as a `kafkalite.Transaction`, and must not commit or abort it.
        """
        return self._queue_write(partial(self._sync.apply, function))

    def _add(
        self,
        method: Callable[..., T],
        topic: Any,
        serialize: Callable[[Any, dict[str, Any]], dict[str, Any]] | None,
        **arguments: Any,
    ) -> Coroutine[Any, Any, T]:
        """Call a method that adds to the blocking transaction's buffer: at once, unless it could block."""
        try:
            handle = _blocking_handle(topic)
            self._check_open()
            # The method may have to look up the topic. A call that is running, such as a `get`, holds the transaction.
            if self._is_idle() and self._context.can_read_now():
                return OptionalWait(_result_of, method(handle, **arguments))

            if serialize is not None:
                arguments = serialize(handle, arguments)
                handle = raw_handle(handle)
        except Exception as error:  # noqa: BLE001  (raised where the write is awaited)
            interrupts.reraise()
            return self._refuse(error)
        return self._queue_write(partial(method, handle, **arguments))

    def _queue_write(self, write: Callable[[], T]) -> Coroutine[Any, Any, T]:
        """Begin a write in a thread, after the earlier calls."""
        try:
            self._check_open()
            queued_write = self._call_queue.begin(in_this_context(partial(self._try_write, write)))
        except KafkaliteError as error:
            return self._refuse(error)
        self._last_queued_write = queued_write
        return OptionalWait(_queued_result_of, queued_write)

    def _try_write(self, write: Callable[[], T]) -> T | SendFailure:
        try:
            return write()
        except BaseException as error:  # noqa: BLE001  (raised where the write is awaited)
            return self._new_failure(error)

    def _new_failure(self, error: BaseException) -> SendFailure:
        failure = SendFailure(error)
        self._failures.append(failure)
        return failure

    def _refuse(self, error: Exception) -> Coroutine[Any, Any, Any]:
        if self._is_open and self._sync._phase is sync.TransactionPhase.OPEN:
            return OptionalWait(_result_of, self._new_failure(error))
        # No commit will report this, but Python warns if a native coroutine is never awaited.
        return _result_of(SendFailure(error))

    def _check_open(self) -> None:
        """Raise `TransactionStateError` unless the transaction is open.

        This does not take the blocking transaction's lock, because a thread holds it for the whole of a commit.
        """
        self._context.check_open()
        if not self._is_open:
            # The blocking transaction has a more precise error, unless it considers itself open.
            self._sync._batches.refuse_forked()
            self._sync._check_open()
            raise TransactionStateError("another task is beginning or ending this transaction: begin one for each task")

    def _checked_sync(self) -> sync.Transaction:
        """Return the blocking transaction, which must be open. `in_call_queue` calls this."""
        self._check_open()
        return self._sync

    @markcoroutinefunction
    def send_offsets(
        self,
        offsets: Mapping[TopicPartition, int],
        group: GroupMetadata,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> Coroutine[Any, Any, None]:
        """Add a consumer's offsets to the transaction (`sendOffsetsToTransaction`, KIP-447).

        The rest is as in `kafkalite.Transaction.send_offsets`.

        Canceling the task does not stop the operation.

        Returns:
            A coroutine that waits until the transaction has the offsets, and raises the errors.
        """
        if isinstance(offsets, Mapping):
            # The program may advance its offsets before the thread reads them.
            offsets = dict(offsets)
        return self._queue_write(partial(self._sync.send_offsets, offsets, group, metadata=metadata))

    def require_free_space(self, fraction: float) -> None:
        """Make it a precondition of the commit that a part of the store remains free. This call does no I/O.

        The rest is as in `kafkalite.Transaction.require_free_space`.
        """
        self._check_open()
        self._sync.require_free_space(fraction)

    # Ending

    async def commit(self, timeout: float | None = None) -> None:
        """Commit the transaction before its block exits.

        The rest is as in `kafkalite.Transaction.commit`.

        If the task is canceled, the commit runs to completion before the cancellation is raised.
        """
        self._check_open()
        self._is_open = False
        commit_alone = partial(self._sync.commit, timeout)
        try:
            await self._abort_unless_written()
            if timeout is None:
                await self._commit(commit_alone, may_try_again=True)
            else:
                await shielded_outcome(self._call_queue.begin(commit_alone))
        finally:
            # The transaction is still open if the store was busy or full.
            self._is_open = self._sync._phase is sync.TransactionPhase.OPEN

    async def abort(self) -> None:
        """Abort the transaction before its block exits, and rewind its group to the committed offsets.

        The rest is as in `kafkalite.Transaction.abort`.

        If the task is canceled, the abort runs to completion before the cancellation is raised.
        """
        self._check_open()
        self._is_open = False
        await shielded_outcome(self._call_queue.begin(self._sync.abort))

    async def close(self) -> None:
        """Abort the transaction if it is open. Closing its producer or store calls this.

        Canceling the task does not stop the operation.
        """
        self._is_open = False
        if self._call_queue.is_closed:
            return  # The store is being closed, which also aborts the transaction.
        await self._call_queue.call(self._sync.close)


async def _result_of(result: Any) -> Any:
    """Return the result of a call, or raise its error."""
    if isinstance(result, SendFailure):
        result.raise_in_task()
    return result


async def _queued_result_of(queued_write: Future[Any]) -> Any:
    return await _result_of(await outcome(queued_write))


def _blocking_handle(topic: Any) -> Any:
    """Return what the blocking transaction takes for a topic of either API, or for a name."""
    return topic if isinstance(topic, BlockingTopic) else handle_of(topic)

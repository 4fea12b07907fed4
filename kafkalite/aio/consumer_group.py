"""ConsumerGroup: a consumer group member for asyncio.

It wraps the blocking member and follows the same rule: requesting more records confirms the previous ones, whose
offsets may then be committed. Calls that take a lock (joining, committing, rebalancing, fetching) run in a thread,
ordered by the member's `CallQueue`. The event loop delivers the records of each run. Cancellation confirms nothing and
skips no record.

The blocking member's `sends` keeps it from committing past a failed send of this process, until the program has
received the error and continued. A canceled task or an exception may be a shutdown that this very error has caused,
which does not count as continuing. So this module reports both to `sends`.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Literal, Self, TypeVar

from kafkalite.aio.context import RECORDS_PER_YIELD, Context
from kafkalite.aio.forwarding import in_call_queue
from kafkalite.aio.member_queue import MemberQueue
from kafkalite.aio.twins import twin_of
from kafkalite.api import consumer_group as sync
from kafkalite.api import rules
from kafkalite.api.batches import RecordBatch
from kafkalite.api.groups.batch_timer import BatchTimer
from kafkalite.api.groups.fetcher import Ends
from kafkalite.api.groups.loops import PolledRecords
from kafkalite.api.groups.session import Call
from kafkalite.backend.protocols import Subscription
from kafkalite.errors import noted_on
from kafkalite.model import Record, TopicPartition
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system.clock import Deadline, check_timeout
from kafkalite.system.loop.threads import CALLBACKS, COMMITS, in_this_context
from kafkalite.system.loop.waiting import nothing_yet

T = TypeVar("T")

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], Awaitable[object] | object]
"""A function or a coroutine function. The loop calls it, and the rebalance continues when it has returned."""

_GetEnds = Callable[[], Ends]
"""Returns the offsets at which an iteration stops. Called in a thread."""


@accepts_numpy
@twin_of(sync.ConsumerGroup)
class ConsumerGroup[K, V](metaclass=AnswersHabits, built_from=Context):
    """A member of a consumer group, created by `Store.consumer_group`.

    Use it in an `async with` block, and read from one task at a time. Iterating over it with `async for` yields records
    until `stop()` is called.

    Delivery is at least once. Requesting more records confirms the previous ones, and confirmed offsets are committed
    automatically (`enable_auto_commit`). After a `break` or an exception, the in-flight record is delivered again.
    With auto-commit, leaving the block normally also confirms the records of a list or batch that a loop has passed,
    and requesting records inside a transaction of the same store raises `TransactionStateError`.

    No offset is committed before the earlier sends of this process's producers are stored, as in Kafka Streams. If such
    a send fails, and the program does not take the error from it, reading, committing and closing raise
    `DeliveryError`. The next member then gets those records again.

    Methods that need a membership raise `ClosedError` outside the block, `ConcurrentUseError` on concurrent use, and
    `ForkedError` in a forked child. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`.

    Canceling a task does not stop a call that it has started, unless the method says otherwise.

    Its arguments and errors are as in `kafkalite.ConsumerGroup`.
    """

    def __init__(
        self,
        context: Context,
        group_id: str,
        subscription: Subscription,
        settings: Mapping[str, Any],
        callbacks: tuple[Callback | None, Callback | None, Callback | None],
    ) -> None:
        self._context = context
        self._loop: asyncio.AbstractEventLoop | None = None

        # Anything but a function is passed on unchanged, for the blocking member to validate.
        on_assigned, on_revoked, on_lost = (
            self._wrap_callback(callback) if callable(callback) else callback for callback in callbacks
        )
        # With `nothing_yet`, the member raises instead of sleeping in its thread, and `MemberQueue.take` waits.
        self._sync: sync.ConsumerGroup[K, V] = sync.ConsumerGroup(
            context.store, group_id, subscription, settings, (on_assigned, on_revoked, on_lost), wait=nothing_yet
        )

        # A call that waits for a callback must not occupy a thread for commits, which that callback may need.
        pool = CALLBACKS if any(callbacks) else COMMITS
        self._call_queue = MemberQueue(context, group_id, f"member of group {group_id!r}", pool)
        self._sync._session.sends.is_call_canceled = self._call_queue.has_canceled_call
        self._closer = self._call_queue.closer

        self.group_id = group_id
        self.settings: Mapping[str, Any] = self._sync.settings

    def __repr__(self) -> str:
        state = "" if self._sync._session.member else ", not entered"
        return f"<aio.ConsumerGroup {self.group_id!r}{state}>"

    # Entering and leaving

    async def __aenter__(self) -> Self:
        await self.join()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._sync._begin_exit(error)
        with noted_on(error, f"leaving group {self.group_id!r}"):
            await self.close()

    async def join(self) -> None:
        """Join the group, as entering the block does. Does nothing if already joined.

        The rest is as in `kafkalite.ConsumerGroup.join`.

        If the task is canceled, the member leaves the group again.
        """
        self._loop = asyncio.get_running_loop()
        await self._call_queue.join(self._sync.join, self._sync._close)

    async def close(self) -> None:
        """Leave the group and release its partitions. Calling it again does nothing.

        With auto-commit, confirmed offsets are committed first. Canceling the task does not stop the operation. If a
        rebalance callback awaits this, the call that ran the callback raises `ClosedError`.

        A loop over the group in another task ends, and a `poll` that waits there returns an empty list. The record
        that such a loop is processing will be delivered again; to let it finish, call `stop` instead.
        """
        await self._call_queue.leave(self._sync._close, self.stop)

    def stop(self) -> None:
        """Stop the iteration as if there were no more records. Safe to call from any task, thread or signal handler."""
        self._sync.stop()

    # Records

    def __aiter__(self) -> AsyncIterator[Record[K, V]]:
        """Iterate over the records, waiting for new ones until `stop` is called. Same as `records()`."""
        return self.records()

    def records(
        self, *, until: Literal["end"] | None = None, max_records: int | None = None, timeout: float | None = None
    ) -> AsyncIterator[Record[K, V]]:
        """Read records from this member's partitions. Requesting the next record confirms the previous one.

        The rest is as in `kafkalite.ConsumerGroup.records`.

        Canceling a task that is waiting on the iterator does not skip any record.

        Returns:
            An asynchronous iterator of records, ordered within each partition.
        """
        self._context.check_open()
        sync._check_reading(until, max_records, timeout)
        return _Records(self, self._look_up_ends(until, timeout), max_records, timeout)

    def batches(
        self,
        *,
        until: Literal["end"] | None = None,
        timeout: float | None = None,
        max_records: int | None = None,
        max_wait: float = 0.0,
    ) -> AsyncIterator[RecordBatch[K, V]]:
        """Read batches from this member's partitions. Requesting the next batch confirms the previous one.

        The rest is as in `kafkalite.ConsumerGroup.batches`.

        Canceling a task that is waiting on the iterator does not skip any record.

        Returns:
            An asynchronous iterator of batches. Each has consecutive records of one partition.
        """
        self._context.check_open()
        sync._check_reading(until, None, timeout)
        timer = self._sync._batch_timer(max_records, max_wait)
        return _GroupBatches(self, self._look_up_ends(until, timeout), timeout, timer)

    def _look_up_ends(self, until: Literal["end"] | None, timeout: float | None) -> _GetEnds:
        """Start to look up where an iteration stops, because "end" refers to the time at which it is created.

        If the lookup may block, it is queued, and the returned function waits for its result.
        """
        self._closer.check_open()

        def look_up() -> Ends:
            rules.apply(sync.ConsumerGroup.records, self._sync, until=until, timeout=timeout)
            return self._sync._fetcher.ends(until, timeout)

        return self._context.run_or_begin(look_up, self._call_queue.begin)

    async def poll(self, timeout: float | None = 1.0, *, max_records: int | None = None) -> list[Record[K, V]]:
        """Fetch the next records, and confirm those returned by the previous call.

        The rest is as in `kafkalite.ConsumerGroup.poll`.

        If the task is canceled, no record is skipped: the next call returns any that were fetched.
        """
        check_timeout(timeout)
        self._closer.check_open()

        records = await self._take(lambda seconds_left: self._sync.poll(seconds_left, max_records=max_records), timeout)
        return PolledRecords() if records is None else records

    async def _take(self, take: Callable[[float | None], T], timeout: float | None) -> T | None:
        """Return the records that `take(seconds_left)` gets in a thread, or None if another task closes the group."""
        self._sync._fetcher.check_delivery()
        return await self._call_queue.take(take, timeout, self._put_back)

    def _put_back(self) -> None:
        """Put back records that no task received, so that they are delivered next. Runs in a thread."""
        # `Call` holds the member's lock. Without `confirms`, the position is set before the in-flight records.
        with Call(self._sync._session):
            self._sync._positions.store_position(confirms=False)

    # Callbacks

    def _wrap_callback(self, callback: Callback) -> sync.Callback:
        """Wrap a callback for the blocking member, whose thread has the loop call it, and waits until it returns."""

        async def run_in_loop(partitions: list[TopicPartition]) -> None:
            result = callback(self, partitions)
            if inspect.isawaitable(result):
                await result

        def blocking_callback(_group: object, partitions: list[TopicPartition]) -> None:
            loop = self._loop
            if loop is not None and not loop.is_closed():
                self._call_queue.run_callback(partial(run_in_loop, partitions), loop)

        return blocking_callback

    # Offsets

    async def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None = None,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Store this process's earlier sends, then commit offsets and wait for the result (Kafka's `commitSync`).

        The rest is as in `kafkalite.ConsumerGroup.commit`.
        """
        group = self._checked_sync()
        # If this task is canceled, it leaves its loop over the batch, maybe before the thread begins the commit.
        limits = group._positions.commit_limits(offsets)
        await self._call_queue.call(in_this_context(partial(group._guarded_commit, offsets, metadata, limits)))

    committed = in_call_queue(sync.ConsumerGroup.committed)
    position = in_call_queue(sync.ConsumerGroup.position)

    @property
    def member_id(self) -> str:
        """This member's id in the group, or an empty string if it has not joined."""
        return self._sync.member_id

    @property
    def assignment(self) -> list[TopicPartition]:
        """The partitions currently assigned to this member, sorted."""
        return self._sync.assignment

    seek = in_call_queue(sync.ConsumerGroup.seek)

    async def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Suspend delivery from partitions until `resume` is called. They remain assigned to this member.

        The rest is as in `kafkalite.ConsumerGroup.pause`.

        Canceling the task does not stop the operation.
        """
        await self._call_queue.call(partial(self._checked_sync().pause, list(partitions)))

    async def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """Resume delivery from paused partitions.

        The rest is as in `kafkalite.ConsumerGroup.resume`.

        Canceling the task does not stop the operation.
        """
        await self._call_queue.call(partial(self._checked_sync().resume, list(partitions)))

    lag = in_call_queue(sync.ConsumerGroup.lag)
    members = in_call_queue(sync.ConsumerGroup.members)

    def _checked_sync(self) -> sync.ConsumerGroup[K, V]:
        """Return the blocking member, or raise `ClosedError` if the store is closed."""
        # Callbacks are exempt, because a store that is closing waits for `on_revoked`, which may commit.
        if not self._call_queue.is_in_callback:
            self._context.check_open()
        return self._sync


class _Records[K, V](AsyncIterator[Record[K, V]]):
    """A member's records. The iterator remains usable after an error.

    The iterator passes itself to the blocking member as the requester, so that it does not confirm a record that
    another iterator has delivered.
    """

    def __init__(
        self, group: ConsumerGroup[K, V], get_ends: _GetEnds, max_records: int | None, timeout: float | None
    ) -> None:
        self._group = group
        self._get_ends = get_ends
        self._max_records = max_records
        self._timeout = timeout
        self._run: Iterator[Record[Any, Any]] = iter(())
        self._delivered_count = 0

    async def __anext__(self) -> Record[K, V]:
        if self._delivered_count == self._max_records:
            # This request takes no record, but it still confirms the previous one.
            self._group._sync._fetcher.check_delivery()
            with self._group._closer:
                confirm = partial(self._group._checked_sync()._confirm, self)
                await self._group._call_queue.call(confirm)
            raise StopAsyncIteration

        # Yield to other tasks before taking the record, so that a cancellation cannot lose it.
        if self._delivered_count % RECORDS_PER_YIELD == RECORDS_PER_YIELD - 1:
            await asyncio.sleep(0)

        while True:
            for record in self._run:  # This takes one record, without the cost of calling `next`.
                self._delivered_count += 1
                return record

            run = await self._group._take(self._next_run, self._timeout)
            if run is None:
                raise StopAsyncIteration
            self._run = run

    def _next_run(self, seconds_left: float | None) -> Iterator[Record[Any, Any]] | None:
        """Return the records of the next run, or None at the end. Runs in a thread."""
        return self._group._sync._next_run(self, self._get_ends(), seconds_left, self._max_records)


class _GroupBatches[K, V](AsyncIterator[RecordBatch[K, V]]):
    """A member's batches. `timer` applies the `max_records` and `max_wait` of `ConsumerGroup.batches`."""

    def __init__(
        self, group: ConsumerGroup[K, V], get_ends: _GetEnds, timeout: float | None, timer: BatchTimer | None
    ) -> None:
        self._timer = timer
        self._group = group
        self._get_ends = get_ends
        self._timeout = timeout

    async def __anext__(self) -> RecordBatch[K, V]:
        batch = await self._group._take(self._next_batch, self._timeout)
        if batch is None:
            raise StopAsyncIteration
        return batch

    def _next_batch(self, seconds_left: float | None) -> RecordBatch[K, V] | None:
        """Return the next batch, or None at the end. Runs in a thread."""
        return self._group._sync._next_batch(self, self._get_ends(), Deadline(seconds_left), self._timer)

"""ShareGroup for asyncio: a member of a job queue (KIP-932).

The blocking member does the work, and acquires the records. The event loop delivers these records and queues their
acknowledgements. Acquiring records, writing acknowledgements and leaving run in a thread, ordered by the member's
`CallQueue`. If `anext` or `poll` is canceled, the records acquired for it return to the group immediately, and do not
count as delivered.

The blocking member's `sends` keeps it from acknowledging records after a failed send of this process, until the program
has received the error and continued. A canceled task or an exception may be a shutdown that this very error has caused,
which does not count as continuing. So this module reports both to `sends`.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from typing import Literal, Self, TypeVar

from kafkalite.aio.context import RECORDS_PER_YIELD, Context
from kafkalite.aio.forwarding import in_call_queue
from kafkalite.aio.member_queue import MemberQueue
from kafkalite.aio.twins import twin_of
from kafkalite.api import rules
from kafkalite.api import share_group as sync
from kafkalite.api.groups.loops import PolledRecords
from kafkalite.backend import calls
from kafkalite.errors import ClosedError, noted_on
from kafkalite.model import Record, ShareRecord
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.runtime.scalars import accepts_numpy
from kafkalite.system.clock import check_timeout
from kafkalite.system.loop.waiting import nothing_yet

T = TypeVar("T")


@accepts_numpy
@twin_of(sync.ShareGroup)
class ShareGroup[K, V](metaclass=AnswersHabits, built_from=Context):
    """A member of a share group: a job queue over topics (KIP-932).

    Create one with `Store.share_group`, and use it in a single `async with` block. Requesting the next record
    accepts the previous one. Exiting the block normally accepts the records that a loop over a `poll` has passed. All
    other in-flight records are delivered again. Each record is delivered at least once, in no particular order.

    A member keeps its records however long they take, unless `acquire_timeout_ms` is set or its process is frozen for
    45 s. Apache Kafka limits that time, and a request for more records raises `InvalidRecordStateError` after it.

    Acknowledgements are not part of a transaction. So inside a transaction of the same store, requesting records,
    `accept`, `reject` and `commit` raise `TransactionStateError`. Put the transaction inside the loop.

    One task at a time may request records. A canceled request takes no record. `accept`, `release` and `reject` only
    queue an acknowledgement, so they are not awaited. Any task or thread may call them, and `stop`.

    No record is acknowledged before the earlier sends of this process's producers are stored. If such a send fails, and
    no task receives its error, reading, committing and closing raise `DeliveryError`. Those records are then delivered
    again.

    Canceling a task does not stop a call that it has started, unless the method says otherwise.

    Its arguments and errors are as in `kafkalite.ShareGroup`.
    """

    def __init__(self, context: Context, group_id: str, make: Callable[[], sync.ShareGroup[K, V]]) -> None:
        """`make` creates the blocking group. It looks up topics, so it runs in a thread."""
        self._context = context
        self._create_sync = make
        self._sync: sync.ShareGroup[K, V] | None = None
        self._call_queue = MemberQueue(context, group_id, f"member of share group {group_id!r}")
        self._closer = self._call_queue.closer
        self.group_id = group_id

    def __repr__(self) -> str:
        if self._sync is None:
            state = ", not entered"
        elif self._sync._closed:
            state = ", closed"
        else:
            state = ""
        return f"<aio.ShareGroup {self.group_id!r} of {self._context.backend.location!r}{state}>"

    @property
    def archived_count(self) -> int:
        """The number of records that this member archived because they were rejected or reached the delivery limit."""
        if self._sync is None:
            return 0
        return self._sync.archived_count

    # Membership

    async def __aenter__(self) -> Self:
        await self._call_queue.join(self._enter, self._leave)
        return self

    def _enter(self) -> None:
        """Join the group. Runs in a thread."""
        if self._sync is None:
            self._sync = self._create_sync()
            # Instead of sleeping in its thread, the member raises `NothingYet`, so that the event loop waits.
            self._sync._acquisitions.sleep = nothing_yet
            self._sync._acquisitions.sends.is_call_canceled = self._call_queue.has_canceled_call
        self._sync.__enter__()

    def _leave(self) -> None:
        """Leave the group, if the blocking member was ever created. Runs in a thread."""
        if self._sync is not None:
            self._sync._close()

    def _withdraw(self) -> None:
        """Return the records of a canceled request to the group, without counting a delivery. Runs in a thread."""
        self._checked_sync()._acquisitions.withdraw()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        try:
            if self._sync is not None:
                self._sync._begin_exit(is_clean=error is None)
        finally:
            with noted_on(error, "leaving the share group"):
                await self.close()

    async def close(self) -> None:
        """Write the acknowledgements, release all other records, and leave the group. Later calls do nothing.

        Canceling the task does not interrupt it.

        A loop over the group in another task ends, and a `poll` that waits there returns an empty list. The record
        that such a loop is processing will be delivered again; to let it finish, call `stop` instead.

        Its arguments and errors are as in `kafkalite.ShareGroup.close`.
        """
        await self._call_queue.leave(self._leave, self.stop)

    def stop(self) -> None:
        """Stop the running iteration or `poll`, or else the next one, as if there were no more records.

        Requesting the next record still accepts the in-flight one. Any task, thread or signal handler may call this.
        """
        if self._sync is not None:
            self._sync.stop()

    def _checked_sync(self) -> sync.ShareGroup[K, V]:
        """Return the blocking member. Raises `ClosedError` if the store is closed, or the block was never entered."""
        self._context.check_open()
        if self._sync is None:
            raise ClosedError(
                f"the share group {self.group_id!r} is used outside its block: enter it with `async with`, or get its "
                f"lag without joining from store.admin.groups({self.group_id!r})"
            )
        return self._sync

    # Requesting records

    def __aiter__(self) -> AsyncIterator[ShareRecord[K, V]]:
        """Iterate over the records, waiting for new ones until `stop` is called. Same as `records()`."""
        return self.records()

    def records(
        self, until: Literal["end"] | None = None, *, max_records: int | None = None, timeout: float | None = None
    ) -> AsyncIterator[ShareRecord[K, V]]:
        """Iterate over the records as they become available. Requesting the next one accepts the previous one.

        The rest is as in `kafkalite.ShareGroup.records`.

        Returns:
            An asynchronous iterator, which remains usable after it raises an error.
        """
        group = self._checked_sync()
        self._closer.check_open()
        sync.check_reading(until, max_records, timeout)

        def begin_iteration() -> sync.IterationState:
            rules.apply(sync.ShareGroup.records, group, until=until, timeout=timeout)
            # Looking up the end offsets may need the network, so `patiently` extends a very short timeout.
            return calls.patiently(timeout, group._begin_iteration, until, max_records)

        return _Records(self, begin_iteration, timeout)

    async def poll(self, timeout: float | None = 1.0, *, max_records: int = 500) -> list[ShareRecord[K, V]]:
        """Accept the records of the previous `poll` that your loop has passed, and return more.

        The rest is as in `kafkalite.ShareGroup.poll`.

        Raises:
            ConcurrentUseError: Another task is requesting records from this member.
            ClosedError: The member is closed, or is used outside its `async with` block.
        """
        group = self._checked_sync()
        self._closer.check_open()
        check_timeout(timeout)

        records = await self._take(lambda seconds_left: group.poll(seconds_left, max_records=max_records), timeout)
        return PolledRecords() if records is None else records

    async def _take(self, take: Callable[[float | None], T], timeout: float | None) -> T | None:
        """Return the records that `take(seconds_left)` gets in a thread, or None if another task closes the group."""
        rules.apply(sync.ShareGroup.poll, self._checked_sync())
        return await self._call_queue.take(take, timeout, self._withdraw)

    # Acknowledging

    def accept(self, record: Record[K, V]) -> None:
        """Mark a record as processed.

        The rest is as in `kafkalite.ShareGroup.accept`.
        """
        self._checked_sync().accept(record)

    def release(self, record: Record[K, V], delay: float | timedelta = 0.0) -> None:
        """Have a record delivered again, to any member. At `max_delivery_count`, it is archived instead.

        The rest is as in `kafkalite.ShareGroup.release`.
        """
        self._checked_sync().release(record, delay)

    def defer(self, record: Record[K, V], delay: float | timedelta) -> None:
        """Have a record delivered again later, without counting this delivery: a rate limit is reached, for example.

        The rest is as in `kafkalite.ShareGroup.defer`.
        """
        self._checked_sync().defer(record, delay)

    def reject(self, record: Record[K, V]) -> None:
        """Archive a record that cannot be processed, and copy it to the dead letter topic if there is one.

        The rest is as in `kafkalite.ShareGroup.reject`.
        """
        self._checked_sync().reject(record)

    commit = in_call_queue(sync.ShareGroup.commit)

    # Inspecting

    lag = in_call_queue(sync.ShareGroup.lag)
    describe = in_call_queue(sync.ShareGroup.describe)


class _Records[K, V](AsyncIterator[ShareRecord[K, V]]):
    """The records of a share group, one at a time. It remains usable after an error."""

    def __init__(
        self, group: ShareGroup[K, V], begin_iteration: Callable[[], sync.IterationState], timeout: float | None
    ) -> None:
        self._group = group
        self._timeout = timeout
        self._records_until_yield = RECORDS_PER_YIELD
        self._iteration: sync.IterationState | None = None

        # The iteration begins now, because "end" refers to this moment. If that would block the loop, it is queued, and
        # the first request waits for the result.
        self._get_iteration = group._context.run_or_begin(begin_iteration, group._call_queue.begin)

    async def __anext__(self) -> ShareRecord[K, V]:
        # Yield to other tasks before taking the record, so that a cancellation cannot lose it.
        self._records_until_yield -= 1
        if not self._records_until_yield:
            self._records_until_yield = RECORDS_PER_YIELD
            await asyncio.sleep(0)

        record = self._next_ready()
        if record is None:
            record = await self._group._take(self._next_in_thread, self._timeout)
        if record is None:
            raise StopAsyncIteration
        return record

    def _next_ready(self) -> ShareRecord[K, V] | None:
        """Return the next record if it is already acquired and no thread is using the member. Runs in the loop."""
        if self._iteration is None or self._iteration.is_over or not self._group._call_queue.is_idle:
            return None

        try:
            # The guard refuses a second task. The blocking call accepts the previous record, even if it returns None.
            with self._group._call_queue.task_guard:
                return self._group._checked_sync()._next_ready(self._iteration)
        except ClosedError:
            return None  # `ShareGroup._take` decides whether a closed member is an error, or ends the iteration.

    def _next_in_thread(self, seconds_left: float | None) -> ShareRecord[K, V] | None:
        """Return the next record, acquiring more if necessary, or None at the end."""
        if self._iteration is None:
            self._iteration = self._get_iteration()
        return self._group._checked_sync()._next(self._iteration, seconds_left)

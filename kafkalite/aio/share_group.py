"""ShareGroup: a task as a member of a share group, which takes single records from a work queue (KIP-932).

The synchronous member does the work. The loop hands out acquired records and notes their acknowledgements. Acquiring
records, writing acknowledgements and leaving are steps, which a thread runs (`steps`). Asking for the next record
accepts the one before. Leaving, an exception or a cancelled task releases the records in hand. A cancelled `anext` or
`poll` takes no record: what a thread acquired for it returns to the group at once, and does not count as delivered.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Generic, Literal, Self, TypeVar

from kafkalite.aio.context import Context
from kafkalite.aio.iteration import RECORDS_A_TURN
from kafkalite.aio.steps import CANCELLED, Steps, nothing_yet
from kafkalite.api import share_group as sync
from kafkalite.errors import ClosedError, noted_on
from kafkalite.model import Record, ShareRecord, TopicPartition
from kafkalite.system.clock import check_timeout

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class ShareGroup(Generic[K, V]):
    """A member of a share group, from `Store.share_group`, for an `async with` block. One task iterates over it.

    `accept`, `release` and `reject` only note the acknowledgement, so they are not awaited. Any task or thread may call
    them, and `stop`.
    """

    def __init__(self, context: Context, group_id: str, make: Callable[[], sync.ShareGroup[K, V]]) -> None:
        """`make` creates the synchronous group. It looks up topics, so it runs in a thread."""
        self._context = context
        self._make = make
        self._sync: sync.ShareGroup[K, V] | None = None
        self._steps = Steps(context, f"member of share group {group_id!r}")
        self.group_id = group_id

    def __repr__(self) -> str:
        path = self._context.backend.location
        return f"<aio.ShareGroup {self.group_id!r} of {path!r}{self._state()}>"

    def _state(self) -> str:
        if self._sync is None:
            return ", not entered"
        return ", closed" if self._sync._closed else ""

    @property
    def archived_count(self) -> int:
        """Records that this member archived: rejected, or delivered too often."""
        return 0 if self._sync is None else self._sync.archived_count

    # Being a member

    async def __aenter__(self) -> Self:
        self._context.use()
        try:
            await self._steps.do(self._enter)
        except CANCELLED:
            self._steps.begin_if_open(self._leave)
            raise
        return self

    def _enter(self) -> None:
        """Become a member. Runs in a thread."""
        if self._sync is None:
            self._sync = self._make()
            self._sync._acquisitions.sleep = nothing_yet
        self._sync.__enter__()

    def _leave(self) -> None:
        if self._sync is not None:
            self._sync.close()

    def _withdraw(self) -> None:
        self._use()._acquisitions.withdraw()

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, "leaving the share group"):
            await self.close()

    async def close(self) -> None:
        """Leave: write the acknowledgements, release all other records. Idempotent. Raises as any commit.

        Cancelling the task does not stop it.
        """
        if not self._steps.are_over:  # closing the store leaves the group
            await self._steps.do(self._leave)

    def stop(self) -> None:
        """End the running iteration, or else the next one, as if there were no more records.

        Asking for the next record still accepts the one in hand. Any task, thread or signal handler may call this.
        """
        if self._sync is not None:
            self._sync.stop()

    def _use(self) -> sync.ShareGroup[K, V]:
        self._context.use()
        if self._sync is None:
            raise ClosedError(
                f"the share group {self.group_id!r} is used outside of its block: enter it with `async with`"
            )
        return self._sync

    # Taking records

    def __aiter__(self) -> AsyncIterator[ShareRecord[K, V]]:
        """Records as they become available, waiting for more; `stop()` ends it. See `records`."""
        return self.records(until=None)

    def records(
        self, until: Literal["end"] | None = "end", *, max_records: int | None = None, timeout: float | None = None
    ) -> AsyncIterator[ShareRecord[K, V]]:
        """Records as they become available, for `async for`; as the synchronous `ShareGroup.records`."""
        group = self._use()
        sync.check_reading(until, max_records, timeout)
        return _Records(self, lambda: group._reading(until, max_records), timeout)

    async def poll(self, max_records: int = 500, timeout: float | None = 1.0) -> list[ShareRecord[K, V]]:
        """Return up to `max_records`; wait up to `timeout` seconds for the first. The next `poll` accepts them.

        Like the synchronous `ShareGroup.poll`.
        """
        group = self._use()
        check_timeout(timeout)
        return await self._take(lambda left: group.poll(max_records, left), timeout)

    async def _take(self, take: Callable[[float | None], T], timeout: float | None) -> T:
        return await self._steps.take(take, timeout, self._withdraw)

    # Acknowledging

    def accept(self, record: Record[K, V]) -> None:
        """Accept a record: it is processed. Raises `InvalidRecordStateError` unless this member holds it and its lock
        is valid.

        The acceptance is written within 100 ms, or by `commit`. If the member is killed before, the record is delivered
        again.
        """
        self._use().accept(record)

    def release(self, record: Record[K, V], delay: float = 0.0) -> None:
        """Release a record: it is delivered again, after `delay` seconds. At the delivery limit it is archived. Raises
        as `accept`.

        A power cut ends the delay.
        """
        self._use().release(record, delay)

    def reject(self, record: Record[K, V]) -> None:
        """Reject a record: it cannot be processed. It goes to the dead letter topic if there is one. Raises as
        `accept`.
        """
        self._use().reject(record)

    async def commit(self) -> None:
        """Write all acknowledgements now; they are as durable on return as the store promises.

        Raises `InvalidRecordStateError` for those that came too late since the last call; the others are written.
        """
        await self._steps.do(self._use().commit)

    # Looking

    async def lag(self) -> dict[TopicPartition, int]:
        """How many records of each partition are not finished: not delivered yet, in hand, or to be delivered again."""
        return await self._steps.do(self._use().lag)

    async def describe(self) -> list[dict[str, object]]:
        """Each partition's state, as plain data: start offset, end offset, and the runs of records between."""
        return await self._steps.do(self._use().describe)


class _Records(AsyncIterator[ShareRecord[K, V]], Generic[K, V]):
    """The records of a share group, one at a time; an error is raised in the place of a record."""

    def __init__(self, group: ShareGroup[K, V], begin: Callable[[], sync.Reading], timeout: float | None) -> None:
        self._group = group
        self._begin = begin
        self._timeout = timeout
        self._reading = begin() if group._steps.is_idle and group._context.may_look() else None
        self._left = RECORDS_A_TURN

    async def __anext__(self) -> ShareRecord[K, V]:
        self._left -= 1
        if not self._left:
            self._left = RECORDS_A_TURN
            await asyncio.sleep(0)
        found = self._next_ready()
        if found is None:
            found = await self._group._take(self._next, self._timeout)
        if found is None:
            raise StopAsyncIteration
        return found

    def _next_ready(self) -> ShareRecord[K, V] | None:
        """The next record that is already acquired, unless a thread is using the member. Runs in the loop."""
        if self._reading is None or self._reading.is_over or not self._group._steps.is_idle:
            return None
        with self._group._steps.one_task():
            return self._group._use()._next_ready(self._reading)

    def _next(self, left: float | None) -> ShareRecord[K, V] | None:
        """The next record; None at the end. Runs in a thread."""
        if self._reading is None:
            self._reading = self._begin()
        if self._reading.is_over:
            return None
        try:
            return self._group._use()._next(self._reading, left)
        except StopIteration:
            return None

"""ConsumerGroup: a task as a member of a group.

The synchronous member does the work. What takes a lock (joining, committing, following the group's changes, taking the
next batch) is a step, which a thread runs (`steps`); the loop hands out the records of a batch. The rules are those of
the synchronous group: asking for more confirms the records handed out before; leaving, an exception or a cancelled task
confirms nothing. A cancelled `anext`, `poll` or `batches` takes no record.
"""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from concurrent.futures import wait
from functools import partial
from typing import Any, Final, Generic, Literal, Self, TypeVar

from kafkalite.aio.context import Context
from kafkalite.aio.iteration import RECORDS_A_TURN
from kafkalite.aio.steps import CANCELLED, Steps, nothing_yet
from kafkalite.aio.threads import CALLBACKS, COMMITS
from kafkalite.api import consumer_group as sync
from kafkalite.api.batches import RecordBatch
from kafkalite.backend import Subscription
from kafkalite.errors import noted_on
from kafkalite.model import Record, TopicPartition
from kafkalite.system.clock import Deadline, check_timeout

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

Callback = Callable[["ConsumerGroup[Any, Any]", list[TopicPartition]], Awaitable[object] | object]
"""A function or a coroutine function. The loop calls it, and the group waits for its end: it must not await the
group.
"""

_Ends = Callable[[], sync.Ends]
"""The ends at which an iteration ends. A thread asks for them."""
LOOK_SECONDS: Final = 1.0
"""How often a thread that waits for a callback checks that the loop is still open."""


class ConsumerGroup(Generic[K, V]):
    """A member of a group, from `Store.consumer_group`, for an `async with` block. One task iterates over it."""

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
        assigned, revoked, lost = (None if one is None else self._caller(one) for one in callbacks)
        self._sync: sync.ConsumerGroup[K, V] = sync.ConsumerGroup(
            context.store, group_id, subscription, settings, (assigned, revoked, lost), wait=nothing_yet
        )
        self._steps = Steps(context, f"member of group {group_id!r}", CALLBACKS if any(callbacks) else COMMITS)
        self.group_id = group_id
        self.settings: Mapping[str, Any] = self._sync.settings

    def __repr__(self) -> str:
        return f"<aio.ConsumerGroup {self.group_id!r}{'' if self._sync._member else ', not entered'}>"

    # Entering and leaving

    async def __aenter__(self) -> Self:
        await self.join()
        return self

    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with noted_on(error, f"leaving group {self.group_id!r}"):
            await self.close()

    async def join(self) -> None:
        """Become a member, as entering the block does. A cancelled join leaves the group again. Raises
        `UnknownTopicError`.
        """
        self._context.use()
        self._loop = asyncio.get_running_loop()
        try:
            await self._steps.do(self._sync.join)
        except CANCELLED:
            self._steps.begin_if_open(self._sync.close)
            raise

    async def close(self) -> None:
        """Leave the group: commit the confirmed offsets, release all partitions. Idempotent.

        Cancelling the task does not stop it.
        """
        if not self._steps.are_over:  # closing the store leaves the group
            await self._steps.do(self._sync.close)

    def stop(self) -> None:
        """End the iteration as if there were no more records. Any task, thread or signal handler may call this."""
        self._sync.stop()

    # Records

    def __aiter__(self) -> AsyncIterator[Record[K, V]]:
        """Records without end; waits for new ones. `stop()` ends the iteration."""
        return self.records(until=None)

    def records(
        self, *, until: Literal["end"] | None = "end", max_records: int | None = None, timeout: float | None = None
    ) -> AsyncIterator[Record[K, V]]:
        """Records of this member's partitions, for `async for`; as the synchronous `ConsumerGroup.records`."""
        self._context.use()
        sync._check_reading(until, max_records, timeout)
        return _Records(self, self._ends(until), max_records, timeout)

    def batches(
        self, *, until: Literal["end"] | None = None, timeout: float | None = None
    ) -> AsyncIterator[RecordBatch[K, V]]:
        """Like `records`, but in batches. Asking for the next batch confirms all of the one before."""
        self._context.use()
        sync._check_reading(until, None, timeout)
        return _GroupBatches(self, self._ends(until), timeout)

    def _ends(self, until: Literal["end"] | None) -> _Ends:
        if self._context.is_remote:
            return self._steps.begin(partial(self._sync._ends, until)).result
        ends = self._sync._ends(until)
        return lambda: ends

    async def poll(self, max_records: int | None = None, timeout: float | None = 1.0) -> list[Record[K, V]]:
        """Return up to `max_records` (`max_poll_records`) of one partition; wait up to `timeout` seconds for the first.

        Confirms the records that the previous call returned.
        """
        check_timeout(timeout)
        return await self._take(lambda left: self._sync.poll(max_records, left), timeout)

    async def _take(self, take: Callable[[float | None], T], timeout: float | None) -> T:
        return await self._steps.take(take, timeout, self._put_back)

    def _put_back(self) -> None:
        """Put back records that no task got: they are the next to be handed out."""
        with sync._Call(self._sync):
            self._sync._settle(confirms=False)

    # Callbacks

    def _caller(self, callback: Callback) -> sync.Callback:
        """Wrap a callback for the synchronous member: its thread has the loop call it, and waits for the end."""

        async def call(partitions: list[TopicPartition]) -> None:
            result = callback(self, partitions)
            if inspect.isawaitable(result):
                await result

        def called(_group: object, partitions: list[TopicPartition]) -> None:
            loop = self._loop
            if loop is None or loop.is_closed():
                return
            done = asyncio.run_coroutine_threadsafe(call(partitions), loop)
            while not done.done() and not loop.is_closed():
                wait([done], LOOK_SECONDS)
            if done.done():
                done.result()

        return called

    # Offsets

    async def commit(
        self,
        offsets: Mapping[TopicPartition, int] | None = None,
        *,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> None:
        """Commit `offsets`, the *next* ones to read; without them, all records handed out, including the one in hand.

        `metadata` is stored with given offsets. Raises `FencedMemberError` and commits nothing unless this member owns
        all these partitions.
        """
        await self._used(lambda: self._sync.commit(offsets, metadata=metadata))

    async def committed(self) -> dict[TopicPartition, int | None]:
        """The group's committed offset of each of this member's partitions; None where there is none."""
        return await self._used(self._sync.committed)

    async def position(self) -> dict[TopicPartition, int]:
        """The offset of the next record in each of this member's partitions. A record in hand is still the next one."""
        return await self._used(self._sync.position)

    @property
    def member_id(self) -> str:
        """The group's name for this member; empty outside the block."""
        return self._sync.member_id

    @property
    def assignment(self) -> list[TopicPartition]:
        """This member's partitions."""
        return self._sync.assignment

    async def seek(self, partition: TopicPartition, offset: int | Literal["earliest", "latest"]) -> None:
        """Continue a partition at another offset, for this member. Raises `OffsetOutOfRangeError`, `ConfigError`."""
        await self._used(lambda: self._sync.seek(partition, offset))

    async def pause(self, partitions: Iterable[TopicPartition]) -> None:
        """Stop handing out records of these partitions until `resume`."""
        wanted = list(partitions)
        await self._used(lambda: self._sync.pause(wanted))

    async def resume(self, partitions: Iterable[TopicPartition]) -> None:
        """Hand out records of these partitions again."""
        wanted = list(partitions)
        await self._used(lambda: self._sync.resume(wanted))

    async def lag(self) -> dict[TopicPartition, int]:
        """How far this member's position is behind the end of each of its partitions, in offsets."""
        return await self._used(self._sync.lag)

    async def members(self) -> dict[str, list[TopicPartition]]:
        """All members of the group, with the partitions of each."""
        return await self._used(self._sync.members)

    async def _used(self, work: Callable[[], T]) -> T:
        self._context.use()
        return await self._steps.do(work)


class _Records(AsyncIterator[Record[K, V]], Generic[K, V]):
    """A member's records. After an error, the next `anext` continues behind the record at fault."""

    def __init__(self, group: ConsumerGroup[K, V], ends: _Ends, most: int | None, timeout: float | None) -> None:
        self._group = group
        self._ends = ends
        self._most = most
        self._timeout = timeout
        self._run: Iterator[Record[Any, Any]] = iter(())
        self._count = 0

    async def __anext__(self) -> Record[K, V]:
        if self._count == self._most:
            await self._group._used(lambda: self._group._sync._confirm(self))
            raise StopAsyncIteration
        if self._count % RECORDS_A_TURN == RECORDS_A_TURN - 1:
            await asyncio.sleep(0)
        while True:
            for record in self._run:
                self._count += 1
                return record
            run = await self._group._take(self._next_run, self._timeout)
            if run is None:
                raise StopAsyncIteration
            self._run = run

    def _next_run(self, left: float | None) -> Iterator[Record[Any, Any]] | None:
        try:
            return self._group._sync._next_run(ends=self._ends(), timeout=left, asker=self)
        except StopIteration:
            return None


class _GroupBatches(AsyncIterator[RecordBatch[K, V]], Generic[K, V]):
    """A member's batches."""

    def __init__(self, group: ConsumerGroup[K, V], ends: _Ends, timeout: float | None) -> None:
        self._group = group
        self._ends = ends
        self._timeout = timeout

    async def __anext__(self) -> RecordBatch[K, V]:
        found = await self._group._take(
            lambda left: self._group._sync._next_batch(
                asker=self, ends=self._ends(), most=None, deadline=Deadline(left)
            ),
            self._timeout,
        )
        if found is None:
            raise StopAsyncIteration
        return found

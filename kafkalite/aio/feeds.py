"""An asynchronous iterator gets its batches from a *feed*, which decides where the blocking reader runs.

On a local store, index lookups take no store lock, so they run in the event loop, as does deserialization. A long read
regularly yields to other tasks, and an iterator that waits for new records sleeps on the loop's `LogWatcher`. On a
connection, the reader runs in a thread.

Where a blocking reader would sleep, these readers raise `NothingYet`. Its `interest` names the partitions' logs to wait
for, and its function `ready` returns whether to read again.

The key followers of a topic share one scan of it (`api.following`). Each sleeps until that scan meets its key, and has
no thread meanwhile, even on a connection.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, TypeVar, cast

from kafkalite.aio.call_queue import CANCELLED, SingleTaskGuard
from kafkalite.aio.context import Context
from kafkalite.api.batches import SplittingReader
from kafkalite.api.following import KeyFollower
from kafkalite.runtime import interrupts
from kafkalite.runtime.noop import always
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import READS, DedicatedThread, call_in_loop, outcome
from kafkalite.system.loop.waiting import NothingYet
from kafkalite.system.wakeup import MAX_SLEEP

T = TypeVar("T")
S = TypeVar("S")
"""The source of a feed: a `Reader`, or the result of an SQL query."""

_END: Final = object()
"""A thread's result at the end of its source. An asyncio future cannot raise `StopIteration`."""
_NOTHING_YET: Final = object()
"""A thread's result after a short wait in which no records arrived.

The thread waits again only if a task asks it to, so an abandoned iterator frees its thread and its Kafka client.
"""


class Feed[S]:
    """Takes records or batches from a local source in the event loop, for one task at a time."""

    def __init__(self, context: Context, open_source: Callable[[], S], *, in_thread: bool = False) -> None:
        """Open the source, now or when the first batch is requested.

        Pass `in_thread` if `open_source` may wait for a flush. It then runs later, in a thread. Otherwise it runs now,
        even if it must wait for another thread's lookup, because "latest" and "end" refer to the time of this call.
        """
        self._context = context
        self._open_source = open_source
        self._task_guard = SingleTaskGuard(
            "another task is waiting for this iterator: use a separate iterator for each task"
        )
        self._source = None if in_thread else open_source()

    async def take(self, read: Callable[[S], T], timeout: float | None = None) -> T:
        """Return the result of `read(source)`. While it raises `NothingYet`, wait for records and call it again.

        Raises `StopAsyncIteration` at the end of the source, or after the timeout.
        """
        with self._task_guard:
            self._context.check_open()
            await self._context.yield_periodically()
            deadline = Deadline(timeout)

            while True:
                if not self._context.can_read_now():
                    await self._context.wait_until_readable()
                    self._context.check_open()
                if self._source is None:
                    self._source = await self._context.threads.call(self._open_source)

                try:
                    return read(self._source)
                except StopIteration:
                    raise StopAsyncIteration from None
                except NothingYet as nothing_yet:
                    self._context.records_since_yield = 0  # Waiting lets the other tasks run.
                    interest = nothing_yet.interest
                    has_more = nothing_yet.ready

                if has_more is always:
                    # A scan has skipped a batch. It can continue at once, and has paused only for the other tasks.
                    await asyncio.sleep(0)
                    self._context.check_open()
                elif follower := self._follower():
                    # The result is ignored: after the deadline, `read` checks once more, and then ends the iteration.
                    await _sleep_while_idle(follower, deadline)
                elif not await self._context.wait_until(interest, has_more, deadline):
                    raise StopAsyncIteration

    def _follower(self) -> KeyFollower | None:
        """Return the follower of a key, if the next records come from one."""
        reader: object = self._source
        # A `SplittingReader` splits a batch at a record that cannot be deserialized. It returns the other `_fragments`
        # before it uses the reader that it wraps again.
        if isinstance(reader, SplittingReader) and not reader._fragments:
            reader = reader._reader

        if isinstance(reader, KeyFollower):
            return reader
        return None


class ThreadFeed(Feed[S]):
    """A feed that reads in a dedicated thread, for sources that block, such as a network connection."""

    def __init__(self, context: Context, open_source: Callable[[], S], *, is_lookup: bool = False) -> None:
        """With `is_lookup`, start opening the source now. Otherwise the first read opens it."""
        super().__init__(context, open_source, in_thread=True)
        # Appends also pass through the lookup thread, so "latest" and "end" are resolved before any later append.
        self._opening = context.lookup_thread.begin(open_source) if is_lookup else None
        self._thread = DedicatedThread()
        self._pending_read: Future[Any] | None = None
        """The read whose outcome no task has received yet."""

    async def take(self, read: Callable[[S], T], timeout: float | None = None) -> T:
        """Return the result of `read(source)`. If the task is canceled, the next call returns that result."""
        with self._task_guard:
            result: Any = _NOTHING_YET
            deadline = Deadline(timeout)

            while result is _NOTHING_YET:
                self._context.check_open()
                if self._source is None and self._opening is not None:
                    self._source = await outcome(self._opening)

                follower = self._follower()
                if self._pending_read is None:
                    if follower is not None and not await _sleep_while_idle(follower, deadline):
                        raise StopAsyncIteration
                    self._pending_read = self._start_read(read, follower)

                try:
                    result = await outcome(self._pending_read)
                except CANCELLED:
                    raise  # The read stays pending, so that its records are not skipped.
                except BaseException:
                    self._pending_read = None
                    raise
                self._pending_read = None

        if result is _END:
            raise StopAsyncIteration
        return cast("T", result)

    def _start_read(self, read: Callable[[S], T], follower: KeyFollower | None) -> "Future[Any]":
        """Start one read in a thread, and return the future result of `_read_in_thread`."""
        work = partial(self._read_in_thread, read)
        if follower is not None and follower.source.topic.settings["key_index"]:
            # Reads through the key index are short, so all followers can share a few threads and connections.
            return self._context.threads.start(work, pool=READS)
        return self._thread.begin(work)

    def _read_in_thread(self, read: Callable[[S], T]) -> T | object:
        """Return the result of `read(source)`, or `_END`, or `_NOTHING_YET`."""
        if self._source is None:
            self._source = self._open_source()

        try:
            return read(self._source)
        except StopIteration:
            return _END
        except NothingYet:
            return _NOTHING_YET


async def _sleep_while_idle(follower: KeyFollower, deadline: Deadline) -> bool:
    """Sleep until a follower has records or an error to deliver. Return False if the deadline passes first."""
    woken = asyncio.Event()
    # `is_idle` means that a read would have to wait. The shared scan calls the `wakers` when that changes. They are set
    # before the check, so that a record that arrives in between is not missed.
    follower.wakers = [partial(call_in_loop, asyncio.get_running_loop(), woken.set)]

    with interrupts.suppress(TimeoutError):
        async with asyncio.timeout(deadline.timeout()):
            if not follower.is_idle():
                return True
            await woken.wait()

    if follower.may_be_exiting():
        # Delay the `ClosedError` that follows: Python may abort if a daemon thread prints a traceback while it exits.
        await asyncio.sleep(MAX_SLEEP)
    return woken.is_set()

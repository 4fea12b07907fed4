"""The asynchronous iterators that `read` and `batches` return, built on a backend's `Reader`.

Index lookups take no store lock, so they run in the event loop, as does deserialization. A long read regularly yields
to other tasks, and an iterator that follows a topic sleeps on the loop's `LogWatcher`. The follower of a key sleeps
until its scan wakes it (`api.following`), and has no thread meanwhile, even on a connection.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Future
from functools import partial
from typing import Any, Final, Generic, Protocol, TypeVar

from kafkalite.aio.context import RECORDS_PER_YIELD, Context
from kafkalite.aio.steps import CANCELLED, OneTask
from kafkalite.api.batches import RecordBatch, SplittingReader, decode_batch, decode_records
from kafkalite.api.following import Follower
from kafkalite.backend import Fetched, Reader
from kafkalite.model import Record
from kafkalite.noop import always
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import READS, DedicatedThread, call_in_loop, outcome
from kafkalite.system.loop.waiting import NothingYet
from kafkalite.system.wakeup import MAX_SLEEP

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")
S = TypeVar("S")
"""What records or batches are taken from."""

_END: Final = object()
"""The end of an iterator. A future cannot raise StopIteration."""
_NOTHING_YET: Final = object()
"""A thread has waited briefly. It waits again only for a task, so an abandoned iterator frees it and its client."""


class _Owner(Protocol):
    """The topic or the store that an iterator reads."""

    _context: Context


class _Feed(Generic[S]):
    """Takes records or batches from a `Reader`, one task at a time, without blocking the loop."""

    def __init__(self, context: Context, begin: Callable[[], S], *, in_thread: bool = False) -> None:
        """With `in_thread`, `begin` may wait for a flush, so it runs in a thread when the first batch is requested.

        Otherwise it runs now, even if it must wait for another thread's lookup: "latest" and "end" refer to this call.
        """
        self._context = context
        self._begin = begin
        self._one_task = OneTask("another task is waiting for this iterator: use a separate iterator for each task")
        self._batches = None if in_thread else begin()

    async def take(self, what: Callable[[S], T], timeout: float | None = None) -> T:
        """Return the next records or batch, waiting if necessary. Raises `StopAsyncIteration` at the end."""
        with self._one_task:
            self._context.check_open()
            await self._context.yield_to_loop()
            deadline = Deadline(timeout)
            while True:
                if not self._context.can_read_now():
                    await self._context.wait_until_readable()
                    self._context.check_open()
                if self._batches is None:
                    self._batches = await self._context.threads.call(self._begin)
                try:
                    return what(self._batches)
                except StopIteration:
                    raise StopAsyncIteration from None
                except NothingYet as nothing:
                    self._context.spent = 0
                    interest, has_more = nothing.interest, nothing.ready
                if has_more is always:  # a scan has skipped a batch
                    await asyncio.sleep(0)
                    self._context.check_open()
                elif follower := self._follower():
                    await _until_due(follower, deadline)
                elif not await self._context.until(interest, has_more, deadline):
                    raise StopAsyncIteration

    def _follower(self) -> Follower | None:
        """Return the follower of a key, if the next records come from one."""
        source = self._batches
        reader = source._reader if isinstance(source, SplittingReader) and not source._parts else source
        return reader if isinstance(reader, Follower) else None


class ThreadFeed(_Feed[S]):
    """A feed that reads in a dedicated thread, for sources that block, such as a network connection."""

    def __init__(self, context: Context, begin: Callable[[], S], *, is_lookup: bool = False) -> None:
        super().__init__(context, begin, in_thread=True)
        self._begun = context.lookups.begin(begin) if is_lookup else None  # before later appends
        self._thread = DedicatedThread()
        self._taking: Future[Any] | None = None

    async def take(self, what: Callable[[S], T], timeout: float | None = None) -> T:
        """Return the next records or batch. If the task is canceled, the next call returns its result."""
        with self._one_task:
            found: Any = _NOTHING_YET
            deadline = Deadline(timeout)
            while found is _NOTHING_YET:
                self._context.check_open()
                if self._batches is None and self._begun:
                    self._batches = await outcome(self._begun)
                if (follower := self._follower()) and not self._taking and not await _until_due(follower, deadline):
                    raise StopAsyncIteration
                is_short = follower and follower.source.topic.settings["key_index"]  # these share a few connections
                begin = partial(self._context.threads.start, pool=READS) if is_short else self._thread.begin
                taking = self._taking = self._taking or begin(partial(self._take, what))
                try:
                    found = await outcome(taking)
                except CANCELLED:
                    raise
                except BaseException:
                    self._taking = None
                    raise
                self._taking = None
        if found is _END:
            raise StopAsyncIteration
        taken: T = found
        return taken

    def _take(self, what: Callable[[S], T]) -> T | object:
        if self._batches is None:
            self._batches = self._begin()
        try:
            return what(self._batches)
        except StopIteration:
            return _END
        except NothingYet:
            return _NOTHING_YET


async def _until_due(follower: Follower, deadline: Deadline) -> bool:
    """Sleep while a follower is idle. Return False at the deadline."""
    follower.wakers = [partial(call_in_loop, asyncio.get_running_loop(), (woken := asyncio.Event()).set)]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(deadline.timeout()):
            if not follower.is_idle():
                return True
            await woken.wait()
    if follower.may_be_exiting():
        await asyncio.sleep(MAX_SLEEP)
    return woken.is_set()


def _feed(context: Context, begin: Callable[[], S], *, in_thread: bool = False) -> _Feed[S]:
    if not context.is_remote:
        return _Feed(context, begin, in_thread=in_thread)
    return ThreadFeed(context, begin, is_lookup=not in_thread)


async def _next(feed: _Feed[Reader], decode: Callable[[Fetched], T], timeout: float | None) -> T:
    deadline = Deadline(timeout)
    return await feed.take(lambda reader: reader.take(decode, deadline.timeout()), timeout)


class BatchIterator(AsyncIterator[RecordBatch[K, V]], Generic[K, V]):
    """An asynchronous iterator of record batches, returned by `Topic.batches`.

    Only one task at a time may wait on it. It can be used again after an error, and cancellation does not skip any
    batch.
    """

    def __init__(self, owner: _Owner, begin: Callable[[], Reader], timeout: float | None = None) -> None:
        self._feed: _Feed[Reader] = _feed(owner._context, lambda: SplittingReader(begin()))
        self._owner = owner
        self._timeout = timeout

    def __repr__(self) -> str:
        return f"<async iterator of record batches from {self._owner!r}>"

    async def __anext__(self) -> RecordBatch[K, V]:
        batch = await _next(self._feed, decode_batch, self._timeout)
        self._owner._context.spent += len(batch)
        return batch


class RecordIterator(AsyncIterator[Record[K, V]], Generic[K, V]):
    """An asynchronous iterator of records, returned by `read`, `items` and `tail`.

    Records are ordered within each partition. Only one task at a time may wait on the iterator. It can be used again
    after an error, and cancellation does not skip any record.
    """

    def __init__(
        self, owner: _Owner, begin: Callable[[], Reader], timeout: float | None = None, *, in_thread: bool = False
    ) -> None:
        self._feed = _feed(owner._context, begin, in_thread=in_thread)
        self._owner = owner
        self._timeout = timeout
        self._run: Iterator[Record[Any, Any]] = iter(())
        self._left = RECORDS_PER_YIELD

    def __repr__(self) -> str:
        return f"<async iterator of records from {self._owner!r}>"

    async def __anext__(self) -> Record[K, V]:
        self._left -= 1
        if not self._left:
            self._left = RECORDS_PER_YIELD
            await asyncio.sleep(0)
        while True:
            for record in self._run:
                return record
            self._run = await _next(self._feed, decode_records, self._timeout)

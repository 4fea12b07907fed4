"""The asynchronous iterators of a read. They store earlier sends, and count in the transaction that consumes them."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from kafkalite.aio.context import RECORDS_PER_YIELD, Context
from kafkalite.aio.feeds import Feed, ThreadFeed
from kafkalite.api import enclosing
from kafkalite.api.batches import RecordBatch, SplittingReader, decode_batch, decode_records
from kafkalite.api.checked_reads import CheckedReader, OpenRead
from kafkalite.api.enclosing import Scope, may_be_enclosed
from kafkalite.api.writing import write_order
from kafkalite.backend.protocols import Fetched, Reader, WouldWaitError
from kafkalite.model import Record
from kafkalite.runtime import mutex
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import outcome


class _SharedRead:
    """A read that is opened by whichever needs it first: its iterator, or a transaction in which it counts."""

    def __init__(self, context: Context, open_read: Callable[[], OpenRead], *, is_follower: bool) -> None:
        self._backend = context.backend
        self._open_read = open_read
        self._is_follower = is_follower
        self._lock = mutex.Lock()
        self._readers: tuple[Reader, CheckedReader] | None = None

    def _open(self) -> tuple[Reader, CheckedReader]:
        with self._lock:
            if self._readers is None:
                read = self._open_read()
                self._readers = (read.reader, CheckedReader(self._backend, read))
            return self._readers

    def reader(self) -> Reader:
        """Return the iterator's reader. A follower's is not wrapped, because its class decides how to wait for it."""
        stored_reader, checked_reader = self._open()
        return stored_reader if self._is_follower else checked_reader

    def uncounted_scope(self) -> Scope | None:
        """Return the scope that encloses the caller, if the read may have yet to count in it. This never blocks."""
        if self._readers is None:
            return enclosing.scope_of(self._backend, or_task=True)
        _, checked_reader = self._readers
        return checked_reader.uncounted_scope()

    def count(self) -> None:
        """Make the read a precondition of the enclosing transaction."""
        _, checked_reader = self._open()
        checked_reader.count()


class _ReadIterator[T](AsyncIterator[T]):
    """What the iterators of records and of batches share."""

    __reduce__ = refuse_pickling("reader")
    _items = "records"

    def __init__(
        self,
        owner: Any,
        apply_rules: Callable[[], None],
        open_read: Callable[[], OpenRead],
        timeout: float | None = None,
        *,
        in_thread: bool = False,
        may_block: bool = False,
        followed: Sequence[str] = (),
    ) -> None:
        """`owner` is a topic or a store, and `followed` names the topics of a read without an end.

        `apply_rules` applies those of the blocking method. If that would wait, or with `in_thread`, the first request
        does so in a thread, and only then opens the reader. With `may_block`, even a local reader stays in a thread.
        """
        self._owner = owner
        self._context: Context = owner._context
        self._timeout = timeout
        self._followed = followed
        if not in_thread:
            try:
                self._context.handle.attempt(apply_rules)
            except WouldWaitError:
                in_thread = True
        if in_thread:
            open_read = partial(_open_after, apply_rules, open_read)

        self._read = _SharedRead(self._context, open_read, is_follower=bool(followed))
        open_reader = partial(self._reader_of, self._read)
        self._feed: Feed[Reader]
        if may_block or self._context.is_remote:
            self._feed = ThreadFeed(self._context, open_reader, is_lookup=not in_thread)
        else:
            self._feed = Feed(self._context, open_reader, in_thread=in_thread)

    @staticmethod
    def _reader_of(read: _SharedRead) -> Reader:
        return read.reader()

    def __repr__(self) -> str:
        return f"<async iterator of {self._items} from {self._owner!r}>"

    def __anext__(self) -> Awaitable[T]:
        # This is no coroutine, so that it sees its caller's blocks even if another task awaits it.
        if may_be_enclosed() and self._read.uncounted_scope():
            self._context.check_open()
            return self._next_after(self._context.begin(self._read.count))
        return self._next()

    async def _next_after(self, counting: "Future[None]") -> T:
        await outcome(counting)
        return await self._next()

    async def _next(self) -> T:
        raise NotImplementedError

    async def _take[D](self, decode: Callable[[Fetched], D]) -> D:
        """Return the next batch, passed through `decode`. A follower first stores this process's sends, if it can."""
        backend = self._context.backend
        if write_order.has_sends(backend, self._followed):
            sends = write_order.sends_to(backend, self._followed)
            await self._context.threads.call(partial(sends.try_store, self._timeout))

        deadline = Deadline(self._timeout)
        return await self._feed.take(lambda reader: reader.take(decode, deadline.timeout()), self._timeout)


def _open_after(apply_rules: Callable[[], None], open_read: Callable[[], OpenRead]) -> OpenRead:
    apply_rules()
    return open_read()


class BatchIterator[K, V](_ReadIterator[RecordBatch[K, V]]):
    """An asynchronous iterator of record batches, returned by `Topic.batches`.

    Only one task at a time may wait on it. It can be used again after an error, and cancellation does not skip any
    batch.
    """

    _items = "record batches"

    @staticmethod
    def _reader_of(read: _SharedRead) -> Reader:
        return SplittingReader(read.reader())

    async def _next(self) -> RecordBatch[K, V]:
        batch = await self._take(decode_batch)
        self._context.records_since_yield += len(batch)
        return batch


class RecordIterator[K, V](_ReadIterator[Record[K, V]]):
    """An asynchronous iterator of records, returned by `read`, `items` and `tail`, or of the keys of `keys`.

    Records are ordered within each partition. Only one task at a time may wait on the iterator. It can be used again
    after an error, and cancellation does not skip any record.
    """

    _fetched_records: Iterator[Record[Any, Any]] = iter(())
    _records_until_yield = RECORDS_PER_YIELD

    async def _next(self) -> Record[K, V]:
        # Yield to other tasks before taking the record, so that a cancellation cannot lose it.
        self._records_until_yield -= 1
        if not self._records_until_yield:
            self._records_until_yield = RECORDS_PER_YIELD
            await asyncio.sleep(0)

        while True:
            for record in self._fetched_records:  # This takes one record, without the cost of calling `next`.
                return record
            self._fetched_records = await self._take(decode_records)

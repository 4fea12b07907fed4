"""What an asynchronous read does before it delivers records: it stores earlier sends, and counts in a transaction."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import Future
from typing import Any

from kafkalite.aio.context import Context
from kafkalite.api import enclosing
from kafkalite.api.checked_reads import CheckedReader, OpenRead
from kafkalite.api.enclosing import Scope, may_be_enclosed
from kafkalite.api.writing import write_order
from kafkalite.backend.protocols import Reader
from kafkalite.model import Position
from kafkalite.runtime import mutex
from kafkalite.runtime.habits import refuse_pickling
from kafkalite.system.loop.threads import in_this_context, outcome


def after_sends(
    context: Context,
    topic_names: Sequence[str],
    start: Position,
    store_sends: Callable[[], None],
    open_read: Callable[[], OpenRead],
) -> tuple[Callable[[], OpenRead], bool]:
    """Return a function that opens a reader after the earlier sends to its topics, and whether it needs a thread."""
    if not write_order.has_sends(context.backend, topic_names):
        return open_read, False
    if start == "latest":
        # This blocks the loop briefly. A reader that opened later would skip what is sent after this call.
        write_order.try_store_sends(context.backend, topic_names, 0)
        return open_read, False

    def store_and_open() -> OpenRead:
        store_sends()
        return open_read()

    return store_and_open, True


def begin_in_transaction[T](context: Context, scope: Scope, read: Callable[[], T]) -> "Future[T]":
    """Start a read through the enclosing transaction in a thread, after the transaction's earlier calls."""
    work = in_this_context(read)
    if transaction := scope.async_transaction:
        future: Future[T] = transaction._call_queue.begin(work)
        return future
    return context.threads.start(work)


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


class CheckedIterator(AsyncIterator[Any]):
    """An iterator of records or batches whose read counts in each transaction that consumes it.

    `kind` is the class of the iterator that does the reading. It gets the other arguments.
    """

    __reduce__ = refuse_pickling("reader")

    def __init__(
        self,
        kind: Callable[..., AsyncIterator[Any]],
        owner: Any,
        open_read: Callable[[], OpenRead],
        timeout: float | None = None,
        *,
        in_thread: bool,
        followed: Sequence[str] = (),
    ) -> None:
        self._context: Context = owner._context
        self._read = _SharedRead(self._context, open_read, is_follower=bool(followed))
        self._iterator = kind(owner, self._read.reader, timeout, in_thread=in_thread, followed=followed)

    def __repr__(self) -> str:
        return repr(self._iterator)

    def __anext__(self) -> Awaitable[Any]:
        # This is no coroutine, so that it costs little, and sees its caller's blocks even if another task awaits it.
        if may_be_enclosed() and (scope := self._read.uncounted_scope()):
            self._context.check_open()
            return self._next_after(begin_in_transaction(self._context, scope, self._read.count))
        return self._iterator.__anext__()

    async def _next_after(self, counting: "Future[None]") -> Any:
        await outcome(counting)
        return await anext(self._iterator)

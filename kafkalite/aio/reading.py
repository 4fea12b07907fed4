"""What an asynchronous read does before it delivers records: it stores earlier sends, and counts in a transaction."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import Any

from kafkalite.aio.context import Context
from kafkalite.api import enclosing
from kafkalite.api.checked_reads import CheckedReader, OpenRead
from kafkalite.api.enclosing import Scope, may_be_enclosed
from kafkalite.backend.protocols import Reader, WouldWaitError
from kafkalite.runtime import mutex
from kafkalite.runtime.habits import refuse_pickling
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


class CheckedIterator(AsyncIterator[Any]):
    """An iterator of records or batches whose read counts in each transaction that consumes it.

    `kind` is the class of the iterator that does the reading. `apply_rules` applies those of the blocking method. If
    that would wait, or with `in_thread`, the first request does so in a thread, and only then opens the reader.
    """

    __reduce__ = refuse_pickling("reader")

    def __init__(
        self,
        kind: Callable[..., AsyncIterator[Any]],
        owner: Any,
        apply_rules: Callable[[], None],
        open_read: Callable[[], OpenRead],
        timeout: float | None = None,
        *,
        in_thread: bool = False,
        followed: Sequence[str] = (),
    ) -> None:
        self._context: Context = owner._context
        if not in_thread:
            try:
                self._context.handle.attempt(apply_rules)
            except WouldWaitError:
                in_thread = True
        if in_thread:
            open_read = partial(_open_after, apply_rules, open_read)

        self._read = _SharedRead(self._context, open_read, is_follower=bool(followed))
        self._iterator = kind(owner, self._read.reader, timeout, in_thread=in_thread, followed=followed)

    def __repr__(self) -> str:
        return repr(self._iterator)

    def __anext__(self) -> Awaitable[Any]:
        # This is no coroutine, so that it costs little, and sees its caller's blocks even if another task awaits it.
        if may_be_enclosed() and self._read.uncounted_scope():
            self._context.check_open()
            return self._next_after(self._context.begin(self._read.count))
        return self._iterator.__anext__()

    async def _next_after(self, counting: "Future[None]") -> Any:
        await outcome(counting)
        return await anext(self._iterator)


def _open_after(apply_rules: Callable[[], None], open_read: Callable[[], OpenRead]) -> OpenRead:
    apply_rules()
    return open_read()

"""Thread pools for work that would block an event loop: locks, commits, flushes, checks and backups.

There are few threads. They start when they are needed, and all tasks share them, so a task that waits costs none. A
thread finishes its work even if the task that requested it is canceled.

    COMMITS      work that takes a lock of the store for a moment: appends, flushes, changes of the catalog
    MAINTENANCE  work that may take minutes, and must not delay commits
    GROUPS       a single thread for the groups of a server, which handles their requests in order
    CALLBACKS    work that waits for the loop, which may wait for a commit: groups with callbacks, earlier sends
    READS        lookups, which never wait for a writer

A server has more pools, so that no kind of request can occupy the threads of another (see `server.limits`):

    APPENDS      a single thread for the batches of all producers
    SCANS        large requests that only read, and listings
    LOGINS       password hashes, for peers that have not logged in
"""

import operator
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kafkalite.errors import ClosedError
from kafkalite.runtime.generators import copy_context_with_blocks
from kafkalite.system.background import BackgroundThread

if TYPE_CHECKING:
    import asyncio

T = TypeVar("T")

COMMITS: Final = "kafkalite-aio"
MAINTENANCE: Final = "kafkalite-aio-chores"
GROUPS: Final = "kafkalite-groups"
CALLBACKS: Final = "kafkalite-aio-callbacks"
READS: Final = "kafkalite-aio-reads"
APPENDS: Final = "kafkalite-appends"
SCANS: Final = "kafkalite-scans"
LOGINS: Final = "kafkalite-logins"
SIZES: Final = {COMMITS: 4, MAINTENANCE: 2, GROUPS: 1, CALLBACKS: 64, READS: 4, APPENDS: 1, SCANS: 2, LOGINS: 1}
"""The maximum number of threads in each pool."""


class Threads:
    """The threads of one store."""

    def __init__(self, run: Callable[[Callable[[], Any]], Any] = operator.call) -> None:
        """The threads execute all work as `run(work)`, which lets a server apply its limits."""
        self._run = run
        self.is_closed = False
        self.begin()

    def begin(self) -> None:
        """Reset to no threads: initially, and in a forked child, which does not inherit them."""
        self._pools: dict[str, ThreadPoolExecutor] = {}

    def check_open(self) -> None:
        """Raise `ClosedError` if the store is closed."""
        if self.is_closed:
            raise ClosedError("the store was closed during the call: open it again with aio.connect()")

    def start(self, work: Callable[[], T], pool: str = COMMITS) -> "Future[T]":
        """Submit `work` to a pool. Raises `ClosedError` if the store is closed."""
        self.check_open()
        if pool not in self._pools:
            self._pools[pool] = ThreadPoolExecutor(max_workers=SIZES[pool], thread_name_prefix=pool)
        # From Python 3.14, a thread may have inherited the context of the task that happened to start it.
        return self._pools[pool].submit(Context().run, self._run, work)

    async def call(self, work: Callable[[], T], pool: str = COMMITS) -> T:
        """Run `work` in a thread, and return or raise its outcome. Canceling the task does not stop it."""
        return await outcome(self.start(work, pool))

    async def call_unless_canceled(self, work: Callable[[], T], pool: str) -> T:
        """As `call`, but canceling the task discards work that no thread has started."""
        future = self.start(work, pool)
        try:
            return await outcome(future)
        finally:
            future.cancel()

    def close(self, *, waits: bool = False) -> None:
        """Stop the threads after their queued work. With `waits`, block until they have exited."""
        self.is_closed = True
        for pool in self._pools.values():
            pool.shutdown(wait=waits)


class DedicatedThread:
    """A dedicated thread that runs long blocking calls in order. It exits when idle."""

    def __init__(self) -> None:
        self._thread = BackgroundThread(f"{COMMITS}-waits")

    def begin(self, work: Callable[[], T]) -> "Future[T]":
        """Queue `work` after all earlier calls."""
        future: Future[T] = Future()

        def run() -> None:
            try:
                future.set_result(work())
            except BaseException as error:  # noqa: BLE001  (raised where the result is awaited)
                future.set_exception(error)

        self._thread.after(0, run)
        return future


def in_this_context[T](work: Callable[[], T]) -> Callable[[], T]:
    """Return `work` for another thread, with the caller's context variables. An interceptor finds its span in those."""
    return partial(copy_context_with_blocks().run, work)


async def outcome(thread_future: "Future[T]") -> T:
    """Wait in the loop for a thread's result. Canceling this does not stop the thread."""
    return await _wrap_future(thread_future)


def _wrap_future(thread_future: "Future[T]") -> "asyncio.Future[T]":
    """Wrap a thread's result in a future of the running event loop.

    Unlike with `asyncio.wrap_future`, canceling the wrapper does not cancel work that is still queued.
    """
    import asyncio  # noqa: PLC0415  (slow to import, and the running loop has imported it)

    loop = asyncio.get_running_loop()
    loop_future: asyncio.Future[T] = loop.create_future()

    # The thread's future is an argument, because a closure over it would keep its result in a reference cycle.
    def resolve(finished_future: "Future[T]") -> None:
        if loop_future.done():  # The waiting task was canceled.
            return
        error = finished_future.exception()
        if error is None:
            loop_future.set_result(finished_future.result())
        else:
            loop_future.set_exception(error)

    thread_future.add_done_callback(lambda finished_future: call_in_loop(loop, resolve, finished_future))
    return loop_future


async def shielded_outcome(thread_future: "Future[T]") -> T:
    """Like `outcome`, but defer a cancellation until the work completes. An error of the work becomes its cause."""
    loop_future = _wrap_future(thread_future)
    cancellation = await wait_despite_cancellation(loop_future)
    if cancellation is not None:
        raise cancellation from loop_future.exception()
    return loop_future.result()


async def wait_despite_cancellation(future: "asyncio.Future[Any]") -> "asyncio.CancelledError | None":
    """Wait until a future is done. If the task is canceled meanwhile, return the exception that it must raise."""
    import asyncio  # noqa: PLC0415  (slow to import, and the running loop has imported it)

    cancellation = None
    while not future.done():
        try:
            # Unlike a plain `await`, `asyncio.wait` does not pass a cancellation on to the future.
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancellation = error
    return cancellation


def call_in_loop(loop: "asyncio.AbstractEventLoop", call: Callable[..., object], *arguments: Any) -> None:
    """Schedule a call in an event loop, from any thread. Does nothing if the loop is closed."""
    try:
        loop.call_soon_threadsafe(call, *arguments)
    except RuntimeError:
        if not loop.is_closed():
            raise

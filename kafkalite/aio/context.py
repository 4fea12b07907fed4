"""The state shared by all objects of an asynchronous store: the backend, the threads, and the event loop's watcher.

`Context.run` is the one way from the event loop into a blocking call that seldom waits. It makes an attempt in the
loop, and repeats the call in a thread if that raises `WouldWaitError`. A lookup on a local store takes no lock and only
microseconds, so it usually succeeds at once. On a `kafka://` connection, any lookup may wait for the network.

A reader that would sleep raises `NothingYet` instead, and a `LogWatcher` then waits in the loop for new records.
"""

import asyncio
import contextlib
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final, TypeVar

from kafkalite.api import enclosing
from kafkalite.api import store as sync
from kafkalite.backend.protocols import WouldWaitError
from kafkalite.errors import ClosedError
from kafkalite.local.files import local_engine
from kafkalite.system import forking
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS, READS, DedicatedThread, Threads, in_this_context, outcome
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.wakeup import Interest, Wakeup

T = TypeVar("T")

RECORDS_PER_YIELD: Final = 256
"""The number of records to deliver before yielding to other tasks."""
RECORDS_PER_LOOKUP: Final = 16
"""How many records one lookup counts as, toward `RECORDS_PER_YIELD`."""
BUSY_INDEX_YIELDS: Final = 3
"""How many times a task yields to the loop while another thread uses the index, before it waits in a thread."""


class Context:
    """What an `aio.Store` shares with its topics, producers, groups and iterators. `store` is the blocking store."""

    def __init__(self, store: sync.Store, threads: Threads) -> None:
        self.store = store
        self.handle = store._handle
        self.backend = store._backend
        self.is_remote = self.backend.is_remote
        self.threads = threads
        self.is_closed = False
        self.records_since_yield = 0
        """The number of records that tasks have read since one of them last yielded."""
        self._engine = None if self.is_remote else local_engine(self.backend, "waiting for records")
        """The storage engine of a local store, or None for a connection."""

        self._reset()
        forking.reset_in_child(self._after_fork)

    def _reset(self) -> None:
        """Set up the state that a forked child cannot inherit."""
        self.lookup_thread = DedicatedThread()
        """Opens the readers and prepares the appends of a connection, in the order in which tasks start them."""
        self._watcher: LogWatcher | None = None

    def _after_fork(self) -> None:
        self.threads.begin()  # This drops the pools, whose threads exist only in the parent.
        self._reset()

    def check_open(self) -> None:
        """Raise `ClosedError` unless the store is open."""
        forking.notice_fork()
        if self.is_closed:
            raise ClosedError(f"the store {self.backend.location} is closed: open it again with aio.connect()")

    def watcher(self) -> LogWatcher:
        """Return the watcher of the running loop, creating it if necessary. The store must be local."""
        loop = asyncio.get_running_loop()
        if self._watcher is None or self._watcher.loop is not loop:
            self._abandon_closed_loop()
            self._watcher = LogWatcher(self._wakeup, loop)
        return self._watcher

    def _wakeup(self) -> Wakeup:
        """Return the wake-ups through which the store's writers, in any process, reach the watcher."""
        assert self._engine is not None
        # `wakeup` is looked up on each call, because the engine of a forked child has a new one.
        return self._engine.wakeup

    def can_read_now(self) -> bool:
        """Return whether a lookup can run in the event loop now. On a connection, it never can."""
        return self._engine is not None and self._engine.can_read_now()

    async def yield_periodically(self) -> None:
        """Count a lookup, and let other tasks run now and then. A loop of reads that never wait would starve them."""
        self.records_since_yield += RECORDS_PER_LOOKUP
        if self.records_since_yield >= RECORDS_PER_YIELD:
            self.records_since_yield = 0
            await asyncio.sleep(0)

    async def run(self, work: Callable[[], T], pool: str = COMMITS, *, looks_up: bool = True) -> T:
        """Return the result of a blocking call: from an attempt in the loop, or else from a thread.

        Without `looks_up`, the call itself raises `WouldWaitError` before it reads the catalog or the index.
        """
        if not looks_up or self.can_read_now():
            try:
                return self.handle.attempt(work)
            except WouldWaitError:
                pass
        return await outcome(self.begin(work, pool))

    def begin(self, work: Callable[[], T], pool: str = COMMITS) -> "Future[T]":
        """Start a call in a thread, after the earlier calls of the transaction that encloses it, if any."""
        scope = enclosing.scope_of(self.backend)
        if scope is not None and (transaction := scope.async_transaction):
            future: Future[T] = transaction._call_queue.begin(in_this_context(work))
            return future
        return self.threads.start(in_this_context(work), pool)

    def run_or_begin(self, work: Callable[[], T], begin: "Callable[[Callable[[], T]], Future[T]]") -> Callable[[], T]:
        """Like `run`, for a lookup that must start now. Return a function that waits for its result, in a thread."""
        if not self.is_remote:
            with contextlib.suppress(WouldWaitError):
                result = self.handle.attempt(work)
                return lambda: result
        return begin(work).result

    async def encode(self, work: Callable[[], T]) -> T:
        """Run a function that serializes records. It seldom looks up a topic, which blocks only on a connection."""
        if self.is_remote:
            return await outcome(self.lookup_thread.begin(in_this_context(work)))
        return work()

    async def wait_until_readable(self, pool: str = READS) -> None:
        """Wait until a local lookup can start. Another thread may use the index, and a forked child must reopen it."""
        assert self._engine is not None
        for _ in range(BUSY_INDEX_YIELDS):
            if self.can_read_now():
                return
            await asyncio.sleep(0)

        while not self.can_read_now():
            await self.threads.call(self._engine.wait_until_readable, pool)

    async def wait_until(
        self, interest: Interest, is_ready: Callable[[], bool], deadline: Deadline, pool: str = READS
    ) -> bool:
        """Wait until the lookup `is_ready` returns True. It is repeated whenever one of the logs in `interest` grows.

        Returns False if the deadline passes first. Raises `ClosedError` if the store is closed meanwhile.
        """
        is_index_busy = False

        def is_ready_or_busy() -> bool:
            nonlocal is_index_busy
            self.check_open()
            is_index_busy = not self.can_read_now()
            return is_index_busy or is_ready()

        while await self.watcher().until(interest, is_ready_or_busy, deadline):
            if not is_index_busy:
                return True
            # A busy index must not count as ready: idle tasks would read in threads, and keep it busy for each other.
            await self.wait_until_readable(pool)
        return False

    def close(self) -> None:
        """Refuse new calls, and wake the waiting tasks, which then raise `ClosedError`."""
        self.is_closed = True
        self._abandon_closed_loop()
        if self._watcher is not None:
            with contextlib.suppress(RuntimeError):  # The tasks of a closed loop cannot be woken.
                self._watcher.wake()

    def _abandon_closed_loop(self) -> None:
        """Release the watcher's wake-up pipe if its loop is closed, because the waiting tasks can no longer do so."""
        if self._watcher is not None and self._watcher.loop.is_closed():
            self._watcher.abandon()

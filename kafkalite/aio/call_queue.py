"""Runs the blocking calls of a group member or a transaction in a thread, one at a time and in order.

The event loop does the waiting for records. Instead of waiting, the blocking member raises `NothingYet` with the logs
to wait for. The loop then watches these logs, and repeats the call when records may be available. A call runs to
completion even if its task is canceled; another call then puts back the records that it fetched.

A rebalance callback runs in the loop, in the middle of a call whose thread holds the member. The callback may await
`commit()`, or wait for another task that does. So that thread runs the queued calls while it waits, as if a blocking
callback had made them. Only exclusive calls wait for the interrupted call to finish, unless the callback itself began
them.
"""

import asyncio
import contextlib
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from kafkalite.aio.context import Context
from kafkalite.errors import ClosedError, ConcurrentUseError
from kafkalite.runtime import mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import forking
from kafkalite.system.loop.threads import COMMITS, DedicatedThread, outcome

T = TypeVar("T")

CANCELLED: Final = (asyncio.CancelledError, GeneratorExit)
"""The exceptions raised at an `await` when a task is canceled or a coroutine is closed."""
LOOP_CHECK_SECONDS: Final = 1.0
"""How often a thread that waits for a callback checks that the loop is still open."""


class SingleTaskGuard:
    """A `with` block for one task at a time. Any other task gets a `ConcurrentUseError` with `message`."""

    def __init__(self, message: str) -> None:
        self._message = message
        self.is_in_use = False

    def __enter__(self) -> None:
        if self.is_in_use:
            raise ConcurrentUseError(self._message)
        self.is_in_use = True

    def __exit__(self, *_: object) -> None:
        self.is_in_use = False


@dataclass(eq=False)
class _Callback:
    """One invocation of a rebalance callback."""

    call_queue: "CallQueue | None"
    """The member's queue. None once the callback has returned, because tasks that it has created may outlive it."""
    task_guard: SingleTaskGuard
    """Lets the callback take records, although the task that it has interrupted is taking some too."""


_running_callback: Final = ContextVar[_Callback | None]("kafkalite.callback", default=None)
"""The callback that the current task is part of. The tasks that it creates, such as those of `gather`, inherit it."""


@dataclass(eq=False, slots=True)
class _QueuedCall:
    """A blocking call, and the future for its outcome."""

    work: Callable[[], Any]
    is_exclusive: bool
    begun_by: _Callback | None
    """The rebalance callback that made the call, if any."""
    future: "Future[Any]" = field(default_factory=Future)


class CallQueue:
    """The blocking calls of one group member or transaction, which error messages refer to as `name`.

    The runner is the thread that makes the calls. It is borrowed from `pool` until the queue is empty.
    """

    def __init__(self, context: Context, name: str, pool: str = COMMITS) -> None:
        self._context = context
        self._name = name
        self._pool = pool
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Reset to no running call, initially and in a forked child, which has none of the parent's threads."""
        self._changed = mutex.Condition()
        """Guards `_queue`, `_unfinished_count` and `_has_runner`, and is notified when a call is queued."""
        self._queue: list[_QueuedCall] = []
        self._unfinished_count = 0
        self._has_runner = False
        self._runner_ident: int | None = None

        self._canceled: set[Future[Any]] = set()
        """The futures of the unfinished calls whose tasks have been canceled."""
        self.task_guard = self._new_task_guard()
        """Held by the task that is taking records."""
        # The calls of a connection wait for the network, so they must not occupy a thread of the shared pool.
        self._thread = DedicatedThread() if self._context.is_remote else None

    def _new_task_guard(self) -> SingleTaskGuard:
        return SingleTaskGuard(f"another task is taking records from this {self._name}: create one for each task")

    @property
    def is_idle(self) -> bool:
        """Whether no call is queued or running. The loop may then use the member until the next call begins."""
        return self._unfinished_count == 0

    @property
    def is_closed(self) -> bool:
        """Whether the store is being closed, so that no call can begin."""
        return self._context.threads.is_closed

    def is_runner(self) -> bool:
        """Return whether the caller is part of a queued call, so that all earlier ones have finished."""
        return self._runner_ident == threading.get_ident()

    # In the event loop

    @property
    def is_in_callback(self) -> bool:
        """Whether the running task is one of this member's callbacks, or was created by one that is still running."""
        return self._current_callback() is not None

    def current_task(self) -> "asyncio.Task[Any] | None":
        """Return the running task, or None if it is part of one of this member's callbacks."""
        if self.is_in_callback:
            return None
        return asyncio.current_task()

    def _current_callback(self) -> _Callback | None:
        """Return the running callback that the current task is part of, unless it belongs to another member."""
        callback = _running_callback.get()
        if callback is not None and callback.call_queue is self:
            return callback
        return None

    async def call(self, work: Callable[[], T], *, is_exclusive: bool = False) -> T:
        """Run `work` after the earlier calls, and return its result. Canceling the task does not stop it."""
        future = self.begin(work, is_exclusive=is_exclusive)
        try:
            return await outcome(future)
        except CANCELLED:
            self._canceled.add(future)
            future.add_done_callback(self._canceled.discard)
            raise

    def has_canceled_call(self) -> bool:
        """Return whether the task of an unfinished call has been canceled. Any thread may call this."""
        return bool(self._canceled)

    def begin(self, work: Callable[[], T], *, is_exclusive: bool = False) -> "Future[T]":
        """Begin `work` after the earlier calls, without waiting for its result."""
        self._context.threads.check_open()
        call = _QueuedCall(work, is_exclusive, self._current_callback())

        with self._changed:
            if not self._has_runner:
                self._start_runner()
            self._enqueue(call)
        return call.future

    def _start_runner(self) -> None:
        """Start the runner. The caller holds `_changed` until it has queued a call, or the runner might find none."""
        if self._thread is None:
            self._context.threads.start(self._run_queued, self._pool)
        else:
            self._thread.begin(self._run_queued)
        self._has_runner = True

    def _enqueue(self, call: _QueuedCall) -> None:
        with self._changed:
            self._queue.append(call)
            self._unfinished_count += 1
            self._changed.notify()

    def begin_if_open(self, work: Callable[[], object]) -> None:
        """Begin an exclusive call that cleans up after a cancellation. Does nothing if the store is closing."""
        with contextlib.suppress(ClosedError):
            self.begin(work, is_exclusive=True)

    # In the runner

    def _run_queued(self) -> None:
        while (call := self._next_call()) is not None:
            self._run(call)

    def _next_call(self) -> _QueuedCall | None:
        """Remove the first call from the queue. If there is none, the next `begin` has to start another runner."""
        with self._changed:
            if self._queue:
                self._runner_ident = threading.get_ident()
                return self._queue.pop(0)
            self._runner_ident = None
            self._has_runner = False
            return None

    def _run(self, call: _QueuedCall) -> None:
        """Make a call, and complete its future."""
        try:
            try:
                result = call.work()
            finally:
                # Count the call as finished first, so that the task that gets its outcome finds the queue idle.
                with self._changed:
                    self._unfinished_count -= 1
        except BaseException as error:  # noqa: BLE001  (raised where the result is awaited)
            call.future.set_exception(error)
            del call  # The error's traceback refers to this frame, which would make a reference cycle.
        else:
            call.future.set_result(result)

    def run_callback(self, function: Callable[[], Awaitable[None]], loop: asyncio.AbstractEventLoop) -> None:
        """Have the loop await a rebalance callback, and run queued calls in this thread until it returns.

        Raises what the callback raises. If the loop is closed first, the callback is abandoned.
        """
        callback = _Callback(self, self._new_task_guard())

        async def await_callback() -> None:
            _running_callback.set(callback)
            try:
                await function()
            finally:
                callback.call_queue = None

        # The callback's end is queued like a call, so it follows any call that the callback began and did not wait for.
        end_marker = _QueuedCall(do_nothing, is_exclusive=True, begun_by=callback)
        callback_future = asyncio.run_coroutine_threadsafe(await_callback(), loop)
        callback_future.add_done_callback(lambda _: self._enqueue(end_marker))

        while not end_marker.future.done() and not loop.is_closed():
            call = self._next_call_during(callback)
            if call is not None:
                self._run(call)

        if callback_future.done():
            callback_future.result()

    def _next_call_during(self, callback: _Callback) -> _QueuedCall | None:
        """Remove the first call that may run during a callback. If there is none, wait for a while and return None."""
        with self._changed:
            for call in self._queue:
                if not call.is_exclusive or call.begun_by is callback:
                    self._queue.remove(call)
                    return call
            self._changed.wait(LOOP_CHECK_SECONDS)
            return None

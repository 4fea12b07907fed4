"""Steps: runs a group member's blocking operations in a thread, one at a time, while the event loop does the waiting.

Instead of waiting, the synchronous member raises `NothingYet` with the logs to wait for. The loop then watches the
wake-up socket, and repeats the step when records may be available. A step runs to completion even if its task is
canceled; another step then puts back the records that it fetched.

A rebalance callback runs in the loop, in the middle of a step whose thread holds the member. The callback may await
`commit()`, or wait for another task that does. So that thread runs the queued steps while it waits, as if a blocking
callback had made those calls. Only *exclusive* steps, which join, leave or take records, wait for the interrupted step
to finish, unless the callback itself began them.
"""

import asyncio
import contextlib
import functools
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from kafkalite.aio.context import Context
from kafkalite.errors import ClosedError, ConcurrentUseError
from kafkalite.noop import do_nothing
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS, DedicatedThread, outcome
from kafkalite.system.loop.waiting import NothingYet

T = TypeVar("T")

CANCELLED: Final = (asyncio.CancelledError, GeneratorExit)
"""The exceptions raised at an `await` when a task is canceled or a coroutine is closed."""
LOOP_CHECK_SECONDS: Final = 1.0
"""How often a thread that waits for a callback checks that the loop is still open."""


class OneTask:
    """A block for one task at a time. Any other gets a `ConcurrentUseError` with this message."""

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
    """One call of a rebalance callback."""

    steps: "Steps | None"
    """The steps of its member. None once it has returned, because tasks that it has created may outlive it."""
    one_task: OneTask
    """Lets the callback take records, although the task that it has interrupted is taking some too."""


_running_callback: Final = ContextVar[_Callback | None]("kafkalite.callback", default=None)
"""Inherited by the tasks that a callback creates, such as those of `gather` and `wait_for`."""


@dataclass(eq=False, slots=True)
class _Step:
    work: Callable[[], Any]
    is_exclusive: bool
    begun_by: _Callback | None
    done: "Future[Any]" = field(default_factory=Future)


class Steps:
    """The steps of one member, or of one transaction, in threads of this pool. Errors call it `name`."""

    def __init__(self, context: Context, name: str, pool: str = COMMITS) -> None:
        self._context = context
        self._name = name
        self._pool = pool
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Reset to no running step, initially and in a forked child, which has none of the parent's threads."""
        self._changed = threading.Condition()
        """Guards the next three attributes, and is notified when a step is queued."""
        self._queue: list[_Step] = []
        self._unfinished_count = 0
        self._has_runner = False
        self._canceled: set[Future[Any]] = set()
        self.one_task = self._new_one_task()
        self._thread = DedicatedThread() if self._context.is_remote else None  # its steps wait for the network

    def _new_one_task(self) -> OneTask:
        return OneTask(f"another task is taking records as this {self._name}: create one for each task")

    @property
    def is_idle(self) -> bool:
        """Whether no step is running. The loop may then use the member until the next step begins."""
        return self._unfinished_count == 0

    @property
    def is_closed(self) -> bool:
        """Whether the store is being closed, so that no step can begin."""
        return self._context.threads.is_closed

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
        callback = _running_callback.get()
        if callback is not None and callback.steps is self:
            return callback
        return None

    async def do(self, work: Callable[[], T], *, is_exclusive: bool = False) -> T:
        """Run `work` after the earlier steps, and return its result. Canceling the task does not stop it."""
        done = self.begin(work, is_exclusive=is_exclusive)
        try:
            return await outcome(done)
        except CANCELLED:
            self._canceled.add(done)
            done.add_done_callback(self._canceled.discard)
            raise

    def has_canceled_step(self) -> bool:
        """Return whether the task of an unfinished step has been canceled. Any thread may call this."""
        return bool(self._canceled)

    def begin(self, work: Callable[[], T], *, is_exclusive: bool = False) -> "Future[T]":
        """Begin `work` after the earlier steps, without waiting for its result."""
        self._context.threads.check_open()
        step = _Step(work, is_exclusive, self._current_callback())

        with self._changed:
            if not self._has_runner:
                self._start_runner()
            self._enqueue(step)
        return step.done

    def _start_runner(self) -> None:
        if self._thread is None:
            self._context.threads.start(self._run_queued, self._pool)
        else:
            self._thread.begin(self._run_queued)
        self._has_runner = True

    def _enqueue(self, step: _Step) -> None:
        with self._changed:
            self._queue.append(step)
            self._unfinished_count += 1
            self._changed.notify()

    def begin_if_open(self, work: Callable[[], object]) -> None:
        """Begin an exclusive step that cleans up after a cancellation. Does nothing if the store is closing."""
        with contextlib.suppress(ClosedError):
            self.begin(work, is_exclusive=True)

    async def take(
        self,
        take: Callable[[float | None], T],
        timeout: float | None,
        put_back: Callable[[], object],
        check_open: Callable[[], None],
    ) -> T:
        """Return what a step takes; wait in the loop while there is nothing. `take` is given the seconds that are left.

        If the task is canceled, `put_back` runs next, because no task received the step's result. `check_open` is
        called before each step, which would otherwise wait until another task's `close` has finished.
        """
        deadline = Deadline(timeout)
        callback = self._current_callback()
        one_task = self.one_task if callback is None else callback.one_task

        with one_task:
            while True:
                self._context.check_open()
                check_open()
                try:
                    return await self.do(functools.partial(take, deadline.timeout()), is_exclusive=True)
                except CANCELLED:
                    self.begin_if_open(put_back)
                    raise
                except NothingYet as nothing:
                    interest, is_ready, soonest = nothing.interest, nothing.ready, nothing.deadline
                if not self._context.is_remote:  # otherwise the step itself has waited for a moment
                    await self._context.until(interest, is_ready, soonest, self._pool)

    # In the thread

    def _run_queued(self) -> None:
        while (step := self._next_step()) is not None:
            self._run(step)

    def _next_step(self) -> _Step | None:
        """Remove the first step from the queue. If there is none, the next `begin` has to start another runner."""
        with self._changed:
            if self._queue:
                return self._queue.pop(0)
            self._has_runner = False
            return None

    def _run(self, step: _Step) -> None:
        try:
            try:
                result = step.work()
            finally:
                with self._changed:  # first, so that the task that gets the outcome finds the member idle
                    self._unfinished_count -= 1
        except BaseException as error:  # noqa: BLE001  (raised where the result is awaited)
            step.done.set_exception(error)
            del step  # the error's traceback refers to this frame, which would make a reference cycle
        else:
            step.done.set_result(result)

    def run_callback(self, function: Callable[[], Awaitable[None]], loop: asyncio.AbstractEventLoop) -> None:
        """Have the loop await a callback, and run steps in this thread until it returns. Raises what it raises."""
        callback = _Callback(self, self._new_one_task())

        async def call() -> None:
            _running_callback.set(callback)
            try:
                await function()
            finally:
                callback.steps = None

        # The end is queued like a step, so it follows any step that the callback began and did not wait for.
        end = _Step(do_nothing, is_exclusive=True, begun_by=callback)
        returned = asyncio.run_coroutine_threadsafe(call(), loop)
        returned.add_done_callback(lambda _: self._enqueue(end))

        while not end.done.done() and not loop.is_closed():
            if (step := self._next_step_during(callback)) is not None:
                self._run(step)
        if returned.done():
            returned.result()

    def _next_step_during(self, callback: _Callback) -> _Step | None:
        """Remove the first step that may run during a callback. If there is none, wait for a while and return None."""
        with self._changed:
            for step in self._queue:
                if not step.is_exclusive or step.begun_by is callback:
                    self._queue.remove(step)
                    return step
            self._changed.wait(LOOP_CHECK_SECONDS)
            return None

"""Steps: runs a group member's blocking operations in a thread, one at a time, while the event loop does the waiting.

Instead of waiting, the synchronous member raises `NothingYet` with the logs to wait for. The loop then watches the
wake-up socket, and repeats the step when records may be available. A step runs to completion even if its task is
canceled; another step then puts back the records that it fetched.
"""

import asyncio
import contextlib
import functools
from collections.abc import Callable
from concurrent.futures import Future, wait
from typing import Any, Final, TypeVar

from kafkalite.aio.context import Context
from kafkalite.errors import ClosedError, ConcurrentUseError
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS, DedicatedThread, outcome
from kafkalite.system.loop.waiting import NothingYet

T = TypeVar("T")

CANCELLED: Final = (asyncio.CancelledError, GeneratorExit)
"""The exceptions raised at an `await` when a task is canceled or a coroutine is closed."""


class OneTask:
    """A block for one task at a time. Any other gets a `ConcurrentUseError` with this message."""

    def __init__(self, message: str) -> None:
        self._message = message
        self._is_in_use = False

    def __enter__(self) -> None:
        if self._is_in_use:
            raise ConcurrentUseError(self._message)
        self._is_in_use = True

    def __exit__(self, *_: object) -> None:
        self._is_in_use = False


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
        self._last: Future[Any] | None = None
        self.one_task = OneTask(f"another task is taking records as this {self._name}: create one for each task")
        self._thread = DedicatedThread() if self._context.is_remote else None  # its steps wait for the network

    @property
    def is_idle(self) -> bool:
        """Whether no step is running. The loop may then use the member until the next step begins."""
        return self._last is None or self._last.done()

    @property
    def is_closed(self) -> bool:
        """Whether the store is being closed, so that no step can begin."""
        return self._context.threads.is_closed

    async def do(self, work: Callable[[], T]) -> T:
        """Run `work` after all earlier steps, and return its result. Canceling the task does not stop it."""
        return await outcome(self.begin(work))

    def begin(self, work: Callable[[], T]) -> "Future[T]":
        """Begin `work` after all earlier steps, without waiting for its result."""
        if self._thread is not None and not self.is_closed:
            self._last = done = self._thread.begin(work)
            return done
        self._last = done = self._context.threads.start(functools.partial(_after, self._last, work), self._pool)
        return done

    def begin_if_open(self, work: Callable[[], object]) -> None:
        """Like `begin`, for cleanup after a cancellation. Does nothing if the store is closing."""
        with contextlib.suppress(ClosedError):
            self.begin(work)

    async def take(self, take: Callable[[float | None], T], timeout: float | None, put_back: Callable[[], object]) -> T:
        """Return what a step takes; wait in the loop while there is nothing. `take` is given the seconds that are left.

        If the task is canceled, `put_back` runs next, because no task received the step's result.
        """
        deadline = Deadline(timeout)
        with self.one_task:
            while True:
                self._context.check_open()
                try:
                    return await self.do(functools.partial(take, deadline.timeout()))
                except CANCELLED:
                    self.begin_if_open(put_back)
                    raise
                except NothingYet as nothing:
                    interest, is_ready, soonest = nothing.interest, nothing.ready, nothing.deadline
                if not self._context.is_remote:  # otherwise the step itself has waited for a moment
                    await self._context.until(interest, is_ready, soonest, self._pool)


def _after(previous: "Future[Any] | None", work: Callable[[], T]) -> T:
    if previous is not None:
        wait([previous])
    return work()

"""What the sends of asyncio return, and how their errors reach the program.

A send takes effect when it is called, so its method is no `async def`. It still returns a `Coroutine`, because
`create_task` and `run_coroutine_threadsafe` accept nothing else. Unlike a native one, that need not be awaited.
It is no future: `asyncio.wait` would refuse what `ensure_future` returns for an object that is both.

An error is taken a moment after it is received, which lets the groups of this process continue
(`api.writing.unstored_sends`).
"""

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Generator, Sequence
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

from kafkalite.api.writing.failures import FailedRecords
from kafkalite.api.writing.pending_batch import PendingBatch
from kafkalite.api.writing.unstored_sends import ERROR_GRACE_SECONDS, unstored_sends
from kafkalite.runtime.noop import do_nothing
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import call_in_loop

T = TypeVar("T")

RETRIEVAL_POLL_SECONDS: Final = 0.1
"""How often to check whether a task's exception was retrieved. asyncio has no callback for that."""
PROPAGATION_ITERATIONS: Final = 10
"""The iterations of the loop in which an error can reach the program. Each task that it ends on the way takes one."""


class SendFailure:
    """The error of one call, and whether the program has it."""

    def __init__(self, error: BaseException, records: Sequence[tuple[FailedRecords, Collection[int]]] = ()) -> None:
        """`records` are those of a producer's call, as from `Pending.failures_of`."""
        self.error = error
        self._records = records
        self._is_taken = False
        self._awaiting_thread: int | None = None
        self._awaiting_task: asyncio.Task[Any] | None = None
        for failure, indexes in records:
            failure.awaited[self] = indexes

    def raise_in_task(self) -> NoReturn:
        """Raise the error in the running task, which has awaited the call."""
        self._awaiting_task = asyncio.current_task()
        self._awaiting_thread = threading.get_ident()
        loop = asyncio.get_running_loop()
        # Wait two iterations of the loop. If the error ends the task now, its done callbacks run in the first.
        loop.call_soon(loop.call_soon, self._take_once_received, Deadline(ERROR_GRACE_SECONDS))
        raise self.error

    def is_received(self) -> bool:
        """Return whether the program has the error."""
        if self._is_taken:
            return True
        task = self._awaiting_task
        # asyncio sets this flag while it would log "Task exception was never retrieved".
        is_left_in_task = task is not None and task._log_traceback
        return self._awaiting_thread is not None and not is_left_in_task

    def is_taken(self) -> bool:
        """Return whether a group in the calling thread may continue."""
        if self._awaiting_thread == threading.get_ident():
            # A blocking group in the loop's thread cannot wait for further iterations.
            return self.is_received()
        return self._is_taken

    def _take_once_received(self, grace_period: Deadline) -> None:
        loop = asyncio.get_running_loop()
        if self.is_received():
            # A `TaskGroup` that has retrieved the error cancels its parent. That must reach the group first.
            loop.call_soon(self.take)
        elif not grace_period.passed():
            loop.call_later(RETRIEVAL_POLL_SECONDS, self._take_once_received, grace_period)

    def take(self) -> None:
        """Let the groups continue. Repeating this is harmless."""
        self._is_taken = True
        self._awaiting_task = None
        for failure, indexes in self._records:
            failure.report(indexes)
            unstored_sends.take_errors(failure, indexes)
            failure.awaited.pop(self, None)


async def let_errors_propagate() -> None:
    """Let the tasks that wait for failed sends run, before their errors count as ignored."""
    for _ in range(PROPAGATION_ITERATIONS):
        await asyncio.sleep(0)


class Waiters:
    """The tasks of one loop that wait for sends. Waking the loop takes a system call, so they share that."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._futures: dict[PendingBatch, list[asyncio.Future[None]]] = {}
        self._done: deque[PendingBatch] = deque()
        self._is_loop_notified = False

    def until_outcome(self, batch: PendingBatch) -> asyncio.Future[None]:
        """Return a future for one task, which may cancel it."""
        future: asyncio.Future[None] = self.loop.create_future()
        if batch in self._futures:
            self._futures[batch].append(future)
        else:
            self._futures[batch] = [future]
            batch.after_outcome(partial(self._notify_loop, batch))
        return future

    def _notify_loop(self, batch: PendingBatch) -> None:
        self._done.append(batch)
        if not self._is_loop_notified:
            self._is_loop_notified = True
            call_in_loop(self.loop, self._wake_tasks)

    def _wake_tasks(self) -> None:
        # The flag is cleared first, so that a thread that finds it set can rely on the loop below.
        self._is_loop_notified = False
        while self._done:
            for future in self._futures.pop(self._done.popleft()):
                if not future.done():
                    future.set_result(None)

    def raise_in_tasks(self, error: BaseException) -> None:
        """Raise an unexpected error in the tasks whose sends have no outcome. Their records are still retried."""
        for batch, futures in self._futures.items():
            for future in futures:
                if not future.done() and not batch.has_outcome:
                    future.set_exception(error)


class OptionalWait(Coroutine[Any, Any, T]):
    """The coroutine `wait(argument)`, created on first use, so that dropping it causes no warning. It needs no loop."""

    __slots__ = ("_argument", "_coroutine", "_on_cancel", "_wait")

    def __init__(
        self,
        wait: Callable[[Any], Coroutine[Any, Any, T]],
        argument: object,
        on_cancel: Callable[[], None] = do_nothing,
    ) -> None:
        """`on_cancel` is called if a task is canceled before it starts, in which case no line of `wait` runs."""
        self._on_cancel = on_cancel
        self._wait = wait
        self._argument = argument
        self._coroutine: Coroutine[Any, Any, T] | None = None

    def __await__(self) -> Generator[Any, None, T]:
        return self._wait(self._argument).__await__()

    def _created(self) -> Coroutine[Any, Any, T]:
        if self._coroutine is None:
            self._coroutine = self._wait(self._argument)
        return self._coroutine

    def send(self, value: object, /) -> Any:
        # This is `_created`, inlined for speed.
        if self._coroutine is None:
            self._coroutine = self._wait(self._argument)
        return self._coroutine.send(value)

    def throw(self, *thrown: Any) -> Any:
        if self._coroutine is None:
            self._on_cancel()
        return self._created().throw(*thrown)

    def close(self) -> None:
        self._created().close()

"""Steps: a thread does what a group's member does under a lock, one step after another; the loop does the waiting.

The synchronous member does the work. Where it would wait it raises `NothingYet`, which names the logs to wait for. The
loop then watches the wake-up socket, and repeats the step when there may be records. A step runs to its end even if its
task is cancelled. Another step then puts back what it took.
"""

import asyncio
import contextlib
import functools
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, wait
from typing import Any, Final, NoReturn, TypeVar

from kafkalite.aio.context import Context
from kafkalite.aio.threads import COMMITS, OwnThread, outcome
from kafkalite.errors import ClosedError, ConcurrentUseError
from kafkalite.system import lifecycle
from kafkalite.system.clock import Deadline

T = TypeVar("T")

CANCELLED: Final = (asyncio.CancelledError, GeneratorExit)
"""What a cancelled task, or a coroutine that is closed, raises where it waits."""


class NothingYet(Exception):  # noqa: N818  (a signal between two steps, not an error)
    """There is nothing to hand out until one of these logs grows, `ready()` is true, or the deadline passes."""

    def __init__(self, log_ids: Iterable[int], ready: Callable[[], bool], deadline: Deadline) -> None:
        super().__init__()
        self.log_ids = list(log_ids)
        self.ready = ready
        self.deadline = deadline


def nothing_yet(log_ids: Iterable[int], ready: Callable[[], bool], deadline: Deadline) -> NoReturn:
    """Replaces `Wakeup.wait`: raise what the thread would wait for."""
    raise NothingYet(log_ids, ready, deadline)


class Steps:
    """The steps of one member, or of one transaction, in threads of this pool. Errors call it `name`."""

    def __init__(self, context: Context, name: str, pool: str = COMMITS) -> None:
        self._context = context
        self._name = name
        self._pool = pool
        self._begin_anew()
        lifecycle.reset_in_child(self._begin_anew)

    def _begin_anew(self) -> None:
        """Start without a step: at first, and in a forked child, which has none of the parent's threads."""
        self._last: Future[Any] | None = None
        self._is_taking = False
        self._thread = OwnThread() if self._context.is_remote else None  # its steps wait for the network

    @property
    def is_idle(self) -> bool:
        """Whether no step is running. The loop may then use the member until the next step begins."""
        return self._last is None or self._last.done()

    @property
    def are_over(self) -> bool:
        """Whether the store is being closed, so that no step can begin."""
        return self._context.threads.is_closed

    async def do(self, work: Callable[[], T]) -> T:
        """Run `work` after all earlier steps, and return its result. Cancelling the task does not stop it."""
        return await outcome(self.begin(work))

    def begin(self, work: Callable[[], T]) -> "Future[T]":
        """Begin `work` after all earlier steps, without waiting for its result."""
        if self._thread is not None and not self.are_over:
            self._last = done = self._thread.begin(work)
            return done
        self._last = done = self._context.threads.start(functools.partial(_after, self._last, work), self._pool)
        return done

    def begin_if_open(self, work: Callable[[], object]) -> None:
        """Like `begin`, for a task that is being cancelled. Does nothing if the store is being closed, which does the
        same work.
        """
        with contextlib.suppress(ClosedError):
            self.begin(work)

    async def take(self, take: Callable[[float | None], T], timeout: float | None, put_back: Callable[[], object]) -> T:
        """Return what a step takes; wait in the loop while there is nothing. `take` is given the seconds that are left.

        If the task is cancelled, the next step is `put_back`, as no task got what the step took.
        """
        deadline = Deadline(timeout)
        with self.one_task():
            while True:
                self._context.use()
                try:
                    return await self.do(functools.partial(take, deadline.timeout()))
                except CANCELLED:
                    self.begin_if_open(put_back)
                    raise
                except NothingYet as nothing:
                    log_ids, is_there, soonest = nothing.log_ids, nothing.ready, nothing.deadline
                if not self._context.is_remote:  # otherwise the step itself has waited for a moment
                    await self._context.watch().until(log_ids, functools.partial(self._ready, is_there), soonest)

    def _ready(self, is_there: Callable[[], bool]) -> bool:
        self._context.use()
        return not self._context.may_look() or is_there()  # if the index is locked, a thread looks

    @contextlib.contextmanager
    def one_task(self) -> Iterator[None]:
        """Let one task at a time take records; raises `ConcurrentUseError`."""
        if self._is_taking:
            raise ConcurrentUseError(f"another task is taking records as this {self._name}: create one for each task")
        self._is_taking = True
        try:
            yield
        finally:
            self._is_taking = False


def _after(previous: "Future[Any] | None", work: Callable[[], T]) -> T:
    if previous is not None:
        wait([previous])
    return work()

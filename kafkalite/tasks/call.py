"""Calls a task's function, plain or async, within its timeout."""

import asyncio
import os
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine
from contextlib import nullcontext, suppress
from itertools import islice
from typing import Any, Final, NamedTuple

from kafkalite import Backoff
from kafkalite.errors import ConfigError, TaskTimeoutError
from kafkalite.system import descriptors
from kafkalite.tasks.context import TaskContext
from kafkalite.tasks.state import MAX_VALUE_BYTES
from kafkalite.workers import time_limit
from kafkalite.workers.framework import (
    FUTURES,
    AttemptFailure,
    await_in_loop,
    cancelable,
    discard_returned_work,
    is_lazy_iterator,
)

_loops_by_pid: Final[dict[int, asyncio.AbstractEventLoop]] = {}


class Call(NamedTuple):
    """How the current code runs a task."""

    function: Callable[[TaskContext], object]
    encode: Callable[[Any], bytes]
    """Converts the return value to JSON."""
    retries: int
    backoff: Backoff | None
    """With None, only `RetryAfter` causes a retry."""
    timeout: float | None
    takes_context: bool = False
    """Whether the task can use `context.transaction`."""

    def max_attempts(self, failure: AttemptFailure) -> int:
        """Return how many attempts a task has that fails in this way."""
        may_retry = self.backoff is not None or failure.delay is not None
        return self.retries + 1 if may_retry else 1

    def timeout_text(self) -> str:
        """Return the message of a `TaskTimeoutError`."""
        if self.timeout is None:
            return "the task exceeded its timeout"
        return f"the task exceeded its timeout of {self.timeout:g} s"

    def run(self, context: TaskContext) -> object:
        """Return the function's value, or raise its exception. In a worker, a timeout raises `Overdue`."""
        with cancelable(), context._reading() if self.takes_context else nullcontext():
            with time_limit(self.timeout):
                value = _evaluated(self.function(context))
            if not isinstance(value, Awaitable):
                return value
            value, error, is_timed_out = await_in_loop(self.timeout, _awaited(value), _event_loop())

        if is_timed_out:
            # There is no worker to replace, as in `run_due`.
            # The cause of asyncio's `TimeoutError` is the cancellation, whose traceback shows where the task hung.
            if error is not None and error.__cause__ is not None:
                error = error.__cause__
            raise TaskTimeoutError(self.timeout_text()) from error
        if error is not None:
            raise error
        return value


def _evaluated(value: object) -> object:
    """Run a lazy iterator as a part of its task, whose timeout, transaction and wait for sends then cover it."""
    if not is_lazy_iterator(value):
        return value
    # An endless one stops when it is too large to be stored.
    return list(islice(value, MAX_VALUE_BYTES))


async def _awaited(awaitable: Awaitable[object]) -> object:
    return _evaluated(await awaitable)


def refuse_returned_work(value: object) -> None:
    """Raise `ConfigError` if a task's value is work that nobody will run or wait for."""
    # Unlike a handler, a task has a use for its value, which may just happen to be awaitable, like an ORM's model.
    if not isinstance(value, (AsyncGenerator, Coroutine, *FUTURES)):
        return
    work = discard_returned_work(value)
    if work is not None:
        raise ConfigError(f"the task returned {work.kind}, so its work was not done: {work.advice}")


def _event_loop() -> asyncio.AbstractEventLoop:
    """Return the loop that all async tasks of a process share, so that they can share clients."""
    pid = os.getpid()
    if pid not in _loops_by_pid:
        descriptors.fill_standard()
        loop = asyncio.new_event_loop()
        if _loops_by_pid.setdefault(pid, loop) is loop:
            threading.Thread(target=_run_forever, args=(loop,), name="kafkalite-tasks-loop", daemon=True).start()
        else:
            loop.close()  # Another thread was faster.
    return _loops_by_pid[pid]


def _run_forever(loop: asyncio.AbstractEventLoop) -> None:
    while True:
        with suppress(SystemExit, KeyboardInterrupt):  # An `asyncio.Task` that a task has created may raise these.
            loop.run_forever()

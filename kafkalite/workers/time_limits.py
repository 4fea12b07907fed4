"""A worker's side of time limits. `timeouts` has the supervisor's side.

The attempt of an overdue call never ends, even if the call returns later: it stays in its seat until the supervisor
kills the worker. Both processes read the deadline from that seat, so they need no message to agree that it has passed.

A coroutine is canceled first, so that it can clean up. It becomes overdue when it ends, or after `CANCEL_SECONDS`. Only
the kill stops the threads and subprocesses that it may have started, which must not run beside its retry.

A `cancelable` block that is canceled (`control`) gets a limit at that moment. Unlike after a timeout, the attempt of
blocking code ends normally if the block ends before the kill.
"""

import asyncio
import itertools
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from typing import Final, NamedTuple

from kafkalite.errors import ConfigError
from kafkalite.runtime import mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers import stacks
from kafkalite.workers.attempt import Attempt
from kafkalite.workers.messages import Hang

CANCEL_SECONDS: Final = 5.0
"""How long a coroutine may take to end after a timeout has canceled it."""
BLOCKING_CANCEL_MS: Final = 250
"""How long canceled blocking code may continue. If it is nearly done, that saves its worker."""
MAX_LIMIT_MS: Final = 2**62
"""A longer limit would not fit into a seat."""

current_attempt: Final[ContextVar[Attempt | None]] = ContextVar("attempt", default=None)
_limits_lock: Final = mutex.Lock()
_block_ids: Final = itertools.count(1)


class Overdue(BaseException):
    """Unwinds a handler that has left a `time_limit` too late, so that it stores no outcome."""


@contextmanager
def time_limit(seconds: float | None) -> Iterator[None]:
    """Fail the current attempt if a block in a handler takes too long. Outside a worker, this does nothing.

    The pool then replaces the worker, as for `job_timeout`. If the block ends before that, it raises a `BaseException`
    that must not be caught. Of several limits, including `job_timeout`, the earliest applies.

    It also works in a thread with a copy of the handler's context, as in `asyncio.to_thread`, until the handler ends.

    Args:
        seconds: How long the block may take. `None` means no limit.

    Raises:
        ConfigError: `seconds` is not more than 0.
    """
    if seconds is not None and not seconds > 0:
        raise ConfigError(f"seconds={seconds!r} is not valid: pass more than 0, or None for no limit")
    with _limit(seconds, grace_seconds=0):
        yield


@contextmanager
def _limit(seconds: float | None, grace_seconds: float) -> Iterator[None]:
    """Make the current attempt overdue if the block takes longer than `seconds` plus `grace_seconds`."""
    attempt = current_attempt.get()
    if seconds is None or attempt is None:
        yield
        return

    length_ms = _length_ms(seconds)
    own_limit = (clock.awake_ms() + length_ms + round(1000 * grace_seconds), length_ms)
    with _limits_lock:
        _publish_limits(attempt, (*attempt.limits, own_limit))

    try:
        yield
    finally:
        if attempt.outcome is None and attempt.is_overdue():
            # The limit stays in the seat, where the supervisor finds it.
            raise Overdue
        with _limits_lock:
            _publish_limits(attempt, tuple(limit for limit in attempt.limits if limit is not own_limit))


def _length_ms(seconds: float) -> int:
    return max(1, round(min(1000 * seconds, MAX_LIMIT_MS)))


def _publish_limits(attempt: Attempt, limits: tuple[tuple[int, int], ...]) -> None:
    """Set an attempt's open limits, each an end and a length in ms, and show the earliest one in its seat."""
    if attempt.outcome is not None:
        # This thread has outlived the attempt, whose seat may belong to another one by now.
        return

    attempt.limits = limits
    seat = attempt.seat
    seat.limit_end_ms, seat.limit_ms = min(limits, default=(0, 0))
    seat.thread_id = threading.get_ident()


@contextmanager
def cancelable() -> Iterator[None]:
    """Mark the part of a handler that `PoolControl.cancel` can stop. Outside a worker, this does nothing."""
    attempt = current_attempt.get()
    if attempt is None or attempt.seat.block_id:
        yield
        return

    seat = attempt.seat
    seat.block_began_ms = clock.awake_ms()
    seat.cancel_grace_ms = BLOCKING_CANCEL_MS
    seat.block_id = next(_block_ids)  # This comes last, because the supervisor reads the other fields from now on.
    try:
        yield
    finally:
        # The threads of an overdue call may still run, so `PoolControl` must still find its block.
        if not attempt.is_overdue():
            seat.block_id = 0


def is_pool_stopping() -> bool:
    """Return whether this is a handler in a pool that waits for it to end."""
    attempt = current_attempt.get()
    return attempt is not None and not attempt.may_continue()


def is_crash_excused() -> bool:
    """Return whether this is a handler whose record loses no delivery if the worker crashes: see `suspects`."""
    attempt = current_attempt.get()
    return attempt is not None and attempt.turn is not None and attempt.turn.is_excused


# Coroutines


class Awaited(NamedTuple):
    """How a coroutine has ended."""

    value: object
    error: BaseException | None
    is_timed_out: bool
    """Whether it has exceeded its limit or was canceled, even if it has suppressed the cancellation."""


async def await_within(seconds: float | None, start: Callable[[], Awaitable[object]]) -> Awaited:
    """Await the result of `start()`, and cancel it after this many seconds. Any exception is returned."""
    attempt = current_attempt.get()
    if attempt is not None:
        attempt.loop = asyncio.get_running_loop()
        attempt.task = asyncio.current_task()
        attempt.seat.thread_id = threading.get_ident()

    is_cancelable = attempt is not None and attempt.seat.block_id != 0
    if seconds is None and not is_cancelable:
        # Even a timer that never expires takes longer than a short handler.
        try:
            return Awaited(await start(), None, is_timed_out=False)
        except BaseException as raised:  # noqa: BLE001  (the user's code may raise anything)
            return Awaited(None, raised, is_timed_out=False)

    value = None
    error = None
    timer = _CancelTimer(seconds, attempt)
    try:
        async with timer.timeout:
            value = await start()
    except BaseException as raised:  # noqa: BLE001  (the user's code may raise anything)
        error = raised
    timer.close()

    try:
        return Awaited(value, error, timer.is_exceeded())
    finally:
        del error  # Its traceback refers to this frame, and the cycle would keep the handler's objects alive.


def await_in_loop(seconds: float | None, awaitable: Awaitable[object], loop: asyncio.AbstractEventLoop) -> Awaited:
    """Run `await_within` in the event loop of another thread, and wait for it.

    Raises:
        Overdue: The coroutine has timed out or was canceled, and this is a worker.
    """
    attempt = current_attempt.get()
    if attempt is not None:
        # `describe_hang` needs the loop even if that is blocked before the coroutine starts.
        attempt.loop = loop
        attempt.seat.cancel_grace_ms = round(1000 * CANCEL_SECONDS)

    with _limit(seconds, CANCEL_SECONDS):
        awaited = asyncio.run_coroutine_threadsafe(await_within(seconds, lambda: awaitable), loop).result()

    if awaited.is_timed_out and attempt is not None:
        make_overdue(attempt, seconds)
        raise Overdue
    return awaited


def make_overdue(attempt: Attempt, limit_seconds: float | None = None) -> None:
    """Make an attempt overdue now, because its coroutine has ended after a timeout or a cancellation.

    The log names `limit_seconds` as the exceeded limit, or by default `job_timeout`.
    """
    if attempt.stack_at_timeout is None:
        attempt.stack_at_timeout = ""  # The coroutine has blocked the loop, and ended before it could be canceled.

    length_ms = 0 if limit_seconds is None else _length_ms(limit_seconds)
    expired_limit = (clock.awake_ms() - 1, length_ms)
    with _limits_lock:
        _publish_limits(attempt, (*attempt.limits, expired_limit))


class _CancelTimer:
    """Makes `timeout` expire by the awake clock. On Windows, the loop's own clock also counts suspended time."""

    def __init__(self, seconds: float | None, attempt: Attempt | None) -> None:
        self.timeout = asyncio.timeout(None)
        self._deadline = Deadline(seconds)
        self._attempt = attempt
        self._has_fired = False
        self._is_closed = False
        self._handle: asyncio.TimerHandle | None = None
        if seconds is not None:
            self._schedule()

        if attempt is not None and attempt.seat.block_id:
            loop = asyncio.get_running_loop()
            attempt.cancel_coroutine = partial(loop.call_soon_threadsafe, self._expire_if_canceled)
            # The request may have arrived before the coroutine has started.
            loop.call_soon(self._expire_if_canceled)

    def is_exceeded(self) -> bool:
        """Return whether a coroutine that has just ended was canceled, or has blocked the loop beyond its limit."""
        # If another coroutine has blocked the loop instead, the timer has had its turn before this one ended.
        has_blocked = self._deadline.passed() and not self._has_fired
        return self.timeout.expired() or has_blocked

    def _schedule(self) -> None:
        self._handle = asyncio.get_running_loop().call_later(self._deadline.left(), self._expire_if_due)

    def _expire_if_due(self) -> None:
        if self._deadline.passed():
            self._expire()
        else:
            self._schedule()

    def _expire_if_canceled(self) -> None:
        if self._attempt is not None and self._attempt.seat.is_canceled():
            self._expire()

    def _expire(self) -> None:
        if self._has_fired or self._is_closed:
            return
        if self._attempt is not None and self._attempt.task is not None:
            self._attempt.stack_at_timeout = stacks.of_task(self._attempt.task)
        self._has_fired = True
        self.timeout.reschedule(0)

    def close(self) -> None:
        self._is_closed = True
        if self._handle is not None:
            self._handle.cancel()
        if self._attempt is not None:
            self._attempt.cancel_coroutine = do_nothing


def describe_hang(attempt: Attempt, seat_index: int) -> Hang:
    """Say where an overdue call is. Any thread may call this."""
    if attempt.stack_at_timeout is not None:
        return Hang(seat_index, attempt.stack_at_timeout, is_blocked=False)

    stack = stacks.of_thread(attempt.seat.thread_id)
    if attempt.loop is None:
        return Hang(seat_index, stack, is_blocked=False)

    # The coroutine was not canceled in time, so the task that is running now has probably blocked the loop.
    running_task = asyncio.current_task(attempt.loop)
    blocker = None if running_task is None else _attempt_of(running_task)
    is_blocked = blocker is not None and blocker is not attempt and blocker.outcome is None
    return Hang(seat_index, stack, is_blocked)


def _attempt_of(task: "asyncio.Task[object]") -> Attempt | None:
    """Return the attempt that a task runs, or that has created it."""
    return task.get_context().get(current_attempt)

"""An attempt: one call of the handler for one record, blocking or as a task, and its outcome."""

import asyncio
import inspect
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from enum import Enum
from typing import Any, Final, NamedTuple, Protocol

from kafkalite.api.handle import Owner
from kafkalite.api.retries import Defer, DoNotRetry, RetryAfter
from kafkalite.common.backoff import Backoff
from kafkalite.errors import ConfigError, text_of
from kafkalite.model import Record
from kafkalite.noop import always
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers.messages import DEADLINE, LIMIT, Turn


class Outcome(Enum):
    """How an attempt ended, unless it was with a `AttemptFailure`."""

    HANDLED = "the handler returned"
    NOT_AWAITED = "the handler returned work that nobody awaits"
    RECALLED = "the supervisor took the record back before the handler was called"
    ABANDONED = "the process is exiting"


class AttemptFailure(NamedTuple):
    """An exception and its traceback, as text. The exception itself would keep the handler's objects alive."""

    text: str
    lines: str = ""
    delay: float | None = None
    """The seconds of a `RetryAfter` or `Defer`."""
    is_final: bool = False
    is_deferred: bool = False
    traceback: str = ""
    """For a dead letter. `lines` is for the log, and is empty if the exception only steers the retries."""

    def next_delay(self, attempt: int, max_attempts: int, backoff: Backoff) -> float | None:
        """Return the seconds until the next attempt, or `None` if there is none. `attempt` is counted from 1."""
        if self.is_final or (attempt >= max_attempts and not self.is_deferred):
            return None
        return backoff.delay(attempt) if self.delay is None else self.delay


NO_EXCEPTION: Final = AttemptFailure("")
_EXITED: Final = AttemptFailure("the exit of its worker")


@dataclass(slots=True, eq=False)
class Attempt:
    """A record that is in flight."""

    record: Record[Any, Any]
    log_id: int
    number: int
    """Counted from 1."""
    turn: Turn | None
    """The supervisor's permission, if the record may be a suspect."""
    retention_ms: float
    """That of the record's topic."""
    recalls: int = 0
    """The value of `RECALLS` before the record was acquired."""
    seat: int = 0
    outcome: Outcome | AttemptFailure = Outcome.ABANDONED
    cause: AttemptFailure = _EXITED
    """Why it was abandoned."""
    limits: tuple[tuple[int, int], ...] = ()
    """The deadline and the length of each open `time_limit`, in ms."""


class Worker(Owner, Protocol):
    """What `ConsumerWork` and `ShareWork` need of their process."""

    def finish(self, is_awaited: Callable[[Attempt], bool] = always) -> None:
        """Wait for running attempts, by default for all, and apply their outcomes."""

    def between_tasks(self) -> AbstractContextManager[None]:
        """Return the block in which to acquire records."""


current: Final[ContextVar[tuple[Any, Attempt | None]]] = ContextVar("attempt", default=(None, None))
"""In a handler: the worker's shared memory, and the attempt."""
_limits_lock: Final = threading.Lock()


@contextmanager
def time_limit(seconds: float | None) -> Iterator[None]:
    """Have the pool kill this worker if a block in a handler takes too long. Outside a worker, this does nothing.

    It also works in a thread with a copy of the handler's context, as in `asyncio.to_thread`, until the handler ends.
    Of several limits, including `job_timeout`, the earliest applies.

    Args:
        seconds: How long the block may take. `None` means no limit.

    Raises:
        ConfigError: `seconds` is not more than 0.
    """
    if seconds is not None and not seconds > 0:
        raise ConfigError(f"seconds={seconds!r} is not valid: pass more than 0, or None for no limit")
    words, attempt = current.get()
    if seconds is None or attempt is None:
        yield
        return
    length_ms = max(1, round(min(1000 * seconds, 2**62)))
    own = clock.awake_ms() + length_ms, length_ms

    def publish(*added: tuple[int, int]) -> None:
        with _limits_lock:
            attempt.limits = (*(one for one in attempt.limits if one is not own), *added)
            earliest = min(attempt.limits, default=(0, 0))
            if attempt.outcome is Outcome.ABANDONED:  # otherwise it has ended, and the seat may be another job's
                words[attempt.seat + DEADLINE], words[attempt.seat + LIMIT] = earliest

    publish(own)
    try:
        yield
    finally:
        publish()


def failure_of(error: BaseException) -> AttemptFailure:
    """Describe an exception of the user's code, without the frame that caught it."""
    with suppress(Exception):  # its attributes are the user's code too
        return _described(error)
    return AttemptFailure(_text(error))


def _described(error: BaseException) -> AttemptFailure:
    frames = error.__traceback__ and error.__traceback__.tb_next
    lines = "\n".join(text_of(one).rstrip() for one in traceback.format_exception(type(error), error, frames))
    leaves = sorted(_leaves(error), key=lambda one: not isinstance(one, DoNotRetry))
    text = text_of("; ".join(dict.fromkeys(map(_text_with_cause, leaves))))
    delay = max((one.seconds for one in leaves if isinstance(one, RetryAfter | Defer)), default=None)
    is_deliberate = isinstance(error, RetryAfter | Defer | DoNotRetry) and error.__context__ is None
    is_final, is_deferred = isinstance(leaves[0], DoNotRetry), all(isinstance(one, Defer) for one in leaves)
    return AttemptFailure(text, "" if is_deliberate else f"\n{lines.rstrip()}", delay, is_final, is_deferred, lines)


def _leaves(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and its subgroups, or else the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for one in error.exceptions for leaf in _leaves(one)]
    return [error]


def _text_with_cause(error: BaseException) -> str:
    cause = error.__cause__ if isinstance(error, RetryAfter | Defer | DoNotRetry) else None
    return _text(error) if cause is None else f"{_text(error)} (from {_text(cause)})"


def _text(error: BaseException) -> str:
    return f"{type(error).__name__}: {text_of(error)}".removesuffix(": ")


def call(handler: Callable[..., object], *arguments: object) -> Outcome | AttemptFailure:
    """Call a blocking handler."""
    try:
        result = handler(*arguments)
    except Exception as error:  # noqa: BLE001  (a handler may raise anything)
        return failure_of(error)
    return _not_awaited(result) if result is not None and inspect.isawaitable(result) else Outcome.HANDLED


async def call_async(
    seconds: float | None, handler: Callable[..., Any], *arguments: object
) -> Outcome | AttemptFailure:
    """Await a handler, and cancel it after this many seconds."""
    limit, deadline, loop = asyncio.timeout(None), Deadline(seconds), asyncio.get_running_loop()
    timer: asyncio.TimerHandle | None

    def check() -> None:  # on Windows, the loop's own clock counts suspended time
        nonlocal timer
        timer = loop.call_later(deadline.left(), check) if not deadline.passed() else None
        limit.reschedule(None if timer else 0)

    timer = None if seconds is None else loop.call_later(seconds, check)
    try:
        async with limit:
            result = await handler(*arguments)
    except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001  (as above)
        outcome: Outcome | AttemptFailure = failure_of(error)
    else:
        outcome = _not_awaited(result) if inspect.iscoroutine(result) else Outcome.HANDLED
    finally:
        if timer:
            timer.cancel()
    if limit.expired():  # even if the handler suppressed the cancellation
        failure = outcome if isinstance(outcome, AttemptFailure) else NO_EXCEPTION
        return failure._replace(text=f"a timeout after job_timeout={seconds:g} s", is_deferred=False)
    return outcome


def _not_awaited(result: object) -> Outcome:
    if inspect.iscoroutine(result):
        result.close()
    return Outcome.NOT_AWAITED

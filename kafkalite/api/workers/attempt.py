"""An attempt: one call of the handler for one record, blocking or as a task, and its outcome."""

import asyncio
import inspect
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple

from kafkalite.api.retries import DoNotRetry, RetryAfter
from kafkalite.model import Record


class Outcome(Enum):
    """How an attempt ended, unless it was with a `Failure`."""

    HANDLED = "the handler returned"
    NOT_AWAITED = "the handler returned work that nobody awaits"
    ABANDONED = "the process is exiting"


class Failure(NamedTuple):
    """An exception and its traceback, as text. The exception itself would keep the handler's objects alive."""

    text: str
    lines: str = ""
    delay: float | None = None
    """The seconds of a `RetryAfter`."""
    is_final: bool = False


@dataclass(slots=True, eq=False)
class Attempt:
    """A record that is in flight."""

    record: Record[Any, Any]
    log_id: int
    number: int
    """Counted from 1."""
    runs_alone: bool
    """Whether the record was in flight when a worker died. If that happens again, it must be the only suspect."""
    seat: int = 0
    outcome: Outcome | Failure = Outcome.ABANDONED


def failure_of(error: BaseException) -> Failure:
    """Describe an exception of the user's code, without the frame that caught it."""
    frames = error.__traceback__ and error.__traceback__.tb_next
    lines = "".join(traceback.format_exception(type(error), error, frames))
    text = f"{type(error).__name__}: {error}".removesuffix(": ")
    if isinstance(error, RetryAfter | DoNotRetry) and error.__cause__ is not None:
        text += f" (from {type(error.__cause__).__name__}: {error.__cause__})"
    delay = error.seconds if isinstance(error, RetryAfter) else None
    is_deliberate = isinstance(error, RetryAfter | DoNotRetry) and error.__context__ is None
    return Failure(text, "" if is_deliberate else f"\n{lines.rstrip()}", delay, isinstance(error, DoNotRetry))


def call(handler: Callable[..., object], *arguments: object) -> Outcome | Failure:
    """Call a blocking handler."""
    try:
        result = handler(*arguments)
    except Exception as error:  # noqa: BLE001  (a handler may raise anything)
        return failure_of(error)
    return _not_awaited(result) if result is not None and inspect.isawaitable(result) else Outcome.HANDLED


async def call_async(seconds: float | None, handler: Callable[..., Any], *arguments: object) -> Outcome | Failure:
    """Await a handler, and cancel it after this many seconds."""
    limit = asyncio.timeout(seconds)
    try:
        async with limit:
            result = await handler(*arguments)
    except asyncio.CancelledError as error:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        return failure_of(error)  # something that the handler awaited was canceled
    except Exception as error:  # noqa: BLE001  (as above)
        failure = failure_of(error)
        return failure._replace(text=f"a timeout after job_timeout={seconds:g} s") if limit.expired() else failure
    return _not_awaited(result) if inspect.iscoroutine(result) else Outcome.HANDLED


def _not_awaited(result: object) -> Outcome:
    if inspect.iscoroutine(result):
        result.close()
    return Outcome.NOT_AWAITED

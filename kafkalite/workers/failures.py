"""Why an attempt has failed, and what its exception says about the next attempt."""

import traceback
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple

from kafkalite.api.retries import Defer, DoNotRetry, RetryAfter
from kafkalite.errors import text_of
from kafkalite.system.backoff import Backoff

_RETRY_SIGNALS: Final = (RetryAfter, Defer, DoNotRetry)
"""The exceptions with which a handler controls its retries."""


class PoolFailure(SystemExit):
    """A framework's handler raises this if no worker could do better. The pool stops with a `WorkerError`."""


class AttemptFailure(NamedTuple):
    """An exception and its traceback, as text. The exception itself would keep the handler's objects alive."""

    text: str
    lines: str = ""
    """The traceback for the log, after a line break. It is empty if the exception only controls the retries."""
    delay: float | None = None
    """The seconds of a `RetryAfter` or `Defer`."""
    is_final: bool = False
    """Whether a retry is ruled out, as by `DoNotRetry`."""
    is_deferred: bool = False
    """Whether the handler has raised only `Defer`, which uses no attempt."""
    traceback: str = ""
    """The traceback for a dead letter."""
    kind: str = "an error"
    """The exception's type, or "a timeout". Unlike `text`, it never quotes the record, so anyone may see it."""

    def next_delay(self, attempt: int, max_attempts: int, backoff: Backoff) -> float | None:
        """Return the seconds until the next attempt, or `None` if there is none. `attempt` is counted from 1."""
        is_exhausted = attempt >= max_attempts and not self.is_deferred
        if self.is_final or is_exhausted:
            return None
        if self.delay is None:
            return backoff.delay(attempt)
        return self.delay


NO_EXCEPTION: Final = AttemptFailure("")


def failure_with_stack(text: str, stack: str) -> AttemptFailure:
    """Describe a timeout, with the stack at which the attempt hung, if that is known."""
    if not stack:
        return AttemptFailure(text, kind=text)
    return AttemptFailure(text, lines=f"\n{stack.rstrip()}", traceback=stack, kind=text)


def failure_of(error: BaseException) -> AttemptFailure:
    """Describe an exception of the user's code, without the frame that caught it."""
    with suppress(Exception):  # The exception's attributes are the user's code too.
        return _describe(error)
    return AttemptFailure(_text(error), kind=_type_name(error))


def _describe(error: BaseException) -> AttemptFailure:
    frames = error.__traceback__
    if frames is not None:
        frames = frames.tb_next
    parts = traceback.format_exception(type(error), error, frames)
    traceback_text = "\n".join(text_of(part).rstrip() for part in parts)

    # A `DoNotRetry` decides the outcome of an exception group, so it is named first.
    leaves = sorted(_leaves(error), key=lambda leaf: not isinstance(leaf, DoNotRetry))
    distinct_texts = dict.fromkeys(_with_cause(leaf, _text) for leaf in leaves)
    distinct_types = dict.fromkeys(_with_cause(leaf, _type_name) for leaf in leaves)
    delays = [leaf.seconds for leaf in leaves if isinstance(leaf, RetryAfter | Defer)]
    is_deliberate = isinstance(error, _RETRY_SIGNALS) and error.__context__ is None

    return AttemptFailure(
        text=text_of("; ".join(distinct_texts)),
        lines="" if is_deliberate else f"\n{traceback_text.rstrip()}",
        delay=max(delays, default=None),
        is_final=isinstance(leaves[0], DoNotRetry),
        is_deferred=all(isinstance(leaf, Defer) for leaf in leaves),
        traceback=traceback_text,
        kind=", ".join(distinct_types),
    )


def _leaves(error: BaseException) -> list[BaseException]:
    """Return the exceptions in a group and its subgroups, or else the exception itself."""
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in _leaves(member)]
    return [error]


def _with_cause(error: BaseException, describe: Callable[[BaseException], str]) -> str:
    if isinstance(error, _RETRY_SIGNALS) and error.__cause__ is not None:
        return f"{describe(error)} (from {describe(error.__cause__)})"
    return describe(error)


def _type_name(error: BaseException) -> str:
    return type(error).__name__


def _text(error: BaseException) -> str:
    return f"{_type_name(error)}: {text_of(error)}".removesuffix(": ")

"""The caller's timeout, which bounds every request to a server that is made inside the call.

A public call runs its work `within` its deadline, and whatever waits for the network asks for its `allowance`. Even
after the deadline a request gets `GRACE_SECONDS`, or a timeout of 0 could achieve nothing. That ends with the first
request that runs out of time. Code of the application, such as a callback, runs `unlimited`.
"""

import math
import threading
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, TypeVar, cast

from kafkalite.errors import KafkaTimeoutError
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline

T = TypeVar("T")

GRACE_SECONDS: Final = 1.0
MIN_STEP_SECONDS: Final = 3.0
"""The least time for a step that a later call cannot make up for. It covers a usual failover."""


class _Limit:
    def __init__(self, deadline: Deadline) -> None:
        self.deadline, self.grace = deadline, GRACE_SECONDS
        self.thread = threading.get_ident()
        """A new thread may inherit the context, but is not part of the call."""


_limit: Final = ContextVar[_Limit | None]("kafkalite.limit", default=None)


def within(deadline: Deadline, work: Callable[..., T], *arguments: object) -> T:
    """Return `work(*arguments)`, whose requests raise `KafkaTimeoutError` soon after the deadline."""
    outer = _limit.get()
    try:
        _limit.set(_Limit(deadline))
        return work(*arguments)
    finally:
        _limit.set(outer)


def unlimited(work: Callable[..., T], *arguments: object) -> T:
    """Return `work(*arguments)`, regardless of the current call's deadline."""
    return within(Deadline(None), work, *arguments)


def patiently(timeout: float | None, work: Callable[..., T], *arguments: object) -> T:
    """Like `within`, with at least `MIN_STEP_SECONDS`."""
    return within(Deadline(None if timeout is None else max(timeout, MIN_STEP_SECONDS)), work, *arguments)


def following(deadline: Deadline, work: Callable[..., T], *arguments: object) -> T:
    """Like `within`, but repeat the work while the server is down. Raises StopIteration at the deadline."""
    while True:
        try:  # not `suppress`: Ctrl-C in its `__exit__` would drop the result
            return within(deadline, work, *arguments)
        except KafkaTimeoutError:
            if deadline.passed():
                raise StopIteration from None


def allowance() -> float:
    """Return the seconds that a request may take if it starts now. They are infinite without a deadline."""
    limit = _limit.get()
    return max(limit.deadline.left(), limit.grace) if limit and limit.thread == threading.get_ident() else math.inf


def timed_out(message: str) -> KafkaTimeoutError:
    """Return the error for a request that ran out of time. Later ones of the same call end at its deadline."""
    if (limit := _limit.get()) and limit.thread == threading.get_ident():
        limit.grace = 0
    return KafkaTimeoutError(message)


class Resumable:
    """A step that continues in a thread if its caller runs out of time. The next call gets its outcome.

    So a server that is slower than every single call's timeout still makes progress.
    """

    def __init__(self) -> None:
        self._thread = BackgroundThread("kafkalite-request")
        self._outcomes: list[Any] | None = None
        """While a step is pending, the list to which it appends its result or its error."""

    def run(self, work: Callable[[], T], *, is_repeatable: bool = False) -> T:
        """Finish the pending step, or else `work`. Work that is repeatable is first tried in the calling thread."""
        is_resumed = self._outcomes is not None
        if not is_resumed and (is_repeatable or allowance() == math.inf):
            try:
                return work()
            except KafkaTimeoutError:
                if allowance():
                    raise
        if (outcomes := self._outcomes) is None:
            self._thread.after(0, partial(_record, work, outcomes := []))
            self._outcomes = outcomes
        if not outcomes and not self._thread.finish(min(allowance(), threading.TIMEOUT_MAX)):
            raise timed_out("the server has not responded yet")
        self._outcomes = None
        if is_resumed and isinstance(outcomes[0], KafkaTimeoutError):  # that was an earlier call's attempt
            return self.run(work, is_repeatable=is_repeatable)
        if isinstance(outcomes[0], BaseException):
            raise outcomes.pop()
        return cast("T", outcomes[0])


def _record(work: Callable[[], object], outcomes: list[Any]) -> None:
    try:
        outcomes.append(work())
    except BaseException as error:  # noqa: BLE001  (raised by `run`)
        outcomes.append(error)

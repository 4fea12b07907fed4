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
MIN_PATIENT_SECONDS: Final = 3.0
"""The minimum time for work that a later call cannot make up for. It covers a usual failover."""


class _Limit:
    """The time limit of one call."""

    def __init__(self, deadline: Deadline) -> None:
        self.deadline = deadline
        self.grace = GRACE_SECONDS
        self.thread = threading.get_ident()
        """The thread that makes the call. A new thread may inherit the context, but is not part of the call."""


_limit: Final = ContextVar[_Limit | None]("kafkalite.limit", default=None)


def within[T](deadline: Deadline, work: Callable[..., T], *arguments: object) -> T:
    """Return `work(*arguments)`, whose requests raise `KafkaTimeoutError` soon after the deadline."""
    outer_limit = _limit.get()
    try:
        # The limit is set inside the `try`, so that an interrupt right after this line cannot leave it in place.
        _limit.set(_Limit(deadline))
        return work(*arguments)
    finally:
        _limit.set(outer_limit)


def unlimited[T](work: Callable[..., T], *arguments: object) -> T:
    """Return `work(*arguments)`, regardless of the current call's deadline."""
    return within(Deadline(None), work, *arguments)


def patiently[T](timeout: float | None, work: Callable[..., T], *arguments: object) -> T:
    """Like `within`, but allow at least `MIN_PATIENT_SECONDS`, for work that a later call cannot make up for."""
    if timeout is not None:
        timeout = max(timeout, MIN_PATIENT_SECONDS)
    return within(Deadline(timeout), work, *arguments)


def following[T](deadline: Deadline, work: Callable[..., T], *arguments: object) -> T:
    """Like `within`, but repeat the work while the server is down. Raises StopIteration at the deadline."""
    while True:
        # This avoids `contextlib.suppress`, because Ctrl-C in its `__exit__` would drop the result.
        try:
            return within(deadline, work, *arguments)
        except KafkaTimeoutError:
            if deadline.passed():
                raise StopIteration from None


def allowance() -> float:
    """Return the seconds that a request may take if it starts now. They are infinite without a deadline."""
    limit = _limit.get()
    if limit is None or limit.thread != threading.get_ident():
        return math.inf
    return max(limit.deadline.left(), limit.grace)


def timed_out(message: str) -> KafkaTimeoutError:
    """Return the error for a request that ran out of time, and deny the call's later requests their grace period."""
    limit = _limit.get()
    if limit is not None and limit.thread == threading.get_ident():
        limit.grace = 0
    return KafkaTimeoutError(message)


class Resumable:
    """Work that continues in a thread if its caller runs out of time. The next call gets its outcome.

    So a server that is slower than every single call's timeout still makes progress.
    """

    def __init__(self) -> None:
        self._thread = BackgroundThread("kafkalite-request")
        self._outcomes: list[Any] | None = None
        """While work is pending, the list to which the thread appends its result or its error. Otherwise None."""

    def run(self, work: Callable[[], T], *, is_repeatable: bool = False) -> T:
        """Return the result of the work that an earlier call has left pending, or else that of `work`.

        New work runs in the calling thread if the call has no deadline. If it `is_repeatable`, it is also tried there
        first, and is repeated in the background thread only if the call runs out of time.
        """
        is_resumed = self._outcomes is not None
        if not is_resumed and (is_repeatable or allowance() == math.inf):
            try:
                return work()
            except KafkaTimeoutError:
                if allowance() > 0:
                    # The call still has time, so it was not the caller's deadline that stopped the work.
                    raise

        outcomes = self._outcomes
        if outcomes is None:
            # The work counts as pending only once it is scheduled. Otherwise an interrupt between these lines would
            # make the next call expect an outcome that never comes.
            outcomes = []
            self._thread.after(0, partial(_record_outcome, work, outcomes))
            self._outcomes = outcomes

        if not outcomes:
            # `finish` waits for the scheduled work, and returns False at the timeout. It does not stop the thread.
            timeout = min(allowance(), threading.TIMEOUT_MAX)
            if not self._thread.finish(timeout):
                raise timed_out("the server has not responded yet")
        self._outcomes = None

        if is_resumed and isinstance(outcomes[0], KafkaTimeoutError):
            # It was an earlier call's attempt that timed out, so this call makes its own.
            return self.run(work, is_repeatable=is_repeatable)
        if isinstance(outcomes[0], BaseException):
            # If the list or a variable kept the error, it would form a reference cycle with its traceback.
            raise outcomes.pop()
        return cast("T", outcomes[0])


def _record_outcome(work: Callable[[], object], outcomes: list[Any]) -> None:
    try:
        outcomes.append(work())
    except BaseException as error:  # noqa: BLE001  (raised by `run`)
        outcomes.append(error)

"""An attempt, and its outcome.

Usually it has one record. A handler of batches gets all its records in one call. A transactional handler of records is
called for each of them in turn, with one transaction.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from contextvars import Context
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from kafkalite.api.writing.send_owners import SendOwner
from kafkalite.model import Record
from kafkalite.runtime.noop import always, do_nothing
from kafkalite.system import clock
from kafkalite.workers.failures import AttemptFailure, failure_of
from kafkalite.workers.memory import Seat
from kafkalite.workers.messages import Turn
from kafkalite.workers.returned_work import ReturnedWork
from kafkalite.workers.transactions import AttemptTransaction


class Outcome(Enum):
    """How an attempt ended, unless it was with an `AttemptFailure` or `ReturnedWork`."""

    HANDLED = "the handler returned"
    RECALLED = "the supervisor took the record back before the handler was called"
    ABANDONED = "the process is exiting"


AnyOutcome = Outcome | AttemptFailure | ReturnedWork


@dataclass(slots=True, eq=False)
class Attempt:
    """Records that are in flight."""

    records: Sequence[Record[Any, Any]]
    """A handler of batches may change this, even its length. `seat.record_count` is the original length."""
    first_record: Record[Any, Any]
    log_id: int
    number: int
    """Which attempt at the first record this is, counted from 1. The other records have had none."""
    turn: Turn | None
    """The supervisor's permission, if the first record may be a suspect."""
    retention_ms: float
    """That of the records' topic."""
    recalls: int = 0
    """The value of `Header.recalls` before the record was acquired."""
    size_bytes: int = 0
    """About how large the serialized records are. It is needed only with concurrency."""
    transaction: AttemptTransaction | None = None

    seat: Seat = field(init=False)
    send_owner: SendOwner = field(default_factory=SendOwner)
    handled_count: int = 0
    """The number of records for which the handler has returned."""
    outcome: AnyOutcome | None = None
    """None until the attempt has ended. An overdue attempt never does."""
    error: BaseException | None = None
    """The exception behind a failure. It keeps the handler's objects alive, so it is dropped once it is reported."""
    context: Context | None = None
    """With interceptors: the context variables that its last call has left, in which its outcome is applied."""
    exit_error: BaseException | None = None
    """The `SystemExit` or similar exception with which the handler has ended its worker."""

    # `time_limits` uses the other fields.
    max_call_seconds: float = math.inf
    limits: tuple[tuple[int, int], ...] = ()
    """The end and the length of each open `time_limit`, in ms."""
    loop: asyncio.AbstractEventLoop | None = None
    task: "asyncio.Task[Any] | None" = None
    stack_at_timeout: str | None = None
    """Once its task has timed out: where that was, or empty if that is unknown."""
    cancel_coroutine: Callable[[], object] = do_nothing
    """Any thread may call this."""
    may_continue: Callable[[], bool] = always
    """Returns False once the pool is stopping."""

    @property
    def is_alone(self) -> bool:
        """Whether no other attempt may run in the worker at the same time."""
        return self.turn is not None and self.turn.is_alone

    def failure_of(self, error: BaseException) -> AttemptFailure:
        """Describe this attempt's exception, and keep it for the report, without the frame that caught it."""
        failure = failure_of(error)
        if error.__traceback__ is not None:
            BaseException.with_traceback(error, error.__traceback__.tb_next or error.__traceback__)
        self.error = error
        return failure

    def is_overdue(self) -> bool:
        """Return whether the current call has exceeded a limit for which the supervisor kills the worker."""
        if self.max_call_seconds == math.inf and not self.limits:
            return False
        return clock.awake_ms() > self.seat.deadline_ms(self.max_call_seconds)

"""The supervisor's side of time limits: when to kill a worker that has an overdue call. See also `time_limits`.

The worker is retired at once, and is asked where the call is. It is killed when it has finished its other attempts and
stored their outcomes, or after `GRACE_SECONDS`. Until then it keeps the overdue record, so no retry runs beside it.
"""

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import Hang, HangRequest
from kafkalite.workers.process import WorkerProcess

GRACE_SECONDS: Final = 60.0
RESPONSE_SECONDS: Final = 1.0
"""A worker that has not responded by then cannot run Python code: a handler holds the GIL."""
CHECKPOINT_SECONDS: Final = 2.0
"""How long the kill waits for the worker to store the outcomes of its other attempts."""
MAX_OPEN_REQUESTS: Final = 20
"""More could fill the pipe of a worker that does not read it, which would block the supervisor."""


class Timeout(NamedTuple):
    """A call that fails for exceeding its limit."""

    call: Call
    stack: str


@dataclass
class OverdueWorker:
    """A worker from its first overdue call until its exit."""

    _process: WorkerProcess
    timeouts: list[Timeout] | None = None
    """None until the worker is killed. It is empty if no call is known to be at fault, and then the kill is a crash."""

    _grace_period: Deadline = field(default_factory=lambda: Deadline(GRACE_SECONDS))
    _checkpoint_wait: Deadline | None = None
    _requests: dict[int, Deadline] = field(default_factory=dict)
    """When each open request counts as unanswered, by the index of its seat."""
    _hangs: dict[int, Hang] = field(default_factory=dict)

    def record_hang(self, hang: Hang) -> None:
        """Take the worker's response about an overdue call."""
        self._requests.pop(hang.seat_index, None)
        self._hangs[hang.seat_index] = hang

    def is_due(self, calls: list[Call]) -> bool:
        """Return whether to kill the worker now, given all its calls. If so, this sets `timeouts`."""
        overdue = overdue_calls(calls)
        if self.timeouts is not None or not overdue:
            return False

        self._request_hangs(overdue)
        if not all(deadline.passed() for deadline in self._requests.values()):
            return False
        if not self._grace_period.passed() and not self._has_finished_others(calls, overdue):
            return False

        self.timeouts = [Timeout(call, self._stack_of(call)) for call in self._calls_at_fault(overdue)]
        return True

    def _request_hangs(self, overdue: list[Call]) -> None:
        for call in overdue:
            is_requested = call.seat_index in self._hangs or call.seat_index in self._requests
            if not is_requested and len(self._requests) < MAX_OPEN_REQUESTS:
                self._requests[call.seat_index] = Deadline(RESPONSE_SECONDS)
                self._process.send(HangRequest(call.seat_index))

    def _has_finished_others(self, calls: list[Call], overdue: list[Call]) -> bool:
        if len(calls) > len(overdue):
            return False

        is_unresponsive = bool(self._requests)
        if is_unresponsive or self._process.memory.header.running_at_checkpoint == len(overdue):
            return True
        if self._checkpoint_wait is None:
            self._checkpoint_wait = Deadline(CHECKPOINT_SECONDS)
        return self._checkpoint_wait.passed()

    def _calls_at_fault(self, overdue: list[Call]) -> list[Call]:
        """Return the overdue calls, except those that may be late because another has the event loop or the GIL."""
        if len(overdue) == 1:
            return overdue
        unblocked_seats = {index for index, hang in self._hangs.items() if not hang.is_blocked}
        return [call for call in overdue if call.seat_index in unblocked_seats]

    def _stack_of(self, call: Call) -> str:
        hang = self._hangs.get(call.seat_index)
        if hang is None:
            return self._process.dump_stack(call)
        return hang.stack


def overdue_calls(calls: list[Call]) -> list[Call]:
    """Return the calls that have exceeded their limits."""
    now_ms = clock.awake_ms()
    return [call for call in calls if now_ms > call.deadline_ms]

"""The supervisor's side of time limits: when to kill a worker that has an overdue call. See also `time_limits`.

The worker is retired at once, and is asked where the call is. It is killed when it has finished its other attempts and
stored their outcomes, or after `GRACE_SECONDS`. Until then it keeps the overdue record, so no retry runs beside it.
"""

from typing import Final, NamedTuple

from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import Hang, HangRequest
from kafkalite.workers.process import WorkerProcess

GRACE_SECONDS: Final = 60.0
RESPONSE_SECONDS: Final = 1.0
"""A worker that has not responded by then cannot run Python code: a handler holds the GIL."""
SAVE_SECONDS: Final = 2.0
"""How long the kill waits for the worker to store the outcomes of its other attempts."""


class Timeout(NamedTuple):
    """A call that fails for exceeding its limit."""

    call: Call
    stack: str


class Verdict(NamedTuple):
    """What the kill of an overdue worker counts as. Without `is_crash`, its other calls are not at fault."""

    timeouts: list[Timeout]
    is_crash: bool = False
    is_cancellation: bool = False
    """Whether all overdue calls were canceled, so that nothing has gone wrong."""


class OverdueWorker:
    """A worker from its first overdue call until its exit. `calls` are all its calls, including the `overdue` ones."""

    def __init__(self, process: WorkerProcess) -> None:
        self._process = process
        self._grace_period = Deadline(GRACE_SECONDS)
        self._save_wait: Deadline | None = None
        self._requests: dict[int, Deadline] = {}
        """When each open request counts as unanswered, by the index of its seat."""
        self._hangs: dict[int, Hang] = {}

    def request_hangs(self, overdue: list[Call]) -> None:
        """Ask the worker where these calls are, unless it has been asked."""
        for call in overdue:
            if call.seat_index not in self._hangs and call.seat_index not in self._requests:
                self._requests[call.seat_index] = Deadline(RESPONSE_SECONDS)
                self._process.send(HangRequest(call.seat_index))

    def record_hang(self, hang: Hang) -> None:
        """Take the worker's response about an overdue call."""
        self._requests.pop(hang.seat_index, None)
        self._hangs[hang.seat_index] = hang

    def is_due(self, calls: list[Call], overdue: list[Call]) -> bool:
        """Return whether to kill the worker now."""
        if not all(deadline.passed() for deadline in self._requests.values()):
            return False
        return self._grace_period.passed() or self._has_finished_others(calls, overdue)

    def _has_finished_others(self, calls: list[Call], overdue: list[Call]) -> bool:
        """Return whether only overdue calls are left, and no more outcomes are expected to be stored."""
        if len(calls) > len(overdue):
            return False

        # `is_due` has checked that each open request is past its deadline.
        is_unresponsive = bool(self._requests)
        # If only the overdue calls were running at the worker's last save, that has stored all other outcomes.
        if is_unresponsive or self._process.memory.header.running_at_save == len(overdue):
            return True
        if self._save_wait is None:
            self._save_wait = Deadline(SAVE_SECONDS)
        return self._save_wait.passed()

    def verdict(self, calls: list[Call], overdue: list[Call]) -> Verdict:
        """Decide which calls are at fault. One may be late only because another has the event loop or the GIL."""
        overdue = [call for call in overdue if not call.is_canceled]
        if not overdue:
            return Verdict([], is_cancellation=True)

        hangs = {call: self._hangs[call.seat_index] for call in overdue if call.seat_index in self._hangs}
        timeouts = [Timeout(call, hang.stack) for call, hang in hangs.items() if not hang.is_blocked]
        if timeouts:
            return Verdict(timeouts)

        if len(overdue) == 1 and not hangs:
            # Some call holds the GIL, and no other one has exceeded a limit.
            return Verdict([Timeout(overdue[0], self._process.dump_stack(overdue[0]))])

        # If only blocked calls are left, the attempt that has blocked them is over. Otherwise `suspects` must find it.
        are_all_blocked = all(call in hangs or call.is_canceled for call in calls)
        return Verdict([], is_crash=not are_all_blocked)


def overdue_calls(calls: list[Call]) -> list[Call]:
    """Return the calls that have exceeded their limits."""
    now_ms = clock.awake_ms()
    return [call for call in calls if now_ms > call.deadline_ms]

"""Finding the record that crashes a worker, without failing the others that were in flight.

1. A crash counts against each record in flight, unless it has a known cause: a timeout, or a kill after SIGTERM.
2. After two crashes a record is a *suspect*, and its next run begins with a *trial* that lasts twice as long as it had
   run before the crash. A worker has one trial at a time, beside its other records, and a crash during the trial counts
   only against the suspect. If whole pools have died, the pool has one trial at a time, for the whole attempt.
3. After three crashes, or if one more would fail it, a record runs alone in its worker.
4. Only a crash while it runs alone fails a record.

So a worker asks the supervisor for a *turn* before it repeats a record. A record that gets none is deferred, which uses
no attempt.
"""

import math
from collections.abc import Hashable, Mapping, Sequence
from typing import Final, NamedTuple

from kafkalite.system import clock
from kafkalite.workers.history import PartitionHistory
from kafkalite.workers.in_flight import Call
from kafkalite.workers.messages import RecordId, Turn, TurnRequest

SUSPECT_CRASHES: Final = 2
MAX_CRASHES: Final = 3
MIN_TRIAL_SECONDS: Final = 0.25
MIN_DELAY_SECONDS: Final = 0.2
SPACING_SECONDS: Final = 0.05
"""The interval at which deferred records become due, however many there are."""


class _Trial(NamedTuple):
    record: RecordId
    began: float
    end: float
    is_alone: bool
    may_kill_pool: bool


class Suspects:
    """The supervisor's decisions. `histories` has an entry for any log id."""

    def __init__(self, histories: Mapping[int, PartitionHistory]) -> None:
        self._histories = histories
        self._trials: dict[Hashable, _Trial] = {}
        """The latest trial of each worker, while its record is in flight."""
        self._last_due = 0.0

    def count_crash(self, worker: Hashable, calls: Sequence[Call]) -> None:
        """Count a worker's death against its in-flight records."""
        trial = self._current_trial(worker)
        calls_on_trial = [call for call in calls if trial is not None and call.record == trial.record]
        blamed_calls = calls_on_trial or calls

        for call in calls:
            history = self._histories[call.log_id]
            if call.record_count > 1:
                history.halve_batch(call.offset, call.record_count)
                continue

            history.update(call.offset, has_crashed_alone=len(calls) == 1)
            if call in blamed_calls:
                seconds = (clock.awake_ms() - call.began_ms) / 1000
                history.update(call.offset, crashes=history.of(call.offset).crashes + 1, seconds_to_crash=seconds)

    def inherit(self, record: RecordId, crashes: int, *, was_alone: bool) -> None:
        """Take over the crashes of a record that was in flight when other pools died."""
        log_id, offset = record
        history = self._histories[log_id]
        if crashes > history.of(offset).crashes:
            history.update(offset, crashes=crashes, has_crashed_alone=was_alone, seconds_to_crash=math.inf)

    def turn(self, worker: Hashable, request: TurnRequest, *, may_run_alone: bool) -> Turn:
        """Decide whether a worker may start a record now."""
        history = self._histories[request.log_id].of(request.offset)
        is_suspect = history.crashes >= SUSPECT_CRASHES
        is_alone = history.crashes >= MAX_CRASHES or request.is_last
        if not is_suspect and not is_alone:
            return Turn()

        may_kill_pool = is_suspect and history.has_pool_died
        if may_kill_pool and any(trial.may_kill_pool for trial in self._trials.values()):
            return self.defer()
        if self._current_trial(worker) is not None or (is_alone and not may_run_alone):
            return self.defer()

        now = clock.monotonic()
        seconds = math.inf if is_alone else MIN_TRIAL_SECONDS + 2 * history.seconds_to_crash
        record = (request.log_id, request.offset)
        self._trials[worker] = _Trial(record, now, now + seconds, is_alone, may_kill_pool)
        return Turn(is_alone=is_alone, has_crashed_alone=history.has_crashed_alone)

    def defer(self) -> Turn:
        """Return the response that has a worker ask again later."""
        now = clock.monotonic()
        self._last_due = max(self._last_due + SPACING_SECONDS, now + MIN_DELAY_SECONDS)
        return Turn(delay=self._last_due - now)

    def _current_trial(self, worker: Hashable) -> _Trial | None:
        trial = self._trials.get(worker)
        if trial is None or trial.end <= clock.monotonic():
            return None
        return trial

    def seconds_reserved(self, worker: Hashable) -> float:
        """Return for how long a worker has taken no records, because one must run alone."""
        trial = self._trials.get(worker)
        if trial is None or not trial.is_alone:
            return 0.0
        return clock.monotonic() - trial.began

    def end_turn(self, worker: Hashable, record: RecordId) -> None:
        """Note that a record is no longer in flight."""
        trial = self._trials.get(worker)
        if trial is not None and trial.record == record:
            del self._trials[worker]

    def forget(self, worker: Hashable) -> None:
        """Note that a worker has exited."""
        self._trials.pop(worker, None)

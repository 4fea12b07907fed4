"""Finding the record that crashes a worker, without failing the others that were in flight.

1. A crash counts against each record in flight, unless it has a known cause: a timeout, or a kill after SIGTERM.
2. A suspect's next run begins with a trial, which lasts twice as long as it had
   run before a crash. A crash counts only against the suspects on trial, if there are any.
3. Suspects run in halves: of those that a crash has counted against, a worker has at most half on trial at a time,
   beside its other records. If whole pools have died, that limit is for the pool, and a trial is the whole attempt.
4. A record runs alone in its worker if it has three crashes and is a half by itself, or if one more would fail it.
5. Only a crash while it runs alone fails a record.

The search may take more crashes than a share group allows. So while a record's half has others in it, its deliveries
are excused.

So a worker asks the supervisor for a turn before it repeats a record. A record that gets none is deferred, which uses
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
    size: int
    is_alone: bool
    may_kill_pool: bool


def half_of(count: int) -> int:
    """Return how many of this many suspects may be on trial together."""
    return (count + 1) // 2


class Suspects:
    """The supervisor's decisions. `histories` has an entry for any log id."""

    def __init__(self, histories: Mapping[int, PartitionHistory]) -> None:
        self._histories = histories
        self._trials: dict[Hashable, dict[RecordId, _Trial]] = {}
        """The trials of each worker, while their records are in flight."""
        self._last_due = 0.0

    def count_crash(self, worker: Hashable, calls: Sequence[Call]) -> None:
        """Count a worker's death against its in-flight records."""
        in_flight = {call.record for call in calls}
        on_trial = in_flight & {trial.record for trial in self._current_trials(worker)}
        blamed = on_trial or in_flight

        for call in calls:
            history = self._histories[call.log_id]
            if call.record_count > 1:
                history.halve_batch(call.offset, call.record_count)
                continue

            previous = history.of(call.offset)
            history.update(call.offset, has_crashed_alone=len(calls) == 1)
            if call.record in blamed:
                seconds = (clock.awake_ms() - call.began_ms) / 1000
                if previous.seconds_to_crash < math.inf:
                    # Trials never get shorter. So each crash halves or lengthens them, and the search ends.
                    seconds = max(seconds, previous.seconds_to_crash)
                size = half_of(len(blamed))
                history.update(call.offset, crashes=previous.crashes + 1, seconds_to_crash=seconds, trial_size=size)
            elif not previous.crashes:
                # This excuses a bystander, which may be in flight during every further crash of the search.
                history.update(call.offset, trial_size=half_of(len(calls)))

    def inherit(self, record: RecordId, crashes: int, *, was_alone: bool, trial_size: int = 1) -> None:
        """Take over the crashes of a record that was in flight when other pools died."""
        log_id, offset = record
        history = self._histories[log_id]
        if crashes > history.of(offset).crashes:
            history.update(
                offset, crashes=crashes, has_crashed_alone=was_alone, seconds_to_crash=math.inf, trial_size=trial_size
            )

    def turn(self, worker: Hashable, request: TurnRequest, *, may_run_alone: bool) -> Turn:
        """Decide whether a worker may start a record now."""
        history = self._histories[request.log_id].of(request.offset)
        is_suspect = history.crashes >= SUSPECT_CRASHES
        size = 1 if request.is_last else history.trial_size
        is_alone = request.is_last or (size == 1 and history.crashes >= MAX_CRASHES)
        # If the pool dies, the count of deliveries is all that the next one knows.
        is_excused = size > 1 and not history.has_pool_died
        if not is_suspect and not is_alone:
            return Turn(is_excused=is_excused)

        may_kill_pool = is_suspect and history.has_pool_died
        if may_kill_pool and not _has_room(self._pool_trials(), size):
            return self.defer()
        if not _has_room(self._current_trials(worker), size) or (is_alone and not may_run_alone):
            return self.defer()

        now = clock.monotonic()
        seconds = math.inf if is_alone else MIN_TRIAL_SECONDS + 2 * history.seconds_to_crash
        record = (request.log_id, request.offset)
        self._trials.setdefault(worker, {})[record] = _Trial(record, now, now + seconds, size, is_alone, may_kill_pool)
        return Turn(is_alone=is_alone, has_crashed_alone=history.has_crashed_alone, is_excused=is_excused)

    def defer(self) -> Turn:
        """Return the response that has a worker ask again later."""
        now = clock.monotonic()
        self._last_due = max(self._last_due + SPACING_SECONDS, now + MIN_DELAY_SECONDS)
        return Turn(delay=self._last_due - now)

    def _current_trials(self, worker: Hashable) -> list[_Trial]:
        now = clock.monotonic()
        return [trial for trial in self._trials.get(worker, {}).values() if trial.end > now]

    def _pool_trials(self) -> list[_Trial]:
        """Return the trials, in all workers, of the records that may kill the pool."""
        return [trial for trials in self._trials.values() for trial in trials.values() if trial.may_kill_pool]

    def seconds_reserved(self, worker: Hashable) -> float:
        """Return for how long a worker has taken no records, because one must run alone."""
        for trial in self._current_trials(worker):
            if trial.is_alone:
                return clock.monotonic() - trial.began
        return 0.0

    def end_turn(self, worker: Hashable, record: RecordId) -> None:
        """Note that a record is no longer in flight."""
        self._trials.get(worker, {}).pop(record, None)

    def forget(self, worker: Hashable) -> None:
        """Note that a worker has exited."""
        self._trials.pop(worker, None)


def _has_room(trials: Sequence[_Trial], size: int) -> bool:
    """Return whether a suspect may join these trials. Halves of different sizes take turns."""
    return len(trials) < size and all(trial.size == size for trial in trials)

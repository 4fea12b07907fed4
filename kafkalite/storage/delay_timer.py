"""When scheduled records are delivered: by a timer in every process that has the store open for writing.

A timer is set for the first due time that its process has seen, and no timer runs while nothing is scheduled. A commit
that schedules a record before all others of its topic increments a word of the shared page. The engine compares that
word whenever it reads or commits, and a waiting reader does that at least once a second.

Each delivery is decided under WRITE, so timers that fire together deliver a record once.
"""

import contextlib
import math
import weakref
from functools import partial
from typing import Final

from kafkalite.backend.operation import Priority
from kafkalite.errors import ClosedError, NotEnoughReplicasError, NotLeaderError
from kafkalite.runtime.log import Outage
from kafkalite.storage import delayed, old_defaults
from kafkalite.storage.engine import Engine
from kafkalite.storage.operations import InternalWrite
from kafkalite.system import background, clock, forking
from kafkalite.system.clock import Deadline

MIN_SECONDS: Final = 0.005
"""Records that are due within this time share a commit."""
MAX_SECONDS: Final = 5.0
"""A timer fires at least this often, since the wall clock may be set, or the machine suspended."""
BUSY_SECONDS: Final = 1.0
"""How long a delivery waits for the store, and how long after a failure it is tried again."""
MAX_QUEUES_PER_CHUNK: Final = 16
"""The number of topics whose due records are delivered together. Each topic has one queue."""

_timers: Final["weakref.WeakKeyDictionary[Engine, DelayTimer]"] = weakref.WeakKeyDictionary()


def timer_of(engine: Engine) -> "DelayTimer":
    """Return the engine's timer. From now on, the engine notifies it."""
    timer = _timers.get(engine)
    if timer is None:
        # With `setdefault`, two threads that get here together end up with the same timer.
        timer = _timers.setdefault(engine, DelayTimer(engine))
    engine.hooks.on_delayed_change = timer.on_change
    return timer


class DelayTimer:
    """Delivers the scheduled records of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = weakref.ref(engine)
        self._outage = Outage(f"delivering the scheduled records of {engine.place.path}")
        """A `with` block that logs a failed delivery instead of raising its error."""
        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._fires_at = math.inf
        """When the timer fires next, by the monotonic clock; infinite if it is not set."""
        self._has_changed = False
        """Whether a commit that schedules an earlier record may still be in progress."""

    def catch_up(self) -> None:
        """Deliver what is due in this thread, for about a second at most, and set the timer for the rest."""
        deadline = Deadline(BUSY_SECONDS)
        pause = self._try_deliver_chunk()
        while pause == 0 and not deadline.passed():
            pause = self._try_deliver_chunk()
        self._fire_after(pause)

    def on_change(self) -> None:
        """Handle a record that may be due before the timer fires. This takes no lock."""
        self._has_changed = True
        self._fire_after(0)

    def _fire_after(self, seconds: float) -> None:
        """Set the timer, unless it fires earlier."""
        fire_time = clock.monotonic() + seconds
        if fire_time < self._fires_at:
            self._fires_at = fire_time
            try:
                background.after(seconds, partial(self._fire, fire_time))
            except BaseException:
                # Ctrl-C may have come before the task was scheduled. Let the next call set the timer.
                self._fires_at = math.inf
                raise

    def _fire(self, fire_time: float) -> None:
        """Deliver a chunk, and set the timer again. This is the background task that was scheduled for `fire_time`.

        A task is not canceled when the timer is set to another time. Such a task must leave `_fires_at` as it is.
        Otherwise each would schedule its own successor, and the tasks would multiply.
        """
        if fire_time > self._fires_at:
            return
        if fire_time == self._fires_at:
            self._fires_at = math.inf

        pause = self._try_deliver_chunk()
        self._fire_after(pause)

    def _try_deliver_chunk(self) -> float:
        """Deliver some due records if possible. Return the seconds until the next attempt, which may be infinite."""
        engine = self._engine()
        # A follower may not append. It gets the delivered records from its leader.
        if engine is None or not engine.is_active or engine.is_following:
            return math.inf

        with self._outage, contextlib.suppress(NotLeaderError, NotEnoughReplicasError):
            try:
                return self._deliver_chunk(engine)
            except ClosedError:
                return math.inf

        # The delivery failed, perhaps while it waited for a commit in progress. The next attempt must wait again.
        self._has_changed = True
        return BUSY_SECONDS

    def _deliver_chunk(self, engine: Engine) -> float:
        """Deliver some due records. Return 0 if more are due, infinity if none are left, else the seconds to wait."""
        if self._has_changed:
            self._has_changed = False
            # A commit changes the shared word before its rows are in the index. Taking WRITE waits for that commit.
            engine.locks.write.holding(BUSY_SECONDS, engine.index.catch_up)

        old_defaults.lift(engine)

        # The queues that became due last come first, so that a backlog in some topics does not hold up the others.
        now_ms = clock.now_ms()
        queues = engine.read(delayed.due_queues, now_ms, MAX_QUEUES_PER_CHUNK)
        if queues:
            deliver = partial(delayed.deliver, journal=engine.journal, now_ms=now_ms)
            # Each operation calls `deliver` under WRITE to get its batches. The store has already accepted these
            # records, so `InternalWrite` exempts them from `max_commit_bytes`. DRAINING lets them use a part of the
            # space that a full store keeps in reserve.
            operations = [InternalWrite((), partial(deliver, queue=queue), Priority.DRAINING) for queue in queues]
            engine.commit_all(operations, BUSY_SECONDS)
            for operation in operations:
                if operation.error is not None:
                    raise operation.error

        next_due_ms = engine.read(delayed.first_due)
        if next_due_ms is None:
            return math.inf
        if next_due_ms <= now_ms:
            return 0
        seconds_until_due = (next_due_ms - clock.now_ms()) / 1000
        return min(MAX_SECONDS, max(MIN_SECONDS, seconds_until_due))

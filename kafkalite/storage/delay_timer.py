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

from kafkalite.common.operation import Priority
from kafkalite.errors import ClosedError, NotEnoughReplicasError, NotLeaderError
from kafkalite.log import Outage
from kafkalite.noop import do_nothing
from kafkalite.storage import delayed
from kafkalite.storage.commit import InternalWrite
from kafkalite.storage.engine import Engine
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.clock import Deadline

MIN_SECONDS: Final = 0.005
"""Records that are due within this time share a commit."""
MAX_SECONDS: Final = 5.0
"""A timer fires at least this often, since the wall clock may be set, or the machine suspended."""
BUSY_SECONDS: Final = 1.0
"""How long a delivery waits for the store, and how long after a failure it is tried again."""
MAX_QUEUES_PER_STEP: Final = 16

_timers: Final["weakref.WeakKeyDictionary[Engine, DelayTimer]"] = weakref.WeakKeyDictionary()


def timer_of(engine: Engine) -> "DelayTimer":
    """Return the engine's timer. From now on, the engine notifies it."""
    timer = _timers.get(engine) or _timers.setdefault(engine, DelayTimer(engine))
    engine.hooks.on_delayed_change = timer.on_change
    return timer


class DelayTimer:
    """Delivers the scheduled records of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = weakref.ref(engine)
        self._guard = Outage(f"delivering the scheduled records of {engine.place.path}")
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        self._fires_at = math.inf
        self._has_changed = False

    def catch_up(self) -> None:
        """Deliver what is due in this thread, for about a second at most, and set the timer for the rest."""
        deadline = Deadline(BUSY_SECONDS)
        while (seconds := self._step()) == 0 and not deadline.passed():
            pass
        self._fire_after(seconds)

    def on_change(self) -> None:
        """Handle a record that may be due before the timer fires. This takes no lock."""
        self._has_changed = True
        self._fire_after(0)

    def _fire_after(self, seconds: float) -> None:
        """Set the timer, unless it fires earlier."""
        at = clock.monotonic() + seconds
        if at < self._fires_at:
            self._fires_at = at
            try:
                background.after(seconds, partial(self._fire, at))
            except BaseException:  # Ctrl-C: perhaps there is no task
                self._fires_at = math.inf
                raise

    def _fire(self, at: float) -> None:
        """Make a step. A timer that another has replaced leaves that one set, or they would multiply."""
        if at <= self._fires_at:
            if at == self._fires_at:
                self._fires_at = math.inf
            self._fire_after(self._step())

    def _step(self) -> float:
        """Deliver some due records. Return the seconds until the next step, which may be infinite."""
        engine = self._engine()
        if engine is None or not engine.is_active or engine.is_following:
            return math.inf
        with self._guard, contextlib.suppress(NotLeaderError, NotEnoughReplicasError):
            try:
                return self._deliver(engine)
            except ClosedError:
                return math.inf
        self._has_changed = True
        return BUSY_SECONDS

    def _deliver(self, engine: Engine) -> float:
        if self._has_changed:
            self._has_changed = False
            engine.locks.write.holding(BUSY_SECONDS, do_nothing)  # the word changes before its commit is complete
        now_ms = clock.now_ms()
        # The latest come first, so that a backlog in some topics does not hold up the others.
        if chosen := engine.read(delayed.due_queues, now_ms, MAX_QUEUES_PER_STEP):
            deliver = partial(delayed.deliver, journal=engine.journal, now_ms=now_ms)
            operations = [InternalWrite((), partial(deliver, queue=one), Priority.DRAINING) for one in chosen]
            engine.commit_all(operations, BUSY_SECONDS)
            for operation in operations:
                if operation.error is not None:
                    raise operation.error
        first_ms = engine.read(delayed.first_due)
        if first_ms is None:
            return math.inf
        return 0 if first_ms <= now_ms else min(MAX_SECONDS, max(MIN_SECONDS, (first_ms - clock.now_ms()) / 1000))

"""When a store is cleaned: in every process that has it open for writing.

A cleaning is due `log_retention_check_interval_ms` after the last one of any process. A writer that is too short-lived
for its timer cleans when it closes the store. The cleaner itself is imported when it first has work.
"""

import contextlib
import math
import weakref
from functools import partial
from typing import TYPE_CHECKING, Final

from kafkalite.errors import ClosedError, KafkaliteError
from kafkalite.log import Guard
from kafkalite.storage import index
from kafkalite.storage.catalogue import CATALOGUE_LOG
from kafkalite.storage.engine import Engine
from kafkalite.system import background, clock

if TYPE_CHECKING:
    from kafkalite.storage.maintenance.cleaner import Cleaner

POLL_SECONDS: Final = 60.0
"""The longest time between two checks of whether a cleaning is due. Another process may change the interval."""

_schedules: "weakref.WeakKeyDictionary[Engine, _Schedule]" = weakref.WeakKeyDictionary()


def keep_clean(engine: Engine) -> None:
    """Clean regularly, as long as the store is open. Call it again after a change of the store's settings."""
    if not engine.is_read_only:
        (_schedules.get(engine) or _schedules.setdefault(engine, _Schedule(engine))).start(engine)


def cleaner_of(engine: Engine) -> "Cleaner":
    """The engine's cleaner."""
    from kafkalite.storage.maintenance import cleaner  # noqa: PLC0415  (slow to import)

    return cleaner.cleaner_of(engine)


class _Schedule:
    """The timer of one engine."""

    def __init__(self, engine: Engine) -> None:
        self._engine = weakref.ref(engine)
        self._guard = Guard(f"starting to clean {engine.place.path}")
        self._reset()
        engine.after_fork(self._reset)
        engine.expire_groups = _expire_groups
        engine.before_close = self._before_close
        engine.on_reopen = self._on_reopen
        engine.on_new_segment = self._on_new_segment

    def _on_reopen(self) -> None:
        if engine := self._engine():
            self.start(engine)

    def _on_new_segment(self) -> None:
        if engine := self._engine():
            with contextlib.suppress(ImportError, OSError):  # the append must not fail; the timer reports it
                cleaner_of(engine)._clean_for_space()

    def _reset(self) -> None:
        """Start without a timer. A forked child does not have its parent's."""
        self._check_at: float | None = None
        """When the next check is scheduled, on the monotonic clock."""
        self._first_tail: int | None = None
        """The journal's end when this process opened the store; None once its timer has fired."""

    def start(self, engine: Engine) -> None:
        if self._check_at is None:
            self._first_tail = engine.index.positions().tail
        self._check_after(_interval(engine))

    def _check_after(self, seconds: float) -> None:
        """Schedule a check, unless an earlier one is scheduled."""
        seconds = min(seconds, POLL_SECONDS)
        at = clock.monotonic() + seconds
        if self._check_at is None or at < self._check_at:
            self._check_at = at
            background.after(seconds, partial(self._check, at))

    def _check(self, at: float) -> None:
        engine, seconds = self._engine(), POLL_SECONDS
        if at != self._check_at or engine is None or not engine.is_open:
            return
        self._check_at, self._first_tail = math.inf, None
        with self._guard, contextlib.suppress(ClosedError):
            seconds = _seconds_until_due(engine)
            if seconds <= 0:
                seconds = _interval(engine)
                if engine.cleaner is None:
                    with engine.locks.spare.threads:  # a fork waits for this lock, so no child gets half an import
                        cleaner_of(engine)
                cleaner_of(engine).start(then=partial(self._check_after, seconds))
                return
        self._check_after(seconds)

    def _before_close(self) -> None:
        engine = self._engine()
        if engine is None or self._first_tail is None:
            return
        with contextlib.suppress(KafkaliteError, ImportError, OSError):
            if engine.index.positions().tail != self._first_tail and _seconds_until_due(engine) <= 0:
                cleaner_of(engine).clean_now()


def _interval(engine: Engine) -> float:
    return float(engine.settings()["log_retention_check_interval_ms"] / 1000)


def _seconds_until_due(engine: Engine) -> float:
    """The time until the next regular cleaning. The first one counts from the beginning of the journal."""
    with engine.reading, engine.snapshot() as transaction:
        last_ms = index.cleaned(transaction, CATALOGUE_LOG).time_ms
        first_segment = index.SEGMENT_KEY.unpack(next(index.rows(transaction, index.SEGMENTS))[0])[1]
    elapsed_ms = clock.now_ms() - (last_ms or engine.journal.header(first_segment).created_ms)
    return 0 if elapsed_ms < 0 else _interval(engine) - elapsed_ms / 1000  # the clock may have been set back


def _expire_groups(engine: Engine) -> None:
    minutes = engine.settings()["offsets_retention_minutes"]
    if minutes >= 0:
        from kafkalite.local.groups.admin import delete_unused  # noqa: PLC0415  (slow to import, and off by default)

        delete_unused(engine, clock.now_ms() - 60_000 * minutes)

"""When a store is cleaned: in every process that has it open for writing.

A cleaning is due `log_retention_check_interval_ms` after the last one of any process. A writer that is too short-lived
for its timer cleans when it closes the store. The cleaner itself is imported when it first has work.

A topic with its own settings for when to compact is also compacted early: in between, at each check. Other topics are
not: Kafka leaves their active segment alone for a week, and its users expect to read their recent records.
"""

import contextlib
import math
import weakref
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final

from kafkalite.errors import ClosedError, CorruptRecordError, KafkaliteError
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import Outage
from kafkalite.storage.allocator import Effort
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.cleaner import published
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.system import background, clock, forking

if TYPE_CHECKING:
    from kafkalite.storage.cleaner.cleaner import Cleaner, Groups

POLL_SECONDS: Final = 15.0
"""Maximum time between two checks of whether a cleaning is due: Kafka's `log.cleaner.backoff.ms`."""

_schedulers: Final["weakref.WeakKeyDictionary[Engine, CleanerScheduler]"] = weakref.WeakKeyDictionary()


def scheduler_of(engine: Engine) -> "CleanerScheduler":
    """Return the engine's scheduler, which does nothing until it is started."""
    scheduler = _schedulers.get(engine)
    if scheduler is None:
        scheduler = _schedulers.setdefault(engine, CleanerScheduler(engine))  # Another thread may have been faster.
    engine.hooks.before_close = scheduler.before_close
    return scheduler


def cleaner_of(engine: Engine) -> "Cleaner":
    """Return the engine's cleaner."""
    return scheduler_of(engine).cleaner(engine)


class CleanerScheduler:
    """The cleaner of one engine, and its timer."""

    def __init__(self, engine: Engine) -> None:
        self._engine = weakref.ref(engine)
        self._outage = Outage(f"starting to clean {engine.place.path}")
        self._cleaner: Cleaner | None = None
        self.groups: Groups | None = None
        """None until the scheduler is started, or a vacuum cleans."""
        self._reset()
        forking.reset_in_child(self._reset)

    def cleaner(self, engine: Engine) -> "Cleaner":
        """Return the cleaner, imported and created on first use."""
        if self._cleaner is None:
            from kafkalite.storage.cleaner.cleaner import Cleaner  # noqa: PLC0415  (slow to import)

            self._cleaner = Cleaner(engine, lambda: self.groups)
        return self._cleaner

    def start(self, engine: Engine, groups: "Groups") -> None:
        """Clean regularly while the store is open. Call it again after the store's settings change."""
        self.groups = groups
        # The engine calls these when a forked child reopens the store, and when a commit would leave less free space
        # than its transaction requires.
        engine.hooks.on_reopen = self._start_timer
        engine.hooks.reclaim = self._reclaim
        # The allocator calls these after it has tried to prepare the next segment, and when a commit finds no room.
        engine.allocator.on_new_segment = self._clean_for_space
        engine.allocator.on_full = self._make_room
        self._start_timer()

    def _make_room(self, effort: Effort, needed: int, timeout: float) -> None:
        if engine := self._engine():
            self.cleaner(engine).make_room(effort, needed, timeout)

    def _reclaim(self, timeout: float) -> None:
        if engine := self._engine():
            self.cleaner(engine).reclaim(engine, timeout)

    def _clean_for_space(self) -> None:
        if engine := self._engine():
            # If the cleaner cannot be imported, the append must not fail. The timer reports that error.
            with interrupts.suppress(ImportError, OSError):
                self.cleaner(engine).clean_for_space()

    def before_close(self) -> None:
        """Before the last handle closes, finish a deferred cleaning, or run one that the timer has not started yet."""
        if self._cleaner is not None and self._cleaner.has_deferred:
            self._cleaner.catch_up()
            return
        if self._first_tail is None:
            return

        if engine := self._engine():
            with interrupts.suppress(KafkaliteError, ImportError, OSError):
                has_grown = engine.positions().tail != self._first_tail
                if has_grown and _seconds_until_due(engine) <= 0:
                    self.cleaner(engine).clean_now()

    def _reset(self) -> None:
        """Start without a timer. A forked child does not have its parent's."""
        self._check_at: float | None = None
        """When the next check is scheduled, on the monotonic clock. None before the first one, infinite during one."""
        self._first_tail: int | None = None
        """The journal's end when this process opened the store; None once its timer has fired."""

    def _start_timer(self) -> None:
        if engine := self._engine():
            if self._check_at is None:
                self._first_tail = engine.index.positions().tail
            self._check_after(_interval_seconds(engine))

    def _check_after(self, seconds: float) -> None:
        """Schedule a check, unless an earlier one is scheduled."""
        seconds = min(seconds, POLL_SECONDS)
        check_time = clock.monotonic() + seconds
        if self._check_at is None or check_time < self._check_at:
            self._check_at = check_time
            background.after(seconds, partial(self._check, check_time))

    def _check(self, check_time: float) -> None:
        """Start a cleaning or an early compaction if one is due, and have the next check scheduled."""
        engine = self._engine()
        is_superseded = check_time != self._check_at  # A timer is not canceled when an earlier one replaces it.
        if is_superseded or engine is None or not engine.is_open:
            return
        self._check_at = math.inf
        self._first_tail = None

        delay_seconds = POLL_SECONDS  # This applies if the check fails.
        with self._outage, contextlib.suppress(ClosedError):
            own_cleaned_ms = self._cleaner.cleaned_ms if self._cleaner else 0
            delay_seconds = _seconds_until_due(engine, own_cleaned_ms)
            is_regular = delay_seconds <= 0
            if is_regular:
                delay_seconds = _interval_seconds(engine)

            if is_regular or _may_compact_early(engine):
                if self._cleaner is None:
                    # Import the cleaner under a lock that a fork waits for, so that no child inherits half an import.
                    with engine.locks.spare.threads:
                        self.cleaner(engine)
                self.cleaner(engine).start(partial(self._check_after, delay_seconds), is_regular=is_regular)
                return
        self._check_after(delay_seconds)


def _interval_seconds(engine: Engine) -> float:
    return float(engine.settings()["log_retention_check_interval_ms"] / 1000)


def _may_compact_early(engine: Engine) -> bool:
    """Return whether a log that has changed or is due belongs to a topic with its own compaction settings."""
    log_ids = chain(published.changed(engine), published.due(engine))
    return any(topic.tunes_compaction for topic, _ in published.owned(engine, log_ids))


def _seconds_until_due(engine: Engine, own_ms: int = 0) -> float:
    """Return the time until the next regular cleaning. The first one counts from the beginning of the journal.

    `own_ms` is when this process last cleaned. The index does not record the cleanings of an idle store.
    """
    with engine.reading, engine.snapshot() as transaction:
        # The row of the catalog's log has the time at which any process last cleaned the store, or 0.
        last_ms = max(own_ms, index.cleaned(transaction, CATALOG_LOG).time_ms)
        first_segment_key, _ = next(index.rows(transaction, index.SEGMENTS))

    now_ms = clock.now_ms()
    if not last_ms:
        try:
            last_ms = engine.journal.header(index.segment_number(first_segment_key)).created_ms
        except CorruptRecordError:
            return 0  # An interrupted cleaning has removed the segment, but not its row.

    elapsed_ms = now_ms - last_ms
    if elapsed_ms < 0:
        return 0  # The clock was set back.
    return _interval_seconds(engine) - elapsed_ms / 1000

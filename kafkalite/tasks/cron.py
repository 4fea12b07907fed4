"""Periodic tasks, without a scheduler process. Each pool computes due times from its own code.

The topic `keys` has two kinds of records for this:

    ["cron", NAME]    a `Progress`: how far the schedules with that name have come
    ["cron"]          the roster: a `RosterEntry` for each schedule that is in use

A pool advances a `Progress` and enqueues the run in one conditional commit, so any number of pools enqueue a due time
once. Times are compared in UTC, because a local time can occur twice.

A run that was missed because no pool was running is caught up, but not if its schedule had been removed from the code.
The roster lets pools tell these apart without a scan:

1. A pool that runs a schedule's queue, but does not have the schedule, marks it as *absent* and takes it off the
   roster. It does so when it starts, and whenever no other pool has handled a due time.
2. A running pool that has the schedule undoes this. So pools with different code can run side by side.
3. A starting pool that has the schedule undoes it too. But if the schedule has been both absent and due for longer
   than a restart takes, it had been removed, and starts from now.
"""

import threading
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property, partial
from typing import Final
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError

from kafkalite import KafkaliteError, Transaction
from kafkalite.errors import ConfigError
from kafkalite.runtime import interrupts
from kafkalite.tasks.logs import rarely
from kafkalite.tasks.state import TaskState, Time, canceled, encode, now
from kafkalite.tasks.task_store import TaskStore

NICKNAMES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
ROSTER_KEY: Final = ("cron",)

MAX_RESTART_TIME: Final = timedelta(minutes=5)
"""How long a due time waits for a pool that has its schedule, while there are only pools without it."""
MAX_CLOCK_SKEW: Final = timedelta(hours=2)
"""A stored time that is further in the future is impossible. A nearer one is trusted, so that no run is repeated."""
MAX_UNREPORTED_SKEW: Final = timedelta(minutes=1)
MIN_STORED_TIME: Final = datetime(2010, 1, 1, tzinfo=UTC)
"""An earlier time comes from a clock that had not been set."""
MAX_SLEEP_SECONDS: Final = 5.0
"""The roster may change, the clock may jump, and the machine may be suspended."""
RETRY_DELAY: Final = timedelta(seconds=0.5)


class Progress(msgspec.Struct, omit_defaults=True):
    """How far the schedules with one name have come. During a deploy, that name may have two timetables."""

    last_due: Time
    """All due times up to this one were enqueued or skipped."""
    first_seen: dict[str, Time] = {}
    """By timetable. Nothing is due before this time."""
    task_id: str = ""
    """The latest run."""
    absent_since: dict[str, Time] = {}
    """By timetable: when a pool without it took it off the roster."""


class RosterEntry(msgspec.Struct, frozen=True):
    """What a pool needs to know about another pool's schedule. Nothing is ever enqueued from it."""

    name: str
    expression: str
    timezone: str
    queue_name: str


class Timetable:
    """The due times of a cron expression in a time zone. Raises `ConfigError`."""

    def __init__(self, expression: str, timezone: str) -> None:
        nickname = expression.strip().lower()
        if nickname == "@reboot":
            raise ConfigError(
                "cron='@reboot' is not supported, because any number of pools may start at any time: enqueue the task "
                "from your startup or deploy script"
            )

        self.expression = NICKNAMES.get(nickname, expression)
        self.timezone = timezone
        self.key = f"{self.expression} {timezone}"
        try:
            self._zone = UTC if timezone == "UTC" else ZoneInfo(timezone)
            self.first_after(now())
        except (CronSimError, LookupError, ValueError, TypeError, AttributeError, OSError, StopIteration) as error:
            interrupts.reraise()
            raise ConfigError(
                f"cron={expression!r} with timezone={timezone!r} is not valid ({error}): pass an expression such as "
                "'0 3 * * *' or '@daily', and a time zone such as 'Europe/Berlin'"
            ) from error

    def first_after(self, time: datetime) -> datetime:
        """Return the first due time after a time, in UTC."""
        local_times = CronSim(self.expression, time.astimezone(self._zone))
        due_times = (local_time.astimezone(UTC) for local_time in local_times)
        return next(due for due in due_times if due > time)

    def next_due(self, progress: Progress) -> datetime:
        """Return the first due time that has been neither enqueued nor skipped."""
        return self.first_after(max(progress.last_due, progress.first_seen[self.key]))


class Schedule:
    """A periodic task. `new_task` returns the state of the run for a due time. Raises `ConfigError`."""

    def __init__(self, name: str, expression: str, timezone: str, new_task: Callable[[datetime], TaskState]) -> None:
        self.name = name
        self._timetable = Timetable(expression, timezone)
        self._new_task = new_task

    @cached_property
    def entry(self) -> RosterEntry:
        """This schedule in the roster."""
        queue_name = self._new_task(now()).queue_name
        return RosterEntry(self.name, self._timetable.expression, self._timetable.timezone, queue_name)

    def advance(self, task_store: TaskStore, *, is_starting: bool = True) -> datetime:
        """Enqueue one run if any due time has passed, unless the previous run is unfinished. Return the next due time.

        A pool that has advanced the schedule before passes `is_starting=False`: it knows that it was not removed.
        """
        next_due, warnings = task_store.atomically(partial(self._advance, task_store, is_starting))
        for warning in warnings:
            self.warn(warning)
        return next_due

    def warn(self, text: str) -> None:
        """Log a warning. The rate is limited for each format string, so one schedule cannot silence another."""
        message = f"the schedule of {self.name.replace('%', '%%')} %s"
        rarely.warning(message, text)

    def _advance(self, task_store: TaskStore, is_starting: bool, tx: Transaction) -> tuple[datetime, list[str]]:
        """Return the next due time, and the warnings to log if the transaction commits."""
        key = _progress_key(self.name)
        record = tx.get(task_store.topics.keys, encode(key), partition=0)
        progress = task_store.topics.entry(key, Progress, tx)
        time = now()
        warnings: list[str] = []

        if record is not None and progress is None:
            warnings.append("starts from now, because its stored progress is not valid")
        progress = progress or Progress(time)
        progress.first_seen.setdefault(self._timetable.key, time)
        warnings += self._reset_impossible_times(progress, time)

        absent_since = progress.absent_since.pop(self._timetable.key, None)
        if absent_since is not None and is_starting:
            warnings += self._reset_if_removed(progress, absent_since, time)

        due = self._timetable.next_due(progress)
        if due <= time:
            progress.last_due = time
            warnings += self._enqueue(task_store, tx, progress, due)

        if record is None or record.value != encode(progress):
            task_store.topics.set_entry(tx, key, progress)
        roster = _read_roster(task_store, tx)
        if self.entry not in roster:
            task_store.topics.set_entry(tx, ROSTER_KEY, [*roster, self.entry])
        return self._timetable.next_due(progress), warnings

    def _reset_impossible_times(self, progress: Progress, time: datetime) -> list[str]:
        """Start from now if a stored time cannot be right. Return the warnings."""
        stored_times = (progress.last_due, progress.first_seen[self._timetable.key])
        for stored in stored_times:
            if _is_impossible(stored, time):
                progress.first_seen[self._timetable.key] = time
                if _is_impossible(progress.last_due, time):
                    progress.last_due = time
                return [f"starts from now, because its stored time {stored} is impossible: check the hosts' clocks"]

        if max(stored_times) - time > MAX_UNREPORTED_SKEW:
            return [f"waits until its stored time {max(stored_times)} has passed: check the hosts' clocks"]
        return []

    def _reset_if_removed(self, progress: Progress, absent_since: datetime, time: datetime) -> list[str]:
        """Start from now, unless the absence can be explained by a restart. Return the warnings."""
        due = self._timetable.next_due(progress)
        if time - max(absent_since, due) <= MAX_RESTART_TIME:
            return []

        progress.first_seen[self._timetable.key] = time
        return [
            f"starts from now, without the run of {due}, because no pool has had this schedule since {absent_since}"
        ]

    def _enqueue(self, task_store: TaskStore, tx: Transaction, progress: Progress, due: datetime) -> list[str]:
        """Enqueue the run of a due time, unless it must yield to the previous one. Return the warnings."""
        run = self._new_task(due)
        warnings = []

        if previous := task_store.unfinished(progress.task_id):
            obstacle = _describe(previous.state)
            if not _is_superseded(task_store, previous.state, run):
                return [f"skips the run of {due}, because it waits for {obstacle}"]

            # The transaction has a conflict if a worker has just started the previous run.
            task_store.save_in(tx, previous, canceled(previous.state))
            warnings.append(f"enqueues the run of {due}, and cancels {obstacle}")

        progress.task_id = task_store.add(run, tx, is_exempt=True).read()
        return warnings


def _is_impossible(stored: datetime, time: datetime) -> bool:
    return stored - time > MAX_CLOCK_SKEW or stored < MIN_STORED_TIME <= time


def _is_superseded(task_store: TaskStore, previous: TaskState, run: TaskState) -> bool:
    """Return whether the previous run cannot start, although the new one might."""
    if previous.status == "RUNNING":
        return False
    if previous.is_finished:
        # `unfinished` returns a task whose stored state is invalid as FAILED.
        return True
    if previous.enqueued_at - run.enqueued_at > MAX_CLOCK_SKEW:
        # A wrong clock has enqueued it, so it may wait for years.
        return True

    # Whatever blocks the previous run would also block an identical one.
    return previous.blocked_by is not None and (
        previous.name != run.name
        or previous.queue_name != run.queue_name
        or task_store.arguments(previous) != bytes(run.arguments)
    )


def _describe(state: TaskState) -> str:
    text = f"{state}, which was due at {state.run_after} and is still {state.status} in queue {state.queue_name!r}"
    return f"{text}: {state.reason}" if state.reason else text


def _progress_key(name: str) -> tuple[str, str]:
    return ("cron", name)


def _read_roster(task_store: TaskStore, tx: Transaction) -> list[RosterEntry]:
    return task_store.topics.entry(ROSTER_KEY, list[RosterEntry], tx) or []


def _mark_absent(task_store: TaskStore, entry: RosterEntry, tx: Transaction, *, only_if_due: bool) -> None:
    """Take another pool's schedule off the roster, and record the time in its progress."""
    key = _progress_key(entry.name)
    progress = task_store.topics.entry(key, Progress, tx)
    time = now()

    if progress is not None:
        # An entry or a progress that makes no sense needs no mark, because such a schedule starts from now anyway.
        with suppress(ConfigError, LookupError, OverflowError, ValueError, StopIteration):
            timetable = Timetable(entry.expression, entry.timezone)
            if only_if_due and timetable.next_due(progress) > time:
                return
            progress.absent_since.setdefault(timetable.key, time)
        task_store.topics.set_entry(tx, key, progress)

    others = [other for other in _read_roster(task_store, tx) if other != entry]
    task_store.topics.set_entry(tx, ROSTER_KEY, others)


class Scheduler:
    """Advances the schedules of one pool, and compares them with the roster. See `running` for the arguments."""

    def __init__(self, task_store: TaskStore, schedules: Sequence[Schedule], queues: Collection[str] | None) -> None:
        self._task_store = task_store
        self._queues = queues
        self._own_entries = {schedule.entry for schedule in schedules}

        self._last_tick = now()
        self._advance_at = dict.fromkeys(schedules, self._last_tick)
        """When to advance each schedule next."""
        self._started: set[Schedule] = set()
        """The schedules that this pool has advanced at least once."""
        self._has_checked_roster = False

    def run_until(self, stopped: threading.Event) -> None:
        """Call `tick` at each due time, and every few seconds."""
        while not stopped.wait(self._seconds_until_tick()):
            self.tick()

    def tick(self) -> None:
        """Do what is due. An error is logged, and a later call tries again."""
        time = now()
        if time < self._last_tick:
            # The clock was set back, so the due times that were computed before may be years away.
            self._advance_at = dict.fromkeys(self._advance_at, time)
        self._last_tick = time

        try:
            self._check_roster()
        except KafkaliteError as error:
            rarely.warning("the cron schedules are waiting for the store: %s", error)

        for schedule, advance_at in self._advance_at.items():
            if advance_at <= time:
                self._advance(schedule)

    def _seconds_until_tick(self) -> float:
        time = now()
        delays = [(advance_at - time).total_seconds() for advance_at in self._advance_at.values()]
        return min([MAX_SLEEP_SECONDS, *delays])

    def _advance(self, schedule: Schedule) -> None:
        try:
            self._advance_at[schedule] = schedule.advance(self._task_store, is_starting=schedule not in self._started)
        except Exception as error:  # noqa: BLE001  (the other schedules must continue)
            schedule.warn(f"could not advance, and will try again: {error!r}")
            self._advance_at[schedule] = now() + RETRY_DELAY
        else:
            self._started.add(schedule)

    def _check_roster(self) -> None:
        """Undo the removal of this pool's schedules from the roster, and mark those that it lacks as absent."""
        roster = self._task_store.topics.entry(ROSTER_KEY, set[RosterEntry]) or set()

        for schedule in self._started:
            if schedule.entry not in roster:
                # Advancing a schedule puts it back on the roster.
                self._advance_at[schedule] = self._last_tick

        for entry in roster - self._own_entries:
            # A pool for other queues may just not import the task, so it says nothing about the schedule.
            if self._queues is None or entry.queue_name in self._queues:
                mark = partial(_mark_absent, self._task_store, entry, only_if_due=self._has_checked_roster)
                self._task_store.atomically(mark)
        self._has_checked_roster = True


@contextmanager
def running(
    task_store: TaskStore, schedules: Sequence[Schedule], *, once: bool, queues: Collection[str] | None = None
) -> Iterator[None]:
    """Enqueue the runs that are due. Unless `once` is set, a thread continues to do so until the block ends.

    `queues` are those that the pool runs, or None for all. A pool without schedules needs this too, to notice removals.
    """
    scheduler = Scheduler(task_store, schedules, queues)
    scheduler.tick()

    stopped = threading.Event()
    if not once:
        threading.Thread(target=scheduler.run_until, args=(stopped,), name="kafkalite-cron", daemon=True).start()
    try:
        yield
    finally:
        # The thread is not joined, because an outage of the store must not delay the pool's exit.
        stopped.set()

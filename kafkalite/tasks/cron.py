"""Periodic tasks, without a scheduler process or a stored schedule. Each pool computes due times from its own code.

The topic `keys` has one `Progress` for each task name. A pool advances it and enqueues the task in one conditional
commit, so any number of pools enqueue a due time once. Times are compared in UTC, because a local time can occur twice.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import msgspec
from cronsim import CronSim, CronSimError

from kafkalite import Transaction, interrupts
from kafkalite.errors import ConfigError
from kafkalite.tasks.state import TaskState, Time, encode, now
from kafkalite.tasks.task_store import TaskStore, value_of


class Progress(msgspec.Struct):
    """How far the schedules of one task name have come."""

    last_due: Time
    """All due times up to this one were enqueued or skipped."""
    first_seen: dict[str, Time] = {}
    """By expression and time zone. During a deploy, the pools of two schedules run side by side."""
    task_id: str = ""
    """The latest run."""


class Schedule:
    """A task's cron expression. `new_task` returns the state of the run for a due time. Raises `ConfigError`."""

    def __init__(self, name: str, expression: str, timezone: str, new_task: Callable[[datetime], TaskState]) -> None:
        self.name = name
        self._expression = expression
        self._new_task = new_task
        try:
            self._zone = UTC if timezone == "UTC" else ZoneInfo(timezone)
            self._after(now())
        except (CronSimError, LookupError, ValueError, TypeError, AttributeError, OSError, StopIteration) as error:
            interrupts.reraise()
            raise ConfigError(
                f"cron={expression!r} with timezone={timezone!r} is not valid ({error}): pass an expression such as "
                "'0 3 * * *', and a time zone such as 'Europe/Berlin'"
            ) from error

    def _after(self, time: datetime) -> datetime:
        times = (one.astimezone(UTC) for one in CronSim(self._expression, time.astimezone(self._zone)))
        return next(one for one in times if one > time)

    def advance(self, tasks: TaskStore) -> datetime:
        """Enqueue one run if any due time has passed, unless the previous run is unfinished. Return the next one."""
        return tasks.atomically(lambda tx: self._advance(tasks, tx))

    def _advance(self, tasks: TaskStore, tx: Transaction) -> datetime:
        key, own = encode(["cron", self.name]), f"{self._expression} {self._zone}"
        record, time = tx.get(tasks.keys, key, partition=0), now()
        progress = value_of(record, Progress) or Progress(time)
        if own not in progress.first_seen:
            progress.first_seen[own] = time
        elif (due := self._after(max(progress.last_due, progress.first_seen[own]))) > time:
            return due
        else:
            progress.last_due = time
            if not tasks.unfinished(progress.task_id):
                progress.task_id = tasks.add(self._new_task(due), tx, is_exempt=True)
        tx.send(tasks.keys, encode(progress), key=key, partition=0)
        return self._after(time)

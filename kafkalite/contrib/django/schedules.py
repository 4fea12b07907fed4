"""Periodic tasks: converts the entries of the option `CRON` to the schedules of `kafkalite.tasks.cron`.

    "CRON": {"digest": {"TASK": "shop.tasks.send_digest", "SCHEDULE": "0 7 * * MON", "KWARGS": {"days": 7}}}

A schedule's progress is stored under the name of its entry, so one task can have several schedules.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from django.conf import settings

from kafkalite.contrib.django import compat, loading
from kafkalite.contrib.django.options import Options, invalid_option, is_dotted_name, with_defaults
from kafkalite.errors import ConfigError
from kafkalite.tasks import TaskState
from kafkalite.tasks.cron import Schedule
from kafkalite.tasks.options import check_options
from kafkalite.tasks.state import new_state

_TYPES: Final[dict[str, tuple[Any, str]]] = {
    "SCHEDULE": (str, "a cron expression, such as '0 3 * * *' or '@daily'"),
    "TIME_ZONE": (str, "the name of a time zone, such as 'Europe/Berlin'"),
    "ARGS": (list | tuple, "a list"),
    "KWARGS": (Mapping, "a dict"),
}


def load_schedule(alias: str, options: Options, name: str) -> Schedule:
    """Import the task of one entry of a backend's `CRON`, and check all that its runs need. Raises `ConfigError`."""
    try:
        check_options(name=name)
        return _schedule_of(alias, options, name)
    except Exception as error:
        # Importing the task's module can raise anything.
        reason = error if isinstance(error, ConfigError) else f"{type(error).__name__}: {error}"
        raise ConfigError(f"CRON[{name!r}] of task backend {alias!r}: {reason}") from error


def _parse_entry(configured: Mapping[str, Any]) -> dict[str, Any]:
    defaults = {"TASK": None, "SCHEDULE": None, "ARGS": (), "KWARGS": {}, "TIME_ZONE": settings.TIME_ZONE}
    entry = with_defaults(configured, defaults)

    if not is_dotted_name(entry["TASK"]) or "." not in entry["TASK"]:
        raise invalid_option("TASK", entry["TASK"], "the dotted path of a task, such as 'shop.tasks.clean_up'")
    for key, (expected_type, expected) in _TYPES.items():
        if not isinstance(entry[key], expected_type):
            raise invalid_option(key, entry[key], expected)
    return entry


def _schedule_of(alias: str, options: Options, name: str) -> Schedule:
    entry = _parse_entry(options.cron[name])

    # `using` checks that this backend has the task's queue.
    task = loading.import_task(entry["TASK"], options.task_modules).using(backend=alias)
    loading.check_arguments(task, entry["ARGS"], entry["KWARGS"])
    arguments = compat.encode([entry["ARGS"], entry["KWARGS"]])

    def new_run(due: datetime | None) -> TaskState:
        return new_state(
            entry["TASK"], arguments, priority=int(task.priority), queue_name=task.queue_name, run_after=due
        )

    # Refuse arguments that are too large now, and not at the first due time.
    new_run(None)
    return Schedule(name, entry["SCHEDULE"], entry["TIME_ZONE"], new_run)

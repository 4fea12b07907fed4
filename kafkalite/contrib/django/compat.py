"""The task APIs, that of Django 6 and its backport `django-tasks`, and the conversion of states to their objects.

On Django 6, a site may use both. Each has its own classes, signals and exceptions, and creates its own backends from
the one setting `TASKS`. A state is untrusted, so nothing here imports the name that it has.

Django allows whatever Python's `json` can read back, including NaN and lone surrogates, which a state cannot contain.
Such a text is stored as a string after `WRAPPED`. No other value starts that way, because none has a space there.
"""

import inspect
import json
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields
from datetime import datetime
from functools import cache
from typing import Any, Final

from django import VERSION, conf

from kafkalite.runtime.extras import Extra
from kafkalite.tasks import TaskState

PACKAGES: Final = ("django.tasks", "django_tasks")
PACKAGE: Final = "django.tasks" if VERSION >= (6,) else "django_tasks"
WRAPPED: Final = b'{ "json":'
NO_ARGUMENTS: Final = b"[[],{}]"


# The two APIs


@cache
def api_named(package: str) -> Any:
    """Return one of the `PACKAGES`, with its modules loaded and its system checks registered."""
    distribution = "django" if package == "django.tasks" else "django-tasks"
    with Extra(__package__, "django", distribution, error=ModuleNotFoundError):
        return __import__(package, fromlist=["checks", "signals", "backends.base"])


tasks: Final = api_named(PACKAGE)


def api_of(task: object) -> Any:
    """Return the package of a task, or None for any other object."""
    for package in PACKAGES:
        # `isinstance` would evaluate a lazy object.
        if package in sys.modules and issubclass(type(task), api_named(package).base.Task):
            return api_named(package)
    return None


def api_of_caller() -> Any:
    """Return the package that is creating a backend. It passes no argument that would identify it."""
    for frame, _ in traceback.walk_stack(inspect.currentframe()):
        module = frame.f_globals.get("__name__")
        if module in PACKAGES:
            return api_named(module)
    return tasks


def invalid_task_error(api: Any, message: str) -> Any:
    """Return an API's exception for a task that cannot be enqueued."""
    if hasattr(api.exceptions, "InvalidTask"):
        return api.exceptions.InvalidTask(message)
    return api.exceptions.InvalidTaskError(message)


# Values


def encode(value: object) -> bytes:
    """Return a value as JSON. Raises `TypeError` or `ValueError`."""
    value = tasks.base.normalize_json(value)
    with suppress(ValueError):
        return json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()

    lenient_json = json.dumps(value)
    return WRAPPED + json.dumps(lenient_json).encode() + b"}"


def decode(data: bytes) -> Any:
    """Return the value that `encode` was given, as it is after a round trip through JSON."""
    value = json.loads(data.decode())
    if data.startswith(WRAPPED):
        return json.loads(value["json"])
    return value


# Tasks and results


def find_imported_task(path: str) -> Any:
    """Return the task with this name if its module is already imported, or else None."""
    module_name, _, name = path.rpartition(".")

    # `getattr` would call the module's `__getattr__`, which may import others.
    namespace = getattr(sys.modules.get(module_name), "__dict__", {})
    task = namespace.get(name)
    return task if api_of(task) else None


def result_of(backend: Any, state: TaskState, arguments: bytes | None, task: Any = None) -> Any:
    """Convert a state to a `TaskResult` of its task's API. Arguments that have expired are left empty."""
    if task is None:
        task = as_enqueued(backend, state, find_imported_task(state.name))
    base = api_of(task).base
    args, kwargs = decode(arguments or NO_ARGUMENTS)
    errors = [
        base.TaskError(exception_class_path=error.exception_class_path, traceback=error.traceback)
        for error in state.errors
    ]

    result = base.TaskResult(
        task=task,
        id=state.id,
        status=base.TaskResultStatus(state.status),
        args=args,
        kwargs=kwargs,
        errors=errors,
        backend=backend.alias,
        worker_ids=list(state.worker_ids),
        enqueued_at=_site_time(state.enqueued_at),
        started_at=_site_time(state.started_at),
        last_attempted_at=_site_time(state.last_attempted_at),
        finished_at=_site_time(state.finished_at),
    )
    if state.is_finished:
        object.__setattr__(result, "_return_value", decode(bytes(state.return_value)))
    return result


def as_enqueued(backend: Any, state: TaskState, task: Any) -> Any:
    """Return a task with the options that it was enqueued with. For None, return a substitute that has its name."""
    stored = {
        "backend": backend.alias,
        "priority": state.priority,
        "queue_name": state.queue_name,
        "run_after": _site_time(state.run_after),
    }
    if task is None:
        substitute = {"func": _missing_function(state.name), "takes_context": False}
        return _unvalidated_task(backend.api.base.Task, substitute | stored)

    if all(getattr(task, name) == value for name, value in stored.items()):
        return task
    declared = {field.name: getattr(task, field.name) for field in fields(task)}
    return _unvalidated_task(type(task), declared | stored)


def _unvalidated_task(task_class: Any, values: dict[str, Any]) -> Any:
    """Create a task without its constructor, which would refuse a queue that has left the settings."""
    task = object.__new__(task_class)
    for name, value in values.items():
        object.__setattr__(task, name, value)
    return task


def _missing_function(path: str) -> Callable[..., None]:
    """Return a substitute for a task's function that was not imported. It has the same name, and raises if called."""

    def missing(*_: object, **__: object) -> None:
        raise ImportError(f"this process had not imported {path!r}: import it before you get its result")

    module_name, _, name = path.rpartition(".")
    missing.__module__ = module_name
    missing.__name__ = name
    missing.__qualname__ = name
    return missing


def _site_time(time: datetime | None) -> datetime | None:
    """Return a time as the site expects it: without `USE_TZ`, as a naive local time."""
    if time is None or conf.settings.USE_TZ:
        return time
    return time.astimezone().replace(tzinfo=None)

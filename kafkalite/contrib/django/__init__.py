"""A backend for `django.tasks`, and the command `kafkalite_worker`, which runs its tasks. It needs the extra `django`.

    INSTALLED_APPS = [..., "kafkalite.contrib.django"]
    TASKS = {"default": {"BACKEND": "kafkalite.contrib.django.KafkaliteBackend", "OPTIONS": {"STORE": "jobs.klite"}}}

It is an adapter of `kafkalite.tasks`, which has the states and the retries.

Workers import this package before Django is set up. So it loads the task API, which creates loggers, only on demand.

Modules:

    backend      the interface that Django calls
    compat       Django's task API and its backport, and their objects
    options      a backend's `OPTIONS`
    schedules    the option `CRON`
    stores       the open stores of a process, and the temporary ones of tests
    on_commit    tasks that wait for database transactions
    testcases    tasks in the transactions of a `TestCase`

    worker       the command and its pool
    apps         the Django application that provides the command
    management/  where Django finds it
    startup      sets Django up in a worker
    loading      which tasks workers may import
    calling      how a runner calls a task, and sends Django's signals

Terms:

    *pending task*  A task that is enqueued, but is not stored until a database transaction commits.

A backend here is Django's, and not that of `kafkalite.backend`.
"""

from importlib import import_module
from typing import Any

from kafkalite.contrib.django import startup
from kafkalite.errors import TaskCanceledError, WorkerLostError

__all__ = ["KafkaliteBackend", "TaskCanceledError", "WorkerLostError"]


def __getattr__(name: str) -> Any:
    if name == "KafkaliteBackend":
        return import_module(f"{__name__}.backend").KafkaliteBackend
    if name == "app":  # for `kafkalite tasks run kafkalite.contrib.django:app`
        startup.resume()
        return import_module(f"{__name__}.worker")
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

"""A backend for `django.tasks`, and the command `kafkalite_worker`, which runs its tasks. It needs the extra `django`.

    INSTALLED_APPS = [..., "kafkalite.contrib.django"]
    TASKS = {"default": {"BACKEND": "kafkalite.contrib.django.KafkaliteBackend", "OPTIONS": {"STORE": path}}}

`task_store` has the topics and the states of a task, `backend` the interface that Django calls, and `worker` what a
pool's workers do.
"""

from kafkalite.contrib.django import compat  # noqa: F401  (first, because it names a missing extra)
from kafkalite.contrib.django.backend import KafkaliteBackend
from kafkalite.contrib.django.errors import TaskCanceledError, WorkerLostError

__all__ = ["KafkaliteBackend", "TaskCanceledError", "WorkerLostError"]

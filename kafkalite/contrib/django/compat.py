"""The task API: that of Django 6, or else that of its backport, `django-tasks`."""

from importlib import import_module
from typing import Any, Final

from kafkalite.errors import missing_extra

try:
    PACKAGE: Final = "django.tasks" if import_module("django").VERSION >= (6,) else "django_tasks"
    tasks: Final[Any] = import_module(PACKAGE)
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(missing_extra("kafkalite.contrib.django", "django", error), name=error.name) from error

base: Final[Any] = import_module(f"{PACKAGE}.base")
exceptions: Final[Any] = import_module(f"{PACKAGE}.exceptions")
signals: Final[Any] = import_module(f"{PACKAGE}.signals")
BaseTaskBackend: Final[Any] = import_module(f"{PACKAGE}.backends.base").BaseTaskBackend
InvalidTask: Final[Any] = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError

"""The task API: that of Django 6, or else that of its backport, `django-tasks`."""

from importlib import import_module
from typing import Any, Final

from kafkalite.extras import Extra

with Extra("kafkalite.contrib.django", "django", "django", error=ModuleNotFoundError):
    PACKAGE: Final = "django.tasks" if import_module("django").VERSION >= (6,) else "django_tasks"
_PROVIDER: Final = "django" if PACKAGE == "django.tasks" else "django-tasks"
with Extra("kafkalite.contrib.django", "django", _PROVIDER, error=ModuleNotFoundError):
    tasks: Final[Any] = import_module(PACKAGE)

base: Final[Any] = import_module(f"{PACKAGE}.base")
exceptions: Final[Any] = import_module(f"{PACKAGE}.exceptions")
signals: Final[Any] = import_module(f"{PACKAGE}.signals")
BaseTaskBackend: Final[Any] = import_module(f"{PACKAGE}.backends.base").BaseTaskBackend
InvalidTask: Final[Any] = getattr(exceptions, "InvalidTask", None) or exceptions.InvalidTaskError

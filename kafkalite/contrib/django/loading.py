"""Finds a task's code by its name.

A stored name is untrusted, and importing a module runs its code. So only the modules of installed apps are imported,
and those that the backend's options name. Nothing other than a task is ever called.
"""

import inspect
from collections.abc import Collection, Mapping, Sequence
from functools import lru_cache
from typing import Any

from django.apps import apps
from django.utils.module_loading import import_string

from kafkalite.contrib.django import compat
from kafkalite.contrib.django.options import is_dotted_name


def import_task(path: str, task_modules: Collection[str]) -> Any:
    """Return the task with this name. Raises `ImportError`, or whatever its module raises."""
    check_allowed(path, task_modules)
    task = import_string(path)
    if compat.api_of(task) is None:
        raise ImportError(f"{path!r} is not a task: put @task above the function")
    return task


def check_allowed(path: str, task_modules: Collection[str]) -> None:
    """Raise `ImportError` unless workers may import the module of the task with this name."""
    module = path.rpartition(".")[0]
    if not _is_allowed(module, task_modules):
        raise ImportError(
            f"workers do not import {path!r}: add {module!r} to TASK_MODULES in the OPTIONS of its task backend, or "
            "its app to INSTALLED_APPS"
        )


def check_arguments(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    """Raise `TypeError` unless a task's function takes these arguments."""
    positional_count = len(args) + 1 if task.takes_context else len(args)
    _bind(task.func, positional_count, tuple(kwargs))


@lru_cache(1024)
def _bind(function: Any, positional_count: int, names: tuple[str, ...]) -> None:
    # The signature of a wrapped function does not count, because its decorator may add arguments.
    signature = inspect.signature(function, follow_wrapped=False)
    signature.bind(*range(positional_count), **dict.fromkeys(names))


def _is_allowed(module: str, task_modules: Collection[str]) -> bool:
    """Return whether a module may be imported: it is in an installed app, or in one of `task_modules`."""
    if module in task_modules:
        return True

    # Importing the `__main__` of a package would run its program.
    if not is_dotted_name(module) or "__main__" in module.split("."):
        return False

    app_packages = _packages_of(_installed_apps())
    package = module
    while package:
        if package in app_packages or package in task_modules:
            return True
        package = package.rpartition(".")[0]
    return False


def _installed_apps() -> tuple[Any, ...]:
    """Return each `AppConfig`, including those that the `available_apps` of a test has hidden."""
    app_configs = list(apps.get_app_configs())
    for hidden in apps.stored_app_configs:
        app_configs += hidden.values()
    return tuple(app_configs)


@lru_cache(1)
def _packages_of(app_configs: tuple[Any, ...]) -> set[str]:
    """Return the packages of these apps, and of the apps that they extend.

    The `AppConfig` of `wagtail.search` is a subclass of that of `modelsearch`, which has the tasks.
    """
    packages = set()
    for app_config in app_configs:
        packages.add(app_config.name)
        packages.update(base.name for base in type(app_config).__mro__ if hasattr(base, "name"))
    return packages

"""Sets Django up in a worker, before anything else of the site is imported and before any logger exists.

A site's `manage.py` may do more than name its settings: django-configurations installs an importer there. So a worker
runs that script again, as Django's autoreloader does, and `kafkalite_worker` then runs the worker's loop.
"""

import multiprocessing
import runpy
import sys
from collections.abc import Callable

from kafkalite.runtime.extras import Extra

with Extra("kafkalite.contrib.django", "django", "django", error=ModuleNotFoundError):
    from django import apps, conf, setup

WorkerLoop = Callable[[], object]

_waiting_loops: list[WorkerLoop] = []
"""In a worker, its loop, until the script has reached the command."""


def script_argv() -> list[str]:
    """Return the script that has started `kafkalite_worker` with its arguments, or nothing if there is none."""
    # The script may have removed arguments of its own from `sys.argv`.
    original = sys.orig_argv[1:]
    if sys.argv[1:2] != ["kafkalite_worker"] or sys.argv[0] not in original:
        return []

    script = str(sys.modules["__main__"].__file__)
    arguments = original[original.index(sys.argv[0]) + 1 :]
    return [script, *arguments]


def begin(argv: list[str]) -> Callable[[WorkerLoop], None]:
    """Return what runs a worker's loop: inside the script of `script_argv`, if the pool has one."""

    def run_in_script(loop: WorkerLoop) -> None:
        _waiting_loops.append(loop)

        # The script's top level has already run in this worker. If that has configured Django, it is enough.
        if argv and not conf.settings.configured:
            sys.argv = argv
            # The script may set the start method, which is allowed only once.
            multiprocessing.set_start_method(None, force=True)
            runpy.run_path(argv[0], run_name="__main__")
        # If the script has not run the loop through `kafkalite_worker`, it runs here.
        resume()

    return run_in_script


def resume() -> None:
    """Set Django up if necessary. In a worker, then run its loop, and exit."""
    if not apps.apps.ready:
        setup()

    if _waiting_loops:
        loop = _waiting_loops.pop()
        loop()
        raise SystemExit

"""`--reload`: runs this process's command line in a child, and again whenever a Python file changes."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from kafkalite.errors import ConfigError
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import log
from kafkalite.system import init_process
from kafkalite.tasks.stopping import Stopper

VARIABLE: Final = "KAFKALITE_RELOADED"
"""Set in the environment of the child, which runs the pool."""
STOP_SECONDS: Final = 5.0
"""How long running tasks have to finish before a restart."""

_Changes = Iterator[set[tuple[Any, str]]]
"""Yields the kinds and paths of changes, or an empty set after a few seconds without any."""


def supervise(stopper: Stopper) -> bool:
    """Restart this program after each change, until SIGTERM, Ctrl-C or a stop. Then return True.

    In the child, return False at once. A child that fails is started again after the next change.
    """
    if threading.current_thread() is not threading.main_thread():
        raise ConfigError(
            "reload=True restarts the whole program, so it cannot be used in a thread: omit it, and use the web "
            "server's --reload"
        )
    if os.environ.get(VARIABLE):
        return False

    changes = _watch_python_files()
    orphans = init_process.Orphans()
    command = [sys.executable, *sys.orig_argv[1:]]
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    with suppress(KeyboardInterrupt):
        while True:
            child = subprocess.Popen(command, env=os.environ | {VARIABLE: "1"})  # noqa: S603
            try:
                changed_path = _wait_for_change(changes, stopper, orphans)
                if changed_path is None:
                    break
                log("kafkalite.tasks").warning("%s has changed: restarting", changed_path)
            finally:
                _stop(child)
    return True


def _watch_python_files() -> _Changes:
    with Extra("--reload", "cli", "watchfiles"):
        from watchfiles import PythonFilter, watch  # noqa: PLC0415  (needs an extra)

    log("watchfiles").setLevel("WARNING")
    return watch(".", watch_filter=PythonFilter(), ignore_permission_denied=True, yield_on_timeout=True)


def _wait_for_change(changes: _Changes, stopper: Stopper, orphans: init_process.Orphans) -> str | None:
    """Return the path of a file that has changed, or None after a request to stop."""
    while True:
        if changed_files := next(changes):
            _, path = min(changed_files)
            return path
        if stopper.is_requested:
            stopper.is_requested = False
            return None
        orphans.reap()


def _stop(child: "subprocess.Popen[bytes]") -> None:
    """Signal a pool until it exits. The first signal lets its running tasks finish, and the second one kills them."""
    while child.poll() is None:
        child.terminate()
        with suppress(subprocess.TimeoutExpired):
            child.wait(STOP_SECONDS)

"""`--reload`: runs this process's command line in a child, and again whenever a Python file changes."""

import os
import signal
import subprocess
import sys
from contextlib import suppress
from typing import Final

from kafkalite.extras import Extra
from kafkalite.log import log
from kafkalite.system import init_process

VARIABLE: Final = "KAFKALITE_RELOADED"
STOP_SECONDS: Final = 5.0


def supervise() -> bool:
    """Return False in the child. Otherwise return True after SIGTERM or Ctrl-C; a child that fails is no reason to."""
    if os.environ.get(VARIABLE):
        return False
    with Extra("--reload", "cli", "watchfiles"):
        from watchfiles import PythonFilter, watch  # noqa: PLC0415  (needs an extra)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    log("watchfiles").setLevel("WARNING")
    changes = watch(".", watch_filter=PythonFilter(), ignore_permission_denied=True, yield_on_timeout=True)
    orphans = init_process.Orphans()
    with suppress(KeyboardInterrupt):
        while True:
            child = subprocess.Popen([sys.executable, *sys.orig_argv[1:]], env=os.environ | {VARIABLE: "1"})  # noqa: S603
            try:
                while not (changed_files := next(changes)):
                    orphans.reap()
                log("kafkalite.tasks").warning("%s has changed: restarting", min(changed_files)[1])
            finally:
                while child.poll() is None:  # the second signal kills the running tasks
                    child.terminate()
                    with suppress(subprocess.TimeoutExpired):
                        child.wait(STOP_SECONDS)
    return True

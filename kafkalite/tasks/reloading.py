"""`--reload`: runs this process's command line in a child, and again whenever a Python file changes."""

import os
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from typing import Final

from kafkalite.errors import ConfigError
from kafkalite.extras import Extra
from kafkalite.log import log
from kafkalite.system import init_process
from kafkalite.tasks.stopping import Stopper

VARIABLE: Final = "KAFKALITE_RELOADED"
STOP_SECONDS: Final = 5.0


def supervise(stopper: Stopper) -> bool:
    """Return False in the child. Otherwise return True after SIGTERM, Ctrl-C or a stop, but not if a child fails."""
    if threading.current_thread() is not threading.main_thread():
        raise ConfigError(
            "reload=True restarts the whole program, so it cannot be used in a thread: omit it, and use the web "
            "server's --reload"
        )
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
                    if stopper.is_requested:
                        stopper.is_requested = False
                        return True
                    orphans.reap()
                log("kafkalite.tasks").warning("%s has changed: restarting", min(changed_files)[1])
            finally:
                while child.poll() is None:  # the second signal kills the running tasks
                    child.terminate()
                    with suppress(subprocess.TimeoutExpired):
                        child.wait(STOP_SECONDS)
    return True

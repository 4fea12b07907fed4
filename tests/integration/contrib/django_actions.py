"""A Django task for workers in other processes. Importing it needs configured settings."""

import os
import signal
import sys
import time
from pathlib import Path

import kafkalite
from kafkalite.contrib.django.compat import tasks
from tests.kit.procs import AckFile


@tasks.task(takes_context=True)
def act(context, action, number=0, log=None):
    """What a task in another process can do. `log` is a file that gets the number, and the time of the start."""
    if log is not None:
        with AckFile(Path(log)) as starts:
            starts.append(number, time.time_ns(), os.getpid())
    if action == "fail":
        raise ValueError(number)
    if action == "exit":
        sys.exit(3)
    if action == "crash" or (action == "crash once" and context.attempt == 1):
        os.kill(os.getpid(), getattr(signal, "SIGKILL", signal.SIGTERM))
    if action == "retry" and context.attempt == 1:
        raise kafkalite.RetryAfter(0.05)
    if action == "defer" and context.task_result.started_at == context.task_result.last_attempted_at:
        raise kafkalite.Defer(0.05)
    if action in ("hang", "slow"):
        time.sleep(3600 if action == "hang" else 0.01)
    if action == "long":
        time.sleep(2)
    return number

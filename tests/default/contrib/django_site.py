"""The tasks of a Django project, for the tests of all tiers. Importing it needs configured settings."""

import asyncio
import os
import signal
import sys
import time
from pathlib import Path

from django.db import connection

import kafkalite
from kafkalite.contrib.django.compat import tasks
from tests.kit.procs import AckFile

task = tasks.task
calls: list[object] = []
"""What `note` was called with, in this process."""
during: list = []
"""Functions, of which each call of `scripted` takes one."""


@task
def note(value=None, **named):
    calls.append(value)
    return [value, named]


@task
async def double(number):
    await asyncio.sleep(0)
    return 2 * number


@task(takes_context=True)
def scripted(context, *_):
    return during.pop(0)(context)


def plain():
    calls.append("plain")


@task
def query():
    with connection.cursor() as cursor:
        cursor.execute("SELECT 42")
        calls.append(connection.connection)
        return cursor.fetchone()


@task(takes_context=True)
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
    return number

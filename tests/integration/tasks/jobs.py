"""The application of `kit.Site`. Its long tasks run until the test releases them, with a file in their directory."""

import asyncio
import ctypes
import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from kafkalite.tasks import TaskContext, Tasks, leases

POLL_SECONDS = 0.01
app = Tasks(os.environ["JOBS_STORE"], queues=os.environ.get("JOBS_QUEUES", "").split())

if "JOBS_LONG_LEASES" in os.environ:
    vars(leases).update(LEASE_SECONDS=600, TAKEOVER_SECONDS=1200)


@contextmanager
def recorded_call(context: TaskContext) -> Iterator[None]:
    """Send the task's id in its transaction. Record this process, and whether another copy of the task is running."""
    context.transaction.send("output", context.id.encode())
    with Path(f"{context.id}.calls").open("a") as calls:
        try:
            fcntl.flock(calls, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            Path(f"{context.id}.overlap").touch()
        calls.write(f"{os.getpid()}\n")
        calls.flush()
        yield


def is_released(context: TaskContext) -> bool:
    return Path(f"{context.id}.release").exists()


@app.task(takes_context=True, retries=3)
def block(context: TaskContext, result_bytes: int = 0) -> bytes:
    with recorded_call(context):
        while not is_released(context):
            time.sleep(POLL_SECONDS)
    return os.urandom(result_bytes)


@app.task(takes_context=True, retries=3)
def hold_gil(context: TaskContext) -> None:
    with recorded_call(context):
        ctypes.PyDLL(None).sleep(600)


@app.task(takes_context=True, retries=3)
async def wait(context: TaskContext) -> None:
    with recorded_call(context):
        while not is_released(context):  # noqa: ASYNC110  (a file has no event)
            await asyncio.sleep(POLL_SECONDS)


@app.task(takes_context=True, retries=3)
async def ignore_cancellation(context: TaskContext) -> None:
    with recorded_call(context):
        while not is_released(context):
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(POLL_SECONDS)


@app.task(takes_context=True, retries=3)
async def return_when_canceled(context: TaskContext) -> None:
    with recorded_call(context), suppress(asyncio.CancelledError):
        await asyncio.Event().wait()


@app.task
def get_pid() -> int:
    return os.getpid()


@app.task
def render(size: int) -> bytes:
    return os.urandom(size)


@app.task(takes_context=True)
def enqueue_unique(context: TaskContext, key: str) -> str:
    follower = get_pid.using(transaction=context.transaction, unique=key).enqueue()
    with recorded_call(context):
        while not is_released(context):
            time.sleep(POLL_SECONDS)
    return follower.id

"""Handlers that kill or outlive their pool, or start processes. Each also has an `async def` version."""

import asyncio
import ctypes
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from typing import Any

from tests.integration.workers.scripted_handlers import _note
from tests.integration.workers.worker_handlers import directory, note, values


def _is_ready(record: Any) -> bool:
    """Return whether the test lets the call continue."""
    if record.value == b"gate":
        return (directory() / "release").exists()
    if record.value == b"hang":
        return (directory() / "release").exists() or values("began").count("hang") > 1
    return True


def _seconds(record: Any) -> float:
    return {b"bystander": 2.0, b"killer": 0.5}.get(record.value, 0)


def _hold_the_gil() -> None:
    if sys.platform == "win32":
        ctypes.PyDLL("kernel32").Sleep(600_000)
    else:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
        ctypes.PyDLL(None).sleep(600)


def _act(record: Any) -> None:
    is_first_once = record.value.startswith(b"once") and values("began").count(record.value.decode()) == 1
    if record.value == b"killer" or is_first_once:
        os.killpg(0, signal.SIGKILL)
    elif record.value == b"gil" and values("began").count("gil") == 1:
        _hold_the_gil()
    elif record.value == b"parent":  # the worker's other threads get no chance to notice
        parent = os.getppid()
        sys.setswitchinterval(600)
        ctypes.PyDLL(None).kill(parent, int(signal.SIGKILL))
        while os.getppid() == parent:
            pass
    elif record.value == b"bad":
        raise ValueError("this one is bad")
    note("handled", record)


def blocking(record: Any) -> None:
    note("began", record)
    while not _is_ready(record):
        time.sleep(0.01)
    if seconds := _seconds(record):
        time.sleep(seconds)
    _act(record)


async def concurrent(record: Any) -> None:
    note("began", record)
    while not _is_ready(record):  # noqa: ASYNC110  (the condition is in a file)
        await asyncio.sleep(0.01)
    await asyncio.sleep(_seconds(record))
    _act(record)


def lifespan() -> Iterator[None]:
    yield
    _note("closed", "lifespan")


def _report(how: str) -> None:
    """Write down this process's handling of signals."""
    handling = signal.getsignal(signal.SIGTERM), signal.getsignal(signal.SIGINT), signal.set_wakeup_fd(-1)
    is_normal = handling == (signal.SIG_DFL, signal.default_int_handler, -1)
    _note("child", f"{how}:{is_normal and not signal.pthread_sigmask(signal.SIG_BLOCK, ())}")


def start_children(_: Any) -> None:
    for method in ("fork", "spawn"):
        context: Any = multiprocessing.get_context(method)
        for child in (
            context.Process(target=_report, args=(method,)),
            sleeper := context.Process(target=time.sleep, args=(30,)),
        ):
            child.start()
            if child is sleeper:
                child.terminate()  # at once, before the child has run any code
            child.join()
        _note("ended", sleeper.exitcode)
    for number in (signal.SIGTERM, signal.SIGINT):
        with subprocess.Popen(["sleep", "30"]) as process:
            process.send_signal(number)
        _note("ended", process.returncode)


async def start_children_async(record: Any) -> None:
    start_children(record)
    await asyncio.to_thread(start_children, record)


async def with_wakeup_fd() -> AsyncIterator[None]:
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, print)
    yield

"""Handlers of which one job could hold up the others. A job that waits does so until the file "release" exists."""

import asyncio
import ctypes
import os
import time
from typing import Any

import kafkalite
from tests.integration.workers.worker_handlers import directory, note


def _begin(record: Any) -> None:
    note("began", record)
    if getattr(record, "delivery_count", 1) > 1:
        note("repeated", record)
    if record.value == b"gil":
        script = f"until [ -e {directory() / 'release'} ]; do sleep 0.05; done"
        ctypes.PyDLL(None).system(script.encode())
    elif record.value.startswith(b"crash"):
        os._exit(1)
    elif record.value == b"bad":
        raise ValueError("\N{SNOWMAN}" * 100_000)
    elif record.value == b"never":
        raise kafkalite.DoNotRetry("never")


def _waits(record: Any) -> bool:
    return record.value.startswith(b"long") and not (directory() / "release").exists()


def blocking(record: Any) -> None:
    _begin(record)
    while _waits(record):
        time.sleep(0.01)


async def concurrent(record: Any) -> None:
    _begin(record)
    while _waits(record):  # noqa: ASYNC110  (the condition is in a file)
        await asyncio.sleep(0.01)


def defer(record: Any) -> None:
    note("deferred", record)
    raise kafkalite.Defer(0.1)

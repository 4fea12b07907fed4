"""Handlers that record the peak private memory of their worker."""

import asyncio
import gc
import os
import threading
import time
from functools import cache
from pathlib import Path

from kafkalite import Record, Transaction, aio
from tests.integration.workers.worker_handlers import DIRECTORY

_failed_records: set[tuple[int, int]] = set()


def handle(_records: object) -> None:
    """Take a record or a batch, more slowly than the worker can read."""
    _start_measuring()
    time.sleep(0.003)


def copy(record: Record[bytes, bytes], *, tx: Transaction) -> None:
    handle(record)
    tx.send("copies", record.value)


async def copy_async(record: Record[bytes, bytes], *, tx: aio.Transaction) -> None:
    _start_measuring()
    await tx.send("copies", record.value)
    await asyncio.sleep(0.003)


def wait_at_first_record(record: Record[bytes, bytes]) -> None:
    """Keep the window of one partition from moving, while its other keys continue."""
    handle(record)
    if record.partition == 0 and record.offset == 0:
        time.sleep(3)


async def handle_slowly(_record: object) -> None:
    _start_measuring()
    await asyncio.sleep(0.5)


async def fail_once(record: Record[bytes, bytes]) -> None:
    """Raise an exception, whose traceback refers to the record."""
    _start_measuring()
    position = (record.partition, record.offset)
    if position not in _failed_records:
        _failed_records.add(position)
        raise ConnectionError


@cache
def _start_measuring() -> None:
    gc.disable()  # The collector counts objects, not bytes, so it may leave a cycle with large records for long.
    threading.Thread(target=_record_peaks, daemon=True).start()
    time.sleep(1.5)  # whatever reads ahead has time to fill up


def _record_peaks() -> None:
    """Write each new peak to a file, in bytes. Linux's own peak includes the mapped pages of a store."""
    peak_bytes = 0
    with Path(os.environ[DIRECTORY], "peaks").open("a", buffering=1) as peaks:
        while True:
            private_kib = Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]
            private_bytes = int(private_kib) * 1024
            if private_bytes > peak_bytes:
                peak_bytes = private_bytes
                peaks.write(f"{peak_bytes}\n")
            time.sleep(0.005)

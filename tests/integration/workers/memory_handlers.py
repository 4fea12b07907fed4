"""A handler that records the peak private memory of its worker."""

import os
import threading
import time
from functools import cache
from pathlib import Path

from tests.integration.workers.worker_handlers import DIRECTORY


def handle(_records: object, _transaction: object = None) -> None:
    """Take a record or a batch, more slowly than the worker can read."""
    _start_measuring()
    time.sleep(0.003)


@cache
def _start_measuring() -> None:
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

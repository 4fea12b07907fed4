"""Markers and helpers for the contract of worker pools."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.unit.contract.kit import only


@contextmanager
def running(group: Any, handler: Any, *, method: str = "run", **options: Any) -> Iterator[None]:
    """Run the group's worker pool in a thread for the duration of the block."""
    thread = threading.Thread(target=getattr(group, method), args=(handler,), kwargs=options)
    thread.start()
    try:
        yield
    finally:
        group.stop()
        thread.join()


everywhere = only("file", "served", "replicated")
both_handlers = pytest.mark.parametrize("handler", ["blocking", "concurrent"])


def numbers(count: int) -> list[bytes]:
    return [b"%d" % number for number in range(count)]


def pid_of(value: str) -> int:
    """Wait until a worker has begun the record with this value, and return its process id."""
    until(lambda: value in values("began"))
    return next(int(pid) for _, event_value, pid in events() if event_value == value)

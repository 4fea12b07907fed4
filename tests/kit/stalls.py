"""Simulates stalls that outlast every timeout. The timeout is raised at once, so that a test does not wait."""

import contextlib
from collections.abc import Iterator
from typing import NoReturn
from unittest.mock import patch

from kafkalite.errors import KafkaTimeoutError, OutcomeUnknownError
from kafkalite.storage.flush import Flusher
from kafkalite.system.clock import Deadline


@contextlib.contextmanager
def stalled_flushes() -> Iterator[None]:
    """In this block commits are appended, and whoever waits for their flush times out."""
    real_wait = Flusher.wait

    def time_out(flusher: Flusher, end: int, deadline: Deadline) -> None:
        if flusher._index.positions().durable < end:
            raise OutcomeUnknownError("the commit was appended, but not flushed within the timeout")
        real_wait(flusher, end, deadline)

    with patch.object(Flusher, "wait", time_out):
        yield


@contextlib.contextmanager
def no_retries() -> Iterator[None]:
    """In this block a call to a kafkalite server times out after its first failed attempt."""
    from kafkalite.network.client.connection import Retries  # The library's tests run without that package too.

    def time_out(retries: Retries) -> NoReturn:
        raise KafkaTimeoutError(f"the deadline has passed: {retries.error}")

    with patch.object(Retries, "wait", time_out):
        yield

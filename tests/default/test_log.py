"""The log, and the lock of Python's `logging`."""

import logging
import threading

from kafkalite.log import log


def test_leaked_logging_lock_blocks_nobody() -> None:
    """As an exception of a signal handler leaves it, if it comes right after the lock was taken."""
    assert log().name == "kafkalite"
    with logging._lock:  # type: ignore[attr-defined]
        asks = threading.Thread(target=log, daemon=True)
        asks.start()
        asks.join(10)
        assert not asks.is_alive()

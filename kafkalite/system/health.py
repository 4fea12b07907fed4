"""Health: whether a background service of this process has died. All health checks report `failure`.

A service has died if its thread has ended with an exception, or has logged at the level CRITICAL that it stops for
good. So no service registers anywhere, and a new one cannot be forgotten. Its thread's name begins with `kafkalite-`.
"""

import contextlib
import logging
import threading
from collections.abc import Iterator
from typing import Final

from kafkalite.log import log

PREFIX: Final = "kafkalite-"
_dead: set[str] = set()


class _Handler(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        if (name := record.threadName or "").startswith(PREFIX):
            _dead.add(name.split("-")[1])  # the rest may name a host or a query


def failure() -> str:
    """Return which services have died while `watching`; empty if none has."""
    dead = ", ".join(sorted(_dead.copy()))
    return dead and f"a background service has died ({dead}): see the log, and restart the process"


@contextlib.contextmanager
def watching() -> Iterator[None]:
    """Watch the threads of this process during the block."""
    handler, before = _Handler(logging.CRITICAL), threading.excepthook

    def on_exception(failed: threading.ExceptHookArgs) -> None:
        log().critical("the thread %s has died", threading.current_thread().name, exc_info=failed.exc_value)

    log().addHandler(handler)
    threading.excepthook = on_exception
    try:
        yield
    finally:
        threading.excepthook = before
        log().removeHandler(handler)
        _dead.clear()

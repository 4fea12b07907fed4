"""Health: whether a background service of this process has died. All health checks report `failure`.

A service has died if its thread has ended with an exception, or has logged at the level CRITICAL that it stops for
good. So no service registers anywhere, and a new one cannot be forgotten. Its thread's name begins with `kafkalite-`.
"""

import contextlib
import logging
import threading
from collections.abc import Iterator
from typing import Final

from kafkalite.runtime.log import log

PREFIX: Final = "kafkalite-"
_dead_services: set[str] = set()


class _DeathRecorder(logging.Handler):
    """Records a service as dead when its thread logs a message. `watching` installs it for the level CRITICAL."""

    def emit(self, record: logging.LogRecord) -> None:
        thread_name = record.threadName or ""
        if thread_name.startswith(PREFIX):
            # The first word after the prefix is the service. The rest may name a host or a query.
            service, _, _ = thread_name.removeprefix(PREFIX).partition("-")
            _dead_services.add(service)


def failure() -> str:
    """Return a message that names the services that have died while `watching`, or "" if none has."""
    names = ", ".join(sorted(_dead_services.copy()))
    if not names:
        return ""
    return f"a background service has died ({names}): see the log, and restart the process"


@contextlib.contextmanager
def watching() -> Iterator[None]:
    """Watch the threads of this process during the block."""
    handler = _DeathRecorder(logging.CRITICAL)
    previous_hook = threading.excepthook

    def on_exception(details: threading.ExceptHookArgs) -> None:
        log().critical("the thread %s has died", threading.current_thread().name, exc_info=details.exc_value)

    log().addHandler(handler)
    threading.excepthook = on_exception
    try:
        yield
    finally:
        threading.excepthook = previous_hook
        log().removeHandler(handler)
        _dead_services.clear()

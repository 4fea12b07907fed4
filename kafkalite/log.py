"""The `kafkalite` logger, which is silent until the application configures it.

Errors are logged as text. An application may keep log records, and an error's traceback would keep the store's files
open.
"""

from functools import cache
from typing import TYPE_CHECKING

from kafkalite.errors import KafkaliteError

if TYPE_CHECKING:
    import logging


@cache
def log() -> "logging.Logger":
    """Return the logger, created on first use because importing `logging` takes a fifth of kafkalite's import time.

    Later calls bypass `logging`: an exception from a signal handler can leave that module's lock held forever, and any
    thread that looked up the logger would then hang.
    """
    import logging  # noqa: PLC0415  (see above)

    found = logging.getLogger("kafkalite")
    if not found.handlers:
        found.addHandler(logging.NullHandler())
    return found


class FailureGuard:
    """A reusable `with` block around a background task: an exception is logged, and does not stop the task's loop.

    A task may fail several times a second, so only its 1st, 2nd, 4th, 8th … failure is logged.
    """

    def __init__(self, task: str) -> None:
        self._task = task
        self._failures = 0

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if not isinstance(error, Exception):
            return False
        self._failures += 1
        if self._failures.bit_count() == 1:
            text = "%s failed, and will be tried again (failure %d): %s"
            if isinstance(error, KafkaliteError):
                log().warning(text, self._task, self._failures, str(error))
            else:
                log().error(text, self._task, self._failures, repr(error), exc_info=error)
        return True

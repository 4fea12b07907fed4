"""Closes the objects that a program has leaked, or has left open at its exit.

The garbage collector may interrupt a commit, so the background thread closes leaked objects. Stores that are still open
at exit are closed, so that they need no recovery, and their producers store what they have buffered. A forked child of
`multiprocessing` skips `atexit`, so a finalizer of that package closes them there.

Such a `close` is *unattended*: nobody can catch its error. If it loses records, the process exits with `LOSS_STATUS`.
"""

import atexit
import contextlib
import functools
import os
import sys
import threading
import warnings
import weakref
from contextvars import ContextVar
from types import ModuleType
from typing import Any, Final, Protocol

from kafkalite.errors import DeliveryError, KafkaTimeoutError, StoreFailedError
from kafkalite.system import background
from kafkalite.system.forking import at_fork, notice_fork
from kafkalite.system.main_thread import Action

EXIT_TIMEOUT_SECONDS: Final = 10.0
LOSS_STATUS: Final = 120
"""Python's own exit status for a process whose buffered output could not be written."""
CHILD_EXIT_PRIORITY: Final = -sys.maxsize
"""Below that of all other finalizers of `multiprocessing`, because those may still use a store."""


class Closable(Protocol):
    """An object that is closed with its store, or at exit."""

    def close(self) -> None:
        """Close the object, unless it is closed already."""


closed_at_exit: Final[weakref.WeakSet[Closable]] = weakref.WeakSet()
"""The open stores."""
before_stores_close: Final[list[Action]] = []
"""Functions that run at exit, while all stores are still open."""
after_stores_close: Final[list[Action]] = []
"""Functions that run at exit, after the stores are closed, to end whatever must not outlive the interpreter."""

_is_unattended: Final = ContextVar("kafkalite.is_unattended", default=False)


class _ExitState:
    """What this process knows about its own exit."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self.has_lost_records = False
        self.has_closed_stores = False
        self.has_child_finalizer = False
        """Whether `multiprocessing` has started this very process, and so runs `_close_all_in_child` at its end."""


_exit_state: Final = _ExitState()
at_fork(in_child=_exit_state.reset)


def may_end_without_closing(*, is_inherited: bool) -> bool:
    """Return whether the exit may skip closing an object, which `is_inherited` if the parent process has opened it.

    A daemon child of `multiprocessing` is terminated without notice. A child that other code has forked usually ends
    with `os._exit`, and does not close what it has not opened. And an `atexit` function may run after ours.
    """
    if _exit_state.has_closed_stores or (is_inherited and not _exit_state.has_child_finalizer):
        return True
    # The function is missing while another thread is still importing the module.
    current_process = getattr(sys.modules.get("multiprocessing"), "current_process", None)
    return current_process is not None and bool(current_process().daemon)


def note_lost_records() -> None:
    """Record that a `close` is raising an error for lost records. If it is unattended, the exit status shows that."""
    if _is_unattended.get():
        _exit_state.has_lost_records = True


def _close_unattended(close: Action) -> None:
    reset_token = _is_unattended.set(True)
    try:
        close()
    except StoreFailedError:
        note_lost_records()
        raise
    finally:
        _is_unattended.reset(reset_token)


class _FailsLastFlush:
    """Wraps `sys.stderr`, so that the process exits with `LOSS_STATUS`.

    An `atexit` function cannot set the status, and `os._exit` would skip the other ones and leave files unflushed. But
    Python itself uses that status if its last flush of a standard stream fails, as `sys.exit` documents.
    """

    closed = False

    def __init__(self, stream: Any) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        if self._stream is not None:
            self._stream.flush()
        # The interpreter's own call has no Python frame above it, unlike that of a finalizer.
        if sys.is_finalizing() and sys._getframe().f_back is None:
            raise OSError("kafkalite could not store all records")


def leaked(resource: object, close: Action | None, *, warns: bool = True) -> None:
    """Report an object that is collected while it is open, and have the background thread close it."""
    if close is not None:
        background.after(0, functools.partial(_close_unattended, close))
    if warns:
        message = f"{resource!r} was not closed: use `with`, or call close()"
        warnings.warn(message, ResourceWarning, source=resource, stacklevel=3)


def _close_at_exit(resource: Closable) -> None:
    """Close a store, and print the error if records may be lost. No caller is left that could catch it."""
    try:
        _close_unattended(resource.close)
    except (DeliveryError, KafkaTimeoutError, StoreFailedError) as error:
        sys.excepthook(type(error), error, error.__traceback__)


@atexit.register
def _close_all() -> None:
    notice_fork()
    for action in before_stores_close:
        with contextlib.suppress(Exception):
            action()

    for resource in list(closed_at_exit):
        with contextlib.suppress(Exception):
            _close_at_exit(resource)

    # The background thread may be closing a store that was dropped just before the exit.
    background.finish(EXIT_TIMEOUT_SECONDS)
    _exit_state.has_closed_stores = True
    if _exit_state.has_lost_records:
        sys.stderr = _FailsLastFlush(sys.stderr)

    for action in after_stores_close:
        action()


def _close_all_in_child() -> None:
    """Stand in for `atexit` in a child of `multiprocessing` that was started with "fork" or "forkserver"."""
    multiprocessing = sys.modules["multiprocessing"]
    if multiprocessing.parent_process() is None or multiprocessing.get_start_method(allow_none=True) == "spawn":
        return

    if _other_program_threads():
        # Older Pythons wait for these threads only after the finalizers. They then wait for this new one too.
        threading.Thread(target=_close_all_after_threads, name="kafkalite-exit", daemon=False).start()
    else:
        _end_child()


def _close_all_after_threads() -> None:
    while threads := _other_program_threads():
        threads[0].join()
    _end_child()


def _end_child() -> None:
    """Close the stores, as the last thing that a forked child does. It never finalizes the interpreter."""
    _close_all()
    if _exit_state.has_lost_records:
        for stream in (sys.stdout, sys.stderr):
            with contextlib.suppress(Exception):
                stream.flush()
        os._exit(LOSS_STATUS)


def _other_program_threads() -> list[threading.Thread]:
    """Return the threads that keep this process from exiting, except for the caller and the main thread."""
    excluded = (threading.current_thread(), threading.main_thread())
    return [
        thread for thread in threading.enumerate() if not thread.daemon and thread not in excluded and thread.is_alive()
    ]


def _add_child_finalizer(util: ModuleType) -> None:
    util.Finalize(None, _close_all_in_child, exitpriority=CHILD_EXIT_PRIORITY)


def _start_multiprocessing_child(util: ModuleType) -> None:
    _exit_state.has_child_finalizer = True
    _add_child_finalizer(util)


_is_watching_multiprocessing = False


def _watch_multiprocessing() -> None:
    """Register `_close_all_in_child` if `multiprocessing` is imported, as it is in each of its children."""
    global _is_watching_multiprocessing  # noqa: PLW0603  (a forked child inherits this along with the registration)
    util = sys.modules.get("multiprocessing.util")
    # The class is missing while another thread is still importing the module.
    if _is_watching_multiprocessing or util is None or not hasattr(util, "Finalize"):
        return

    _is_watching_multiprocessing = True
    _add_child_finalizer(util)
    # A child that is just starting discards all finalizers, and then calls these functions.
    util.register_after_fork(util, _start_multiprocessing_child)


_watch_multiprocessing()
at_fork(in_child=_watch_multiprocessing)

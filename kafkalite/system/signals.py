"""Signals on all platforms.

Windows has only Ctrl-C and Ctrl-Break, which reach all processes of a console. Its `terminate` is a kill. And Ctrl-C
does not end a wait for a lock or a socket there, so the main thread waits at most `WAIT_SECONDS` at a time.
"""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Final

from kafkalite.noop import do_nothing
from kafkalite.system.platform import native

WAIT_SECONDS: Final = 0.25

if sys.platform == "win32":
    TERMINATION: Final = (signal.SIGTERM, signal.SIGBREAK)
    CAN_SEND: bool = False
    MAX_WAITED: Final = 60
    _block = _unblock = _set_mask = set[int]
else:
    TERMINATION: Final = (signal.SIGTERM,)
    """The signals with which a service manager asks a process to exit."""
    CAN_SEND: bool = True
    """Whether a process can send SIGTERM to another one."""
    MAX_WAITED: Final = None
    """How many pipes and processes `multiprocessing.connection.wait` accepts."""

    def _block(numbers: Iterable[int]) -> set[int]:
        return signal.pthread_sigmask(signal.SIG_BLOCK, numbers)

    def _unblock(numbers: Iterable[int]) -> set[int]:
        return signal.pthread_sigmask(signal.SIG_UNBLOCK, numbers)

    def _set_mask(numbers: Iterable[int]) -> set[int]:
        return signal.pthread_sigmask(signal.SIG_SETMASK, numbers)


STOPPING: Final = (*TERMINATION, signal.SIGINT)

Handler = Callable[[int, FrameType | None], object]


@contextlib.contextmanager
def handling(numbers: Iterable[int], handler: Handler) -> Iterator[None]:
    """Install a handler for the duration of a block, if this is the main thread."""
    is_main = threading.current_thread() is threading.main_thread()
    before = {number: signal.signal(number, handler) for number in numbers if is_main}
    try:
        yield
    finally:
        for number, previous in before.items():
            signal.signal(number, signal.SIG_DFL if previous is None else previous)


def terminate_like_ctrl_c(*, on_hangup: bool = False) -> None:
    """Make the `TERMINATION` signals raise `KeyboardInterrupt`, and optionally SIGHUP, unless `nohup` ignores it."""
    hangup = getattr(signal, "SIGHUP", None) if on_hangup else None
    for number in (*TERMINATION, hangup) if hangup and signal.getsignal(hangup) != signal.SIG_IGN else TERMINATION:
        signal.signal(number, signal.default_int_handler)


@contextlib.contextmanager
def blocked_in_children() -> Iterator[None]:
    """Block the `STOPPING` signals. A process that is spawned meanwhile gets them after `start_child`."""
    if CAN_SEND:
        from multiprocessing import resource_tracker  # noqa: PLC0415  (only pools need it)

        resource_tracker.ensure_running()  # if the block starts it, it unblocks the signals
    before = _block(STOPPING)
    try:
        yield
    finally:
        _set_mask(before)


def start_child(on_termination: Handler) -> None:
    """Handle the `TERMINATION` signals. Ignore Ctrl-C, which reaches the parent too.

    The children of this process get the default handling, except that on Windows they ignore Ctrl-C too.
    """
    if sys.platform == "win32":  # SIGINT then comes only from `terminate_main_thread`
        import ctypes  # noqa: PLC0415  (other platforms do not need it)

        ctypes.windll.kernel32.SetConsoleCtrlHandler(None, True)
        signal.signal(signal.SIGINT, on_termination)
    else:
        signal.signal(signal.SIGINT, do_nothing)  # SIG_IGN would survive an exec
        signal.siginterrupt(signal.SIGINT, False)
        _reset_after_fork(on_termination)
    for number in TERMINATION:
        signal.signal(number, on_termination)
    _unblock(STOPPING)


def _reset_after_fork(on_termination: Handler) -> None:
    """Undo `start_child` in forked children. Their signals are blocked until then, because Python would drop them."""
    masks = threading.local()
    defaults = {
        signal.SIGTERM: (on_termination, signal.SIG_DFL),
        signal.SIGINT: (do_nothing, signal.default_int_handler),
    }

    def block() -> None:
        masks.before = _block(STOPPING)

    def reset() -> None:
        signal.set_wakeup_fd(-1)  # otherwise the parent's event loop would handle the child's signals
        for number, (own, default) in defaults.items():
            if signal.getsignal(number) == own:
                signal.signal(number, default)  # type: ignore[arg-type]
        _set_mask(masks.before)

    native.at_fork(before=block, after_in_parent=lambda: _set_mask(masks.before), after_in_child=reset)


def parent_id() -> int:
    """Return a number that changes when the parent process exits, except on Windows."""
    return os.getppid() if CAN_SEND else 0


def terminate_main_thread() -> None:
    """Run the handler of `start_child`, from another thread."""
    if sys.platform == "win32":  # only SIGINT ends a sleep there
        signal.raise_signal(signal.SIGINT)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)

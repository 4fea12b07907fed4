"""Signals on all platforms.

Windows has only Ctrl-C and Ctrl-Break, which reach all processes of a console. Its `terminate` is a kill.

The main thread waits at most `WAIT_SECONDS` at a time, because Python runs a handler only once the wait has ended. On
Windows, Ctrl-C does not end a wait for a lock or a socket. Elsewhere, a signal does not if it arrives just before the
wait, or in another thread.
"""

import contextlib
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Final

from kafkalite.runtime.noop import do_nothing
from kafkalite.system.platform import native

WAIT_SECONDS: Final = 0.25

if sys.platform == "win32":
    TERMINATION: Final = (signal.SIGTERM, signal.SIGBREAK)
    CAN_SEND: bool = False
    MAX_WAITED: Final = 60
    # Windows has no signal masks. These stand-ins change nothing, and return a set as the real functions do.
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
"""The signals that ask a process to exit, including Ctrl-C."""

Handler = Callable[[int, FrameType | None], object]


@contextlib.contextmanager
def handling(numbers: Iterable[int], handler: Handler) -> Iterator[None]:
    """Install a handler for the duration of a block, if this is the main thread."""
    previous_handlers = {}
    if threading.current_thread() is threading.main_thread():
        for number in numbers:
            previous_handlers[number] = signal.signal(number, handler)

    try:
        yield
    finally:
        for number, previous_handler in previous_handlers.items():
            # Python reports a handler that C code has installed as None, and cannot install it again.
            restored_handler = signal.SIG_DFL if previous_handler is None else previous_handler
            signal.signal(number, restored_handler)


def terminate_like_ctrl_c(*, on_hangup: bool = False) -> None:
    """Make the `TERMINATION` signals raise `KeyboardInterrupt`, and optionally SIGHUP, unless `nohup` ignores it."""
    numbers: list[int] = list(TERMINATION)
    hangup = getattr(signal, "SIGHUP", None)
    if on_hangup and hangup is not None and signal.getsignal(hangup) != signal.SIG_IGN:
        numbers.append(hangup)

    for number in numbers:
        signal.signal(number, signal.default_int_handler)


@contextlib.contextmanager
def blocked_in_children() -> Iterator[None]:
    """Block the `STOPPING` signals. A process that is spawned meanwhile gets them after `start_child`."""
    if CAN_SEND:
        from multiprocessing import resource_tracker  # noqa: PLC0415  (only pools need it)

        # Starting the tracker unblocks the signals, so that must not be left to the first spawn inside the block.
        resource_tracker.ensure_running()

    previous_mask = _block(STOPPING)
    try:
        yield
    finally:
        _set_mask(previous_mask)


def start_child(on_termination: Handler) -> None:
    """Handle the `TERMINATION` signals. Ignore Ctrl-C, which reaches the parent too.

    The children of this process get the default handling, except that on Windows they ignore Ctrl-C too.
    """
    if sys.platform == "win32":
        import ctypes  # noqa: PLC0415  (other platforms do not need it)

        # With the console's Ctrl-C ignored, SIGINT comes only from `terminate_main_thread`.
        ctypes.windll.kernel32.SetConsoleCtrlHandler(None, True)
        signal.signal(signal.SIGINT, on_termination)
    else:
        # Unlike SIG_IGN, a handler does not survive an exec, so the programs that this process starts still get Ctrl-C.
        signal.signal(signal.SIGINT, do_nothing)
        signal.siginterrupt(signal.SIGINT, False)
        _reset_after_fork(on_termination)

    for number in TERMINATION:
        signal.signal(number, on_termination)
    _unblock(STOPPING)


def _reset_after_fork(on_termination: Handler) -> None:
    """Undo `start_child` in forked children. Their signals are blocked until then, because Python would drop them."""
    masks = threading.local()
    # Each signal has the handler that `start_child` installs, and the default that replaces it.
    handlers = {
        signal.SIGTERM: (on_termination, signal.SIG_DFL),
        signal.SIGINT: (do_nothing, signal.default_int_handler),
    }

    def block() -> None:
        masks.before_fork = _block(STOPPING)

    def restore_mask() -> None:
        _set_mask(masks.before_fork)

    def reset() -> None:
        # With the inherited wake-up descriptor, the parent's event loop would handle the child's signals.
        signal.set_wakeup_fd(-1)
        for number, (own_handler, default_handler) in handlers.items():
            if signal.getsignal(number) == own_handler:
                signal.signal(number, default_handler)  # type: ignore[arg-type]
        _set_mask(masks.before_fork)

    native.at_fork(before=block, after_in_parent=restore_mask, after_in_child=reset)


def parent_id() -> int:
    """Return a number that changes when the parent process exits, except on Windows."""
    return os.getppid() if CAN_SEND else 0


def terminate_main_thread() -> None:
    """Make the main thread run the handler that `start_child` has installed. Call this from another thread."""
    if sys.platform == "win32":
        # On Windows, only SIGINT ends a sleep.
        signal.raise_signal(signal.SIGINT)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)

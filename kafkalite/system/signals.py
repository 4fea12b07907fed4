"""Signals on all platforms.

Windows has only Ctrl-C and Ctrl-Break, which reach all processes of a console. Its `terminate` is a kill. And Ctrl-C
does not end a wait for a lock or a socket there, so the main thread waits at most `WAIT_SECONDS` at a time.
"""

import contextlib
import signal
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from types import FrameType
from typing import Final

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
        from multiprocessing import resource_tracker  # noqa: PLC0415  (only pools need it)

        resource_tracker.ensure_running()  # if the block starts it, it unblocks the signals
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


def terminate_like_ctrl_c() -> None:
    """Make the `TERMINATION` signals raise `KeyboardInterrupt`."""
    for number in TERMINATION:
        signal.signal(number, signal.default_int_handler)


@contextlib.contextmanager
def blocked_in_children() -> Iterator[None]:
    """Block the `STOPPING` signals. A process that is spawned meanwhile gets them after `start_child`."""
    before = _block(STOPPING)
    try:
        yield
    finally:
        _set_mask(before)


def start_child(on_termination: Handler) -> None:
    """Handle the `TERMINATION` signals. Ignore Ctrl-C, which reaches the parent too."""
    if sys.platform == "win32":  # SIGINT then comes only from `terminate_main_thread`
        import ctypes  # noqa: PLC0415  (other platforms do not need it)

        ctypes.windll.kernel32.SetConsoleCtrlHandler(None, True)
    signal.signal(signal.SIGINT, signal.SIG_IGN if CAN_SEND else on_termination)
    for number in TERMINATION:
        signal.signal(number, on_termination)
    _unblock(STOPPING)


def terminate_main_thread() -> None:
    """Run the handler of `start_child`, from another thread."""
    if sys.platform == "win32":  # only SIGINT ends a sleep there
        signal.raise_signal(signal.SIGINT)
    else:
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)

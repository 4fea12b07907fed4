"""The duties of PID 1, which a pool is in a container without an init program.

The kernel drops a SIGTERM for which PID 1 has no handler. And PID 1 becomes the parent of every *orphan*, a process
whose parent has exited, such as a job's background command. An orphan that exits is a zombie until PID 1 waits for it.

The kernel does not say which children are orphans, and `subprocess` reports success for a child whose exit status
someone else has taken. So these children are left alone:

- those that existed before the pool began;
- those of `multiprocessing`, and those that a `subprocess.Popen` object refers to, which includes asyncio's;
- those of other threads, because the kernel gives orphans to the main thread;
- those that have only just exited.
"""

import contextlib
import gc
import os
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from kafkalite.runtime import interrupts
from kafkalite.system import clock, signals

REAP_SECONDS: Final = 0.5
"""How often zombies are looked for. Each is reaped when it is seen for the second time."""
_WNOTHREAD: Final = 0x20000000
"""Linux's `__WNOTHREAD`: wait only for children of the calling thread."""
_PROCESSES: Final = Path("/proc")


@contextlib.contextmanager
def terminable() -> Iterator[None]:
    """As PID 1, exit on SIGTERM during a block or a decorated function, unless the signal has a handler."""
    is_dropped = os.getpid() == 1 and signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    with signals.handling([signal.SIGTERM] if is_dropped else [], _exit):
        yield


def _exit(number: int, _frame: object) -> None:
    raise SystemExit(128 + number)


class Orphans:
    """The orphans that this process adopts from now on, if it is PID 1."""

    def __init__(self) -> None:
        self._is_init = os.getpid() == 1
        self._earlier_children = _children() if self._is_init else set()
        self._zombies: set[int] = set()
        self._next_check = clock.Deadline(0)

    def reap(self) -> None:
        """Remove the orphans that have exited. Call this regularly."""
        if not self._is_init or not self._next_check.passed():
            return
        self._next_check = clock.Deadline(REAP_SECONDS)

        previous_zombies = self._zombies
        self._zombies = _zombies() - self._earlier_children
        lasting_zombies = self._zombies & previous_zombies
        if lasting_zombies:
            for pid in lasting_zombies - _awaited_children():
                _find_zombie(pid, reaps=True)


def _find_zombie(pid: int | None, *, reaps: bool = False) -> int | None:
    """Return the pid of this child, or with None of any child, if it has exited. Unless it `reaps`, that remains."""
    if sys.platform == "linux":
        flags = os.WEXITED | os.WNOHANG
        if not reaps:
            flags |= os.WNOWAIT
        if threading.current_thread() is threading.main_thread():
            flags |= _WNOTHREAD

        with contextlib.suppress(ChildProcessError):
            status = os.waitid(os.P_ALL, 0, flags) if pid is None else os.waitid(os.P_PID, pid, flags)
            if status is not None:
                return status.si_pid
    return None


def _zombies() -> set[int]:
    """Return the children that have exited. Without /proc, only the first can be found."""
    first_zombie = _find_zombie(None)
    if first_zombie is None:
        return set()
    return {first_zombie, *filter(_find_zombie, _children())}


def _children() -> set[int]:
    """Return the pids of this process's children, also if /proc belongs to an outer PID namespace."""
    own_pids = _read_status(_PROCESSES / "self").get("NSpid", ["1"])
    depth = len(own_pids) - 1

    children = set()
    for directory in _PROCESSES.glob("[0-9]*"):
        status = _read_status(directory)
        if status.get("PPid") == own_pids[:1]:
            pids = status.get("NSpid", [directory.name])
            children.add(int(pids[depth]))
    return children


def _read_status(directory: Path) -> dict[str, list[str]]:
    """Return the fields of a process's status. "NSpid" has its pid in each namespace, from that of /proc inward."""
    fields = {}
    with interrupts.suppress(OSError):  # The process may be gone.
        for line in (directory / "status").read_text("ascii", "replace").splitlines():
            name, _, values = line.partition(":")
            fields[name] = values.split()
    return fields


def _awaited_children() -> set[int | None]:
    """Return the children whose exit status an object of the standard library still expects."""
    import multiprocessing  # noqa: PLC0415  (slow to import)
    import subprocess  # noqa: PLC0415

    # This call also stores the statuses of those that have exited.
    pids = {process.pid for process in multiprocessing.active_children()}

    # `subprocess` has no list of its objects, but each refers to its class.
    classes: list[Any] = [subprocess.Popen]
    for popen_class in classes:
        classes.extend(popen_class.__subclasses__())  # The loop visits these too.
    for referrer in gc.get_referrers(*classes):
        if type(referrer) in classes and getattr(referrer, "returncode", None) is None:
            pids.add(getattr(referrer, "pid", None))
    return pids

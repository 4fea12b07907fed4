"""Checks the order of locks that `system/locks.py` states, on every acquisition in the tests' own process.

Every lock of a store is acquired by a function from `disk.lock_call`, which is wrapped here. Releases stay C code, as
the tests of Ctrl-C need it, so a lock is asked whether this thread still holds it. Locks that belong to a process or to
a copy, and not to a thread, are only checked when they are acquired: OPEN, SERVER, members and retained segments.

A violation is recorded, because a background thread would swallow an exception. It fails the test at its end.
"""

import functools
import os
import threading
import traceback
import weakref
from collections.abc import Callable, Iterator
from typing import Any

from kafkalite.system import disk, lifecycle, locks

ORDER = (
    "indexing",
    "recover",
    "open",
    "checkpoint",
    "cleaner",
    "segments",
    "server",
    "members",
    "flush",
    "spare",
    "write",
)
NAMES = dict(enumerate(locks.NAMES)) | locks.TASK_NAMES

Store = tuple[int, int] | None
"""The identity of the file that has the locks."""

_violations: list[str] = []


class _Thread(threading.local):
    def __init__(self) -> None:
        self.acquired: dict[tuple[int, Store, str], Callable[[], bool]] = {}
        """By pid, store and lock: a function that returns whether this thread still holds it."""


_thread = _Thread()


def take_violations() -> list[str]:
    """Return the violations since the last call."""
    found, _violations[:] = list(_violations), []
    return found


def _held(store: Store) -> Iterator[str]:
    for key, is_held in list(_thread.acquired.items()):
        if not is_held():
            _thread.acquired.pop(key, None)
        elif key[:2] == (os.getpid(), store):
            yield key[2]


def _record(store: Store, name: str, is_held: Callable[[], bool]) -> None:
    _thread.acquired[os.getpid(), store, name] = is_held


def _report(problem: str) -> None:
    _violations.append(f"{problem}:\n{''.join(traceback.format_stack(limit=25))}")


def _name_of(byte: int) -> str | None:
    if byte >= locks.FIRST_SEGMENT:
        return "segments"
    return "members" if locks.FIRST_MEMBER <= byte < locks.FIRST_BYTE else NAMES.get(byte - locks.FIRST_BYTE)


class _Acquisition:
    """A function that acquires a lock, after it has checked the order."""

    def __init__(self, take: Callable[[], object], store: Store, name: str) -> None:
        self._take, self.store, self.name = take, store, name
        self._later = ORDER[ORDER.index(name) + 1 :]
        self.is_held: Callable[[], bool] | None = None

    def __call__(self) -> object:
        for held in _held(self.store):
            if held in self._later:
                _report(f"the {self.name} lock is acquired under the {held} lock")
        result = self._take()
        if self.is_held is not None:
            _record(self.store, self.name, self.is_held)
        return result


def _lock_call(original: Any, fd: int, byte: int, **options: Any) -> Any:
    take, name = original(fd, byte, **options), _name_of(byte)
    return _Acquisition(take, disk.identity(fd), name) if name else take


def _asking(owner: Any, question: Callable[[Any], object]) -> Callable[[], bool]:
    """Ask an object without keeping it, and so its descriptor, alive."""
    reference = weakref.ref(owner)
    return lambda: (found := reference()) is not None and bool(question(found))


def _create(original: Any, *arguments: Any) -> Any:
    lock = original(*arguments)
    if isinstance(lock._take, _Acquisition):
        lock._take.is_held = _asking(lock, lambda one: one.is_held and lifecycle.is_own(one.threads))
    return lock


def _poll(original: Any, lock: locks.ProcessLock, deadline: Any) -> None:
    """Fail at once if this thread holds the lock through another descriptor."""
    take = lock._take
    if isinstance(take, _Acquisition) and not deadline.passed():
        is_held = _thread.acquired.get((os.getpid(), take.store, take.name))
        if is_held is not None and is_held is not take.is_held and is_held():
            _report(problem := f"this thread waits for the {take.name} lock, which it holds")
            raise AssertionError(problem)
    original(lock, deadline)


def _enter_task(original: Any, lock: Any) -> Any:
    result = original(lock)
    _record(disk.path_identity(lock._path), NAMES[lock._number], _asking(lock, lambda one: hasattr(one, "_file")))
    return result


def _exclude(original: Any, lock: locks.SegmentLocks, numbers: Any) -> Any:
    result = original(lock, numbers)
    _record(disk.path_identity(lock._path), "segments", _asking(lock, lambda one: one._file))
    return result


def _wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    original = getattr(owner, name)
    setattr(owner, name, functools.wraps(original)(lambda *some, **named: wrapper(original, *some, **named)))


@functools.cache
def install() -> None:
    """Check all stores that this process opens from now on."""
    _wrap(disk, "lock_call", _lock_call)
    _wrap(locks.Locks, "_lock", _create)
    _wrap(locks.ProcessLock, "_poll", _poll)
    _wrap(locks.TaskLock, "__enter__", _enter_task)
    _wrap(locks.SegmentLocks, "exclude", _exclude)

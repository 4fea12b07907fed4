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

from kafkalite.system import disk, locks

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
    violations = list(_violations)
    _violations.clear()
    return violations


def _held_locks(store: Store) -> Iterator[str]:
    """Yield the names of a store's locks that this thread holds, and forget all locks that it has released."""
    for key, is_held in list(_thread.acquired.items()):
        pid, locked_store, name = key
        if not is_held():
            _thread.acquired.pop(key, None)
        elif pid == os.getpid() and locked_store == store:
            # The pid is compared because a forked child inherits the entries of its parent.
            yield name


def _record(store: Store, name: str, is_held: Callable[[], bool]) -> None:
    """Record that this thread has acquired a lock."""
    _thread.acquired[os.getpid(), store, name] = is_held


def _report(problem: str) -> None:
    _violations.append(f"{problem}:\n{''.join(traceback.format_stack(limit=25))}")


def _name_of(byte: int) -> str | None:
    """Return the name of the lock on a byte of the file, or None if it has no place in the order."""
    if byte >= locks.FIRST_SEGMENT:
        return "segments"
    if locks.FIRST_MEMBER <= byte < locks.FIRST_BYTE:
        return "members"
    return NAMES.get(byte - locks.FIRST_BYTE)


class _Acquisition:
    """A function that acquires a lock, after it has checked the order."""

    def __init__(self, take: Callable[[], object], store: Store, name: str) -> None:
        self._take = take
        self.store = store
        self.name = name
        self._later_locks = ORDER[ORDER.index(name) + 1 :]
        self.is_held: Callable[[], bool] | None = None
        """Returns whether the calling thread holds the lock. If this is None, the call records no acquisition."""

    def __call__(self) -> object:
        for held_lock in _held_locks(self.store):
            if held_lock in self._later_locks:
                _report(f"the {self.name} lock is acquired under the {held_lock} lock")

        result = self._take()
        if self.is_held is not None:
            _record(self.store, self.name, self.is_held)
        return result


def _lock_call(original: Any, fd: int, byte: int, **options: Any) -> Any:
    """Wrap `disk.lock_call`, so that the function that it returns checks the order."""
    take = original(fd, byte, **options)
    name = _name_of(byte)
    if not name:
        return take
    return _Acquisition(take, disk.identity(fd), name)


def _weak_check(lock: Any, predicate: Callable[[Any], object]) -> Callable[[], bool]:
    """Return a function that evaluates `predicate(lock)`, without keeping the lock and its descriptor alive."""
    reference = weakref.ref(lock)

    def check() -> bool:
        live_lock = reference()
        return live_lock is not None and bool(predicate(live_lock))

    return check


def _create(original: Any, *arguments: Any) -> Any:
    """Wrap `Locks._lock`, so that the acquisitions of the new lock are recorded."""
    lock = original(*arguments)
    if isinstance(lock._take, _Acquisition):
        lock._take.is_held = _weak_check(lock, lambda lock: lock.is_held and lock.threads.is_own())
    return lock


def _poll(original: Any, lock: locks.ProcessLock, deadline: Any) -> None:
    """Wrap `ProcessLock._poll`, to fail at once if this thread holds the lock through another descriptor."""
    take = lock._take
    if isinstance(take, _Acquisition) and not deadline.passed():
        is_held = _thread.acquired.get((os.getpid(), take.store, take.name))
        if is_held is not None and is_held is not take.is_held and is_held():
            problem = f"this thread waits for the {take.name} lock, which it holds"
            _report(problem)
            raise AssertionError(problem)
    original(lock, deadline)


def _enter_task(original: Any, lock: Any) -> Any:
    """Wrap `TaskLock.__enter__`, to record the acquisition. The lock is held for as long as it has a file."""
    result = original(lock)
    is_held = _weak_check(lock, lambda lock: hasattr(lock, "_file"))
    _record(disk.path_identity(lock._path), NAMES[lock._number], is_held)
    return result


def _exclude(original: Any, lock: locks.SegmentLocks, numbers: Any) -> Any:
    """Wrap `SegmentLocks.exclude`, to record the acquisition. The lock is held for as long as it has a file."""
    result = original(lock, numbers)
    is_held = _weak_check(lock, lambda lock: lock._file)
    _record(disk.path_identity(lock._path), "segments", is_held)
    return result


def _wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    """Replace a function or a method with `wrapper`, which gets the original as its first argument."""
    original = getattr(owner, name)

    @functools.wraps(original)
    def replacement(*arguments: Any, **options: Any) -> Any:
        return wrapper(original, *arguments, **options)

    setattr(owner, name, replacement)


@functools.cache
def install() -> None:
    """Check all stores that this process opens from now on."""
    _wrap(disk, "lock_call", _lock_call)
    _wrap(locks.Locks, "_lock", _create)
    _wrap(locks.ProcessLock, "_poll", _poll)
    _wrap(locks.TaskLock, "__enter__", _enter_task)
    _wrap(locks.SegmentLocks, "exclude", _exclude)

"""Fork: what a child process does with the objects and locks that it inherits.

The parent holds the registered locks during the fork. The child increments `forks`, and resets the registered objects.
An object that must not be used in a child remembers `forks`, and compares it. uWSGI forks without calling Python's
hooks, so each call first compares the process id (`notice_fork`). Such a child resets its objects then, and may find
their locks held by threads that it does not have.
"""

import functools
import gc
import itertools
import sys
import threading
import weakref
from collections.abc import Callable
from types import MethodType
from typing import Final, Protocol

from kafkalite.runtime import mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import background, disk
from kafkalite.system.main_thread import Action, main, registered_locks

forks = 0
"""The number of forks between the process that imported kafkalite and this one."""
_wiped: Final = disk.wiped_by_fork()
"""Memory that the kernel zeroes in every forked child, or None if the system has no such memory."""
same_process: Final = bytearray(1) if _wiped is None else _wiped
"""If its first byte is set, `notice_fork` has nothing to do. Reading it is cheaper than asking for the process id."""
_reset_started_pid = disk.process_id()
"""The last process that has begun to reset what it inherited. At first, it is the one that imported kafkalite."""
_reset_finished_pid = _reset_started_pid
"""The last process that has finished that reset."""
_reset_locks: Final[dict[int, mutex.RLock]] = {}
"""The lock under which `notice_fork` resets a process, by pid, so that a child never waits for its parent's."""


class _LockOwner(Protocol):
    """An object that shows whether its lock is held, such as a `locks.ProcessLock`."""

    is_held: bool


IMPORT_POLL_SECONDS: Final = 0.005
MAX_IMPORT_POLLS: Final = 400

_held_for_fork: Final[dict[int, list[tuple[mutex.RLock, _LockOwner | None]]]] = {}
"""The locks from `hold_for_fork`, by the identity of the forking thread.

A `threading.local` would be shared by greenlets, if gevent patches after the import.
"""
_before_fork_hooks: Final[list[Action]] = []
_child_hooks: Final[list[Action]] = []
_child_resets: Final[dict[int, tuple["weakref.ref[object]", Callable[[object], object]]]] = {}
"""The methods from `reset_in_child`, each as a weak reference to its object and its plain function."""
_reset_keys: Final = itertools.count()
_kept_for_fork: Final[dict[int, list[object]]] = {}
"""Those objects, by the identity of the forking thread.

Otherwise the child's garbage collector could finalize one before its reset, and close what belongs to the parent.
"""


def at_fork(*, before: Action = do_nothing, in_child: Action) -> None:
    """Register a module's functions for every fork.

    Args:
        before: Runs in the parent, before the functions that were registered earlier. It must be safe to repeat.
        in_child: Runs in the child, before the objects from `reset_in_child` are reset.
    """
    _before_fork_hooks.insert(0, before)
    _child_hooks.append(in_child)


def reset_in_child(reset: Action) -> None:
    """Call a bound method in every forked child, as long as its object exists."""
    assert isinstance(reset, MethodType)
    key = next(_reset_keys)
    unregister = functools.partial(_child_resets.pop, key)
    _child_resets[key] = (weakref.ref(reset.__self__, unregister), reset.__func__)


def leak_in_child(resource: object) -> None:
    """Never finalize an object in a forked child, where that would wait for threads that do not exist."""
    reset_in_child(MethodType(keep_forever, resource))


def hold_for_fork(lock: mutex.RLock, owner: _LockOwner | None = None) -> None:
    """Hold a lock until the fork is over, and set `owner.is_held` meanwhile. Call it from a `before` function."""
    entries = _held_for_fork.setdefault(threading.get_ident(), [])
    if not lock.is_own():
        # List the lock first, so that it is released even if Ctrl-C arrives right after `acquire`.
        entries.append((lock, owner))
        lock.acquire()

    # A lock that this thread held before the fork began is not listed, and its holder maintains `is_held`.
    if owner is not None and (lock, owner) in entries:
        owner.is_held = True


def notice_fork() -> None:
    """Reset what this process has inherited, if it was forked without Python's hooks. Other threads wait for that."""
    if same_process[0]:
        return

    pid = disk.process_id()
    if pid != _reset_finished_pid:
        with _reset_locks.setdefault(pid, mutex.RLock()):
            if pid != _reset_started_pid:
                # If this thread holds locks for a fork, Python's hooks are running, and an earlier one is calling.
                is_unprepared = threading.get_ident() not in _held_for_fork
                _start_child(is_unprepared=is_unprepared)
    elif background.resume():
        # `resume` has submitted the background tasks that were postponed while uWSGI loaded the application, if any.
        # Later calls may skip this function, but only if a fork clears the byte.
        same_process[0] = _wiped is not None


def _prepare_fork() -> None:
    """Run the `before` functions in the parent. If it has not noticed its own fork yet, reset it first."""
    notice_fork()
    for hook in _before_fork_hooks:
        hook()
    _kept_for_fork[threading.get_ident()] = [reference() for reference, _ in _child_resets.copy().values()]


def _release_fork_locks() -> None:
    """Release the locks and objects that this thread held for a fork. This is safe to repeat after an interruption."""
    entries = _held_for_fork.get(threading.get_ident(), [])
    for lock, owner in reversed(entries):
        if lock.is_own():
            if owner is not None:
                owner.is_held = False
            lock.release()
    _held_for_fork.pop(threading.get_ident(), None)
    _kept_for_fork.pop(threading.get_ident(), None)


def _start_child(*, is_unprepared: bool = False) -> None:
    """Reset what a forked child has inherited. The fork `is_unprepared` if it bypassed Python's hooks."""
    global forks, _reset_started_pid, _reset_finished_pid  # noqa: PLW0603  (this is a new process)
    if _reset_started_pid == disk.process_id():
        # An earlier fork hook has called kafkalite, so `notice_fork` has already reset this process.
        return

    # No call may come between these assignments: a signal handler must see all of them or none.
    _reset_started_pid = disk.process_id()
    forks += 1
    main.call = None
    main.wake = None

    if is_unprepared:
        # A thread of the parent may have held one of these locks, and a new thread may get that thread's identity.
        registered_locks.clear()
    else:
        # Python makes the forking thread the child's main thread.
        main.ident = threading.get_ident()

    background.forget()
    for hook in _child_hooks:
        hook()
    for reference, reset in list(_child_resets.values()):
        target = reference()
        if target is not None:
            reset(target)

    _release_fork_locks()
    # This comes last, because from now on other threads pass `notice_fork` without waiting.
    _reset_finished_pid = _reset_started_pid


def _wait_for_imports() -> None:
    """Let other threads finish importing kafkalite's modules. A child would wait forever for such a module's lock.

    The wait is limited, because the import may need a lock that an earlier hook of this fork holds, as `logging` does.
    """
    for _ in range(MAX_IMPORT_POLLS):
        if not _is_other_thread_importing():
            return
        threading.Event().wait(IMPORT_POLL_SECONDS)


def _is_other_thread_importing() -> bool:
    # Python has no public way to list the imports that are in progress.
    lock_references = getattr(sys.modules["_frozen_importlib"], "_module_locks", {})
    for name, reference in lock_references.copy().items():
        owner = getattr(reference(), "owner", None)
        if name.startswith("kafkalite.") and owner not in (None, threading.get_ident()):
            return True
    return False


# If a signal handler raises, Python abandons the interrupted function, drops the exception, and continues to fork. So
# the parent's functions are registered twice: the second call finishes what Ctrl-C interrupted.
disk.at_fork(before=_prepare_fork, after_in_parent=_release_fork_locks)
disk.at_fork(before=_prepare_fork, after_in_parent=_release_fork_locks, after_in_child=_start_child)
# This is registered last, so that it runs first, while the forking thread holds no lock.
disk.at_fork(before=_wait_for_imports)


def keep_forever(inherited: object) -> None:
    """Never finalize an object, not even at exit: in a child, that could release what its parent still uses."""
    try:
        import ctypes  # noqa: PLC0415  (slow to import)
    except ImportError:
        # Python was built without libffi. Only the garbage collector could free this cycle, and it ignores frozen ones.
        cycle = [inherited]
        cycle.append(cycle)
        gc.freeze()
    else:
        ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))

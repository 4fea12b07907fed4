"""Signal handlers, fork, finalizers and exit: the events that reach an object from outside its own calls.

**Signal handlers.** Python runs a handler in the main thread, between any two instructions. A handler that interrupts
kafkalite may call only `stop()` and `close()`. API classes register with `guarded`, which marks the main thread for the
length of each call. Usually the mark is clear when a call begins, and nothing else happens. If it is set, the frames
between the two calls show who is calling:

    kafkalite itself                  part of the outer call
    user code that kafkalite called   a call of its own, also from a handler that interrupts that code
    a handler                         `InterruptedCallError`; `close()` runs when the interrupted call ends

A deferred `close()` wakes a call that waits for records (`resumable`). That call unwinds, the object is closed, and the
call starts again: it raises `ClosedError` if it needs the object, and continues to wait otherwise.

Exceptions from handlers need no code here: they leave no lock held (see `mutex` and `locks.ProcessLock`).
`interrupts` keeps them from being taken for the errors of system calls.

**Fork.** The parent holds the registered locks during the fork. The child increments `forks`, and resets the registered
objects. An object that must not be used in a child remembers `forks`, and compares it. uWSGI forks without
calling Python's hooks, so each call first compares the process id (`notice_fork`). Such a child resets its objects
then, and may find their locks held by threads that it does not have.

**Finalizers and exit.** The garbage collector may interrupt a commit, so the background thread closes leaked objects.
Stores that are still open at exit are closed, so that they need no recovery, and their producers store what they have
buffered. A forked child of `multiprocessing` skips `atexit`, so a finalizer of that package closes them there.

Such a `close` is *unattended*: nobody can catch its error. If it loses records, the process exits with `LOSS_STATUS`.
"""

import atexit
import contextlib
import functools
import gc
import itertools
import os
import sys
import threading
import warnings
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType, FunctionType, MethodType, ModuleType
from typing import Any, Final, Literal, Protocol, TypeVar, cast

from kafkalite.errors import DeliveryError, InterruptedCallError, KafkaTimeoutError, StoreFailedError
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.runtime.scalars import plain_arguments
from kafkalite.system import background, clock, disk

C = TypeVar("C", bound=type)
Action = Callable[[], object]

EXIT_TIMEOUT_SECONDS: Final = 10.0
LOSS_STATUS: Final = 120
"""Python's own exit status for a process whose buffered output could not be written."""
CHILD_EXIT_PRIORITY: Final = -sys.maxsize
"""Below that of all other finalizers of `multiprocessing`, because those may still use a store."""
_LIBRARIES: Final = sys.stdlib_module_names | {"kafkalite", "confluent_kafka", "msgpack", "msgspec", "zstandard"}
"""Packages whose frames are not user code."""
_registry_keys: Final = itertools.count()
"""Provides unique keys for `_registered_locks` and `_child_resets`."""


class Closable(Protocol):
    """An object that is closed with its store, or at exit."""

    def close(self) -> None:
        """Close the object, unless it is closed already."""


# Signal handlers


class MainThread:
    """The state of the only thread that runs signal handlers."""

    __slots__ = ("call", "ident", "wake")

    def __init__(self) -> None:
        self.ident = threading.main_thread().ident
        self.call: tuple[list[Action], bool] | None = None
        """The call in progress: the closes that are deferred until it ends, and whether it is resumable."""
        self.wake: Action | None = None
        """A function that interrupts the sleep of the call in progress."""


class _Woken(BaseException):
    """Unwinds a resumable call, so that a deferred `close()` can run."""


main: Final = MainThread()
_registered_locks: Final[dict[int, "weakref.ref[mutex.RLock]"]] = {}


def guarded(*, exempt: tuple[str, ...] = ()) -> Callable[[C], C]:
    """Decorate a class: wrap its public methods and properties with `call`, and its `close` with `closing`.

    Args:
        exempt: Names to leave unchanged, in addition to `stop`. They must hold no lock outside a `call`.
    """

    def register(cls: C) -> C:
        for name, member in list(vars(cls).items()):
            is_private = name.startswith("_") and name not in ("__enter__", "__exit__")
            if is_private or name == "stop" or name in exempt:
                continue

            if isinstance(member, property) and member.fget is not None:
                setattr(cls, name, member.getter(call(member.fget)))
            # A method that has the guard's code is wrapped already, for example by `resumable`.
            elif isinstance(member, FunctionType) and member.__code__ is not _GUARD_CODE:
                wrapper = closing(member) if name == "close" else call(member)
                setattr(cls, name, wrapper)
        return cls

    return register


def call[F: Callable[..., Any]](method: F, *, is_resumable: bool = False) -> F:
    """Guard a method: a signal handler that interrupts it cannot use kafkalite, and cannot close anything under it.

    The wrapper also notices forks, and converts NumPy scalars among the arguments. It runs for nearly every call of the
    API, so it calls no helper function in the common case.
    """

    @functools.wraps(method)
    def guard(*args: Any, **kwargs: Any) -> Any:
        if not same_process[0]:
            notice_fork()
        if "numpy" in sys.modules and (kwargs or len(args) > 1):
            args, kwargs = plain_arguments(method, args, kwargs)

        # Signal handlers run only in the main thread.
        if threading.get_ident() != main.ident:
            return method(*args, **kwargs)

        # A call that kafkalite itself makes is part of the outer call.
        outer_call = main.call
        if outer_call is not None and _check_caller(sys._getframe(1)) == "kafkalite":
            return method(*args, **kwargs)

        deferred_closes: list[Action] = []
        while True:
            try:
                main.call = (deferred_closes, is_resumable)
                if kwargs:
                    return method(*args, **kwargs)
                if len(args) != 1:
                    return method(*args)
                # Python checks for signals after a call with `*`, and Ctrl-C there would drop an iterator's next batch.
                # So a method whose only argument is `self` is called without `*`.
                return method(args[0])
            except _Woken:
                # A `close()` was deferred during a wait. It runs below, and then the method starts again.
                continue
            finally:
                # Restore the state before calling anything, because Ctrl-C can arrive in any call.
                main.call = outer_call
                main.wake = None
                while deferred_closes:
                    _close_deferred(deferred_closes.pop(0))

    return cast("F", guard)


def resumable[F: Callable[..., Any]](method: F) -> F:
    """Like `call`, for a method that waits for records. It must be safe to restart it if `before_waiting` raises."""
    return call(method, is_resumable=True)


def closing[F: Callable[..., Any]](method: F) -> F:
    """Guard a `close` method: it is deferred if it interrupts kafkalite, as a signal handler or a finalizer may."""
    close_now = call(method)

    @functools.wraps(method)
    def close(self: object) -> None:
        notice_fork()
        current_call = main.call if threading.get_ident() == main.ident else None
        is_safe_now = not _held_locks() and (current_call is None or _identify_caller(sys._getframe(1)) != "handler")

        if is_safe_now:
            close_now(self)
        elif current_call is None:
            # This thread holds a lock outside a call, for example during a fork, so no call's end can run the close.
            background.after(0, functools.partial(close_now, self))
        else:
            # The interrupted call runs the close when it ends. If it is waiting for records, end that wait.
            deferred_closes, _ = current_call
            deferred_closes.append(functools.partial(close, self))
            if main.wake is not None:
                main.wake()

    return cast("F", close)


def refuse_handler() -> None:
    """Raise `InterruptedCallError` in a handler that interrupts a call. Methods too hot for `call` use this instead."""
    notice_fork()
    if main.call is not None and threading.get_ident() == main.ident:
        _check_caller(sys._getframe(1))


def before_waiting(wake: Action | None = None) -> None:
    """Let a deferred `close()` end this wait for records. Call it before each sleep, without holding a lock.

    Args:
        wake: Ends the sleep, and takes no lock. A short sleep needs none.
    """
    current_call = main.call
    if current_call is None:
        return

    deferred_closes, is_resumable = current_call
    if is_resumable and threading.get_ident() == main.ident:
        # Set `wake` before the check: a handler that defers a close after the check then ends the sleep.
        main.wake = wake
        if deferred_closes:
            raise _Woken


def register_lock(lock: mutex.RLock) -> None:
    """Defer every `close()` in a thread that holds this lock. That covers finalizers, and code outside a `call`."""
    key = next(_registry_keys)
    # A weak reference passes itself to its callback, where it becomes the default value of `pop`.
    unregister = functools.partial(_registered_locks.pop, key)
    _registered_locks[key] = weakref.ref(lock, unregister)


def interrupted_call() -> InterruptedCallError:
    """Return the error for a call that interrupts another call in the same thread."""
    return InterruptedCallError(
        "a signal handler or finalizer called kafkalite while interrupting another kafkalite call: in a handler, only "
        "set a flag, call group.stop() or store.close(), or raise SystemExit, and do other work after it returns"
    )


def _held_locks() -> list[mutex.RLock]:
    """Return the registered locks that the calling thread holds."""
    # `list` makes this copy atomically. `dict.copy` does not, if the garbage collector removes an entry meanwhile.
    references = list(_registered_locks.values())

    locks = []
    for reference in references:
        lock = reference()
        if lock is not None and lock.is_own():
            locks.append(lock)
    return locks


def _holds_native_lock() -> bool:
    """Return whether the calling thread holds a registered lock that is Python's own, rather than gevent's."""
    return any(lock.is_native for lock in _held_locks())


clock.holds_native_lock = _holds_native_lock


def _close_deferred(close: Action) -> None:
    """Run a deferred `close()`.

    A failure is printed instead of raised: the interrupted call may have committed, and must report that.
    """
    try:
        close()
    except Exception as error:  # noqa: BLE001  (no error may replace the interrupted call's outcome)
        interrupts.reraise()
        sys.excepthook(type(error), error, error.__traceback__)


_Caller = Literal["kafkalite", "user", "handler"]


def _check_caller(frame: FrameType) -> _Caller:
    """Return who is calling from this frame, but raise `InterruptedCallError` if that is a signal handler."""
    caller = _identify_caller(frame)
    if caller == "handler":
        raise interrupted_call()
    return caller


def _identify_caller(frame: FrameType | None) -> _Caller:
    """Return who is calling, judging by the frames from this one outward to the enclosing guarded call.

    The outermost frame of a handler or of user code decides. So a handler that interrupts the user's callback counts as
    user code, and a function that a handler calls counts as that handler.
    """
    caller: _Caller = "kafkalite"
    has_handler = False
    while frame is not None:
        if frame.f_code is _GUARD_CODE:
            return caller

        module = str(frame.f_globals.get("__name__"))
        if module.startswith("kafkalite."):
            # `system` calls test hooks, but never user code. A handler that interrupts a hook interrupts kafkalite.
            if has_handler and module.startswith("kafkalite.system."):
                caller = "handler"
        elif interrupts.is_handler(frame):
            caller = "handler"
            has_handler = True
        else:
            package, _, _ = module.partition(".")
            if package not in _LIBRARIES:
                caller = "user"
        frame = frame.f_back

    # No guarded call encloses the frame, so it interrupts none.
    return "user"


_GUARD_CODE: Final = call(do_nothing).__code__
"""The code object that all wrappers from `call` share. It identifies them, and their frames."""


# Fork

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
    key = next(_registry_keys)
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
        _registered_locks.clear()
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


# Finalizers and exit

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


_exit_state: Final = _ExitState()
at_fork(in_child=_exit_state.reset)


def may_end_without_closing() -> bool:
    """Return whether the exit may skip closing the open stores.

    A daemon child of `multiprocessing` is terminated without notice. And an `atexit` function may run after ours.
    """
    if _exit_state.has_closed_stores:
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
    util.register_after_fork(util, _add_child_finalizer)


_watch_multiprocessing()
at_fork(in_child=_watch_multiprocessing)

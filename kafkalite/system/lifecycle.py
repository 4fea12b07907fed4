"""The guard around each call of the API, which keeps signal handlers out of it, and notices forks.

Python runs a handler in the main thread, between any two instructions. A handler that interrupts kafkalite may call
only `stop()` and `close()`. API classes register with `guarded`, which marks the main thread for the length of each
call. Usually the mark is clear when a call begins, and nothing else happens. If it is set, the frames between the two
calls show who is calling:

    kafkalite itself                  part of the outer call
    user code that kafkalite called   a call of its own, also from a handler that interrupts that code
    a handler                         `InterruptedCallError`; `close()` runs when the interrupted call ends

A deferred `close()` wakes a call that waits for records (`resumable`). That call unwinds, the object is closed, and the
call starts again: it raises `ClosedError` if it needs the object, and continues to wait otherwise.

Exceptions from handlers need no code here: they leave no lock held (see `mutex` and `locks.ProcessLock`). `interrupts`
keeps them from being taken for the errors of system calls.
"""

import functools
import itertools
import sys
import threading
import weakref
from collections.abc import Callable
from types import FrameType, FunctionType
from typing import Any, Final, Literal, TypeVar, cast

from kafkalite.errors import InterruptedCallError
from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.noop import do_nothing
from kafkalite.runtime.scalars import plain_arguments
from kafkalite.system import background, clock
from kafkalite.system.forking import notice_fork, same_process
from kafkalite.system.main_thread import Action, main, registered_locks

C = TypeVar("C", bound=type)

_LIBRARIES: Final = sys.stdlib_module_names | {"kafkalite", "confluent_kafka", "msgpack", "msgspec", "zstandard"}
"""Packages whose frames are not user code."""
_lock_keys: Final = itertools.count()


class _Woken(BaseException):
    """Unwinds a resumable call, so that a deferred `close()` can run."""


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

    If `method` is itself a wrapper with a function `is_needed`, the guard skips it while that returns a false value.
    """
    is_needed = vars(method).get("is_needed")
    unwrapped = vars(method).get("__wrapped__")

    @functools.wraps(method)
    def guard(*args: Any, **kwargs: Any) -> Any:
        if not same_process[0]:
            notice_fork()
        if "numpy" in sys.modules and (kwargs or len(args) > 1):
            args, kwargs = plain_arguments(method, args, kwargs)

        run: Any = method if is_needed is None or is_needed() else unwrapped

        # Signal handlers run only in the main thread.
        if threading.get_ident() != main.ident:
            return run(*args, **kwargs)

        # A call that kafkalite itself makes is part of the outer call.
        outer_call = main.call
        if outer_call is not None and _check_caller(sys._getframe(1)) == "kafkalite":
            return run(*args, **kwargs)

        deferred_closes: list[Action] = []
        while True:
            try:
                main.call = (deferred_closes, is_resumable)
                if kwargs:
                    return run(*args, **kwargs)
                if len(args) != 1:
                    return run(*args)
                # Python checks for signals after a call with `*`, and Ctrl-C there would drop an iterator's next batch.
                # So a method whose only argument is `self` is called without `*`.
                return run(args[0])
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
    key = next(_lock_keys)
    # A weak reference passes itself to its callback, where it becomes the default value of `pop`.
    unregister = functools.partial(registered_locks.pop, key)
    registered_locks[key] = weakref.ref(lock, unregister)


def interrupted_call() -> InterruptedCallError:
    """Return the error for a call that interrupts another call in the same thread."""
    return InterruptedCallError(
        "a signal handler or finalizer called kafkalite while interrupting another kafkalite call: in a handler, only "
        "set a flag, call group.stop() or store.close(), or raise SystemExit, and do other work after it returns"
    )


def _held_locks() -> list[mutex.RLock]:
    """Return the registered locks that the calling thread holds."""
    # `list` makes this copy atomically. `dict.copy` does not, if the garbage collector removes an entry meanwhile.
    references = list(registered_locks.values())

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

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

Exceptions from handlers need no code here: locks are taken and released only by C code (see `locks.ProcessLock`).

**Fork.** The parent holds the registered locks during the fork. The child increments `forks`, and resets the registered
objects. An object that must not be used in a child remembers `forks`, and compares it. uWSGI forks without
calling Python's hooks, so each call first compares the process id (`notice_fork`). Such a child resets its objects
then, and may find their locks held by threads that it does not have.

**Finalizers and exit.** The garbage collector may interrupt a commit, so the background thread closes leaked objects.
Stores that are still open at exit are closed, so that they need no recovery.
"""

import atexit
import contextlib
import functools
import itertools
import operator
import sys
import threading
import warnings
import weakref
from collections.abc import Callable
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Any, Final, Literal, Protocol, TypeVar, cast

from kafkalite.errors import InterruptedCallError
from kafkalite.noop import do_nothing
from kafkalite.scalars import plain_arguments
from kafkalite.system import background, clock, disk

F = TypeVar("F", bound=Callable[..., Any])
C = TypeVar("C", bound=type)
Action = Callable[[], object]

EXIT_TIMEOUT_SECONDS: Final = 10.0
_LIBRARIES: Final = sys.stdlib_module_names | {"kafkalite", "confluent_kafka", "msgpack", "msgspec", "zstandard"}
"""Packages whose frames are not user code."""
_keys: Final = itertools.count()


class Closable(Protocol):
    """An object that is closed with its store, or at exit."""

    def close(self) -> None:
        """Close it, unless it is closed already."""


# Signal handlers


class MainThread:
    """The state of the only thread that runs signal handlers."""

    __slots__ = ("call", "ident", "wake")

    def __init__(self) -> None:
        self.ident = threading.main_thread().ident
        self.call: tuple[list[Action], bool] | None = None
        """The call in progress: the closes that are deferred until it ends, and whether it is resumable."""
        self.wake: Action | None = None
        """Interrupts that call's sleep."""


class _Woken(BaseException):
    """Unwinds a resumable call, so that a deferred `close()` can run."""


main: Final = MainThread()
_locks: Final[dict[int, "weakref.ref[threading.RLock]"]] = {}
_is_owned: Final = operator.methodcaller("_is_owned")
"""`RLock` has no public way to ask for its owner. `threading.Condition` relies on this method too."""


def guarded(*, exempt: tuple[str, ...] = ()) -> Callable[[C], C]:
    """Register a class: its public methods and properties become a `call`, and its `close` becomes `closing`.

    Args:
        exempt: Names to leave unchanged, in addition to `stop`. They must hold no lock outside a `call`.
    """

    def register(cls: C) -> C:
        for name, member in list(vars(cls).items()):
            if name in ("stop", *exempt) or (name.startswith("_") and name not in ("__enter__", "__exit__")):
                continue
            if isinstance(member, property) and member.fget is not None:
                setattr(cls, name, member.getter(call(member.fget)))
            elif isinstance(member, FunctionType) and member.__code__ is not _GUARD_CODE:
                setattr(cls, name, closing(member) if name == "close" else call(member))
        return cls

    return register


def call(method: F, *, is_resumable: bool = False) -> F:
    """Make a method one call: a handler that interrupts it cannot use kafkalite, and cannot close anything under it."""

    @functools.wraps(method)
    def guard(*args: Any, **kwargs: Any) -> Any:
        if not same_process[0]:
            notice_fork()
        if "numpy" in sys.modules and (kwargs or len(args) > 1):
            args, kwargs = plain_arguments(method, args, kwargs)
        if threading.get_ident() != main.ident:
            return method(*args, **kwargs)
        outer = main.call
        if outer is not None and _refuse_handler(sys._getframe(1)) == "kafkalite":
            return method(*args, **kwargs)
        closes: list[Action] = []
        while True:
            try:
                main.call = closes, is_resumable
                # After a call with `*`, Python checks for signals. Ctrl-C there would drop an iterator's next batch.
                return method(*args, **kwargs) if kwargs else method(*args) if len(args) != 1 else method(args[0])
            except _Woken:
                continue
            finally:
                main.call, main.wake = outer, None
                while closes:
                    _close_deferred(closes.pop(0))

    return cast("F", guard)


def resumable(method: F) -> F:
    """Make a method a `call` that waits for records. It must be safe to start it again from `before_waiting`."""
    return call(method, is_resumable=True)


def closing(method: F) -> F:
    """Make a method a `close()`, which is deferred if it interrupts kafkalite."""
    close_now = call(method)

    @functools.wraps(method)
    def close(self: object) -> None:
        notice_fork()
        current = main.call if threading.get_ident() == main.ident else None
        if not _held_locks() and (current is None or _caller(sys._getframe(1)) != "handler"):
            close_now(self)
        elif current is None:  # outside a call, for example during a fork
            background.after(0, functools.partial(close_now, self))
        else:
            current[0].append(functools.partial(close, self))
            if main.wake is not None:
                main.wake()

    return cast("F", close)


def refuse_handler() -> None:
    """Raise `InterruptedCallError` in a handler that interrupts a call. For methods too hot to be a `call`."""
    notice_fork()
    if main.call is not None and threading.get_ident() == main.ident:
        _refuse_handler(sys._getframe(1))


def before_waiting(wake: Action | None = None) -> None:
    """Let a deferred `close()` end this wait for records. Call it before each sleep, without holding a lock.

    Args:
        wake: Ends the sleep, and takes no lock. A short sleep needs none.
    """
    current = main.call
    if current is not None and current[1] and threading.get_ident() == main.ident:
        main.wake = wake
        if current[0]:
            raise _Woken


def register_lock(lock: threading.RLock) -> None:
    """Defer every `close()` in a thread that holds this lock. That covers finalizers, and code outside a `call`."""
    key = next(_keys)
    _locks[key] = weakref.ref(lock, functools.partial(_locks.pop, key))


def is_own(lock: threading.RLock) -> bool:
    """Return whether the calling thread holds this lock."""
    return bool(_is_owned(lock))


def interrupted_call() -> InterruptedCallError:
    """Return the error for a call that interrupts another call in the same thread."""
    return InterruptedCallError(
        "a signal handler or finalizer called kafkalite while interrupting another kafkalite call: in a handler, only "
        "set a flag, call group.stop() or store.close(), or raise SystemExit, and do other work after it returns"
    )


def _held_locks() -> list[threading.RLock]:
    references = list(_locks.values())  # atomic; `dict.copy` is not, if the garbage collector removes an entry
    return [lock for reference in references if (lock := reference()) is not None and is_own(lock)]


clock.holds_native_lock = lambda: any(type(lock).__module__ == "_thread" for lock in _held_locks())


def _close_deferred(close: Action) -> None:
    """Print a failure instead of raising it: the interrupted call may have committed, and must report that."""
    try:
        close()
    except Exception as error:  # noqa: BLE001  (see above)
        sys.excepthook(type(error), error, error.__traceback__)


_Caller = Literal["kafkalite", "user", "handler"]


def _refuse_handler(frame: FrameType) -> _Caller:
    caller = _caller(frame)
    if caller == "handler":
        raise interrupted_call()
    return caller


def _caller(frame: FrameType | None) -> _Caller:
    """Return who is calling, from the frames up to the enclosing call. The outermost foreign frame decides."""
    caller: _Caller = "kafkalite"
    has_handler = False
    while frame is not None:
        if frame.f_code is _GUARD_CODE:
            return caller
        module = str(frame.f_globals.get("__name__"))
        if module.startswith("kafkalite."):
            if has_handler and module.startswith("kafkalite.system."):  # it calls test hooks, but never user code
                caller = "handler"
        elif _is_handler(frame):
            caller, has_handler = "handler", True
        elif module.partition(".")[0] not in _LIBRARIES:
            caller = "user"
        frame = frame.f_back
    return "user"


def _is_handler(frame: FrameType) -> bool:
    """Return whether a signal started this frame. Python passes a handler the frame that it interrupts."""
    code, values = frame.f_code, frame.f_locals
    has_varargs = bool(code.co_flags & 0x04)  # `inspect.CO_VARARGS`; that module is slow to import
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + has_varargs]
    arguments: list[Any] = [values.get(name) for name in names]
    if has_varargs and type(arguments[-1]) is tuple:
        arguments += arguments.pop()
    if any(argument is frame.f_back for argument in arguments):
        return True
    return any(name not in values for name in names) and _is_installed(code)  # after `del signum, frame`


def _is_installed(code: CodeType) -> bool:
    import signal  # noqa: PLC0415  (slow to import, and already imported if there is a handler)

    return any(getattr(signal.getsignal(number), "__code__", None) is code for number in signal.valid_signals())


_GUARD_CODE: Final = call(_caller).__code__


# Fork

forks = 0
"""The number of forks between the process that imported kafkalite and this one."""
was_fork_unprepared = False
"""Whether the last fork bypassed Python's hooks, so that the parent did not hold the registered locks."""
_wiped: Final = disk.wiped_by_fork()
same_process: Final = bytearray(1) if _wiped is None else _wiped
"""If its first byte is set, `notice_fork` has nothing to do. Reading it is cheaper than asking for the process id."""
_process_id = _starting_id = disk.process_id()
_starting: Final[dict[int, threading.RLock]] = {}


class _Markable(Protocol):
    is_held: bool


_held: Final[dict[int, list[tuple[threading.RLock, _Markable | None]]]] = {}
"""By forking thread. A `threading.local` would be shared by greenlets, if gevent patches after the import."""
_before_fork: Final[list[Action]] = []
_in_child: Final[list[Action]] = []
_resets: Final[dict[int, tuple["weakref.ref[object]", Callable[[object], object]]]] = {}


def at_fork(*, before: Action = do_nothing, in_child: Action) -> None:
    """Register a module's functions. `before` must be safe to repeat. `in_child` runs before objects are reset."""
    _before_fork.insert(0, before)
    _in_child.append(in_child)


def reset_in_child(reset: Action) -> None:
    """Call a bound method in every forked child, as long as its object exists."""
    assert isinstance(reset, MethodType)
    key = next(_keys)
    _resets[key] = weakref.ref(reset.__self__, functools.partial(_resets.pop, key)), reset.__func__


def hold_for_fork(lock: threading.RLock, owner: _Markable | None = None) -> None:
    """Hold a lock until the fork is over, and set `owner.is_held` meanwhile. Call it from a `before` function."""
    held = _held.setdefault(threading.get_ident(), [])
    if not is_own(lock):
        held.append((lock, owner))
        lock.acquire()
    if owner is not None and (lock, owner) in held:
        owner.is_held = True


def notice_fork() -> None:
    """Reset what this process has inherited, if it was forked without Python's hooks. Other threads wait for that."""
    if same_process[0]:
        return
    if (pid := disk.process_id()) != _process_id:
        with _starting.setdefault(pid, threading.RLock()):
            if pid != _starting_id:
                _start_child(is_unprepared=threading.get_ident() not in _held)  # else an earlier hook is calling
    elif background.resume():
        same_process[0] = _wiped is not None


def _prepare_fork() -> None:
    notice_fork()
    for before in _before_fork:
        before()


def _release_held() -> None:
    for lock, owner in reversed(_held.get(threading.get_ident(), [])):
        if is_own(lock):
            if owner is not None:
                owner.is_held = False
            lock.release()
    _held.pop(threading.get_ident(), None)


def _start_child(*, is_unprepared: bool = False) -> None:
    global forks, was_fork_unprepared, _starting_id, _process_id  # noqa: PLW0603  (this is a new process)
    if _starting_id == disk.process_id():  # an earlier hook has called kafkalite
        return
    forks, was_fork_unprepared, _starting_id = forks + 1, is_unprepared, disk.process_id()
    main.call, main.wake = None, None
    if is_unprepared:
        _locks.clear()  # a new thread may get the identity of their owner
    else:
        main.ident = threading.get_ident()
    background.forget()
    for in_child in _in_child:
        in_child()
    for reference, reset in list(_resets.values()):
        if (target := reference()) is not None:
            reset(target)
    _release_held()
    _process_id = _starting_id


# If a signal handler raises, Python abandons the interrupted function, drops the exception, and continues to fork. So
# the parent's functions are registered twice: the second call finishes what Ctrl-C interrupted.
disk.at_fork(before=_prepare_fork, after_in_parent=_release_held)
disk.at_fork(before=_prepare_fork, after_in_parent=_release_held, after_in_child=_start_child)


def keep_forever(inherited: object) -> None:
    """Never finalize an object, not even at exit: in a child, that would wait for threads that do not exist."""
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    ctypes.pythonapi.Py_IncRef(ctypes.py_object(inherited))


# Finalizers and exit

closed_at_exit: Final[weakref.WeakSet[Closable]] = weakref.WeakSet()
"""The open stores."""
after_stores_close: Final[list[Action]] = []
"""What else must end before the interpreter shuts down."""


def leaked(resource: object, close: Action | None, *, warns: bool = True) -> None:
    """Report an object that is collected while it is open, and have the background thread close it."""
    if close is not None:
        background.after(0, close)
    if warns:
        message = f"{resource!r} was not closed: use `with`, or call close()"
        warnings.warn(message, ResourceWarning, source=resource, stacklevel=3)


@atexit.register
def _close_all() -> None:
    notice_fork()
    for resource in list(closed_at_exit):
        with contextlib.suppress(Exception):
            resource.close()
    background.finish(EXIT_TIMEOUT_SECONDS)  # the thread may be closing a store that was dropped just before
    for action in after_stores_close:
        action()

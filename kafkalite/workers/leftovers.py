"""Finds the *leftovers* of a canceled attempt: the threads, executor calls and subprocesses that still run.

Python does not record who started those, and its audit events lack the pid and the executors. So the first `track`
wraps the few methods that start them. Outside a tracked attempt, a wrapper only calls the original method.

These are not found:

- what is started in other ways: by C code (as uvloop's subprocesses are), `os.fork` or `os.posix_spawn`;
- the descendants of a subprocess that has exited;
- work that is queued for an older thread or process, unless that belongs to an executor or to anyio.
"""

import asyncio
import concurrent.futures
import functools
import inspect
import os
import subprocess
import sys
import threading
import traceback
import weakref
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import Context, ContextVar
from multiprocessing.process import BaseProcess
from typing import Any, Final, Self

from kafkalite.runtime import interrupts
from kafkalite.system import processes
from kafkalite.system.loop import threads

_SERVICE_THREADS: Final = ("kafkalite", "AnyIO worker", "QueueFeederThread", "asyncio-waitpid", "waitpid-")
"""The name prefixes of threads that do not belong to the attempt that happens to start them."""
_OWNER_ATTRIBUTE: Final = "_kafkalite_leftovers"
"""Holds the owner of a thread, since a new thread does not inherit context variables."""

_owner: Final[ContextVar["Leftovers | None"]] = ContextVar("kafkalite_leftovers")
_wrapped: Final[set[tuple[type, str]]] = set()
_wrapping: Final = threading.Lock()

_Activity = threading.Thread | BaseProcess | Future[Any]


class Leftovers:
    """What one attempt has started, directly or through its tasks and threads."""

    def __init__(self) -> None:
        # Strong references would keep results in memory and pipes open. Whatever runs is referenced elsewhere.
        self._activities: dict[int, weakref.ref[_Activity]] = {}
        self._pids: set[int] = set()
        self._start_count = 0

    @classmethod
    def track(cls) -> Self:
        """Record what the current context starts from now on. Call this in the attempt's task, before the handler."""
        _install()
        leftovers = cls()
        _owner.set(leftovers)
        return leftovers

    def any_running(self) -> bool:
        """Return whether something that the attempt has started still runs."""
        start_count = self._start_count
        if any(_is_active(reference()) for reference in self._activities.copy().values()):
            return True
        if any(map(_is_child_running, self._pids.copy())) or self._runs_in_anyio():
            return True
        # A thread may have started something and exited during this check.
        return self._start_count != start_count

    def _add(self, activity: _Activity) -> None:
        key = id(activity)
        self._activities[key] = weakref.ref(activity, lambda _: self._activities.pop(key, None))
        self._start_count += 1

    def _add_child(self, pid: int) -> None:
        self._pids.add(pid)
        self._start_count += 1

    def _runs_in_anyio(self) -> bool:
        """Search anyio's threads, which are not an executor's. A busy one has its caller's context in a variable."""
        for innermost_frame in sys._current_frames().values():
            function_name = ""
            for frame, _ in traceback.walk_stack(innermost_frame):
                callee_name = function_name
                function_name = frame.f_code.co_qualname
                # Older versions have only `run`, and keep the variable while they wait for the next call.
                is_busy_in_run = function_name == "WorkerThread.run" and callee_name != "Queue.get"
                if is_busy_in_run or function_name == "WorkerThread._run_job":
                    context = frame.f_locals.get("context")
                    if isinstance(context, Context) and context.get(_owner) is self:
                        return True
        return False


def _is_active(activity: _Activity | None) -> bool:
    if activity is None:
        return False
    if isinstance(activity, Future):
        return not activity.done()
    try:
        return activity.is_alive()
    except ValueError:  # The process object was closed.
        return False


def _is_child_running(pid: int) -> bool:
    """Unlike `Popen.poll`, this does not take the exit status for which asyncio may be waiting."""
    if sys.platform == "linux" and hasattr(os, "waitid"):
        # This also works in a container without a /proc of its own.
        with interrupts.suppress(ChildProcessError):
            return os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None
        return False
    return not processes.with_pid(pid).state().startswith(("exited", "ended"))


@functools.cache
def _install() -> None:
    _wrap(threading.Thread, "start", _start_thread)
    _wrap(BaseProcess, "start", _start_process)
    _wrap(subprocess.Popen, "__init__", _start_program)
    _wrap(ThreadPoolExecutor, "submit", _submit_to_thread)
    # This class cannot be imported once the main thread has ended, when a pool must still be able to report that.
    _wrap(concurrent.futures.ProcessPoolExecutor, "submit", _submit)
    _wrap(asyncio.BaseEventLoop, "run_in_executor", _run_in_executor)


def _wrap(cls: type, name: str, tracked: Callable[..., Any]) -> None:
    """Make a method call `tracked(owner, original, ...)` within a tracked attempt."""
    original = getattr(cls, name)

    @functools.wraps(original)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        thread_owner = getattr(threading.current_thread(), _OWNER_ATTRIBUTE, None)
        owner = _owner.get(thread_owner)
        if owner is None:
            return original(*args, **kwargs)
        return tracked(owner, original, *args, **kwargs)

    with _wrapping:
        if (cls, name) not in _wrapped:
            _wrapped.add((cls, name))
            setattr(cls, name, wrapper)


def _call_as(owner: Leftovers | None, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Call a function, so that what it starts belongs to `owner`, or with None to no attempt."""
    token = _owner.set(owner)
    try:
        return function(*args, **kwargs)
    finally:
        _owner.reset(token)


def _start_thread(owner: Leftovers, start: Any, thread: threading.Thread) -> None:
    if thread.name.startswith(_SERVICE_THREADS):
        _call_as(None, start, thread)  # Since Python 3.14, a thread may inherit the context.
    else:
        setattr(thread, _OWNER_ATTRIBUTE, owner)
        start(thread)
        owner._add(thread)


def _start_process(owner: Leftovers, start: Any, process: BaseProcess) -> None:
    _call_as(None, start, process)
    owner._add(process)


def _start_program(owner: Leftovers, initialize: Any, popen: Any, /, *args: Any, **kwargs: Any) -> None:
    initialize(popen, *args, **kwargs)
    owner._add_child(popen.pid)


def _submit(owner: Leftovers, submit: Any, /, *args: Any, **kwargs: Any) -> Any:
    # Only the call belongs to the attempt. The threads or processes that the executor starts for it are shared.
    future = _call_as(None, submit, *args, **kwargs)
    if isinstance(future, Future):
        owner._add(future)
    return future


def _submit_to_thread(owner: Leftovers, submit: Any, executor: Any, function: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Replace `ThreadPoolExecutor.submit`, which is `submit`. Calls in kafkalite's own executors have no owner."""
    is_kafkalites = executor._thread_name_prefix in threads.SIZES
    if is_kafkalites:
        return _call_as(None, submit, executor, function, *args, **kwargs)

    # What the function starts belongs to the attempt too. But the owner cannot be pickled for another interpreter.
    if not any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(executor).__mro__):
        function = functools.partial(_call_as, owner, function)
    return _submit(owner, submit, executor, function, *args, **kwargs)


def _run_in_executor(_: Leftovers, run: Any, loop: Any, /, executor: Any, *args: Any, **kwargs: Any) -> Any:
    """Wrap the executor class of another library when it is first used."""
    is_standard = isinstance(executor, ThreadPoolExecutor | concurrent.futures.ProcessPoolExecutor | None)
    if not is_standard and inspect.isfunction(inspect.getattr_static(type(executor), "submit", None)):
        _wrap(type(executor), "submit", _submit)
    return run(loop, executor, *args, **kwargs)

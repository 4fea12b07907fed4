"""Ends a pool together with the program that it is part of, such as a web server that runs it in a thread.

A pool ends when the main thread ends, when its store is closed, or when the event loop that runs it with
`asyncio.to_thread` shuts down. It stops as it does after `stop()`, but kills the workers that are still busy after
`GRACE_SECONDS`. The supervisor does both itself; other threads only set its deadline, and wait.

A pool in a non-daemon thread ends too. It could not outlive the main thread anyway: Python then removes
`__main__.__file__`, by which new workers find the script, and no longer runs the code that would call `stop()`.

`atexit` would be too late. Before it, Python waits for non-daemon threads and executors, and a process of
`multiprocessing`, such as a worker of uvicorn, waits for its children. So `_end_all` is registered ahead of both. No
public API can do that.
"""

import multiprocessing.process
import multiprocessing.util
import os
import threading
import warnings
from contextlib import suppress
from typing import Final, Self

from kafkalite.errors import ClosedError, ConfigError
from kafkalite.runtime.log import log
from kafkalite.runtime.noop import do_nothing
from kafkalite.system import clock, forking
from kafkalite.workers.arguments import WORKER_NAME
from kafkalite.workers.groups import AnyGroup

GRACE_SECONDS: Final = 5.0
"""How long in-flight records may delay the end. Docker kills a container 10 s after SIGTERM."""
KILL_SECONDS: Final = 3.0
"""How much longer to wait for a supervisor, which may be blocked by a store that does not respond."""
NOTICE_SECONDS: Final = 1.0
"""How long `stop()` waits for the supervisor. uvicorn kills its own process as soon as its lifespan has ended."""
EXIT_PRIORITY: Final = 100
"""Above that of all finalizers of `multiprocessing`, because jobs may use its queues and managers."""

_log: Final = log("kafkalite.workers")
_MAIN_THREAD_ENDED: Final = "the main thread has ended; to keep the pool running, join() its thread"
_running: Final[set["Lifetime"]] = set()
_exiting: Final = threading.Event()


class Lifetime:
    """One call of `run`, as a context manager. A pool `is_finite` if it has an `until`."""

    def __init__(self, group: AnyGroup, *, is_finite: bool) -> None:
        self._group = group
        self._is_finite = is_finite
        self._pid = os.getpid()
        self._thread = threading.current_thread()
        self._finished = threading.Event()
        self.has_noticed_stop = False
        """Whether the supervisor has recorded that a kill from now on is not the fault of the in-flight records."""
        self._kill_deadline: clock.Deadline | None = None
        self._interruption: BaseException | None = None
        """What a finite pool raises if it was cut short, since returning would say that it has reached its end."""

    def __enter__(self) -> Self:
        if multiprocessing.current_process().daemon:
            raise ConfigError(
                "a pool cannot run in a daemon process of multiprocessing, which may not have children: start that "
                "process with daemon=False, or run the pool as a program of its own"
            )

        # Register first, so that either `_end_all` finds this pool, or this pool notices the exit.
        _running.add(self)
        self._finalizer = multiprocessing.util.Finalize(None, _end_all, exitpriority=EXIT_PRIORITY)
        # A store closes its children before itself, and the group's `stop()` calls `_wait_for_pool`.
        self._group._store._handle.children.add(self)
        self._group._wait_for_pool = self._wait_until_stop_is_noticed

        is_exiting = _exiting.is_set() or multiprocessing.util.is_exiting()
        if is_exiting and self._thread is not threading.main_thread():
            self.end(_MAIN_THREAD_ENDED, SystemExit(1))
            self._unregister()
            # This ends the thread quietly, even if it calls `run` in a loop.
            raise SystemExit(1)

        if self._group._stop_state.stop_requested:
            _log.warning("the pool of group %r does not start: stop() was called before run()", self._group.group_id)
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._unregister()
        if error is None and self._interruption is not None:
            raise self._interruption

    def _unregister(self) -> None:
        _running.discard(self)
        self._finalizer.cancel()
        self._group._stop_state.stop_requested = False
        self._group._wait_for_pool = do_nothing
        self.has_noticed_stop = True
        self._finished.set()

    # In the supervisor's thread

    def must_stop(self) -> bool:
        """Return whether the workers have to finish their in-flight records, and exit."""
        if _is_awaited_by_closing_loop(self._thread):
            self.end("its event loop is shutting down; call stop() before that", SystemExit(1))
        return self._group._stop_state.stop_requested or self._kill_deadline is not None

    def must_kill(self) -> bool:
        """Return whether the workers have run out of time for that."""
        return self._kill_deadline is not None and self._kill_deadline.passed()

    # In any thread

    def _wait_until_stop_is_noticed(self) -> None:
        """Wait without a lock, because a signal handler may call this."""
        if self._pid != os.getpid() or self._thread is threading.current_thread():
            return
        deadline = clock.Deadline(NOTICE_SECONDS)
        while not self.has_noticed_stop and not deadline.passed():
            clock.sleep(NOTICE_SECONDS / 100)

    def close(self) -> None:
        """End the pool, and wait for it. The store calls this before it closes the backend, which the pool uses."""
        if self._pid != os.getpid() or self._finished.is_set():
            return

        error = ClosedError("the store was closed before the pool reached its end: wait until run() has returned")
        self.end("its store is being closed; call stop() before that", error)
        self.wait(clock.Deadline(GRACE_SECONDS + KILL_SECONDS))

    def end(self, reason: str, interruption: BaseException) -> None:
        """Start the grace period, unless it has started already."""
        if self._kill_deadline is not None:
            return

        is_stopped = self._group._stop_state.stop_requested
        if self._is_finite and not is_stopped:
            self._interruption = interruption
        self._kill_deadline = clock.Deadline(GRACE_SECONDS)
        if is_stopped:
            return

        text = f"stopping the pool of group {self._group.group_id!r}, because {reason}"
        if self._thread.daemon and not self._is_finite:
            _log.info("%s", text)
        else:
            # The program may expect this pool to continue, and may have no logging. `warn` would not do: a filter can
            # make it raise, which would leave the other pools running.
            warnings.showwarning(RuntimeWarning(text), RuntimeWarning, "kafkalite", 0)

    def wait(self, deadline: clock.Deadline) -> None:
        """Wait until the pool has ended, unless the pool itself is calling, from a callback or a signal handler."""
        if self._thread is not threading.current_thread():
            self._finished.wait(deadline.left())


def _is_awaited_by_closing_loop(thread: threading.Thread) -> bool:
    """Return whether `asyncio.run` is waiting for this thread of its executor. The main thread cannot end before."""
    target = getattr(thread, "_target", None)
    if getattr(target, "__module__", None) != "concurrent.futures.thread":
        return False

    executor_reference = thread._args[0]  # type: ignore[attr-defined]
    if not getattr(executor_reference(), "_shutdown", False):
        return False

    # A program may also shut an executor down to wait for its pools, by leaving a `with` block. An event loop differs
    # in that it starts a thread for this.
    return any(other.name.endswith("(_do_shutdown)") for other in threading.enumerate())


def _end_all() -> None:
    """End the pools of this process, which is exiting."""
    forking.notice_fork()
    _exiting.set()
    lifetimes = list(_running)
    _running.clear()

    deadline = clock.Deadline(GRACE_SECONDS + KILL_SECONDS)
    try:
        for lifetime in lifetimes:
            lifetime.end(_MAIN_THREAD_ENDED, SystemExit(1))
        for lifetime in lifetimes:
            lifetime.wait(deadline)
    finally:
        # Workers are left only after Ctrl-C, or if their supervisor is blocked. `multiprocessing` would wait for them.
        for process in _worker_processes():
            with suppress(ValueError):  # The supervisor has just closed this object.
                process.kill()


def _children() -> set[multiprocessing.process.BaseProcess]:
    """Return the set of processes that `multiprocessing` waits for at exit."""
    return multiprocessing.process._children  # type: ignore[attr-defined, no-any-return]


def _worker_processes() -> list[multiprocessing.process.BaseProcess]:
    return [process for process in list(_children()) if process.name.startswith(WORKER_NAME)]


def _forget_pools() -> None:
    """Keep a forked child from stopping the pools of its parent, and from waiting for their workers."""
    _running.clear()
    _children().difference_update(_worker_processes())


def _register_hooks() -> None:
    forking.at_fork(in_child=_forget_pools)
    try:
        # The hooks run in reverse order. So this one precedes the wait for the threads of all executors, which the
        # package's `__init__` has registered.
        threading._register_atexit(_end_all)  # type: ignore[attr-defined]
    except RuntimeError:
        # The main thread has ended already.
        _exiting.set()


_register_hooks()

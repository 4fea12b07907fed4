"""The background thread: one daemon thread per process, which runs tasks when they are due.

It commits batches whose linger time has elapsed, flushes at intervals, prepares the next segment, and starts the
cleaner. A task runs once, after a delay, and its errors are logged. The thread exits after `IDLE_SECONDS` without a
task. Delivery callbacks run in their producer's own thread, so that a slow one delays no commit.

`after` takes no lock, so a signal handler or a finalizer may call it while interrupting another call. Two concurrent
callers may start two threads; the second runs nothing until the first has exited. Under gevent the thread is a
`greenlets.GreenletWorker`.

The process in which uWSGI loads the application runs no task. It forks at any time, and without Python's hooks, so a
child would wait forever for the GIL if another thread had it then.
"""

import contextlib
import heapq
import itertools
import sys
import threading
from _queue import Empty, SimpleQueue  # gevent replaces the class in `queue` with one that is not thread-safe
from collections.abc import Callable
from typing import Final, TypeVar

from kafkalite.log import rarely
from kafkalite.system import clock, disk, greenlets

IDLE_SECONDS: Final = 5.0
HANDOVER_SECONDS: Final = 0.001
MAX_WAIT_SECONDS: Final = 3600.0
"""Longer delays are split into several waits, because the system rejects very long timeouts."""

T = TypeVar("T")
_Task = tuple[float, int, Callable[[], object]]
"""The due time, a sequence number, and the function to call."""


def hidden_interrupt(error: Exception) -> BaseException | None:
    """Return the Ctrl-C that caused `error`, if any.

    If it arrives as a wait of `threading` ends, for example in `Thread.start`, the wait fails to release its lock.
    """
    is_hidden = "release unlocked lock" in str(error) and isinstance(error.__context__, KeyboardInterrupt)
    return error.__context__ if is_hidden else None


def _interruptible(wait: Callable[[], T]) -> T:
    """Return `wait()`. Ctrl-C is raised as `KeyboardInterrupt`, even if `threading` hides it."""
    try:
        return wait()
    except RuntimeError as error:
        if interrupt := hidden_interrupt(error):
            raise interrupt from None
        raise


def get_within(queue: "SimpleQueue[T]", seconds: float | None) -> T:
    """Return the next item, for the only consumer of a queue; raises `Empty` after `seconds`.

    After an item was taken, `get` wakes once without one. If its timeout has passed by then, CPython 3.11 waits
    forever. `get_nowait` consumes that wake-up.
    """
    with contextlib.suppress(Empty):
        return queue.get_nowait()
    return queue.get(timeout=seconds)


class BackgroundThread:
    """Runs tasks in the order in which they are due."""

    def __init__(self, name: str = "kafkalite-background", *, lingers: bool = True) -> None:
        self._name, self._lingers = name, lingers
        self._submitted: SimpleQueue[_Task] = SimpleQueue()
        self._numbers = itertools.count()
        self._thread: threading.Thread | greenlets.GreenletWorker | greenlets.NativeThread | None = None
        self._starting: threading.Thread | None = None
        self._running = threading.Lock()
        self._running_ident = 0

    def after(self, seconds: float, task: Callable[[], object]) -> None:
        """Run `task` once, `seconds` from now."""
        self._submitted.put((clock.monotonic() + seconds, next(self._numbers), task))
        thread = self._thread
        if thread is not None and thread.is_alive():
            if isinstance(thread, greenlets.GreenletWorker):
                thread.wake()
        elif greenlets.is_active():
            self._thread = greenlets.GreenletWorker(self._run)
        elif greenlets.is_patched():
            self._thread = greenlets.NativeThread(self._run)
        else:
            self._start(thread)

    @property
    def is_native(self) -> bool:
        """Whether a thread of the operating system runs the tasks at present."""
        return self._thread is not None and not isinstance(self._thread, greenlets.GreenletWorker)

    def _start(self, thread: object) -> None:
        if thread is self._starting and thread in threading.enumerate():  # launched, and `start` waits for it
            return
        try:
            self._thread = self._starting = thread = threading.Thread(target=self._run, name=self._name, daemon=True)
            _interruptible(thread.start)
        finally:
            self._starting = None

    def finish(self, timeout: float | None) -> bool:
        """Wait until the tasks that are due by now have run; return False after `timeout` seconds.

        A task that calls this does not wait for itself.
        """
        if self._thread is None or self._running_ident == threading.get_ident():
            return True
        done = threading.Event()
        self.after(0, done.set)
        return _interruptible(lambda: done.wait(timeout))

    def _run(self, worker: greenlets.GreenletWorker | None = None) -> None:
        tasks: list[_Task] = []
        while worker is not None and self._running.locked():
            worker.wait(HANDOVER_SECONDS)
        with self._running:  # a second thread waits here until the first one ends, which keeps the order
            self._running_ident = threading.get_ident()
            while self._wait_for_task(tasks, worker):
                task = heapq.heappop(tasks)[2]
                try:
                    task()
                except BaseException:  # noqa: BLE001  (the thread outlives whatever its tasks raise)
                    with contextlib.suppress(Exception):  # without a free descriptor `logging` cannot be imported
                        rarely.exception("a background task failed")
                del task  # it may be the last reference to a producer
            self._running_ident = 0

    def _wait_for_task(self, tasks: list[_Task], worker: greenlets.GreenletWorker | None) -> bool:
        """Return True when the first task is due, False after `IDLE_SECONDS` without a task."""
        while True:
            remaining = max(0.0, tasks[0][0] - clock.monotonic()) if tasks else IDLE_SECONDS * self._lingers
            try:
                heapq.heappush(tasks, self._next(min(remaining, MAX_WAIT_SECONDS), worker))
            except Empty:
                if remaining > MAX_WAIT_SECONDS:
                    continue
                if tasks:
                    return True
                self._thread = None  # set this first: later calls of `after` then start another thread
                if self._submitted.empty():
                    return False

    def _next(self, seconds: float, worker: greenlets.GreenletWorker | None) -> _Task:
        """Return the next submitted task; raises `Empty` after `seconds`."""
        if worker is None:
            return get_within(self._submitted, seconds)
        deadline = clock.Deadline(seconds)
        while self._submitted.empty() and worker.wait(deadline.left()) and not deadline.passed():
            pass
        return self._submitted.get_nowait()


_background = BackgroundThread()
_postponed: Final[list[tuple[float, Callable[[], object]]]] = []


def _is_uwsgi_loader() -> bool:
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    return not uwsgi.worker_id() and uwsgi.masterpid() in (0, disk.process_id())


def resume() -> bool:
    """Submit the postponed tasks, or return False if it is too early. Without a master, the loader becomes a worker."""
    if _is_uwsgi_loader():
        return False
    while _postponed:
        with contextlib.suppress(IndexError):  # another thread took the last one
            due, task = _postponed.pop(0)
            after(due - clock.monotonic(), task)
    return True


def after(seconds: float, task: Callable[[], object]) -> None:
    """Run `task` once in this process's background thread, `seconds` from now."""
    if _is_uwsgi_loader():
        _postponed.append((clock.monotonic() + seconds, task))
        return
    if _background.is_native and greenlets.is_active():  # it finishes its tasks, which are older than gevent's locks
        _replace()
    _background.after(seconds, task)


def finish(timeout: float) -> None:
    """Wait until the tasks that are already due have run. Called before the process exits."""
    _background.finish(timeout)


def forget() -> None:
    """Start without a thread and tasks in a forked child, which does not run the parent's."""
    greenlets.forget()
    _postponed.clear()
    _replace()


def _replace() -> None:
    global _background  # noqa: PLW0603  (one for a process)
    _background = BackgroundThread()

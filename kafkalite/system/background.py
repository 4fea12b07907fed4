"""The background thread: one daemon thread per process, which runs tasks when they are due.

It commits batches whose linger time has elapsed, flushes at intervals, prepares the next segment, and starts the
cleaner. A task runs once, after a delay, and its errors are logged. The thread exits after `IDLE_SECONDS` without a
task. Delivery callbacks run in their producer's own thread, so that a slow one delays no commit.

`after` takes no lock, so a signal handler or a finalizer may call it while interrupting another call. Two concurrent
callers may start two threads; the second runs nothing until the first has exited. Under gevent the thread is a
`greenlets.GreenletWorker`.

The process in which uWSGI loads the application (the loader) postpones its tasks. It forks at any time, and without
Python's hooks, so a child would wait forever for the GIL if another thread had it then.
"""

import contextlib
import heapq
import itertools
import sys
import threading
from _queue import Empty, SimpleQueue  # gevent replaces the class in `queue` with one that is not thread-safe
from collections.abc import Callable
from contextvars import Context
from typing import Final

from kafkalite.runtime import interrupts, mutex
from kafkalite.runtime.log import rarely
from kafkalite.system import clock, disk, greenlets

IDLE_SECONDS: Final = 5.0
HANDOVER_SECONDS: Final = 0.001
"""How often a greenlet checks whether the previous thread has exited."""
MAX_WAIT_SECONDS: Final = 3600.0
"""Longer delays are split into several waits, because the system rejects very long timeouts."""

_Task = tuple[float, int, Callable[[], object]]
"""The due time, a sequence number, and the function to call."""


def hidden_interrupt(error: Exception) -> BaseException | None:
    """Return the Ctrl-C, or another signal handler's exception, that caused `error`, if any.

    If Ctrl-C arrives as a wait of `threading` ends, for example in `Thread.start`, the wait fails to release its lock.
    The `RuntimeError` of that failure then replaces the `KeyboardInterrupt`.
    """
    if "release unlocked lock" not in str(error):
        return None
    if isinstance(error.__context__, KeyboardInterrupt) or interrupts.is_interrupt(error.__context__):
        return error.__context__
    return None


def _interruptible[T](wait: Callable[[], T]) -> T:
    """Return `wait()`. Ctrl-C is raised as `KeyboardInterrupt`, even if `threading` hides it."""
    try:
        return wait()
    except RuntimeError as error:
        if interrupt := hidden_interrupt(error):
            raise interrupt from None
        raise


def _run_task(task: Callable[[], object]) -> None:
    try:
        task()
    except BaseException:  # noqa: BLE001  (the thread outlives whatever its tasks raise)
        # Logging can fail too: without a free descriptor, `logging` cannot be imported.
        with contextlib.suppress(Exception):
            rarely.exception("a background task failed")


class BackgroundThread:
    """Runs tasks in the order in which they are due.

    If it `lingers`, the thread waits `IDLE_SECONDS` for another task before it exits. Otherwise it exits at once.
    """

    def __init__(self, name: str = "kafkalite-background", *, lingers: bool = True) -> None:
        self._name = name
        self._lingers = lingers
        self._submitted: SimpleQueue[_Task] = SimpleQueue()
        self._sequence_numbers = itertools.count()
        """These numbers keep tasks with the same due time in the order of their submission."""

        self._thread: threading.Thread | greenlets.GreenletWorker | greenlets.NativeThread | None = None
        self._starting_thread: threading.Thread | None = None
        """The thread whose `start` has not returned yet."""
        self._runner_lock = mutex.Lock()
        """Held by the thread that runs tasks, until it exits."""
        self._runner_ident = 0
        self._is_thread_refused = False
        """Whether Python has refused to start the thread, as 3.12 does at exit. `finish` then runs the tasks."""

    def after(self, seconds: float, task: Callable[[], object]) -> None:
        """Run `task` once, `seconds` from now."""
        # Queue the task before checking the thread. An exiting thread clears `_thread` before its last check of the
        # queue, so either it finds this task, or this call starts a new thread.
        due_time = clock.monotonic() + seconds
        self._submitted.put((due_time, next(self._sequence_numbers), task))

        thread = self._thread
        if thread is not None and thread.is_alive():
            if isinstance(thread, greenlets.GreenletWorker):
                thread.wake()
        elif greenlets.is_active():
            self._thread = greenlets.GreenletWorker(self._run)
        elif greenlets.is_patched():
            # gevent has patched `threading`, but the caller is outside the main thread, where a greenlet may never run.
            self._thread = greenlets.NativeThread(self._run)
        else:
            self._start(thread)

    @property
    def is_native(self) -> bool:
        """Whether a thread of the operating system runs the tasks at present."""
        return self._thread is not None and not isinstance(self._thread, greenlets.GreenletWorker)

    def _start(self, previous_thread: object) -> None:
        """Start a thread in place of one that is missing or not alive, unless that one is still starting."""
        if previous_thread is self._starting_thread and previous_thread in threading.enumerate():
            # The thread has been launched, and another call is waiting in `Thread.start` for it to become alive.
            return

        try:
            # Python 3.14 can pass the context to a new thread, but this one also serves other callers.
            thread = threading.Thread(target=Context().run, args=(self._run,), name=self._name, daemon=True)
            self._thread = self._starting_thread = thread
            _interruptible(thread.start)
        except RuntimeError as error:
            if "interpreter shutdown" not in str(error):
                raise
            self._is_thread_refused = True
        finally:
            self._starting_thread = None

    def finish(self, timeout: float | None) -> bool:
        """Wait until the tasks that are due by now have run; return False after `timeout` seconds.

        A task that calls this does not wait for itself.
        """
        if self._thread is None or self._runner_ident == threading.get_ident():
            return True

        completion = threading.Event()
        self.after(0, completion.set)
        if self._is_thread_refused:
            self._run_due_tasks()
        return _interruptible(lambda: completion.wait(timeout))

    def _run_due_tasks(self) -> None:
        """Run the tasks that are due in the calling thread, and leave the others for a later call."""
        with self._runner_lock:
            self._runner_ident = threading.get_ident()
            now = clock.monotonic()
            tasks = [self._submitted.get_nowait() for _ in range(self._submitted.qsize())]
            for due_time, number, task in sorted(tasks):
                if due_time <= now:
                    _run_task(task)
                else:
                    self._submitted.put((due_time, number, task))
            self._runner_ident = 0

    def _run(self, worker: greenlets.GreenletWorker | None = None) -> None:
        """Run tasks until the thread is idle. Under gevent, `worker` is the greenlet that makes this call."""
        heap: list[_Task] = []

        # A greenlet polls, because waiting for a lock from before gevent's patching would block all greenlets.
        while worker is not None and self._runner_lock.locked():
            worker.wait(HANDOVER_SECONDS)

        # A second thread waits here until the first one ends, which keeps the tasks in order.
        with self._runner_lock:
            self._runner_ident = threading.get_ident()
            while self._wait_for_task(heap, worker):
                _, _, task = heapq.heappop(heap)
                _run_task(task)
                # The task may hold the last reference to a producer, which must not stay alive during the next wait.
                del task
            self._runner_ident = 0

    def _wait_for_task(self, heap: list[_Task], worker: greenlets.GreenletWorker | None) -> bool:
        """Move submitted tasks to the heap. Return True when its first task is due, or False if the thread is idle."""
        while True:
            if heap:
                first_due_time = heap[0][0]
                wait_seconds = max(0.0, first_due_time - clock.monotonic())
            else:
                wait_seconds = IDLE_SECONDS if self._lingers else 0.0

            try:
                heapq.heappush(heap, self._next_submitted(min(wait_seconds, MAX_WAIT_SECONDS), worker))
            except Empty:
                # Nothing was submitted. Unless the wait was cut short, the first task is due or the idle time is over.
                if wait_seconds > MAX_WAIT_SECONDS:
                    continue
                if heap:
                    return True

                # Clear `_thread` before the last check of the queue: a later call of `after` starts another thread.
                self._thread = None
                if self._submitted.empty():
                    return False

    def _next_submitted(self, seconds: float, worker: greenlets.GreenletWorker | None) -> _Task:
        """Return the next submitted task; raises `Empty` after `seconds`."""
        if worker is None:
            return self._submitted.get(timeout=seconds)

        # A wait inside the queue would block all greenlets.
        deadline = clock.Deadline(seconds)
        while self._submitted.empty():
            is_woken = worker.wait(deadline.left())
            if not is_woken or deadline.passed():
                break
        return self._submitted.get_nowait()


_background = BackgroundThread()
_postponed: Final[list[tuple[float, Callable[[], object]]]] = []
"""The tasks that were submitted in uWSGI's loader, as (due time, function)."""


def is_uwsgi_loader() -> bool:
    """Return whether this is the process in which uWSGI loads the application, and from which it forks its workers."""
    uwsgi = sys.modules.get("uwsgi")
    if uwsgi is None or not hasattr(uwsgi, "masterpid"):
        return False
    # Workers are numbered from 1. The master's pid is 0 if uWSGI runs without a master.
    return not uwsgi.worker_id() and uwsgi.masterpid() in (0, disk.process_id())


def resume() -> bool:
    """Submit the postponed tasks, or return False if this process is still uWSGI's loader.

    If uWSGI runs without a master, the loader itself becomes a worker after it has forked the others.
    """
    if is_uwsgi_loader():
        return False

    while _postponed:
        with contextlib.suppress(IndexError):  # Another thread may have taken the last task.
            due_time, task = _postponed.pop(0)
            after(due_time - clock.monotonic(), task)
    return True


def after(seconds: float, task: Callable[[], object]) -> None:
    """Run `task` once in this process's background thread, `seconds` from now."""
    if is_uwsgi_loader():
        _postponed.append((clock.monotonic() + seconds, task))
        return

    if _background.is_native and greenlets.is_active():
        # gevent has patched the process, so new tasks run in a greenlet. The native thread finishes its own tasks,
        # which are older than gevent's locks.
        _replace_thread()
    _background.after(seconds, task)


def finish(timeout: float) -> None:
    """Wait until the tasks that are already due have run. Called before the process exits."""
    _background.finish(timeout)


def forget() -> None:
    """Start without a thread and tasks in a forked child, which does not run the parent's."""
    greenlets.forget()
    _postponed.clear()
    _replace_thread()


def _replace_thread() -> None:
    global _background  # noqa: PLW0603  (a process has one background thread)
    _background = BackgroundThread()

"""A manual clock and scheduler, which `tests/unit` uses in place of real time.

Time stands still, however slow the machine is, and the tasks of kafkalite's background threads wait. Time passes in
two ways only:

- The test calls `advance`, `jump`, `suspend` or `until`.
- A kafkalite call waits, as `poll(timeout=5)` does on an empty topic. If the test has started no thread that could end
  the wait, the clock skips straight to the next task or to the timeout.

    producer.send(topic, b"x")          # linger_ms=100
    manual_clock.advance(0.099)         # not committed yet
    manual_clock.advance(0.001)         # committed

The follower of a key waits for a thread, so a test of its timeout needs `real_time`.

A task still runs in its own thread, as in production, while the thread that moved the clock waits for it.
"""

import contextlib
import heapq
import itertools
import math
import threading
import time
from collections.abc import Callable, Iterator
from typing import ClassVar, Final, NamedTuple

import pytest

from kafkalite.system import clock
from kafkalite.system.background import BackgroundThread
from kafkalite.system.wakeup import Sleeper

NS_PER_MS: Final = 1_000_000
PATIENCE_S: Final = 60.0
"""A real time limit that only a hang reaches."""
POLL_INTERVAL_S: Final = 0.002
"""How long to wait for another thread before checking again."""
SCHEDULED: Final = {"kafkalite-background", "kafkalite-heartbeat", "kafkalite-cleaner", "kafkalite-checkpoint"}
"""The threads whose tasks wait for the clock. The others only run work that a caller has handed over."""

_real_after = BackgroundThread.after
_real_finish = BackgroundThread.finish
_real_sleep = Sleeper.sleep


class Task(NamedTuple):
    """A call that waits for the clock. `number` keeps tasks with the same due time in the order of scheduling."""

    due_ns: int
    number: int
    thread: BackgroundThread
    call: Callable[[], object]


class ManualClock:
    """All clocks of `kafkalite.system.clock`, and the tasks that wait for them."""

    current: ClassVar["ManualClock | None"] = None

    def __init__(self) -> None:
        self._now_ns = 0
        self._suspended_ns = 0
        self._tasks: list[Task] = []
        """A heap, whose first task is due next."""
        self._numbers = itertools.count()
        self._lock = threading.RLock()
        """Guards changes of `_now_ns` and `_tasks`."""
        self._running = threading.Lock()
        """Held by the one thread that runs due tasks."""
        self._finishing = threading.local()
        """Its `is_set` is true in a thread that is inside `BackgroundThread.finish`."""
        self._earlier_threads = set(threading.enumerate())
        """The main thread, and those that earlier tests have left, such as the idle threads of an executor."""

    def advance(self, seconds: float) -> None:
        """Let time pass, and run each task at the moment it is due. `advance(0)` runs the tasks that are due now."""
        with self._running:
            self._run_until(self._ns_after(seconds))

    def jump(self, seconds: float) -> None:
        """Let time pass without running any task, as for a process that was stopped."""
        self._move_to(self._ns_after(seconds))

    def suspend(self, seconds: float) -> None:
        """Simulate a suspended machine: only the wall clock and the boot clock move, and no task runs."""
        self._suspended_ns += round(seconds * 1e9)

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Replace real time for the block. The tasks that are left go to their real threads afterward."""
        # The clocks start at whole milliseconds.
        wall = clock.wall_ns() // NS_PER_MS * NS_PER_MS
        awake = clock.awake_ns() // NS_PER_MS * NS_PER_MS
        boot = awake + clock.suspended_ms() * NS_PER_MS

        def wall_ns() -> int:
            return wall + self._now_ns + self._suspended_ns

        # These replace methods, so they must be functions: a bound method would not receive the instance.
        def after(thread: BackgroundThread, seconds: float, call: Callable[[], object]) -> None:
            self._schedule(thread, seconds, call)

        def finish(thread: BackgroundThread, timeout: float | None) -> bool:
            return self._finish(thread, timeout)

        def sleep(sleeper: Sleeper, seconds: float) -> None:
            self._wait(sleeper, seconds)

        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(ManualClock, "current", self)
                patch.setattr(clock, "wall_ns", wall_ns)
                patch.setattr(clock, "boot_ns", lambda: boot + self._now_ns + self._suspended_ns)
                patch.setattr(clock, "awake_ns", lambda: awake + self._now_ns)
                patch.setattr(clock, "monotonic", lambda: (awake + self._now_ns) / 1e9)
                patch.setattr(clock, "sleep", self._sleep)
                patch.setattr(BackgroundThread, "after", after)
                patch.setattr(BackgroundThread, "finish", finish)
                patch.setattr(Sleeper, "sleep", sleep)
                yield
        finally:
            for task in sorted(self._tasks):
                remaining_ns = max(0, task.due_ns - self._now_ns)
                task.thread.after(remaining_ns / 1e9, task.call)
            self._tasks.clear()

    def _ns_after(self, seconds: float) -> int:
        """Return the time `seconds` from now. `round` keeps a floating-point error from adding a nanosecond."""
        return self._now_ns + math.ceil(round(seconds * 1e9, 3))

    def _move_to(self, end_ns: int) -> None:
        with self._lock:
            self._now_ns = max(self._now_ns, end_ns)

    def _run_until(self, end_ns: int) -> None:
        """Run the tasks that are due by `end_ns`, one at a time. The caller holds `_running`."""
        while task := self._pop_due_task(end_ns):
            self._move_to(task.due_ns)
            thread = task.thread
            task_finished = threading.Event()
            _real_after(thread, 0, task.call)
            del task  # The task may hold the last reference to a producer.

            # A thread runs its calls in order, so it sets the event after the task.
            _real_after(thread, 0, task_finished.set)
            assert task_finished.wait(PATIENCE_S), "a background task hangs"
        self._move_to(end_ns)

    def _pop_due_task(self, end_ns: int) -> Task | None:
        with self._lock:
            if self._tasks and self._tasks[0].due_ns <= end_ns:
                return heapq.heappop(self._tasks)
            return None

    def _schedule(self, thread: BackgroundThread, seconds: float, call: Callable[[], object]) -> None:
        """Stand in for `BackgroundThread.after`: hold the call back until this clock reaches its time."""
        if thread._name not in SCHEDULED or getattr(self._finishing, "is_set", False):
            _real_after(thread, seconds, call)
            return
        with self._lock:
            heapq.heappush(self._tasks, Task(self._ns_after(seconds), next(self._numbers), thread, call))

    def _finish(self, thread: BackgroundThread, timeout: float | None) -> bool:
        """Stand in for `BackgroundThread.finish`: release the due tasks of the thread, and wait for them."""
        with self._lock:
            due_tasks = sorted(task for task in self._tasks if task.thread is thread and task.due_ns <= self._now_ns)
            # A sorted list is a valid heap.
            self._tasks[:] = sorted(task for task in self._tasks if task not in due_tasks)
        for task in due_tasks:
            _real_after(thread, 0, task.call)

        # The real `finish` schedules a call and waits for it, so `_schedule` must not hold that call back.
        self._finishing.is_set = True
        try:
            return _real_finish(thread, timeout)
        finally:
            self._finishing.is_set = False

    def _sleep(self, seconds: float) -> None:
        """Stand in for `clock.sleep`, the pause between two attempts to get a lock or to commit.

        The caller may hold locks, so no task runs.
        """
        if self._has_other_threads():
            seconds = min(seconds, POLL_INTERVAL_S)
        end_ns = self._ns_after(seconds) + 1
        time.sleep(min(seconds, POLL_INTERVAL_S))
        self._move_to(end_ns)

    def _wait(self, sleeper: Sleeper, seconds: float) -> None:
        """Stand in for `Sleeper.sleep`, the wait for records or for a change of a group.

        The wait may end early, because the caller checks its condition and waits again.
        """
        seconds = min(seconds, sleeper.max_sleep)
        if threading.current_thread().name == "kafkalite-scan":
            # This thread reads for the followers of keys, which wait in real time.
            _real_sleep(sleeper, seconds)
            return

        if self._has_other_threads():
            # Another thread may end the wait, and needs real time to do so.
            end_ns = self._ns_after(min(seconds, POLL_INTERVAL_S))
            _real_sleep(sleeper, min(seconds, POLL_INTERVAL_S))
        else:
            with self._lock:
                end_ns = self._ns_after(seconds)
                if self._tasks:
                    end_ns = min(end_ns, self._tasks[0].due_ns)
        self.pass_until(end_ns + 1)

    def pass_until(self, end_ns: int) -> None:
        """Advance, unless another thread is already doing so."""
        if self._running.acquire(blocking=False):
            try:
                self._run_until(end_ns)
            finally:
                self._running.release()

    def _has_other_threads(self) -> bool:
        """Return whether the test has started a thread. On Windows, pytest-timeout has one for every test."""
        for thread in threading.enumerate():
            if thread in self._earlier_threads or thread.daemon:
                continue
            if not thread.name.startswith("pytest_timeout"):
                return True
        return False


def until(ready: Callable[[], object], description: str = "the condition holds") -> None:
    """Wait until `ready()` is true. On a manual clock, time passes and background tasks run meanwhile."""
    deadline = time.monotonic() + PATIENCE_S
    while not ready():
        assert time.monotonic() < deadline, f"timed out waiting until {description}"
        time.sleep(POLL_INTERVAL_S)
        if manual := ManualClock.current:
            manual.pass_until(manual._ns_after(POLL_INTERVAL_S))

"""A manual clock and scheduler, which the unit tier uses in place of real time.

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

PATIENCE_S: Final = 60.0
"""A real time limit that only a hang reaches."""
STEP_S: Final = 0.002
"""How long to wait for another thread before checking again."""
SCHEDULED: Final = {"kafkalite-background", "kafkalite-heartbeat", "kafkalite-cleaner", "kafkalite-checkpoint"}
"""The threads whose tasks wait for the clock. The others only run work that a caller has handed over."""

_real_after, _real_finish, _real_sleep = BackgroundThread.after, BackgroundThread.finish, Sleeper.sleep


class Task(NamedTuple):
    due_ns: int
    number: int
    thread: BackgroundThread
    call: Callable[[], object]


class ManualClock:
    """All clocks of `kafkalite.system.clock`, and the tasks that wait for them."""

    current: ClassVar["ManualClock | None"] = None

    def __init__(self) -> None:
        self._now_ns = self._suspended_ns = 0
        self._tasks: list[Task] = []
        self._numbers = itertools.count()
        self._lock = threading.RLock()
        self._running = threading.Lock()
        self._finishing = threading.local()

    def advance(self, seconds: float) -> None:
        """Let time pass, and run each task at the moment it is due. `advance(0)` runs the tasks that are due now."""
        with self._running:
            self._run_until(self._after(seconds))

    def jump(self, seconds: float) -> None:
        """Let time pass without running any task, as for a process that was stopped."""
        self._move_to(self._after(seconds))

    def suspend(self, seconds: float) -> None:
        """Close the laptop's lid: only the wall clock and the boot clock move, and no task runs."""
        self._suspended_ns += round(seconds * 1e9)

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Replace real time for the block. The tasks that are left go to their real threads afterward."""
        wall, awake = (ns - ns % 1_000_000 for ns in (clock.wall_ns(), clock.awake_ns()))
        boot = awake + clock.suspended_ms() * 1_000_000

        def wall_ns() -> int:
            return wall + self._now_ns + self._suspended_ns

        try:
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(ManualClock, "current", self)
                patch.setattr(clock, "wall_ns", wall_ns)
                patch.setattr(clock, "boot_ns", lambda: boot + self._now_ns + self._suspended_ns)
                patch.setattr(clock, "awake_ns", lambda: awake + self._now_ns)
                patch.setattr(clock, "monotonic", lambda: (awake + self._now_ns) / 1e9)
                patch.setattr(clock, "sleep", self._sleep)
                patch.setattr(BackgroundThread, "after", lambda *given: self._schedule(*given))  # noqa: PLW0108  (a method)
                patch.setattr(BackgroundThread, "finish", lambda thread, timeout: self._finish(thread, timeout))  # noqa: PLW0108
                patch.setattr(Sleeper, "sleep", lambda sleeper, seconds: self._wait(sleeper, seconds))  # noqa: PLW0108
                yield
        finally:
            for task in sorted(self._tasks):
                task.thread.after(max(0, task.due_ns - self._now_ns) / 1e9, task.call)
            self._tasks.clear()

    def _after(self, seconds: float) -> int:
        return self._now_ns + math.ceil(round(seconds * 1e9, 3))

    def _move_to(self, end_ns: int) -> None:
        with self._lock:
            self._now_ns = max(self._now_ns, end_ns)

    def _run_until(self, end_ns: int) -> None:
        while task := self._take(end_ns):
            self._move_to(task.due_ns)
            thread, done = task.thread, threading.Event()
            _real_after(thread, 0, task.call)
            del task  # it may be the last reference to a producer
            _real_after(thread, 0, done.set)
            assert done.wait(PATIENCE_S), "a background task hangs"
        self._move_to(end_ns)

    def _take(self, end_ns: int) -> Task | None:
        with self._lock:
            return heapq.heappop(self._tasks) if self._tasks and self._tasks[0].due_ns <= end_ns else None

    def _schedule(self, thread: BackgroundThread, seconds: float, call: Callable[[], object]) -> None:
        if thread._name not in SCHEDULED or getattr(self._finishing, "is_set", False):
            _real_after(thread, seconds, call)
            return
        with self._lock:
            heapq.heappush(self._tasks, Task(self._after(seconds), next(self._numbers), thread, call))

    def _finish(self, thread: BackgroundThread, timeout: float | None) -> bool:
        """Release the due tasks of a thread that kafkalite waits for."""
        with self._lock:
            due = sorted(task for task in self._tasks if task.thread is thread and task.due_ns <= self._now_ns)
            self._tasks[:] = sorted(task for task in self._tasks if task not in due)
        for task in due:
            _real_after(thread, 0, task.call)
        self._finishing.is_set = True
        try:
            return _real_finish(thread, timeout)
        finally:
            self._finishing.is_set = False

    def _sleep(self, seconds: float) -> None:
        """A pause between two attempts to get a lock or to commit. The caller may hold locks, so no task runs."""
        seconds = min(seconds, STEP_S) if _has_other_threads() else seconds
        end_ns = self._after(seconds) + 1
        time.sleep(min(seconds, STEP_S))
        self._move_to(end_ns)

    def _wait(self, sleeper: Sleeper, seconds: float) -> None:
        """A wait for records or for a change of a group. It may end early: the caller checks and waits again."""
        seconds = min(seconds, sleeper.max_sleep)
        if threading.current_thread().name == "kafkalite-scan":  # its followers wait in real time
            _real_sleep(sleeper, seconds)
            return
        if _has_other_threads():
            end_ns = self._after(min(seconds, STEP_S))
            _real_sleep(sleeper, min(seconds, STEP_S))
        else:
            with self._lock:
                end_ns = min([self._after(seconds), *(task.due_ns for task in self._tasks[:1])])
        self.pass_until(end_ns + 1)

    def pass_until(self, end_ns: int) -> None:
        """Advance, unless another thread is already doing so."""
        if self._running.acquire(blocking=False):
            try:
                self._run_until(end_ns)
            finally:
                self._running.release()


def _has_other_threads() -> bool:
    """Return whether the test has started a thread. On Windows, pytest-timeout has one for every test."""
    others = (one for one in threading.enumerate() if one is not threading.main_thread() and not one.daemon)
    return any(not thread.name.startswith("pytest_timeout") for thread in others)


def until(ready: Callable[[], object], what: str = "the condition holds") -> None:
    """Wait until `ready()` is true. On a manual clock, time passes and background tasks run meanwhile."""
    end = time.monotonic() + PATIENCE_S
    while not ready():
        assert time.monotonic() < end, f"timed out waiting until {what}"
        time.sleep(STEP_S)
        if manual := ManualClock.current:
            manual.pass_until(manual._after(STEP_S))

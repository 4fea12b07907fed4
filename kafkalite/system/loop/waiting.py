"""Waiting in a loop until a log grows: the loop watches the wake-up pipe, and no thread waits.

All tasks of a loop that wait for one store share a pipe. The last one to stop waiting leaves it idle, as a blocking
reader does. A wake-up names the wake flags of the logs that grew, and only the tasks that wait for one of them check
again. `system.wakeup` has the details.

A writer may be killed before it notifies anyone, so each task also checks once a second. A server has too many for
that. Instead, its watcher reads once a second which logs have changed.
"""

import asyncio
import functools
import math
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from kafkalite.runtime.noop import do_nothing
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.event_loop import when_readable
from kafkalite.system.shared_page import ARMED_MASK
from kafkalite.system.wakeup import Interest, Sleeper, Wakeup

MAX_LISTED_FLAGS: Final = 32
"""A task with more flags is listed once, under `_MANY`, and its flags are compared with those of every wake-up."""
_MANY: Final = -1


class LogWatcher:
    """The tasks of one loop that wait for one store.

    `changed_logs` returns the logs that have changed since its last call, or None for all.
    """

    def __init__(
        self,
        get_wakeup: Callable[[], Wakeup],
        loop: asyncio.AbstractEventLoop,
        changed_logs: Callable[[], Collection[int] | None] | None = None,
    ) -> None:
        self.loop = loop
        self._get_wakeup = get_wakeup
        self._changed_logs = changed_logs
        self._next_check: asyncio.TimerHandle | None = None
        self._user_count = 0
        """The number of calls of `enter` that have not been followed by `leave`."""
        self._sleeper: Sleeper | None = None
        self._unwatch: Callable[[], object] = do_nothing
        self._asleep: dict[int, dict[asyncio.Future[None], Interest]] = {}
        """The sleeping tasks by flag, each as the future that wakes it, with its interest."""

    async def until(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> bool:
        """Sleep until `ready()`, which is called after every wake-up, is true. Return False at the deadline."""
        sleeper = self.enter()
        next_interest = None
        try:
            while True:
                # Arm before the check, so that records which are published after the check cause a wake-up.
                sleeper.arm(interest)
                is_ready = ready()
                if is_ready or deadline.passed():
                    next_interest = interest
                    return is_ready

                # A wake-up may be lost. With `changed_logs`, one timer covers that for all tasks. Otherwise each task
                # limits its own sleep.
                if self._changed_logs is not None and self._next_check is None:
                    self._schedule_check(self._changed_logs, sleeper)
                max_sleep = math.inf if self._changed_logs else sleeper.max_sleep
                await self._sleep(interest, min(deadline.left(), max_sleep))
        finally:
            self.leave(next_interest)

    def _schedule_check(self, changed_logs: Callable[[], Collection[int] | None], sleeper: Sleeper) -> None:
        self._next_check = self.loop.call_later(sleeper.max_sleep, self._check_for_changes, changed_logs, sleeper)

    def _check_for_changes(self, changed_logs: Callable[[], Collection[int] | None], sleeper: Sleeper) -> None:
        """Wake the tasks whose logs have changed, in case their wake-up was lost. Repeat while any task sleeps."""
        self._next_check = None
        if not self._asleep:
            return

        self._schedule_check(changed_logs, sleeper)
        log_ids = changed_logs()
        if log_ids is None:
            self.wake(None)
        else:
            # The low bits of a log's id are the number of its wake flag.
            self.wake([log_id & ARMED_MASK for log_id in log_ids])

    def wake(self, flags: Collection[int] | None = None) -> None:
        """Wake the tasks that wait for one of these flags, or with None all tasks, so that they check again."""
        keys = list(self._asleep) if flags is None else flags
        for key in keys:
            for future in self._asleep.get(key, {}):
                _wake(future)

        if flags is not None:
            for future, interest in self._asleep.get(_MANY, {}).items():
                if not interest.flags.isdisjoint(flags):
                    _wake(future)

    def abandon(self) -> None:
        """Close the pipe of a closed loop, whose tasks cannot do so any more."""
        self._asleep.clear()
        if self._sleeper is not None:
            self._sleeper.close()
            self._sleeper = None

    def enter(self) -> Sleeper:
        """Open the pipe if necessary, and keep it until `leave`. Opening one costs more than waking a task."""
        if self._sleeper is None:
            wakeup = self._get_wakeup()
            # Watchers do not share idle pipes, because on Windows a socket belongs to the first loop that reads it.
            sleeper = wakeup.take_idle(self)
            if sleeper is None:
                sleeper = wakeup.sleeper()
            self._sleeper = sleeper
            self._watch(sleeper)
        self._user_count += 1
        return self._sleeper

    def _watch(self, sleeper: Sleeper) -> None:
        if sleeper.receiver is not None:
            self._unwatch = when_readable(self.loop, sleeper.receiver, functools.partial(self._on_wakeup, sleeper))

    def leave(self, next_interest: Interest | None = None) -> None:
        """Undo `enter`. If no other task needs the pipe, keep it for a reader that may wait again, or else close it."""
        self._user_count -= 1
        if self._user_count or self._sleeper is None:
            return

        sleeper = self._sleeper
        self._sleeper = None
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None

        # A closed loop no longer watches the pipe.
        if sleeper.receiver is not None and not self.loop.is_closed():
            self._unwatch()
        if next_interest is None:
            sleeper.close()
        else:
            self._get_wakeup().keep_idle(sleeper, next_interest, self)

    async def _sleep(self, interest: Interest, seconds: float) -> None:
        """Sleep until `wake` is called for one of the interest's flags, or for at most `seconds`."""
        future: asyncio.Future[None] = self.loop.create_future()
        is_listed_by_flag = 0 < len(interest.flags) <= MAX_LISTED_FLAGS
        keys = interest.flags if is_listed_by_flag else (_MANY,)
        for key in keys:
            self._asleep.setdefault(key, {})[future] = interest

        timer = self.loop.call_later(seconds, _wake, future)
        try:
            await future
        finally:
            timer.cancel()
            for key in keys:
                # The task is no longer listed if `abandon` was called meanwhile.
                tasks = self._asleep.get(key, {})
                was_listed = tasks.pop(future, None) is not None
                if was_listed and not tasks:
                    del self._asleep[key]

    def _on_wakeup(self, sleeper: Sleeper, received: bytes) -> None:
        """Empty the pipe, and wake the tasks of the flags that were in it, or all tasks if flags may have been lost."""
        flags = sleeper.drain(received)
        if sleeper.has_expired:
            self._unwatch()
            sleeper.renew()
            self._watch(sleeper)
        self.wake(flags)


def _wake(future: "asyncio.Future[None]") -> None:
    if not future.done():
        future.set_result(None)


class NothingYet(Exception):  # noqa: N818  (it asks the event loop to wait, and is not an error)
    """No records are available until one of these logs grows, `ready()` is true, or the deadline passes."""

    def __init__(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> None:
        super().__init__()
        self.interest = interest
        self.ready = ready
        self.deadline = deadline


def nothing_yet(interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> NoReturn:
    """Stand in for `Wakeup.wait`: raise `NothingYet`, so that the event loop waits instead of the calling thread."""
    raise NothingYet(interest, ready, deadline)

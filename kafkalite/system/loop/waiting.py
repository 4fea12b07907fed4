"""Waiting in a loop until a log grows: the loop watches the wake-up pipe, and no thread waits.

All tasks of a loop that wait for one store share a pipe, which exists while any of them waits, or a server runs. A
wake-up names the slots of the logs that grew, and only the tasks that wait for one of them check again.

A writer may be killed before it notifies anyone, so each task also checks once a second. A server has too many for
that. Instead, its watcher reads once a second which logs have changed.
"""

import asyncio
import functools
import math
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from kafkalite.noop import do_nothing
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.event_loop import when_readable
from kafkalite.system.shared_page import ARMED_MASK
from kafkalite.system.wakeup import Interest, Sleeper

MAX_LISTED_SLOTS: Final = 32
"""A task with more slots is listed once, under `_MANY`, and its slots are compared with those of every wake-up."""
_MANY: Final = -1


class LogWatcher:
    """The tasks of one loop that wait for one store.

    `changed_logs` returns the logs that have changed since its last call, or None for all.
    """

    def __init__(
        self,
        new_sleeper: Callable[[], Sleeper],
        loop: asyncio.AbstractEventLoop,
        changed_logs: Callable[[], Collection[int] | None] | None = None,
    ) -> None:
        self.loop = loop
        self._new_sleeper = new_sleeper
        self._changed_logs = changed_logs
        self._next_check: asyncio.TimerHandle | None = None
        self._waiting = 0
        self._sleeper: Sleeper | None = None
        self._unwatch: Callable[[], object] = do_nothing
        self._asleep: dict[int, dict[asyncio.Future[None], Interest]] = {}
        """The sleeping tasks, by slot."""

    async def until(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> bool:
        """Sleep until `ready()` is true, which is called after every wake-up. Return False if the deadline passes
        first.
        """
        sleeper = self.enter()
        try:
            while True:
                sleeper.arm(interest)
                if ready():
                    return True
                if deadline.passed():
                    return False
                if self._changed_logs is not None and self._next_check is None:
                    self._next_check = self.loop.call_later(sleeper.max_sleep, self._check, self._changed_logs, sleeper)
                await self._sleep(interest, min(deadline.left(), math.inf if self._changed_logs else sleeper.max_sleep))
        finally:
            self.leave()

    def _check(self, changed_logs: Callable[[], Collection[int] | None], sleeper: Sleeper) -> None:
        self._next_check = None
        if self._asleep:
            self._next_check = self.loop.call_later(sleeper.max_sleep, self._check, changed_logs, sleeper)
            logs = changed_logs()
            self.wake(None if logs is None else [log_id & ARMED_MASK for log_id in logs])

    def wake(self, slots: Collection[int] | None = None) -> None:
        """Wake the tasks that wait for one of these slots, or all tasks, so that they check again."""
        for key in list(self._asleep) if slots is None else [*slots, _MANY]:
            for asleep, interest in self._asleep.get(key, {}).items():
                if slots is None or key != _MANY or not interest.slots.isdisjoint(slots):
                    _wake(asleep)

    def abandon(self) -> None:
        """Close the pipe of a closed loop, whose tasks cannot do so any more."""
        self._asleep.clear()
        if self._sleeper is not None:
            self._sleeper.close()
            self._sleeper = None

    def enter(self) -> Sleeper:
        """Open the pipe if necessary, and keep it until `leave`. Opening one costs more than waking a task."""
        if self._sleeper is None:
            self._sleeper = sleeper = self._new_sleeper()
            if sleeper.receiver is not None:
                self._unwatch = when_readable(self.loop, sleeper.receiver, functools.partial(self._on_wakeup, sleeper))
        self._waiting += 1
        return self._sleeper

    def leave(self) -> None:
        """Close the pipe if no other task needs it. A closed loop no longer watches it."""
        self._waiting -= 1
        if self._waiting or self._sleeper is None:
            return
        sleeper, self._sleeper = self._sleeper, None
        if self._next_check is not None:
            self._next_check.cancel()
            self._next_check = None
        if sleeper.receiver is not None and not self.loop.is_closed():
            self._unwatch()
        sleeper.close()

    async def _sleep(self, interest: Interest, seconds: float) -> None:
        asleep: asyncio.Future[None] = self.loop.create_future()
        keys = interest.slots if 0 < len(interest.slots) <= MAX_LISTED_SLOTS else (_MANY,)
        for key in keys:
            self._asleep.setdefault(key, {})[asleep] = interest
        timer = self.loop.call_later(seconds, _wake, asleep)
        try:
            await asleep
        finally:
            timer.cancel()
            for key in keys:
                tasks = self._asleep.get(key, {})
                if tasks.pop(asleep, None) and not tasks:
                    del self._asleep[key]

    def _on_wakeup(self, sleeper: Sleeper, received: bytes) -> None:
        self.wake(sleeper.drain(received))


def _wake(asleep: "asyncio.Future[None]") -> None:
    if not asleep.done():
        asleep.set_result(None)


class NothingYet(Exception):  # noqa: N818  (a signal between two steps, not an error)
    """No records are available until one of these logs grows, `ready()` is true, or the deadline passes."""

    def __init__(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> None:
        super().__init__()
        self.interest = interest
        self.ready = ready
        self.deadline = deadline


def nothing_yet(interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> NoReturn:
    """Replaces `Wakeup.wait`: raise what the thread would wait for."""
    raise NothingYet(interest, ready, deadline)

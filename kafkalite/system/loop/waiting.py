"""Waiting in a loop until a log grows: the loop watches the wake-up pipe, and no thread waits.

All tasks of a loop that wait for one store share a pipe, which exists while any of them waits, or a server runs. A
wake-up does not say which logs grew. So it wakes all tasks, and each checks again.
"""

import asyncio
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import Final, NoReturn

from kafkalite.system.clock import Deadline
from kafkalite.system.loop.event_loop import when_readable
from kafkalite.system.wakeup import Sleeper

MANY_LOGS: Final = 100
SECONDS_PER_LOG: Final = 20e-6
"""A task that waits for more than `MANY_LOGS` logs pauses this long per log between two checks. That is about ten times
what a check takes, so the wake-ups of other tasks cannot make it occupy the loop.
"""


class LogWatcher:
    """The tasks of one loop that wait for one store."""

    def __init__(self, new_sleeper: Callable[[], Sleeper], loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._new_sleeper = new_sleeper
        self._waiting = 0
        self._sleeper: Sleeper | None = None
        self._unwatch: Callable[[], object] = bool
        self._asleep: set[asyncio.Future[None]] = set()

    async def until(self, log_ids: Sequence[int], ready: Callable[[], bool], deadline: Deadline) -> bool:
        """Sleep until `ready()` is true, which is called after every wake-up. Return False if the deadline passes
        first.
        """
        sleeper = self.enter()
        try:
            while True:
                sleeper.arm(log_ids)
                if ready():
                    return True
                if deadline.passed():
                    return False
                checked_at = self.loop.time()
                await self._sleep(min(deadline.left(), sleeper.max_sleep))
                if len(log_ids) > MANY_LOGS:
                    pause = checked_at + len(log_ids) * SECONDS_PER_LOG - self.loop.time()
                    await asyncio.sleep(min(pause, deadline.left()))
        finally:
            self.leave()

    def wake_all(self) -> None:
        """Wake all tasks, so that they check again."""
        for asleep in self._asleep:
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
        if sleeper.receiver is not None and not self.loop.is_closed():
            self._unwatch()
        sleeper.close()

    async def _sleep(self, seconds: float) -> None:
        asleep: asyncio.Future[None] = self.loop.create_future()
        self._asleep.add(asleep)
        timer = self.loop.call_later(seconds, _wake, asleep)
        try:
            await asleep
        finally:
            timer.cancel()
            self._asleep.discard(asleep)

    def _on_wakeup(self, sleeper: Sleeper) -> None:
        sleeper.drain()
        self.wake_all()


def _wake(asleep: "asyncio.Future[None]") -> None:
    if not asleep.done():
        asleep.set_result(None)


class NothingYet(Exception):  # noqa: N818  (a signal between two steps, not an error)
    """No records are available until one of these logs grows, `ready()` is true, or the deadline passes."""

    def __init__(self, log_ids: Iterable[int], ready: Callable[[], bool], deadline: Deadline) -> None:
        super().__init__()
        self.log_ids = list(log_ids)
        self.ready = ready
        self.deadline = deadline


def nothing_yet(log_ids: Iterable[int], ready: Callable[[], bool], deadline: Deadline) -> NoReturn:
    """Replaces `Wakeup.wait`: raise what the thread would wait for."""
    raise NothingYet(log_ids, ready, deadline)

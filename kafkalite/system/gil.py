"""Shares the GIL more often while a server's threads work.

An append releases the GIL at each of some dozens of system calls. Beside a thread that computes, it waits a whole
switch interval each time, 5 ms by default. So one client's expensive request would delay all others' appends by a
quarter of a second. The interval belongs to the process: it is changed only while needed, and only from its default.
"""

import math
import sys
from collections.abc import Callable
from typing import Final, TypeVar

from kafkalite.runtime import mutex
from kafkalite.system import forking

T = TypeVar("T")

DEFAULT_SECONDS: Final = 0.005
SHORT_SECONDS: Final = 0.0004


class _Sharing:
    """Counts the working threads, and keeps the switch interval short while there are any."""

    def __init__(self) -> None:
        self._lock = mutex.Lock()
        self._thread_count = 0
        self._is_shortened = False
        forking.reset_in_child(self._reset)

    def run(self, work: Callable[[], T]) -> T:
        """Call a function with the short switch interval."""
        self._change_thread_count(1)
        try:
            return work()
        finally:
            self._change_thread_count(-1)

    def _change_thread_count(self, difference: int) -> None:
        """Shorten the interval when the first thread starts its work, and restore it when the last one finishes."""
        with self._lock:
            self._thread_count += difference

            # An interval other than the expected one is the application's choice, and is left alone.
            if self._thread_count > 0:
                if not self._is_shortened and math.isclose(sys.getswitchinterval(), DEFAULT_SECONDS):
                    sys.setswitchinterval(SHORT_SECONDS)
                    self._is_shortened = True
            elif self._is_shortened:
                if math.isclose(sys.getswitchinterval(), SHORT_SECONDS):
                    sys.setswitchinterval(DEFAULT_SECONDS)
                self._is_shortened = False

    def _reset(self) -> None:
        """Restore the interval in a forked child. It lacks the working threads, one of which may have held the lock."""
        self._lock = mutex.Lock()
        self._change_thread_count(-self._thread_count)


sharing: Final = _Sharing().run

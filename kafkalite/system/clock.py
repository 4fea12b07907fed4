"""Time: the only module that reads the system's clocks, or sleeps.

There are three clocks. `now_ms` is wall time since 1970 in UTC, for record timestamps. `boot_ns` and `boot_ms` count
from boot, and are the same in every process of the machine, for deadlines that processes share. `monotonic` is for
timeouts inside a process. Tests replace them here.
"""

import time
from collections.abc import Callable

from kafkalite.errors import ConfigError
from kafkalite.system import greenlets
from kafkalite.system.platform import native

monotonic = native.monotonic
thread_cpu_seconds = time.thread_time
wall_ns = time.time_ns
boot_ns: Callable[[], int] = native.boot_ns
"""The nanoseconds since boot, including suspended time."""
holds_native_lock: Callable[[], bool] = bool
"""Set by `lifecycle`, which knows the locks."""


def sleep(seconds: float) -> None:
    """Sleep. Under gevent other greenlets run meanwhile, unless they could enter a lock that the caller holds."""
    if greenlets.is_patched("time") and holds_native_lock():
        greenlets.original("time", "sleep")(seconds)
    else:
        time.sleep(seconds)


def now_ms() -> int:
    """Return the milliseconds since 1970-01-01 UTC, as in Kafka's record timestamps."""
    return wall_ns() // 1_000_000


def boot_ms() -> int:
    """Return the milliseconds since boot. Members, groups and locks use this clock."""
    return boot_ns() // 1_000_000


def advance(seconds: float) -> Callable[[], None]:
    """Move this process's wall clock and boot clock ahead, for a test. Return a function that undoes it."""
    global wall_ns, boot_ns
    before, shift_ns = (wall_ns, boot_ns), round(seconds * 1e9)
    wall_ns, boot_ns = (lambda: before[0]() + shift_ns), (lambda: before[1]() + shift_ns)

    def undo() -> None:
        global wall_ns, boot_ns
        wall_ns, boot_ns = before

    return undo


def check_timeout(timeout: object, name: str = "timeout") -> None:
    """Raise `ConfigError` unless a timeout is None or a number of seconds that is not negative."""
    if timeout is not None and (isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout >= 0):
        raise ConfigError(f"{name}={timeout!r} is not valid: pass seconds, 0 or more, or None for no limit")


class Deadline:
    """A point in time, `seconds` from now; with `None` it never passes."""

    __slots__ = ("_end",)

    def __init__(self, seconds: float | None) -> None:
        self._end = None if seconds is None else monotonic() + seconds

    def left(self) -> float:
        """Return the seconds until the deadline, or 0 if it has passed."""
        return float("inf") if self._end is None else max(0.0, self._end - monotonic())

    def timeout(self) -> float | None:
        """Return the remaining seconds, or None if there is no deadline."""
        return None if self._end is None else self.left()

    def passed(self) -> bool:
        return self._end is not None and monotonic() >= self._end

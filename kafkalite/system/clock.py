"""Time: the only module that reads the system's clocks, or sleeps.

The clocks differ in whether they count the time for which the machine is suspended. Tests replace them here.

    clock      counts it  for
    now_ms     yes        record timestamps, due times and retention; wall time since 1970 in UTC
    boot_ms    yes        backoffs, and deadlines that concern another machine, which has kept running
    awake_ms   no         locks, sessions and job timeouts of local processes, which were all suspended together
    monotonic  no         timeouts inside a process

The boot clock and the awake clock are the same in every process of the machine.
"""

import time
from collections.abc import Callable
from functools import partial

from kafkalite.errors import ConfigError
from kafkalite.runtime.noop import never
from kafkalite.system import greenlets
from kafkalite.system.platform import native

monotonic = native.monotonic
thread_cpu_seconds = time.thread_time
process_cpu_seconds = time.process_time
wall_ns = time.time_ns
boot_ns: Callable[[], int] = native.boot_ns
"""The nanoseconds since boot, including suspended time."""
awake_ns: Callable[[], int] = native.awake_ns
"""The nanoseconds since boot, without suspended time."""
holds_native_lock: Callable[[], bool] = never
"""Returns whether the caller holds a lock that gevent has not patched. `lifecycle`, which knows the locks, sets it."""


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
    """Return the milliseconds since boot, including suspended time."""
    return boot_ns() // 1_000_000


def awake_ms() -> int:
    """Return the milliseconds since boot, without suspended time."""
    return awake_ns() // 1_000_000


def suspended_ms() -> int:
    """Return how far the boot clock is ahead of the awake clock."""
    return max(0, boot_ns() - awake_ns()) // 1_000_000


def elapsed() -> float:
    """Like `monotonic`, but including suspended time. Unlike the boot clock, `advance` does not move it."""
    return monotonic() + suspended_ms() / 1000


def advance(seconds: float) -> Callable[[], None]:
    """Move this process's wall, boot and awake clocks ahead, for a test. Return a function that undoes it."""
    global wall_ns, boot_ns, awake_ns
    original_clocks = (wall_ns, boot_ns, awake_ns)
    shift_ns = round(seconds * 1e9)

    def read_shifted(read_ns: Callable[[], int]) -> int:
        return read_ns() + shift_ns

    def undo() -> None:
        global wall_ns, boot_ns, awake_ns
        wall_ns, boot_ns, awake_ns = original_clocks

    # One assignment moves all three clocks, so that no other thread runs while only some of them have moved.
    wall_ns, boot_ns, awake_ns = (partial(read_shifted, read_ns) for read_ns in original_clocks)
    return undo


def check_timeout(timeout: object) -> None:
    """Raise `ConfigError` unless a timeout is None or a number of seconds that is not negative."""
    if timeout is None:
        return
    # Unlike `timeout < 0`, the last test also rejects NaN.
    if isinstance(timeout, bool) or not isinstance(timeout, int | float) or not timeout >= 0:
        raise ConfigError(f"timeout={timeout!r} is not valid: pass seconds, 0 or more, or None for no limit")


class Deadline:
    """A point in time, `seconds` from now; with `None` it never passes."""

    __slots__ = ("_end",)

    def __init__(self, seconds: float | None) -> None:
        self._end = None if seconds is None else monotonic() + seconds

    def left(self) -> float:
        """Return the seconds until the deadline: 0 if it has passed, and infinity if there is none."""
        if self._end is None:
            return float("inf")
        return max(0.0, self._end - monotonic())

    def timeout(self) -> float | None:
        """Return the remaining seconds, or None if there is no deadline."""
        return None if self._end is None else self.left()

    def passed(self) -> bool:
        return self._end is not None and monotonic() >= self._end

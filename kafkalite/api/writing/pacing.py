"""When a sender commits overdue batches itself.

The background thread releases the GIL at least once for each partition of a commit. Beside a thread that never pauses,
it then waits 5 ms to get it back. So a busy sender takes the commit over, or waits for it, which frees the GIL. It does
so rarely enough to keep its batches large. A sender that leaves the GIL free anyway never waits.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kafkalite.system import clock

MIN_INTERVAL_SECONDS: Final = 0.01
SECONDS_PER_BATCH: Final = 0.0004
"""How long a sender lets batches wait beyond their linger time: about ten times what committing them costs."""
MAX_PAUSE_SECONDS: Final = 0.1
"""How long a sender waits for another thread's commit."""
SENDING_PER_WAIT: Final = 5
"""If a sender has waited for the disk or a lock, it then sends for this many times as long."""
BUSY_FRACTION: Final = 0.3
"""A process that uses less of a core than this leaves the GIL free, or is slowed by others."""


class Pacer:
    """Decides that for one producer. Threads share it without a lock, because a race only shifts a commit."""

    def __init__(self) -> None:
        self._checked_at = clock.monotonic()
        self._cpu_seconds = clock.process_cpu_seconds()
        self._next_check = self._checked_at + MIN_INTERVAL_SECONDS

    def is_due(self) -> bool:
        """Return whether it is time to call `needs_sender`."""
        return clock.monotonic() >= self._next_check

    def needs_sender(self, lingers_until: float, batch_count: int) -> bool:
        """Return whether the sender should commit some batches, of which the first lingers until a monotonic time."""
        now = clock.monotonic()
        cpu_seconds = clock.process_cpu_seconds()
        is_busy = cpu_seconds - self._cpu_seconds >= BUSY_FRACTION * (now - self._checked_at)
        self._checked_at = now
        self._cpu_seconds = cpu_seconds

        patience = max(MIN_INTERVAL_SECONDS, SECONDS_PER_BATCH * batch_count)
        is_overdue = now >= lingers_until + patience
        self._next_check = now + (patience if is_overdue else MIN_INTERVAL_SECONDS)
        return is_busy and is_overdue

    @contextmanager
    def pausing(self) -> Iterator[None]:
        """Enclose the sender's commit. The more of it is spent waiting, the later the next one comes."""
        interval = self._next_check - self._checked_at
        yield
        now = clock.monotonic()
        cpu_seconds = clock.process_cpu_seconds()
        waited_seconds = (now - self._checked_at) - (cpu_seconds - self._cpu_seconds)
        self._checked_at = now
        self._cpu_seconds = cpu_seconds
        self._next_check = now + max(interval, SENDING_PER_WAIT * waited_seconds)

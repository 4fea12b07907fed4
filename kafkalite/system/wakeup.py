"""Waiting until a log grows, across processes, without polling.

A reader that waits listens on an entry of `run/`: a named pipe, or on Windows a file with a UDP port. It sets its logs'
bytes in the shared page (their *slots*), checks once more whether there are records, and sleeps for at most a second. A
process that publishes reads the log's byte. Usually it is 0, and nothing else happens. If it is 1, the process clears
it and sends the slot to the entries that may wait for it. The order makes sure that no wake-up is lost: listen, arm,
check on one side; publish, disarm, notify on the other. The one-second limit covers writers that are killed in between.

An entry's name is `PID-RANDOM-FILTER.wake`. The filter is a list of hexadecimal numbers: the first and last slot of
its logs, a bit for each of these slots modulo 240, and the slots of its group. An event loop's entry has no filter. The
loop gets every slot, and wakes the tasks that wait for it.
"""

import contextlib
import functools
import select
import sys
from array import array
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.system import clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.platform import Receiver, native
from kafkalite.system.shared_page import ARMED_MASK, SharedPage

MAX_SLEEP: Final = 1.0
POLL_SLEEP: Final = 0.01
MAX_SLOTS: Final = 128
"""A message is cut after this many slots, and a full pipe drops it. So a sleeper that reads as many checks all logs."""
_SUFFIX: Final = ".wake"
_FILTER_BITS: Final = 240


class Interest:
    """The logs that a reader waits for, and the epoch slot of its group. Reuse it: its cost grows with the logs.

    A member of a group also waits for the catalog, which is log 0.
    """

    def __init__(self, log_ids: Iterable[int], group_slot: int | None = None) -> None:
        self._logs = sorted({log_id & ARMED_MASK for log_id in log_ids})
        self._group = [] if group_slot is None else [ARMED_MASK - group_slot, 0]
        self.slots = frozenset(self._logs + self._group)
        self.runs: list[list[int]] = []
        """The first slot and the length of each run of consecutive slots."""
        for slot in self._logs + self._group:
            if self.runs and sum(self.runs[-1]) == slot:
                self.runs[-1][1] += 1
            else:
                self.runs.append([slot, 1])

    @functools.cached_property
    def filter(self) -> str:
        """The filter in the name of an entry."""
        logs = self._logs or [0]
        bits = sum(1 << bit for bit in {slot % _FILTER_BITS for slot in self._logs})
        return ".".join(f"{number:x}" for number in (logs[0], logs[-1], bits, *self._group))


@functools.lru_cache(maxsize=1024)
def _parse_filter(text: str) -> Callable[[int], object]:
    """Return a function that tests a slot. An entry without a valid filter gets all."""
    try:
        first, last, bits, *group = (int(number, 16) for number in text.removesuffix(_SUFFIX).split("."))
    except ValueError:
        return lambda _: True
    return lambda slot: (first <= slot <= last and bits >> slot % _FILTER_BITS & 1) or slot in group


NO_LOGS: Final = Interest(())

Wait = Callable[[Interest, Callable[[], bool], Deadline], object]
"""Sleep until one of these logs grows and the function returns True, or the deadline passes, as `Wakeup.wait` does."""


class Wakeup:
    """The wake-ups of one store in one process."""

    def __init__(self, directory: Path | None, page: SharedPage) -> None:
        self.page = page
        self._directory = disk.OpenFile(disk.open_directory(directory)) if directory else None
        self._kept: dict[str, Sleeper] = {}
        """The entries that no thread is using, by filter."""

    def notify(self, log_ids: Iterable[int]) -> None:
        """Wake all readers that wait for one of these logs. Call this after publishing.

        Without a free descriptor it wakes none: readers check for records themselves within `MAX_SLEEP`.
        """
        slots = [log_id & ARMED_MASK for log_id in log_ids if self.page.disarm(log_id)]
        if slots:
            with contextlib.suppress(OSError, ImportError, KafkaliteError):  # the commit has succeeded
                self._send(slots)

    def notify_groups(self, group_slots: Iterable[int]) -> None:
        """Wake the members of the groups with these epoch slots."""
        self.notify([ARMED_MASK - slot for slot in group_slots])

    def _send(self, slots: list[int]) -> None:
        directory = self._directory
        if directory is None:
            return
        for name in disk.names_in(directory.fd):
            if name.endswith(_SUFFIX) and any(map(_parse_filter(name.rpartition("-")[2]), slots)):
                with contextlib.suppress(OSError, ValueError, KafkaliteError):  # it has just been removed
                    if native.is_running(int(name.partition("-")[0])):
                        native.notify(directory.fd, name, array("H", slots[:MAX_SLOTS]).tobytes())
                    else:
                        disk.unlink(Path(name), directory.fd)

    def wait(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline, *, keeps: bool = False) -> bool:
        """Sleep until `ready()`, which is called after every wake-up, is true. Return False at the deadline.

        If it `keeps` its entry, the next such wait need not create one. Call `close_kept` after the last.
        """
        if not keeps and ready():
            return True
        sleeper = (self._kept.pop(interest.filter, None) if keeps else None) or self.sleeper(interest)
        try:
            while True:
                sleeper.arm(interest)
                if (is_ready := ready()) or deadline.passed():
                    return bool(is_ready)
                lifecycle.before_waiting(lambda: self.notify(interest.runs[0][:1]))
                sleeper.sleep(deadline.left())
        finally:
            if not (keeps and sleeper.receiver and self._kept.setdefault(interest.filter, sleeper) is sleeper):
                sleeper.close()
            elif self._directory is None:  # another thread has closed the store
                self.close_kept()

    def close_kept(self) -> None:
        """Remove the entries that waits have kept."""
        for name in list(self._kept):
            if sleeper := self._kept.pop(name, None):
                sleeper.close()

    def sleeper(self, interest: Interest | None = None) -> "Sleeper":
        """Return a `Sleeper` for callers that wait in their own way. `wait` shows how to use it."""
        return Sleeper(self.page, self._directory, "" if interest is None else interest.filter)

    def close(self) -> None:
        self._directory = None
        self.close_kept()


def is_readable(fd: int, seconds: float) -> bool:
    """Wait until a socket or a `Receiver` is readable, or return False after `seconds`."""
    if sys.platform != "win32" and hasattr(select, "poll"):  # on POSIX, `select` accepts only low descriptors
        poll = select.poll()
        poll.register(fd, select.POLLIN)
        return bool(poll.poll(seconds * 1000))
    return bool(select.select([fd], [], [], seconds)[0])


class Sleeper:
    """An entry of `run/`, whose `receiver` becomes readable when an armed log has grown.

    Repeat these steps: `arm`; check for records; sleep. Sleep with `sleep`, or in an event loop that watches `receiver`
    for at most `max_sleep` seconds and then calls `drain`. At the end, `close`. Without a receiver, it polls.
    """

    def __init__(self, page: SharedPage, directory: disk.OpenFile | None, slot_filter: str) -> None:
        self._page = page
        self._directory = directory
        self._owner = disk.process_id()
        self._name = f"{self._owner}-{disk.random_bytes(6).hex()}-{slot_filter}{_SUFFIX}"
        self.receiver: Receiver | None = None
        if directory is not None:
            with contextlib.suppress(OSError, ImportError):  # no room, or the process has dropped its privileges
                self.receiver = native.listen(directory.fd, self._name, disk.access_of(directory.fd))

    @property
    def max_sleep(self) -> float:
        """The seconds after which to check again, with or without a wake-up."""
        return POLL_SLEEP if self.receiver is None else MAX_SLEEP

    def arm(self, interest: Interest) -> None:
        """Request a wake-up when one of these logs grows."""
        for start, count in interest.runs:
            self._page.arm(start, count)

    def sleep(self, seconds: float) -> None:
        """Sleep until a wake-up, for at most `seconds` and at most `max_sleep`."""
        seconds = min(seconds, self.max_sleep)
        if self.receiver is None:
            clock.sleep(seconds)
        elif is_readable(self.receiver.fileno(), seconds):
            self.drain()

    def drain(self, received: bytes = b"") -> list[int] | None:
        """Read the wake-ups that follow `received`. Return the slots of all, or None if some may be missing."""
        with contextlib.suppress(BlockingIOError):
            while self.receiver is not None and (message := self.receiver.recv(4096)):
                received += message
        return None if len(received) % 2 or len(received) >= 2 * MAX_SLOTS else array("H", received).tolist()

    def close(self) -> None:
        """Close the receiver and remove its name. A forked child leaves the name: it is the parent's."""
        if self.receiver is not None:
            self.receiver.close()
        if self._directory is not None and self._owner == disk.process_id():
            with contextlib.suppress(OSError, KafkaliteError):  # `notify` removes it after this process has exited
                disk.unlink(Path(self._name), self._directory.fd)
        self.receiver = self._directory = None

"""Waiting until a log grows, across processes, without polling.

A process that waits listens on an entry of `run/`: a named pipe, or on Windows a file with a UDP port. It sets the
log's byte in the shared page, checks once more whether there are records, and sleeps for at most a second. A process
that publishes reads the byte. Usually the byte is 0, and nothing else happens. If it is 1, the process clears it and
notifies every entry of `run/`. The order makes sure that no wake-up is lost: listen, arm, check on one side; publish,
disarm, notify on the other. The one-second limit covers writers that are killed in between.
"""

import contextlib
import select
import sys
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.system import clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.platform import Receiver, native
from kafkalite.system.shared_page import SharedPage

MAX_SLEEP: Final = 1.0
POLL_SLEEP: Final = 0.01
_SUFFIX: Final = ".wake"

Wait = Callable[[Iterable[int], Callable[[], bool], Deadline], object]
"""Sleep until one of these logs grows and the function returns True, or the deadline passes, as `Wakeup.wait` does."""


class Wakeup:
    """The wake-ups of one store in one process."""

    def __init__(self, directory: Path | None, page: SharedPage) -> None:
        self.page = page
        self._directory = disk.OpenFile(disk.open_directory(directory)) if directory else None

    def notify(self, log_ids: Iterable[int]) -> None:
        """Wake all readers that wait for one of these logs. Call this after publishing.

        Without a free descriptor it wakes none: readers check for records themselves within `MAX_SLEEP`.
        """
        sleepers = [log_id for log_id in log_ids if self.page.disarm(log_id)]
        if sleepers:
            with contextlib.suppress(OSError, ImportError, KafkaliteError):  # the commit has succeeded
                self._notify_all()

    def _notify_all(self) -> None:
        directory = self._directory
        if directory is None:
            return
        for name in disk.names_in(directory.fd):
            if name.endswith(_SUFFIX):
                with contextlib.suppress(OSError, ValueError, KafkaliteError):  # it has just been removed
                    if native.is_running(int(name.partition("-")[0])):
                        native.notify(directory.fd, name)
                    else:
                        disk.unlink(Path(name), directory.fd)

    def wait(self, log_ids: Iterable[int], ready: Callable[[], bool], deadline: Deadline) -> bool:
        """Sleep until `ready()`, which is called after every wake-up, is true. Return False at the deadline."""
        logs = list(log_ids)
        if ready():
            return True
        with contextlib.closing(self.sleeper()) as sleeper:
            while True:
                sleeper.arm(logs)
                if ready():
                    return True
                if deadline.passed():
                    return False
                lifecycle.before_waiting(lambda: self.notify(logs))
                sleeper.sleep(deadline.left())

    def sleeper(self) -> "Sleeper":
        """Return a `Sleeper` for callers that wait in their own way. `wait` shows how to use it."""
        return Sleeper(self.page, self._directory)

    def close(self) -> None:
        self._directory = None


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

    def __init__(self, page: SharedPage, directory: disk.OpenFile | None) -> None:
        self._page = page
        self._directory = directory
        self._owner = disk.process_id()
        self._name = f"{self._owner}-{disk.random_bytes(6).hex()}{_SUFFIX}"
        self.receiver: Receiver | None = None
        if directory is not None:
            with contextlib.suppress(OSError, ImportError):  # no room, or the process has dropped its privileges
                self.receiver = native.listen(directory.fd, self._name, disk.access_of(directory.fd))

    @property
    def max_sleep(self) -> float:
        """The seconds after which to check again, with or without a wake-up."""
        return POLL_SLEEP if self.receiver is None else MAX_SLEEP

    def arm(self, log_ids: Iterable[int]) -> None:
        """Request a wake-up when one of these logs grows."""
        for log_id in log_ids:
            self._page.arm(log_id)

    def sleep(self, seconds: float) -> None:
        """Sleep until a wake-up, for at most `seconds` and at most `max_sleep`."""
        seconds = min(seconds, self.max_sleep)
        if self.receiver is None:
            clock.sleep(seconds)
        elif is_readable(self.receiver.fileno(), seconds):
            self.drain()

    def drain(self) -> None:
        """Read the wake-ups that have arrived."""
        with contextlib.suppress(BlockingIOError):
            while self.receiver is not None and self.receiver.recv(4096):
                pass

    def close(self) -> None:
        """Close the receiver and remove its name. A forked child leaves the name: it is the parent's."""
        if self.receiver is not None:
            self.receiver.close()
        if self._directory is not None and self._owner == disk.process_id():
            with contextlib.suppress(OSError, KafkaliteError):  # `notify` removes it after this process has exited
                disk.unlink(Path(self._name), self._directory.fd)
        self.receiver = self._directory = None

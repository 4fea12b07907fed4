"""Waiting until a log grows, across processes, without polling.

A process that waits binds a UNIX datagram socket in `run/`, sets the log's byte in the shared page, checks once more
whether there are records, and sleeps on the socket for at most a second. A process that publishes reads the byte.
Usually the byte is 0, and nothing else happens. If it is 1, the process clears it and sends a datagram to every socket
in `run/`. The order makes sure that no wake-up is lost: bind, arm, check on one side; publish, disarm, send on the
other. The one-second limit covers writers that are killed in between.

The path of a socket has at most 108 bytes, and a store's directory may be longer. So the socket is named relative to a
directory descriptor.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kafkalite.errors import StoreFailedError
from kafkalite.system import clock, disk, lifecycle, permissions
from kafkalite.system.clock import Deadline
from kafkalite.system.shared_page import SharedPage

if TYPE_CHECKING:
    import socket

MAX_SLEEP: Final = 1.0
POLL_SLEEP: Final = 0.01
_SUFFIX: Final = ".wait"

Wait = Callable[[Iterable[int], Callable[[], bool], Deadline], object]
"""Sleep until one of these logs grows and the function returns True, or the deadline passes, as `Wakeup.wait` does."""


class Wakeup:
    """The wake-ups of one store in one process."""

    def __init__(self, directory: Path | None, page: SharedPage) -> None:
        self.page = page
        self._directory = disk.OpenFile(disk.open_directory(directory)) if directory else None
        self._numbers = itertools.count()

    def poke(self, log_ids: Iterable[int]) -> None:
        """Wake all readers that wait for one of these logs. Call this after publishing.

        Without a free descriptor it wakes none: readers check for records themselves within `MAX_SLEEP`.
        """
        sleepers = [log_id for log_id in log_ids if self.page.disarm(log_id)]
        if sleepers:
            with contextlib.suppress(OSError, ImportError, StoreFailedError):  # the commit has succeeded
                self._poke_all()

    def _poke_all(self) -> None:
        directory = self._directory
        if directory is None:
            return
        import socket  # noqa: PLC0415  (needed only for waiting and waking)

        sender = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        try:
            sender.setblocking(False)
            for name in disk.names_in(directory.fd):
                if not name.endswith(_SUFFIX):
                    continue
                with contextlib.suppress(OSError, StoreFailedError):  # the socket is gone, or has unread wake-ups
                    try:
                        sender.sendto(b"", _address(directory, name))
                    except ConnectionRefusedError:  # its process was killed
                        disk.unlink(Path(name), directory.fd)
        finally:
            sender.close()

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
                lifecycle.before_waiting(lambda: self.poke(logs))
                sleeper.sleep(deadline.left())

    def sleeper(self) -> "Sleeper":
        """Return a `Sleeper` for callers that wait in their own way. `wait` shows how to use it."""
        return Sleeper(self.page, *self._bind())

    def _bind(self) -> "tuple[socket.socket | None, disk.OpenFile | None, str]":
        directory = self._directory
        if directory is None:
            return None, None, ""
        name = f"{disk.process_id()}-{next(self._numbers)}{_SUFFIX}"
        receiver = None
        try:
            import socket  # noqa: PLC0415  (as above)

            receiver = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            receiver.bind(_address(directory, name))
            permissions.correct(Path(name), disk.Access.of(directory.fd), directory.fd)
        except (OSError, ImportError):  # no room for a socket, or the process has dropped its privileges: poll
            if receiver is not None:
                receiver.close()
            return None, None, ""
        return receiver, directory, name

    def close(self) -> None:
        self._directory = None


def _address(directory: disk.OpenFile, name: str) -> str:
    return f"/proc/self/fd/{directory.fd}/{name}"


class Sleeper:
    """A socket in `run/`, which becomes readable when an armed log has grown.

    Repeat these steps: `arm`; check for records; sleep. Sleep with `sleep`, or in an event loop that watches `fileno`
    for at most `max_sleep` seconds and then calls `drain`. At the end, `close`. Without a socket (`fileno` is -1),
    sleeping is polling.
    """

    def __init__(
        self, page: SharedPage, receiver: "socket.socket | None", directory: disk.OpenFile | None, name: str
    ) -> None:
        self._page = page
        self._receiver = receiver
        self._directory = directory
        self._name = name
        self._owner = disk.process_id()
        if receiver is not None:
            receiver.setblocking(False)

    @property
    def max_sleep(self) -> float:
        """The seconds after which to check again, with or without a wake-up."""
        return POLL_SLEEP if self._receiver is None else MAX_SLEEP

    def fileno(self) -> int:
        """Return the socket's descriptor, or -1."""
        return -1 if self._receiver is None else self._receiver.fileno()

    def arm(self, log_ids: Iterable[int]) -> None:
        """Request a wake-up when one of these logs grows."""
        for log_id in log_ids:
            self._page.arm(log_id)

    def sleep(self, seconds: float) -> None:
        """Sleep until a wake-up, for at most `seconds` and at most `max_sleep`."""
        seconds = min(seconds, self.max_sleep)
        if self._receiver is None:
            clock.sleep(seconds)
            return
        self._receiver.settimeout(max(seconds, 1e-6))
        with contextlib.suppress(TimeoutError):
            self._receiver.recv(1)

    def drain(self) -> None:
        """Read the wake-ups that have arrived."""
        with contextlib.suppress(BlockingIOError):
            while self._receiver is not None:
                self._receiver.recv(1)

    def close(self) -> None:
        """Close the socket and remove its name. A forked child leaves the name: it is the parent's."""
        if self._receiver is not None:
            self._receiver.close()
        if self._directory is not None and self._owner == disk.process_id():
            with contextlib.suppress(OSError, StoreFailedError):  # the next poke removes it
                disk.unlink(Path(self._name), self._directory.fd)
        self._receiver = self._directory = None

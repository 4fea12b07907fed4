"""Waiting until a log grows, across processes, without polling.

A reader that waits listens on an endpoint. It arms its logs' wake flags, checks again for records, and sleeps for at
most a second.

A process that publishes records reads the log's flag. Usually it is 0, and nothing else happens. If it is 1, the
process clears it and sends the flag's number to the endpoints that may wait for it. The order makes sure that no
wake-up is lost: listen, arm, check on one side; publish, disarm, notify on the other. The one-second limit covers
writers that are killed in between.

The number of a log's flag is its log id modulo the number of flags. A group has a flag too, which announces its
changes. It is counted from the last flag down, by the group's epoch cell (`shared_page.epoch_cell`).

An endpoint's name is `PID-RANDOM-FILTER.wake`. The filter is a list of hexadecimal numbers: the first and last flag of
its logs, a bit for each of these flags modulo 240, and the flags of its group. An event loop's endpoint has no filter.
The loop gets every flag, and wakes the tasks that wait for it.

Containers have the same pids, so the random part makes a name unique, and a pipe is abandoned when it has no reader.
Only Windows uses the pid. An abandoned endpoint is removed by the next process that notifies it or opens the store.

Creating an endpoint costs more than a wake-up, so a wait leaves its endpoint idle, and the next wait with the same
filter takes it. An idle endpoint belongs to the `Interest` that used it last. It is removed when that is released or
garbage collected, or the store is closed. It arms nothing, so writers meet it only while they wake another reader of
its logs. Even that ends: a writer removes a pipe with `MAX_UNREAD_BYTES`, and a reader that finds as many replaces its
endpoint.

Listing `run/` and opening a pipe also cost more than a wake-up. So a writer keeps its list of endpoints, with some open
pipes, until the shared page shows that an endpoint was created or removed. To avoid SIGPIPE, it opens them for reading
too. The pipe of a killed reader therefore does not look abandoned while a writer keeps it, but it still fills and is
removed.
"""

import functools
import select
import sys
import weakref
from array import array
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.errors import KafkaliteError
from kafkalite.runtime import interrupts
from kafkalite.system import clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.platform import Receiver, native
from kafkalite.system.shared_page import ARMED_MASK, SharedPage

MAX_SLEEP: Final = 1.0
POLL_SLEEP: Final = 0.01
MAX_IDLE_ENDPOINTS: Final = 16
"""How many idle endpoints a process keeps for a store. This bounds what readers that are not waiting cost writers."""
MAX_KEPT_PIPES: Final = 16
"""How many pipes of readers a process keeps open for a store. It opens any others for each wake-up."""
MAX_FLAGS: Final = 128
"""A message is cut after this many flags, and a full pipe drops it. So a sleeper that reads as many checks all logs."""
RECEIVE_BYTES: Final = 4096
"""How many bytes of wake-ups are read at a time."""
MAX_UNREAD_BYTES: Final = 512
"""An endpoint with this many bytes of unread wake-ups expires: writers treat it as abandoned."""
_FLAG_BYTES: Final = 2
"""A message is an array of the numbers of wake flags, of the type "H"."""
_CATALOG_FLAG: Final = 0
_RANDOM_NAME_BYTES: Final = 6
_SUFFIX: Final = ".wake"
_FILTER_BITS: Final = 240


class Interest:
    """The logs that a reader waits for, and the epoch cell of its group.

    Reuse it: its cost grows with the logs, and the reader's endpoint is kept between waits only as long as it exists.
    A member of a group also waits for the catalog, which is log 0.
    """

    def __init__(self, log_ids: Iterable[int], epoch_cell: int | None = None) -> None:
        self._log_flags = sorted({log_id & ARMED_MASK for log_id in log_ids})
        self._group_flags: list[int] = []
        if epoch_cell is not None:
            self._group_flags = [ARMED_MASK - epoch_cell, _CATALOG_FLAG]
        flags = self._log_flags + self._group_flags
        self.flags = frozenset(flags)

        self.flag_ranges: list[tuple[int, int]] = []
        """The start and the exclusive end of each range of consecutive flags. One write arms a whole range."""
        start = end = -1
        for flag in flags:
            if flag == end:
                end += 1
                self.flag_ranges[-1] = (start, end)
            else:
                start = flag
                end = flag + 1
                self.flag_ranges.append((start, end))

    @functools.cached_property
    def filter(self) -> str:
        """The filter in the name of an endpoint, which tells writers the flags that the endpoint may wait for."""
        log_flags = self._log_flags or [0]
        bit_numbers = {flag % _FILTER_BITS for flag in self._log_flags}
        bits = sum(1 << bit_number for bit_number in bit_numbers)
        numbers = (log_flags[0], log_flags[-1], bits, *self._group_flags)
        return ".".join(f"{number:x}" for number in numbers)


@functools.lru_cache(maxsize=1024)
def _parse_filter(text: str) -> Callable[[int], bool]:
    """Return a function that tests whether a flag matches an endpoint's filter. All flags match an invalid filter."""
    fields = text.removesuffix(_SUFFIX).split(".")
    try:
        first, last, bits, *group_flags = (int(field, 16) for field in fields)
    except ValueError:
        return lambda _: True

    def matches(flag: int) -> bool:
        if first <= flag <= last and (bits >> (flag % _FILTER_BITS)) & 1:
            return True
        return flag in group_flags

    return matches


NO_LOGS: Final = Interest(())
"""For a `Wait` that no log ends, such as one that only lets asyncio run other tasks."""

Wait = Callable[[Interest, Callable[[], bool], Deadline], object]
"""Sleep until one of these logs grows and the function returns True, or the deadline passes, as `Wakeup.wait` does."""


class _IdleEndpoint(NamedTuple):
    """An endpoint that no wait is using."""

    sleeper: "Sleeper"
    user: object
    """Who may take it: a wait with this filter, or this watcher of an event loop."""


class _Listing(NamedTuple):
    """The endpoints of `run/`, as a writer last found them."""

    version: int
    """The value of `SharedPage.endpoints_version` before the directory was read."""
    filters: dict[str, Callable[[int], bool]]
    """The filter of each endpoint, by name."""
    pipes: dict[str, disk.OpenFile]
    """The pipes that are kept open, by name. They are closed when no thread uses the listing anymore."""

    def keep_pipe(self, directory_fd: int, name: str) -> disk.OpenFile | None:
        """Open an endpoint's pipe and keep it, or return None if it cannot be kept."""
        if len(self.pipes) >= MAX_KEPT_PIPES:
            return None
        fd = native.open_sender(directory_fd, name)
        if fd is None:
            return None
        return self.pipes.setdefault(name, disk.OpenFile(fd))


def _unlink_endpoint(page: SharedPage, directory_fd: int, name: str) -> None:
    """Remove an endpoint's name, and make writers forget it."""
    try:
        disk.unlink(Path(name), directory_fd)
    finally:
        # If the name is already gone, the process that removed it may have been killed before this step.
        page.change_endpoints_version()


class Wakeup:
    """The wake-ups of one store in one process."""

    def __init__(self, directory: Path | None, page: SharedPage) -> None:
        """`directory` is the store's `run/`. With None, this process wakes no reader, and its own readers poll."""
        self.page = page
        self._directory = disk.OpenFile(disk.open_directory(directory)) if directory else None
        self._idle: dict[weakref.ref[Interest], _IdleEndpoint] = {}
        """The idle endpoints by owner, oldest first. Whoever pops one has it alone, so finalizers need no lock."""
        self._listing: _Listing | None = None

    def notify(self, log_ids: Iterable[int]) -> None:
        """Wake all readers that wait for one of these logs. Call this after publishing.

        Without a free descriptor it wakes none: readers check for records themselves within `MAX_SLEEP`.
        """
        armed_flags = []
        for log_id in log_ids:
            was_armed = self.page.disarm(log_id)
            if was_armed:
                armed_flags.append(log_id & ARMED_MASK)

        if armed_flags:
            # The caller's commit has succeeded, so a failure to wake readers must not be reported as its error.
            try:
                self._send(armed_flags)
            except OSError, ValueError, ImportError, KafkaliteError:
                interrupts.reraise()

    def notify_groups(self, epoch_cells: Iterable[int]) -> None:
        """Wake the members of the groups with these epoch cells."""
        self.notify([ARMED_MASK - cell for cell in epoch_cells])

    def _send(self, flags: list[int]) -> None:
        """Send the flags to each endpoint whose filter matches one of them. Remove it if it is abandoned or expired."""
        # This reference keeps the descriptor open, even if another thread closes the store.
        directory = self._directory
        if directory is None:
            return

        listing = self._listing
        # A new listing keeps no pipes yet. That would be wasted if the endpoints change before every wake-up.
        keeps_pipes = True
        if listing is None or listing.version != self.page.endpoints_version[0]:
            listing = self._list_endpoints(directory.fd)
            keeps_pipes = False

        message = array("H", flags[:MAX_FLAGS]).tobytes()
        for name, matches in listing.filters.items():
            if not any(map(matches, flags)):
                continue

            try:
                pipe = listing.pipes.get(name)
                if pipe is None and keeps_pipes:
                    pipe = listing.keep_pipe(directory.fd, name)
                if pipe is None:
                    is_listening = native.notify(directory.fd, name, message, MAX_UNREAD_BYTES)
                else:
                    is_listening = native.send(pipe.fd, message, MAX_UNREAD_BYTES)
                if not is_listening:
                    _unlink_endpoint(self.page, directory.fd, name)
            except OSError, ValueError, KafkaliteError:  # The endpoint may just have been removed.
                interrupts.reraise()

    def _list_endpoints(self, directory_fd: int) -> _Listing:
        """Replace the listing, and return the new one."""
        listing = _Listing(self.page.endpoints_version[0], filters={}, pipes={})
        for name in disk.names_in(directory_fd):
            if name.endswith(_SUFFIX):
                _, _, flag_filter = name.rpartition("-")
                listing.filters[name] = _parse_filter(flag_filter)

        self._listing = listing
        if self._directory is None:
            # Another thread has closed the store, perhaps too early to find this listing.
            self._listing = None
        return listing

    def remove_abandoned(self) -> None:
        """Remove the endpoints of killed processes. `notify` does not find those that waited for an idle log."""
        directory = self._directory
        if directory is None:
            return

        for name in disk.names_in(directory.fd):
            _, suffix, unfinished_suffix = name.partition(_SUFFIX)
            if not suffix:
                continue
            with interrupts.suppress(OSError, ValueError, KafkaliteError):  # The endpoint may just have been removed.
                if unfinished_suffix or not native.is_listening(directory.fd, name):
                    _unlink_endpoint(self.page, directory.fd, name)

    def wait(self, interest: Interest, ready: Callable[[], bool], deadline: Deadline) -> bool:
        """Sleep until `ready()`, which is called after every wake-up, is true. Return False at the deadline."""

        def end_sleep() -> None:
            """Wake this wait through one of its own flags, so that a signal handler's deferred `close()` can run."""
            first_flag, _ = interest.flag_ranges[0]
            self.notify([first_flag])

        sleeper = self.take_idle(interest.filter)
        if sleeper is None:
            # Avoid creating an endpoint for a reader that need not sleep.
            if ready():
                return True
            sleeper = self.sleeper(interest)

        try:
            while True:
                # Arm before the check, so that records which are published after the check cause a wake-up.
                sleeper.arm(interest)
                is_ready = ready()
                if is_ready or deadline.passed():
                    break
                # If a signal handler has called `close()`, this raises to unwind the call, so that the close can run.
                lifecycle.before_waiting(end_sleep)
                sleeper.sleep(deadline.left())
            self.keep_idle(sleeper, interest, interest.filter)
        except BaseException:
            self.release(interest)
            sleeper.close()
            raise
        return is_ready

    def take_idle(self, user: object) -> "Sleeper | None":
        """Take an endpoint that `keep_idle` has kept for this user, if there is one."""
        for owner, endpoint in self._idle.copy().items():
            if endpoint.user != user:
                continue
            # Another thread may have taken the endpoint, and may even have left a different one for the same owner.
            taken = self._idle.pop(owner, None)
            if taken is None:
                continue
            if taken.user == user:
                return taken.sleeper
            taken.sleeper.close()
        return None

    def keep_idle(self, sleeper: "Sleeper", interest: Interest, user: object) -> None:
        """Keep an endpoint for the next wait of `user`, until `interest` is released or garbage collected."""
        endpoint = _IdleEndpoint(sleeper, user)
        owner = weakref.ref(interest, self._remove_idle)
        # A sleeper that polls is not kept, so that the next wait tries again to create an endpoint.
        if sleeper.receiver is None or self._idle.setdefault(owner, endpoint) is not endpoint:
            sleeper.close()
        elif self._directory is None:
            # Another thread has closed the store, perhaps too early to find this endpoint.
            self._remove_idle(owner)
        elif len(self._idle) > MAX_IDLE_ENDPOINTS:
            for old_owner in list(self._idle.copy())[:-MAX_IDLE_ENDPOINTS]:
                self._remove_idle(old_owner)

    def release(self, interest: Interest) -> None:
        """Remove the idle endpoint, if any, of a reader that will not wait again."""
        self._remove_idle(weakref.ref(interest))

    def _remove_idle(self, owner: "weakref.ref[Interest]") -> None:
        endpoint = self._idle.pop(owner, None)
        if endpoint is not None:
            endpoint.sleeper.close()

    def sleeper(self, interest: Interest | None = None) -> "Sleeper":
        """Return a `Sleeper` for callers that wait in their own way. `wait` shows how to use it."""
        flag_filter = "" if interest is None else interest.filter
        return Sleeper(self.page, self._directory, flag_filter)

    def close(self) -> None:
        # Clear the directory first: a wait that keeps its endpoint after this loop then sees that it must remove it.
        self._directory = None
        self._listing = None
        for owner in self._idle.copy():
            self._remove_idle(owner)


def is_readable(fd: int, seconds: float) -> bool:
    """Wait until a socket or a `Receiver` is readable, or return False after `seconds`."""
    # On POSIX, `select` accepts only low descriptors, so `poll` is preferred.
    if sys.platform != "win32" and hasattr(select, "poll"):
        poll = select.poll()
        poll.register(fd, select.POLLIN)
        return bool(poll.poll(seconds * 1000))

    readable_fds, _, _ = select.select([fd], [], [], seconds)
    return bool(readable_fds)


class Sleeper:
    """An endpoint of `run/`, whose `receiver` becomes readable when an armed log has grown.

    In a loop, `arm`, check for records, and sleep. Sleep with `sleep`, or in an event loop that watches `receiver`
    for at most `max_sleep` seconds and then calls `drain`, and `renew` if it `has_expired`. At the end, `close`.
    Without a receiver, it polls.
    """

    def __init__(self, page: SharedPage, directory: disk.OpenFile | None, flag_filter: str) -> None:
        self._page = page
        self._directory = directory
        self._filter = flag_filter
        self._owner_pid = disk.process_id()
        self.receiver: Receiver | None = None
        self._listen()

    def _listen(self) -> None:
        """Create the endpoint, under a new name."""
        random_part = disk.random_bytes(_RANDOM_NAME_BYTES).hex()
        self._name = f"{self._owner_pid}-{random_part}-{self._filter}{_SUFFIX}"
        self.has_expired = False
        """Whether `drain` has found so many wake-ups that a writer may have removed the endpoint."""

        directory = self._directory
        if directory is not None:
            # If there is no room for the endpoint, or the process has dropped its privileges, the sleeper polls
            # instead.
            with interrupts.suppress(OSError, ImportError):
                self.receiver = native.listen(directory.fd, self._name, disk.access_of(directory.fd))
                self._page.change_endpoints_version()

    def renew(self) -> None:
        """Replace an expired endpoint. Wake-ups may have been lost, so the caller must arm and check again."""
        self._remove_endpoint()
        self._listen()

    @property
    def max_sleep(self) -> float:
        """The seconds after which to check again, with or without a wake-up."""
        return POLL_SLEEP if self.receiver is None else MAX_SLEEP

    def arm(self, interest: Interest) -> None:
        """Request a wake-up when one of these logs grows."""
        for start, end in interest.flag_ranges:
            self._page.arm(start, end - start)

    def sleep(self, seconds: float) -> None:
        """Sleep until a wake-up, for at most `seconds` and at most `max_sleep`."""
        seconds = min(seconds, self.max_sleep)
        if self.receiver is None:
            clock.sleep(seconds)
        elif is_readable(self.receiver.fileno(), seconds):
            self.drain()
            if self.has_expired:
                self.renew()

    def drain(self, received: bytes = b"") -> list[int] | None:
        """Read the pending wake-ups, and return their flags, or None if some may be missing.

        `received` has the bytes that the caller has already read from the receiver.
        """
        try:
            while self.receiver is not None:
                message = self.receiver.recv(RECEIVE_BYTES)
                received += message
                if not message or (native.WAKES_THROUGH_PIPES and len(message) < RECEIVE_BYTES):
                    break
        except BlockingIOError:
            pass

        if len(received) >= MAX_UNREAD_BYTES:
            self.has_expired = True
        flag_count, extra_bytes = divmod(len(received), _FLAG_BYTES)
        if extra_bytes or flag_count >= MAX_FLAGS:
            return None
        return array("H", received).tolist()

    def close(self) -> None:
        self._remove_endpoint()
        self._directory = None

    def _remove_endpoint(self) -> None:
        """Close the receiver and remove its name. A forked child leaves the name: it is the parent's."""
        if self.receiver is not None:
            self.receiver.close()
        if self._directory is not None and self._owner_pid == disk.process_id():
            # If the name cannot be removed now, `Wakeup.notify` removes it later.
            with interrupts.suppress(OSError, KafkaliteError):
                _unlink_endpoint(self._page, self._directory.fd, self._name)
        self.receiver = None

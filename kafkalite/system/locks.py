"""Locks between processes: open-file-description byte ranges of the file that holds the superblock.

They lie at byte 2^61 and beyond. The file is the one that identifies the store, so a deleted index or a second path
cannot make two locks of one. All threads of a process share the open file description, and would all get a lock at
once. So each lock also has a lock between threads, `threads`, which a thread takes first.

    byte  lock      held by
       0  OPEN      every process that has the store open, shared; exclusively by one that must be alone
       1  RECOVER   a process that opens or closes the store
       2  CLEANER   exclusively by the process that cleans or copies the index; shared by those that read all
       3  FLUSH     the thread that flushes for all
       4  SPARE     the thread that prepares the next segment
       5  WRITE     the thread that appends, or writes the index at all
       6  SERVER    the process that serves the store
    2^60  members   one byte for each member of a group, for its life (`member_file`)

Locks are taken in this order and released in any. They are polled, never waited for inside the kernel, so Ctrl-C works
and a time limit holds. A holder writes its pid into the shared page, so that an error can name it.
"""

import functools
import itertools
import operator
import threading
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, Final, NoReturn, TypeVar

from kafkalite.errors import ClosedError, StoreBusyError
from kafkalite.system import clock, disk, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.shared_page import SharedPage

FIRST_BYTE: Final = 1 << 61
OPEN, RECOVER, CLEANER, FLUSH, SPARE, WRITE, SERVER = range(7)
NAMES: Final = ("open", "recover", "cleaner", "flush", "spare", "write", "server")
FIRST_MEMBER: Final = 1 << 60
YIELDS: Final = 4
SHORTEST_SLEEP: Final = 20e-6
LONGEST_SLEEP: Final = 2e-4

T = TypeVar("T")

_call: Callable[[Callable[[], object]], object] = operator.call


def is_free_within(threads: "threading.Lock | threading.RLock", timeout: float | None) -> bool:
    """Wait until a lock between threads is free, or the caller's own; return False after `timeout` seconds.

    Then take it by `with`. Only C code runs between taking and releasing it here, so Ctrl-C cannot leave it held. (A
    timed `acquire` in Python has such a gap.)
    """
    acquire = functools.partial(threads.acquire, True, -1 if timeout is None else timeout)
    calls: Iterable[Callable[[], object]] = (acquire, threads.release)
    return bool(list(itertools.takewhile(bool, map(_call, calls))))


class Lock:
    """A lock that one thread of one process holds, for the length of one call: see `holding`.

    Python runs a signal handler between any two instructions. So only C code takes and releases the lock: Ctrl-C cannot
    leave it held. `threads` is reentrant: a handler that calls the store while it interrupts the holder gets in, finds
    that the lock is held, and is refused instead of waiting for itself.

    Without `take` and `release` it excludes threads only.
    """

    def __init__(
        self,
        name: str,
        take: Callable[[], object] = bool,
        release: Callable[[], object] = bool,
        note: Callable[[], object] = bool,
        holder: Callable[[], int] = int,
    ) -> None:
        self.name = name
        self.threads = threading.RLock()
        self.is_held = False
        """Whether a thread of this process holds the lock. Other threads may see a change a moment too early or too
        late.
        """
        self.is_closed = False
        """Set under `threads` when the store is closed. The descriptor may then belong to another file."""
        self._take = take
        self.release = release
        """Harmless when the lock is not held."""
        self._note = note
        self.holder = holder
        """The pid of the process that took it last."""

    def holding(self, timeout: float | None, call: Callable[..., T], *arguments: Any) -> T:
        """Call something while holding the lock; raises `StoreBusyError`, with the holder, after `timeout` seconds."""
        if self.is_held and not is_free_within(self.threads, timeout):
            raise StoreBusyError(f"another thread of this process holds the {self.name} lock: allow more time")
        with self.threads:
            if self.is_held or self.is_closed:
                self._refuse()
            self.is_held = True
            try:
                try:  # as `take`, without the call
                    self._take()
                except OSError:
                    self._poll(Deadline(timeout))
                self._note()
                return call(*arguments)
            finally:
                self.is_held = False
                self.release()

    def holding_if_free(self, call: Callable[..., object], *arguments: Any) -> bool:
        """As `holding`, unless another process holds the lock: return False, and call nothing."""
        with self.threads:
            if self.is_held or self.is_closed:
                self._refuse()
            self.is_held = True
            try:
                if not self._is_taken():
                    return False
                self._note()
                call(*arguments)
                return True
            finally:
                self.is_held = False
                self.release()

    def take(self, timeout: float | None) -> None:
        """Keep other processes out until `release`, or until the descriptor is closed; raises `StoreBusyError`."""
        try:
            self._take()
        except OSError:
            self._poll(Deadline(timeout))
        self._note()

    def _refuse(self) -> NoReturn:
        if self.is_closed:
            raise ClosedError("the store was closed meanwhile: open it again")
        raise lifecycle.interrupted_call()

    def _is_taken(self) -> bool:
        """Take it now, or return False."""
        try:
            self._take()
        except OSError as error:
            if error.errno in disk.LOCK_CONFLICTS:
                return False
            raise disk.as_ours(error, f"cannot take the {self.name} lock") from error
        return True

    def _poll(self, deadline: Deadline) -> None:
        for _ in range(YIELDS):
            if self._is_taken():
                return
            clock.sleep(0)
        pause = SHORTEST_SLEEP
        while not self._is_taken():
            if deadline.passed():
                raise StoreBusyError(self.busy())
            clock.sleep(min(pause, deadline.left()))
            pause = min(pause * 1.5, LONGEST_SLEEP)

    def busy(self) -> str:
        """Which process holds it, for an error message."""
        pid = self.holder()
        whose = f"process {pid} ({disk.process_state(pid)})" if pid else "another process"
        return (
            f"the {self.name} lock is held by {whose}: continue or end that process (kill -CONT "
            f"{pid or 'PID'}), or allow more time"
        )


class OpenLock:
    """The lock OPEN: shared by processes that have the store open, exclusive for one that must be alone. Used under
    RECOVER.
    """

    def __init__(self, fd: int) -> None:
        self._share = disk.lock_call(fd, FIRST_BYTE + OPEN, exclusive=False)
        self._exclusive = disk.lock_call(fd, FIRST_BYTE + OPEN)
        self.release = disk.unlock_call(fd, FIRST_BYTE + OPEN)

    def try_alone(self) -> bool:
        """Make the lock exclusive, if no other process shares it."""
        return disk.is_taken(self._exclusive)

    def share(self) -> bool:
        """Share the lock, also after holding it exclusively."""
        return disk.is_taken(self._share)


class CleanerLock:
    """The lock CLEANER, held for a `with` block, on a descriptor of its own.

    With its own descriptor, it excludes other threads as well as processes. However the block ends, closing the
    descriptor frees the lock.
    """

    def __init__(self, path: Path, *, shared: bool, timeout: float) -> None:
        self._path = path
        self._shared = shared
        self._timeout = timeout

    def __enter__(self) -> None:
        self._file = disk.OpenFile(disk.open_file(self._path, write=not self._shared))
        byte = FIRST_BYTE + CLEANER
        self._release = disk.unlock_call(self._file.fd, byte)
        Lock("store's cleaner", disk.lock_call(self._file.fd, byte, exclusive=not self._shared)).take(self._timeout)

    def __exit__(self, *_: object) -> None:
        self._release()  # a child that was forked meanwhile has the descriptor as well, so closing it is not enough
        del self._file


class Locks:
    """The locks of one store, on one descriptor."""

    def __init__(self, fd: int) -> None:
        self._fd = fd
        self.open = OpenLock(fd)
        self.recover = self._lock(RECOVER)

    def attach(self, page: SharedPage) -> None:
        """Create the locks whose holders are noted in the shared page."""
        self.flush = self._lock(FLUSH, page)
        self.spare = self._lock(SPARE, page)
        self.write = self._lock(WRITE, page)
        self.server = self._lock(SERVER, page)
        for lock in (self.flush, self.spare, self.write):
            lifecycle.register_lock(lock.threads)

    def _lock(self, number: int, page: SharedPage | None = None) -> Lock:
        name = f"store's {NAMES[number]}"
        byte = FIRST_BYTE + number
        take, release = disk.lock_call(self._fd, byte), disk.unlock_call(self._fd, byte)
        if page is None:
            return Lock(name, take, release)
        return Lock(name, take, release, page.holder_setter(number), functools.partial(page.holder, number))

    def is_cleaning(self) -> bool:
        """Whether any process holds CLEANER; takes nothing."""
        return disk.is_locked(self._fd, FIRST_BYTE + CLEANER)

    def close(self) -> None:
        """Refuse these locks from now on. The caller holds all `threads`."""
        for lock in (self.flush, self.spare, self.write):
            lock.is_closed = True

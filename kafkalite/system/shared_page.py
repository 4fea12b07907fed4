"""The shared page `run/page`: a few KiB that all processes with the store open map and see at once. Volatile.

Little-endian, written without locks, each field by one store of at most eight bytes:

      at  size  field
      64    28  the pid that last took each lock (4 each, by the lock's number)
      96     8  inode of the index's lock file, which must be the same for all processes
     128     8  number of successful flushes, as the index counts them
     136     8  time that they took together, in microseconds
     144     8  flush due: when the current flush should have ended, ns since boot. Until then, waiting processes need
                neither try the lock nor read the page. 0 means that the last flush succeeded; the time stays when it
                failed or was abandoned
     152    32  flushed: everything before this position is on the disk and visible, even if the index does not say so
                yet (8), and its check value (8); then both once more. The two are written in turn, so a kill leaves one
                of them whole
    1024   256  armed: byte n is 1 while a reader sleeps until a log whose id is n mod 256 grows
    4096  8192  group epochs: 8 bytes each, by a hash of the group's name: raised with every change of such a group,
                at least to the number of LMDB's transaction

A process that opens the store alone makes the page and empties `run/`. If all processes were killed but the machine
kept running, it copies the old page, because the last flush may have failed without a report. It also keeps the member
files, because their confirmed positions are still to be committed. After a power cut it uses neither.
"""

import contextlib
import functools
import operator
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.errors import StoreFailedError
from kafkalite.formats.records.checksum import hash64
from kafkalite.system import disk

LOCKS: Final = 7
GROUPS: Final = 1024
_EPOCHS: Final = 4096
SIZE: Final = _EPOCHS + 8 * GROUPS
EMPTY: Final = bytes(SIZE)
FILE_NAME: Final = "page"
_HOLDERS: Final = 64
_LOCK_FILE: Final = 96
_FLUSH: Final = 128
_CHECK: Final = 0x9E37_79B9_7F4A_7C15
_COUNT, _TOOK, _DUE, _ENDS = range(4)
LONG_AGO: Final = 1
"""The due time of an abandoned flush."""
_ARMED: Final = 1024
ARMED_MASK: Final = 0xFF


class Flushed(NamedTuple):
    """Result of the flushes: everything before `end` is on the disk; their number, and the time that they took."""

    end: int
    count: int  # type: ignore[assignment]  # it is no tuple to count in
    took_us: int


class SharedPage:
    """The map, or private memory of the same size where no map is possible.

    A process that opens the store alone gives the `contents`. A process that joins others uses the page as it is.
    """

    def __init__(self, directory: Path | None, contents: bytes | None = None) -> None:
        self._map: disk.Map | bytearray = bytearray(SIZE)
        if directory is not None:
            fd = disk.open_file(directory / FILE_NAME, write=True, create=disk.Access.of(directory))
            try:
                if contents is not None or disk.file_size(fd) < SIZE:
                    disk.write(fd, [contents or EMPTY], 0, SIZE)
                self._map = disk.map_shared(fd, SIZE)
            finally:
                disk.close(fd)
        self.armed = memoryview(self._map)[_ARMED : _ARMED + ARMED_MASK + 1]
        """By log id modulo 256: 1 while a reader sleeps, perhaps on that log."""
        self._holders = memoryview(self._map)[_HOLDERS : _HOLDERS + 4 * LOCKS].cast("I")
        self.lock_file = self._words(_LOCK_FILE, 1)
        self._flush = self._words(_FLUSH, 7)
        self.flush_count = self._flush[_COUNT : _COUNT + 1]
        """One number that changes with every flush, cheap to read."""
        self.epochs = self._words(_EPOCHS, GROUPS)

    def _words(self, start: int, count: int) -> memoryview:
        """`count` numbers of 8 bytes, each read and written at once."""
        return memoryview(self._map)[start : start + 8 * count].cast("Q")

    def holder_setter(self, lock: int) -> Callable[[], None]:
        """A function that notes this process as the last one to take the lock: created once, called often."""
        return functools.partial(operator.setitem, self._holders, lock, disk.process_id())

    def holder(self, lock: int) -> int:
        """Pid of the process that took the lock last; 0 if none has."""
        return self._holders[lock]

    def set_flush_due(self, due_ns: int) -> None:
        """Note when the flush that begins now should have ended."""
        with contextlib.suppress(ValueError):  # closed meanwhile
            self._flush[_DUE] = due_ns

    def set_flushed(self, end: int, took_us: int) -> None:
        """Note that a flush of everything before `end` succeeded. The caller holds FLUSH."""
        flush = self._flush
        with contextlib.suppress(ValueError):
            self._set_end(flush[_COUNT], end)
            flush[_TOOK] += took_us
            flush[_COUNT] += 1
            flush[_DUE] = 0

    def _set_end(self, turn: int, end: int) -> None:
        at = _ENDS + (turn & 1) * 2
        self._flush[at] = end
        self._flush[at + 1] = end ^ _CHECK

    def begin_flushed(self, flushed: Flushed) -> None:
        """Copy the flushed position from the index if the page has an older one. The caller has opened the store
        alone.
        """
        if self.flushed().end < flushed.end:
            self._flush[_COUNT], self._flush[_TOOK] = flushed.count, flushed.took_us
            self._set_end(flushed.count - 1, flushed.end)

    def flushed(self) -> Flushed:
        """The flushed position and counters in this page; all 0 once it is closed."""
        try:
            count = self._flush[_COUNT]  # read before the end: a newer end does no harm
            return Flushed(self.flush_state()[0], count, self._flush[_TOOK])
        except ValueError:
            return Flushed(0, 0, 0)

    def flush_state(self) -> tuple[int, int]:
        """The position before which everything is on the disk and visible, and the due time of the current flush."""
        try:
            _, _, due_ns, one, check, other, other_check = self._flush.tolist()
        except ValueError:
            return 0, 0
        return max(one if one ^ check == _CHECK else 0, other if other ^ other_check == _CHECK else 0), due_ns

    def arm(self, log_id: int) -> None:
        """Note that a reader is about to sleep until this log grows."""
        with contextlib.suppress(ValueError):
            self.armed[log_id & ARMED_MASK] = 1

    def disarm(self, log_id: int) -> bool:
        """Clear a log's byte; return whether readers sleep, perhaps on this log. The caller wakes them.

        A byte that is 0 is not written. A reader might set it between the look and the write, and would then not be
        woken.
        """
        try:
            if not self.armed[log_id & ARMED_MASK]:
                return False
            self.armed[log_id & ARMED_MASK] = 0
        except ValueError:
            return False
        return True

    def close(self) -> None:
        """Close the map."""
        for view in (self._holders, self.armed, self.lock_file, self.flush_count, self._flush, self.epochs):
            view.release()
        if isinstance(self._map, disk.Map):
            self._map.close()


def epoch_place(group_id: str) -> int:
    """The place of a group's epoch in the page."""
    return hash64(group_id.encode()) % GROUPS


def left_behind(directory: Path) -> bytes:
    """The page that killed processes left behind; empty when there is no whole one."""
    try:
        fd = disk.open_file(directory / FILE_NAME, write=False)
    except (OSError, StoreFailedError):
        return b""
    try:
        found = disk.read(fd, SIZE + 1, 0)
    finally:
        disk.close(fd)
    return found if len(found) == SIZE else b""

"""The shared page `run/page`: a few KiB of volatile memory, mapped by every process that has the store open.

Little-endian, written without locks, each field by one store of at most eight bytes:

      at  size  field
      64    28  the pid that last took each lock (4 each, by the lock's number)
      96     8  inode of the index's lock file, which must be the same for all processes
     128     8  number of successful flushes, as the index counts them
     136     8  time that they took together, in microseconds
     144     8  flush due: when the current flush should have ended, by `awake_ns`. Until then, waiting processes need
                neither try the lock nor read the page. 0 means that the last flush succeeded; the time stays when it
                failed or was abandoned
     152    32  flushed: everything before this position is on the disk and visible, even if the index does not say so
                yet (8), and its check value (8); then both once more. The two are written in turn, so a kill leaves one
                of them intact
     192     8  schedule changes: incremented, under WRITE, when a record is scheduled before all others of its topic
     200     8  segment changes: incremented, under SPARE, when a segment is removed or its range is reused
     208    16  claims: bytes that the next segment, and the next checkpoint, are about to take (8 each)
     224     8  full: the lowest `Priority` whose operations are appended; 0 unless the reserve is in use
     232     8  retirements: incremented when the processes that have a replica open must stop reading it
    4096  8192  group epochs: 8 bytes each, by a hash of the group's name: raised with every change of such a group,
                at least to the number of LMDB's transaction
   12288 16384  armed: byte n is 1 while a reader sleeps until a log whose id is n mod 16384 grows. Groups use the bytes
                from the last one down, by the slots of their epochs

A process that is the first to open the store creates the page and empties `run/`. If all processes were killed but the
machine kept running, it copies the old page, because the last flush may have failed without a report. It also keeps the
member files, because their confirmed positions are still to be committed. After a power failure it uses neither.
"""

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
_ARMED: Final = _EPOCHS + 8 * GROUPS
ARMED_MASK: Final = 0x3FFF
SIZE: Final = _ARMED + ARMED_MASK + 1
EMPTY: Final = bytes(SIZE)
FILE_NAME: Final = "page"
_HOLDERS: Final = 64
_LOCK_FILE: Final = 96
_FLUSH: Final = 128
_CHECK: Final = 0x9E37_79B9_7F4A_7C15
_COUNT, _TOOK, _DUE, _ENDS = range(4)
LONG_AGO: Final = 1
"""The due time of an abandoned flush."""
_SCHEDULE: Final = 192
_SPACE: Final = 200


class Flushed(NamedTuple):
    """The state of flushing: everything before `end` is on disk, after `count` flushes that took `took_us` in total."""

    end: int
    count: int  # type: ignore[assignment]  # it is no tuple to count in
    took_us: int


class SharedPage:
    """The map, or private memory of the same size where no map is possible.

    The first process to open the store passes the `contents`. A process that joins others uses the page as it is.
    """

    def __init__(self, directory: Path | None, contents: bytes | None = None) -> None:
        self._map: disk.Map | bytearray = bytearray(SIZE)
        if directory is not None:
            with disk.opened(directory / FILE_NAME, write=True, create=disk.access_of(directory)) as fd:
                if contents is not None or disk.file_size(fd) < SIZE:
                    disk.write(fd, [contents or EMPTY], 0, SIZE)
                self._map = disk.map_shared(fd, SIZE)
        self.armed = memoryview(self._map)[_ARMED : _ARMED + ARMED_MASK + 1]
        """By log id modulo its size: 1 while a reader sleeps, perhaps on that log."""
        self._holders = memoryview(self._map)[_HOLDERS : _HOLDERS + 4 * LOCKS].cast("I")
        self.lock_file = self._words(_LOCK_FILE, 1)
        self.flush_words = self._words(_FLUSH, 7)
        self.flush_count = self.flush_words[_COUNT : _COUNT + 1]
        """A counter that changes with every flush, and is cheap to read."""
        self.schedule_changes = self._words(_SCHEDULE, 1)
        self.segment_changes = self._words(_SPACE, 1)
        self.claims = self._words(_SPACE + 8, 2)
        self.is_full = self._words(_SPACE + 24, 1)
        self.retirements = self._words(_SPACE + 32, 1)
        self.epochs = self._words(_EPOCHS, GROUPS)

    def _words(self, start: int, count: int) -> memoryview:
        """Return a view of `count` 8-byte numbers, each of which is read and written atomically."""
        return memoryview(self._map)[start : start + 8 * count].cast("Q")

    def holder_setter(self, lock: int) -> Callable[[], None]:
        """Return a reusable function that records this process as the last holder of the lock."""
        return functools.partial(operator.setitem, self._holders, lock, disk.process_id())

    def holder(self, lock: int) -> int:
        """Return the pid of the last holder of the lock, or 0."""
        return self._holders[lock]

    def set_flush_due(self, due_ns: int) -> None:
        """Record when the flush that is starting is expected to finish."""
        try:
            self.flush_words[_DUE] = due_ns
        except ValueError:  # already closed; `contextlib.suppress` would add three calls to every flush
            return

    def set_flushed(self, end: int, took_us: int) -> None:
        """Record that everything before `end` was flushed. The caller holds FLUSH."""
        flush = self.flush_words
        try:
            self._set_end(flush[_COUNT], end)
            flush[_TOOK] += took_us
            flush[_COUNT] += 1
            flush[_DUE] = 0
        except ValueError:
            return

    def _set_end(self, turn: int, end: int) -> None:
        at = _ENDS + (turn & 1) * 2
        self.flush_words[at] = end
        self.flush_words[at + 1] = end ^ _CHECK

    def begin_flushed(self, flushed: Flushed) -> None:
        """Copy the flushed position from the index if the page's is older. The caller has sole access to the store."""
        if self.flushed().end < flushed.end:
            self.flush_words[_COUNT], self.flush_words[_TOOK] = flushed.count, flushed.took_us
            self._set_end(flushed.count - 1, flushed.end)

    def flushed(self) -> Flushed:
        """Return the flushed position and the counters, or zeros if the page is closed."""
        try:
            count = self.flush_words[_COUNT]  # read before the end: a newer end does no harm
            return Flushed(self.flush_state()[0], count, self.flush_words[_TOOK])
        except ValueError:
            return Flushed(0, 0, 0)

    def flush_state(self) -> tuple[int, int]:
        """Return the position before which everything is durable and visible, and the current flush's due time."""
        try:
            _, _, due_ns, one, check, other, other_check = self.flush_words.tolist()
        except ValueError:
            return 0, 0
        return max(one if one ^ check == _CHECK else 0, other if other ^ other_check == _CHECK else 0), due_ns

    def arm(self, log_id: int, count: int = 1) -> None:
        """Record that a reader is about to sleep until one of `count` consecutive logs grows. They must not wrap."""
        start = log_id & ARMED_MASK
        try:
            self.armed[start : start + count] = b"\1" * count
        except ValueError:
            return

    def disarm(self, log_id: int) -> bool:
        """Clear a log's byte, and return whether readers may be sleeping on this log. The caller wakes them.

        A byte that is 0 is not written: a reader might set it between the read and the write, and would miss its
        wake-up.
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
        words = self.lock_file, self.flush_count, self.flush_words, self.schedule_changes, self.retirements, self.epochs
        for view in (self._holders, self.armed, self.segment_changes, self.claims, self.is_full, *words):
            view.release()
        if isinstance(self._map, disk.Map):
            self._map.close()


def epoch_slot(group_id: str) -> int:
    """Return the slot of a group's epoch in the page."""
    return hash64(group_id.encode()) % GROUPS


def read_leftover_page(directory: Path) -> bytes:
    """Return the page left by killed processes, or empty bytes if there is no complete one."""
    try:
        file = disk.OpenFile(disk.open_file(directory / FILE_NAME, write=False))
    except (OSError, StoreFailedError):
        return b""
    found = disk.read(file.fd, SIZE + 1, 0)
    return found if len(found) == SIZE else b""

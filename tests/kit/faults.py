"""Faults of one machine's disk, injected in this process at a chosen fault point.

A *fault point* is a named place where `disk` calls a hook, usually just before a system call. An `Injector` counts the
fault points that its `Kind` of fault applies to, and *strikes* the n-th: it injects the fault there. So a test covers
all of them by counting up until nothing is struck:

    for number in itertools.count(1):
        with Injector(failing(errno.ENOSPC, lasting=False), number) as fault:
            operate()
        if fault.struck is None:
            break

    crash        the process dies: `Crash` is raised there, and at every later fault point
    torn         the process dies in the middle of a write, whose first half is on the disk
    failing      the system call fails, either once or until the block ends
    short        a write stores half of its bytes; the write of the rest then succeeds, or fails with `short_then`

LMDB commits the index, so an error at that fault point has one of LMDB's types, and the transaction is lost. A failed
flush behaves as in the kernel: unflushed bytes can still be read, but count as dropped until they are written again.
`Dirt` tracks those bytes.
"""

import errno
import os
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import TracebackType
from typing import Final, Self

import lmdb

from kafkalite.system import disk

Buffers = Sequence[bytes | memoryview]

WRITES: Final = frozenset({"write", "write on", "zeros"})
INDEX_COMMIT: Final = "index commit"
CANNOT_FAIL: Final = frozenset({"flushed", "published"})
"""Fault points at which a process may die, but at which there is no call that could fail."""
OPENS: Final = frozenset({"open", "create", "flush directory"})
"""Fault points that need a new file descriptor."""


class Crash(BaseException):
    """Raised where a process would be killed: nothing is meant to catch it."""


@dataclass(frozen=True)
class Kind:
    """A kind of fault: its name, the fault points that it applies to, and what happens there."""

    name: str
    meets: Callable[[str], bool]
    """Returns whether the fault applies to the fault point with this name."""
    code: int = 0
    """The error number. It is 0 for a crash, and for a short write whose rest succeeds."""
    is_crash: bool = False
    is_lasting: bool = False
    """Whether the fault repeats at every later fault point that it applies to."""
    is_short: bool = False
    """Whether a write stores half of its bytes before the crash or the error, if any."""
    fails_reads: bool = False
    """Whether the fault also applies to fault points that change nothing."""


def crash() -> Kind:
    """The process dies at a fault point."""
    return Kind("crash", _is_any_point, is_crash=True)


def torn() -> Kind:
    """The process dies in the middle of a write."""
    return Kind("torn write, crash", _is_write, is_crash=True, is_short=True)


def failing(code: int, *, lasting: bool, fails_reads: bool = False) -> Kind:
    """A system call that changes the disk fails. With `fails_reads`, so does one that only reads."""
    name = _name(errno.errorcode[code], lasting)
    return Kind(name, _can_fail, code, is_lasting=lasting, fails_reads=fails_reads)


def no_descriptor(*, lasting: bool) -> Kind:
    """The process has reached its limit of open files."""
    return Kind(_name("EMFILE", lasting), _needs_descriptor, errno.EMFILE, is_lasting=lasting, fails_reads=True)


def short(*, lasting: bool) -> Kind:
    """A write stores half of its bytes, and the write of the rest succeeds."""
    return Kind(_name("short write", lasting), _is_write, is_lasting=lasting, is_short=True)


def short_then(code: int, *, lasting: bool) -> Kind:
    """A write stores half of its bytes, and the write of the rest fails, as on a disk that fills up."""
    name = _name(f"short write, {errno.errorcode[code]}", lasting)
    return Kind(name, _is_write, code, is_lasting=lasting, is_short=True)


def failing_flush(code: int, *, lasting: bool) -> Kind:
    """Only flushes fail."""
    name = _name(f"flush {errno.errorcode[code]}", lasting)
    return Kind(name, _is_flush, code, is_lasting=lasting)


def _name(name: str, lasting: bool) -> str:
    return f"{name}, forever" if lasting else f"{name}, once"


def _is_any_point(_point: str) -> bool:
    return True


def _is_write(point: str) -> bool:
    return point in WRITES


def _is_flush(point: str) -> bool:
    return point == "flush"


def _can_fail(point: str) -> bool:
    return point not in CANNOT_FAIL


def _needs_descriptor(point: str) -> bool:
    first_word, _, _ = point.partition(" ")
    return point in OPENS or first_word in OPENS


@dataclass
class _File:
    """The (start, end) ranges of a file that are not flushed yet, and those that a failed flush has dropped."""

    dirty: list[tuple[int, int]] = field(default_factory=list)
    dropped: list[tuple[int, int]] = field(default_factory=list)


class Dirt:
    """Which bytes of which file (by device and inode) are not on the disk: not flushed yet, or dropped by a flush."""

    def __init__(self) -> None:
        self._files: dict[tuple[int, int], _File] = {}

    def written(self, fd: int, start: int, size: int) -> None:
        """Record a write. The next flush covers its bytes, even if an earlier one has dropped them."""
        file = self._file_of(fd)
        file.dirty.append((start, start + size))
        file.dropped = without(file.dropped, start, start + size)

    def flushed(self, fd: int) -> None:
        """Record a successful flush."""
        self._file_of(fd).dirty.clear()

    def failed(self, fd: int) -> None:
        """Record a failed flush. Its bytes are dropped, so the next flush does not write them either."""
        file = self._file_of(fd)
        file.dropped += file.dirty
        file.dirty.clear()

    def unsafe(self, identity: tuple[int, int], start: int, end: int) -> list[tuple[int, int]]:
        """Return the ranges within [start, end) of a file that were written, but have not reached the disk."""
        file = self._files.get(identity, _File())
        overlapping = [(low, high) for low, high in file.dirty + file.dropped if low < end and high > start]
        return [(max(low, start), min(high, end)) for low, high in overlapping]

    def _file_of(self, fd: int) -> _File:
        return self._files.setdefault(disk.identity(fd), _File())


def without(ranges: Sequence[tuple[int, int]], start: int, end: int) -> list[tuple[int, int]]:
    """Return the parts of the ranges that are outside [start, end)."""
    remainder: list[tuple[int, int]] = []
    for low, high in ranges:
        if low < min(high, start):
            remainder.append((low, min(high, start)))
        if max(low, end) < high:
            remainder.append((max(low, end), high))
    return remainder


class Injector:
    """A context that injects a fault at the `number`-th fault point that `kind` applies to, counted from 1.

    If `number` is 0, it injects nothing. The fault points of all threads count. Nothing else may use the hooks of
    `disk` meanwhile.
    """

    def __init__(self, kind: Kind, number: int, dirt: Dirt | None = None) -> None:
        self.kind = kind
        self.struck: str | None = None
        """The name of the first fault point at which the fault was injected."""
        self.fault_points: list[str] = []
        """The names of all fault points that were reached, up to a crash."""
        self._target_number = number
        self._dirt = dirt or Dirt()
        self._applicable_count = 0
        self._is_dead = False

        # A short write has three phases: its fault point, the write itself, and the fault point of the rest.
        self._shortens_next_write = False
        self._last_write_was_short = False
        self._refuses_rest = False

    def __enter__(self) -> Self:
        assert disk.on_fault_point is None
        assert disk.on_read_fault_point is None
        disk.on_fault_point = self._on_fault_point
        disk.on_read_fault_point = self._on_read_fault_point

        self._real_pwritev = disk._pwritev
        self._real_flush = disk.flush
        disk._pwritev = self._pwritev
        disk.flush = self._flush
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        disk.on_fault_point = None
        disk.on_read_fault_point = None
        disk._pwritev = self._real_pwritev
        disk.flush = self._real_flush

    def _on_fault_point(self, name: str) -> None:
        self._strike_if_due(name, is_read=False)

    def _on_read_fault_point(self, name: str) -> None:
        self._strike_if_due(name, is_read=True)

    def _strike_if_due(self, name: str, *, is_read: bool) -> None:
        if self._is_dead:
            # A killed process would not run the cleanup that the first `Crash` has started.
            raise Crash(name)
        self.fault_points.append(name)
        if self._refuses_rest:
            self._refuses_rest = False
            raise self._error(name)

        if is_read and not self.kind.fails_reads:
            return
        if not self.kind.meets(name):
            return

        self._applicable_count += 1
        is_target = self._applicable_count == self._target_number
        is_repetition = self.kind.is_lasting and self._applicable_count > self._target_number
        if self._target_number and (is_target or is_repetition):
            if not self.struck:
                self.struck = name
            self._strike(name)

    def _strike(self, name: str) -> None:
        kind = self.kind
        if kind.is_short:
            # The rest of a short write is not shortened again, or a large write would be halved down to its last byte.
            self._shortens_next_write = not self._last_write_was_short
        elif kind.is_crash:
            self._is_dead = True
            raise Crash(name)
        else:
            raise self._error(name)

    def _error(self, name: str) -> Exception:
        text = os.strerror(self.kind.code)
        if name == INDEX_COMMIT:
            error_type = lmdb.DiskError if self.kind.code == errno.ENOSPC else lmdb.Error
            return error_type(f"mdb_txn_commit: {text}")
        return OSError(self.kind.code, text)

    def _pwritev(self, fd: int, buffers: Buffers, position: int) -> int:
        is_short = self._shortens_next_write
        self._shortens_next_write = False
        self._last_write_was_short = is_short
        if is_short:
            data = b"".join(buffers)
            buffers = [data[: max(1, len(data) // 2)]]

        written = self._real_pwritev(fd, buffers, position)
        self._dirt.written(fd, position, written)

        if is_short and self.kind.is_crash:
            self._is_dead = True
            raise Crash("write")
        self._refuses_rest = is_short and self.kind.code != 0
        return written

    def _flush(self, fd: int) -> None:
        try:
            self._real_flush(fd)
        except OSError:
            self._dirt.failed(fd)
            raise
        self._dirt.flushed(fd)

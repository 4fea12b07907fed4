"""Segments: where the journal's bytes are. Only this module knows their file and their position in it.

The journal is cut into segments, numbered from 1 and never renumbered. A segment starts with a header (big-endian):

    at  size  field
     0     8  magic              b"klsegmnt"
     8     2  format version
    10     2  zero
    12    16  store id
    28     4  number
    32     4  size               bytes of the segment, this header included; a multiple of 4096
    36     4  era                of the store when the segment was started
    40     8  created            ms since 1970 UTC
    48    16  predecessor        position at which the segment before ends, and the chain there; zeros for the first
    64     8  checksum           XXH3 of bytes 0 to 64; seeds the chain of the segment's first frame
    72    24  link               zeros, or where the last segment before it that was not removed ends (`Header.link`)

and frames follow at 96. The next segment is prepared ahead, filled with zeros, so a roll only writes. A removed segment
leaves nothing behind: its successor's link leads past it.

In a directory a segment is the file NUMBER.segment (20 digits). In a single file, segments are ranges in any order. A
range without a segment has a *placeholder*: a header with the magic b"klvacant", and number 0 if the range is free, or
the number of the segment that is prepared there. So a walk leads from header to header, and never reads a value that
could imitate one. If damage makes it search, it finds no old value either: a range is durably zeroed before it is free.

Other processes may still know the range of a removed segment, or have its file open. So `Segments.changes`, in shared
memory, is incremented before a segment is removed, and before anything is stored in a reused range.

An open store is accessed through descriptors, because a user may move it and create another store at its old path.
`Root` keeps the directory or the single file open, and `Engine.current_location` finds its current path. A deleted
store raises `StoreGoneError` at the next commit (`Journal.check_linked`). After a flush of a single file, `Root` reads
only the descriptor's name, and checks the file if that has changed: `fstat` would slow the next flush.

A single-file store opens its file twice, for the locks and for the data. A Python map duplicates its descriptor, and an
OFD lock lasts while any duplicate is open, so a map in a forked child would keep a killed parent's locks.
"""

import contextlib
import errno
import re
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple, Protocol

from kafkalite.common.addresses import BYTE_MASK as BYTE_MASK  # noqa: PLC0414  (re-exported)
from kafkalite.common.addresses import NUMBER_SHIFT as NUMBER_SHIFT  # noqa: PLC0414  (re-exported)
from kafkalite.config import KIB
from kafkalite.errors import (
    ClosedError,
    CorruptRecordError,
    KafkaliteError,
    StoreBusyError,
    StoreFullError,
    StoreGoneError,
)
from kafkalite.formats.records.checksum import hash64
from kafkalite.noop import do_nothing
from kafkalite.storage.journal import frame, superblock
from kafkalite.system import disk
from kafkalite.system.access import FileAccess
from kafkalite.system.permissions import of_directory_store

MAGIC: Final = b"klsegmnt"
VACANT: Final = b"klvacant"
_LAYOUT: Final = Struct(">8sH2x16sIIIqQQ")
_CHECKSUM: Final = Struct(">Q")
_END: Final = Struct(">QQ")
LINK_AT: Final = 72
HEADER_SIZE: Final = 96
UNIT: Final = 4096
FIRST_SIZE: Final = 512 * KIB
FILE_NAME: Final = re.compile(r"\d{20}\.segment")
assert _LAYOUT.size + _CHECKSUM.size == LINK_AT


class JournalEnd(NamedTuple):
    """Where a journal, or a segment of it, ends: a position, and the chain of the frame before."""

    position: int
    chain: int


class Header(NamedTuple):
    """A segment's header; `predecessor` is a position, 0 for the first segment."""

    store_id: bytes
    number: int
    size: int
    era: int
    created_ms: int
    predecessor: int
    predecessor_chain: int
    link: JournalEnd | None = None
    """If the predecessor was removed: the end of the last earlier segment that was not, or zeros if there is none."""

    def encode(self, magic: bytes = MAGIC) -> bytes:
        """Return the part that never changes: all but the link."""
        fields = _LAYOUT.pack(magic, superblock.FORMAT_VERSION, *self[:-1])
        return fields + _CHECKSUM.pack(hash64(fields))

    def encode_link(self) -> bytes:
        """Return the bytes from `LINK_AT` on."""
        if self.link is None:
            return bytes(HEADER_SIZE - LINK_AT)
        end = _END.pack(*self.link)
        return end + _CHECKSUM.pack(hash64(end, self.checksum))

    @property
    def checksum(self) -> int:
        """The seed of the first frame's chain."""
        return hash64(_LAYOUT.pack(MAGIC, superblock.FORMAT_VERSION, *self[:-1]))

    @property
    def start(self) -> int:
        """Position of the first frame."""
        return position_of(self.number, HEADER_SIZE)

    @property
    def previous(self) -> JournalEnd:
        """Where the journal before this segment ends now; zeros if it begins here."""
        return self.link or JournalEnd(self.predecessor, self.predecessor_chain)

    def skips(self, number: int) -> bool:
        """Return whether the link leads past a segment number."""
        return self.link is not None and number_of(self.link.position) < number < self.number


def decode_header(data: bytes, store_id: bytes | None = None, magic: bytes = MAGIC) -> Header | None:
    """Return the header at the start of `data`; None if it fails its check, or is not of the store with this id."""
    if len(data) < HEADER_SIZE or not data.startswith(magic):
        return None
    fields = data[: _LAYOUT.size]
    if _CHECKSUM.unpack_from(data, _LAYOUT.size)[0] != hash64(fields):
        return None
    _, _, *rest = _LAYOUT.unpack(fields)
    header = Header(*rest)
    if store_id not in (None, header.store_id) or not header.size or header.size % UNIT:
        return None
    linked = header._replace(link=JournalEnd(*_END.unpack_from(data, LINK_AT)))
    is_linked = linked.previous.position < header.predecessor and linked.encode_link() == data[LINK_AT:HEADER_SIZE]
    return linked if is_linked else header


def position_of(number: int, byte: int) -> int:
    """Return the position of a byte in a segment."""
    return number << NUMBER_SHIFT | byte


def number_of(position: int) -> int:
    return position >> NUMBER_SHIFT


def byte_of(position: int) -> int:
    return position & BYTE_MASK


def next_size(current: int, needed: int, max_size: int) -> int:
    """Return the size of the segment after one of `current` bytes: twice as large, up to the maximum, or as large as
    needed.
    """
    size = max(FIRST_SIZE, min(2 * current, max_size), HEADER_SIZE + needed)
    return -(-size // UNIT) * UNIT


def min_size_for(needed: int) -> int:
    """Return the size of the smallest segment with room for `needed` bytes."""
    return next_size(0, needed, 0)


class Extent(NamedTuple):
    """Where a segment lies: bytes [start, start + size) of a file."""

    number: int
    start: int
    size: int
    header: Header | None


OpenSegment = tuple[int, int, disk.OpenFile]
"""An open segment: a descriptor, the byte at which the segment starts in that file, and the file.

Hold the file while you use the descriptor: it closes the descriptor when its last reference goes. This is a plain
tuple, because every append unpacks one.
"""


class Segments(Protocol):
    """Where segments lie, in either layout. They are reached from `root`, so a store may be moved while it is open."""

    root: "Root"
    is_single_file: bool
    """Whether flushing one segment flushes all."""
    changes: memoryview
    """A counter: when it changes, open segments must be opened again. It changes under SPARE."""

    def extents(self) -> list[Extent]:
        """Return all segments of the store, by number. `header` is None without a valid header of this store."""

    def open(self, number: int, *, write: bool) -> OpenSegment:
        """Open a segment; raises `StoreGoneError`, and `FileNotFoundError` when only the segment is missing."""

    def prepare(self, number: int, size: int, *, zeros: bool) -> None:
        """Durably make room for a segment of `size` bytes that reads as zeros, instead of an unfinished one.

        If that fails, the space is freed again.
        """

    def remove(self, numbers: Collection[int]) -> set[int]:
        """Free the space of segments, which other processes may have open. Return those that a map pins at present."""

    def used_bytes(self) -> int:
        """Return the disk space of the superblock and all segments."""

    def fit(self, min_size: int, max_size: int, room: int) -> int:
        """Return the best size within the limits for a segment that adds at most `room` bytes; 0 if none fits."""


class Root:
    """The open directory or single file through which an open store is reached.

    A path is not reliable: while a store is open, its path may come to refer to another store. The descriptor always
    refers to the store that was opened, wherever it was moved.
    """

    def __init__(self, path: Path, fd: int, is_there: Callable[[int], bool]) -> None:
        self.path = path
        self._file: disk.OpenFile | None = disk.OpenFile(fd)
        self._is_there = is_there
        self._known_path = disk.known_path(fd)
        self.explain: Callable[[], object] = do_nothing
        """Raises a more specific error if it knows why the store is closed or gone."""

    def file(self) -> disk.OpenFile:
        """Return the open directory or file. The caller holds it while it uses the descriptor. Raises `ClosedError`."""
        file = self._file
        if file is None:
            self.explain()
            raise ClosedError(f"the store {self.path} has been closed: open it again")
        return file

    def verified(self) -> disk.OpenFile:
        """Like `file`, but first check that the store still exists; raise `StoreGoneError` otherwise."""
        file = self.file()
        if not self._is_there(file.fd):
            self.explain()
            raise StoreGoneError(
                f"the store {self.path} was deleted, or its files were moved away one by one, while it was open: "
                "close it, and restore a backup if you need its records"
            )
        return file

    def check_exists(self) -> None:
        """Check that the store exists, but only if its name has changed: cheap enough for every flush."""
        file = self.file()
        known_path = disk.known_path(file.fd)
        if known_path != self._known_path or not known_path:
            self.verified()
            self._known_path = known_path

    def current_path(self) -> Path:
        """Return the store's current path; raises `StoreGoneError`."""
        file = self.verified()
        for path in (self.path, Path(disk.known_path(file.fd))):
            if disk.is_at(file.fd, path):
                return path
        raise StoreGoneError(
            f"the store {self.path} was moved while it was open, and its new path is not known: close it, and open it "
            "at its new path"
        )

    def close(self) -> None:
        """Drop the descriptor. It is closed when no thread uses it anymore."""
        self._file = None


class DirectorySegments:
    """A file for each segment, next to the store's file."""

    is_single_file = False

    def __init__(self, file: Path, store_id: bytes | None) -> None:
        self._directory = file.parent
        self._superblock = file.name
        self._store_id = store_id
        self.changes = memoryview(bytearray(8)).cast("Q")
        fd = disk.open_directory(self._directory)
        identity = disk.entry_identity(fd, file.name)
        self.root = Root(self._directory, fd, lambda fd: disk.entry_identity(fd, file.name) == identity)

    def extents(self) -> list[Extent]:
        root = self.root.verified()
        found = []
        for name in sorted(filter(FILE_NAME.fullmatch, disk.names_in(root.fd))):
            with contextlib.suppress(FileNotFoundError):  # removed meanwhile
                found.append(self._extent(root.fd, name))
        return found

    def _extent(self, root: int, name: str) -> Extent:
        path = self._directory / name
        with disk.opened(path, write=False, directory=root) as fd:
            header = decode_header(disk.read(fd, HEADER_SIZE, 0), self._store_id)
            number, size = int(path.stem), disk.file_size(fd)
        if header and (header.number != number or size < header.size):
            raise CorruptRecordError(
                f"{path} says it is segment {header.number} of {header.size} bytes; the file has {size} bytes"
            )
        return Extent(number, 0, size, header)

    def open(self, number: int, *, write: bool, create: bool = False) -> OpenSegment:
        """Open a segment's file if it is this store's.

        A user may delete the store's files and create a new store in the same directory. The superblock is the first
        file of that store. So a segment that was opened before the superblock changed belongs to this store.
        """
        root = self.root.verified()
        try:
            access = create and self._access(root.fd)
            file = disk.OpenFile(disk.open_file(self.path(number), write=write, create=access, directory=root.fd))
        finally:
            self.root.verified()
        return file.fd, 0, file

    def _access(self, root: int) -> FileAccess:
        directory = disk.access_of(root)
        try:
            return of_directory_store(directory, disk.access_of(self._superblock, root))
        except FileNotFoundError:
            return directory

    def prepare(self, number: int, size: int, *, zeros: bool) -> None:
        self.remove([number])
        try:
            fd, _, _held = self.open(number, write=True, create=True)
            with disk.translated(f"cannot prepare {self.path(number)} ({size} bytes)"):
                (disk.fill_with_zeros if zeros else disk.preallocate)(fd, 0, size)
                disk.flush(fd)
        except StoreFullError:
            self.remove([number])
            raise
        root = self.root.file()
        disk.flush_directory(self._directory, root.fd)

    def remove(self, numbers: Collection[int]) -> set[int]:
        """A hole is punched first, because another process's map or descriptor would keep the file's blocks."""
        root, pinned = self.root.verified(), set[int]()
        for number in numbers:
            try:
                fd, _, _held = self.open(number, write=True)
                self.changes[0] += 1
                if (size := disk.file_size(fd)) > UNIT and not disk.punch_hole(fd, UNIT, size) and disk.MAPS_PIN_SPACE:
                    _truncate_unmapped(fd)
                disk.unlink(self.path(number), root.fd)
            except BlockingIOError:
                pinned.add(number)
            except FileNotFoundError:
                continue
        return pinned

    def used_bytes(self) -> int:
        directory = self.root.current_path()
        names = filter(FILE_NAME.fullmatch, disk.names_in(self.root.file().fd))
        return superblock.SIZE + sum(disk.path_size(directory / name) for name in names)

    def fit(self, min_size: int, max_size: int, room: int) -> int:
        return min(max_size, room - room % UNIT) if room >= min_size else 0

    def path(self, number: int) -> Path:
        """Return a segment's path, unless the store was moved since it was opened."""
        return self._directory / file_name(number)


def _truncate_unmapped(fd: int) -> None:
    """Empty a file where the system refuses that under a map, as Windows does. Then raise `BlockingIOError`."""
    try:
        disk.truncate(fd, 0)
    except KafkaliteError as error:
        if getattr(error.__cause__, "errno", None) in (errno.EACCES, errno.EINVAL):  # the latter under Wine
            raise BlockingIOError(str(error)) from error
        raise


def file_name(number: int) -> str:
    """Return the name of a segment's file in a directory store."""
    return f"{number:020d}.segment"


FREE: Final = 0
"""The number of a free range of a single file."""
UNKNOWN: Final = -1
"""The number of a range without a valid header or placeholder."""


def walk(fd: int, store_id: bytes | None) -> Iterator[Extent]:
    """Yield all ranges of a single file, in its order. A segment may be longer than the file: then it is damaged."""
    end, at = disk.file_size(fd), superblock.SIZE
    gap = at
    while at < end:
        data = disk.read(fd, HEADER_SIZE, at)
        header = decode_header(data, store_id)
        found = header or decode_header(data, store_id, VACANT)
        if found is None:
            at = _after_frames(fd, at, end) if at == gap else at + UNIT
            continue
        if gap < at:
            yield Extent(UNKNOWN, gap, at - gap, None)
        yield Extent(found.number, at, header.size if header else min(found.size, end - at), header)
        at = gap = at + found.size
    if gap < end:
        yield Extent(UNKNOWN, gap, end - gap, None)


def _after_frames(fd: int, start: int, end: int) -> int:
    """Return where to search after a damaged header: past the frames that follow it, and so past their values."""
    at = start + HEADER_SIZE
    while len(head := disk.read(fd, frame.HEAD.size, at)) == frame.HEAD.size and head.startswith(frame.MAGIC):
        if at + (size := frame.padded_size(frame.HEAD.unpack(head)[5])) > end:
            break
        at += size
    return at + -at % UNIT


def _zero(fd: int, start: int, end: int) -> None:
    """Zero a range after its header, and free its space if possible. Raises as `disk.punch_hole`."""
    is_hole = end > start + UNIT and disk.punch_hole(fd, start + UNIT, end)
    disk.fill_with_zeros(fd, start + HEADER_SIZE, start + UNIT if is_hole else end)


class SingleFileSegments:
    """Ranges of one file after the superblock. None is ever cut off, because other processes may map it."""

    is_single_file = True

    def __init__(self, file: Path, store_id: bytes | None) -> None:
        self._path = file
        self._store_id = store_id
        self.changes = memoryview(bytearray(8)).cast("Q")
        self._known: tuple[int, dict[int, int]] = 0, {}
        """The value of `changes` before the last walk, and where that found the segments."""
        fd = disk.open_file(file, write=disk.may_write(file))
        self.root = Root(file, fd, lambda fd: disk.link_count(fd) > 0)

    def extents(self) -> list[Extent]:
        """A range with a damaged header has the number `UNKNOWN`."""
        return sorted(one for one in self._ranges() if one.number != FREE)

    def _ranges(self) -> list[Extent]:
        file, changes = self.root.file(), None
        while changes != self.changes[0]:
            changes, ranges = self.changes[0], list(walk(file.fd, self._store_id))
        end, starts = disk.file_size(file.fd), dict[int, int]()
        for number, start, size, header in ranges:
            if header and start + size > end:
                raise CorruptRecordError(
                    f"{self._path} ends at byte {end}, within segment {number} ({size} bytes from {start})"
                )
            if header and starts.setdefault(number, start) != start:
                raise CorruptRecordError(
                    f"{self._path} has segment {number} at bytes {starts[number]} and {start}: a block was written "
                    "where it does not belong"
                )
        self._known = changes, {one.number: one.start for one in ranges if one.number > FREE} | starts
        return ranges

    def open(self, number: int, *, write: bool) -> OpenSegment:  # noqa: ARG002  (all share one descriptor)
        file, (changes, starts) = self.root.file(), self._known
        if changes == self.changes[0] and number in starts:
            return file.fd, starts[number], file
        found = [one for one in self._ranges() if one.number == number]
        if not found:
            raise FileNotFoundError(f"{self._path} has no segment {number}")
        return file.fd, max(found, key=lambda one: one.header is not None).start, file

    def prepare(self, number: int, size: int, *, zeros: bool) -> None:
        """Take the beginning of the first free run that is long enough, or else extend the file.

        The steps are flushed in order, so that after a power failure every range but the last still has a header.
        """
        file = self.root.verified()
        ranges = self._ranges()
        if unfinished := {one.number for one in ranges if one.number == number or (one.number > 0 and not one.header)}:
            if self.remove(unfinished):
                raise StoreBusyError(f"{self._path} is mapped by another process: try again")
            ranges = self._ranges()
        length = disk.file_size(file.fd)
        *runs, last = self._free_runs(file.fd, ranges)
        start = next((first for first, end in runs if end - first >= size), last[0])
        end = start + size
        try:
            with disk.translated(f"cannot prepare a segment of {size} bytes in {self._path}"):
                for one in ranges:
                    if one.start < end < one.start + one.size:
                        self._write_placeholder(file.fd, FREE, end, one.start + one.size)
                        disk.flush(file.fd)
                self._write_placeholder(file.fd, number, start, end)
                if any(start < one.start < end for one in ranges):
                    disk.flush(file.fd)
                if not zeros and start + UNIT < length:
                    _zero(file.fd, start, min(end, length))
                (disk.fill_with_zeros if zeros else disk.preallocate)(file.fd, start + HEADER_SIZE, end)
                disk.flush(file.fd)
        except StoreFullError:
            if end > length:  # nothing has ever mapped this part
                disk.truncate(file.fd, length)
            self.remove([number])
            raise
        if start < length:
            self.changes[0] += 1

    def _free_runs(self, fd: int, ranges: Sequence[Extent]) -> list[tuple[int, int]]:
        """Return start and end of each run of free ranges. The last one, which may be empty, ends the file.

        A range without a header is free only if it is all zeros. Otherwise a repair may still find records in it.
        """
        runs = [(superblock.SIZE, superblock.SIZE)]
        for number, start, size, _ in ranges:
            end = start + size + -size % UNIT
            if number == FREE or (number == UNKNOWN and disk.is_zeros(fd, start, end)):
                runs[-1] = runs[-1][0], end
            else:
                runs.append((end, end))
        return runs

    def _write_placeholder(self, fd: int, number: int, start: int, end: int) -> None:
        assert self._store_id is not None, "only a known store is written"
        header = Header(self._store_id, number, end - start + (start - end) % UNIT, 0, 0, 0, 0)
        disk.write(fd, [header.encode(VACANT).ljust(HEADER_SIZE, b"\0")], start, HEADER_SIZE)

    def remove(self, numbers: Collection[int]) -> set[int]:
        file, pinned = self.root.verified(), set[int]()
        ranges = [one for one in self._ranges() if one.number in numbers]
        if not ranges:
            return pinned
        self.changes[0] += 1
        with disk.translated(f"cannot free space in {self._path}"):
            for number, start, size, _ in ranges:
                try:
                    _zero(file.fd, start, start + size)
                except BlockingIOError:
                    pinned.add(number)
            disk.flush(file.fd)
            for number, start, size, _ in ranges:
                if number not in pinned:
                    self._write_placeholder(file.fd, FREE, start, start + size)
        self.changes[0] += 1
        return pinned

    def used_bytes(self) -> int:
        return self._usage(self._ranges())[1]

    def _usage(self, ranges: Sequence[Extent]) -> tuple[int, int]:
        """Return the size of what is not free; and the disk space, which includes free ranges that are not holes."""
        taken = superblock.SIZE + sum(one.size for one in ranges if one.number != FREE)
        return taken, max(taken, disk.used_bytes(self.root.current_path()))

    def fit(self, min_size: int, max_size: int, room: int) -> int:
        """A smaller segment is better than a longer file. Holes count as used if the file must be extended."""
        file, ranges = self.root.file(), self._ranges()
        taken, used = self._usage(ranges)
        *runs, (last, length) = self._free_runs(file.fd, ranges)
        largest_range = max(end - start for start, end in [*runs, (last, length)])
        reused = min(max_size, largest_range, room + used - taken)
        size = reused if reused >= min_size else min(max_size, room + min(0, used - length) + length - last)
        return size - size % UNIT if size >= min_size else 0

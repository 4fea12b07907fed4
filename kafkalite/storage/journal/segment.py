"""Segments: where the journal's bytes are. Only this module knows their file and their position in it.

The journal is cut into segments, numbered from 1 and never renumbered. A segment starts with a header (big-endian):

    at  size  field
     0     8  magic              b"klsegmnt"
     8     2  format version
    10     6  zero
    16    16  store id
    32     8  number
    40     8  size               bytes of the segment, this header included; a multiple of 4096
    48     4  era                of the store when the segment was started
    52     4  zero
    56     8  created            ms since 1970 UTC
    64     8  predecessor        position at which the segment before ends; 0 for the first
    72     8  predecessor chain  the chain there
    80     8  checksum           XXH3 of bytes 0 to 80; seeds the chain of the segment's first frame
    88     8  mark               0, or that the segment's frames were removed (`mark_of`)

and frames follow at 96. In a directory a segment is the file NUMBER.segment (20 digits). In a single-file store
segments are ranges, one after another after the superblock. The next segment is prepared ahead, filled with zeros, so
a roll only writes.

The space of a removed segment becomes a hole. If the file system has no holes, a directory store truncates the file
to a stub instead, and a single file keeps the space. Nothing reads a removed segment beyond its header.

An open store is accessed through descriptors, because a user may move it and create another store at its old path.
`Root` keeps the directory or the single file open, and `Engine.current_location` finds its current path. A deleted
store raises `StoreGoneError` at the next flush or roll. After each flush, `Root` reads only the descriptor's name, and
checks the files if that has changed: `fstat` would slow the next flush (see `disk.file_size`).

A single-file store opens its file twice, for the locks and for the data. A Python map duplicates its descriptor, and an
OFD lock lasts while any duplicate is open, so a map in a forked child would keep a killed parent's locks.
"""

import contextlib
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from struct import Struct
from typing import Final, Literal, NamedTuple, Protocol

from kafkalite.config import KIB
from kafkalite.errors import ClosedError, CorruptRecordError, StoreGoneError, StorePermissionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.journal import superblock
from kafkalite.system import disk
from kafkalite.system.access import FileAccess
from kafkalite.system.locks import FIRST_BYTE, ProcessLock
from kafkalite.system.permissions import of_directory_store

MAGIC: Final = b"klsegmnt"
FORMAT_VERSION: Final = 1
_LAYOUT: Final = Struct(">8sH6x16sQQI4xqQQ")
_CHECKSUM: Final = Struct(">Q")
_END: Final = Struct(">QQ")
MARK_AT: Final = 88
HEADER_SIZE: Final = 96
UNIT: Final = 4096
FIRST_SIZE: Final = 512 * KIB
LOCK_TIMEOUT: Final = 60.0
NUMBER_SHIFT: Final = 32
BYTE_MASK: Final = 0xFFFF_FFFF
_FILE_NAME: Final = re.compile(r"\d{20}\.segment")
assert _LAYOUT.size + _CHECKSUM.size == MARK_AT


class Header(NamedTuple):
    """A segment's header; `predecessor` is a position, 0 for the first segment."""

    store_id: bytes
    number: int
    size: int
    era: int
    created_ms: int
    predecessor: int
    predecessor_chain: int

    def encode(self) -> bytes:
        fields = _LAYOUT.pack(MAGIC, FORMAT_VERSION, *self)
        return (fields + _CHECKSUM.pack(hash64(fields))).ljust(HEADER_SIZE, b"\0")

    @property
    def checksum(self) -> int:
        """The seed of the first frame's chain."""
        return hash64(_LAYOUT.pack(MAGIC, FORMAT_VERSION, *self))

    @property
    def start(self) -> int:
        """Position of the first frame."""
        return position_of(self.number, HEADER_SIZE)


def decode_header(data: bytes, store_id: bytes | None = None) -> Header | None:
    """Return the header at the start of `data`; None if it fails its check, or is not of the store with this id."""
    if len(data) < HEADER_SIZE or not data.startswith(MAGIC):
        return None
    fields = data[: _LAYOUT.size]
    if _CHECKSUM.unpack_from(data, _LAYOUT.size)[0] != hash64(fields):
        return None
    _, _, *rest = _LAYOUT.unpack(fields)
    header = Header(*rest)
    return header if store_id in (None, header.store_id) else None


Mark = Literal[0, 1, 2]
"""What a segment's header says of its frames: `IN_USE`, `REMOVED`, or `FIRST`."""
IN_USE: Final = 0
REMOVED: Final = 1
"""The segment's frames were removed. The journal continues after its end."""
FIRST: Final = 2
"""Like `REMOVED`, and all earlier segments were removed as well: the journal begins after this one."""


def mark_of(header: Header, kind: Mark, end: int, chain: int) -> bytes:
    """Return the mark for a segment that ended at position `end` with `chain`, as the next segment's header says.

    It confirms that end after the frames are gone.
    """
    fields = _LAYOUT.pack(MAGIC, FORMAT_VERSION, *header)
    return _CHECKSUM.pack(hash64(fields + _END.pack(end, chain), kind))


def is_stub(fd: int) -> bool:
    """Return whether a file is a removed segment of a directory store, which may be shorter than its header says."""
    data = disk.read(fd, UNIT, 0)
    return len(data) == UNIT and data.startswith(MAGIC) and any(data[MARK_AT:HEADER_SIZE])


def prevent_truncation(fd: int) -> None:
    """Keep the cleaner from truncating a segment's file, until the descriptor and its maps are closed."""
    ProcessLock("segment's map", disk.lock_call(fd, FIRST_BYTE, exclusive=False)).take(LOCK_TIMEOUT)


def _truncate_to_stub(fd: int) -> None:
    """Raises `BlockingIOError` while a process maps the file: the truncation could kill it."""
    try:
        if not disk.is_taken(disk.lock_call(fd, FIRST_BYTE)):
            raise BlockingIOError("the segment is mapped")
        disk.truncate(fd, UNIT)
    except StorePermissionError as error:  # Windows refuses by itself
        raise BlockingIOError(str(error)) from error
    finally:
        disk.unlock_call(fd, FIRST_BYTE)()


def position_of(number: int, byte: int) -> int:
    """Return the position of a byte in a segment."""
    return number << NUMBER_SHIFT | byte


def number_of(position: int) -> int:
    return position >> NUMBER_SHIFT


def byte_of(position: int) -> int:
    return position & BYTE_MASK


def next_size(current: int, needed: int, greatest: int) -> int:
    """Return the size of the segment after one of `current` bytes: twice as large, up to the maximum, or as large as
    needed.
    """
    size = max(FIRST_SIZE, min(2 * current, greatest), HEADER_SIZE + needed)
    return -(-size // UNIT) * UNIT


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

    def extents(self) -> list[Extent]:
        """Return all segments of the store, by number. `header` is None without a valid header of this store."""

    def open(self, number: int, *, write: bool) -> OpenSegment:
        """Open a segment; raises `StoreGoneError`, and `FileNotFoundError` when only the segment is missing."""

    def prepare(self, number: int, size: int, *, zeros: bool) -> None:
        """Durably make room for a segment of `size` bytes that reads as zeros; an unfinished one is overwritten."""

    def empty(self, number: int) -> bool:
        """Free the space of a marked segment's frames. Its header stays, and other processes may have it open.

        Return False if the file system cannot. Raises `BlockingIOError` if a map prevents it at present.
        """

    def remove(self, number: int) -> None:
        """Remove a segment, if the layout can."""

    def remove_before(self, number: int) -> None:
        """Remove all segments with lower numbers, if the layout can."""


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

    def file(self) -> disk.OpenFile:
        """Return the open directory or file. The caller holds it while it uses the descriptor. Raises `ClosedError`."""
        file = self._file
        if file is None:
            raise ClosedError(f"the store {self.path} has been closed: open it again")
        return file

    def verified(self) -> disk.OpenFile:
        """Like `file`, but first check that the store still exists; raise `StoreGoneError` otherwise."""
        file = self.file()
        if not self._is_there(file.fd):
            raise StoreGoneError(
                f"the store {self.path} was deleted, or its files were moved away one by one, while it was open: "
                "close it, and restore a backup if you need its records"
            )
        return file

    def check_exists(self) -> None:
        """Check that the store exists, but only if its name has changed: cheap enough for every flush."""
        file = self.file()
        known_path = disk.known_path(file.fd)
        if known_path != self._known_path:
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
        fd = disk.open_directory(self._directory)
        identity = disk.entry_identity(fd, file.name)
        self.root = Root(self._directory, fd, lambda fd: disk.entry_identity(fd, file.name) == identity)

    def extents(self) -> list[Extent]:
        root = self.root.verified()
        return [self._extent(root.fd, name) for name in sorted(disk.names_in(root.fd)) if _FILE_NAME.fullmatch(name)]

    def _extent(self, root: int, name: str) -> Extent:
        path = self._directory / name
        fd = disk.open_file(path, write=False, directory=root)
        try:
            header = decode_header(disk.read(fd, HEADER_SIZE, 0), self._store_id)
            number, size = int(path.stem), disk.file_size(fd)
            is_short = header is not None and size < header.size and not is_stub(fd)
        finally:
            disk.close(fd)
        if header and (header.number != number or is_short):
            raise CorruptRecordError(
                f"{path} says it is segment {header.number} of {header.size} bytes; the file has {size} bytes"
            )
        return Extent(number, 0, size, header)

    def open(self, number: int, *, write: bool) -> OpenSegment:
        return self._open(number, write=write)

    def _open(self, number: int, *, write: bool, create: bool = False) -> OpenSegment:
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
        fd, _, _held = self._open(number, write=True, create=True)
        with disk.translated(f"cannot prepare {self.path(number)} ({size} bytes)"):
            (disk.fill_with_zeros if zeros else disk.reserve)(fd, 0, size)
            disk.flush(fd)
        root = self.root.file()
        disk.flush_directory(self._directory, root.fd)

    def empty(self, number: int) -> bool:
        with contextlib.suppress(FileNotFoundError):  # removed before this was interrupted
            fd, _, _held = self.open(number, write=True)
            size = disk.file_size(fd)
            if size > UNIT and not disk.punch_hole(fd, UNIT, size) and is_stub(fd):
                _truncate_to_stub(fd)
        return True

    def remove(self, number: int) -> None:
        root = self.root.verified()
        disk.unlink(self.path(number), root.fd)

    def remove_before(self, number: int) -> None:
        root = self.root.verified()
        for name in sorted(disk.names_in(root.fd)):
            if _FILE_NAME.fullmatch(name) and name < file_name(number):
                disk.unlink(self._directory / name, root.fd)

    def path(self, number: int) -> Path:
        """Return a segment's path, unless the store was moved since it was opened."""
        return self._directory / file_name(number)


def file_name(number: int) -> str:
    """Return the name of a segment's file in a directory store."""
    return f"{number:020d}.segment"


class SingleFileSegments:
    """Ranges of one file after the superblock, found by walking from header to header."""

    is_single_file = True

    def __init__(self, file: Path, store_id: bytes | None) -> None:
        self._path = file
        self._store_id = store_id
        self._found: dict[int, Extent] = {}
        fd = disk.open_file(file, write=disk.may_write(file))
        self.root = Root(file, fd, lambda fd: disk.link_count(fd) > 0)

    def extents(self) -> list[Extent]:
        file = self.root.file()
        found = list(self._walk(file.fd))
        self._found = {extent.number: extent for extent in found if extent.header}
        return sorted(found)

    def _walk(self, fd: int) -> Iterator[Extent]:
        """Yield segments, and the ranges without a valid header between and after them: a prepared segment, or one with
        a damaged header. Such a range has the number that the segment would have.
        """
        end, at, number = disk.file_size(fd), superblock.SIZE, 0
        gap = at
        while at < end:
            header = decode_header(disk.read(fd, HEADER_SIZE, at), self._store_id)
            if header is None:
                at += UNIT
                continue
            if at + header.size > end:
                end = disk.file_size(fd)  # another process may have finished this segment's preparation meanwhile
            if at + header.size > end:
                raise CorruptRecordError(
                    f"{self._path} ends at byte {end}, within segment {header.number} ({header.size} bytes from {at})"
                )
            if header.number <= number:
                raise CorruptRecordError(
                    f"{self._path} has segment {header.number} at byte {at}, behind segment {number}: a block was "
                    "written where it does not belong"
                )
            if gap < at:
                yield Extent(number + 1, gap, at - gap, None)
            number = header.number
            yield Extent(number, at, header.size, header)
            at = gap = at + header.size
        if gap < end:
            yield Extent(number + 1, gap, end - gap, None)

    def open(self, number: int, *, write: bool) -> OpenSegment:  # noqa: ARG002  (all share one descriptor)
        file = self.root.file()
        return file.fd, self._start_of(number), file

    def _start_of(self, number: int) -> int:
        """Return the byte at which a segment starts: at its header, or after all others if it does not exist yet."""
        known = self._found.get(number)
        return known.start if known is not None else self._find_start(number)

    def _find_start(self, number: int) -> int:
        """Like `_start_of`, by a walk. It does not read `_found`: another thread may put an older walk there."""
        start = superblock.SIZE
        for extent in self.extents():
            if extent.header is not None:
                if extent.number == number:
                    return extent.start
                start = extent.start + extent.size
        return start

    def prepare(self, number: int, size: int, *, zeros: bool) -> None:
        file = self.root.verified()
        start = self._find_start(number)
        with disk.translated(f"cannot extend {self._path} by {size} bytes"):
            (disk.fill_with_zeros if zeros else disk.reserve)(file.fd, start, start + size)
            disk.flush(file.fd)

    def empty(self, number: int) -> bool:
        file = self.root.verified()
        extent = self._found.get(number) or {one.number: one for one in self.extents() if one.header}.get(number)
        return extent is None or disk.punch_hole(file.fd, extent.start + UNIT, extent.start + extent.size)

    def remove(self, number: int) -> None:
        """Only free its space, if possible: a range in the middle of a file stays."""
        with contextlib.suppress(BlockingIOError):
            self.empty(number)

    def remove_before(self, number: int) -> None:
        """Do nothing, as `remove`: the cleaner has emptied these segments."""

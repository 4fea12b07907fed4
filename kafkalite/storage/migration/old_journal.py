"""The journal of format 1, presented so that `storage.recovery` can scan it.

Only the header of a segment differs from the current format. Big-endian:

    at  size  field
     0     8  magic              b"klsegmnt"
     8     2  format version     1
    10     6  zero
    16    16  store id
    32     8  number
    40     8  size
    48     4  era
    52     4  zero
    56     8  created            ms since 1970 UTC
    64     8  predecessor        position at which the segment before ends; 0 for the first
    72     8  predecessor chain
    80     8  checksum           XXH3 of bytes 0 to 80; seeds the chain of the first frame
    88     8  mark               0, or that the cleaner has removed the segment's frames

A *mark* is the XXH3 of bytes 0 to 80, and of the position and the chain at which the segment ended. Its seed is 1, or 2
if all earlier segments were removed too. A marked segment keeps its header, and in a directory its file may be
truncated. Here, a mark becomes the link of the next segment.

In a single file, the segments follow each other in the order of their numbers. Only the last may lack its header.
"""

from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple, override

from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage import recovery
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import Header, JournalEnd, Region
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.system import disk

FORMAT_VERSION: Final = 1
_LAYOUT: Final = Struct(">8sH6x16sQQI4xqQQ")
_CHECKSUM_AND_MARK: Final = Struct(">QQ")
_END: Final = Struct(">QQ")
_REMOVED: Final = 1
_ALL_REMOVED: Final = 2


class OldHeader(Header):
    """A header whose checksum covers the layout of format 1."""

    @override
    def _pack(self, magic: bytes) -> bytes:
        *fields, _link = self
        return _LAYOUT.pack(magic, FORMAT_VERSION, *fields)

    def mark(self, end: JournalEnd, seed: int) -> int:
        """Return the mark that this segment has if it ended at `end`, and was removed."""
        return hash64(self._pack(segment.MAGIC) + _END.pack(*end), seed)


def decode_header(data: bytes) -> OldHeader | None:
    """Return the header at the start of `data`; None unless it is a valid one of format 1."""
    if len(data) < segment.HEADER_SIZE:
        return None
    magic, version, *fields = _LAYOUT.unpack_from(data)
    checksum, _mark = _CHECKSUM_AND_MARK.unpack_from(data, _LAYOUT.size)

    header = OldHeader(*fields)
    is_valid = (magic, version, checksum) == (segment.MAGIC, FORMAT_VERSION, header.checksum)
    return header if is_valid and header.size and not header.size % segment.UNIT else None


class _OldSegment(NamedTuple):
    """Bytes [start, start + size) of a file. `header` is None for a prepared segment, or if it is damaged."""

    number: int
    file: Path
    start: int
    size: int
    header: OldHeader | None = None
    mark: int = 0


def _read_segment(number: int, file: Path, start: int, store_id: bytes) -> _OldSegment:
    """Return the segment that begins at a byte of a file. Without a valid header, it is the rest of the file."""
    available_bytes = disk.path_size(file) - start
    data = disk.read_file(file, segment.HEADER_SIZE, start)
    header = decode_header(data)
    if header is None or header.store_id != store_id:
        return _OldSegment(number, file, start, available_bytes)

    _checksum, mark = _CHECKSUM_AND_MARK.unpack_from(data, _LAYOUT.size)
    if available_bytes < header.size and not mark:
        raise CorruptRecordError(f"{file} ends within segment {header.number}")
    return _OldSegment(header.number, file, start, min(header.size, available_bytes), header, mark)


def _segments_in_directory(directory: Path, store_id: bytes) -> Iterator[_OldSegment]:
    for file in sorted(directory.iterdir()):
        if segment.FILE_NAME.fullmatch(file.name):
            yield _read_segment(int(file.stem), file, 0, store_id)


def _segments_in_file(file: Path, store_id: bytes) -> Iterator[_OldSegment]:
    file_size = disk.path_size(file)
    start = superblock.SIZE
    number = 0
    while start < file_size:
        old_segment = _read_segment(number + 1, file, start, store_id)
        if old_segment.number <= number:
            raise CorruptRecordError(f"{file} has segment {old_segment.number} after segment {number}")
        if old_segment.header is None:
            _check_is_last(old_segment, store_id)

        yield old_segment
        number = old_segment.number
        start += old_segment.size


def _check_is_last(headless: _OldSegment, store_id: bytes) -> None:
    """Raise `CorruptRecordError` if a segment follows one without a header, which must then have been damaged."""
    data = _data_of(headless)
    for byte in range(0, len(data), segment.UNIT):
        header = decode_header(bytes(data[byte : byte + segment.HEADER_SIZE]))
        if header is not None and header.store_id == store_id:
            raise CorruptRecordError(f"{headless.file} has no segment header at byte {headless.start}")


def _data_of(old_segment: _OldSegment) -> memoryview:
    if not old_segment.size:
        return memoryview(b"")
    with disk.opened(old_segment.file, write=False) as fd:
        return disk.map_read_only(fd, old_segment.start, old_segment.size)


def _linked(header: OldHeader, earlier_segments: dict[int, _OldSegment]) -> OldHeader:
    """Return a header with the link that skips its predecessor, if that is marked as removed."""
    end = header.previous
    predecessor = earlier_segments.get(segment.number_of(end.position))
    if predecessor is None or predecessor.header is None:
        return header

    if predecessor.mark == predecessor.header.mark(end, _ALL_REMOVED):
        return header._replace(link=JournalEnd(0, 0))
    if predecessor.mark == predecessor.header.mark(end, _REMOVED):
        return header._replace(link=predecessor.header.previous)
    return header


class OldJournal(Journal):
    """A journal of format 1 that no process has open. It can only be scanned. Raises `CorruptRecordError`."""

    def __init__(self, place: Place, block: Superblock) -> None:
        find_segments = _segments_in_directory if place.is_directory else _segments_in_file
        self._old_segments: dict[int, _OldSegment] = {}
        for old_segment in find_segments(place.path, block.store_id):
            header = old_segment.header and _linked(old_segment.header, self._old_segments)
            self._old_segments[old_segment.number] = old_segment._replace(header=header)

        self._block = block
        super().__init__(place.segments(block.store_id), block.store_id)

    def scan(self) -> recovery.JournalScan:
        """Return a new pass over all complete commits."""
        clean_end = recovery.clean_end_of(self._block)
        path = recovery.find_path(self, self._block.era_segment, clean_end)
        return recovery.JournalScan(self, path, clean_end)

    @override
    def regions(self) -> list[Region]:
        return [Region(old.number, old.start, old.size, old.header) for old in self._old_segments.values()]

    @override
    def header(self, number: int) -> Header:
        header = self._old_segments[number].header
        assert header is not None, "only the segments with a header are on the journal path"
        return header

    @override
    def _segment_data(self, position: int) -> memoryview:
        return _data_of(self._old_segments[segment.number_of(position)])

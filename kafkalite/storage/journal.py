"""The journal: frames written at positions, read back, flushed, rolled, scanned.

It knows nothing of offsets or the index. A segment is opened when it is first used, and is read without a map. On
Windows, a map in any process would keep the cleaner from freeing space of the file, and a descriptor does not.

Threads share the open segments without a lock. A thread that uses a descriptor holds its file, so it stays open even if
the journal drops it.
"""

from collections.abc import Iterator, Sequence
from typing import Final
from weakref import WeakValueDictionary

from kafkalite.errors import CorruptRecordError
from kafkalite.storage import frame, segment
from kafkalite.storage.frame import Frame
from kafkalite.storage.segment import BYTE_MASK, NUMBER_SHIFT, Extent, Header, Mark, OpenSegment, Segments
from kafkalite.system import clock, disk

MAX_READERS: Final = 128
"""Segments that a process keeps open for reading, for all its stores."""
MAX_FILES: Final = 4
"""Segments of a store that stay open for writing."""
COPY_BYTES: Final = 1 << 20
WINDOW_BYTES: Final = 8192
"""Bytes that a scan reads at once. A larger frame takes a second read."""

_Reader = tuple[int, int, int, disk.OpenFile]
"""A segment that is open for reading: as `OpenSegment`, with the segment's size before the file."""


class _Readers(dict[int, _Reader]):
    """The segments of one journal that are open for reading, by number, oldest first."""


_all_readers: WeakValueDictionary[int, _Readers] = WeakValueDictionary()
"""Those of all journals of this process."""


class Journal:
    """The frames of one store. It takes no locks: callers hold WRITE to write and roll, and nothing to read."""

    def __init__(self, segments: Segments, store_id: bytes) -> None:
        self.segments = segments
        self.store_id = store_id
        _all_readers[id(self)] = self._readers = _Readers()
        self._files: dict[int, OpenSegment] = {}
        """Segments that are open for writing: the newest of those in use."""

    # Writing

    def write(self, position: int, buffers: Sequence[bytes | memoryview], size: int) -> None:
        """Write buffers of `size` bytes in total from `position` on, within one segment; raises the disk's OSError."""
        fd, start, _held = self._files.get(position >> NUMBER_SHIFT) or self._file(position >> NUMBER_SHIFT)
        disk.write(fd, buffers, start + (position & BYTE_MASK), size)

    def _file(self, number: int) -> OpenSegment:
        """Return a segment, open for writing. The caller holds it while it uses the descriptor."""
        found = self._files.get(number)
        if found is None:
            found = self.segments.open(number, write=True)
            while len(self._files) >= MAX_FILES:
                self._files.pop(min(self._files, default=number), None)
            self._files[number] = found
        return found

    def begin_segment(self, header: Header) -> None:
        """Write the header of a prepared segment."""
        self._readers.pop(header.number, None)
        self.write(segment.position_of(header.number, 0), [header.encode()], segment.HEADER_SIZE)

    def next_header(self, size: int, era: int, tail: int, chain: int, *, number: int | None = None) -> Header:
        """Return the header of the segment that follows the journal's end at `tail`."""
        number = segment.number_of(tail) + 1 if number is None else number
        return Header(self.store_id, number, size, era, clock.now_ms(), tail, chain)

    def flush(self, start: int, end: int) -> None:
        """Return when all of [start, end) is on disk; raises OSError if the flush fails."""
        first = segment.number_of(end if self.segments.is_single_file else start)
        for number in range(first, segment.number_of(end) + 1):
            fd, _, _held = self._file(number)
            disk.flush(fd)
        self.segments.root.check_exists()  # raises if the store was deleted, before anything is acknowledged

    def write_again(self, start: int, end: int) -> None:
        """Write the bytes of [start, end) again, after verifying each frame; raises `CorruptRecordError`.

        After a failed flush, the page cache may hold bytes that are not on disk and that no later flush would
        write.
        """
        at = start
        while at != end:
            found = self._frame_at(at)
            if found is None:
                raise CorruptRecordError(f"the frame at {at:#x}, appended and not flushed, no longer verifies")
            self.copy_over(at, found.end)
            at = found.end
            if found.kind == frame.END and at != end:
                header = self.header(segment.number_of(at) + 1)
                self.begin_segment(header)
                at = header.start

    def copy_over(self, start: int, end: int) -> None:
        """Write the bytes of [start, end), within one segment, over themselves."""
        while start < end:
            size = min(end - start, COPY_BYTES)
            self.write(start, [self.read(start, size)], size)
            start += size

    # Reading

    def header(self, number: int) -> Header:
        """Return the header of a segment; raises `CorruptRecordError`."""
        start = segment.position_of(number, 0)
        header = segment.decode_header(self.read(start, segment.HEADER_SIZE), self.store_id)
        if header is None:
            raise CorruptRecordError(f"segment {number} has no valid header anymore")
        return header

    def mark(self, header: Header, end: int, chain: int) -> Mark:
        """Return the mark of a segment whose frames, by the next header, ended at `end` with `chain`."""
        start = segment.position_of(header.number, segment.MARK_AT)
        found = self.read(start, segment.HEADER_SIZE - segment.MARK_AT)
        if found.strip(b"\0"):
            for kind in (segment.REMOVED, segment.FIRST):
                if found == segment.mark_of(header, kind, end, chain):
                    return kind
        return segment.IN_USE

    def write_mark(self, header: Header, kind: Mark, end: int, chain: int) -> None:
        """Write durably that the frames of a segment no longer count; see `mark`."""
        mark = segment.mark_of(header, kind, end, chain)
        self.write(segment.position_of(header.number, segment.MARK_AT), [mark], len(mark))
        fd, _, _held = self._file(header.number)
        disk.flush(fd)

    def read(self, position: int, length: int) -> bytes:
        """Return `length` bytes of one segment; raises `CorruptRecordError` if it does not have them (anymore)."""
        number, at = position >> NUMBER_SHIFT, position & BYTE_MASK
        fd, start, size, _held = self._readers.get(number) or self._reader(number)
        if at + length > size:
            raise CorruptRecordError(f"segment {number} has no {length} bytes at byte {at}")
        data = disk.read(fd, length, start + at)
        if len(data) != length:
            raise CorruptRecordError(f"segment {number} was truncated below its size of {size} bytes")
        return data

    def _room(self, position: int) -> int:
        """Return the number of bytes from a position to the end of its segment."""
        number = position >> NUMBER_SHIFT
        return (self._readers.get(number) or self._reader(number))[2] - (position & BYTE_MASK)

    def _reader(self, number: int) -> _Reader:
        try:
            fd, start, file = self._files.get(number) or self.segments.open(number, write=False)
        except FileNotFoundError as error:
            raise CorruptRecordError(f"segment {number} is missing") from error
        header = segment.decode_header(disk.read(fd, segment.HEADER_SIZE, start), self.store_id)
        if header is None or header.number != number:
            raise CorruptRecordError(f"segment {number} has no valid header")
        size = min(header.size, disk.file_size(fd) - start)
        if size < header.size and not segment.is_stub(fd):
            raise CorruptRecordError(f"segment {number} is shorter than its header's {header.size} bytes")
        _make_room()
        self._readers[number] = found = (fd, start, size, file)
        return found

    def _window(self, position: int) -> bytes:
        """Return bytes from a position on, including all of a frame that begins there."""
        room = self._room(position)
        if room < frame.HEADER_SIZE:
            return b""
        data = self.read(position, min(room, WINDOW_BYTES))
        magic, _, _, _, _, length, _, _ = frame.HEAD.unpack_from(data)
        if magic == frame.MAGIC and len(data) < frame.HEADER_SIZE + length <= room:
            return self.read(position, frame.HEADER_SIZE + length)
        return data

    def _frame_at(self, position: int) -> Frame | None:
        """Return the valid frame at a position, or None."""
        return frame.decode(self._window(position), 0, position)

    # Replication

    def chain_at(self, position: int, end: int, end_chain: int) -> int | None:
        """Return the chain of a journal that ends at `end` before a position; None if no commit can end there.

        Two journals of a store with the same chain at a position have the same bytes before it.
        """
        if position >= end:
            return end_chain if position == end else None
        following = self._following(position, end)
        if following is not None and position >= following.predecessor:
            return following.predecessor_chain if position == following.predecessor else None
        found = self._frame_at(position)
        return found.previous if found else None

    def commits(self, position: int, end: int, most: int) -> tuple[int, bytes, int]:
        """Return the next whole commits for a replica that ends at `position`: where they begin, their bytes, and their
        end.

        They lie in one segment, whose header comes first if the replica does not have it. They have about `most` bytes.
        Raises `CorruptRecordError` if the journal no longer has them.
        """
        start, following = position, self._following(position, end)
        if following is not None and position == following.predecessor:
            position, start = segment.position_of(following.number, 0), following.start
            following = self._following(position, end)
        stop = following.predecessor if following is not None else end
        at = whole = start
        while at < stop and (at - position < most or whole == start):
            magic, _, flags, _, _, length, _, _ = frame.HEAD.unpack(self.read(at, frame.HEAD.size))
            if magic != frame.MAGIC:
                raise CorruptRecordError(f"the journal has no frame at {at:#x} any more")
            at += frame.padded_size(length)
            whole = at if flags & frame.COMMIT else whole
        data = self.read(start, whole - start)
        if start != position:
            data = self.header(segment.number_of(start)).encode() + data
        return position, data, whole

    def _following(self, position: int, end: int) -> Header | None:
        """Return the header of the next segment of a journal that ends at `end`."""
        for number in range(segment.number_of(position) + 1, segment.number_of(end) + 1):
            try:
                return self.header(number)
            except CorruptRecordError:  # numbers may have gaps
                continue
        return None

    def frame(self, position: int, length: int) -> Frame | None:
        """Return the frame with a batch of `length` bytes at `position`, verified; None if other bytes are there."""
        data = self.read(position, frame.HEADER_SIZE + length)
        found = frame.decode(data, 0, position)
        return found if found and found.length == length else None

    def frames(self, start: int, previous: int, end: int | None = None) -> Iterator[Frame]:
        """Yield frames in order from `start`, as long as each follows the one before. An END frame is the last one."""
        data, base = b"", start
        while end is None or start < end:
            found = frame.decode(data, start - base, start)
            if found is None:
                data, base = self._window(start), start
                found = frame.decode(data, 0, start)
            if found is None or found.previous != previous:
                return
            yield found
            if found.kind == frame.END:
                return
            previous, start = found.chain, found.end

    def search(self, start: int) -> Iterator[Frame]:
        """Yield every valid frame of a segment from `start` on, whatever lies between."""
        while (room := self._room(start)) >= frame.HEADER_SIZE:
            data, at = self.read(start, min(room, COPY_BYTES)), 0
            while (hit := data.find(frame.MAGIC, at)) >= 0:
                found = None if (start + hit) % frame.ALIGNMENT else self._frame_at(start + hit)
                if found:
                    yield found
                at = found.end - start if found else hit + 1
            start += max(at, len(data) - len(frame.MAGIC))

    def search_headless(self, extent: Extent) -> Iterator[Frame]:
        """Yield every valid frame in a range whose segment header is damaged."""
        fd, _, _held = self.segments.open(extent.number, write=False)
        size = min(extent.size, max(0, disk.file_size(fd) - extent.start))
        data = disk.map_read_only(fd, extent.start, size) if size else b""
        return valid_frames(data, extent.number)

    # Lifecycle

    def forget(self, number: int) -> None:
        """Close a segment that was removed."""
        self._readers.pop(number, None)
        self._files.pop(number, None)

    def close(self) -> None:
        """Close all files. Threads that still read continue with the files that they hold."""
        self.segments.root.close()
        self._readers.clear()
        self._files.clear()


def _make_room() -> None:
    """Close segments that were read, until there is room for one more.

    The oldest one of the journal with the most goes first. Each journal keeps its newest one.
    """
    journals = [readers for reference in _all_readers.valuerefs() if (readers := reference()) is not None]
    while sum(map(len, journals)) >= MAX_READERS:
        most = max(journals, key=len)
        if len(most) < 2:
            return
        for number in list(most)[:1]:  # another thread may have closed it meanwhile
            most.pop(number, None)


def valid_frames(data: bytes | memoryview, number: int, at: int = segment.HEADER_SIZE) -> Iterator[Frame]:
    """Yield every valid frame of a segment, whatever lies between."""
    while (at := disk.find(data, frame.MAGIC, at)) >= 0:
        found = None
        if at % frame.ALIGNMENT == 0:
            found = frame.decode(data, at, segment.position_of(number, at))
        if found:
            yield found
        at = segment.byte_of(found.end) if found else at + 1

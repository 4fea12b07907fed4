"""The journal: frames written at positions, read back from read-only maps, flushed, rolled, scanned.

It knows nothing of offsets or the index. A segment is opened and mapped when it is first used. A map is never grown,
and a segment in use is never truncated. Before a read, the file's size is checked: a process that touches a map beyond
its file's end is killed.

Where a map in any process prevents holes in its file (`disk.MAPS_PIN_SPACE`), only a scan has one, while it lasts. On a
file system without holes, a map keeps the space of a removed segment, so all maps are released after a while.

A single file reuses the range of a removed segment, and a value stored there could imitate a frame that a reader still
looks for. So bytes count only if `Segments.changes` is the same after they were copied as before they were located.

Threads share the open segments without a lock. A thread that uses a descriptor holds its file, so it stays open even if
the journal drops it.
"""

import sys
from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple
from weakref import WeakValueDictionary, ref

from kafkalite.errors import CorruptRecordError, StoreGoneError, StorePermissionError
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.segment import BYTE_MASK, NUMBER_SHIFT, Extent, Header, JournalEnd, OpenSegment, Segments
from kafkalite.system import background, clock, disk

MAX_MAPS: Final = 128
"""Segments that a process maps at one time, for all its stores: each needs a descriptor."""
ADDRESS_SPACE_SHARE: Final = 4
"""Under `ulimit -v`, the segments that a process maps take at most one part in this many."""
MAX_FILES: Final = 4
"""Segments of a store that stay open for writing."""
COPY_BYTES: Final = 1 << 20
RELEASE_SECONDS: Final = 2.0
TICK_NS, COARSE_TICK_NS = 20_000_000, 2_000_000_000
"""Two changes within this time may have the same timestamp; the second is for file systems that store whole seconds."""
HOW_TO_RECOVER: Final = "close the store in all processes, then restore a backup, or run `kafkalite repair`"


class _Map(NamedTuple):
    """A mapped segment, which ends at byte `end` of its file.

    Python's map has a descriptor of its own. So `file` is not kept open for the map, and may be gone.
    """

    file: "ref[disk.OpenFile]"
    end: int
    data: memoryview
    changes: int
    """The value of `Segments.changes` before the segment was located."""
    unmapped: OpenSegment | None = None
    """The open segment, if `data` is empty because the platform reads without a map."""


class _Maps(dict[int, _Map]):
    """The mapped segments of one journal, by number, oldest first."""


_all_maps: WeakValueDictionary[int, _Maps] = WeakValueDictionary()
"""The maps of all journals of this process."""


class Journal:
    """The frames of one store. It takes no locks: callers hold WRITE to write and roll, and nothing to read."""

    def __init__(self, segments: Segments, store_id: bytes, *, releases_maps: bool = False) -> None:
        self.segments = segments
        self._changes = segments.changes
        self.store_id = store_id
        self._releases_maps = releases_maps
        self._release_at = 0.0
        _all_maps[id(self)] = self._maps = _Maps()
        self._files: dict[int, tuple[int, OpenSegment]] = {}
        """The newest segments in use, open for writing, each after the value that `Segments.changes` had."""
        self._linked = 0, 0
        """The segment that `check_linked` last found in the directory, and the directory's timestamp before that."""
        self.write_count = 0
        """How many writes this process has attempted. It is exact on a replica, where the accelerator makes none."""

    # Writing

    def write(self, position: int, buffers: Sequence[bytes | memoryview], size: int) -> None:
        """Write buffers of `size` bytes in total from `position` on, within one segment; raises the disk's OSError."""
        self.write_count += 1
        fd, start, _held = self._file(position >> NUMBER_SHIFT)
        disk.write(fd, buffers, start + (position & BYTE_MASK), size)

    def _file(self, number: int) -> OpenSegment:
        """Return a segment, open for writing. The caller holds it while it uses the descriptor."""
        changes, found = self._changes[0], self._files.get(number)
        if found is None or found[0] != changes:
            found = changes, self.segments.open(number, write=True)
            while len(self._files) >= MAX_FILES:
                self._files.pop(min(self._files, default=number), None)
            self._files[number] = found
        return found[1]

    def begin_segment(self, header: Header) -> None:
        """Write the header of a prepared segment, or write it again. Its link stays as it is."""
        self._maps.pop(header.number, None)
        self.write(segment.position_of(header.number, 0), [header.encode()], segment.LINK_AT)

    def next_header(self, size: int, era: int, tail: int, chain: int, *, number: int | None = None) -> Header:
        """Return the header of the segment that follows the journal's end at `tail`."""
        number = segment.number_of(tail) + 1 if number is None else number
        return Header(self.store_id, number, size, era, clock.now_ms(), tail, chain)

    def flush(self, start: int, end: int) -> None:
        """Return when all of [start, end) is on disk; raises OSError if the flush fails."""
        first = (end if self.segments.is_single_file else start) >> NUMBER_SHIFT
        for number in range(first, (end >> NUMBER_SHIFT) + 1):
            try:
                fd, _, _held = self._file(number)
                disk.flush(fd)
            finally:
                self.check_linked(number, is_flushed=True)

    def check_linked(self, number: int, *, is_flushed: bool = False) -> None:
        """Before a write to a segment is acknowledged: raise `StoreGoneError` if its file, or the store's, is gone.

        This takes one system call, unless the store's directory has just changed.
        """
        root = self.segments.root
        if self.segments.is_single_file:
            if disk.is_linked is None or not disk.is_linked((_file := root.file()).fd):
                (root.check_exists if is_flushed else root.verified)()
            return
        directory = root.file()
        modified_ns = disk.modified_ns(directory.fd)
        if (number, modified_ns) == self._linked:
            return
        is_tick_over = abs(clock.wall_ns() - modified_ns) > (TICK_NS if modified_ns % 10**9 else COARSE_TICK_NS)
        named = disk.entry_identity(root.verified().fd, name := segment.file_name(number))
        if named is None or named != disk.identity((_held := self._file(number))[0]):
            raise StoreGoneError(f"{root.path / name} was deleted or replaced, with its records: {HOW_TO_RECOVER}")
        if is_tick_over:
            self._linked = number, modified_ns

    def write_again(self, start: int, end: int) -> None:
        """Write the bytes of [start, end) again, after verifying each frame; raises `CorruptRecordError`.

        After a failed flush, the page cache may hold bytes that are not on disk and that no later flush would
        write.
        """
        at = start
        while at != end:
            found = next(self.search(at), None)
            if found is None or found.position != at:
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
        while True:
            changes = self._changes[0]
            header = self._open(number)[0]
            if changes == self._changes[0]:
                return header

    def _open(self, number: int) -> tuple[Header, OpenSegment]:
        try:
            try:
                opened = self._file(number)
            except StorePermissionError:
                opened = self.segments.open(number, write=False)
        except FileNotFoundError as error:
            raise CorruptRecordError(f"segment {number} is missing: {HOW_TO_RECOVER}") from error
        header = segment.decode_header(disk.read(opened[0], segment.HEADER_SIZE, opened[1]), self.store_id)
        if header is None or header.number != number:
            raise CorruptRecordError(f"segment {number} has no valid header")
        return header, opened

    def link(self, header: Header, end: JournalEnd) -> None:
        """Write durably that the segments between `end` and this one no longer count."""
        data = header._replace(link=end).encode_link()
        with disk.translated(f"cannot write the header of segment {header.number}"):
            self.write(segment.position_of(header.number, segment.LINK_AT), [data], len(data))
            fd, _, _held = self.segments.open(header.number, write=True)
            disk.flush(fd)

    def read(self, position: int, length: int) -> bytes:
        """Return a copy of `length` bytes; raises `CorruptRecordError` if the file does not have them (anymore)."""
        at = position & BYTE_MASK
        found = self._checked(position)
        if found.unmapped is None:
            data = found.data[at : at + length].tobytes()
        else:
            fd, start, _held = found.unmapped
            data = disk.read(fd, min(length, found.end - start - at), start + at)
        if found.changes != self._changes[0]:
            return self.read(position, length)
        if len(data) != length:
            raise CorruptRecordError(f"segment {position >> NUMBER_SHIFT} has no {length} bytes at byte {at}")
        return data

    def _whole(self, position: int) -> memoryview:
        """Return all bytes of the segment that a position lies in."""
        found = self._checked(position)
        if found.unmapped is None:
            return found.data
        fd, start, _held = found.unmapped
        return disk.map_read_only(fd, start, found.end - start)

    def _checked(self, position: int) -> _Map:
        """Return the map of the segment that a position lies in, after a check that the file is as long as the map.

        The accelerator's `frame_reader.c` also calls this, and then does what `read` does.
        """
        found = self._maps.get(position >> NUMBER_SHIFT) or self._map(position)
        if found.changes != self._changes[0]:
            self._maps.clear()
            found = self._map(position)
        file = found.file()
        if (disk.map_of(found.data).size() if file is None else disk.file_size(file.fd)) < found.end:
            raise CorruptRecordError(f"segment {position >> NUMBER_SHIFT} was truncated below its size while in use")
        return found

    def _map(self, position: int) -> _Map:
        number, changes = segment.number_of(position), self._changes[0]
        header, (fd, start, file) = self._open(number)
        end = start + header.size
        if disk.file_size(fd) < end:
            raise CorruptRecordError(f"segment {number} is shorter than its header's {header.size} bytes")
        _make_room(header.size)
        if disk.MAPS_PIN_SPACE:
            found = _Map(ref(file), end, memoryview(b""), changes, (fd, start, file))
        else:
            found = _Map(ref(file), end, disk.map_read_only(fd, start, header.size), changes)
        self._maps[number] = found
        if self._releases_maps and (now := clock.monotonic()) >= self._release_at:
            background.after(RELEASE_SECONDS, self._release)
            self._release_at = now + RELEASE_SECONDS
        return found

    # Replication

    def chain_at(self, position: int, end: int, end_chain: int) -> int | None:
        """Return the chain of a journal that ends at `end` before a position; None if no commit can end there.

        Two journals of a store with the same chain at a position have the same bytes before it.
        """
        if position >= end:
            return end_chain if position == end else None
        following = self._following(position, end)
        if following is not None and position == following.predecessor:
            return following.predecessor_chain
        if following is not None and position >= following.previous.position:
            return following.previous.chain if position == following.previous.position else None
        found = frame.decode(self._whole(position), segment.byte_of(position), position)
        return found.previous if found else None

    def commits(self, position: int, end: int, max_bytes: int) -> tuple[int, bytes, int]:
        """Return the next whole commits for a replica that ends at `position`: where they begin, their bytes, and their
        end.

        They lie in one segment, whose header comes first if the replica does not have it. They have about `max_bytes`.
        Raises `CorruptRecordError` if the journal no longer has them.
        """
        start, following = position, self._following(position, end)
        if following is not None and position == following.predecessor:
            position, start = segment.position_of(following.number, 0), following.start
            following = self._following(position, end)
        if following is not None and following.link is not None:
            raise CorruptRecordError(f"the journal after {position:#x} is incomplete: the cleaner has freed a part")
        stop = following.predecessor if following is not None else end
        at = whole = start
        while at < stop and (at - position < max_bytes or whole == start):
            magic, _, flags, _, _, length, _, _ = frame.HEAD.unpack(self.read(at, frame.HEAD.size))
            if magic != frame.MAGIC:
                raise CorruptRecordError(f"the journal has no frame at {at:#x} any more")
            at += frame.padded_size(length)
            whole = at if flags & frame.COMMIT else whole
        data = self.read(start, whole - start)
        if start != position:
            data = self.header(segment.number_of(start)).encode().ljust(segment.HEADER_SIZE, b"\0") + data
        return position, data, whole

    def _following(self, position: int, end: int) -> Header | None:
        """Return the header of the next segment of a journal that ends at `end`."""
        number, last = segment.number_of(position), segment.number_of(end)
        if number == last:
            return None
        try:
            return self.header(number + 1)
        except CorruptRecordError:  # numbers may have gaps
            return next(
                (one.header for one in self.segments.extents() if one.header and number < one.number <= last), None
            )

    def frame(self, position: int, length: int) -> Frame | None:
        """Return the frame with a batch of `length` bytes at `position`, verified; None if other bytes are there."""
        data = self.read(position, frame.HEADER_SIZE + length)
        found = frame.decode(data, 0, position)
        return found if found and found.length == length else None

    def frames(self, start: int, previous: int, end: int | None = None) -> Iterator[Frame]:
        """Yield frames in order from `start`, as long as each follows the one before. An END frame is the last one."""
        number, changes = segment.number_of(start), self._changes[0]
        data = self._whole(start)
        at = segment.byte_of(start)
        stop = len(data) if end is None else segment.byte_of(end)
        while at < stop:
            found = frame.decode(data, at, segment.position_of(number, at))
            if changes != self._changes[0]:
                changes, data = self._changes[0], self._whole(start)
                continue
            if found is None or found.previous != previous:
                return
            yield found
            if found.kind == frame.END:
                return
            previous, at = found.chain, segment.byte_of(found.end)

    def search(self, start: int) -> Iterator[Frame]:
        """Yield every valid frame of a segment from `start` on, whatever lies between."""
        number = segment.number_of(start)
        return valid_frames(self._whole(start), number, segment.byte_of(start))

    def search_headless(self, extent: Extent) -> Iterator[Frame]:
        """Yield every valid frame in a range whose segment header is damaged."""
        return valid_frames(self._headless(extent), extent.number)

    def claimed_durable(self, extent: Extent) -> int:
        """Return the highest `durable` of what look like frames in a range. Verifying them takes its number."""
        data, at, durable = self._headless(extent), -1, 0
        while (at := disk.find(data, frame.MAGIC, at + 1)) >= 0 and at + frame.HEADER_SIZE <= len(data):
            if not at % frame.ALIGNMENT:
                durable = max(durable, frame.HEAD.unpack_from(data, at)[6])
        return durable

    def _headless(self, extent: Extent) -> memoryview | bytes:
        segments = self.segments
        file = segments.root.file() if segments.is_single_file else segments.open(extent.number, write=False)[2]
        size = min(extent.size, max(0, disk.file_size(file.fd) - extent.start))
        return disk.map_read_only(file.fd, extent.start, size) if size else b""

    # Lifecycle

    def remove(self, numbers: Collection[int]) -> set[int]:
        """Remove segments that are not on the journal's path, under SPARE; see `Segments.remove`."""
        for number in numbers:
            self._maps.pop(number, None)
            self._files.pop(number, None)
        return self.segments.remove(numbers)

    def share(self, changes: memoryview) -> None:
        """Use the counter that the store's processes share, before anything is read; see `Segments.changes`."""
        self._changes = self.segments.changes = changes

    def close(self) -> None:
        """Close all files. Threads that still read get `ClosedError`."""
        self.segments.root.close()
        self.share(memoryview(bytearray(b"\xff" * 8)).cast("Q"))  # the shared page is closed next
        self._release()

    def _release(self) -> None:
        self._release_at = 0.0
        self._maps.clear()
        self._files.clear()


def _make_room(size: int) -> None:
    """Unmap segments until there is room for one more, of `size` bytes.

    The oldest map of the journal with the most maps goes first. Each journal keeps its newest map, unless address space
    is short.
    """
    journals = [maps for reference in _all_maps.valuerefs() if (maps := reference()) is not None]
    room = (disk.address_space_limit() or sys.maxsize) // ADDRESS_SPACE_SHARE - size
    while True:
        largest = max(journals, key=len)
        is_short = sum(len(one.data) for maps in journals for one in list(maps.values())) > room
        if not (largest and is_short) and (len(largest) < 2 or sum(map(len, journals)) < MAX_MAPS):
            return
        for number in list(largest)[:1]:  # another thread may have closed it meanwhile
            largest.pop(number, None)


def valid_frames(data: bytes | memoryview, number: int, at: int = segment.HEADER_SIZE) -> Iterator[Frame]:
    """Yield every valid frame of a segment, whatever lies between."""
    while (at := disk.find(data, frame.MAGIC, at)) >= 0:
        found = None
        if at % frame.ALIGNMENT == 0:
            found = frame.decode(data, at, segment.position_of(number, at))
        if found:
            yield found
        at = segment.byte_of(found.end) if found else at + 1

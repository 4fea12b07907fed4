"""The files of a damaged store: where its segments are, and which of them form its journal path.

Any file may be damaged: a superblock may be missing, a header broken, a file truncated. A headless segment is still
found. In a directory its file's name has the number. In a single file the frames reveal it, since a frame's chain
covers its position: the search tries all bytes at which the segment may start, and the likely numbers, until a chain
matches.

The journal path leads from the newest segment to the predecessor that each header names. If a header is damaged or the
predecessor is missing, the path continues with the next older segment. If the superblock has a clean end, the journal
ends there.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.errors import CorruptRecordError, NotAStoreError
from kafkalite.formats.records.checksum import batch_digest, hash64
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.formats.records.envelope import PREFIX_SIZE
from kafkalite.storage.journal import frame, segment, superblock
from kafkalite.storage.journal.journal import valid_frames
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.system import disk

FIRST_WRITE_NUMBER: Final = 2
"""The write number that a creation writes into the first half. The second half then gets the next one."""
MAX_FAILED_SEARCHES: Final = 64
"""After this many frames that match no segment, the rest of a range without headers is not searched."""
NEARBY_NUMBERS: Final = 8
"""How many consecutive segment numbers are tried, from each of the two likeliest on."""
_NUMBER_MASK: Final = 0xFFFF_FFFF


class FoundSegment(NamedTuple):
    """The region of a segment, which may be incomplete: bytes [start, start + size) of a file."""

    number: int
    file: Path
    start: int
    size: int
    declared_size: int
    """The size in its header, which exceeds `size` if the file was truncated. Without a header, the two are equal."""
    header: Header | None


class PathSegment(NamedTuple):
    """A segment of the path, and where its frames end, if that is known."""

    region: FoundSegment
    end: JournalEnd | None


class _Anchor(NamedTuple):
    """The number of a headless segment, and the byte at which it starts within the range that is searched."""

    number: int
    start: int


# The files


def read_superblock(place: Place) -> tuple[Superblock | None, str]:
    """Return the superblock and "", or None and the reason why there is none. Raises `StoreVersionError`."""
    if not disk.exists(place.file):
        return None, f"{place.file.name} is missing"

    try:
        with disk.opened(place.file, write=False) as fd:
            stored_superblock = superblock.read(fd, str(place.path))
    except (CorruptRecordError, NotAStoreError) as error:
        return None, str(error)

    if stored_superblock is None:
        return None, f"{place.file.name} has no superblock: zeros are in its place"
    return stored_superblock, ""


def damaged_halves(place: Place) -> list[int]:
    """Return the numbers of the superblock's halves that fail their check."""
    data = disk.read_file(place.file, superblock.SIZE) if disk.exists(place.file) else b""
    halves = [data[: superblock.HALF_SIZE], data[superblock.HALF_SIZE :]]
    decoded_halves = [superblock.decode(half) for half in halves]
    invalid_numbers = [number for number, decoded_half in enumerate(decoded_halves) if decoded_half is None]

    write_number = max((half.write_number for half in decoded_halves if half), default=0)
    if write_number > FIRST_WRITE_NUMBER:
        return invalid_numbers
    # The store's creation may have been interrupted before it wrote both halves, so zeros are not damage.
    return [number for number in invalid_numbers if halves[number].strip(b"\0")]


def _segment_files(place: Place) -> list[Path]:
    return sorted(path for path in place.path.iterdir() if segment.FILE_NAME.fullmatch(path.name))


def _headless(number: int, file: Path, start: int, size: int) -> FoundSegment:
    return FoundSegment(number, file, start, size, declared_size=size, header=None)


def data_of(region: FoundSegment) -> memoryview | bytes:
    """Return a read-only map of a segment's bytes."""
    if not region.size:
        return b""
    with disk.opened(region.file, write=False) as fd:
        return disk.map_read_only(fd, region.start, region.size)


def find_store_id(place: Place) -> bytes | None:
    """Return the store's id without its superblock: the one that most segment headers have. None without a header."""
    if place.is_directory:
        locations = [(file, 0) for file in _segment_files(place)]
    else:
        starts = range(superblock.SIZE, disk.path_size(place.file), segment.UNIT)
        locations = [(place.file, start) for start in starts]

    header_counts: Counter[bytes] = Counter()
    for file, start in locations:
        header = segment.decode_header(disk.read_file(file, segment.HEADER_SIZE, start))
        if header:
            header_counts[header.store_id] += 1

    if not header_counts:
        return None
    store_id, _ = header_counts.most_common(1)[0]
    return store_id


def find_segments(place: Place, store_id: bytes, hints: Sequence[int] = ()) -> list[FoundSegment]:
    """Return all segments of a store, complete or not, by number; `hints` are possible numbers of headless segments."""
    if place.is_directory:
        return sorted(_segments_in_directory(place, store_id))
    return sorted(_segments_in_file(place.file, store_id, hints))


def _segments_in_directory(place: Place, store_id: bytes) -> Iterator[FoundSegment]:
    for file in _segment_files(place):
        try:
            header = segment.decode_header(disk.read_file(file, segment.HEADER_SIZE), store_id)
        except FileNotFoundError:
            continue  # During a check, the store is in use, and its cleaner may free segments.

        number = int(file.stem)
        size = disk.path_size(file)
        if header and header.number == number:
            yield FoundSegment(number, file, 0, min(size, header.size), header.size, header)
        else:
            yield _headless(number, file, 0, size)


def _segments_in_file(file: Path, store_id: bytes, hints: Sequence[int]) -> Iterator[FoundSegment]:
    """Yield the segments of a single file, including those in ranges without a valid header."""
    open_file = disk.OpenFile(disk.open_file(file, write=False))
    file_size = disk.file_size(open_file.fd)
    ranges = list(segment.walk(open_file.fd, store_id))

    # A headless segment is most likely one that a header names as its predecessor, or else the newest one.
    headers = [region.header for region in ranges if region.header]
    intact_numbers = {header.number for header in headers}
    predecessors = {segment.number_of(header.previous.position) for header in headers} - {0}
    likely_numbers = [*sorted(predecessors - intact_numbers), max(intact_numbers, default=0) + 1, *hints]

    for number, start, size, header in ranges:
        if header:
            yield FoundSegment(number, file, start, min(size, file_size - start), size, header)
        elif number > segment.FREE and number not in intact_numbers:
            # The range still has the placeholder of a prepared segment, which states the number.
            yield _headless(number, file, start, size)
        elif number == segment.UNKNOWN:
            regions = list(_search_range(file, start, size, likely_numbers))
            # The numbers that this range has taken become the least likely ones for the next range.
            used_numbers = {region.number for region in regions}
            likely_numbers.sort(key=lambda likely_number: likely_number in used_numbers)
            yield from (region for region in regions if region.number not in intact_numbers)


def _search_range(file: Path, start: int, size: int, hints: Sequence[int]) -> Iterator[FoundSegment]:
    """Yield the segments in a range without valid headers. Without a valid frame, it counts as segment `hints[0]`."""
    data = data_of(_headless(0, file, start, size))
    anchors = _find_anchors(data, hints)
    if not anchors:
        anchors = [_Anchor(hints[0], 0)]

    ends = [anchor.start for anchor in anchors[1:]]
    ends.append(size)
    for anchor, end in zip(anchors, ends, strict=True):
        yield _headless(anchor.number, file, start + anchor.start, end - anchor.start)


def _find_anchors(data: memoryview | bytes, hints: Sequence[int]) -> list[_Anchor]:
    """Return the numbers and starts of the segments that have valid frames in `data`, in the order of their starts."""
    anchors: list[_Anchor] = []
    search_start = 0
    failed_searches = 0
    while failed_searches < MAX_FAILED_SEARCHES:
        byte = disk.find(data, frame.MAGIC, search_start)
        if byte < 0:
            break
        search_start = byte + 1
        if byte % frame.ALIGNMENT:
            continue

        # A frame usually belongs to the segment that was found last. Then skip its values, which could imitate frames.
        min_start = 0
        if anchors:
            last_anchor = anchors[-1]
            valid_frame = frame.decode(data, byte, segment.position_of(last_anchor.number, byte - last_anchor.start))
            if valid_frame is not None:
                search_start = byte + frame.padded_size(valid_frame.length)
                continue
            min_start = last_anchor.start + segment.UNIT

        new_anchor = _anchor_of_frame(data, byte, min_start, hints)
        if new_anchor is None:
            failed_searches += 1
        elif all(anchor.number != new_anchor.number for anchor in anchors):
            anchors.append(new_anchor)
            search_start = byte  # Read the frame again, as one of the new segment, to skip its values.
    return anchors


def _anchor_of_frame(data: memoryview | bytes, byte: int, min_start: int, hints: Sequence[int]) -> _Anchor | None:
    """Return the segment in which the data at `byte` would be a valid frame, or None if no likely one fits.

    The segment starts at byte `min_start` of `data` or later. `hints` has likely numbers, the likeliest first.
    """
    batch_start = byte + frame.HEADER_SIZE
    head = bytes(data[byte:batch_start])
    if len(head) < frame.HEADER_SIZE:
        return None
    *_, length, durable, _previous = frame.HEAD.unpack_from(head)
    (chain,) = frame.CHAIN.unpack_from(head, frame.HEAD.size)
    batch = bytes(data[batch_start : batch_start + length])
    if len(batch) != length or 0 < length < BATCH_HEADER_SIZE:
        return None

    # This is the check of `frame.decode`, except that the batch is hashed only once for all positions.
    if length:
        digest = batch_digest(batch[PREFIX_SIZE:BATCH_HEADER_SIZE], memoryview(batch)[BATCH_HEADER_SIZE:])
        prefix = batch[:PREFIX_SIZE]
    else:
        digest = 0
        prefix = frame.NO_PREFIX
    covered = head[: frame.HEAD.size] + prefix

    # The position that a frame states as durable is usually in its own segment, or shortly before it.
    likeliest_numbers = [hints[0], segment.number_of(durable)]
    numbers = [*likeliest_numbers, *hints]
    for number in likeliest_numbers:
        numbers += range(number, number + NEARBY_NUMBERS)

    for number in dict.fromkeys(numbers):
        for start in range(min_start, byte - segment.HEADER_SIZE + 1, segment.UNIT):
            position = segment.position_of(number & _NUMBER_MASK, byte - start)
            if hash64(covered + frame.TRAILER.pack(digest, position)) == chain:
                return _Anchor(number, start)
    return None


# The path


def find_segment_path(
    segments: dict[int, FoundSegment], clean_end: JournalEnd | None
) -> tuple[list[PathSegment], list[int]]:
    """Return the path, oldest first, and the numbers of its missing segments.

    `segments` is keyed by number. `clean_end` is where the journal ends, or None if that is not known.
    """
    numbers, missing_numbers = _candidates(segments, clean_end)
    path: list[PathSegment] = []
    end = clean_end
    while numbers:
        number = numbers.pop()
        region = segments[number]
        if end and segment.number_of(end.position) != number:
            end = None  # The known end belongs to a missing segment, not to this one.
        path.append(PathSegment(region, end))

        if region.header is None:
            end = None
            continue
        end = region.header.previous
        if not end.position:
            break  # The journal begins with this segment.

        # Continue with the segment that the header names, or with an older one if that is missing.
        previous_number = segment.number_of(end.position)
        while numbers and numbers[-1] > previous_number:
            numbers.pop()
        if previous_number not in segments:
            missing_numbers.append(previous_number)

    return path[::-1], missing_numbers


def _candidates(segments: dict[int, FoundSegment], clean_end: JournalEnd | None) -> tuple[list[int], list[int]]:
    """Return the sorted numbers of the segments that may be on the path, and that of the last if it is missing."""
    numbers = sorted(segments)
    if clean_end is not None:
        last_number = segment.number_of(clean_end.position)
        missing_numbers = [] if last_number in segments else [last_number]
        return [number for number in numbers if number <= last_number], missing_numbers

    while numbers:
        newest = segments[numbers[-1]]
        if not is_empty(newest) and not _is_orphan(segments, newest):
            break
        numbers.pop()
    return numbers, []


def is_empty(region: FoundSegment) -> bool:
    """Return whether a segment has neither a header nor a valid frame, like one that was only prepared."""
    if region.header is not None:
        return False
    first_frame = next(valid_frames(data_of(region), region.number), None)
    return first_frame is None


def _is_orphan(segments: dict[int, FoundSegment], newest: FoundSegment) -> bool:
    """Return whether a segment was begun, but never committed: the end that its header names was overwritten since."""
    # A header has a link if the cleaner has freed its predecessor. Then there is no end to compare.
    if newest.header is None or newest.header.link or not newest.header.predecessor:
        return False
    end = JournalEnd(newest.header.predecessor, newest.header.predecessor_chain)
    predecessor = segments.get(segment.number_of(end.position))
    if predecessor is None:
        return False

    for valid_frame in valid_frames(data_of(predecessor), predecessor.number):
        covers_end = valid_frame.position < end.position <= valid_frame.end
        if covers_end and (valid_frame.end, valid_frame.chain) != end:
            return True
    return False

"""The files of a damaged store: where its segments are, and which of them form its path.

Any file may be damaged: a superblock may be missing, a header broken, a file truncated. A segment with a damaged header
is still found. In a directory its file's name has the number. In a single file the frames reveal it, since their chains
cover their positions: the search tries all positions at which the segment may start, and the likely numbers, until a
chain matches.

The path leads from the newest segment to the predecessor that each header names. If a header is damaged or the
predecessor is missing, the path continues with the next older segment.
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

FIRST_GENERATION: Final = 2
"""The generation of a new superblock, once its creation has written both slots."""
ANCHOR_TRIES: Final = 64
ANCHOR_NUMBERS: Final = 8


class FoundSegment(NamedTuple):
    """A segment, perhaps incomplete: bytes [start, start + size) of a file; `wanted` is the size in its header."""

    number: int
    file: Path
    start: int
    size: int
    wanted: int
    header: Header | None


class PathSegment(NamedTuple):
    """A segment of the path, and where its frames end, if that is known."""

    piece: FoundSegment
    bound: JournalEnd | None


# The files


def read_superblock(place: Place) -> tuple[Superblock | None, str]:
    """Return the superblock, or None and the reason; raises `StoreVersionError`."""
    if not place.file.exists():
        return None, f"{place.file.name} is missing"
    try:
        with disk.opened(place.file, write=False) as fd:
            found = superblock.read(fd, str(place.path))
    except (CorruptRecordError, NotAStoreError) as error:
        return None, str(error)
    return found, "" if found else f"{place.file.name} has no superblock: zeros are in its place"


def damaged_slots(place: Place) -> list[int]:
    """Return the superblock's slots that fail their check. A slot of zeros is damaged too, unless it is the second one
    of an unfinished creation, which writes both.
    """
    data = disk.read_file(place.file, superblock.SIZE) if place.file.exists() else b""
    slots = [data[: superblock.SLOT_SIZE], data[superblock.SLOT_SIZE :]]
    found = [superblock.decode(slot) for slot in slots]
    generation = max((slot.generation for slot in found if slot), default=0)
    unreadable = (number for number in range(len(slots)) if found[number] is None)
    return [number for number in unreadable if slots[number].strip(b"\0") or generation > FIRST_GENERATION]


def _segment_files(place: Place) -> list[Path]:
    return sorted(path for path in place.path.iterdir() if segment.FILE_NAME.fullmatch(path.name))


def data_of(piece: FoundSegment) -> memoryview | bytes:
    """Return the bytes of a piece."""
    if not piece.size:
        return b""
    with disk.opened(piece.file, write=False) as fd:
        return disk.map_read_only(fd, piece.start, piece.size)


def find_store_id(place: Place) -> bytes | None:
    """Return the store's id without its superblock: the one that most segment headers have."""
    found: Counter[bytes] = Counter()
    if place.is_directory:
        starts = [(file, 0) for file in _segment_files(place)]
    else:
        starts = [(place.file, at) for at in range(superblock.SIZE, disk.path_size(place.file), segment.UNIT)]
    for file, at in starts:
        header = segment.decode_header(disk.read_file(file, segment.HEADER_SIZE, at))
        if header:
            found[header.store_id] += 1
    return found.most_common(1)[0][0] if found else None


def find_segments(place: Place, store_id: bytes, hints: Sequence[int] = ()) -> list[FoundSegment]:
    """Return all segments of a store, complete or not, by number; `hints` are possible numbers of headless segments."""
    found = _files(place, store_id) if place.is_directory else _ranges(place.file, store_id, hints)
    return sorted(found)


def _files(place: Place, store_id: bytes) -> Iterator[FoundSegment]:
    for file in _segment_files(place):
        try:
            header = segment.decode_header(disk.read_file(file, segment.HEADER_SIZE), store_id)
        except FileNotFoundError:  # the cleaner has freed it during a check
            continue
        number, size = int(file.name.partition(".")[0]), disk.path_size(file)
        if header and header.number == number:
            yield FoundSegment(number, file, 0, min(size, header.size), header.size, header)
        else:
            yield FoundSegment(number, file, 0, size, size, None)


def _ranges(file: Path, store_id: bytes, hints: Sequence[int]) -> Iterator[FoundSegment]:
    """Yield the segments of a single file, and those in ranges without a valid header."""
    opened = disk.OpenFile(disk.open_file(file, write=False))
    end, ranges = disk.file_size(opened.fd), list(segment.walk(opened.fd, store_id))
    headers = [one.header for one in ranges if one.header]
    numbers = {header.number for header in headers}
    missing = {segment.number_of(header.previous.position) for header in headers} - numbers - {0}
    likely = [*sorted(missing), max(numbers, default=0) + 1, *hints]
    for number, start, size, header in ranges:
        if header:
            yield FoundSegment(number, file, start, min(size, end - start), size, header)
        elif number > segment.FREE and number not in numbers:
            yield FoundSegment(number, file, start, size, size, None)
        elif number == segment.UNKNOWN:
            found = list(_headless(file, start, start + size, likely))
            likely.sort(key=lambda one: one in {piece.number for piece in found})
            yield from (piece for piece in found if piece.number not in numbers)


def _headless(file: Path, start: int, end: int, hints: Sequence[int]) -> Iterator[FoundSegment]:
    """Yield the segments in a range without valid headers. The frames' chains reveal their starts and numbers."""
    data = data_of(FoundSegment(0, file, start, end - start, end - start, None))
    anchors: list[tuple[int, int]] = []
    at, tries = -1, ANCHOR_TRIES
    while tries and (at := disk.find(data, frame.MAGIC, at + 1)) >= 0:
        if at % frame.ALIGNMENT:
            continue
        found = frame.decode(data, at, segment.position_of(anchors[-1][0], at - anchors[-1][1])) if anchors else None
        if found is None:
            low = anchors[-1][1] + segment.UNIT if anchors else 0
            anchor = _anchor(data, at, low, hints)
            tries -= anchor is None
            if anchor and anchor[0] not in dict(anchors):
                anchors.append(anchor)
                at -= 1  # read it again, and skip its value
        else:
            at = at + frame.padded_size(found.length) - 1
    anchors = anchors or [(hints[0], 0)]
    ends = [*(at for _, at in anchors[1:]), end - start]
    for (number, first), last in zip(anchors, ends, strict=True):
        yield FoundSegment(number, file, start + first, last - first, last - first, None)


def _anchor(data: memoryview | bytes, at: int, low: int, hints: Sequence[int]) -> tuple[int, int] | None:
    """Return the segment (its number, and where it starts) in which the bytes at `at` are a valid frame."""
    head = bytes(data[at : at + frame.HEADER_SIZE])
    if len(head) < frame.HEADER_SIZE:
        return None
    _, _, _, _, _, length, durable, _ = frame.HEAD.unpack_from(head)
    body = bytes(data[at + frame.HEADER_SIZE : at + frame.HEADER_SIZE + length])
    if len(body) != length or 0 < length < BATCH_HEADER_SIZE:
        return None
    digest = batch_digest(body[PREFIX_SIZE:BATCH_HEADER_SIZE], memoryview(body)[BATCH_HEADER_SIZE:]) if length else 0
    covered = head[: frame.HEAD.size] + (body[:PREFIX_SIZE] if length else frame.NO_PREFIX)
    (chain,) = frame.CHAIN.unpack_from(head, frame.HEAD.size)
    durable_segment = segment.number_of(durable)
    near = [number + more for number in (*hints[:1], durable_segment) for more in range(ANCHOR_NUMBERS)]
    for number in dict.fromkeys([hints[0], durable_segment, *hints, *near]):
        for start in range(low, at - segment.HEADER_SIZE + 1, segment.UNIT):
            position = segment.position_of(number & 0xFFFF_FFFF, at - start)
            if hash64(covered + frame.TRAILER.pack(digest, position)) == chain:
                return number, start
    return None


# The path


def find_segment_path(
    known: dict[int, FoundSegment], sealed_at: JournalEnd | None
) -> tuple[list[PathSegment], list[int]]:
    """Return the path, oldest first, and the numbers of its missing segments."""
    numbers, missing = _candidates(known, sealed_at)
    path: list[PathSegment] = []
    bound = sealed_at
    while numbers:
        number = numbers.pop()
        piece = known[number]
        path.append(PathSegment(piece, bound if bound and segment.number_of(bound.position) == number else None))
        bound = piece.header and piece.header.previous
        if bound is not None:
            if not bound.position:
                break
            _skip_to(numbers, bound, known, missing)
    return path[::-1], missing


def _skip_to(numbers: list[int], bound: JournalEnd, known: dict[int, FoundSegment], missing: list[int]) -> None:
    """Advance to the segment in which `bound` lies, or to an older one if that is missing."""
    wanted = segment.number_of(bound.position)
    while numbers and numbers[-1] > wanted:
        numbers.pop()
    if wanted not in known:
        missing.append(wanted)


def _candidates(known: dict[int, FoundSegment], sealed_at: JournalEnd | None) -> tuple[list[int], list[int]]:
    numbers = sorted(known)
    if sealed_at is not None:
        last = segment.number_of(sealed_at.position)
        return [number for number in numbers if number <= last], [] if last in known else [last]
    while numbers and (is_empty(known[numbers[-1]]) or _is_orphan(known, known[numbers[-1]])):
        numbers.pop()
    return numbers, []


def is_empty(piece: FoundSegment) -> bool:
    return piece.header is None and next(valid_frames(data_of(piece), piece.number), None) is None


def _is_orphan(known: dict[int, FoundSegment], newest: FoundSegment) -> bool:
    """Return whether the end that a header names was overwritten: then its roll was never committed."""
    if newest.header is None or newest.header.link or not newest.header.predecessor:
        return False
    end, chain = newest.header.predecessor, newest.header.predecessor_chain
    before = known.get(segment.number_of(end))
    return before is not None and any(
        found.position < end <= found.end and (found.end, found.chain) != (end, chain)
        for found in valid_frames(data_of(before), before.number)
    )

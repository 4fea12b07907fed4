"""Segments: the header's bytes, and finding segments again in either layout."""

from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

import kafkalite
from kafkalite.config import MIB
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.segment import FIRST_SIZE, HEADER_SIZE, UNIT, Header, JournalEnd, Segments, decode_header
from kafkalite.system import disk
from kafkalite.system.platform import native
from tests.kit import golden
from tests.unit.storage.kit import hexdump

EXAMPLE = Header(bytes(range(16)), 3, FIRST_SIZE, 2, 1_357_041_600_000, 2 << 32 | 4096, 0x0123456789ABCDEF)
LINKED = EXAMPLE._replace(link=JournalEnd(1 << 32 | 8192, 0xFEDCBA9876543210))
CHECKED = segment.LINK_AT


def encoded(header: Header) -> bytes:
    return header.encode() + header.encode_link()


def test_layout() -> None:
    golden.compare(Path(__file__).parent / "golden" / "segment.hex", hexdump(encoded(LINKED)))


def test_round_trip() -> None:
    for header in (EXAMPLE, LINKED, EXAMPLE._replace(link=JournalEnd(0, 0))):
        assert decode_header(encoded(header) + b"frames") == header
        assert len(encoded(header)) == HEADER_SIZE


def test_every_flipped_bit_is_detected() -> None:
    data = bytearray(encoded(LINKED))
    for at in range(HEADER_SIZE):
        for bit in range(8):
            data[at] ^= 1 << bit
            assert decode_header(bytes(data)) == (None if at < CHECKED else EXAMPLE), (at, bit)
            data[at] ^= 1 << bit


def test_a_link_belongs_to_one_header() -> None:
    other = EXAMPLE._replace(number=4)
    assert decode_header(other.encode() + LINKED.encode_link()) == other


@pytest.mark.parametrize("size", [0, 8, CHECKED - 1, HEADER_SIZE - 1])
def test_truncated_header_is_rejected(size: int) -> None:
    assert decode_header(encoded(EXAMPLE)[:size]) is None


def test_two_headers_never_seed_the_same_chain() -> None:
    assert EXAMPLE.checksum != EXAMPLE._replace(number=4).checksum
    assert EXAMPLE.checksum == decode_header(encoded(LINKED)).checksum  # type: ignore[union-attr]


@given(st.integers(0, 2**32 - 1), st.integers(0, 2**32 - 1))
def test_a_position_is_number_and_byte(number: int, byte: int) -> None:
    position = segment.position_of(number, byte)
    assert segment.number_of(position) == number
    assert segment.byte_of(position) == byte


@given(st.integers(0, 1 << 30), st.integers(0, 1 << 30), st.integers(FIRST_SIZE, 1 << 30))
def test_a_segment_has_room_for_what_it_is_made_for(current: int, needed: int, greatest: int) -> None:
    size = segment.next_size(current, needed, greatest)
    assert size % UNIT == 0
    assert size >= HEADER_SIZE + needed
    assert size >= FIRST_SIZE


def test_segment_size_doubles_up_to_the_maximum() -> None:
    sizes = [FIRST_SIZE]
    for _ in range(8):
        sizes.append(segment.next_size(sizes[-1], 0, 64 * MIB))
    assert [size / MIB for size in sizes] == [0.5, 1, 2, 4, 8, 16, 32, 64, 64]


@pytest.fixture
def segments(path: Path) -> Segments:
    """Of an empty store: the superblock's place, and nothing else."""
    place = resolve(path)
    place.file.parent.mkdir(exist_ok=True)
    place.file.write_bytes(bytes(superblock.SIZE))
    return place.segments(EXAMPLE.store_id)


def begin(segments: Segments, number: int, size: int = FIRST_SIZE) -> Header:
    header = EXAMPLE._replace(number=number, size=size)
    fd, start, _held = segments.open(number, write=True)
    native.pwritev(fd, [header.encode()], start)
    return header


@pytest.mark.parametrize("zeros", [True, False])
def test_segments_are_prepared_begun_and_found(segments: Segments, zeros: bool) -> None:
    for number, size in ((1, FIRST_SIZE), (2, 2 * FIRST_SIZE), (3, FIRST_SIZE)):
        segments.prepare(number, size, zeros=zeros)
        begin(segments, number, size)
    regions = segments.regions()
    assert [region.number for region in regions] == [1, 2, 3]
    assert [region.size for region in regions] == [FIRST_SIZE, 2 * FIRST_SIZE, FIRST_SIZE]
    assert all(region.header for region in regions)


def test_a_file_never_ends_within_a_segment_that_is_being_prepared(
    segments: Segments, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An archiver that notes such a length would copy only a part of the segment."""
    file = path if segments.is_single_file else path / segment.file_name(1)
    length_before = disk.path_size(file)
    lengths = set()
    monkeypatch.setattr(disk, "on_fault_point", lambda _: lengths.add(disk.path_size(file)))

    segments.prepare(1, 3 * MIB, zeros=True)

    assert lengths == {length_before, length_before + 3 * MIB}


def test_prepared_segment_is_zeroed_and_has_no_header(segments: Segments) -> None:
    segments.prepare(1, FIRST_SIZE, zeros=True)
    assert [region for region in segments.regions() if region.header] == []
    fd, start, _held = segments.open(1, write=False)
    data = disk.read(fd, FIRST_SIZE, start)
    assert data[:8] == (segment.VACANT if segments.is_single_file else bytes(8))
    assert data[CHECKED:] == bytes(FIRST_SIZE - CHECKED)


def test_unfinished_preparation_is_overwritten(segments: Segments, monkeypatch: pytest.MonkeyPatch) -> None:
    segments.prepare(1, FIRST_SIZE, zeros=True)
    begin(segments, 1)
    monkeypatch.setattr(disk, "on_fault_point", _raise_at_flush)
    with pytest.raises(KeyboardInterrupt):
        segments.prepare(2, FIRST_SIZE, zeros=True)
    monkeypatch.setattr(disk, "on_fault_point", None)
    segments.prepare(2, 2 * FIRST_SIZE, zeros=True)
    begin(segments, 2, 2 * FIRST_SIZE)
    assert [region.size for region in segments.regions()] == [FIRST_SIZE, 2 * FIRST_SIZE]


def _raise_at_flush(step: str) -> None:
    if step == "flush":
        raise KeyboardInterrupt


def test_a_file_shorter_than_its_header_says_is_damage(segments: Segments, path: Path) -> None:
    segments.prepare(1, FIRST_SIZE, zeros=True)
    begin(segments, 1)
    file = path if path.is_file() else path / f"{1:020d}.segment"
    with file.open("r+b") as stream:
        stream.truncate(file.stat().st_size - 1)
    with pytest.raises(CorruptRecordError, match="segment 1"):
        segments.regions()


def test_a_segment_under_another_number_is_damage(tmp_path: Path) -> None:
    segments = segment.DirectorySegments(tmp_path / "superblock", EXAMPLE.store_id)
    segments.prepare(1, FIRST_SIZE, zeros=False)
    begin(segments, 1)
    segments.path(1).rename(segments.path(2))
    with pytest.raises(CorruptRecordError, match="says it is segment 1"):
        segments.regions()


def test_other_files_in_the_directory_are_no_segments(tmp_path: Path) -> None:
    for name in ("1.segment", f"{1:020d}.segment.bak", "notes.txt"):
        (tmp_path / name).write_bytes(EXAMPLE.encode())
    assert segment.DirectorySegments(tmp_path / "superblock", EXAMPLE.store_id).regions() == []


def test_a_removed_segment_is_gone_from_a_directory(tmp_path: Path) -> None:
    segments = segment.DirectorySegments(tmp_path / "superblock", EXAMPLE.store_id)
    segments.prepare(1, FIRST_SIZE, zeros=False)
    segments.remove([1])
    segments.remove([1])
    assert segments.regions() == []


def test_a_damaged_header_hides_its_own_segment_only(tmp_path: Path) -> None:
    file = tmp_path / "s.klite"
    file.write_bytes(bytes(superblock.SIZE))
    segments = segment.SingleFileSegments(file, EXAMPLE.store_id)
    for number in (1, 2, 3):
        segments.prepare(number, FIRST_SIZE, zeros=True)
        begin(segments, number)
    with file.open("r+b") as stream:
        stream.seek(superblock.SIZE + FIRST_SIZE + 20)
        stream.write(b"\xff")
    assert [(region.number, region.header is None) for region in segments.regions()] == [
        (segment.UNKNOWN, True), (1, False), (3, False),
    ]  # fmt: skip


def test_header_of_another_store_is_rejected(segments: Segments) -> None:
    segments.prepare(1, FIRST_SIZE, zeros=True)
    fd, start, _held = segments.open(1, write=True)
    native.pwritev(fd, [EXAMPLE._replace(number=1, store_id=bytes(16)).encode()], start)
    assert [region.header for region in segments.regions()] == [None]


def test_a_single_file_that_grows_while_it_is_walked_is_not_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process finishes a half prepared segment, and begins it."""
    file = tmp_path / "s.klite"
    read = disk.read
    file.write_bytes(bytes(superblock.SIZE + UNIT))
    ours, theirs = (segment.SingleFileSegments(file, EXAMPLE.store_id) for _ in range(2))

    def read_late(fd: int, size: int, at: int) -> bytes:
        monkeypatch.setattr(disk, "read", read)
        theirs.prepare(1, FIRST_SIZE, zeros=True)
        begin(theirs, 1)
        return read(fd, size, at)

    monkeypatch.setattr(disk, "read", read_late)
    assert [(region.number, region.size) for region in ours.regions()] == [(1, FIRST_SIZE)]


def test_an_older_walk_of_another_thread_hides_no_segment(tmp_path: Path) -> None:
    segments = single_file(tmp_path, FIRST_SIZE)
    segments._last_walk = segments.changes[0], {}  # as a walk that began before the first segment, and ends now
    assert segments.open(1, write=True)[1] == superblock.SIZE


def single_file(directory: Path, *sizes: int) -> segment.SingleFileSegments:
    """A file with segments of these sizes, each full of values that imitate the header of a later segment."""
    (directory / "s.klite").write_bytes(bytes(superblock.SIZE))
    segments = segment.SingleFileSegments(directory / "s.klite", EXAMPLE.store_id)
    for number, size in enumerate(sizes, 1):
        segments.prepare(number, size, zeros=True)
        begin(segments, number, size)
        fd, start, _held = segments.open(number, write=True)
        imitation = encoded(EXAMPLE._replace(number=99, size=UNIT)).ljust(UNIT, b"x")
        native.pwritev(fd, [imitation * (size // UNIT - 1)], start + UNIT)
    return segments


@pytest.mark.parametrize("zeros", [True, False])
@pytest.mark.parametrize("has_holes", [True, False])
def test_freed_ranges_are_zeroed_joined_split_and_reused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, zeros: bool, has_holes: bool
) -> None:
    if not has_holes:
        monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    segments = single_file(tmp_path, *[FIRST_SIZE] * 5)
    file = tmp_path / "s.klite"
    length = file.stat().st_size
    segments.remove([2, 3, 4])
    freed = file.read_bytes()[superblock.SIZE + FIRST_SIZE :][: 3 * FIRST_SIZE]
    assert segment.MAGIC not in freed
    assert len(freed.replace(b"\0", b"")) <= 3 * HEADER_SIZE
    for number, size in ((6, FIRST_SIZE + UNIT), (7, 2 * FIRST_SIZE - UNIT)):
        assert segments.fit(FIRST_SIZE, size, 1 << 30) == size
        segments.prepare(number, size, zeros=zeros)
        fd, start, _held = segments.open(number, write=False)
        assert disk.is_zeros(fd, start + HEADER_SIZE, start + size)
        begin(segments, number, size)
    assert [region.number for region in sorted(segments.regions(), key=lambda region: region.start)] == [1, 6, 7, 5]
    assert file.stat().st_size == length


def test_a_smaller_segment_is_preferred_to_a_longer_file(tmp_path: Path) -> None:
    segments = single_file(tmp_path, FIRST_SIZE, FIRST_SIZE)
    segments.remove([1])
    assert segments.fit(FIRST_SIZE, 4 * FIRST_SIZE, 1 << 30) == FIRST_SIZE
    assert segments.fit(2 * FIRST_SIZE, 4 * FIRST_SIZE, 1 << 30) == 4 * FIRST_SIZE
    assert segments.fit(2 * FIRST_SIZE, 4 * FIRST_SIZE, FIRST_SIZE) == 0


def test_a_range_with_a_damaged_header_is_not_reused(tmp_path: Path) -> None:
    segments = single_file(tmp_path, FIRST_SIZE)
    file = tmp_path / "s.klite"
    with file.open("r+b") as stream:
        stream.seek(superblock.SIZE)
        stream.write(b"\xff" * FIRST_SIZE)
    segments.prepare(2, FIRST_SIZE, zeros=True)
    assert segments.open(2, write=False)[1] == superblock.SIZE + FIRST_SIZE


@pytest.mark.parametrize("name", ["shop.klite", "shop"])
def test_opening_a_truncated_copy_names_repair(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    with kafkalite.connect(path) as store:
        store.topic("orders").append(b"tea")
    file = path if path.is_file() else min(path.glob("*.segment"))
    file.write_bytes(file.read_bytes()[: 5 * UNIT])
    resolve(path).index.unlink()  # A copy has no index.

    with pytest.raises(CorruptRecordError, match="kafkalite repair"):
        kafkalite.connect(path)

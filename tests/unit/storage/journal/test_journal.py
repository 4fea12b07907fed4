"""The journal: reading, searching and rewriting frames by position, and the error for a truncated file."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal import frame, journal, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.segment import FIRST_SIZE, Header
from kafkalite.system import disk
from tests.unit.storage.kit import batch

STORE_ID = bytes(range(16))


class Written:
    """A journal, and where its frames were put."""

    def __init__(self, path: Path) -> None:
        self.path = path
        place = resolve(path)
        place.file.parent.mkdir(exist_ok=True)
        place.file.write_bytes(bytes(superblock.SIZE))
        self.journal = Journal(place.segments(STORE_ID), STORE_ID)
        self.begin(Header(STORE_ID, 1, FIRST_SIZE, 0, 1, 0, 0))

    def begin(self, header: Header) -> None:
        self.journal.segments.prepare(header.number, header.size, zeros=True)
        self.journal.begin_segment(header)
        self.at = header.start
        self.chain = header.checksum

    def put(self, *data: bytes) -> int:
        """A batch at the end; returns its position."""
        sealed = batch(*data)
        position = self.at
        head, self.chain = frame.encode_batch(sealed, 16, 0, 0, frame.COMMIT, 0, self.chain, position)
        self._write([head, sealed.payload, frame.PADDING[sealed.size % frame.ALIGNMENT]])
        return position

    def roll(self) -> None:
        """END, and the next segment."""
        end, self.chain = frame.encode_end(0, self.chain, self.at)
        self._write([end])
        self.begin(self.journal.next_header(FIRST_SIZE, 0, self.at, self.chain))

    def _write(self, buffers: list[bytes]) -> None:
        size = sum(map(len, buffers))
        self.journal.write(self.at, buffers, size)
        self.at += size


@pytest.fixture
def written(path: Path) -> Iterator[Written]:
    fixture = Written(path)
    yield fixture
    fixture.journal.close()


def test_frames_are_read_where_they_were_written(written: Written) -> None:
    start = written.at
    chain = written.chain
    positions = [written.put(bytes([number]) * number) for number in range(50)]
    frames = list(written.journal.frames(start, chain))
    assert [stored.position for stored in frames] == positions
    assert frames[-1].end == written.at
    assert frames[-1].chain == written.chain
    for expected in frames:
        assert written.journal.frame(expected.position, expected.length) == expected
        assert written.journal.frame(expected.position, expected.length + 8) is None
    assert list(written.journal.search(start)) == frames


def test_iteration_stops_at_a_broken_chain(written: Written) -> None:
    start = written.at
    chain = written.chain
    first, second, third = (written.put(b"x") for _ in range(3))
    assert [stored.position for stored in written.journal.frames(start, chain)] == [first, second, third]
    assert list(written.journal.frames(start, chain ^ 1)) == []
    assert [stored.position for stored in written.journal.frames(start, chain, third)] == [first, second]
    written.journal.write(second + 50, [b"\xff"], 1)
    assert [stored.position for stored in written.journal.frames(start, chain)] == [first]
    assert [stored.position for stored in written.journal.search(start)] == [first, third]


def test_end_frame_ends_a_segment_despite_later_bytes(written: Written) -> None:
    start = written.at
    chain = written.chain
    written.put(b"before")
    stale = written.at + frame.HEADER_SIZE
    after = written.chain
    written.at = stale
    written.put(b"stale")
    written.at = stale - frame.HEADER_SIZE
    written.chain = after
    written.roll()
    assert [stored.kind for stored in written.journal.frames(start, chain)] == [frame.BATCH, frame.END]


def test_search_skips_frames_embedded_in_a_value(written: Written) -> None:
    start = written.at
    inner = b"".join(frame.encode_end(2**62, written.chain, written.at + shift)[0] for shift in range(0, 800, 8))
    outer = written.put(bytes(3), inner)
    assert [stored.position for stored in written.journal.search(start)] == [outer]
    written.journal.write(outer, [b"X"], 1)
    assert list(written.journal.search(start)) == []


def test_flush_covers_every_segment_in_the_range(written: Written, monkeypatch: pytest.MonkeyPatch) -> None:
    flushed: list[tuple[int, int]] = []
    start = written.at
    written.put(b"1")
    written.roll()
    written.roll()
    written.put(b"3")
    monkeypatch.setattr(disk, "flush", lambda fd: flushed.append(disk.identity(fd)))
    written.journal.flush(start, written.at)
    is_directory = isinstance(written.journal.segments, segment.DirectorySegments)
    assert len(set(flushed)) == len(flushed) == (3 if is_directory else 1)


def test_rewrite_preserves_the_bytes(written: Written) -> None:
    start = written.at
    chain = written.chain
    written.put(b"a" * 100)
    written.roll()
    written.put(b"b" * 100_000)
    before = [list(written.journal.frames(start, chain)), list(written.journal.search(segment.position_of(2, 96)))]
    written.journal.write_again(start, written.at)
    written.journal.write_again(written.at, written.at)
    assert [
        list(written.journal.frames(start, chain)),
        list(written.journal.search(segment.position_of(2, 96))),
    ] == before


@pytest.mark.parametrize("which", [0, 1, 2])
def test_a_damaged_frame_is_not_written_again(written: Written, which: int) -> None:
    start = written.at
    positions = [written.put(b"value") for _ in range(3)]
    written.journal.write(positions[which] + 45, [b"\xff"], 1)
    with pytest.raises(CorruptRecordError, match="no longer verifies"):
        written.journal.write_again(start, written.at)


def test_short_writes_are_continued(written: Written, monkeypatch: pytest.MonkeyPatch) -> None:
    real = disk._pwritev
    taken = []

    def short(fd: int, buffers: list[bytes], position: int) -> int:
        taken.append(position)
        return real(fd, [b"".join(bytes(buffer) for buffer in buffers)[:7]], position)

    monkeypatch.setattr(disk, "_pwritev", short)
    start = written.at
    chain = written.chain
    position = written.put(b"value", b"", b"another")
    monkeypatch.undo()
    assert len(taken) > 10
    assert [stored.position for stored in written.journal.frames(start, chain)] == [position]


def test_more_buffers_than_iov_max(written: Written) -> None:
    pieces = [bytes([number % 256]) * (number % 3) for number in range(5000)]
    written.journal.write(written.at, pieces, sum(map(len, pieces)))
    whole = b"".join(pieces)
    assert written.journal.read(written.at, len(whole)) == whole


def test_file_truncated_under_its_map_raises_instead_of_crashing(written: Written, path: Path) -> None:
    position = written.put(b"value")
    assert written.journal.frame(position, batch(b"value").size)
    file = path if path.is_file() else path / f"{1:020d}.segment"
    os.truncate(file, 4096)
    with pytest.raises(CorruptRecordError, match="truncated"):
        written.journal.read(position, 100)
    fresh = Journal(written.journal.segments, STORE_ID)
    with pytest.raises(CorruptRecordError, match="segment 1"):
        fresh.read(position, 100)


@pytest.mark.parametrize(
    ("position", "length"), [(segment.position_of(9, 96), 8), (segment.position_of(1, FIRST_SIZE - 4), 8)]
)
def test_reading_a_missing_range_is_an_error(written: Written, position: int, length: int) -> None:
    with pytest.raises(CorruptRecordError, match="segment"):
        written.journal.read(position, length)


def test_a_segment_of_another_store_is_not_read(written: Written) -> None:
    stranger = Journal(written.journal.segments, bytes(16))
    with pytest.raises(CorruptRecordError, match="no valid header"):
        stranger.header(1)


def test_more_segments_than_are_kept_open(written: Written, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "MAX_MAPS", 2)
    monkeypatch.setattr(journal, "MAX_FILES", 2)
    positions = []
    for _ in range(6):
        positions.append(written.put(b"value"))
        written.roll()
    for _ in range(2):
        for position in positions:
            assert written.journal.frame(position, batch(b"value").size) is not None
    written.journal.flush(positions[0], written.at)
    written.journal.write_again(positions[0], written.at)
    assert len(written.journal._maps) <= 2
    assert len(written.journal._files) <= 2


def test_all_stores_of_a_process_share_the_limit_of_maps(written: Written, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "MAX_MAPS", 6)
    positions = []
    for _ in range(6):
        positions.append(written.put(b"value"))
        written.roll()
    others = [Journal(resolve(written.path).segments(STORE_ID), STORE_ID) for _ in range(3)]
    for handle in (written.journal, *others):
        assert all(handle.frame(position, batch(b"value").size) is not None for position in positions)
    assert sum(len(opened._maps) for opened in (written.journal, *others)) <= 6
    for handle in others:
        handle.close()


def test_a_file_that_another_thread_drops_stays_open_while_it_is_written(
    written: Written, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between the look-up of a descriptor and the write, its number would become another file's."""
    written.put(b"before")
    others: list[int] = []

    def drop(step: str) -> None:
        if step == "write" and not others:
            written.journal._release()
            others.extend(disk.open_file(tmp_path / f"other-{number}", write=True, create=True) for number in range(9))

    monkeypatch.setattr(disk, "on_fault_point", drop)
    position = written.put(b"value")
    monkeypatch.setattr(disk, "on_fault_point", None)
    assert [disk.file_size(fd) for fd in others] == [0] * 9
    assert written.journal.frame(position, batch(b"value").size) is not None
    for fd in others:
        disk.close(fd)


@pytest.mark.needs("proc")
def test_a_mapped_segment_takes_one_descriptor(written: Written, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "MAX_FILES", 2)
    positions = []
    for _ in range(20):
        positions.append(written.put(b"value"))
        written.roll()
    before = len(list(Path("/proc/self/fd").iterdir()))
    written.journal.close()
    fresh = Journal(resolve(written.path).segments(STORE_ID), STORE_ID)
    for position in positions:
        assert fresh.frame(position, batch(b"value").size) is not None
    assert len(fresh._maps) == 20
    assert len(list(Path("/proc/self/fd").iterdir())) <= before + 20
    fresh.close()


@pytest.mark.parametrize("is_reused", [False, True], ids=["closed", "reused"])
def test_a_read_does_not_use_a_descriptor_that_is_being_closed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_reused: bool
) -> None:
    """Closing a descriptor lets other threads run. They may read, and may open a file that gets its number."""
    written = Written(tmp_path / "store")
    close = disk.close
    seen = list[object]()
    position = written.put(b"a")
    expected = written.journal.read(position, 64)
    closing = written.journal._file(1)[0]
    (other := tmp_path / "other").write_bytes(b"the application's own file")

    def close_and_read(fd: int) -> None:
        if fd != closing or seen:
            close(fd)
            return
        with other.open("rb", buffering=0) as file:
            if is_reused:
                os.dup2(file.fileno(), fd)
            else:
                close(fd)
            try:
                seen.append(written.journal.read(position, 64))
            except (OSError, CorruptRecordError) as error:
                seen.append(repr(error))
            seen.append(file.tell())
        if is_reused:
            close(fd)

    with monkeypatch.context() as patch:
        patch.setattr(disk, "close", close_and_read)
        for _ in range(journal.MAX_FILES):
            written.roll()
    written.journal.close()
    assert seen == ([] if disk.MAPS_PIN_SPACE else [expected, 0])  # without a map, the file stays open

"""One test for each failure that broke a simpler design. The module docstrings of `storage/` state the rules."""

import random
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import CorruptRecordError
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.place import resolve
from tests.unit.storage.kit import (
    LOG,
    Fault,
    Killed,
    abandon,
    append,
    copied,
    flip,
    frames_of,
    marked_open,
    patch,
    reboot,
    sized,
    state_of,
    values,
    where,
)


def test_rebuild_ignores_frames_after_a_truncation(path: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Frames after a cut reached the disk all the same: a later scan must not follow them into the past."""
    store = kafkalite.connect(path)
    for name in (b"A", b"B"):
        store.topic("t").append(name)
    acknowledged = engine_of(store).index.positions().tail
    for name in (b"C", b"D"):
        engine_of(store).committer.submit([append(name)], 60)
    whole = [(stored.position, stored.end) for stored in frames_of(path, LOG)][2:]
    place = copied(path, tmp_path, "copy")
    abandon(store)

    # C and D are lost, and E takes the offset of C.
    kept = [_bytes(place, start, end) for start, end in whole]
    patch(place, acknowledged, bytes(whole[-1][1] - acknowledged))
    with kafkalite.connect(place) as cut:
        assert values(cut) == [b"A", b"B"]
        appended = cut.topic("t").append(b"E")
        assert appended.offset == 2

    # The frames of C and D reappear.
    for (start, _), data in zip(whole, kept, strict=True):
        patch(place, start, data)

    for era in range(2, 4):
        reboot(monkeypatch)
        resolve(place).index.unlink()
        with marked_open(place) as store:
            assert values(store) == [b"A", b"B", b"E"]
            assert state_of(place).era == era
            assert store.check().ok


def _bytes(path: Path, start: int, end: int) -> bytes:
    file, at = where(path, start)
    return file.read_bytes()[at : at + end - start]


def test_search_finds_frames_after_a_damaged_one(path: Path, tmp_path: Path) -> None:
    """One bit of a middle frame's header: what follows is found though its neighbor is broken."""
    store = kafkalite.connect(path)
    for name in (b"A", b"B", b"C"):
        store.topic("t").append(name)
    frames = frames_of(path, LOG)
    place = copied(path, tmp_path, "copy")
    assert store.check().ok
    store.close()
    for at in (0, 5, 15, 23, 31, 39):
        flip(place, frames[1].position + at)
        with pytest.raises(CorruptRecordError):
            kafkalite.connect(place)
        flip(place, frames[1].position + at)
    with kafkalite.connect(place) as again:
        assert values(again) == [b"A", b"B", b"C"]
        assert again.check().ok


def test_search_ignores_frames_embedded_in_a_torn_value(path: Path, tmp_path: Path) -> None:
    """A torn last frame whose value holds frames, whole and aligned, that claim to be durable far ahead."""
    store = kafkalite.connect(path)
    store.topic("t").append(b"A")
    at = engine_of(store).index.positions().tail
    for position in range(at, at + 512, 8):
        inner = b"".join(frame.encode_end(2**62, number, position)[0] for number in range(3))
        engine_of(store).committer.submit([append(bytes(position % 8), inner)], 60)
    copy = b"".join(_bytes(path, stored.position, stored.end) for stored in frames_of(path, LOG))
    engine_of(store).committer.submit([append(copy)], 60)
    last = frames_of(path, LOG)[-1]
    place = copied(path, tmp_path, "copy")
    store.flush()
    assert store.check().ok
    store.close()
    flip(place, last.position + 10)
    with kafkalite.connect(place) as again:
        assert values(again)[0] == b"A"
        assert copy not in values(again)
        assert again.check().ok


def test_uncommitted_frames_never_duplicate_an_offset(path: Path, tmp_path: Path) -> None:
    """Killed between the journal's write and the index' commit, then a roll, then a rebuild: no offset twice."""
    store = kafkalite.connect(path)
    engine = engine_of(store)
    engine.allocator.is_preparing = True
    topic = store.topic("t")
    topic.append_many([b"committed"] * 10)

    with pytest.raises(Killed), Fault(2, Killed):
        engine.commit(append(*[b"orphan"] * 10))
    assert frames_of(path, LOG)[-1].position == engine.index.positions().tail

    # A batch of a segment's size forces a roll.
    engine.allocator.prepare_ahead()
    large = sized(engine.index.positions().segment_size)
    committed = engine.commit(Operation([Append(LOG, large)]))
    assert committed.offsets == [10]
    topic.append(b"last")
    expected = values(store)

    place = copied(path, tmp_path, "copy")
    assert store.check().ok
    store.close()
    with kafkalite.connect(place) as again:
        assert values(again) == expected
        assert [record.offset for record in again.topic("t").read()] == list(range(12))
        assert again.check().ok


def test_torn_index_pages(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A power cut leaves each page of the index old or new: it is not even opened, the answers are right."""
    store = kafkalite.connect(path, durability="none")
    topic = store.topic("t", partitions=5)
    for number in range(300):
        topic.append(b"%d" % number)

    old = resolve(path).index.read_bytes()
    for number in range(300, 500):
        topic.append(b"%d" % number)
    expected = values(store)
    new = resolve(path).index.read_bytes()
    abandon(store)

    random_ = random.Random(1)
    for share in (0.02, 0.5, 0.98):
        pages = [
            (new if random_.random() < share or at >= len(old) else old)[at : at + 4096]
            for at in range(0, len(new), 4096)
        ]
        resolve(path).index.write_bytes(b"".join(pages))

        reboot(monkeypatch)
        store = kafkalite.connect(path)
        assert values(store) == expected
        assert store.check().ok
        abandon(store)


def test_idle_iterator_holds_no_snapshot(path: Path) -> None:
    """An iterator that is not asked for more holds no snapshot: the index' pages are used again."""
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t")
        topic.append_many([b"x"] * 10)
        iterator = topic.read()
        next(iterator)
        for _ in range(200):
            topic.append(b"y")
        readers = engine_of(store).index.env.readers()
        assert all(slot.endswith(" -") for slot in readers.splitlines()[1:])
        assert len(list(iterator)) == 9
        assert store.check().ok

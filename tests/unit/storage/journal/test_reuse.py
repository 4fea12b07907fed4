"""Freed segments leave nothing behind, and a single file reuses their ranges."""

import random
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, StoreFailedError
from kafkalite.formats.records import native
from kafkalite.storage.catalog import FIRST_USER_LOG
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import FIRST_SIZE, UNIT
from kafkalite.system import disk
from tests.kit import independent_reader
from tests.kit.imitation import FORGED, imitation
from tests.unit.storage.kit import abandon, copied, flip, frames_of, regions_of, values

Open = Callable[..., kafkalite.Store]
VALUE_BYTES = 60_000
ROUNDS = 6


def churned(open_store: Open, path: Path) -> kafkalite.Store:
    """A store whose first segment stays in use, while many later ones were filled with imitations and freed."""
    store = open_store(path, segment_bytes=FIRST_SIZE, durability="none")
    store.topic("t").append_many([b"kept" * 100_000])
    clicks = store.topic("clicks", retention_bytes=1)
    for _ in range(ROUNDS):
        for _ in range(12):
            clicks.append(imitation(store, "t", VALUE_BYTES))
        store.compact()
    store.topic("t").append(b"last")
    return store


def length_of(path: Path) -> int:
    return sum(file.stat().st_size for file in ([path] if path.is_file() else path.glob("*.segment")))


@pytest.mark.parametrize("has_holes", [True, False])
def test_a_store_its_backup_and_its_rebuild_stay_short_beside_a_permanent_topic(
    open_store: Open, path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_holes: bool
) -> None:
    if not has_holes:
        monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    store = churned(open_store, path)
    assert regions_of(path)[-1].number > 8
    backup = tmp_path / f"backup{path.suffix}"
    rebuilt = copied(path, tmp_path, "rebuilt")
    store.backup(backup)
    assert length_of(path) < 6 * FIRST_SIZE
    assert length_of(backup) < 4 * FIRST_SIZE
    expected = values(store), values(store, "clicks")
    for location in (backup, rebuilt):
        assert [record[3] for record in independent_reader.read(location)["t", 0]] == expected[0]
        again = open_store(location)
        assert (values(again), values(again, "clicks")) == expected


def test_no_imitation_and_no_old_record_appears_whichever_header_is_damaged(open_store: Open, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    store = churned(open_store, path)
    expected = values(store), values(store, "clicks")
    abandon(store)
    data = path.read_bytes()
    with path.open("rb") as file:
        ranges = list(segment.walk(file.fileno(), None))
    assert sum(data.startswith(segment.MAGIC, at) for at in range(0, len(data), UNIT)) > len(ranges), "none is aligned"
    assert segment.FREE in {region.number for region in ranges}
    for damaged_region in ranges:
        damaged = tmp_path / f"{damaged_region.start}.klite"
        damaged.write_bytes(data[: damaged_region.start + 30] + b"\xff" + data[damaged_region.start + 31 :])
        if damaged_region.header:
            with pytest.raises(CorruptRecordError):
                kafkalite.connect(damaged)
            kafkalite.repair(damaged)
        with kafkalite.connect(damaged) as again:
            assert (values(again), values(again, "clicks")) == expected
            assert again.topics() == ["clicks", "t"]


@pytest.mark.usefixtures("regular_first_segment")
def test_a_damaged_link_is_reported_and_repaired(open_store: Open, path: Path, tmp_path: Path) -> None:
    store = churned(open_store, path)
    expected = values(store)
    damaged = copied(path, tmp_path, "damaged")
    (linked,) = (candidate for candidate in regions_of(damaged) if candidate.header and candidate.header.link)
    flip(damaged, segment.position_of(linked.number, segment.LINK_AT + 3))
    with pytest.raises(CorruptRecordError):
        kafkalite.connect(damaged)
    kafkalite.repair(damaged)
    assert values(open_store(damaged)) == expected


def test_a_link_whose_flush_failed_is_written_again_before_anything_is_freed(
    open_store: Open, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path, segment_bytes=FIRST_SIZE)
    clicks = store.topic("clicks", retention_bytes=1)
    steps = list[str]()
    for _ in range(4):
        clicks.append(bytes(200_000))
    link = Journal.link

    def fail(self: Journal, header: segment.Header, end: segment.JournalEnd) -> None:
        steps.append("link")
        link(self, header, end)
        if len(steps) == 1:
            raise StoreFailedError("the flush failed")

    monkeypatch.setattr(Journal, "link", fail)
    with pytest.raises(StoreFailedError):
        store.compact()
    assert store.compact().freed_bytes
    assert steps == ["link", "link"]


@pytest.mark.usefixtures("regular_first_segment")
def test_a_reader_with_an_old_map_never_gets_a_value_that_imitates_its_frame(
    open_store: Open, tmp_path: Path, seed: int
) -> None:
    """The reader is in another process, which has its own maps and has located the segment before it was reused."""
    path = tmp_path / "s.klite"
    store = open_store(path, segment_bytes=FIRST_SIZE, durability="none")
    gone = store.topic("gone")
    engine = engine_of(store)
    for _ in range(3):
        gone.append(random.Random(seed).randbytes(200_000))

    # Save the maps of a reader that has read a frame of the first segment.
    old = frames_of(path, FIRST_USER_LOG)[1]
    maps = {}
    engine.journal.frame(old.position, old.length)
    maps.update(engine.journal._maps)
    start = regions_of(path)[0].start

    # Append until a new segment reuses the first one's range of the file.
    store.delete_topic("gone")
    later = store.topic("later")
    while engine.journal.segments.open(segment.number_of(engine.positions().tail), write=False)[1] != start:
        later.append(bytes(200_000))

    batch = native.encode([FORGED.ljust(200_000)], base_timestamp=1)
    head, _ = frame.encode_batch(batch, FIRST_USER_LOG, 1, 0, frame.COMMIT, 0, 0, old.position)
    with path.open("r+b") as file:  # as the next value could
        file.seek(start + segment.byte_of(old.position))
        file.write(head + batch.payload)

    engine.journal._maps.update(maps)
    with pytest.raises(CorruptRecordError, match="segment 1 is missing"):
        engine.journal.frame(old.position, old.length)

    # Erase what follows the tail, before the store is closed.
    with path.open("r+b") as file:
        file.seek(start + segment.byte_of(engine.positions().tail))
        file.write(bytes(FIRST_SIZE - segment.byte_of(engine.positions().tail)))


def test_a_lookup_never_gets_bytes_from_a_range_that_was_reused_during_its_read(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The checksums have no secret, so a value in a reused range can imitate the frame that the lookup wants."""
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", key_index=True)
    topic.append(b"x" * len(FORGED), key=b"k")
    topic.get(b"k")  # This opens the segment.
    (genuine,) = frames_of(store.path, FIRST_USER_LOG)
    batch = native.encode([FORGED], keys=[b"k"], base_timestamp=1)
    head, _ = frame.encode_batch(batch, FIRST_USER_LOG, 0, 0, frame.COMMIT, 0, 0, genuine.position)
    real_read = disk.read

    def read_during_reuse(*_: int) -> bytes:
        monkeypatch.setattr(disk, "read", real_read)
        engine_of(store).journal.segments.changes[0] += 1
        return head + batch.payload

    monkeypatch.setattr(disk, "read", read_during_reuse)

    record = topic.get(b"k")

    assert record is not None
    assert record.value == b"x" * len(FORGED)

"""Repair: each kind of damage gives exactly the right report."""

import errno
import os
import re
import shutil
import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import (
    CorruptRecordError,
    NotAStoreError,
    StoreBusyError,
    StoreLocationError,
    StoreNotFoundError,
    StorePermissionError,
)
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import seal
from kafkalite.reports import DamagedRange, LogRange
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.cleaner.segment_space import _append_state
from kafkalite.storage.index import index
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair import repair as repair_module
from kafkalite.system import disk
from tests.kit import small_store
from tests.unit.storage.kit import (
    LOG,
    abandon,
    copied,
    flip,
    frames_of,
    marked_open,
    patch,
    reboot,
    state_of,
    values,
    where,
)
from tests.unit.storage.repair.repair_kit import BODY, NOON, assert_sound, batch_at, image, read, reported, shop

LOG_ID = 10
"""A byte of a frame that is of its log id."""


def zero(path: Path, start: int, end: int) -> None:
    patch(path, start, bytes(end - start))


# Nothing, or only the index


def test_healthy_store_is_unchanged(path: Path) -> None:
    shop(path)
    before = image(path)
    report = kafkalite.repair(path)
    assert report.ok is True
    assert report.outcome == "healthy"
    assert report.kept is None
    assert "is healthy" in str(report)
    assert image(path) == before
    assert_sound(path)


def test_missing_index_is_rebuilt(path: Path, tmp_path: Path) -> None:
    path = copied(shop(path), tmp_path / "there", "copy")
    report = reported(path)
    assert report.outcome == "index"
    assert report.problems == ["the index is missing"]
    assert report.kept is None


def test_index_with_damaged_pages_is_rebuilt(path: Path) -> None:
    shop(path)
    file = resolve(path).index
    for at in (0, 16, 4096, 9000, 20_000):
        data = bytearray(file.read_bytes())
        data[at : at + 3000] = os.urandom(len(data[at : at + 3000]))
        file.write_bytes(data)
        report = kafkalite.repair(path)
        assert report.outcome == "index"
        assert_sound(path)


def test_index_that_crashes_its_reader_is_rebuilt(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shop(path)
    monkeypatch.setattr("kafkalite.storage.repair.check.helper_command", lambda _: [sys.executable, "-c", "1 / 0"])
    report = kafkalite.repair(path)
    (problem,) = report.problems
    assert re.search(r"index cannot be read.* status 1$", problem)
    monkeypatch.undo()
    assert_sound(path)


def test_index_with_a_wrong_row_is_rebuilt(path: Path) -> None:
    shop(path)
    store = marked_open(path)
    with engine_of(store).index.begin(write=True) as transaction:
        transaction.put(index.topic_key("ghost"), b"\x80")
    abandon(store)  # the machine runs on: the index is trusted
    report = kafkalite.repair(path)
    assert report.outcome == "index"
    (problem,) = report.problems
    assert re.match(rf"index, topics: .*{index.topic_key('ghost').hex()} is not in", problem)
    assert_sound(path)


def test_torn_tail_is_truncated_as_on_open(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(shop(path))
    store.topic("t").append(b"torn", partition=0)
    abandon(store)
    reboot(monkeypatch)
    patch(path, batch_at(path, LOG, 5) + 60, b"torn")
    report = reported(path)
    assert report.outcome == "index"
    assert report.lost == []
    assert report.kept is None
    assert read(path) == [b"0", b"2", b"4", b"both", b"last", b"1", b"3", b"5", b"both", b"last"]


def test_an_unfinished_commit_after_a_lost_batch_does_not_count(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t", partitions=2)
    topic.append(b"lost", partition=0)
    topic.append(b"kept", partition=1)
    with store.transaction() as transaction:
        transaction.send(topic, b"unfinished", partition=0)
        transaction.send(topic, b"unfinished", partition=1)
    abandon(store)
    reboot(monkeypatch)
    *catalog_frames, lost, kept, _, unwritten = frames_of(path)
    zero(path, unwritten.position, unwritten.end)
    zero(path, lost.position, lost.end)

    report = reported(path)

    assert report.batches == len(catalog_frames) + 1
    assert report.bytes == sum(frame.length for frame in (*catalog_frames, kept))
    assert report.lost == [LogRange(LOG, 0, 0, "t", 0)]
    with kafkalite.connect(path) as store:
        assert store.topic("t").append(b"new", partition=0).offset == 1


# One damage


def test_flipped_bit_loses_only_its_batch(path: Path) -> None:
    at = batch_at(shop(path), LOG + 1, 1)
    size = next(stored.end - stored.position for stored in frames_of(path) if stored.position == at)
    flip(path, at + BODY)

    report = reported(path)

    assert report.outcome == "journal"
    assert report.lost == [LogRange(LOG + 1, 1, 1, "t", 1)]
    assert report.damages == [DamagedRange(1, segment.byte_of(at), size, "no valid frame")]
    assert report.damaged_bytes == size
    assert report.torn == []
    assert report.recovered == []
    assert report.is_exact is True
    assert "lost: topic 't', partition 1: offsets 1 to 1" in str(report)

    with kafkalite.connect(path, create=False) as store:
        records = list(store.topic("t").read(1))
        assert [(record.offset, record.value) for record in records] == [
            (0, b"1"),
            (2, b"5"),
            (3, b"both"),
            (4, b"last"),
        ]
        assert [record.offset for record in store.topic("t").read(1, start=1)] == [2, 3, 4]
        assert store.settings["durability"] == "interval"
        checked = store.check()
        assert checked.lost == [LogRange(LOG + 1, 1, 1, "t", 1)]
        assert "repair: topic 't', partition 1: offsets 1 to 1" in str(checked)

        appended = store.topic("t").append(b"new", partition=1)
        assert appended.offset == 5

    assert report.kept == path.with_name(f"{path.name}.damaged-1")
    assert report.kept.exists()


def test_damage_in_a_partition_that_was_added_is_named_and_the_topic_keeps_all_of_them(path: Path) -> None:
    with kafkalite.connect(shop(path)) as store:
        store.topic("between")
        topic = store.topic("t")
        topic.alter(partitions=4)
        for number in range(4):
            topic.append(b"%d" % number, partition=3)
        assert topic._state.log_id(3) == LOG + 4
    flip(path, batch_at(path, LOG + 4, 1) + BODY)
    report = reported(path)
    assert report.lost == [LogRange(LOG + 4, 1, 1, "t", 3)]
    assert "lost: topic 't', partition 3: offsets 1 to 1" in str(report)
    with kafkalite.connect(path, create=False) as store:
        topic = store.topic("t")
        assert topic.partition_count == 4
        assert [(record.offset, record.value) for record in topic.read(3)] == [(0, b"0"), (2, b"2"), (3, b"3")]
        topic.alter(partitions=5)
        assert topic.append(b"new", partition=4).offset == 0


def test_the_original_is_kept_with_its_index_and_can_still_be_read(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 0) + BODY)
    files = image(path)
    report = kafkalite.repair(path)
    assert report.kept is not None
    kept = {
        file.name.replace(report.kept.name, path.name): file.read_bytes() for file in small_store.files_of(report.kept)
    }
    assert kept == files
    with kafkalite.connect(report.kept, create=False) as store:
        assert store.topic("t").read(1).__next__().value == b"1"
        with pytest.raises(CorruptRecordError):
            list(store.topic("t").read(0))
    assert_sound(path)


def test_rest_of_a_torn_commit_is_kept_and_reported(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 3) + BODY)
    report = reported(path)
    assert report.lost == [LogRange(LOG, 3, 3, "t", 0)]
    (torn,) = report.torn
    assert torn.kept == (LogRange(LOG + 1, 3, 3, "t", 1),)
    assert torn.is_certain is True
    assert re.search(r"torn: .*segment 1", str(report))


def test_a_commit_whose_last_frame_is_damaged_is_torn_too(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG + 1, 3) + BODY)
    report = reported(path)
    assert [torn.kept for torn in report.torn] == [(LogRange(LOG, 3, 3, "t", 0),)]


def test_offsets_at_the_end_of_a_log_are_known_from_the_damaged_header(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 4) + BODY)
    report = reported(path)
    assert report.lost == [LogRange(LOG, 4, 4, "t", 0)]
    assert report.is_exact is True
    with kafkalite.connect(path, create=False) as store:
        assert store.topic("t").append(b"new", partition=0).offset == 5
        assert store.check().ok


def test_untraceable_damage_is_reported_as_inexact(path: Path) -> None:
    at = batch_at(shop(path), LOG + 1, 4)
    zero(path, at, at + BODY)
    report = reported(path)
    assert report.lost == []
    assert report.is_exact is False
    assert "may be lost undetected" in str(report)


@pytest.mark.parametrize("both", [True, False])
def test_logs_of_a_lost_catalog_become_recovered_topics(path: Path, both: bool) -> None:
    facts = frames_of(shop(path), 0)
    for fact in facts if both else facts[-1:]:
        flip(path, fact.position + BODY)
    report = reported(path)
    assert report.recovered == ["recovered-log-16", "recovered-log-17"]
    assert report.lost == [LogRange(0, 0 if both else 1, 3, None, None)]
    assert "in the topic 'recovered-log-16'" in str(report)
    assert "topics may be back" in str(report)
    with kafkalite.connect(path, create=False) as store:
        assert store.topics() == ["recovered-log-16", "recovered-log-17"]
        assert values(store, "recovered-log-17") == [b"1", b"3", b"5", b"both", b"last"]
        assert store.settings["durability"] == ("commit" if both else "interval")
        assert store.topic("new")._state.log_ids[0] == 18
        assert store.check().ok


def test_a_deleted_topic_does_not_come_back(path: Path) -> None:
    with kafkalite.connect(path) as store:
        for name in ("gone", "t"):
            store.topic(name).append(b"1")
            store.topic(name).append(b"2")
        store.delete_topic("gone")
    flip(path, batch_at(path, LOG + 1, 0) + BODY)
    report = reported(path)
    assert report.lost == [LogRange(LOG + 1, 0, 0, "t", 0)]
    assert report.recovered == []
    with kafkalite.connect(path, create=False) as store:
        assert store.topics() == ["t"]
        assert any("deleted topics" in line for line in kafkalite.check(path).notes)


def test_damage_in_a_deleted_topic_loses_nothing(path: Path) -> None:
    with kafkalite.connect(path) as store:
        for number in range(3):
            store.topic("gone").append(b"%d" % number)
        store.delete_topic("gone")
    flip(path, batch_at(path, LOG, 1) + BODY)
    report = reported(path)
    assert report.outcome == "journal"
    assert report.lost == []
    assert report.recovered == []


def test_a_damaged_log_id_names_no_new_log(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"1")
        store.topic("t").append(b"2")
    flip(path, batch_at(path, LOG, 0) + LOG_ID)
    report = reported(path)
    assert report.lost == [LogRange(LOG, 0, 0, "t", 0)]
    assert report.recovered == []
    assert_sound(path)


# Superblock, headers, segments


def test_store_id_is_recovered_from_segments_without_a_superblock(path: Path) -> None:
    before = read(shop(path))
    store_id = state_of(path).store_id
    file = resolve(path).file
    with file.open("r+b") as stream:
        stream.write(os.urandom(superblock.SIZE))
    report = reported(path)
    assert report.outcome == "journal"
    assert report.lost == []
    assert report.is_exact is False
    assert read(path) == before
    assert state_of(path).store_id == store_id


def test_a_missing_superblock_file(tmp_path: Path) -> None:
    path = shop(tmp_path / "store")
    before = read(path)
    (path / "superblock").unlink()
    assert reported(path).problems == ["superblock is missing"]
    assert read(path) == before


def test_damaged_superblock_half_is_rewritten(path: Path) -> None:
    shop(path)
    flip_file(resolve(path).file, 4096 * ((state_of(path).write_number + 1) % 2) + 100)
    report = reported(path)
    assert report.outcome == "index"
    assert "superblock is damaged" in report.problems[-1]


def flip_file(file: Path, at: int) -> None:
    data = bytearray(file.read_bytes())
    data[at] ^= 1
    file.write_bytes(data)


def test_damaged_segment_header_loses_no_records(path: Path) -> None:
    small_store.make(path)
    truth = small_store.derive(path)
    for number in (1, 2):
        flip(path, segment.position_of(number, 40))
    report = reported(path)
    assert report.lost == []
    assert report.recovered == []
    assert len(report.damages) == 2
    assert all("segment's header" in damage.what for damage in report.damages)
    assert small_store.derive(path) == truth


def test_headers_of_a_repaired_store_are_found_by_the_frames_when_all_else_is_gone(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    small_store.make(path)
    flip(path, frames_of(path)[-1].position + BODY)
    kafkalite.repair(path)
    truth = small_store.derive(path)
    (first, *_) = {stored.position >> 32 for stored in frames_of(path)}
    assert first > 2
    flip(path, segment.position_of(first, 40))
    with path.open("r+b") as stream:
        stream.write(bytes(superblock.SIZE))
    report = reported(path)
    assert small_store.derive(path) == truth
    assert report.damages[0].segment == first


def test_a_missing_segment(tmp_path: Path) -> None:
    path = tmp_path / "s"
    truth = small_store.make(path).answer
    (path / f"{2:020d}.segment").unlink()
    report = reported(path)
    assert report.damages == [DamagedRange(2, 0, 0, "the segment is missing")]
    assert report.is_exact is False
    left = small_store.derive(path)
    assert left == {log_id: [row for row in rows if row in left[log_id]] for log_id, rows in truth.items()}
    assert len(left[16]) == len(truth[16])


def test_a_truncated_segment(path: Path) -> None:
    small_store.make(path)
    last = max(stored.position for stored in frames_of(path))
    file, at = where(path, last)
    os.truncate(file, at + 50)
    report = reported(path)
    assert report.damages[-1].what.startswith("the segment ends")
    assert report.damages[-1].byte == segment.byte_of(last)


def test_misnamed_segment_counts_as_missing(tmp_path: Path) -> None:
    path = tmp_path / "s"
    small_store.make(path)
    shutil.copy(path / f"{1:020d}.segment", path / f"{2:020d}.segment")
    report = reported(path)
    assert report.segments == 2
    assert any(damage.segment == 2 for damage in report.damages)


def test_frames_truncated_by_an_earlier_recovery_do_not_return(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path, durability="none")
    topic = store.topic("t")
    for number in range(4):
        topic.append(b"old %d" % number)
    abandon(store)
    flip(path, batch_at(path, LOG, 1) + BODY)  # nobody witnesses it: a torn end, and old 2 and 3 are cut with it
    reboot(monkeypatch)
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"new 1", b"new 2"])
        store.topic("t").append(b"new 3")
    header = max(region.number for region in repair_module.Salvage(resolve(path)).segments.values() if region.header)
    flip(path, segment.position_of(header, 70))  # and now nothing says where that was
    report = reported(path)
    assert read(path) == [b"old 0", b"new 1", b"new 2", b"new 3"]
    assert report.lost == []


def test_unreadable_batch_is_discarded(path: Path) -> None:
    store = kafkalite.connect(shop(path))
    engine_of(store).append([Append(LOG, seal(b"\xc1", count=1, base_timestamp=1, max_timestamp=1))])
    engine_of(store).append([Append(LOG, native.encode(["text"], base_timestamp=1))])  # type: ignore[list-item]
    store.topic("t").append(b"after", partition=0)
    store.close()
    report = reported(path)
    assert report.lost == [LogRange(LOG, 5, 6, "t", 0)]
    assert "not a msgpack array" in report.damages[0].what
    assert read(path)[:6] == [b"0", b"2", b"4", b"both", b"last", b"after"]


def test_damage_to_a_repaired_store_adds_to_what_was_lost(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 1) + BODY)
    kafkalite.repair(path)
    flip(path, batch_at(path, LOG, 2) + BODY)
    report = kafkalite.repair(path)
    assert report.lost == [LogRange(LOG, 2, 2, "t", 0)]
    assert report.kept == path.with_name(f"{path.name}.damaged-2")
    with kafkalite.connect(path, create=False) as store:
        assert store.check().lost == [LogRange(LOG, 1, 1, "t", 0), LogRange(LOG, 2, 2, "t", 0)]


def test_positions_and_eras_of_the_repaired_store_are_new(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 1) + BODY)
    before = frames_of(path)[-1].position
    kafkalite.repair(path)
    assert min(stored.position for stored in frames_of(path)) > before
    assert state_of(path).era > 0
    assert_sound(path)


def test_a_store_of_many_segments_is_rebuilt_in_many(tmp_path: Path) -> None:
    path = tmp_path / "store"
    with kafkalite.connect(path, durability="none") as store:
        topic = store.topic("t")
        for number in range(40):
            topic.append(os.urandom(60_000), timestamp_ms=NOON + number)
        expected = values(store)
    flip(path, batch_at(path, LOG, 20) + 1000)
    report = reported(path)
    assert report.segments > 2
    assert read(path) == expected[:20] + expected[21:]


# Refusals


def test_store_open_in_this_process_is_refused(path: Path) -> None:
    with kafkalite.connect(shop(path)) as store:
        store.topic("t").append(b"x", partition=0)
        with pytest.raises(StoreBusyError, match=r"this process.*close it"):
            kafkalite.repair(path)
        assert store.check().ok


@pytest.mark.parametrize("content", [b"", b"a text\n" * 3000])
def test_non_store_is_rejected(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "notes.txt"
    with pytest.raises(StoreNotFoundError):
        kafkalite.repair(file)
    file.write_bytes(content)
    (tmp_path / "folder").mkdir()
    for path in (file, tmp_path / "folder"):
        with pytest.raises(NotAStoreError):
            kafkalite.repair(path)
    assert file.read_bytes() == content


def test_a_hard_link_is_refused(tmp_path: Path) -> None:
    path = shop(tmp_path / "s.klite")
    (tmp_path / "other.klite").hardlink_to(path)
    with pytest.raises(StoreLocationError, match="hard links"):
        kafkalite.repair(path)
    (tmp_path / "other.klite").unlink()
    assert_sound(path)


def test_failed_rename_leaves_the_store_unchanged(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flip(path, batch_at(shop(path), LOG, 1) + BODY)
    before = image(path)

    def refuse(one: Path, other: Path) -> None:
        raise PermissionError(errno.EACCES, "another program has it open")

    monkeypatch.setattr(disk, "rename_new", refuse)
    with pytest.raises(StorePermissionError, match="another program"):
        kafkalite.repair(path)
    assert image(path) == before
    assert [file.name for file in path.parent.iterdir() if "replacing" in file.name or "damaged" in file.name] == []


# Killed, and failing


def test_topics_survive_losing_the_cleaners_rewritten_records(path: Path) -> None:
    """Their first records are still there, before the start of log 0, where they have no effect."""
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"kept")
        store.topic("gone").append(b"")
        store.delete_topic("gone")
        end = engine_of(store).index.positions().catalog
        _append_state(engine_of(store), CATALOG_LOG)
    flip(path, batch_at(path, CATALOG_LOG, end) + BODY)
    report = reported(path)
    assert [(loss.log_id, loss.first) for loss in report.lost] == [(CATALOG_LOG, end)]
    with kafkalite.connect(path) as store:
        assert store.topics() == ["t"]
        assert values(store) == [b"kept"]

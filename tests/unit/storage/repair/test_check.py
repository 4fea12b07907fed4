"""`check` detects damage to the index or the journal, and reports its location."""

import re
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import NotAStoreError, StoreNotFoundError
from kafkalite.formats.records import native
from kafkalite.formats.records.envelope import seal
from kafkalite.runtime.log import plural
from kafkalite.storage import catalog, recovery
from kafkalite.storage.index import index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair import check
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import is_free_within
from tests.kit.cost import cost_of
from tests.kit.small_store import journal_files
from tests.unit.storage.kit import LOG, abandon, append, batch, copied, flip, frames_of, sized


@pytest.fixture
def store(path: Path) -> Iterator[kafkalite.Store]:
    opened = kafkalite.connect(path)
    for number in range(3):
        opened.topic("t", partitions=2).append(b"%d" % number, partition=0)
    engine_of(opened).commit(append(b"x", producer_id=7, producer_epoch=0, base_sequence=0))
    assert opened.check().ok
    yield opened
    abandon(opened)


def test_report_counts_what_was_checked(store: kafkalite.Store) -> None:
    report = store.check()
    assert report.ok
    assert report.segments == 1
    assert report.frames == 5
    assert report.records == 7
    assert report.rows > 7
    assert report.topics == 1
    assert report.logs == 2
    assert str(report).startswith("ok: 1 segment, 5 batches, 7 records")


def change(store: kafkalite.Store, key: bytes, value: bytes | None) -> None:
    engine = engine_of(store)
    with engine.locks.write.threads, engine.index.begin(write=True) as transaction:
        if value is None:
            transaction.delete(key)
        else:
            transaction.put(key, value)


def rows_of(store: kafkalite.Store, table: bytes) -> list[tuple[bytes, bytes]]:
    with engine_of(store).index.reading, engine_of(store).index.snapshot() as transaction:
        return list(index.rows(transaction, table))


@pytest.mark.parametrize("table", [index.BATCHES, index.PRODUCERS, index.TOPICS, index.SEGMENTS, index.CATALOG])
def test_missing_changed_or_extra_row_is_found(store: kafkalite.Store, table: bytes) -> None:
    name = check.TABLE_NAMES[table]
    key, value = rows_of(store, table)[0]
    change(store, key, None)
    assert f"index, {name}: the row {key.hex()} is missing" in store.check().problems
    change(store, key, value[:-1] + bytes([value[-1] ^ 1]))
    assert any(line.startswith(f"index, {name}: the row {key.hex()} is") for line in store.check().problems)
    change(store, key, value)
    change(store, key + b"\xff", value)
    assert any(re.match(rf"index, {name}: .* {key.hex()}ff .*not in", line) for line in store.check().problems)
    change(store, key + b"\xff", None)
    assert store.check().ok


def test_every_flipped_frame_is_found(store: kafkalite.Store, path: Path) -> None:
    for stored in frames_of(path):
        for at in (0, 20, 39, 41, 100):
            flip(path, stored.position + at)
            report = store.check()
            assert not report.ok
            assert str(report).startswith(f"{plural(len(report.problems), 'problem')} in ")
            flip(path, stored.position + at)
    assert store.check().ok


def test_positions_out_of_order_are_found(store: kafkalite.Store) -> None:
    with engine_of(store).index.reading, engine_of(store).index.snapshot() as transaction:
        positions = index.read_positions(transaction)
    for wrong in (
        positions._replace(durable=positions.tail + 8),
        positions._replace(published=positions.tail + 8),
    ):
        _set(store, wrong)
        assert any("out of order" in line for line in store.check().problems)
    _set(store, positions)
    assert store.check().ok


def _set(store: kafkalite.Store, positions: Positions) -> None:
    change(store, index.POSITIONS, index.POSITIONS_ROW.pack(*positions))


def test_undecodable_payload_is_found(store: kafkalite.Store) -> None:
    engine_of(store).commit(Operation([Append(LOG, seal(b"\xc1", count=1, base_timestamp=1, max_timestamp=1))]))
    report = store.check()
    assert len(report.problems) == 1
    assert "not a msgpack array" in report.problems[0]


def test_a_value_that_is_not_bytes_is_found(store: kafkalite.Store) -> None:
    sealed = native.encode(["text"], base_timestamp=1)  # type: ignore[list-item]
    engine_of(store).commit(Operation([Append(LOG, sealed)]))
    assert "values of type str" in str(store.check())


def test_check_stops_after_a_hundred_problems(store: kafkalite.Store) -> None:
    for number in range(300):
        change(store, index.BATCH_KEY.pack(index.BATCH, LOG + 5, number), bytes(20))
    assert len(store.check().problems) == check.MAX_PROBLEMS
    for number in range(300):
        change(store, index.BATCH_KEY.pack(index.BATCH, LOG + 5, number), None)
    assert store.check().ok


def test_unflushed_data_is_checked(store: kafkalite.Store) -> None:
    engine_of(store).committer.submit([Operation([Append(LOG, batch(b"unflushed"))])], 60)
    report = store.check()
    assert report.ok
    assert report.records == 8


# Beside others


@pytest.mark.usefixtures("regular_first_segment")
def test_concurrent_appends_are_checked(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    whole_path = recovery.whole_path

    def busy(*arguments: object) -> recovery.SegmentPath:
        result = whole_path(*arguments)  # type: ignore[arg-type]
        engine_of(store).append([Append(LOG, sized(300_000))])
        engine_of(store).append([Append(LOG, sized(300_000))])  # into the next segment
        store.topic("new").append(b"1")
        return result

    monkeypatch.setattr(recovery, "whole_path", busy)
    report = store.check()
    assert report.ok, report
    assert report.segments == 2
    assert report.topics == 2
    assert report.logs == 3


def test_appends_during_the_comparison_are_left_to_the_next_check(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = store.check().records
    monkeypatch.setattr(check, "_differences", _appending(store, check._differences))
    report = store.check()
    assert report.ok, report
    assert report.records == before < store.check().records


def _appending(store: kafkalite.Store, differences: Any) -> Any:
    def busy(name: str, actual: Any, *more: Any) -> Any:
        if name == "batches":
            store.topic("t").append(b"meanwhile", partition=0)
        return differences(name, actual, *more)

    return busy


def test_no_snapshot_of_the_index_is_held_while_the_journal_is_read(store: kafkalite.Store) -> None:
    seen: list[tuple[int, int]] = []

    def look(done: int, total: int) -> None:
        engine = engine_of(store)
        free = []
        thread = threading.Thread(target=lambda: free.append(is_free_within(engine.index.reading, 60)))
        thread.start()
        thread.join()
        assert free == [True]  # a fork would not wait
        with engine.reading:  # so that no other thread looks into the index
            readers = engine.index.env.readers().splitlines()[1:]
        assert [line for line in readers if line.split()[-1] != "-"] == []
        seen.append((done, total))

    engine_of(store).append([Append(LOG, sized(300_000))])
    engine = engine_of(store)
    assert check.check(engine.index, engine.journal, engine.place, look).ok
    done, total = seen[-1]
    assert done == total > 300_000
    assert seen == sorted(seen)


# By path


def test_a_store_is_checked_by_its_path(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"1")
    report = kafkalite.check(path)
    assert report.ok is True
    assert report.cannot_open == ""
    assert report.topics == 1
    with kafkalite.connect(path) as store:
        assert kafkalite.check(path).records == report.records
        assert store.check().ok


def test_a_store_that_cannot_be_opened_is_explained(path: Path, tmp_path: Path) -> None:
    with kafkalite.connect(path) as store:
        for number in range(3):
            store.topic("t").append(b"%d" % number)
    flip(path, frames_of(path, LOG)[0].position + 105)
    damaged = copied(path, tmp_path / "there", "copy")
    before = [file.read_bytes() for file in journal_files(damaged)]
    report = kafkalite.check(damaged)
    assert not report.ok
    assert report.cannot_open in report.problems
    assert "damaged: segment 1" in str(report)
    assert any(line.endswith("discard topic 't', partition 0: offsets 0 to 0") for line in report.problems)
    assert [file.read_bytes() for file in journal_files(damaged)] == before


def test_damage_in_an_open_store_is_located_by_topic_and_offset(path: Path) -> None:
    with kafkalite.connect(path) as store:
        for number in range(3):
            store.topic("t").append(b"%d" % number)
    second_frame = frames_of(path, LOG)[1]
    at = second_frame.position
    size = second_frame.end - second_frame.position
    flip(path, at + 105)
    report = kafkalite.check(path)
    assert report.ok is False
    assert report.cannot_open == ""
    assert f"damaged: segment 1, byte {segment.byte_of(at)}, {size} bytes: no valid frame" in report.problems
    assert "unreadable: topic 't', partition 0: offsets 1 to 1" in report.problems
    flip(path, at + 105)
    assert kafkalite.check(path).ok


@pytest.mark.parametrize("content", [b"", b"a text\n" * 3000])
def test_checking_a_non_store_fails(tmp_path: Path, content: bytes) -> None:
    file = tmp_path / "notes.txt"
    with pytest.raises(StoreNotFoundError):
        kafkalite.check(file)
    file.write_bytes(content)
    with pytest.raises((NotAStoreError, StoreNotFoundError)):
        kafkalite.check(file)
    assert file.read_bytes() == content


def test_a_store_without_its_superblock_is_explained(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"1")
    file = resolve(path).file
    good = file.read_bytes()
    file.write_bytes(b"\xff" * superblock.SIZE + good[superblock.SIZE :])
    assert "not a kafkalite store" in kafkalite.check(path).cannot_open
    file.write_bytes(good)
    assert kafkalite.check(path).ok


# What else it looks at


def test_a_damaged_half_of_the_superblock_is_found(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"1")
        file = resolve(path).file
        data = bytearray(file.read_bytes())
        data[200] ^= 1
        with file.open("r+b") as stream:
            stream.write(data[:4096])
        assert re.search(r"half 0 .*superblock.*damaged", str(kafkalite.check(path)))
    assert kafkalite.check(path).ok


def test_empty_offsets_must_be_recorded_as_lost(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t")
        engine_of(store).append([Append(LOG, native.encode([], base_timestamp=1, last_offset_delta=4))])
        (problem,) = store.check().problems
        assert re.match(r"topic 't', partition 0: offsets 0 to 4 .*no records", problem)
        engine_of(store).append([Append(0, catalog.batch_of([(("lost", LOG), [[0, 5]])]))])
        report = store.check()
        assert report.ok, report
        assert [str(loss) for loss in report.lost] == ["topic 't', partition 0: offsets 0 to 4"]
        assert store.topic("t").append(b"1").offset == 5


def test_the_file_of_a_continuous_backup_belongs_to_the_store(tmp_path: Path) -> None:
    path = tmp_path / "store"
    with kafkalite.connect(path) as store:
        engine_of(store).place.upload_state("0123456789abcdef").touch()

    assert kafkalite.check(path).notes == []


@pytest.mark.usefixtures("regular_first_segment")
def test_spare_segments_deleted_topics_and_strays_are_noted(tmp_path: Path) -> None:
    path = tmp_path / "store"
    with kafkalite.connect(path) as store:
        store.topic("gone").append(b"1")
        store.delete_topic("gone")
        engine_of(store).allocator.prepare(0, Deadline(60))
        (path / "notes.txt").write_text("mine")
        report = kafkalite.check(path)
        assert report.ok
        deleted_log, prepared_segment, foreign_file = report.notes
        assert re.match(r"1 log .*deleted topics", deleted_log)
        assert re.match(r"segment 2 .*prepared.*\b1048576 bytes", prepared_segment)
        assert "notes.txt" in foreign_file


def test_key_entries_are_filtered_only_where_records_were_removed(store: kafkalite.Store) -> None:
    topic = store.topic("indexed", key=str, key_index=True)
    topic.append_many([b"x"] * 200, keys=[str(number % 4) for number in range(200)])

    assert cost_of(store.check).called["_filter_entries"] == 0

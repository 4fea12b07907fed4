"""The cleaner: retention, crashes at any step, and freeing disk space."""

import logging
import re
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import OffsetOutOfRangeError, StoreBusyError, StoreFullError
from kafkalite.local.transactions.transaction_log import transactional_ids
from kafkalite.storage.cleaner import changed_logs, cleaner, compaction, published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.cleaner.retention import exceeding, expired
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from kafkalite.system import clock, disk
from kafkalite.system.locks import CLEANER, TaskLock
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.cleaner.cleaner_kit import (
    SEGMENT_BYTES,
    VALUE,
    clean,
    cleaned_until,
    cleans_when_told,
    fill,
    killed_at,
    used,
)
from tests.unit.storage.kit import (
    LOG,
    Fault,
    Killed,
    abandon,
    append,
    copied,
    flip,
    frames_of,
    regions_of,
    values,
)

__all__ = ["cleans_when_told"]  # fixtures


Open = Callable[..., kafkalite.Store]


def knows_producers(store: kafkalite.Store) -> bool:
    return any(published.table(engine_of(store), index.PRODUCERS))


# Decisions


def rows(*timestamps: int) -> list[BatchRow]:
    """Batches of ten records and 100 bytes; a row has the greatest timestamp so far."""
    return [BatchRow(10 * n + 9, n, 100, max(timestamps[: n + 1])) for n in range(len(timestamps))]


@pytest.mark.parametrize(
    ("timestamps", "end"),
    [((), None), ((5,), None), ((4,), 10), ((1, 2, 5, 1), 20), ((1, 2, 3), 30), ((9, 1), None)],
)
def test_retention_removes_expired_batches_up_to_the_first_newer_one(
    timestamps: tuple[int, ...], end: int | None
) -> None:
    assert expired(rows(*timestamps), 5, lambda row: timestamps[row.position]) == end


def test_timestamp_of_a_removed_batch_does_not_delay_retention() -> None:
    timestamps = (99, 1, 2, 7)
    assert expired(rows(*timestamps)[1:], 5, lambda row: timestamps[row.position]) == 30


@pytest.mark.parametrize(("most", "end"), [(0, 30), (1, 20), (100, 20), (101, 10), (200, 10), (300, None), (999, None)])
def test_a_partition_keeps_at_least_its_retention_bytes(most: int, end: int | None) -> None:
    assert exceeding(rows(1, 2, 3), 300 - most) == end


# Removing


def test_deleted_records_are_unreadable_and_offsets_continue(path: Path, open_store: Open) -> None:
    store = open_store(path)
    topic = store.topic("t", partitions=2)
    for _ in range(3):
        topic.append_many([b"a", b"b"], partition=0)
    following = iter(topic.read(0))
    assert next(following).offset == 0
    topic.delete_records({0: 5, 1: 0})
    assert topic.beginning_offsets() == {0: 5, 1: 0}
    assert topic.end_offsets() == {0: 6, 1: 0}
    assert [record.offset for record in topic.read(0)] == [5]
    with pytest.raises(OffsetOutOfRangeError):
        topic.read(0, start=4)
    topic.delete_records({0: 6})
    topic.delete_records({0: 2})
    clean(store)
    assert topic.beginning_offsets()[0] == 6
    assert topic.append(b"next", partition=0).offset == 6


@pytest.mark.parametrize("offset", [-1, 3, "1", True])
def test_records_that_are_not_there_cannot_be_deleted(open_store: Open, tmp_path: Path, offset: Any) -> None:
    topic = open_store(tmp_path / "s.klite").topic("t")
    topic.append_many([b"a", b"b"])
    with pytest.raises(OffsetOutOfRangeError, match="ends at 2; pass 0 to 2"):
        topic.delete_records({0: offset})
    assert topic.beginning_offsets() == {0: 0}


def test_overtaken_group_follows_auto_offset_reset_and_is_logged(
    open_store: Open, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t", retention_bytes=2)
    topic.append_many([b"0", b"1"], timestamps_ms=[1, 1])
    with store.consumer_group("slow", topic) as group:
        assert [record.value for record in group.records(until="end", max_records=1)] == [b"0"]
        group.commit()
    for number in range(2, 6):
        topic.append(b"%d" % number)
    with caplog.at_level(logging.WARNING, "kafkalite"):
        clean(store)
        topic.append(b"6")
        clean(store)
    assert [message.split("'")[1:4:2] for message in caplog.messages] == [["slow", "t"]]
    with store.consumer_group("slow", topic) as group:
        assert [record.value for record in group.records(until="end")] == [b"6"]


def test_retention_by_time_removes_what_is_older_and_nothing_younger(
    open_store: Open, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(tmp_path / "s.klite")
    monkeypatch.setattr("kafkalite.system.clock.now_ms", lambda: 10_000)
    topic = store.topic("t", retention_ms=1000)
    kept = store.topic("compacted", retention_ms=1000, cleanup_policy="compact")
    for stamp in (99_000, 1, 8_999, 9_000, 2):
        topic.append(b"%d" % stamp, timestamp_ms=stamp)
        kept.append(b"", key=b"%d" % stamp, timestamp_ms=stamp)
    clean(store)
    assert len(values(store)) == 5, "the first one is of the future"
    topic.delete_records({0: 1})
    clean(store)
    assert values(store) == [b"9000", b"2"]
    assert kept.beginning_offsets() == {0: 0}


# Space


def test_segments_without_live_batches_are_freed_and_the_rest_is_the_same_after_a_rebuild(
    path: Path, open_store: Open, tmp_path: Path
) -> None:
    store = open_store(path, segment_bytes=SEGMENT_BYTES)
    kept = store.topic("kept")
    topic = store.topic("t")
    fill(topic, 12)
    kept.append(b"1")
    fill(topic, 12)
    topic.delete_records({0: 24})
    clean(store)
    assert used(path) < 3 * SEGMENT_BYTES + 8 * segment.UNIT, "one for the record that is kept, the last, and the next"
    assert store.check().ok
    with kafkalite.connect(copied(path, tmp_path, "copy")) as again:
        assert values(again, "kept") == [b"1"]
        assert again.topic("t").beginning_offsets() == {0: 24}
        assert again.topic("t").append(b"").offset == 24
        assert again.check().ok


def test_deleted_topic_and_old_internal_records_pin_no_segment(path: Path, open_store: Open) -> None:
    store = open_store(path, segment_bytes=SEGMENT_BYTES)
    store.topic("other", partitions=3, retention_bytes=77)
    with store.consumer_group("g", store.topic("t")) as group:
        fill(store.topic("t"), 1)
        group.poll()
        group.commit()

    for _ in range(3):
        fill(store.topic("t"), 12)
        store.delete_topic("t")
        clean(store)
        store.topic("t")

    assert used(path) < 3 * SEGMENT_BYTES
    if path.is_dir():
        assert len(regions_of(path)) <= 3

    # Rebuild the index from the segments that are left.
    abandon(store)
    resolve(path).index.unlink()
    again = open_store(path)

    assert again.topics() == ["other", "t"]
    assert again.topic("other").partition_count == 3
    assert again.topic("other").settings["retention_bytes"] == 77
    assert [group.group_id for group in again.admin.groups()] == ["g"]

    appended = again.topic("t").append(b"")
    assert appended.offset == 0


def test_backup_and_repair_omit_removed_records(path: Path, open_store: Open, tmp_path: Path) -> None:
    store = open_store(path, segment_bytes=SEGMENT_BYTES)
    topic = store.topic("t")
    store.topic("kept").append(b"1")
    fill(topic, 20)
    topic.append(b"last")
    topic.delete_records({0: 20})
    clean(store)
    target = tmp_path / ("backup" if path.is_dir() else "backup.klite")
    store.backup(target)
    assert used(target) < 2 * SEGMENT_BYTES
    flip(target, frames_of(target, 0)[0].position + 60)
    report = kafkalite.repair(target)
    assert report.outcome == "journal"
    assert all(loss.log_id == 0 for loss in report.lost), "what was removed is not lost"
    again = open_store(target)
    assert [value for name in again.topics() for value in values(again, name)].count(b"last") == 1


@pytest.mark.parametrize("why", ["another process cleans", "many batches"])
def test_deferred_space_is_freed_on_close(path: Path, monkeypatch: pytest.MonkeyPatch, why: str) -> None:
    """Perhaps nobody ever cleans it afterwards: `kafkalite topic delete` ends at once."""
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        fill(store.topic("t"), 20)
        if why == "many batches":
            monkeypatch.setattr(cleaner, "MAX_INLINE_ROWS", 0)
            store.delete_topic("t")
        else:
            with TaskLock(resolve(path).file, CLEANER, timeout=0):
                store.delete_topic("t")
    assert used(path) < 3 * SEGMENT_BYTES


# Crashes


def test_killed_cleaner_leaves_a_consistent_store(path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    steps = cleaned_until(path, 0)
    assert {"punch hole", "flush", "index commit", "write"} <= set(steps)
    killed_at(path, tmp_path, steps.index("punch hole") + 1, monkeypatch)
    killed_at(path, tmp_path, len(steps), monkeypatch)


@pytest.mark.usefixtures("regular_first_segment")
def test_full_disk_stops_a_cleaning_without_damage(open_store: Open, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    store = open_store(path, segment_bytes=SEGMENT_BYTES)
    topic = store.topic("t", retention_bytes=1)
    fill(topic, 6)
    with Fault(1, lambda: OSError(28, "No space left on device")), pytest.raises(StoreFullError):
        clean(store)
    assert topic.beginning_offsets() == {0: 0}
    clean(store)
    assert topic.beginning_offsets() == {0: 5}


def test_records_can_be_deleted_when_the_disk_has_no_room_for_the_next_segment(
    open_store: Open, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path, segment_bytes=4 * SEGMENT_BYTES)
    topic = store.topic("t", merge_batches=False)
    fill(topic, 1)
    with monkeypatch.context() as patch:
        reserve = resolve(path).reserve
        patch.setattr(disk, "free_bytes", lambda _: 8 * SEGMENT_BYTES - used(path) - disk.path_size(reserve))
        for size in (1000, 0):
            with pytest.raises(StoreFullError):
                append_for_ever(topic, bytes(size))
        topic.delete_records(topic.end_offsets())
        assert used(path) < 3 * SEGMENT_BYTES
    fill(topic, 9)


def append_for_ever(topic: kafkalite.Topic[Any, Any], value: bytes) -> None:
    while True:
        topic.append(value)


@pytest.mark.usefixtures("regular_first_segment")
def test_a_smaller_segment_is_prepared_if_a_quota_refuses_a_larger_one(
    open_store: Open, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path)
    monkeypatch.setattr(disk, "fill_with_zeros", full_above(SEGMENT_BYTES))
    fill(store.topic("t"), 12)
    assert {region.size for region in regions_of(path)} == {SEGMENT_BYTES}


def full_above(most: int) -> Callable[[int, int, int], None]:
    """A disk that has no more than so many bytes left for a segment."""
    fill_with_zeros = disk.fill_with_zeros

    def limited(fd: int, start: int, end: int) -> None:
        if end - start > most and not disk.known_path(fd).endswith("reserve"):  # Windows fills the reserve with zeros
            raise OSError(28, "No space left on device")
        fill_with_zeros(fd, start, end)

    return limited


# Others at work


def test_readers_and_writers_continue_during_cleaning(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT_BYTES, durability="interval")
    topic = store.topic("t", retention_bytes=3 * len(VALUE))
    kept = store.topic("kept")
    done = threading.Event()
    errors = []

    def read() -> None:
        offset = 0
        try:
            while not done.is_set():
                try:
                    for record in topic.read(start=offset):
                        assert record.value == VALUE
                        offset = record.offset + 1
                except OffsetOutOfRangeError:
                    offset = topic.beginning_offsets()[0]
        except BaseException as error:
            errors.append(error)

    reader = threading.Thread(target=read)
    reader.start()
    for number in range(12):
        fill(topic, 5)
        kept.append(b"%d" % number)
        clean(store)
    done.set()
    reader.join()
    assert errors == []
    assert values(store, "kept") == [b"%d" % number for number in range(12)]
    assert topic.beginning_offsets() == {0: 57}


def test_a_cleaning_excludes_another_one_but_no_copy(open_store: Open, tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    store = open_store(path)
    with TaskLock(path, CLEANER, timeout=0):
        with pytest.raises(StoreBusyError, match="cleaner lock"):
            cleaner_of(engine_of(store)).clean(timeout=0)
        assert store.check().ok
        store.backup(tmp_path / "backup")
    clean(store)


def test_idle_producer_ids_expire(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    """A batch is as old as the end of its segment, at least."""
    store = open_store(tmp_path / "s.klite", segment_bytes=SEGMENT_BYTES, producer_id_expiration_ms=1000)
    filler = store.topic("filler")

    def send(producer_id: int, sequence: int) -> int:
        batch = append(b"x", log_id=LOG, producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        return engine_of(store).commit(batch).offsets[0]

    send(1, 0)
    send(2, 0)
    fill(filler, 8)
    send(2, 1)
    manual_clock.jump(0.9)
    clean(store)
    assert knows_producers(store)
    assert send(1, 0) == 0, "it was forgotten too early"
    manual_clock.jump(0.2)
    clean(store)
    assert knows_producers(store)
    assert store.check().ok
    assert send(2, 1) == 10
    assert send(1, 5) == 11, "it is still known"
    fill(filler, 8)
    manual_clock.jump(1.001)
    clean(store)
    assert not knows_producers(store)


def test_idle_producer_ids_expire_in_an_emptied_log(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock
) -> None:
    store = open_store(tmp_path / "s.klite", segment_bytes=SEGMENT_BYTES, producer_id_expiration_ms=1000)
    topic = store.topic("t")
    filler = store.topic("filler")
    engine_of(store).commit(
        append(b"x", log_id=LOG, producer_id=1, producer_epoch=0, base_sequence=0, base_timestamp=clock.now_ms())
    )
    topic.delete_records(topic.end_offsets())
    fill(filler, 8)
    manual_clock.jump(0.9)
    clean(store)
    assert knows_producers(store)
    manual_clock.jump(0.2)
    clean(store)
    assert not knows_producers(store)


def test_unused_transactional_id_expires_after_a_week(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock
) -> None:
    day = 86_400
    store = open_store(tmp_path / "s.klite")
    topic = store.topic("t")
    used, idle = (store.producer(transactional_id=name) for name in ("used", "idle"))

    def commit(producer: kafkalite.Producer, value: bytes) -> None:
        with producer.transaction() as transaction:
            transaction.send(topic, value)

    def known() -> list[str]:
        return engine_of(store).read(lambda snapshot: [entry.name for entry in transactional_ids(snapshot)])

    manual_clock.jump(6 * day)
    commit(used, b"1")
    clean(store)
    assert known() == ["idle", "used"]
    manual_clock.jump(2 * day)
    clean(store)
    assert known() == ["used"]
    commit(idle, b"2")
    assert known() == ["idle", "used"]
    manual_clock.jump(8 * day)
    clean(store)
    assert known() == []
    assert values(store) == [b"1", b"2"]
    newer = store.producer(transactional_id="idle")
    commit(newer, b"3")
    for producer in (used, idle, newer):  # else a garbage collection before the store closes would warn
        producer.close()


def test_the_background_thread_cleans(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "s.klite", log_retention_check_interval_ms=7000, durability="none")
    topic = store.topic("t", retention_bytes=0)
    topic.append(b"a")
    with patch.object(cleaner.Cleaner, "_run_once", autospec=True, side_effect=cleaner.Cleaner._run_once) as runs:
        for count in (1, 2):
            manual_clock.advance(6.999)
            kafkalite.connect(store.path).close()  # another handle does not postpone the cleaning
            assert topic.beginning_offsets() == {0: count - 1}
            manual_clock.advance(0.001)
            assert topic.beginning_offsets() == {0: count}
            assert runs.call_count == count
            topic.append(b"b")


@pytest.mark.parametrize(
    ("settings", "left"),
    [
        ({"max_compaction_lag_ms": 100}, [[b"2", None]] * 3),
        ({"min_cleanable_dirty_ratio": 0.01}, [[b"2", None]] * 3),
        ({"segment_ms": 100}, [[b"2", None]] * 3),
        ({"min_compaction_lag_ms": 20_000}, [[b"1", b"2", None], [b"2", None], [b"2", None]]),
        ({"delete_retention_ms": 20_000}, [[b"2", None], [b"2", None], [b"2"]]),
        ({}, [[b"1", b"2", None]] * 3),
    ],
    ids=str,
)
def test_a_topic_that_tunes_its_compaction_is_checked_as_often_as_in_kafka(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock, settings: dict[str, Any], left: list[Any]
) -> None:
    store = open_store(tmp_path / "s.klite", durability="none")
    topic = store.topic("t", cleanup_policy="compact", config=settings)
    other = store.topic("u", retention_ms=0)
    other.append(b"old")
    for key, value in ((b"a", b"1"), (b"a", b"2"), (b"b", None)):
        topic.append(value, key=key)
    for expected in left:
        manual_clock.advance(15)
        assert [record.value for record in topic.read()] == expected
    assert other.beginning_offsets() == {0: 0}
    for _ in range(17):
        topic.append(b"3", key=b"a")
        manual_clock.advance(15)
    assert other.beginning_offsets() == {0: 1}, "early compaction postponed the regular cleaning"


def start_of(store: kafkalite.Store) -> int:
    """Where topic `t` starts, without opening a handle for it."""
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        return index.log_bounds(transaction, LOG)[0]


@pytest.mark.parametrize("read_only", [False, True])
def test_every_process_that_may_write_cleans(tmp_path: Path, manual_clock: ManualClock, read_only: bool) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("t", retention_ms=1000).append(b"a")
    with kafkalite.connect(tmp_path / "s.klite", read_only=read_only) as store:
        manual_clock.advance(301)
        assert start_of(store) == (0 if read_only else 1)


def test_a_new_interval_takes_effect_at_once(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "s.klite", log_retention_check_interval_ms=2**63 - 1)
    store.topic("t", retention_ms=0).append(b"a")
    manual_clock.advance(100)
    assert start_of(store) == 0
    store.alter(log_retention_check_interval_ms=1000)
    manual_clock.advance(1)
    assert start_of(store) == 1


def test_short_lived_writers_clean_when_they_close(tmp_path: Path, manual_clock: ManualClock) -> None:
    def run(*, appends: bool) -> int:
        with kafkalite.connect(tmp_path / "s.klite") as store:
            topic = store.topic("t", retention_ms=1000)
            if appends:
                topic.append(b"a")
        with kafkalite.connect(tmp_path / "s.klite", read_only=True) as store:
            return start_of(store)

    assert run(appends=True) == 0
    manual_clock.jump(299)
    assert run(appends=True) == 0
    manual_clock.jump(2)
    assert run(appends=False) == 0, "looking at a store removes nothing"
    assert run(appends=True) == 2
    manual_clock.jump(2)
    assert run(appends=True) == 2


@pytest.mark.parametrize("step", ["apply_retention", "expire_transactional_ids", "free_segments"])
def test_a_cleaning_that_fails_is_logged_and_runs_again(
    open_store: Open, tmp_path: Path, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture, step: str
) -> None:
    store = open_store(tmp_path / "s.klite", log_retention_check_interval_ms=1000)
    topic = store.topic("t", retention_ms=0)
    topic.append(b"first")
    with patch.object(cleaner, step, side_effect=ZeroDivisionError("a bug")):
        manual_clock.advance(1)
    assert "ZeroDivisionError: a bug" in caplog.text
    topic.append(b"a")
    manual_clock.advance(1)
    assert start_of(store) == 2


def test_a_partition_that_cannot_be_compacted_does_not_keep_space_in_use(open_store: Open, tmp_path: Path) -> None:
    store = open_store(tmp_path / "s", segment_bytes=SEGMENT_BYTES)
    store.topic("a", cleanup_policy="compact")
    fill(store.topic("b", retention_bytes=0), 20)
    with patch.object(compaction, "compact", side_effect=OverflowError("a bug")):
        report = store.compact()
    (problem,) = report.problems
    assert re.fullmatch(r"topic 'a', partition 0 .*not compacted.*: a bug", problem)
    assert report.freed_bytes > 0


def test_store_that_grows_is_cleaned_early(open_store: Open, tmp_path: Path, manual_clock: ManualClock) -> None:
    store = open_store(tmp_path / "s.klite", segment_bytes=SEGMENT_BYTES)
    topic = store.topic("t", retention_bytes=0)
    for _ in range(20):
        fill(topic, 1)
        manual_clock.advance(0)
    assert topic.beginning_offsets()[0] > 0


def test_emptied_log_keeps_its_end_offset_when_only_its_oldest_batches_remain(open_store: Open, path: Path) -> None:
    store = open_store(path, segment_bytes=SEGMENT_BYTES)
    topic = store.topic("t")
    filler = store.topic("filler")
    store.topic("kept").append(b"keeps the first segment")
    fields = {"producer_id": 7, "producer_epoch": 0}
    engine_of(store).commit(append(b"0", base_sequence=0, **fields))
    fill(filler, 6)
    for number in range(1, 4):
        engine_of(store).commit(append(b"%d" % number, base_sequence=number, **fields))
    fill(filler, 6)
    for emptied in (topic, filler):
        emptied.delete_records(emptied.end_offsets())
    clean(store)
    abandon(store)
    resolve(path).index.unlink()
    again = open_store(path)
    assert again.topic("t").end_offsets() == {0: 4}
    assert engine_of(again).commit(append(b"4", base_sequence=4, **fields)).offsets == [4]
    assert any(region.header and region.header.link for region in regions_of(path)), "some segment was freed"


def test_log_end_offset_is_stable_while_rows_are_deleted(
    open_store: Open, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(changed_logs, "WRITE_SECONDS", 0.0)
    store = open_store(path)
    topic = store.topic("t")
    for number in range(5):
        topic.append(b"%d" % number)
    remove_before(engine_of(store), {LOG: 5})
    with Fault(2), pytest.raises(Killed):
        clean(store)
    assert topic.end_offsets() == {0: 5}
    assert topic.append(b"5").offset == 5

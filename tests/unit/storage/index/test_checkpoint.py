"""Checkpoints: recovery from one gives the same index as a full scan."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Literal

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, StoreBusyError
from kafkalite.log import log
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import checkpoint
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from kafkalite.system import background, disk
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.index.checkpoint_kit import Recoveries, cut, recoveries, rows, take
from tests.unit.storage.kit import Fault, Killed, flip, values

__all__ = ["recoveries"]  # fixtures


def life(store: kafkalite.Store, name: str) -> None:
    """Every kind of change: topics made, altered, deleted; records removed; offsets of groups; idempotent batches."""
    kept = store.topic("t", partitions=2)
    gone = store.topic(f"gone-{name}")
    store.topic(f"new-{name}", retention_ms=1000).append(b"x" * 3000, timestamp_ms=1)
    for number in range(4):
        kept.append(b"%s %d" % (name.encode(), number) + bytes(1500), partition=0)
        gone.append(bytes(3000))
    with store.consumer_group(f"group-{name}", [kept]) as group:
        group.poll(max_records=3)
        group.commit()
    with store.producer(transactional_id="x") as producer, producer.transaction() as transaction:
        transaction.send(kept, b"sent", partition=1)
    store.alter(max_commit_bytes=(1 << 20) + len(name))
    kept.delete_records({0: kept.end_offsets()[0] - 3})
    store.delete_topic(gone.name)


def test_recovery_resumes_from_a_checkpoint(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    store = kafkalite.connect(path)
    life(store, "before")
    take(store)
    store.alter(cleaner_min_live_ratio=0.0)  # so that the segment in which it ends stays
    life(store, "after")
    cleaner_of(engine_of(store)).clean()  # frees segments before and after the checkpoint, rewrites internal logs
    life(store, "last")
    expected = rows(store)
    for era in (1, 2):  # the same checkpoint serves again
        cut(store, monkeypatch)
        store = kafkalite.connect(path)
        assert store.admin.stats().era == era
        assert rows(store) == expected
        assert store.check().ok
    store.close()
    assert recoveries == [True, True]


def test_a_copy_of_an_open_store_resumes_from_its_checkpoint(path: Path, recoveries: Recoveries) -> None:
    original, copy = (path.parent / name / path.name for name in ("original", "copy"))
    original.parent.mkdir()
    with kafkalite.connect(original) as store:
        life(store, "before")
        take(store)
        store.topic("t").append(b"after")
        expected = rows(store)
        shutil.copytree(original.parent, copy.parent, ignore=shutil.ignore_patterns("*run"))
    with kafkalite.connect(copy) as store:
        assert rows(store) == expected
    assert recoveries == [True]


def test_deleted_records_stay_deleted_after_recovery_from_a_checkpoint(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    """The records that deleted a group and a topic are gone as well, with their segments."""
    store = kafkalite.connect(path)
    store.topic("t").append(b"a")
    store.topic("gone").append(b"b")
    store.admin.alter_offsets("gone", {kafkalite.TopicPartition("t", 0): 1})
    take(store)

    store.alter(cleaner_min_live_ratio=0.0)  # so that the segment in which it ends stays
    for number in range(12):
        store.topic("large").append(bytes(6000))
        if number == 4:
            store.admin.delete_group("gone")
            store.delete_topic("gone")
    store.delete_topic("large")
    store.admin.alter_offsets("kept", {kafkalite.TopicPartition("t", 0): 1})
    cleaner_of(engine_of(store)).clean()
    assert store.admin.stats().segments <= 3

    cut(store, monkeypatch)
    with kafkalite.connect(path) as store:
        assert store.topics() == ["t"]
        assert [group.group_id for group in store.admin.groups()] == ["kept"]
        assert store.check().ok
    assert recoveries == [True]


@pytest.mark.usefixtures("recoveries")
def test_a_checkpoint_is_due_when_the_segment_in_which_it_ends_was_freed(path: Path) -> None:
    with kafkalite.connect(path) as store:
        engine = engine_of(store)
        busy = store.topic("busy")
        for _ in range(4):
            busy.append(bytes(6000))
        take(store)
        assert not checkpoint.is_due(engine.index, engine.current_location())
        for _ in range(40):
            busy.append(bytes(6000))
        busy.delete_records(busy.end_offsets())
        cleaner_of(engine).clean()
        assert checkpoint.is_due(engine.index, engine.current_location())


@pytest.mark.usefixtures("recoveries")
def test_a_large_index_is_not_copied_for_each_freed_segment(path: Path) -> None:
    with kafkalite.connect(path, segment_bytes=512 << 10) as store:
        engine = engine_of(store)
        busy = store.topic("busy")
        store.topic("keys", key_index=True).append_many([b""] * 4000, keys=[b"%250d" % key for key in range(4000)])
        due = []
        for number in range(8):
            busy.append(bytes(500_000))
            if number == 0:
                take(store)
            busy.delete_records(busy.end_offsets())
            due.append(checkpoint.is_due(engine.index, engine.current_location()))
        assert not any(due[:3])
        assert due[-1] is True


def test_journal_before_a_checkpoint_is_not_read(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    """So damage there is found where it is read, as in a store that was closed."""
    store = kafkalite.connect(path)
    for number in range(8):
        store.topic("t").append(b"%d" % number + bytes(3000))
    take(store)
    store.topic("t").append(b"8")
    cut(store, monkeypatch)
    flip(path, segment.position_of(1, 5000))
    with kafkalite.connect(path) as store:
        assert [record.value for record in store.topic("t").tail(1)] == [b"8"]
        assert not store.check().ok
    resolve(path).index.unlink()  # which asks for a whole scan
    with pytest.raises(CorruptRecordError):
        kafkalite.connect(path)
    assert recoveries == [True]


def damaged(data: bytes, how: str) -> bytes:
    match how:
        case "empty":
            return b""
        case "cut":
            return data[:-1]
        case "torn":
            return data[: disk.PAGE] + bytes(disk.PAGE) + data[2 * disk.PAGE :]
        case "another schema":
            return data[:-24] + bytes(4) + data[-20:]
    raise AssertionError(how)


@pytest.mark.parametrize("how", ["empty", "cut", "torn", "another schema"])
def test_a_damaged_checkpoint_is_not_used(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, how: str
) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"a")
    take(store)
    store.topic("t").append(b"b")
    cut(store, monkeypatch)
    file = resolve(path).checkpoint
    file.write_bytes(damaged(file.read_bytes(), how))
    with kafkalite.connect(path) as store:
        assert values(store) == [b"a", b"b"]
        assert store.check().ok
    assert recoveries == [False]
    assert not file.exists()


def test_a_checkpoint_of_another_journal_is_not_used(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    """Such as one that was left beside a backup of the same store."""
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"a")
        backup = store.backup(tmp_path / f"backup{path.suffix}").path
        store.topic("t").append(b"b")
        take(store)
    store = kafkalite.connect(backup)
    store.topic("t").append(b"c")
    cut(store, monkeypatch)
    resolve(path).checkpoint.rename(resolve(backup).checkpoint)
    with kafkalite.connect(backup) as store:
        assert values(store) == [b"a", b"c"]
        assert store.check().ok
    assert recoveries == [False]


def test_killed_checkpoint_leaves_the_old_or_the_new_one(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    expected: list[bytes] = []
    step = 0
    is_done = False
    while not is_done:
        store = kafkalite.connect(path)
        topic = store.topic("t")
        if not step:
            take(store)
        step += 1
        expected.append(b"%d" % step)
        topic.append(expected[-1])

        try:
            with Fault(step):
                take(store)
            is_done = True
        except Killed:
            pass
        cut(store, monkeypatch)

    with kafkalite.connect(path) as store:
        assert values(store) == expected
        assert store.check().ok
        assert not (resolve(path).run / resolve(path).checkpoint.name).exists()
    assert step > 5
    assert set(recoveries) == {True}


def test_others_read_and_append_while_the_index_is_copied(path: Path) -> None:
    with kafkalite.connect(path) as store, ThreadPoolExecutor(1) as pool:
        topic = store.topic("t")
        topic.append(b"a")
        seen = []

        def use(name: str) -> None:
            if name == "copy index":
                disk.on_fault_point = None
                seen.append(pool.submit(lambda: (topic.append(b"b").offset, values(store))).result(60))

        disk.on_fault_point = use
        take(store)
        assert seen == [(1, [b"a", b"b"])]
        assert store.check().ok


@pytest.mark.parametrize("durability", ["commit", "none"])
def test_checkpoint_is_taken_after_growth_unless_durability_is_none(
    path: Path, monkeypatch: pytest.MonkeyPatch, durability: Literal["commit", "none"], manual_clock: ManualClock
) -> None:
    monkeypatch.setattr(checkpoint, "MIN_GROWTH", 3 << 20)
    file = resolve(path).checkpoint

    def grow(store: kafkalite.Store) -> int:
        """Append half a MiB; the inode of the checkpoint then."""
        store.topic("t").append_many([bytes(64 * 1024)] * 8)
        manual_clock.advance(0)
        return file.stat().st_ino if file.exists() else 0

    with kafkalite.connect(path, durability=durability) as store:
        checkpoints = [grow(store) for _ in range(12)]
        assert store.check().ok
    assert checkpoints[0] == 0
    if durability == "none":
        assert not any(checkpoints)
    else:
        assert 1 <= len(set(checkpoints) - {0}) <= 3, checkpoints


def test_closing_does_not_wait_for_the_log(
    path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The closing thread may hold a lock of `logging`: in a signal handler, or for good after a Ctrl-C."""
    logs = threading.Event()
    may_log = threading.Event()

    def refuse(*_: object) -> None:
        raise StoreBusyError("another process takes one")

    store = kafkalite.connect(path)
    monkeypatch.setattr(checkpoint, "is_due", lambda *_: True)
    monkeypatch.setattr(checkpoint, "take", refuse)
    caplog.set_level("INFO", "kafkalite")
    monkeypatch.setattr(log(), "log", lambda *_, **__: (logs.set(), may_log.wait()))
    with ThreadPoolExecutor() as pool:
        try:
            engine_of(store).allocator.prepare_later()
            background.finish(60)
            engine_of(store)._checkpoints.finish(0)  # starts the task without waiting for it
            assert logs.wait(60)
            assert store.check().ok
            pool.submit(store.close).result(60)
        finally:
            may_log.set()


def test_a_new_store_removes_the_checkpoint_of_the_last_one(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    with kafkalite.connect(path) as store:
        take(store)
    path.unlink()
    with kafkalite.connect(path) as store:
        assert store.topics() == []
    assert not resolve(path).checkpoint.exists()


@pytest.mark.parametrize("is_indexed", [True, False])
def test_a_key_whose_deletion_was_compacted_away_since_does_not_come_back(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, *, is_indexed: bool
) -> None:
    """Nor from rows that the checkpoint has of a topic whose key index was switched off."""
    store = kafkalite.connect(path)
    topic = store.topic("t", key_index=True, cleanup_policy="compact", delete_retention_ms=0)
    topic.append_many([b"1", b"2"], keys=[b"gone", b"kept"])
    topic.alter(key_index=is_indexed)
    take(store)
    topic.append(None, key=b"gone")
    topic.append(b"3", key=b"other")
    cleaner_of(engine_of(store)).clean(force=True)
    topic.alter(key_index=True)
    cut(store, monkeypatch)
    with kafkalite.connect(path) as store:
        assert store.check().ok
        assert [record.key for record in store.topic("t").items()] == [b"kept", b"other"]
    assert recoveries == [True]

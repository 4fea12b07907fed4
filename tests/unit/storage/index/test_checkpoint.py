"""Checkpoints: recovery from one gives the same index as a full scan."""

import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Literal
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import CorruptRecordError, StoreBusyError
from kafkalite.runtime.log import log
from kafkalite.storage import recovery
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.cleaner import segment_space
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from kafkalite.system import background, disk
from tests.kit.cost import metered
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.index.checkpoint_kit import Recoveries, cut, recoveries, rows, take
from tests.unit.storage.index.history_kit import recover_after_histories
from tests.unit.storage.kit import Fault, Killed, flip, values
from tests.unit.storage.kit import copy as copy_store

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


@pytest.mark.gate
def test_recovery_restores_the_store_after_a_few_histories(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, seed: int
) -> None:
    """`tests/soak/storage/index` has many more."""
    recover_after_histories(path, monkeypatch, seed, range(6))

    assert recoveries[0] is True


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


def take_in_a_segment_of_its_own(store: kafkalite.Store) -> None:
    """Take a checkpoint that ends in a segment with nothing but a record of the catalog."""
    segment_space.roll(engine_of(store))
    take(store)
    segment_space.roll(engine_of(store))


def free_the_checkpoints_segment(store: kafkalite.Store) -> None:
    engine = engine_of(store)
    last_number = segment.number_of(checkpoint._last_trailer(engine.current_location()).tail)
    with cleaner_of(engine).locked(engine, 60):
        segment_space.rewrite(engine, CATALOG_LOG, size=0)
        segment_space.free_segments(engine)
    assert last_number not in engine.read_index(index.segment_sizes)


def test_a_checkpoint_is_used_after_the_segment_in_which_it_ends_was_freed(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    store = kafkalite.connect(path)
    life(store, "before")
    take_in_a_segment_of_its_own(store)
    life(store, "after")
    free_the_checkpoints_segment(store)
    expected = rows(store)

    cut(store, monkeypatch)

    with kafkalite.connect(path) as store:
        assert rows(store) == expected
        assert store.check().ok
    assert recoveries == [True]


@pytest.mark.parametrize("history", ["another file", "another era"])
def test_a_freed_segment_does_not_let_the_checkpoint_of_another_history_pass(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, history: str
) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"common")
    copy = copy_store(path, tmp_path / f"copy{path.suffix}")
    restored_path = copy_store(path, tmp_path / f"restored{path.suffix}")

    # Each copy begins the same next era with its first write. The original stays in its own.
    with kafkalite.connect(copy if history == "another file" else path) as store:
        store.topic("t").append(b"only in the checkpoint")
        take_in_a_segment_of_its_own(store)
        foreign_checkpoint = engine_of(store).current_location().checkpoint.read_bytes()
    if history == "another era":
        monkeypatch.setattr(checkpoint, "_origin", lambda _: checkpoint._last_trailer(resolve(path)).origin)

    store = kafkalite.connect(restored_path)
    store.topic("t").append(b"only in the journal")
    for _ in range(3):
        segment_space.roll(engine_of(store))
    resolve(restored_path).checkpoint.write_bytes(foreign_checkpoint)
    monkeypatch.setattr(checkpoint, "is_due", lambda *_: False)
    free_the_checkpoints_segment(store)
    cut(store, monkeypatch)

    with kafkalite.connect(restored_path) as store:
        assert values(store) == [b"common", b"only in the journal"]
    assert recoveries == [False]


def is_due(store: kafkalite.Store) -> bool:
    engine = engine_of(store)
    return checkpoint.is_due(engine.index, engine.current_location())


def test_a_checkpoint_is_due_in_the_next_era(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"a")
    take(store)
    assert not is_due(store)

    cut(store, monkeypatch)

    with kafkalite.connect(path) as store:
        assert is_due(store)


@pytest.mark.usefixtures("recoveries")
def test_a_large_index_is_not_copied_for_each_freed_segment(path: Path) -> None:
    with kafkalite.connect(path, segment_bytes=512 << 10) as store:
        busy = store.topic("busy")
        store.topic("keys", key_index=True).append_many([b""] * 4000, keys=[b"%250d" % key for key in range(4000)])
        take(store)

        for _ in range(8):
            busy.append(bytes(500_000))
            busy.delete_records(busy.end_offsets())
            assert not is_due(store)


def test_a_checkpoint_is_due_when_most_of_its_rows_were_deleted(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("keys", key_index=True).append_many([b""] * 6000, keys=[b"%250d" % key for key in range(6000)])
        take(store)
        assert not is_due(store)

        store.delete_topic("keys")

        assert is_due(store)


@pytest.fixture
def frequent_checkpoints(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a checkpoint due after 1,000 indexed records."""
    monkeypatch.setattr(checkpoint, "MIN_WORK", 1000)
    monkeypatch.setattr(checkpoint, "CHECK_WORK", 250)


def append_keys(topic: kafkalite.Topic[Any, Any], count: int) -> None:
    topic.append_many([b""] * count, keys=[b"%d" % (number % 10) for number in range(count)])


@pytest.mark.usefixtures("frequent_checkpoints")
@pytest.mark.parametrize("work", ["appended", "indexed later", "deleted"])
def test_indexed_records_count_toward_the_next_checkpoint(path: Path, manual_clock: ManualClock, work: str) -> None:
    file = resolve(path).checkpoint
    with kafkalite.connect(path) as store:
        topic = store.topic("t", key_index=work == "deleted")
        append_keys(topic, 3000)
        manual_clock.advance(0)
        assert file.exists() == (work == "deleted")
        take(store)
        old_checkpoint = file.read_bytes()

        if work == "appended":
            append_keys(store.topic("indexed", key_index=True), 1000)
        elif work == "indexed later":
            topic.alter(key_index=True)
        else:
            topic.delete_key(b"0")
        manual_clock.advance(0)

        assert file.read_bytes() != old_checkpoint


@pytest.mark.usefixtures("frequent_checkpoints")
def test_a_store_that_only_short_processes_write_gets_checkpoints(path: Path) -> None:
    """The background thread does not run in this test."""
    has_checkpoint = []
    for _ in range(3):
        with kafkalite.connect(path) as store:
            append_keys(store.topic("t", key_index=True), 400)
        has_checkpoint.append(resolve(path).checkpoint.exists())

    assert has_checkpoint == [False, False, True]


def test_closing_completes_the_renewal_after_a_purge(path: Path) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", key_index=True)
        topic.append(b"", key=b"an erased key")
        take(store)

        topic.delete_key(b"an erased key")
        store.compact(purge=True)

    assert b"an erased key" not in resolve(path).checkpoint.read_bytes()


@pytest.mark.gate
@pytest.mark.parametrize("cleaning", ["delete_key", "compaction", "retention", "delete_topic"])
def test_recovery_after_a_cleaning_does_not_cost_more_with_more_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries, cleaning: str
) -> None:
    def lines_of_recovery(count: int) -> int:
        path = tmp_path / f"{count}.klite"
        store = kafkalite.connect(path)
        topic = store.topic("t", key_index=True, cleanup_policy="compact,delete")
        topic.append_many([b"old", b"other"], keys=[b"changed", b"other"])
        for start in range(0, count, 1000):
            topic.append_many([b""] * 1000, keys=[b"%d" % number for number in range(start, start + 1000)])
        store.compact()
        take_in_a_segment_of_its_own(store)

        if cleaning == "delete_key":
            topic.delete_key(b"changed")
        elif cleaning == "compaction":
            topic.append(b"new", key=b"changed")
            store.compact()
        elif cleaning == "retention":
            topic.delete_records({0: 2})
        else:
            store.delete_topic("t")
        free_the_checkpoints_segment(store)
        cut(store, monkeypatch)

        with metered() as measure:
            cost = measure(lambda: kafkalite.connect(path).close())
        with kafkalite.connect(path) as store:
            assert store.check().ok
        return cost.lines

    # Without this, the cleaner would move the old batches, and recovery would rightly replay those copies.
    monkeypatch.setattr(segment_space, "NEGLIGIBLE_RATIO", 0)
    small_lines = lines_of_recovery(1000)
    large_lines = lines_of_recovery(8000)

    assert recoveries == [True, True]
    assert large_lines < 1.5 * small_lines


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
            schema_at = data.rindex(checkpoint.MAGIC) + len(checkpoint.MAGIC)
            return data[:schema_at] + bytes(4) + data[schema_at + 4 :]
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


def test_an_interrupted_recovery_starts_from_the_checkpoint_again(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"before")
    take(store)
    store.topic("t").append(b"after")
    cut(store, monkeypatch)
    with monkeypatch.context() as patches:
        patches.setattr(recovery.Derivation, "finish", Mock(side_effect=KeyboardInterrupt))
        with pytest.raises(KeyboardInterrupt):
            kafkalite.connect(path)

    with kafkalite.connect(path) as store:
        assert values(store) == [b"before", b"after"]
    assert recoveries == [True]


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


def test_a_compaction_before_the_checkpoint_is_still_known_to_readers(
    path: Path, monkeypatch: pytest.MonkeyPatch, recoveries: Recoveries
) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t", cleanup_policy="compact")
    topic.append_many([b"old", b"new"], keys=[b"k", b"k"])
    store.compact()
    topic.alter(cleanup_policy="delete")
    take(store)
    cut(store, monkeypatch)

    with kafkalite.connect(path) as store:
        topics = store._backend.topics
        assert topics.replacement_ends(topics.get("t"), {0: 0}) == {0: 2}
    assert recoveries == [True]


def test_a_failed_renewal_is_still_due(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A purge requests the renewal, because the old checkpoint has the erased keys."""
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"value")
        take(store)
        engine = engine_of(store)
        monkeypatch.setattr(engine, "later", Mock())
        monkeypatch.setattr(checkpoint, "take", Mock(side_effect=StoreBusyError("another process is taking one")))
        engine.checkpoint_later(renews=True)

        engine._take_checkpoint_if_due()

        assert engine._is_checkpoint_due()

"""Flushing: when commits become visible, and recovery from a failed flush."""

import contextlib
import os
import threading
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import OutcomeUnknownError, StoreFailedError, StoreFullError
from kafkalite.storage import catalog_changes
from kafkalite.storage.engine import Engine
from kafkalite.storage.flush import Flusher
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.system import clock, disk, locks
from tests.kit.manual_clock import ManualClock
from tests.unit.storage.kit import (
    LOG,
    BadDisk,
    Fault,
    Killed,
    abandon,
    append,
    batch,
    copied,
    flip,
    held_by_thread,
    sized,
    state_of,
    values,
)


@pytest.fixture
def bad_disk(monkeypatch: pytest.MonkeyPatch) -> BadDisk:
    return BadDisk(monkeypatch)


@pytest.fixture
def rewritten(monkeypatch: pytest.MonkeyPatch) -> list[tuple[int, int]]:
    """What was written again after a flush that failed or was abandoned."""
    calls: list[tuple[int, int]] = []
    real = Journal.write_again

    def spy(self: Journal, start: int, end: int) -> None:
        calls.append((start, end))
        real(self, start, end)

    monkeypatch.setattr(Journal, "write_again", spy)
    return calls


def test_a_commit_is_visible_when_it_is_durable(engine: Engine) -> None:
    operation = append(b"x")
    engine.committer.submit([operation], 60)
    positions = engine.index.positions()
    assert positions.published == positions.durable < operation.end == positions.tail
    engine.flush()
    positions = engine.index.positions()
    assert positions.published == positions.durable == positions.tail
    assert positions.flush_failed == 0
    assert engine.wakeup.page.flush_state()[1] == 0


def test_one_flush_covers_all_appends(engine: Engine, bad_disk: BadDisk) -> None:
    for _ in range(20):
        engine.committer.submit([append(b"x")], 60)
    bad_disk.good = 0
    engine.flush()
    assert bad_disk.good == 1
    engine.flush()
    assert bad_disk.good == 1


@pytest.mark.usefixtures("regular_first_segment")
def test_a_flush_after_a_roll_covers_both_segments(engine: Engine, bad_disk: BadDisk) -> None:
    engine.committer.submit([Operation([Append(LOG, sized(400_000))])], 60)
    engine.allocator.prepare_ahead()
    engine.committer.submit([Operation([Append(LOG, sized(300_000))])], 60)
    bad_disk.good = 0
    engine.flush()
    assert bad_disk.good == (2 if engine.place.is_directory else 1)


@pytest.mark.parametrize("durability", ["interval", "none"])
def test_commit_without_a_flush_wait_is_visible_at_once(path: Path, bad_disk: BadDisk, durability: str) -> None:
    with kafkalite.connect(path, durability=durability, flush_interval_ms=3_600_000) as store:  # type: ignore[arg-type]
        topic = store.topic("t")
        bad_disk.good = 0
        for number in range(10):
            topic.append(b"%d" % number)
            assert topic.end_offsets() == {0: number + 1}
        assert bad_disk.good == 0
        positions = engine_of(store).index.positions()
        assert positions.durable < positions.published == positions.tail
        store.flush()
        positions = engine_of(store).index.positions()
        assert positions.durable == positions.tail
        assert store.check().ok
    assert state_of(path).state is SuperblockState.CLOSED_CLEANLY


def test_interval_store_is_flushed_in_the_background(path: Path, manual_clock: ManualClock) -> None:
    with kafkalite.connect(path, durability="interval", flush_interval_ms=100) as store:
        topic = store.topic("t")
        topic.append(b"x")
        manual_clock.advance(0.099)
        positions = engine_of(store).index.positions()
        assert positions.durable < positions.tail
        manual_clock.advance(0.001)
        positions = engine_of(store).index.positions()
        assert positions.durable == positions.tail
        assert store.check().ok


@pytest.mark.parametrize("durability", ["interval", "none"])
def test_raising_durability_flushes_first(path: Path, durability: str) -> None:
    with kafkalite.connect(path, durability=durability, flush_interval_ms=3_600_000) as store:  # type: ignore[arg-type]
        store.topic("t").append(b"x")
        store.alter(durability="commit")
        positions = engine_of(store).index.positions()
        assert positions.durable == positions.published == positions.tail
        store.topic("t").append(b"y")
        assert engine_of(store).index.positions().durable == engine_of(store).index.positions().tail
        assert store.check().ok


# A flush that fails


def test_failed_flush_raises_and_then_recovers(
    engine: Engine, bad_disk: BadDisk, rewritten: list[tuple[int, int]]
) -> None:
    durable = engine.index.positions().durable
    bad_disk.broken = True
    bad_disk.times = 1
    with pytest.raises(StoreFailedError, match="could not be flushed") as caught:
        engine.commit(append(b"unknown"))
    assert caught.value.retriable
    failed = engine.index.positions()
    assert failed.flush_failed
    assert failed.published == failed.durable == durable
    assert engine.commit(append(b"next")).offsets == [1]
    assert rewritten == [(durable, failed.tail)]
    positions = engine.index.positions()
    assert positions.flush_failed == 0
    assert engine.wakeup.page.flush_state()[1] == 0


def test_failing_disk_refuses_appends_but_allows_reads(path: Path, bad_disk: BadDisk) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", partitions=2)
        for number in range(3):
            topic.append(b"%d" % number, partition=0)
        bad_disk.broken = True
        for _ in range(5):
            with pytest.raises(StoreFailedError):
                topic.append(b"refused", partition=0)
            assert [record.value for record in topic.read()] == [b"0", b"1", b"2"]
            assert topic.end_offsets() == {0: 3, 1: 0}
        with pytest.raises(StoreFailedError):
            store.flush()
        bad_disk.broken = False
        assert topic.append(b"accepted", partition=1).offset == 0
        assert [record.value for record in topic.read(0)] == [b"0", b"1", b"2", b"refused"]
        assert store.check().ok


def test_appends_after_a_failed_flush_are_not_written(engine: Engine, bad_disk: BadDisk) -> None:
    bad_disk.broken = True
    with pytest.raises(StoreFailedError):
        engine.commit(append(b"first"))
    tail = engine.index.positions().tail
    for _ in range(3):
        with pytest.raises(StoreFailedError):
            engine.commit(append(b"not appended"))
    assert engine.index.positions().tail == tail
    bad_disk.broken = False


def test_store_flush_recovers_from_a_failed_flush(
    engine: Engine, bad_disk: BadDisk, rewritten: list[tuple[int, int]]
) -> None:
    bad_disk.broken = True
    with pytest.raises(StoreFailedError):
        engine.commit(append(b"x"))
    bad_disk.broken = False
    engine.flush()
    assert len(rewritten) == 1
    assert engine.index.positions().flush_failed == 0


def test_store_flush_covers_an_operation_that_was_left_in_the_queue(path: Path) -> None:
    with kafkalite.connect(path, durability="commit") as store:
        engine = engine_of(store)
        operation = append(b"timed out")
        engine.committer._queue.append(operation)

        store.flush()

        assert operation.offsets == [0]
        assert engine.positions().durable >= operation.end


def test_an_idempotent_batch_is_recognized_when_it_is_sent_again(engine: Engine, bad_disk: BadDisk) -> None:
    fields = {"producer_id": 7, "producer_epoch": 0, "base_sequence": 0}
    bad_disk.broken = True
    bad_disk.times = 1
    with pytest.raises(StoreFailedError):
        engine.commit(append(b"x", **fields))
    assert engine.commit(append(b"x", **fields)).offsets == [0]
    assert engine.commit(append(b"y")).offsets == [1]


def test_store_closed_on_a_failing_disk_reopens_after_the_disk_recovers(path: Path, bad_disk: BadDisk) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t")
    topic.append(b"good")
    bad_disk.broken = True
    with pytest.raises(StoreFailedError):
        topic.append(b"unknown")
    with pytest.raises(StoreFailedError):
        store.close()
    bad_disk.broken = False
    assert state_of(path).state is SuperblockState.OPEN
    with kafkalite.connect(path) as store:
        assert values(store)[:1] == [b"good"]
        store.topic("t").append(b"after")
        assert values(store)[0] == b"good"
        assert values(store)[-1] == b"after"
        assert store.check().ok


@pytest.mark.usefixtures("regular_first_segment")
def test_a_failed_flush_over_a_roll_writes_both_segments_again(
    engine: Engine, bad_disk: BadDisk, rewritten: list[tuple[int, int]]
) -> None:
    engine.committer.submit([Operation([Append(LOG, sized(400_000))])], 60)
    engine.allocator.prepare_ahead()
    engine.committer.submit([Operation([Append(LOG, sized(300_000))])], 60)
    bad_disk.broken = True
    bad_disk.times = 1
    with pytest.raises(StoreFailedError):
        engine.flush()
    engine.flush()
    assert len(rewritten) == 1
    assert engine.index.positions().durable == engine.index.positions().tail


@pytest.mark.parametrize("step", [1, 2])
def test_a_flush_abandoned_at_each_step_is_written_again_by_the_next(
    engine: Engine, rewritten: list[tuple[int, int]], step: int
) -> None:
    """Its owner died, and may have swallowed the disk's only report."""
    engine.committer.submit([append(b"x")], 60)
    with pytest.raises(Killed), Fault(step, Killed):
        engine.flush()
    assert engine.wakeup.page.flush_state()[1] > 0
    assert engine.commit(append(b"y")).offsets == [1]
    assert len(rewritten) == 1
    assert engine.wakeup.page.flush_state()[1] == 0


def test_interrupt_during_a_flush_is_raised_once_the_outcome_is_known(engine: Engine) -> None:
    operation = append(b"x")
    with pytest.raises(KeyboardInterrupt), Fault(3, KeyboardInterrupt):
        engine.commit(operation)
    positions = engine.index.positions()
    assert positions.published == positions.tail == operation.end


def test_timeout_during_another_flush_leaves_the_outcome_unknown(engine: Engine) -> None:
    fd = os.open(engine.place.file, os.O_RDWR)
    assert disk.try_lock(disk.lock_call(fd, locks.FIRST_BYTE + locks.FLUSH))
    with pytest.raises(OutcomeUnknownError, match="but not flushed"):
        engine.commit(append(b"x"), timeout=0.02)
    os.close(fd)
    assert engine.commit(append(b"y")).offsets == [1]


@pytest.mark.parametrize("due_in_s", [0.02, 3600.0, -3600.0])
def test_killed_flusher_is_awaited_until_its_due_time(engine: Engine, due_in_s: float) -> None:
    engine.wakeup.page.set_flush_due(clock.awake_ns() + int(due_in_s * 1e9))
    assert engine.commit(append(b"x"), timeout=60).offsets == [0]
    assert engine.wakeup.page.flush_state() == (engine.index.positions().tail, 0)


def test_failed_lock_attempt_keeps_the_other_flushers_due_time(engine: Engine) -> None:
    fd = os.open(engine.place.file, os.O_RDWR)
    assert disk.try_lock(disk.lock_call(fd, locks.FIRST_BYTE + locks.FLUSH))
    engine.wakeup.page.set_flush_due(1)  # long ago: it takes longer than it should
    with pytest.raises(OutcomeUnknownError, match="but not flushed"):
        engine.commit(append(b"x"), timeout=0.02)
    assert engine.wakeup.page.flush_state()[1] == 1
    os.close(fd)


def test_timeout_before_flush_recovery_leaves_the_outcome_unknown(
    engine: Engine, bad_disk: BadDisk, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That a failed flush is mended is said in the index: of all flushes only such a one needs WRITE."""
    engine.committer.submit([append(b"x")], 60)
    bad_disk.broken = True
    with pytest.raises(StoreFailedError):
        engine.flush()
    bad_disk.broken = False
    fd = os.open(engine.place.file, os.O_RDWR)

    def flush_then_somebody_takes_write(file: int) -> None:
        bad_disk(file)
        disk.try_lock(disk.lock_call(fd, locks.FIRST_BYTE + locks.WRITE))

    with monkeypatch.context() as patch:
        patch.setattr(disk, "flush", flush_then_somebody_takes_write)
        with pytest.raises(OutcomeUnknownError, match=r"not be published .* write lock"):
            engine.flush(timeout=0.05)
    assert engine.index.positions().published < engine.index.positions().tail
    os.close(fd)
    assert engine.commit(append(b"y")).offsets == [1]


def test_a_durable_commit_is_one_transaction(engine: Engine) -> None:
    """How far the flush came stands in the page, is seen at once, and goes into the index with the next append."""

    def row() -> index.Positions:
        with engine.index.reading, engine.index.snapshot() as transaction:
            return index.read_positions(transaction)

    engine.commit(append(b"x"))
    before = engine.index.env.info()["last_txnid"]
    end = engine.commit(append(b"y")).end
    assert engine.index.env.info()["last_txnid"] == before + 1
    assert row().published == row().durable < end
    seen = engine.index.positions()
    assert seen.published == end
    assert seen.durable == end
    assert seen.flushes == row().flushes + 1
    engine.committer.submit([append(b"z")], 60)
    assert row().published == end
    assert row().durable == end
    assert row().flushes == seen.flushes


@pytest.mark.parametrize("killed", [True, False])
def test_flushed_position_in_the_shared_page_outlives_the_process(
    path: Path, killed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = kafkalite.connect(path)
    store.topic("t").append(b"x")
    before = engine_of(store).index.positions()
    if killed:
        abandon(store)
    else:
        store.close()
        with contextlib.closing(Index(resolve(path).index, read_only=True)) as environment:
            assert environment.positions() == before
    monkeypatch.setattr(Journal, "flush", None)  # nothing need be flushed for it to be seen
    with kafkalite.connect(path) as store:
        assert engine_of(store).index.positions() == before
        assert values(store) == [b"x"]
        assert store.check().ok


def test_full_disk_at_the_last_close_defers_the_clean_end_to_the_next_open(path: Path) -> None:
    """All is acknowledged and on the disk: there is nothing that closing could report."""

    def full(self: Flusher, *_: object) -> None:
        raise StoreFullError("the disk is full")

    store = kafkalite.connect(path)
    store.topic("t").append(b"x")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Flusher, "_change_positions", full)
        store.close()
    assert state_of(path).state is SuperblockState.OPEN
    with kafkalite.connect(path) as store:
        assert values(store) == [b"x"]
        assert store.check().ok
    assert state_of(path).state is SuperblockState.CLOSED_CLEANLY


def test_flushed_position_beyond_the_tail_is_ignored(engine: Engine) -> None:
    end = engine.commit(append(b"x")).end
    engine.wakeup.page.set_flushed(end + 8, 0)
    assert engine.index.positions().published == engine.index.positions().tail == end
    operation = append(b"y")
    engine.committer.submit([operation], 60)
    with engine.index.reading, engine.index.snapshot() as transaction:
        assert index.read_positions(transaction).published < operation.end
    engine.wakeup.page.set_flushed(end, 0)
    engine.flush()


@pytest.mark.parametrize("says", ["flush under way", "nothing under way", "no page"])
def test_open_after_a_kill_detects_an_unfinished_flush(path: Path, rewritten: list[tuple[int, int]], says: str) -> None:
    store = kafkalite.connect(path, durability="none")
    store.topic("t").append(b"x")
    before = engine_of(store).index.positions()
    if says == "flush under way":
        with pytest.raises(Killed), Fault(1, Killed):
            engine_of(store).flush()
    run = engine_of(store).place.run
    abandon(store)
    if says == "no page":
        (run / "page").unlink()
    with kafkalite.connect(path) as store:
        store.flush()
        assert rewritten == ([] if says == "nothing under way" else [(before.durable, before.tail)])
        assert values(store) == [b"x"]
        assert store.check().ok


# Fails as long as the in-process half of a lock is waited for without a limit of time.
def test_timeout_applies_while_another_thread_flushes(engine: Engine) -> None:
    """A disk that hangs must not hold a caller beyond the time he allowed (`max_block_ms`)."""
    answered = threading.Event()
    errors: list[BaseException] = []

    def commit() -> None:
        try:
            engine.commit(append(b"x"), timeout=0.02)
        except OutcomeUnknownError as error:
            errors.append(error)
        answered.set()

    thread = threading.Thread(target=commit)
    with held_by_thread(engine.locks.flush):
        thread.start()
        was_in_time = answered.wait(60)
    thread.join(60)
    assert was_in_time
    assert len(errors) == 1


# Beyond mending


def test_frames_that_no_longer_verify_fail_the_store_and_a_new_era_begins(
    path: Path, tmp_path: Path, bad_disk: BadDisk
) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t")
    for number in range(3):
        topic.append(b"%d" % number)
    durable = engine_of(store).index.positions().durable

    # A flush fails, and the frame that it should have made durable is damaged.
    bad_disk.broken = True
    bad_disk.times = 1
    with pytest.raises(StoreFailedError):
        topic.append(b"lost")
    flip(path, durable + 50)

    for _ in range(2):
        with pytest.raises(StoreFailedError, match="no longer verify"):
            topic.append(b"refused")
    assert state_of(path).state is SuperblockState.FAILED
    assert values(store) == [b"0", b"1", b"2"]

    copy = copied(path, tmp_path, "copy")
    with pytest.raises(StoreFailedError):
        store.close()

    for target in (path, copy):
        with kafkalite.connect(target) as again:
            assert values(again) == [b"0", b"1", b"2"]
            assert state_of(target).era == 1
            appended = again.topic("t").append(b"3")
            assert appended.offset == 3
            assert again.check().ok


def test_a_failed_store_is_not_joined(path: Path, bad_disk: BadDisk) -> None:
    store = kafkalite.connect(path)
    topic = store.topic("t")
    topic.append(b"good")
    durable = engine_of(store).index.positions().durable
    bad_disk.broken = True
    bad_disk.times = 1
    with pytest.raises(StoreFailedError):
        topic.append(b"lost")
    flip(path, durable + 50)
    with pytest.raises(StoreFailedError):
        store.flush()
    abandon(store)
    with kafkalite.connect(path) as again:
        assert values(again) == [b"good"]
        assert again.check().ok


def test_a_batch_of_many_logs_is_published_at_once(engine: Engine) -> None:
    catalog_changes.create_topic(engine, "t", 50, {})
    operation = Operation([Append(LOG + number, batch(b"x")) for number in range(50)])
    engine.committer.submit([operation], 60)
    published = engine.index.positions().published
    assert published <= operation.end - 50 * 100
    engine.flush()
    assert engine.index.positions().published == operation.end

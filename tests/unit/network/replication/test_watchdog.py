"""A replica notices that its disk hangs, is full or fails, and that it works again."""

import contextlib
import errno
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreFailedError
from kafkalite.network.replication import watchdog as watchdog_module
from kafkalite.network.replication.watchdog import STALL_SECONDS, Watchdog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.system import disk
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock, until

pytestmark = pytest.mark.store("directory", durability="none")


@pytest.fixture
def watchdog(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> Iterator[Watchdog]:
    monkeypatch.setattr(watchdog_module, "CHECK_SECONDS", 0.001)
    with contextlib.closing(Watchdog(engine_of(store))) as running:
        yield running


def until_idle(engine: Engine) -> list[str]:
    """Wait until the watchdog has settled. Return the steps that changed the disk in its next three rounds."""
    rounds: list[bool] = []
    steps: list[str] = []
    check_disk = engine.check_disk

    def check(timeout: float, *, writes: bool) -> None:
        check_disk(timeout, writes=writes)
        rounds.append(writes)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(engine, "check_disk", check)
        until(lambda: False in rounds)
        patch.setattr(disk, "on_fault_point", steps.append)
        rounds.clear()
        until(lambda: len(rounds) > 3)
    return steps


def test_an_idle_replica_writes_nothing_until_a_commit_fails(
    store: kafkalite.Store, watchdog: Watchdog, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(step: str) -> None:
        if step == "write":
            raise OSError(errno.EIO, "injected")

    topic = store.topic("t")
    assert until_idle(engine_of(store)) == []
    monkeypatch.setattr(disk, "on_fault_point", fail)
    with pytest.raises(StoreFailedError):
        topic.append(b"x")
    until(lambda: not watchdog.could_lead)
    monkeypatch.setattr(disk, "on_fault_point", None)
    until(lambda: watchdog.could_lead)


def test_a_flush_that_hangs(
    store: kafkalite.Store, watchdog: Watchdog, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    hangs = threading.Event()
    continues = threading.Event()

    def hang(step: str) -> None:
        if step == "flush":
            hangs.set()
            continues.wait(60)

    topic = store.topic("t")
    monkeypatch.setattr(disk, "on_fault_point", hang)
    topic.append(b"x")
    assert hangs.wait(60)
    manual_clock.jump(STALL_SECONDS * 0.6)
    assert watchdog.problem == ""
    assert watchdog.could_lead is False
    manual_clock.jump(STALL_SECONDS * 0.6)
    assert "hang" in watchdog.problem
    watchdog.record_progress()  # as while a commit holds the locks, and waits for a follower
    assert not watchdog.problem
    manual_clock.jump(2 * STALL_SECONDS)
    continues.set()
    until(lambda: watchdog.could_lead and not watchdog.problem)


@pytest.mark.parametrize("failing", ["zeros", "write", "index commit"])
@pytest.mark.parametrize(("code", "problem"), [(errno.ENOSPC, "is full"), (errno.EIO, "writes fail")])
def test_a_write_that_fails(
    tmp_path: Path, open_store: OpenStore, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch, code: int,
    problem: str, failing: str,
) -> None:  # fmt: skip
    def fail(step: str) -> None:
        if step == failing:
            raise disk.translate_error(OSError(code, "injected"), step)

    engine = engine_of(open_store(tmp_path / "store"))
    monkeypatch.setattr(watchdog_module, "CHECK_SECONDS", 0.001)
    if failing != "zeros":
        engine.check_disk(60)  # the next segment is prepared
    monkeypatch.setattr(disk, "on_fault_point", fail)
    with contextlib.closing(Watchdog(engine)) as watchdog:
        until(lambda: not watchdog.could_lead)
        manual_clock.jump(2 * STALL_SECONDS)
        watchdog.record_progress()  # the current segment still has room
        assert problem in watchdog.problem
        monkeypatch.setattr(disk, "on_fault_point", None)
        until(lambda: watchdog.could_lead and not watchdog.problem)


def test_a_check_changes_nothing(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "store")
    engine = engine_of(store)
    for _ in range(2):
        engine.allocator.prepare_for_leader(1000, lambda: None)
        before = engine.positions()
        engine.check_disk(60)
        assert engine.positions() == before
        store.topic("t").append(b"x")
    assert store.check().ok


def test_a_busy_lock_is_no_stall_while_transactions_commit(
    tmp_path: Path, open_store: OpenStore, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = engine_of(open_store(tmp_path / "store"))
    monkeypatch.setattr(watchdog_module, "CHECK_SECONDS", 0.001)

    def hold() -> None:
        # It starts under the lock. Before that, it would prepare a segment, which schedules a task that needs the lock.
        watchdog = stack.enter_context(contextlib.closing(Watchdog(engine)))
        until(lambda: watchdog._progress_at)
        manual_clock.jump(2 * STALL_SECONDS)
        assert watchdog.problem
        engine.index.write(index.write_positions, engine.positions())
        until(lambda: not watchdog.problem)

    with contextlib.ExitStack() as stack:
        engine.locks.write.holding(60, hold)

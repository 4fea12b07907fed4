"""Integration tests that extend `tests/unit/storage/copy/test_backup.py`."""

import errno
import itertools
import signal
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError, StoreFailedError
from kafkalite.system import disk
from tests.kit.forks import Forked
from tests.kit.procs import function
from tests.unit.storage import kit
from tests.unit.storage.copy.backup_kit import entries, filled, remove, target, target_layout, verify_store

__all__ = ["target"]  # fixtures

FAULT_CLASS = "process crashes"


@pytest.mark.needs("limits", "fork")
def test_full_disk_raises_and_leaves_nothing(path: Path, tmp_path: Path) -> None:
    """Real errors of the kernel, of its copying and of LMDB's: a limit on the size of files."""
    import resource

    filled(path, rolls=2).close()

    def within(size: int) -> str:
        with kafkalite.connect(path) as store:
            resource.setrlimit(resource.RLIMIT_FSIZE, (size, resource.RLIM_INFINITY))
            try:
                with pytest.raises((kafkalite.StoreFullError, StoreFailedError)) as raised:
                    store.backup(tmp_path / "copy.klite")
            finally:
                resource.setrlimit(resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
            assert store.check().ok
        return type(raised.value).__name__

    for size, name in ((8192, "StoreFailedError"), (600_000, "StoreFullError")):
        child = Forked(within, size)
        try:
            assert child.result() == name
        finally:
            child.close()
        assert not [name for name in entries(tmp_path) if name.startswith("copy")]


def back_up(path: str, target: str, at: int | str) -> None:
    """In a child: make a backup, and wait for a line of input before the step with this number or name."""
    numbers = itertools.count(1)

    def pause(name: str) -> None:
        if at in (name, next(numbers)):
            disk.on_fault_point = None
            print("paused", flush=True)
            input()

    with kafkalite.connect(path, create=False) as store:
        disk.on_fault_point = pause
        assert store.backup(target).bytes > 0


@target_layout
@pytest.mark.parametrize("step", [3, 8, 14])
def test_killed_backup_releases_its_target(path: Path, target: Path, tmp_path: Path, step: int) -> None:
    filled(path).close()
    with function(f"{__name__}:back_up", path, target, step) as child:
        child.wait_for("paused")
        child.kill()
    assert not target.exists()
    assert Path(f"{target}-unfinished").exists()
    with kafkalite.connect(path) as store:
        store.backup(target)
        expected = kit.values(store)
        assert store.check().ok
    assert not Path(f"{target}-unfinished").exists()
    verify_store(target, expected)


def test_second_backup_to_the_same_target_is_refused(tmp_path: Path) -> None:
    filled(tmp_path / "s.klite").close()
    target = tmp_path / "copy.klite"
    child = function(f"{__name__}:back_up", tmp_path / "s.klite", target, "copy")
    try:
        child.wait_for("paused")
        with kafkalite.connect(tmp_path / "s.klite") as store:
            with pytest.raises(StoreBusyError, match="in progress"):
                store.backup(target)
            store.backup(tmp_path / "another.klite")
            child.say("continue")
            child.succeed()
            expected = kit.values(store)
            assert store.check().ok
    finally:
        child.close()
    verify_store(target, expected)
    verify_store(tmp_path / "another.klite", expected)


@pytest.mark.needs("fork")
def test_a_fork_during_a_backup_harms_neither(tmp_path: Path) -> None:
    with filled(tmp_path / "s.klite") as store:
        children: list[Forked] = []

        def fork(done: int, total: int) -> None:
            if not children:
                children.append(Forked(lambda: kit.values(store)))

        expected = kit.values(store)
        store.backup(tmp_path / "copy.klite", progress=fork)
        assert children[0].result() == expected
        children[0].close()
        remove(tmp_path / "copy.klite")
        store.backup(tmp_path / "copy.klite")  # the lock went with the parent's, though the child had it too
        assert store.check().ok
    verify_store(tmp_path / "copy.klite", expected)


@pytest.mark.needs("fork")
def test_a_lock_that_could_not_be_removed_is_free_though_a_child_has_it_too(tmp_path: Path) -> None:
    with filled(tmp_path / "s.klite") as store:
        children: list[Forked] = []

        def fork(done: int, total: int) -> None:
            if not children:
                children.append(Forked(signal.pause))

        def refuse(step: str) -> None:
            if step == "unlink backup-lock":
                disk.on_fault_point = None
                raise OSError(errno.EIO, "not now")

        try:
            disk.on_fault_point = refuse
            store.backup(tmp_path / "copy.klite", progress=fork)
            assert (tmp_path / "copy.klite-unfinished" / "backup-lock").exists()
            (tmp_path / "copy.klite").unlink()
            store.backup(tmp_path / "copy.klite")
        finally:
            disk.on_fault_point = None
            for child in children:
                child.close()
        expected = kit.values(store)
        assert store.check().ok
    verify_store(tmp_path / "copy.klite", expected)


@pytest.mark.needs("fork")
def test_a_forked_child_makes_a_backup(tmp_path: Path) -> None:
    with filled(tmp_path / "s.klite") as store:
        child = Forked(lambda: store.backup(tmp_path / "copy.klite").segments)
        try:
            assert child.result() > 0
        finally:
            child.close()
        expected = kit.values(store)
        assert store.check().ok
    verify_store(tmp_path / "copy.klite", expected)

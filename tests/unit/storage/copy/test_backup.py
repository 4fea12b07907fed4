"""A backup is a consistent snapshot despite concurrent writes and faults."""

import errno
import itertools
import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, CorruptRecordError, StoreExistsError, StoreFailedError
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from kafkalite.system.locks import is_free_within
from tests.kit.faults import Crash, Injector, Kind, crash, failing, no_descriptor, short_then
from tests.kit.ledger import LEDGER
from tests.unit.storage import kit
from tests.unit.storage.copy.backup_kit import (
    entries,
    era_of,
    filled,
    remove,
    target,
    target_layout,
    verify_store,
)

__all__ = ["target"]  # fixtures


FAULT_CLASS = "process crashes"


# What it is


@target_layout
def test_backup_converts_between_all_layouts(path: Path, target: Path) -> None:
    with filled(path, rolls=4) as store:
        made = store.backup(target)
        assert made.path == target
        assert made.segments == len(kit.regions_of(target)) > 2
        expected = kit.values(store)
        assert store.check().ok
    verify_store(target, expected)


@target_layout
def test_backup_leaves_only_store_and_index(path: Path, target: Path, tmp_path: Path) -> None:
    with filled(path) as store:
        before = entries(tmp_path)
        store.backup(target)
        names = {target.name} if target.is_dir() else {target.name, f"{target.name}-index"}
        assert entries(tmp_path) - before == names
        assert store.check().ok


def test_backup_of_an_empty_store(path: Path, tmp_path: Path) -> None:
    with kafkalite.connect(path, durability="interval") as store:
        store.backup(tmp_path / "copy.klite")
        assert store.check().ok
    with kafkalite.connect(tmp_path / "copy.klite", create=False) as made:
        assert made.topics() == []
        assert made.settings["durability"] == "interval"
        assert made.check().ok


def test_backup_equals_the_journal_up_to_its_tail_then_zeros(path: Path, tmp_path: Path) -> None:
    with filled(path, rolls=3) as store:
        tail = engine_of(store).index.positions().tail
        store.topic("t").append(b"later", partition=0)  # comes after the tail that a later clean end would name
        store.backup(tmp_path / "copy")
        tail_now = engine_of(store).index.positions().tail
        assert store.check().ok
    assert tail_now > tail
    numbers = [region.number for region in kit.regions_of(path)]
    assert [region.number for region in kit.regions_of(tmp_path / "copy")] == numbers
    for region in kit.regions_of(path):
        end = segment.byte_of(tail_now) if region.number == segment.number_of(tail_now) else region.size
        here, there = (
            file.read_bytes()[start : start + region.size]
            for file, start in (
                kit.where(path, segment.position_of(region.number, 0)),
                kit.where(tmp_path / "copy", segment.position_of(region.number, 0)),
            )
        )
        assert there == here[:end] + bytes(region.size - end)


@target_layout
def test_backup_of_a_recovered_store_keeps_eras_and_omits_truncated_frames(
    path: Path, target: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = filled(path, durability="none")
    store.flush()
    kit.abandon(store)
    kit.reboot(monkeypatch)
    with kafkalite.connect(path) as store:
        assert era_of(store) == 1
        store.topic("t").append(b"second era", partition=1)
        store.backup(target)
        expected = kit.values(store)
        assert store.check().ok
    verify_store(target, expected, era=1)
    rebuilt = kit.copied(target, tmp_path, "rebuilt")  # without its index: the journal alone says the same
    with kafkalite.connect(rebuilt) as again:
        assert kit.values(again)[: len(expected)] == expected
        assert again.check().ok


def test_backup_preallocates_space_like_its_source(path: Path, tmp_path: Path) -> None:
    """A `none` store only reserves its segments: its backup does the same."""
    with filled(path, durability="none") as store, Injector(crash(), 0) as fault:
        store.backup(tmp_path / "copy.klite")
    after_copying = fault.fault_points[len(fault.fault_points) - fault.fault_points[::-1].index("copy") :]
    assert after_copying[0] == "preallocate"
    with kafkalite.connect(tmp_path / "copy.klite") as made:
        assert made.check().ok


@target_layout
def test_both_directories_of_the_rename_are_flushed(path: Path, target: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    flushed_after_rename = set()
    flush_directory = disk.flush_directory

    def record_flush(directory: Path, fd: int | None = None) -> None:
        if target.exists():
            flushed_after_rename.add(directory)
        flush_directory(directory, fd)

    with kafkalite.connect(path) as store:
        monkeypatch.setattr(disk, "flush_directory", record_flush)
        store.backup(target)

    assert flushed_after_rename >= {target.parent, resolve(target).staging}


# What is appended and not flushed yet


@target_layout
def test_backup_includes_unflushed_data_of_several_segments(path: Path, target: Path) -> None:
    with filled(path, rolls=4, durability="none") as store:
        positions = engine_of(store).index.positions()
        assert segment.number_of(positions.durable) < segment.number_of(positions.tail)
        expected = kit.values(store)
        store.backup(target)
        assert store.check().ok
    verify_store(target, expected)


@pytest.mark.parametrize("which", [0, -1])
def test_damaged_unflushed_data_fails_the_backup(path: Path, tmp_path: Path, which: int) -> None:
    """After a failed flush the page cache may give other bytes: a backup must not accept them."""
    store = filled(path, rolls=3, durability="none")
    durable = engine_of(store).index.positions().durable
    victims = [stored for stored in kit.frames_of(path) if stored.position >= durable and stored.length]
    kit.flip(path, victims[which].position + 50)
    with pytest.raises(StoreFailedError, match="does not verify"):
        store.backup(tmp_path / "copy.klite")
    assert not [name for name in entries(tmp_path) if name.startswith("copy")]
    kit.flip(path, victims[which].position + 50)
    assert store.check().ok
    store.close()


def test_backup_works_after_a_failed_flush(path: Path, tmp_path: Path) -> None:
    store = filled(path)
    with kit.Fault(0) as fault:

        def fail(name: str) -> None:
            if name == "flush":
                raise OSError(errno.EIO, "the disk is gone")

        disk.on_fault_point = fail
        with pytest.raises(StoreFailedError):
            store.topic("t").append(b"not acknowledged", partition=1)
    assert fault.fault_points == []
    store.backup(tmp_path / "copy.klite")
    with kafkalite.connect(tmp_path / "copy.klite", read_only=True) as made:
        assert kit.values(made)[: len(kit.values(store))] == kit.values(store)
        assert made.check().ok
    store.flush()
    assert store.check().ok
    store.close()


@pytest.mark.usefixtures("regular_first_segment")
def test_a_damaged_segment_that_is_too_short_is_named(tmp_path: Path) -> None:
    store = filled(tmp_path / "store")
    kit.abandon(store)
    first = tmp_path / "store" / f"{1:020d}.segment"
    os.truncate(first, 8192)
    with kafkalite.connect(tmp_path / "store") as store:
        with pytest.raises(CorruptRecordError, match="segment 1 "):
            store.backup(tmp_path / "copy")
        assert entries(tmp_path) == {"store"}
        assert not store.check().ok


# Names


@pytest.mark.parametrize("is_directory", [True, False])
def test_target_created_concurrently_is_not_overwritten(tmp_path: Path, is_directory: bool) -> None:
    target = tmp_path / ("copy" if is_directory else "copy.klite")
    with filled(tmp_path / "s.klite") as store:

        def create(done: int, total: int) -> None:
            if done == total:
                with kafkalite.connect(target) as other:
                    other.topic("theirs")

        with pytest.raises(StoreExistsError):
            store.backup(target, progress=create)
        assert store.check().ok
    with kafkalite.connect(target, create=False) as other:
        assert other.topics() == ["theirs"]
        assert era_of(other) == 0
        assert other.check().ok
    assert not [name for name in entries(tmp_path) if "unfinished" in name]


@pytest.mark.parametrize("name", ["copy", "copy.klite"])
def test_target_created_at_the_last_step_is_not_overwritten(tmp_path: Path, name: str) -> None:
    target = tmp_path / name
    with filled(tmp_path / "s.klite") as store:

        def create(step: str) -> None:
            if step in ("rename store", "rename store.klite"):
                disk.on_fault_point = None
                kafkalite.connect(target).close()

        disk.on_fault_point = create
        with pytest.raises(StoreExistsError, match="was created during"):
            store.backup(target)
        assert store.check().ok
    with kafkalite.connect(target, create=False) as other:
        assert other.topics() == []
        assert other.check().ok


def test_leftovers_of_an_unfinished_backup_are_not_reused(path: Path, tmp_path: Path) -> None:
    rubbish = tmp_path / "copy-unfinished" / "store"
    rubbish.mkdir(parents=True)
    (rubbish.parent / "backup-lock").write_text("")
    (rubbish / "index").write_bytes(b"\xff" * (8 << 20))
    for number in (1, 2, 3, 99):
        (rubbish / f"{number:020d}.segment").write_bytes(b"\xff" * (4 << 20))
    with filled(path) as store:
        store.backup(tmp_path / "copy")
        expected = kit.values(store)
        assert store.check().ok
    assert not rubbish.parent.exists()
    assert not (tmp_path / "copy" / f"{99:020d}.segment").exists()
    verify_store(tmp_path / "copy", expected)


def test_foreign_staging_directory_is_not_touched(tmp_path: Path) -> None:
    other = tmp_path / "copy-unfinished" / "store of mine"
    other.mkdir(parents=True)
    with filled(tmp_path / "s.klite") as store:
        with pytest.raises(StoreExistsError, match="contains other files"):
            store.backup(tmp_path / "copy")
        assert entries(tmp_path / "copy-unfinished") == {"store of mine"}
        assert not (tmp_path / "copy").exists()
        assert store.check().ok


def test_renaming_replaces_nothing_even_at_the_last_moment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Between the look and the rename somebody may create the target: the kernel decides, or a second look."""
    for name in ("one", "two"):
        (tmp_path / name).write_text(name)
    with pytest.raises(FileExistsError):
        disk.rename_new(tmp_path / "one", tmp_path / "two")
    monkeypatch.setattr("ctypes.get_errno", lambda: errno.EINVAL)  # a file system that cannot
    with pytest.raises(FileExistsError):
        disk.rename_new(tmp_path / "one", tmp_path / "two")
    assert (tmp_path / "two").read_text() == "two"
    disk.rename_new(tmp_path / "one", tmp_path / "three")
    assert (tmp_path / "three").read_text() == "one"


def test_orphaned_index_at_the_target_is_replaced(tmp_path: Path) -> None:
    with filled(tmp_path / "gone.klite", rolls=1):
        pass
    (tmp_path / "gone.klite").unlink()
    with filled(tmp_path / "s.klite") as store:
        store.backup(tmp_path / "gone.klite")
        expected = kit.values(store)
        assert store.check().ok
    verify_store(tmp_path / "gone.klite", expected)


@pytest.mark.parametrize("failure", [errno.EXDEV, errno.EOPNOTSUPP, 0])
def test_copy_falls_back_to_read_and_write(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: int
) -> None:
    def refuse(*arguments: object) -> int:
        if failure:
            raise OSError(failure, os.strerror(failure))
        return 0

    monkeypatch.setattr(os, "copy_file_range", refuse, raising=False)  # absent from some builds of Python
    with filled(path, rolls=3) as store:
        store.backup(tmp_path / "copy.klite")
        expected = kit.values(store)
        assert store.check().ok
    verify_store(tmp_path / "copy.klite", expected)


# Faults


def strike(store: kafkalite.Store, target: Path, kind: Kind, at: int) -> tuple[Injector, BaseException | None]:
    """One backup with one fault."""
    try:
        with Injector(kind, at) as fault:
            store.backup(target)
    except (Crash, kafkalite.KafkaliteError) as error:
        return fault, error
    return fault, None


@pytest.mark.parametrize(("source", "name"), [("s.klite", "copy"), ("s", "copy.klite")])
def test_killed_backup_is_atomic_and_the_next_one_succeeds(tmp_path: Path, source: str, name: str) -> None:
    target = tmp_path / name
    with filled(tmp_path / source, rolls=1) as store:
        expected = kit.values(store)

        for at in itertools.count(1):
            fault, error = strike(store, target, crash(), at)
            if fault.struck is None:
                break

            LEDGER.fault(f"backup to {name}", at, "crash")
            LEDGER.acknowledged(len(expected))
            assert isinstance(error, Crash)

            if not target.exists():
                store.backup(target)
                assert not [name for name in entries(tmp_path) if "unfinished" in name]

            with kafkalite.connect(target, create=False, read_only=True) as made:
                assert kit.values(made) == expected, fault.struck
                assert made.check().ok
                assert era_of(made) == 0
            remove(target)

        assert at > 20
        assert store.check().ok


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (failing(errno.ENOSPC, lasting=False), "copy.klite"),
        (failing(errno.EIO, lasting=True), "copy.klite"),
        (short_then(errno.ENOSPC, lasting=False), "copy"),
        (no_descriptor(lasting=False), "copy"),
    ],
    ids=lambda parameter: getattr(parameter, "name", parameter),
)
def test_error_at_any_step_is_a_kafkalite_error_and_leaves_no_target(tmp_path: Path, kind: Kind, name: str) -> None:
    target = tmp_path / name
    with filled(tmp_path / "s.klite", rolls=1) as store:
        expected = kit.values(store)

        for at in itertools.count(1):
            fault, error = strike(store, target, kind, at)
            if fault.struck is None:
                break

            LEDGER.fault(f"backup to {name}", at, kind.name)
            LEDGER.acknowledged(len(expected))
            if error is None:  # while what was left was cleared away
                assert target.exists()
            if not target.exists():
                assert isinstance(error, kafkalite.KafkaliteError), fault.struck
                store.backup(target)

            with kafkalite.connect(target, create=False, read_only=True) as made:
                assert kit.values(made) == expected, fault.struck
                assert made.check().ok
            remove(target)

        assert at > 3
        assert store.check().ok


# Processes


def test_readers_of_the_index_wait_only_for_the_index(tmp_path: Path) -> None:
    """The snapshot is not held while segments are copied: pages of the index can be used again."""
    with filled(tmp_path / "s.klite") as store:
        seen: list[list[str]] = []

        def look(done: int, total: int) -> None:
            with engine_of(store).reading:  # so that no other thread looks into the index
                readers = engine_of(store).index.env.readers().splitlines()[1:]
            seen.append([line for line in readers if line.split()[-1] != "-"])
            assert kit.values(store)

        store.backup(tmp_path / "copy.klite", progress=look)
        assert seen
        assert not any(seen)
        assert is_free_within(engine_of(store).index.reading, 60)  # a thread of the store may read it just now
        assert store.check().ok


@pytest.mark.parametrize("suffix", [".replaced", ".replacing"])
def test_a_backup_cannot_have_a_name_that_a_purge_removes(tmp_path: Path, suffix: str) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store, pytest.raises(ConfigError, match=suffix):
        store.backup(tmp_path / f"s.klite{suffix}")

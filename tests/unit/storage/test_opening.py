"""Opening and closing: each step of creation, which index is trusted, and which stores are rejected unmodified."""

import os
import shutil
import sqlite3
from collections.abc import Callable
from pathlib import Path
from struct import pack_into
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import (
    ClosedError,
    NotAStoreError,
    StoreLocationError,
    StoreNotFoundError,
    StoreVersionError,
)
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index import index
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.system import disk
from tests.unit.storage.kit import (
    Fault,
    Killed,
    abandon,
    abandon_at,
    copied,
    marked_open,
    reboot,
    remount,
    state_of,
    values,
)
from tests.unit.storage.opening_kit import NAMES, content, filled, holds, rebuilds

__all__ = ["rebuilds"]  # fixtures


# Creation


def interrupted_creations(path: Path, **settings: Any) -> list[Path]:
    """A store's creation interrupted at step 1, 2, …, one place each; the last one ran through."""
    places = []
    for at in range(1, 100):
        place = path.parent / f"{at}" / path.name
        place.parent.mkdir()
        places.append(place)
        try:
            with Fault(at, Killed):
                kafkalite.connect(place, **settings).close()
        except Killed:
            abandon_at(place)
        else:
            return places
    raise AssertionError("creation never ran through")


def test_creation_interrupted_at_every_step_restarts(path: Path) -> None:
    places = interrupted_creations(path)
    assert len(places) > 10
    for place in places:
        with kafkalite.connect(place) as store:
            assert store.topics() == []
            store.topic("t").append(b"x")
            assert store.check().ok
        with kafkalite.connect(place) as store:
            assert values(store) == [b"x"]


# Fails as long as the settings are a commit of their own after the creation.
def test_restarted_creation_uses_the_new_settings(path: Path) -> None:
    for place in interrupted_creations(path, durability="none", segment_bytes=1 << 20):
        with kafkalite.connect(place, durability="none", segment_bytes=1 << 20) as store:
            assert store.settings["durability"] == "none"
            assert store.check().ok


def test_unfinished_store_is_not_found_without_create(path: Path) -> None:
    with pytest.raises(Killed), Fault(9, Killed):
        kafkalite.connect(path)
    with pytest.raises(StoreNotFoundError, match="never finished"):
        kafkalite.connect(path, create=False)


@pytest.mark.parametrize("name", ["shop.klite", "shop", "shop.d/"])
def test_a_missing_parent_directory_is_an_error(tmp_path: Path, name: str) -> None:
    parent = tmp_path / "unmounted"

    with pytest.raises(StoreLocationError, match="unmounted"):
        kafkalite.connect(f"{parent}/{name}")

    assert not parent.exists()


def test_a_new_store_takes_at_most_two_mebibytes(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"x")
        assert store.check().ok
    top = path if path.is_dir() else path.parent
    assert sum(disk.used_bytes(file) for file in top.rglob("*") if file.is_file()) <= 2 << 20


@pytest.mark.parametrize("read_only", [True, False])
def test_missing_store_is_not_created_without_create(path: Path, read_only: bool) -> None:
    with pytest.raises(StoreNotFoundError, match="no store at"):
        kafkalite.connect(path, create=read_only, read_only=read_only)
    assert list(path.parent.iterdir()) == []


# Closing


def test_closing_leaves_journal_superblock_and_index(path: Path) -> None:
    filled(path)
    names = {file.name for file in (path if path.is_dir() else path.parent).iterdir()}
    assert names == (
        {"superblock", f"{1:020d}.segment", "index"} if path.is_dir() else {path.name, f"{path.name}-index"}
    )
    assert state_of(path).state is SuperblockState.CLOSED_CLEANLY


def test_superblock_is_marked_open_before_any_write(path: Path) -> None:
    filled(path)
    store = kafkalite.connect(path)
    assert state_of(path).state is SuperblockState.CLOSED_CLEANLY
    assert engine_of(store).write_index(lambda _: state_of(path).state) is SuperblockState.OPEN
    assert store.check().ok
    store.close()


def test_last_handle_closes_the_engine(path: Path) -> None:
    first = kafkalite.connect(path)
    second = kafkalite.connect(path)
    assert engine_of(first) is engine_of(second)
    first.close()
    first.close()
    assert state_of(path).state is SuperblockState.OPEN
    assert second.check().ok
    second.close()
    assert state_of(path).state is SuperblockState.CLOSED_CLEANLY


def test_opening_and_closing_interrupted_at_every_step_lose_nothing(path: Path) -> None:
    filled(path)
    for at in range(1, 100):
        try:
            with Fault(at, Killed):
                engine = open_engine(path)
                engine.prepare_to_write()
                engine.close()
        except Killed:
            abandon_at(path)
        else:
            break
        with kafkalite.connect(path) as store:
            assert values(store) == NAMES
            assert store.check().ok
    assert at > 3


# Trust


def test_a_closed_store_is_trusted(path: Path, rebuilds: list[Path], monkeypatch: pytest.MonkeyPatch) -> None:
    filled(path)
    reboot(monkeypatch)
    holds(path)
    assert rebuilds == []
    assert state_of(path).era == 0


@pytest.mark.parametrize("restart", [reboot, remount])
def test_shared_page_of_another_boot_or_mount_is_ignored(
    path: Path, monkeypatch: pytest.MonkeyPatch, restart: Callable[[pytest.MonkeyPatch], None]
) -> None:
    """It would be trusted: only it records the flushed position and the members' in-flight records."""
    store = kafkalite.connect(path)
    store.topic("t").append(b"x")
    page = engine_of(store).wakeup.page
    run = engine_of(store).place.run
    page.epochs[7] = 7
    page.set_flushed(2**63, 0)
    (run / "directory").mkdir()
    listed = Path.iterdir
    monkeypatch.setattr(Path, "iterdir", lambda self: iter(sorted(listed(self))))  # what cannot be removed comes first
    abandon(store)
    restart(monkeypatch)
    with kafkalite.connect(path) as store:
        page = engine_of(store).wakeup.page
        assert page.epochs[7] == 0
        assert page.flushed().end == engine_of(store).index.positions().durable < 2**63
        assert store.check().ok


@pytest.mark.parametrize("boot", ["another", "none"])
def test_another_boot_or_an_unknown_one_is_not_trusted(
    path: Path, rebuilds: list[Path], monkeypatch: pytest.MonkeyPatch, boot: str
) -> None:
    filled(path)
    if boot == "none":
        monkeypatch.setattr(disk, "boot_id", lambda: bytes(16))
    abandon(marked_open(path))
    if boot == "another":
        reboot(monkeypatch)
    holds(path)
    assert rebuilds == [path]
    assert state_of(path).era == 1


def test_an_index_of_another_mount_is_not_trusted(
    path: Path, rebuilds: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whatever was not flushed before the unmount may be lost, in the same boot too."""
    filled(path)
    abandon(marked_open(path))
    remount(monkeypatch)
    holds(path)
    assert rebuilds == [path]


def test_a_closed_store_is_trusted_in_another_mount(
    path: Path, rebuilds: list[Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    filled(path)
    remount(monkeypatch)
    holds(path)
    assert rebuilds == []


def test_stale_index_is_rebuilt_after_a_crash(path: Path, rebuilds: list[Path]) -> None:
    """As a file system leaves it that lost the index's last pages, where the system has no number for its mounts."""
    store = kafkalite.connect(path)
    store.topic("t", partitions=2)
    old = resolve(path).index.read_bytes()
    for name in NAMES:
        store.topic("t").append(name, partition=0)
    size = resolve(path).index.stat().st_size
    abandon(store)
    resolve(path).index.write_bytes(old.ljust(size, b"\0"))
    holds(path)
    assert rebuilds == [path]


def _missing(path: Path) -> None:
    resolve(path).index.unlink()


def _empty(path: Path) -> None:
    resolve(path).index.write_bytes(b"")


def _garbage(path: Path) -> None:
    data = bytes(hash64(b"%d" % at) & 0xFF for at in range(16384))
    resolve(path).index.write_bytes(data)


def _zeros(path: Path) -> None:
    file = resolve(path).index
    file.write_bytes(bytes(file.stat().st_size))


def _another_inode(path: Path) -> None:
    file = resolve(path).index
    data = file.read_bytes()
    file.rename(file.with_name("old"))
    file.write_bytes(data)
    file.with_name("old").unlink()


def _another_database(path: Path) -> None:
    file = resolve(path).index
    file.unlink()
    with sqlite3.connect(file) as database:
        database.execute("create table t(x)")
    database.close()


def _another_schema(path: Path) -> None:
    block = state_of(path)
    file = resolve(path).file
    with file.open("r+b") as stream:
        changed = block._replace(index_schema=index.SCHEMA + 1, write_number=block.write_number + 1)
        stream.seek(changed.write_number % 2 * superblock.HALF_SIZE)
        stream.write(superblock.encode(changed))


DAMAGES: list[Callable[[Path], None]] = [
    _missing, _empty, _garbage, _zeros, _another_inode, _another_database, _another_schema,
]  # fmt: skip


@pytest.mark.parametrize("damage", DAMAGES)
def test_replaced_index_is_rebuilt(path: Path, rebuilds: list[Path], damage: Callable[[Path], None]) -> None:
    filled(path)
    damage(path)
    holds(path)
    assert rebuilds == [path]


@pytest.mark.parametrize("damage", [_missing, _another_inode, _another_schema])
def test_replaced_index_is_rebuilt_after_a_crash(
    path: Path, rebuilds: list[Path], damage: Callable[[Path], None]
) -> None:
    filled(path)
    abandon(marked_open(path))
    damage(path)
    holds(path)
    assert rebuilds == [path]


def test_an_older_copy_of_the_index_put_back_is_noticed(path: Path, rebuilds: list[Path]) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t", partitions=2).append(NAMES[0], partition=0)
    old = resolve(path).index.read_bytes()
    with kafkalite.connect(path) as store:
        for name in NAMES[1:]:
            store.topic("t").append(name, partition=0)
    resolve(path).index.write_bytes(old)
    holds(path)
    assert rebuilds == [path]


@pytest.mark.parametrize("leaves", ["closed", "open"])
def test_journal_without_its_index_is_a_complete_store(
    path: Path, tmp_path: Path, rebuilds: list[Path], leaves: str
) -> None:
    store = kafkalite.connect(path)
    for name in NAMES:
        store.topic("t", partitions=2).append(name, partition=0)
    if leaves == "closed":
        store.close()
    copy = copied(path, tmp_path, "copy")
    if leaves == "open":
        assert store.check().ok
        store.close()
    holds(copy)
    holds(path)
    assert rebuilds == [copy]


def test_a_copy_of_everything_is_another_store(path: Path, tmp_path: Path, rebuilds: list[Path]) -> None:
    filled(path)
    copy = tmp_path / "other" / path.name
    shutil.copytree(path, copy) if path.is_dir() else shutil.copytree(
        path.parent, copy.parent, ignore=lambda *_: {"other"}
    )
    holds(copy)
    holds(path)
    assert rebuilds == [copy]


def test_a_moved_store_is_trusted(path: Path, tmp_path: Path, rebuilds: list[Path]) -> None:
    filled(path)
    target = tmp_path / "moved"
    target.mkdir()
    for file in [path] if path.is_dir() else list(path.parent.glob(f"{path.name}*")):
        file.rename(target / file.name)
    holds(target / path.name)
    assert rebuilds == []


# Refused


def test_a_newer_format_is_refused_and_nothing_changed(path: Path) -> None:
    filled(path)
    file = resolve(path).file
    state = state_of(path)
    with file.open("r+b") as stream:
        for number in range(2):
            half = bytearray(superblock.encode(state._replace(write_number=number + 8)))
            pack_into(">H", half, 8, superblock.FORMAT_VERSION + 1)
            pack_into(">Q", half, superblock.HALF_SIZE - 8, hash64(bytes(half[:-8])))
            stream.seek(number * superblock.HALF_SIZE)
            stream.write(half)
    before = content(path)
    with pytest.raises(StoreVersionError, match="upgrade"):
        kafkalite.connect(path)
    assert content(path) == before


@pytest.mark.parametrize("data", [b"hello\n", b"SQLite format 3\0" * 1000, b"\1" + bytes(9000)])
def test_a_file_that_is_not_a_store_is_refused_and_left_alone(tmp_path: Path, data: bytes) -> None:
    file = tmp_path / "notes.txt"
    file.write_bytes(data)
    with pytest.raises(NotAStoreError, match="new or empty"):
        kafkalite.connect(file)
    assert content(file) == {"notes.txt": data}


def test_a_directory_that_is_not_a_store_is_refused_and_left_alone(tmp_path: Path) -> None:
    (tmp_path / "photo.jpg").write_bytes(b"jpg")
    with pytest.raises(NotAStoreError, match=r"photo\.jpg"):
        kafkalite.connect(tmp_path)
    assert content(tmp_path) == {"photo.jpg": b"jpg"}


def test_an_empty_file_and_an_empty_directory_become_stores(tmp_path: Path) -> None:
    (tmp_path / "s.klite").touch()
    (tmp_path / "d").mkdir()
    for target in (tmp_path / "s.klite", tmp_path / "d"):
        with kafkalite.connect(target) as store:
            assert store.check().ok


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs named pipes in the file system")
def test_a_pipe_is_not_a_store(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe.klite")
    with pytest.raises(NotAStoreError, match="regular file"):
        kafkalite.connect(tmp_path / "pipe.klite")


def test_a_second_hard_link_is_refused(path: Path, tmp_path: Path) -> None:
    filled(path)
    (tmp_path / "second").hardlink_to(resolve(path).file)
    with pytest.raises(StoreLocationError, match="several hard links"):
        kafkalite.connect(path)
    (tmp_path / "second").unlink()
    holds(path)


@pytest.mark.needs("symlinks")
def test_a_symbolic_link_is_another_name_of_the_same_store(path: Path, tmp_path: Path) -> None:
    filled(path)
    (tmp_path / "link").symlink_to(path)
    with kafkalite.connect(path) as store, kafkalite.connect(tmp_path / "link") as other:
        assert engine_of(store) is engine_of(other)
        assert store.check().ok


@pytest.mark.parametrize("kind", ["nfs", "nfs4", "cifs", "fuse.sshfs"])
def test_a_network_file_system_is_refused_and_nothing_is_made(
    path: Path, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(disk, "file_system_type", lambda _: kind)
    with pytest.raises(StoreLocationError, match=f"network file system \\({kind}\\)"):
        kafkalite.connect(path)
    assert list(path.parent.iterdir()) == []


# Read-only


def test_read_only_open_with_write_permission_works_beside_writers(path: Path) -> None:
    filled(path)
    with kafkalite.connect(path, read_only=True) as store:
        assert values(store) == NAMES
        assert store.check().ok


def test_an_interrupted_closing_keeps_other_threads_from_its_descriptor(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its number may belong to another file by then."""

    def interrupt(_: float) -> None:
        raise KeyboardInterrupt

    store = kafkalite.connect(path)
    locks = engine_of(store).locks
    monkeypatch.setattr(locks.recover, "take", interrupt)
    with pytest.raises(KeyboardInterrupt):
        store.close()
    with pytest.raises(ClosedError):
        locks.write.holding(1, bool)
    with kafkalite.connect(path) as again:
        assert again.check().ok

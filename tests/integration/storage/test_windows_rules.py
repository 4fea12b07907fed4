"""Operations on the files of a store under the rules of Windows."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import DeserializationError, StoreFailedError
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from tests.integration.storage.repair.kit import damaged_shop
from tests.kit.manual_clock import until
from tests.kit.procs import python
from tests.kit.windows_rules import windows_rules
from tests.unit.storage.cleaner.cleaner_kit import SEGMENT_BYTES, VALUE, fill, used
from tests.unit.storage.kit import abandon, reboot, values
from tests.unit.storage.repair.repair_kit import assert_sound, shop
from tests.unit.storage.repair.vacuum_kit import make, verify_store

pytestmark = pytest.mark.needs("proc")


def test_the_rules_refuse_what_windows_refuses(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s"), windows_rules() as rules:
        file = disk.OpenFile(disk.open_file(tmp_path / "file", write=True, create=True))
        disk.truncate(file.fd, 8192)
        view = disk.map_read_only(file.fd, 0, 4096)
        (tmp_path / "other").touch()
        for action in (
            lambda: disk.rename_new(tmp_path / "s", tmp_path / "moved"),
            lambda: disk.unlink(tmp_path / "s" / "index-lock"),
            lambda: disk.rename(tmp_path / "other", tmp_path / "file"),
            lambda: disk.truncate(file.fd, len(view)),
        ):
            with pytest.raises(PermissionError):
                action()
        with pytest.raises(BlockingIOError):
            disk.punch_hole(file.fd, 4096, 8192)
        assert len(rules.violations) == 4
        rules.violations.clear()


def test_a_closed_member_keeps_no_file(path: Path) -> None:
    with windows_rules(), kafkalite.connect(path) as store:
        store.topic("t").append(b"not JSON")
        with (
            store.consumer_group("g", store.topic("t", value=kafkalite.JSON)) as group,
            pytest.raises(DeserializationError) as _kept,  # its traceback refers to the member
        ):
            next(iter(group))


def test_a_vacuum(tmp_path: Path) -> None:
    with windows_rules():
        before = make(tmp_path / "s.klite")
        assert kafkalite.vacuum(tmp_path / "s.klite").bytes_after < before
        verify_store(tmp_path / "s.klite")


@pytest.mark.parametrize("damaged", ["journal", "index"])
def test_a_repair(path: Path, damaged: str) -> None:
    damaged_shop(path) if damaged == "journal" else shop(path)
    if damaged == "index":
        os.truncate(resolve(path).index, 8192)
    with windows_rules():
        assert kafkalite.repair(path).outcome == damaged
        assert_sound(path)


def test_a_repair_that_fails_removes_its_copy(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(step: str) -> None:
        if step == "flush":
            raise OSError(5, "the disk is broken")

    damaged_shop(path)
    monkeypatch.setattr(disk, "on_fault_point", fail)
    with windows_rules(), pytest.raises(StoreFailedError):
        kafkalite.repair(path)
    assert not resolve(path).replacement.exists()


def test_backup_and_restore(path: Path) -> None:
    copy = path.with_stem("copy")
    with windows_rules():
        with kafkalite.connect(path, durability="none", segment_bytes=SEGMENT_BYTES) as store:
            fill(store.topic("t"), 7)
            store.backup(copy)
        with kafkalite.connect(copy) as store:
            assert values(store) == [VALUE] * 7
        disk.rename_new(path, path.with_stem("lost"))
        disk.rename_new(copy, path)
        with kafkalite.connect(path) as store:
            assert values(store) == [VALUE] * 7


@pytest.mark.parametrize("has_checkpoint", [False, True])
def test_checkpoints_and_a_rebuild(path: Path, monkeypatch: pytest.MonkeyPatch, has_checkpoint: bool) -> None:
    with windows_rules():
        store = kafkalite.connect(path)
        for _ in range(2):
            store.topic("t").append(b"x")
            if has_checkpoint:
                engine_of(store)._take_checkpoint()
        assert resolve(path).checkpoint.exists() == has_checkpoint
        abandon(store)
        reboot(monkeypatch)
        with kafkalite.connect(path) as store:
            assert values(store) == [b"x", b"x"]


READ = """
import sys, kafkalite
kafkalite.system.disk.MAPS_PIN_SPACE = True
with kafkalite.connect(sys.argv[1], read_only=True) as store:
    topic = store.topic("t")
    print("read", len(list(topic.read(0))), store.check().ok, flush=True)
    input()
"""


@pytest.mark.parametrize("has_holes", [True, False])
def test_an_idle_reader_keeps_no_space(path: Path, monkeypatch: pytest.MonkeyPatch, has_holes: bool) -> None:
    if not has_holes:
        path = path.with_name("directory")
        monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    monkeypatch.setattr(disk, "MAPS_PIN_SPACE", True)
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        topic = store.topic("t")
        fill(topic, 40)
        with python(READ, path) as reader, windows_rules() as rules:
            reader.wait_for("read 40 True")
            rules.pids.append(reader.pid)
            topic.delete_records({0: 40})
            store.compact()
            files = [link for link in Path(f"/proc/{reader.pid}/fd").iterdir() if link.readlink().parent == path]
            deleted = sum(link.stat().st_blocks * 512 for link in files if not link.stat().st_nlink)
            assert used(path) + deleted < 3 * SEGMENT_BYTES
    assert rules.refused_holes == 0


def test_without_holes_an_idle_reader_releases_its_maps_before_they_are_truncated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk, "punch_hole", lambda *_: False)
    path = tmp_path / "s"
    code = READ.replace("MAPS_PIN_SPACE = True", "file_system_type = lambda _: 'hfs'")
    with kafkalite.connect(path, segment_bytes=SEGMENT_BYTES) as store:
        fill(store.topic("old"), 5)
        fill(store.topic("t"), 40)
        with python(code, path) as reader:
            reader.wait_for("read 40 True")
            store.delete_topic("t")
            until(lambda: store.compact() and used(path) < 4 * SEGMENT_BYTES, "the space is free")
        assert store.check().ok

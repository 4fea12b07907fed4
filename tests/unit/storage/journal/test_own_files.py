"""A user's files are never removed or changed because of their names, and a store's leftovers need no help."""

import shutil
from pathlib import Path

import lmdb
import pytest

import kafkalite
from kafkalite.errors import StoreExistsError, StoreLocationError
from kafkalite.storage.cleaner.purge import NOT_A_COPY
from kafkalite.storage.journal import index_directory, segment, superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk
from tests.unit.storage.kit import LOG, abandon, flip, frames_of, reboot, values

NOTES = b"the only copy of my notes\n"


def make_store(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"tea" * 100)
    return path


def plant(file: Path) -> Path:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(NOTES)
    return file


def state_of(directory: Path) -> dict[Path, tuple[int, bytes]]:
    return {path: (path.stat().st_mode, path.read_bytes() if path.is_file() else b"") for path in directory.rglob("*")}


def damage(path: Path) -> None:
    (only_frame,) = frames_of(path, LOG)
    flip(path, only_frame.position + 110)


@pytest.mark.parametrize("name", ["", "/index", "/terms", "/.gitignore", "/index-checkpoint", "/run/members", "/run/x"])
@pytest.mark.parametrize("has_store", [False, True], ids=["new", "existing"])
def test_opening_refuses_what_has_the_name_of_the_index_directory(tmp_path: Path, name: str, has_store: bool) -> None:
    path = tmp_path / "docs.db"
    if has_store:
        shutil.rmtree(resolve(make_store(path)).index_directory)
    plant(Path(f"{path}-index{name}")).chmod(0o600)
    before = state_of(tmp_path)

    with pytest.raises(StoreLocationError, match=r"docs\.db-index.*move it away"):
        kafkalite.connect(path)

    assert state_of(tmp_path) == before


def test_a_new_store_refuses_the_lmdb_file_of_another_program(tmp_path: Path) -> None:
    (tmp_path / "docs.db-index").mkdir()
    lmdb.open(str(tmp_path / "docs.db-index" / "index"), subdir=False, map_size=1 << 16).close()

    with pytest.raises(StoreLocationError, match=r"docs\.db-index"):
        kafkalite.connect(tmp_path / "docs.db")


def test_an_empty_file_named_superblock_does_not_make_a_directory_a_store(tmp_path: Path) -> None:
    file = plant(tmp_path / "docs" / "index")
    file.with_name("superblock").touch()

    with pytest.raises(StoreLocationError, match="index"):
        kafkalite.connect(file.parent)

    assert file.read_bytes() == NOTES


def test_opening_leaves_the_neighbors_that_it_does_not_need(tmp_path: Path) -> None:
    suffixes = ["-index-new", "-index-lock", "-index-checkpoint", "-index-discarded/index", ".replacing-intent"]
    files = [plant(tmp_path / f"docs.db{suffix}") for suffix in suffixes]

    make_store(tmp_path / "docs.db")

    assert {file.read_bytes() for file in files} == {NOTES}


@pytest.mark.parametrize("ignore_file", [None, b"", bytes(74), b"*\n"], ids=["missing", "empty", "zeros", "edited"])
def test_an_index_directory_is_recognized_without_its_signature(tmp_path: Path, ignore_file: bytes | None) -> None:
    place = resolve(make_store(tmp_path / "shop.klite"))
    (place.index_directory / ".gitignore").unlink()
    if ignore_file is not None:
        (place.index_directory / ".gitignore").write_bytes(ignore_file)

    with kafkalite.connect(place.path) as store:
        assert len(values(store)) == 1


def test_a_power_failure_may_take_the_signature_and_the_index(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = kafkalite.connect(tmp_path / "shop.klite")
    store.topic("t").append(b"tea")
    abandon(store)
    place = resolve(tmp_path / "shop.klite")
    (place.index_directory / ".gitignore").write_bytes(b"")
    place.index.write_bytes(bytes(4096) + b"later pages")
    reboot(monkeypatch)

    with kafkalite.connect(place.path) as store:
        assert values(store) == [b"tea"]


def test_the_signature_is_on_disk_before_another_file_is_created(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    place = resolve(tmp_path / "shop.klite")
    place.file.touch()
    steps: list[str] = []
    monkeypatch.setattr(disk, "on_fault_point", steps.append)

    index_directory.create(place, place.access())

    assert [step.split()[0] for step in steps[-3:]] == ["write", "flush", "flush"]


@pytest.mark.parametrize("suffix", [".replaced", ".replacing", "-index-discarded"])
@pytest.mark.parametrize("name", ["", "/index"], ids=["file", "directory"])
def test_a_purge_leaves_and_names_a_users_file(tmp_path: Path, suffix: str, name: str) -> None:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        file = plant(tmp_path / f"shop.klite{suffix}{name}")

        report = store.compact(purge=True)

    assert file.read_bytes() == NOTES
    assert report.problems == (NOT_A_COPY.format(tmp_path / f"shop.klite{suffix}"),)


def test_a_purge_leaves_another_store_and_its_index(tmp_path: Path) -> None:
    other = resolve(make_store(tmp_path / "shop.klite.replaced"))

    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.compact(purge=True)

    assert other.file.exists()
    assert other.index.exists()


@pytest.mark.parametrize("first_segment", [b"", bytes(100), segment.VACANT])
def test_a_purge_removes_a_replacement_that_was_just_begun(tmp_path: Path, first_segment: bytes) -> None:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        replacement = resolve(tmp_path / "shop.klite").replacement
        replacement.write_bytes(bytes(superblock.SIZE) + first_segment)

        assert store.compact(purge=True).problems == ()

    assert not replacement.exists()


@pytest.mark.parametrize("suffix", [".replaced", ".replacing", ".replacing-intent"])
def test_a_vacuum_refuses_a_users_file(tmp_path: Path, suffix: str) -> None:
    path = make_store(tmp_path / "shop.klite")
    file = plant(Path(f"{path}{suffix}"))

    with pytest.raises(StoreLocationError, match=file.name):
        kafkalite.vacuum(path)

    assert file.read_bytes() == NOTES


def test_a_repair_refuses_a_users_file(path: Path) -> None:
    place = resolve(make_store(path))
    damage(path)
    file = plant(place.replacement / "notes" if place.is_directory else place.replacement)

    with pytest.raises(StoreLocationError, match=place.replacement.name):
        kafkalite.repair(path)

    assert file.read_bytes() == NOTES


def test_a_repair_leaves_a_file_named_like_the_original_of_a_vacuum(path: Path) -> None:
    file = plant(resolve(make_store(path)).replaced)
    damage(path)

    kafkalite.repair(path)

    assert file.read_bytes() == NOTES


@pytest.mark.parametrize("name", ["-index", "-index/index", "-unfinished/backup-lock"])
def test_a_backup_refuses_a_users_file(tmp_path: Path, name: str) -> None:
    file = plant(tmp_path / f"copy.klite{name}")

    with kafkalite.connect(tmp_path / "shop.klite") as store, pytest.raises((StoreLocationError, StoreExistsError)):
        store.backup(tmp_path / "copy.klite")

    assert file.read_bytes() == NOTES
    assert not (tmp_path / "copy.klite").exists()


def test_a_backup_leaves_a_file_that_was_added_to_an_unfinished_one(tmp_path: Path) -> None:
    file = plant(tmp_path / "copy.klite-unfinished" / "store notes")
    file.with_name("backup-lock").touch()

    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.backup(tmp_path / "copy.klite")

    assert file.read_bytes() == NOTES

"""A link among a store's files never makes kafkalite change a file elsewhere."""

import contextlib
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import KafkaliteError
from kafkalite.errors import StoreLocationError
from kafkalite.storage.copy.backup import LOCK_NAME
from kafkalite.storage.journal.place import UNFINISHED, Place, resolve
from kafkalite.storage.replica import leadership
from kafkalite.system import disk

pytestmark = pytest.mark.needs("symlinks")

Plant = Callable[[Path, Path], object]
PLANTS: dict[str, Plant] = {
    "directory": lambda name, outside: name.symlink_to(outside),
    "file": lambda name, outside: name.symlink_to(outside / "page"),
    "missing": lambda name, outside: name.symlink_to(outside / "missing"),
    "hard": lambda name, outside: name.hardlink_to(outside / "page"),
}


def names_of(place: Place) -> Iterator[Path]:
    """Every name that kafkalite derives from a store's path, or from that of its backup."""
    yield from (place.run, place.run / "page", place.run / "members", place.run / "members" / "x", place.run / "x")
    yield from (place.index, place.index_lock, place.new_index, Path(f"{place.new_index}-lock"), place.checkpoint)
    yield from (place.upload_state("0" * 16), place.replacement, place.intent, place.replaced)
    yield from (place.session, place.reserve, place.index_superblock, Path(f"{place.path}.damaged-1"))
    if not place.is_directory:
        yield from (place.index_directory, place.index_directory / ".gitignore")
        yield from (
            Path(f"{place.path}-run"),
            Path(f"{place.path}-index-lock"),
            place.path.with_name("copy.klite-index"),
        )
    staging = place.path.with_name(f"copy{place.path.suffix}{UNFINISHED}")
    yield from (staging, staging / LOCK_NAME, staging / "store", staging / "store.klite")
    if place.is_directory:
        yield from (place.file, *(place.path / f"{number:020}.segment" for number in (1, 2)))


def contents(directory: Path) -> dict[Path, tuple[int, bytes | None]]:
    files = [directory, *directory.rglob("*")]
    return {file: (file.stat().st_mode, file.read_bytes() if file.is_file() else None) for file in files}


def outside_directory(tmp_path: Path) -> Path:
    outside = tmp_path / "outside"
    (outside / "members").mkdir(parents=True, mode=0o700)
    for name in ("page", LOCK_NAME, "store", "members/x"):
        (outside / name).write_bytes(b"precious" * (name != "page"))  # an empty file passes for an unfinished store
        (outside / name).chmod(0o600)
    return outside


def use(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"x")
        store.backup(path.with_name(f"copy{path.suffix}"))


def damage_and_repair(path: Path) -> None:
    if not (file := resolve(path).file).is_symlink() and file.stat().st_nlink == 1:
        with file.open("r+b") as opened:
            opened.write(b"damage")
    kafkalite.repair(path)


@pytest.mark.parametrize("store_name", ["s.klite", "s"])
@pytest.mark.parametrize("plant", PLANTS)
def test_nothing_outside_changes(tmp_path: Path, store_name: str, plant: str) -> None:
    outside = outside_directory(tmp_path)
    template = tmp_path / "template"
    home = tmp_path / "home"
    before = contents(outside)
    path = home / store_name
    template.mkdir()
    with kafkalite.connect(template / store_name, durability="none") as store:
        store.topic("t").append(b"x")
    shutil.copytree(template, home)

    for name in list(names_of(resolve(path))):
        for action, is_trusted in ((use, True), (use, False), (kafkalite.vacuum, False), (damage_and_repair, False)):
            shutil.rmtree(home)
            shutil.copytree(template, home)
            if is_trusted:  # the index of a copy is rebuilt
                kafkalite.connect(path).close()

            name.parent.mkdir(parents=True, exist_ok=True)
            disk.remove_tree(name)
            PLANTS[plant](name, outside)

            with contextlib.suppress(KafkaliteError):
                action(path)
            assert contents(outside) == before, (name, action)


def test_a_link_in_place_of_the_run_directory_is_removed(tmp_path: Path) -> None:
    outside = outside_directory(tmp_path)
    place = resolve(tmp_path / "s.klite")
    before = contents(outside)
    place.index_directory.mkdir()
    place.run.symlink_to(outside)
    with kafkalite.connect(place.path):
        (place.run / "x").symlink_to(outside)
    assert contents(outside) == before
    assert not os.path.lexists(place.run)


@pytest.mark.needs("modes")
def test_a_run_directory_that_becomes_a_link_is_not_followed(tmp_path: Path) -> None:
    outside = outside_directory(tmp_path)
    place = resolve(tmp_path / "s.klite")
    before = contents(outside)
    with kafkalite.connect(place.path):
        place.run.rename(tmp_path / "moved")
        place.run.symlink_to(outside)
        with pytest.raises(StoreLocationError, match=r"run .*symbolic link"):
            leadership.write_leader(place.run, "host:1")
    assert contents(outside) == before


@pytest.mark.skipif(not hasattr(os, "mkfifo"), reason="needs named pipes in the file system")
def test_a_pipe_in_place_of_a_file_is_refused(tmp_path: Path) -> None:
    kafkalite.connect(tmp_path / "s.klite").close()
    os.mkfifo(tmp_path / "s.klite-index" / "index-lock")
    with pytest.raises(StoreLocationError, match=r"index-lock .*regular file"):
        kafkalite.connect(tmp_path / "s.klite")

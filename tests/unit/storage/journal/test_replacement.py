"""Replacing a store: after an unfinished replacement, every process finds the old store or the new one."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError, StoreExistsError, StorePermissionError
from kafkalite.storage.journal import replacement
from kafkalite.storage.journal.place import Place
from kafkalite.storage.opening import finding
from kafkalite.system import disk
from kafkalite.system.locks import ProcessLock
from tests.unit.storage.journal.replacement_kit import kill, killed, make, read, replace
from tests.unit.storage.kit import Killed


@pytest.fixture
def place(path: Path) -> Place:
    """A store and its replacement. Without the store, its name does not reveal that it is a directory."""
    old = make(path.with_name("s.db"), b"old", is_directory=not path.suffix)
    make(old.replacement, b"new", is_directory=old.is_directory)
    return old


@pytest.mark.parametrize(
    ("step", "value"),
    [("rename s.db", b"old"), ("rename s.db.replacing", b"new"), ("unlink s.db.replacing-intent", b"new")],
)
def test_connect_finishes_what_a_killed_process_left(place: Place, step: str, value: bytes) -> None:
    killed(place, step)
    assert read(place.path) == [value]
    assert not place.intent.exists()
    if value == b"new":
        assert read(Path(f"{place.path}.kept")) == [b"old"]


def back_up_to(path: Path) -> None:
    with kafkalite.connect(":memory:") as store, pytest.raises(StoreExistsError):
        store.backup(path)


@pytest.mark.parametrize("command", [kafkalite.check, kafkalite.vacuum, back_up_to])
def test_other_commands_finish_it_too(place: Place, command: Callable[[Path], object]) -> None:
    killed(place)
    command(place.path)
    assert not place.intent.exists()
    assert read(place.path) == [b"new"]


def test_a_store_that_a_user_has_put_there_meanwhile_stays(place: Place, tmp_path: Path) -> None:
    killed(place)
    shutil.move(make(tmp_path / "b.db", b"restored", is_directory=place.is_directory).path, place.path)
    assert read(place.path) == [b"restored"]
    assert read(place.replacement) == [b"new"]


def test_the_first_step_of_a_creation_does_not_count_as_a_store(place: Place) -> None:
    killed(place)
    place.directory.mkdir(exist_ok=True)
    place.file.touch()
    assert read(place.path) == [b"new"]


@pytest.mark.parametrize("step", ["rename s.db", "rename s.db.replacing"])
def test_others_wait_while_the_stores_own_locks_are_released(place: Place, step: str) -> None:
    def connect() -> None:
        with pytest.MonkeyPatch.context() as patch, pytest.raises(StoreBusyError, match="replacement lock"):  # noqa: PT012
            patch.setattr(replacement, "TIMEOUT", 0)
            kafkalite.connect(place.path)

    replace(place, step, connect)
    assert read(place.path) == [b"new"]


@pytest.mark.parametrize("step", ["rename s.db", "rename s.db.replacing", None])
def test_replacement_that_starts_during_connect(
    place: Place, monkeypatch: pytest.MonkeyPatch, step: str | None
) -> None:
    open_file = finding._open_file

    def overtaken(place: Place, **options: bool) -> int:
        monkeypatch.setattr(finding, "_open_file", open_file)
        killed(place, step) if step else replace(place)
        return open_file(place, **options)

    monkeypatch.setattr(finding, "_open_file", overtaken)
    assert read(place.path) == [b"old" if step == "rename s.db" else b"new"]
    assert not place.intent.exists()


def test_a_second_repair_that_waited_for_the_lock_gives_up(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    take = ProcessLock.take

    def overtaken(lock: ProcessLock, timeout: float) -> None:
        monkeypatch.setattr(ProcessLock, "take", take)
        killed(place, "rename s.db")
        take(lock, timeout)

    monkeypatch.setattr(ProcessLock, "take", overtaken)
    with pytest.raises(StoreBusyError, match="just replaced"):
        kafkalite.repair(place.path)


def test_finishing_without_permission_raises_permission_error(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: str) -> None:
        raise PermissionError(13, "Permission denied")

    killed(place)
    monkeypatch.setattr(disk, "on_fault_point", refuse)
    with pytest.raises(StorePermissionError, match=r"has not finished.*s\.db\.replacing-intent"):
        kafkalite.connect(place.path)
    assert not place.path.exists()


def test_the_old_file_of_an_interrupted_vacuum_is_removed(tmp_path: Path) -> None:
    def on_fault_point(name: str) -> None:
        if name == "rename s.db.replacing":
            kill()

    with kafkalite.connect(tmp_path / "s.db", durability="none") as store:
        store.topic("large").append_many([os.urandom(500_000)] * 6)
        store.delete_topic("large")
        store.topic("t").append(b"kept")
    with pytest.MonkeyPatch.context() as patch, pytest.raises(Killed):  # noqa: PT012
        patch.setattr(disk, "on_fault_point", on_fault_point)
        kafkalite.vacuum(tmp_path / "s.db")
    assert read(tmp_path / "s.db") == [b"kept"]
    assert sorted(path.name for path in tmp_path.iterdir()) == ["s.db", "s.db-index"]

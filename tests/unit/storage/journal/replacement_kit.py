"""Replaces one store with another, and kills that at a chosen fault point."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.journal import replacement
from kafkalite.storage.journal.place import Place, place_at, resolve
from kafkalite.storage.repair import sole_access
from kafkalite.system import disk
from tests.kit import do_nothing
from tests.unit.storage.kit import Killed, values


def make(path: Path, value: bytes, *, is_directory: bool) -> Place:
    path.parent.mkdir(exist_ok=True)
    with kafkalite.connect(f"{path}{os.sep if is_directory else ''}", durability="none") as store:
        store.topic("t").append(value)
    return resolve(path)


def replace(place: Place, at: str = "", action: Callable[[], object] = do_nothing) -> None:
    """Replace a store, and call a function before one step."""

    def on_fault_point(name: str) -> None:
        if name == at:
            disk.on_fault_point = None
            action()

    with pytest.MonkeyPatch.context() as patch, sole_access.exclusive_access(place) as release:
        patch.setattr(disk, "on_fault_point", on_fault_point)
        replacement.replace(place, kept_place(place), release)


def kill() -> None:
    raise Killed


def kept_place(place: Place) -> Place:
    return place_at(Path(f"{place.path}.kept"), is_directory=place.is_directory)


def killed(place: Place, at: str = "rename s.db.replacing") -> None:
    with pytest.raises(Killed):
        replace(place, at, kill)
    assert place.intent.exists()


def read(path: Path) -> list[bytes | None]:
    with kafkalite.connect(path) as store:
        return values(store)

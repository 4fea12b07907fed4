"""A store at the root of a mounted volume, which has entries of its own and cannot be renamed."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.storage.copy import shipping
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.repair.writer import new_store
from tests.conftest import OpenStore


@pytest.mark.parametrize("name", ["lost+found", ".DS_Store", "System Volume Information", ".Trash-1000", ".gitkeep"])
def test_a_volumes_own_entries_are_ignored_and_kept(tmp_path: Path, open_store: OpenStore, name: str) -> None:
    (entry := tmp_path / "volume" / name).mkdir(parents=True)
    with open_store(entry.parent) as store:
        store.topic("t").append(b"v")
        assert name not in str(store.check().notes)
    kafkalite.vacuum(entry.parent)
    assert entry.is_dir()


def test_what_needs_a_rename_suggests_a_subdirectory(
    tmp_path: Path, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume = tmp_path / "volume"
    (volume / "lost+found").mkdir(parents=True)
    with pytest.raises(kafkalite.errors.StoreExistsError, match="subdirectory"):
        open_store(tmp_path / "store").backup(volume)
    with pytest.raises(kafkalite.errors.StoreExistsError, match="subdirectory"), shipping.building(volume):
        pass
    monkeypatch.setattr(os.path, "ismount", lambda path: path == volume)
    with pytest.raises(kafkalite.errors.ConfigError, match="subdirectory"), new_store(resolve(volume)):
        pass

"""A store that is moved or deleted while open continues or raises, and never touches another store."""

import shutil
from pathlib import Path

import pytest

from kafkalite.api.store import engine_of
from kafkalite.errors import StoreGoneError
from kafkalite.storage.journal.place import resolve
from kafkalite.system import background
from tests.conftest import OpenStore
from tests.unit.storage.kit import values
from tests.unit.storage.moved_kit import files_of, fill, move

pytestmark = pytest.mark.needs("movable")


def remove(path: Path) -> None:
    for file in files_of(path):
        shutil.rmtree(file) if file.is_dir() else file.unlink()


def test_moved_store_continues_and_never_touches_a_new_store_at_its_old_path(
    path: Path, tmp_path: Path, open_store: OpenStore
) -> None:
    old = open_store(path)
    of_old = fill(old, b"old", 5)
    there = move(path, f"moved{path.suffix}")

    new = open_store(path)
    of_new = fill(new, b"new")
    of_old += fill(old, b"later")
    of_new += fill(new, b"later")

    assert values(old) == of_old
    assert values(new) == of_new
    assert old.check().ok

    background.finish(60)  # it may be preparing the next segment
    stats = old.admin.stats()
    regions = engine_of(old).journal.segments.regions()
    assert stats.segments == sum(region.header is not None for region in regions)  # a prepared one has none
    assert stats.journal_bytes == sum(region.size for region in regions)

    old.backup(tmp_path / "copy.klite")
    assert values(open_store(tmp_path / "copy.klite")) == of_old

    old.close()
    assert resolve(path).run.exists()
    assert not resolve(there).run.exists()
    assert values(open_store(there)) == of_old

    new.close()
    assert values(open_store(path)) == of_new


def test_a_file_that_is_moved_without_its_index_is_whole_at_its_new_place(
    tmp_path: Path, open_store: OpenStore
) -> None:
    store = open_store(tmp_path / "store.klite")
    expected = fill(store, b"old", 5)
    (tmp_path / "store.klite").rename(tmp_path / "moved.klite")
    foreign = tmp_path / "moved.klite-index" / "index"
    foreign.parent.mkdir()
    foreign.write_bytes(b"another file")
    expected += fill(store, b"later")
    store.close()
    assert foreign.read_bytes() == b"another file"
    assert values(open_store(tmp_path / "moved.klite")) == expected


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_deleted_store_acknowledges_nothing_more(path: Path, open_store: OpenStore, is_replaced: bool) -> None:
    store = open_store(path)
    expected = fill(store, b"old", 5)
    remove(path)
    of_new = fill(open_store(path), b"new") if is_replaced else []
    for _ in range(2):
        with pytest.raises(StoreGoneError, match="was deleted"):
            store.topic("t").append(b"lost")
    assert values(store) == expected
    with pytest.raises(StoreGoneError, match="was deleted"):
        store.check()
    with pytest.raises(StoreGoneError, match="was deleted"):
        store.close()
    if is_replaced:
        assert values(open_store(path)) == of_new


def test_a_deleted_store_that_does_not_wait_for_flushes_refuses_appends(path: Path, open_store: OpenStore) -> None:
    store = open_store(path, durability="none")
    fill(store, b"old", 5)
    remove(path)
    with pytest.raises(StoreGoneError, match="was deleted"):
        fill(store, b"lost")
    with pytest.raises(StoreGoneError, match="was deleted"):
        store.close()


def test_new_store_in_the_directory_of_a_deleted_one_is_not_touched(tmp_path: Path, open_store: OpenStore) -> None:
    """`rm store/*`: the old process has the directory of the new store open."""
    path = tmp_path / "store"
    old = open_store(path, durability="none")
    fill(old, b"old", 5)
    for file in path.iterdir():
        shutil.rmtree(file) if file.is_dir() else file.unlink()
    new = open_store(path)
    of_new = fill(new, b"new", 5)
    names = sorted(entry.name for entry in path.iterdir())
    with pytest.raises(StoreGoneError, match="was deleted"):
        fill(old, b"lost")
    with pytest.raises(StoreGoneError, match="was deleted"):
        old.close()
    assert sorted(entry.name for entry in path.iterdir()) == names
    assert values(new) == of_new

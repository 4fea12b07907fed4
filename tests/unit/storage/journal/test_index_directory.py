"""A single-file store has one neighbor, which is disposable."""

import shutil
import stat
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreLocationError
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.opening import trusting
from tests.unit.storage.index.checkpoint_kit import take
from tests.unit.storage.kit import abandon, values

ONLY_NAMES = ["shop.klite", "shop.klite-index"]


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"tea")
    return path


def names_in(directory: Path) -> list[str]:
    return sorted(entry.name for entry in directory.iterdir())


def test_an_open_store_has_one_neighbor_with_the_names_of_a_directory_store(tmp_path: Path) -> None:
    (tmp_path / "file").mkdir()
    with kafkalite.connect(tmp_path / "file" / "shop.klite") as single, kafkalite.connect(tmp_path / "data") as other:
        for store in (single, other):
            store.topic("t").append(bytes(600_000))
            take(store)

        beside_the_file = names_in(tmp_path / "file")
        in_the_index_directory = names_in(tmp_path / "file" / "shop.klite-index")
        in_the_directory_store = [name for name in names_in(tmp_path / "data") if not name.endswith(".segment")]

    assert beside_the_file == ONLY_NAMES
    assert {*in_the_index_directory, "superblock"} == {*in_the_directory_store, ".gitignore"}


def test_a_backup_a_vacuum_and_a_copy_have_one_neighbor(shop: Path, tmp_path: Path) -> None:
    with kafkalite.connect(shop) as store:
        store.backup(tmp_path / "backup.klite")
    kafkalite.vacuum(shop)
    shutil.copy(shop, tmp_path / "copy.klite")
    kafkalite.connect(tmp_path / "copy.klite").close()

    stores = ["backup.klite", "copy.klite", "shop.klite"]
    assert names_in(tmp_path) == [name + suffix for name in stores for suffix in ("", "-index")]
    for name in stores:
        assert "*" in (tmp_path / f"{name}-index" / ".gitignore").read_text().splitlines()


@pytest.mark.needs("modes")
def test_the_directory_and_its_files_follow_the_permissions_of_the_store(shop: Path) -> None:
    shop.chmod(0o640)

    with kafkalite.connect(shop) as store:
        take(store)
        directory = resolve(shop).index_directory
        modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in (directory, *directory.rglob("*"))}

    assert modes == {(True, 0o750), (False, 0o640)}


def test_the_directory_can_be_deleted_while_the_store_is_closed(shop: Path) -> None:
    shutil.rmtree(resolve(shop).index_directory)

    with kafkalite.connect(shop) as store:
        assert values(store) == [b"tea"]


@pytest.mark.needs("movable")
@pytest.mark.parametrize("ending", ["close", "kill"])
def test_deleting_the_directory_of_an_open_store_loses_nothing(shop: Path, ending: str) -> None:
    large_value = bytes(900_000)  # The store outgrows its first segments, and so needs a reserve.
    store = kafkalite.connect(shop)
    shutil.rmtree(resolve(shop).index_directory)

    for _ in range(4):
        store.topic("t").append(large_value)
    if ending == "close":
        store.close()
    else:
        abandon(store)

    with kafkalite.connect(shop) as reopened:
        assert values(reopened) == [b"tea", *[large_value] * 4]
        assert reopened.check().ok


@pytest.mark.parametrize("separator", ["", "/"], ids=["file", "directory"])
def test_another_store_in_place_of_the_directory_is_left_alone(tmp_path: Path, separator: str) -> None:
    with kafkalite.connect(f"{tmp_path}/shop.klite-index{separator}") as other:
        other.topic("t").append(b"other")

    with pytest.raises(StoreLocationError, match="another store"):
        kafkalite.connect(tmp_path / "shop.klite")

    with kafkalite.connect(tmp_path / "shop.klite-index") as other:
        assert values(other) == [b"other"]


@pytest.mark.needs("movable")
def test_closing_survives_an_index_that_is_deleted_at_the_last_moment(
    shop: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    digest = trusting.durable_digest

    def delete_and_digest(index: Path) -> int:
        shutil.rmtree(index.parent)
        return digest(index)

    with monkeypatch.context() as patches, kafkalite.connect(shop) as store:
        store.topic("t").append(b"pot")
        patches.setattr(trusting, "durable_digest", delete_and_digest)

    with kafkalite.connect(shop) as reopened:
        assert values(reopened) == [b"tea", b"pot"]


@pytest.mark.needs("modes")
def test_a_name_without_room_for_the_suffix_does_not_blame_the_disk(tmp_path: Path) -> None:
    with pytest.raises(StoreLocationError, match="shorter name"):
        kafkalite.connect(tmp_path / f"{'x' * 246}.klite")

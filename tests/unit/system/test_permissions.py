"""Every file of a store has the store's mode. `tests/integration` has the tests with several users."""

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import vacuum
from kafkalite.api.store import engine_of
from kafkalite.storage.repair.repair import repair
from kafkalite.system.access import FileAccess
from kafkalite.system.permissions import of_directory_store
from tests.kit.table import for_each
from tests.unit.storage.kit import flip, frames_of
from tests.unit.system.kit import modes, use_everything

pytestmark = pytest.mark.needs("modes")


@pytest.fixture(autouse=True)
def _usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


@pytest.mark.parametrize(("mode", "of_directories"), [(0o600, 0o700), (0o660, 0o770), (0o640, 0o750)])
@pytest.mark.parametrize("name", ["s.klite", "s"])
def test_every_file_gets_the_mode_of_the_store(tmp_path: Path, name: str, mode: int, of_directories: int) -> None:
    path = tmp_path / name
    with kafkalite.connect(path, segment_bytes=1 << 19, durability="none") as store:
        store.topic("junk").append_many([bytes(400_000)] * 6)
    path.chmod(of_directories if path.is_dir() else mode)
    expected = {("file", mode), ("directory", of_directories)}
    for _ in use_everything(path):
        assert modes(tmp_path) == expected
    with kafkalite.connect(path) as store:
        store.delete_topic("junk")
    report = vacuum(path)
    assert path.is_dir() or report.bytes_after < report.bytes_before
    assert modes(tmp_path) == expected
    with kafkalite.connect(path) as store:
        log_id = engine_of(store).topic("t").log_id(0)
    flip(path, frames_of(path, log_id)[0].position + 200)
    assert repair(path).outcome == "journal"
    assert modes(tmp_path) == expected


def test_an_unfinished_backup_is_as_private_as_its_store(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    kafkalite.connect(path).close()
    path.chmod(0o600)
    seen: set[tuple[str, int]] = set()
    with kafkalite.connect(path) as store:
        store.backup(tmp_path / "b.klite", progress=lambda *_: seen.update(modes(tmp_path)))
    assert seen == {("file", 0o600), ("directory", 0o700)}


def test_links_are_not_followed(tmp_path: Path) -> None:
    path = tmp_path / "s"
    secret = tmp_path / "secret"
    kafkalite.connect(path).close()
    secret.touch(0o600)
    (path / "index-checkpoint").symlink_to(secret)
    kafkalite.connect(path).close()
    (path / "index-checkpoint").unlink()
    (path / "index-checkpoint").hardlink_to(secret)
    kafkalite.connect(path).close()
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600


@for_each(
    [
        (FileAccess(0o755, 5, 5), FileAccess(0o644, 5, 5), FileAccess(0o644, 5, 5)),
        (FileAccess(0o700, 5, 5), FileAccess(0o644, 5, 5), FileAccess(0o600, 5, 5)),
        (FileAccess(0o2770, 5, 9), FileAccess(0o644, 5, 5), FileAccess(0o660, 5, 9)),
        (FileAccess(0o775, 5, 5), FileAccess(0o600, 5, 5), FileAccess(0o600, 5, 5)),
        (FileAccess(0o755, 5, 5), FileAccess(0o660, 5, 9), FileAccess(0o660, 5, 9)),
        (FileAccess(0o700, 5, 5), FileAccess(0o660, 5, 5), FileAccess(0o600, 5, 5)),
        (FileAccess(0o777, 0, 0), FileAccess(0o644, 5, 5), FileAccess(0o644, 5, 5)),
        (FileAccess(0o755, 5, 5), FileAccess(0o644, 0, 0), FileAccess(0o644, 5, 0)),
    ]
)
def test_the_access_of_a_directory_store(directory: FileAccess, superblock: FileAccess, wanted: FileAccess) -> None:
    assert of_directory_store(directory, superblock) == wanted

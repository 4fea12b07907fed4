"""A local file that is derived from a store never has broader read permissions than the store."""

import os
import stat
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite.api.admin import Admin
from kafkalite.api.store import engine_of
from kafkalite.backup import Uploader, restore
from kafkalite.cli import cli
from kafkalite.cli.sql_shell import shell
from kafkalite.mirror import Mirror
from kafkalite.storage.repair.repair import repair
from tests.unit.network.replication.kit import transfer
from tests.unit.storage.kit import flip, frames_of
from tests.unit.system.kit import use_everything

pytestmark = pytest.mark.needs("modes")

Inspect = Callable[..., None]
"""Records the files that exist now. A derivation calls it while it has temporary files."""


@pytest.fixture(autouse=True)
def _usual_umask() -> Iterator[None]:
    before = os.umask(0o022)
    yield
    os.umask(before)


def create_store(path: Path, mode: int) -> Path:
    with kafkalite.connect(path, segment_bytes=1 << 19, durability="none") as store:
        store.topic("junk").append_many([bytes(400_000)] * 3)
        store.topic("secrets", value=str).append_many(["secret" * 100] * 3)
    if path.is_dir():
        path.chmod(mode | (mode & 0o444) >> 2)
    else:
        path.chmod(mode)
    kafkalite.connect(path).close()
    return path


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def use(path: Path, inspect: Inspect) -> None:
    """The index, checkpoints, member files and backups of both layouts."""
    for _ in use_everything(path):
        inspect()


def check(path: Path, inspect: Inspect) -> None:
    with kafkalite.connect(path) as store:
        store.check(progress=inspect)


def vacuum(path: Path, inspect: Inspect) -> None:
    with kafkalite.connect(path) as store:
        store.delete_topic("junk")
    kafkalite.vacuum(path, progress=inspect)


def damage_and_repair(path: Path, _: Inspect) -> None:
    with kafkalite.connect(path) as store:
        log_id = engine_of(store).topic("junk").log_id(0)
    flip(path, frames_of(path, log_id)[0].position + 200)
    assert repair(path).outcome == "journal"


def upload_and_restore(path: Path, inspect: Inspect) -> None:
    existing_directory = path.with_name("bucket")
    existing_directory.mkdir()
    with kafkalite.connect(path) as store:
        for directory in (existing_directory, path.with_name("new-bucket")):
            Uploader(store, directory.as_uri()).sync()
    for name in ("restored", "restored.klite"):
        restore(existing_directory.as_uri(), path.with_name(name), check_progress=inspect)


def export(path: Path, _: Inspect) -> None:
    path.with_name("replaced.csv").touch()
    with kafkalite.connect(path) as store:
        store.sql("SELECT * FROM secrets").to_parquet(path.with_name("new.parquet"))
        for name in ("new.csv", "replaced.csv"):
            store.sql("SELECT * FROM secrets").to_csv(path.with_name(name))


def export_by_command(path: Path, _: Inspect) -> None:
    for arguments in (
        ["SELECT * FROM secrets", "--output", str(path.with_name("output.csv"))],
        [f"COPY secrets TO '{path.with_name('copy.parquet')}'"],
    ):
        assert CliRunner().invoke(cli, ["sql", str(path), *arguments]).exit_code == 0


def save_history(_path: Path, _: Inspect) -> None:
    shell._history().store_string("SELECT 'secret'")


def mirror(path: Path, _: Inspect) -> None:
    for name in ("mirror", "mirror.klite"):
        Mirror(path, path.with_name(name)).run(until="end")


def interrupt_mirror(path: Path, _: Inspect) -> None:
    """The mirror ends after it has created its target, and before it has set the permissions."""

    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    for name in ("mirror", "mirror.klite"):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Admin, "copy_permissions", interrupt)
            with pytest.raises(KeyboardInterrupt):
                Mirror(path, path.with_name(name)).run(until="end")
        Mirror(path, path.with_name(name)).run(until="end")


def replicate(path: Path, _: Inspect) -> None:
    path.with_name("replica").mkdir()
    with kafkalite.connect(path) as store:
        transfer(store, path.with_name("replica"))


DERIVATIONS = [
    use,
    check,
    vacuum,
    damage_and_repair,
    upload_and_restore,
    export,
    export_by_command,
    save_history,
    mirror,
    interrupt_mirror,
    replicate,
]


@pytest.mark.parametrize("name", ["s.klite", "s"])
@pytest.mark.parametrize("derive", DERIVATIONS)
def test_files_from_a_private_store_are_private(
    tmp_path: Path, name: str, derive: Callable[[Path, Inspect], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    path = create_store(tmp_path / name, 0o600)
    exposed: set[str] = set()

    def inspect(*_: object) -> None:
        for entry in tmp_path.rglob("*"):
            is_scratch = any(part.startswith("kafkalite-scratch-") for part in entry.parent.parts)
            if entry.name != "bucket" and not is_scratch and mode_of(entry) & 0o077:
                exposed.add(f"{entry.relative_to(tmp_path)} {mode_of(entry):o}")

    derive(path, inspect)
    inspect()

    assert exposed == set()


@pytest.mark.parametrize(
    ("store_mode", "umask", "replaced_mode", "expected_mode"),
    [
        (0o644, 0o022, None, 0o644),
        (0o644, 0o077, None, 0o600),
        (0o644, 0o022, 0o664, 0o664),
        (0o640, 0o022, None, 0o640),
        (0o640, 0o022, 0o666, 0o640),
        (0o640, 0o022, 0o600, 0o600),
    ],
)
def test_an_export_is_as_readable_as_it_may_be(
    tmp_path: Path, store_mode: int, umask: int, replaced_mode: int | None, expected_mode: int
) -> None:
    path = create_store(tmp_path / "s.klite", store_mode)
    exported = tmp_path / "secrets.csv"
    if replaced_mode is not None:
        exported.touch()
        exported.chmod(replaced_mode)
    os.umask(umask)

    with kafkalite.connect(path) as store:
        store.sql("SELECT * FROM secrets").to_csv(exported)

    assert mode_of(exported) == expected_mode

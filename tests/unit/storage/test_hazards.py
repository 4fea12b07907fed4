"""Overwritten files and shared folders: see the list of hazards in tests/hazards.md."""

import random
import shutil
from functools import partial
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreLocationError
from kafkalite.storage.copy import shipping
from kafkalite.storage.journal.place import resolve
from kafkalite.system import disk

LINE = b"WARNING:root:request 100 was slow: see the trace for more\n"


def filled(path: Path, count: int = 20, size: int = 2000) -> list[bytes]:
    values = [random.Random(number).randbytes(size) for number in range(count)]
    with kafkalite.connect(path) as store:
        for value in values:
            store.topic("orders").append(value)
    return values


def journal_of(path: Path) -> list[Path]:
    return [resolve(path).file, *sorted(path.glob("*.segment"))]


@pytest.mark.parametrize("name", ["shop.klite", "data"])
@pytest.mark.parametrize(
    ("junk", "size", "has_index"),
    [
        pytest.param(LINE * 100, 2000, True, id="100 lines"),
        pytest.param(LINE * 200, 2000, False, id="200 lines"),
        pytest.param(LINE * 20_000, 100_000, True, id="20,000 lines"),
        pytest.param(bytes(8192), 2000, False, id="zeros"),
        pytest.param(bytes(12_000), 2000, True, id="more zeros"),
    ],
)
def test_repair_salvages_an_overwritten_store(
    tmp_path: Path, name: str, junk: bytes, size: int, has_index: bool
) -> None:
    values = filled(path := tmp_path / name, size=size)
    for segment_path in journal_of(path)[:2]:
        with segment_path.open("r+b") as file:
            file.write(junk)
    if not has_index:
        resolve(path).index.unlink()
    left = b"".join(map(Path.read_bytes, journal_of(path)))
    for create in (True, False):
        with pytest.raises((NotAStoreError, CorruptRecordError), match="kafkalite repair"):
            kafkalite.connect(path, create=create)
    assert b"".join(map(Path.read_bytes, journal_of(path))) == left
    report = kafkalite.repair(path)
    with kafkalite.connect(path) as store:
        (topic,) = report.recovered or ["orders"]
        surviving = [(record.offset, record.value) for record in store.topic(topic).read()]
        assert surviving == [entry for entry in enumerate(values) if entry[1] in left] != []
        assert store.check().ok


def test_repair_leaves_other_files_alone(tmp_path: Path) -> None:
    file = tmp_path / "service.log"
    for data in (LINE * 20_000, bytes(9000) + LINE, b"klfr\0\0\0\0" * 2000):
        file.write_bytes(data)
        with pytest.raises(NotAStoreError, match="overwritten: restore a backup"):
            kafkalite.repair(file)
        assert list(tmp_path.iterdir()) == [file]
        assert file.read_bytes() == data


def test_an_older_copy_written_over_a_closed_store_opens(tmp_path: Path) -> None:
    values = filled(path := tmp_path / "shop.klite")
    shutil.copy(path, tmp_path / "copy")
    filled(path)
    shutil.copy(tmp_path / "copy", path)
    with kafkalite.connect(path) as store:
        assert [record.value for record in store.topic("orders").read()] == values


def test_shared_folders_are_refused(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled(path, 1)
    before = sorted(path.parent.rglob("*"))
    new = path.parent / "new" / path.name
    calls = [partial(call, path) for call in (kafkalite.connect, kafkalite.repair, kafkalite.vacuum)]
    for kind in (
        *("9p", "virtiofs", "fakeowner", "fuse.grpcfuse", "vboxsf", "prl_fs", "fuse.prl_fsd", "vmhgfs"),
        *("fuse.vmhgfs-fuse", "fuse.osxfs", "drvfs", "fuse.sshfs", "AppleVirtIOFS", "nfs4"),
    ):
        monkeypatch.setattr(disk, "file_system_type", lambda _, kind=kind: kind)
        for call in (*calls, partial(kafkalite.connect, new), shipping.building(new).__enter__):
            with pytest.raises(StoreLocationError, match=rf"\({kind}\).*named volume.*KAFKALITE_SINGLE_MACHINE=1"):
                call()
    assert sorted(path.parent.rglob("*")) == before
    monkeypatch.setenv("KAFKALITE_SINGLE_MACHINE", "0")
    with pytest.raises(StoreLocationError):
        kafkalite.connect(path)
    monkeypatch.setenv("KAFKALITE_SINGLE_MACHINE", "1")
    filled(path, 1)


@pytest.mark.needs("symlinks")
def test_a_shared_file_or_directory_is_refused_through_a_link(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    filled(path, 1)
    (link := path.with_stem("link")).symlink_to(path)
    for mount in (resolve(path).file, resolve(path).directory):
        monkeypatch.setattr(
            disk, "file_system_type", lambda directory, mount=mount: "virtiofs" if directory == mount else "ext4"
        )
        with pytest.raises(StoreLocationError, match="virtiofs"):
            kafkalite.connect(link)


def test_a_backup_may_go_to_a_shared_folder(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with kafkalite.connect(path) as store:
        monkeypatch.setattr(disk, "file_system_type", lambda _: "virtiofs")
        assert store.backup(path.with_stem("copy")).path.exists()

"""What macOS refuses, on file systems that `.ci/macos-like` can imitate."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreLocationError, UnsupportedError
from kafkalite.system import disk
from kafkalite.system.platform import native

pytestmark = pytest.mark.skipif("MACOS_LIKE" not in os.environ, reason="needs the emulation: .ci/macos-like")
FILE_SYSTEM = "MACOS_LIKE_FILE_SYSTEM"


def test_the_emulation_is_in_effect(tmp_path: Path) -> None:
    assert native.NAME == "macOS"
    assert disk.file_system_type(tmp_path) == "apfs"
    assert disk.PAGE == 16384
    assert not any(Path(hidden).exists() for hidden in ("/proc/self", "/sys/fs"))
    assert not os.access("/dev/shm", os.W_OK)


def test_a_file_system_without_a_full_flush_is_refused(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv(FILE_SYSTEM, "ntfs")
        with pytest.raises(UnsupportedError, match=r"F_FULLFSYNC.*power failure"):
            kafkalite.connect(path)
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"x")
    monkeypatch.setenv(FILE_SYSTEM, "ntfs")

    # Reading a closed store needs no flush, so only the first write is refused.
    with kafkalite.connect(path) as store:
        with pytest.raises(UnsupportedError, match="F_FULLFSYNC"):
            store.topic("t").append(b"y")
        assert [record.value for record in store.topic("t").read()] == [b"x"]


@pytest.mark.parametrize(("kind", "named"), [("smbfs", "smbfs"), ("nfs", "nfs"), ("macfuse", "remote")])
def test_a_volume_that_is_not_local_is_refused(
    path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, named: str
) -> None:
    monkeypatch.setenv(FILE_SYSTEM, kind)
    with pytest.raises(StoreLocationError, match=rf"network file system \({named}\)"):
        kafkalite.connect(path)


def test_hfs_has_no_holes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(FILE_SYSTEM, "hfs")
    (tmp_path / "file").write_bytes(b"x" * 20_000)
    with (tmp_path / "file").open("r+b") as file:
        assert not disk.punch_hole(file.fileno(), 100, 20_000)
    assert (tmp_path / "file").read_bytes() == b"x" * 20_000


def test_macos_10_writes_without_pwritev(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "pwritev")
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"a", b"b"])
        assert [record.value for record in store.topic("t").read()] == [b"a", b"b"]


@pytest.mark.full
def test_a_write_may_exceed_2_gib(tmp_path: Path) -> None:
    part = b"x" * (1 << 28) + b"y"
    with (tmp_path / "file").open("w+b") as file:
        disk.write(file.fileno(), [part] * 8, 0, 8 * len(part))
        assert disk.file_size(file.fileno()) == 8 * len(part)
        assert [disk.read(file.fileno(), 2, n * len(part) - 2) for n in range(1, 9)] == [b"xy"] * 8


def test_an_unlimited_number_of_open_files_means_open_max() -> None:
    import resource

    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert before[1] == resource.RLIM_INFINITY
    try:
        disk.raise_open_file_limit()
        assert disk.open_file_limit() == 10240
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)

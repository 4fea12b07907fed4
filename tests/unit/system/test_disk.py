"""Edge cases of the system calls in `disk`."""

import contextlib
import errno
import gc
import mmap
import os
import weakref
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import StoreFullError
from kafkalite.system import disk


@pytest.mark.parametrize(("start", "found"), [(0, 2), (2, 2), (3, 10), (11, -1), (99, -1)])
def test_find_returns_the_next_match(start: int, found: int) -> None:
    assert disk.find(b"..klfr....klfr.", b"klfr", start) == found


def test_find_excludes_the_last_byte() -> None:
    assert disk.find(b"....klfr", b"klfr", 0) == -1
    assert disk.find(b"", b"klfr", 0) == -1


MOUNTS = b"""\
22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
30 22 0:30 / /mnt rw - tmpfs tmpfs rw
31 30 0:31 / /mnt/caf\xc3\xa9 rw shared:7 master:2 - nfs4 server:/caf\xc3\xa9 rw
32 30 0:32 / /mnt/caf\xe9 rw - cifs //server/share rw
33 30 0:33 / /mnt/two\\040words\\134 rw - 9p server rw
34 30 0:34 / /mnt/next\xc2\x85line rw - ceph server rw
35 30 0:35 / /mnt/covered rw - nfs server:/ rw
36 35 0:36 / /mnt/covered rw - xfs /dev/vdb rw
"""
"""As /proc/self/mountinfo has it: names are bytes; blanks and backslashes are octal."""


@pytest.mark.needs("proc")
@pytest.mark.parametrize(
    ("path", "kind"),
    [
        (b"/", "ext4"),
        (b"/srv/store", "ext4"),
        (b"/mnt", "tmpfs"),
        (b"/mntx", "ext4"),
        (b"/mnt/caf", "tmpfs"),
        ("/mnt/café/store".encode(), "nfs4"),
        (b"/mnt/caf\xe9", "cifs"),
        (b"/mnt/two words\\/store", "9p"),
        ("/mnt/next\x85line".encode(), "ceph"),
        (b"/mnt/covered/store", "xfs"),
    ],
)
def test_a_file_system_is_found_by_the_bytes_of_its_name(path: bytes, kind: str) -> None:
    from kafkalite.system.platforms import linux

    assert linux.type_in_mounts(MOUNTS, Path(os.fsdecode(path))) == kind


def test_no_descriptor_stays_open_after_an_error(tmp_path: Path) -> None:
    """Without the garbage collector: an error whose traceback refers to itself would keep what its frames hold."""

    def fill() -> None:
        held = disk.OpenFile(disk.open_file(tmp_path / "file", write=True, create=True))
        seen.append(weakref.ref(held))
        with disk.translated("write"):
            raise OSError(errno.ENOSPC, "No space left on device")

    seen: list[weakref.ref[disk.OpenFile]] = []
    gc.disable()
    try:
        with contextlib.suppress(StoreFullError):
            fill()
        assert seen[0]() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("page", [16 << 10, 64 << 10])
def test_a_single_file_works_with_larger_pages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, page: int) -> None:
    """Many ARM machines have them, and segments begin at multiples of 4 KiB."""
    page = max(page, mmap.ALLOCATIONGRANULARITY)  # Windows cannot pretend to have less than its own 64 KiB.

    class Strict(mmap.mmap):
        def __init__(self, *_: int, offset: int = 0, **__: int) -> None:
            if offset % page:
                raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

    monkeypatch.setattr(mmap, "mmap", Strict)
    monkeypatch.setattr(disk, "MAP_ALIGNMENT", page)
    path = tmp_path / "store.klite"
    values = [bytes([number]) * 50_000 for number in range(1, 20)]
    with kafkalite.connect(path) as store:
        for value in values:
            store.topic("t").append(value)
        assert [record.value for record in store.topic("t").read()] == values
    path.write_bytes(path.read_bytes().replace(values.pop(9), bytes(50_000)))
    kafkalite.repair(path)
    with kafkalite.connect(path) as store:
        assert [record.value for record in store.topic("t").read()] == values
        assert store.check().ok


def test_interrupted_open_file_is_finalized_without_error() -> None:
    object.__new__(disk._Closer).__del__()


def _refuse_fallocate(monkeypatch: pytest.MonkeyPatch, error_number: int) -> None:
    def posix_fallocate(*_: int) -> None:
        raise OSError(error_number, os.strerror(error_number))

    monkeypatch.setattr(os, "posix_fallocate", posix_fallocate)


@pytest.mark.skipif(not hasattr(os, "posix_fallocate"), reason="this platform allocates in another way")
@pytest.mark.parametrize(("name", "error_number"), [("shop.klite", errno.EOPNOTSUPP), ("shop", errno.EINVAL)])
def test_a_store_works_without_posix_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, error_number: int
) -> None:
    """musl returns the file system's error, where glibc writes the blocks itself."""
    _refuse_fallocate(monkeypatch, error_number)
    values = [os.urandom(100_000) for _ in range(12)]

    for half in (values[:6], values[6:]):
        with kafkalite.connect(tmp_path / name, segment_bytes=1 << 19, max_store_bytes=64 << 20) as store:
            for value in half:
                store.topic("orders").append(value)
    with kafkalite.connect(tmp_path / name) as store:
        store.backup(tmp_path / "backup.klite")

    with kafkalite.connect(tmp_path / "backup.klite") as backup:
        assert [record.value for record in backup.topic("orders").read()] == values


@pytest.mark.skipif(not hasattr(os, "posix_fallocate"), reason="this platform allocates in another way")
def test_a_full_disk_is_not_taken_for_a_lack_of_posix_fallocate(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    _refuse_fallocate(monkeypatch, errno.ENOSPC)

    with (tmp_path / "file").open("wb") as file, pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        disk.preallocate(file.fileno(), 0, 4096)

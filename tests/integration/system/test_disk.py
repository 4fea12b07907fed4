"""Integration tests that extend `tests/unit/system/test_disk.py`."""

import os
from pathlib import Path

import pytest

from kafkalite.system import disk
from tests.kit import procs
from tests.kit.mounts import in_mount_namespace, mount

BEFORE_PAGES_THAT_NOBODY_MAY_READ = """
import mmap, sys
from kafkalite.system import disk
maps = []
for _ in range(50):  # Maps are placed downward, so an unreadable page follows each readable map.
    maps.append((mmap.mmap(-1, 4 * mmap.PAGESIZE), mmap.mmap(-1, mmap.PAGESIZE, prot=0)))
assert [disk.find(memoryview(data), b"klfr", 0) for data, _ in maps] == [-1] * 50
"""


def test_find_does_not_read_past_a_map() -> None:
    """Python 3.11.2, which is Debian 12's, ends with SIGSEGV when `mmap.find` comes to the end of a map."""
    with procs.python(BEFORE_PAGES_THAT_NOBODY_MAY_READ) as child:
        child.succeed()


@pytest.mark.needs("root", "unshare", "mount")
@pytest.mark.parametrize("name", ["café".encode(), b"caf\xe9", b"two words"])
@in_mount_namespace
def test_mount_names_are_parsed_from_the_real_system(tmp_path: Path, name: bytes) -> None:
    path = tmp_path / os.fsdecode(name)
    path.mkdir()
    mount("-t", "ramfs", "ramfs", path)
    assert disk.file_system_type(path) == "ramfs"

"""System tests that extend `tests/default/storage/test_breakages.py`."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite import disk
from kafkalite.errors import StoreFailedError, StoreFullError
from tests.default.storage.kit import (
    values,
)
from tests.default.storage.test_breakages import APPEND
from tests.kit.mounts import in_mount_namespace, mount, mount_tmpfs
from tests.kit.procs import python


def fill_up(topic: kafkalite.Topic[bytes, bytes | None], acknowledged: list[bytes], size: int) -> None:
    """Append until it raises."""
    for number in range(100_000):
        value = b"%d" % number + bytes(size)
        topic.append(value, partition=0)
        acknowledged.append(value)


@pytest.mark.matrix
@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("durability", ["commit", "none"])
@pytest.mark.parametrize("name", ["store.klite", "store"])
@pytest.mark.parametrize("size", [100, 20_000])
@in_mount_namespace
def test_full_disk(tmp_path: Path, durability: str, name: str, size: int) -> None:
    """Full under the journal or under the index: an error that says so, nothing lost, and on it goes afterwards."""
    small_disk = mount_tmpfs(tmp_path / "disk", "4m")
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(2 << 20))
    with kafkalite.connect(small_disk / name, durability=durability) as store:  # type: ignore[arg-type]
        topic = store.topic("t", partitions=4)
        acknowledged: list[bytes] = []
        with pytest.raises(StoreFullError, match="free space"):
            fill_up(topic, acknowledged, size)
        assert values(store) == acknowledged
        for _ in range(3):
            with pytest.raises((StoreFullError, StoreFailedError)):
                topic.append_many([bytes(100_000)] * 20, partition=1)
        assert values(store) == acknowledged
        ballast.unlink()
        mount("-o", "remount,size=64m", small_disk)
        topic.append(b"goes on", partition=0)
        assert values(store) == [*acknowledged, b"goes on"]
        assert store.check().ok
    with kafkalite.connect(small_disk / name) as store:
        assert values(store) == [*acknowledged, b"goes on"]
        assert store.check().ok


# Fails (SIGBUS) as long as LMDB makes its lock file without space behind it.
@pytest.mark.matrix
@pytest.mark.needs("root", "mount")
@pytest.mark.parametrize("name", ["store.klite", "store"])
@pytest.mark.parametrize("left", [0, 4096, 16_384, 65_536])
@in_mount_namespace
def test_opening_on_a_full_disk(tmp_path: Path, name: str, left: int) -> None:
    """An error or a store, never a dead process, whatever space is left; and nothing is lost."""
    small_disk = mount_tmpfs(tmp_path / "disk", "4m")
    with kafkalite.connect(small_disk / name) as store:
        store.topic("t").append(b"kept")
    ballast = small_disk / "ballast"
    ballast.write_bytes(bytes(disk.free_bytes(small_disk) - left))
    with python(APPEND, small_disk / name) as child:
        assert child.wait() >= 0
    ballast.unlink()
    with kafkalite.connect(small_disk / name) as store:
        assert values(store)[0] == b"kept"
        assert store.check().ok

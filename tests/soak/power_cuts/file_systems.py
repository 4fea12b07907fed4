"""The file systems under test, and how to create, copy and mount their images.

Two variants of ext4 are left out, because some of their crash states fail before a store can recover. With
`fast_commit`, the kernel can fail to replay its own journal. Without a journal, a file can have two hard links after
fsck, and kafkalite refuses such a file.
"""

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from tests.kit import mounts

DISK_BYTES: Final = 320 << 20
"""XFS needs at least 300 MiB. Images are sparse, so the size costs nothing."""


class FileSystem(NamedTuple):
    name: str
    kind: str
    """The type, as mount(8) and mkfs(8) know it."""
    mkfs_options: str
    mount_options: str = "defaults"

    @property
    def mkfs(self) -> str:
        return f"mkfs.{self.kind}"

    def create(self, image: Path) -> None:
        """Create an image with an empty file system."""
        with image.open("wb") as file:
            file.truncate(DISK_BYTES)
        subprocess.run([self.mkfs, "-q", *self.mkfs_options.split(), image], check=True, stdout=subprocess.DEVNULL)

    @contextlib.contextmanager
    def mounted(self, disk: Path, root: Path) -> Iterator[None]:
        """Mount a disk or an image, which replays the file system's journal. Its loop device ends with the mount."""
        mounts.mount("-t", self.kind, "-o", f"loop,{self.mount_options}", disk, root)
        # After an exception, processes may still use the mount. It then disappears with the namespace.
        yield
        mounts.unmount(root)


# Without these options, a kernel thread would initialize the disk during the workload.
_EXT4_OPTIONS: Final = "-b 4096 -E lazy_itable_init=0,lazy_journal_init=0"

EXT4: Final = FileSystem("ext4", "ext4", _EXT4_OPTIONS)
XFS: Final = FileSystem("xfs", "xfs", "")
BTRFS: Final = FileSystem("btrfs", "btrfs", "", "nodiscard")

EXT4_WRITEBACK: Final = FileSystem("ext4-writeback", "ext4", _EXT4_OPTIONS, "data=writeback,noauto_da_alloc")
"""It does not write a file's data before its metadata, not even if the file is renamed."""


def copy_image(source: Path, target: Path) -> None:
    # The target becomes a new file, because mount(8) would reuse a loop device that still has the old one open.
    subprocess.run(["cp", "--sparse=always", "--remove-destination", source, target], check=True)

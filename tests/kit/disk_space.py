"""A store with reclaimable space, and the file system's view of its size."""

from pathlib import Path
from typing import Final

import kafkalite

VALUE: Final = b"x" * 10_000
PREALLOCATED_BYTES: Final = 1536 * 1024
"""What a purge may preallocate."""


def du(path: Path) -> int:
    """Return the allocated bytes of all files and directories of a store."""
    entries = list(path.parent.glob(f"{path.name}*"))
    for directory in list(filter(Path.is_dir, entries)):
        entries += directory.rglob("*")

    # Windows has no `st_blocks`, and the tests that call this function are skipped there.
    return sum(entry.stat().st_blocks * 512 for entry in entries)  # type: ignore[attr-defined, unused-ignore]


def delete_a_topic(store: kafkalite.Store, kept_mb: int = 1, deleted_mb: int = 5) -> None:
    """Write two topics in turn, so that they share all segments, and delete one."""
    for _ in range(20):
        store.topic("deleted").append_many([VALUE] * 5 * deleted_mb)
        store.topic("kept").append_many([VALUE] * 5 * kept_mb)
    store.delete_topic("deleted")

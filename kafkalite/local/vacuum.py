"""The public `vacuum`: it gives the storage layer's vacuum the same access to groups that the cleaner has."""

import os

from kafkalite.local.cleaning import LocalGroups
from kafkalite.model import Progress
from kafkalite.reports import VacuumReport
from kafkalite.storage.repair.vacuum import vacuum_store


def vacuum(path: str | os.PathLike[str], *, progress: Progress | None = None) -> VacuumReport:
    """Erase removed records and their keys, and shrink the store. No process may have the store open.

    This does what `store.compact(purge=True)` does, including retention and compaction, and then rebuilds the index. A
    single file is also replaced by a shorter one, if possible. A continuous backup may need a new snapshot afterward.
    While it runs, its copies may take more space than `max_store_bytes`.

    Args:
        path: The store's file or directory.
        progress: Called in this thread as `progress(done, total)` while a single file is copied, counted in bytes.

    Returns:
        The store's length before and after, and the damaged originals that it has left alone.

    Raises:
        StoreBusyError: A process has the store open.
        StoreNotFoundError: There is no store at `path`.
        NotAStoreError: `path` is not a kafkalite store.
        NotLeaderError: The store is a replica.
        CorruptRecordError: The store is damaged. It is left unchanged.
        StoreFailedError: Removed records are left, for example in a batch whose codec is not installed.
        StoreFullError: There is not enough space for the copies.
        StorePermissionError: This user may not write to the store.
    """
    return vacuum_store(path, LocalGroups(), progress)

"""Vacuum: shrink a single-file store to the size of its contents.

The ranges of freed segments are reused, but the file never gets shorter. A vacuum writes what was not removed
into a new file next to the store, as a repair does, and reads it back. If that file is shorter, it replaces the old
one (`storage.journal.replacement`), which is then removed. After a kill, the next process finds one of the two in
place. If that is the old one, the next vacuum removes NAME.replacing.
"""

import os
from typing import NamedTuple

from kafkalite.errors import CorruptRecordError
from kafkalite.model import Progress
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import replacement, segment
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.repair import repair
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.system import disk


class VacuumReport(NamedTuple):
    """The result of a vacuum.

    Attributes:
        bytes_before: The length of the store's file before the vacuum, in bytes.
        bytes_after: Its length afterward, in bytes.
    """

    bytes_before: int
    bytes_after: int


def vacuum(path: str | os.PathLike[str], *, progress: Progress | None = None) -> VacuumReport:
    """Shrink a single-file store to the size of its contents. No process may have the store open.

    A directory store never needs this, because the cleaner deletes its unused files.

    Args:
        path: The store's file.
        progress: Called in this thread as `progress(done, total)`, counted in bytes.

    Returns:
        The file's length before and after.

    Raises:
        StoreBusyError: A process has the store open.
        StoreNotFoundError: There is no store at `path`.
        NotAStoreError: `path` is not a kafkalite store.
        CorruptRecordError: The store is damaged. It is left unchanged.
        StoreFullError: There is not enough space for the new file.
        StorePermissionError: This user may not write to the store.
    """
    place = replacement.locate(path)
    repair.check_is_store(place)
    before = disk.path_size(place.file)
    if place.is_directory:
        return VacuumReport(before, before)
    removed = _removed(place)
    with repair.exclusive_access(place) as release, repair.new_store(place) as work:
        replacement.remove_vacuumed(place)
        _rewrite(place, work, Salvage(place, progress=progress), removed)
        if disk.path_size(work.file) + segment.FIRST_SIZE >= before:  # its first opening adds a segment
            repair.remove(work)
            return VacuumReport(before, before)
        replacement.replace(place, place_at(place.vacuumed, is_directory=False), release)
    repair.open_once(place)
    return VacuumReport(before, disk.path_size(place.file))


def _removed(place: Place) -> StaleRows:
    """Return what was removed from a store. Opening it also flushes its last records, and finds the journal's end."""
    engine = open_engine(place.path, create=False, read_only=False, durability=None, settings={})
    try:
        with engine.reading, engine.snapshot() as transaction:
            return StaleRows(transaction)
    finally:
        engine.close()


def _rewrite(place: Place, work: Place, salvage: Salvage, removed: StaleRows) -> None:
    """Write the store's contents to another path, and read them back."""

    def is_live(one: SalvagedBatch) -> bool:
        end = one.base_offset + one.batch.last_offset_delta + 1
        return not removed.is_deleted(one.log_id) and end > removed.starts.get(one.log_id, 0)

    repair.build(work, salvage, is_live)
    problems = [*salvage.problems, *map(str, [*salvage.damages, *salvage.lost, *salvage.torn])]
    if problems:
        raise CorruptRecordError(f"{place.path} is damaged: {problems[0]}; nothing was changed: repair it first")
    repair.verify_new_store(work)

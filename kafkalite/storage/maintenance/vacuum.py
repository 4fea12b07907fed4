"""Vacuum: make a single-file store as short as its contents.

The cleaner gives the space of dead segments back as holes, so the file keeps its length. A vacuum writes what was not
removed into a new file beside the store, as a repair does, and reads it back. If that file is shorter, it exchanges the
two names in one step, and removes the old file. After a kill before that step the store is unchanged. After a later
kill the old file stays as NAME.replaced, which the next vacuum removes.
"""

import os
from typing import Final, NamedTuple

from kafkalite.errors import CorruptRecordError
from kafkalite.storage import segment
from kafkalite.storage.engine import open_engine
from kafkalite.storage.maintenance import repair
from kafkalite.storage.maintenance.salvage import Progress, Rescued, Salvage
from kafkalite.storage.place import Place, resolve
from kafkalite.storage.removal import Removed
from kafkalite.system import disk

UNFINISHED: Final = ".vacuuming"
REPLACED: Final = ".replaced"


class VacuumReport(NamedTuple):
    """The length of the store's file before and after."""

    bytes_before: int
    bytes_after: int


def vacuum(path: str | os.PathLike[str], *, progress: Progress | None = None) -> VacuumReport:
    """Make the file of a store that no process has open as short as its contents.

    A directory store needs none: the cleaner removes its files. This thread calls `progress` with the bytes done and
    the bytes in all. Raises `StoreBusyError`, `StoreNotFoundError`, `NotAStoreError`, `CorruptRecordError` for a
    damaged store, which stays as it is, `StoreFullError`, `StorePermissionError`, and `UnsupportedError` where a file
    system cannot exchange two names.
    """
    place = resolve(path)
    repair.refuse_what_is_no_store(place)
    before = disk.path_size(place.file)
    if place.is_directory:
        return VacuumReport(before, before)
    removed = _removed(place)
    old = repair.beside(place, REPLACED)
    with repair.alone(place):
        _remove(old)
        _write_anew(place, old, Salvage(place, progress=progress), removed)
        if disk.path_size(old.file) + segment.FIRST_SIZE < before:  # its first opening adds a segment
            repair.take_places(place, old)
    _remove(old)
    return VacuumReport(before, disk.path_size(place.file))


def _removed(place: Place) -> Removed:
    """What was removed from a store. Opening it also flushes its last records, and finds the journal's end."""
    engine = open_engine(place.path, create=False, read_only=False, durability=None, settings={})
    try:
        with engine.reading, engine.snapshot() as transaction:
            return Removed(transaction)
    finally:
        engine.close()


def _write_anew(place: Place, target: Place, salvage: Salvage, removed: Removed) -> None:
    """Write the store's contents to another place, all or nothing."""

    def is_live(one: Rescued) -> bool:
        end = one.base_offset + one.batch.last_offset_delta + 1
        return not removed.is_deleted(one.log_id) and end > removed.starts.get(one.log_id, 0)

    work = repair.beside(place, UNFINISHED)
    repair.remove(work)
    try:
        repair.build(work, salvage, is_live)
        problems = [*salvage.problems, *map(str, [*salvage.damages, *salvage.lost, *salvage.torn])]
        if problems:
            raise CorruptRecordError(f"{place.path} is damaged: {problems[0]}; nothing was changed: repair it first")
        repair.prove(work)
        disk.rename(work.path, target.path)
    except BaseException:
        repair.remove(work)
        raise


def _remove(old: Place) -> None:
    for path in (old.path, old.index, old.index_lock):
        disk.unlink(path)

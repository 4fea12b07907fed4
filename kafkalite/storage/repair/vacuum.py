"""Vacuum: purge a closed store (`storage.cleaner.purge`), shrink it if it is a single file, and rebuild its index.

A single file reuses the ranges of freed segments, but never gets shorter. A vacuum writes what was not removed into a
new file next to the store, as a repair does, and reads it back. If that file is shorter, it replaces the old
one (`storage.journal.replacement`), which is then removed. After a kill, the next process finds one of the two in
place. If that is the old one, the next vacuum removes NAME.replacing.
"""

import contextlib
import os
from collections import deque
from collections.abc import Sequence

from kafkalite.errors import CorruptRecordError, NotLeaderError, StoreBusyError, StoreFailedError, StoreFullError
from kafkalite.model import Progress
from kafkalite.reports import VacuumReport
from kafkalite.storage import opening, recovery
from kafkalite.storage.cleaner.cleaner import Groups
from kafkalite.storage.cleaner.purge import DAMAGED_ORIGINAL
from kafkalite.storage.cleaner.scheduler import cleaner_of, scheduler_of
from kafkalite.storage.engine import Engine, open_engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import replacement, upload_state
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.repair import repair
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.system import disk


def vacuum_store(path: str | os.PathLike[str], groups: Groups, progress: Progress | None) -> VacuumReport:
    """See `kafkalite.vacuum`."""
    place = replacement.locate(path)
    repair.check_is_store(place)
    with repair.exclusive_access(place):
        before = _length(place)
    try:
        problems = _purge(place, groups)
    except StoreFullError:
        if not place.is_directory:
            _shrink(place, progress)
        problems = _purge(place, groups, may_exceed_bound=True)
    is_replaced = not place.is_directory and _shrink(place, progress)
    try:
        with repair.exclusive_access(place):
            opening.rebuild_sealed(place)
    except StoreBusyError:
        if not is_replaced:  # otherwise the process that was faster has built a new index
            raise
    originals = tuple(map(DAMAGED_ORIGINAL.format, place.damaged_originals()))
    if problems := [one for one in problems if one not in originals]:
        raise StoreFailedError(f"the vacuum of {place.path} is not complete: {'; '.join(problems)}")
    return VacuumReport(before, _length(place), originals)


def _length(place: Place) -> int:
    return sum(map(disk.path_size, place.path.glob("*.segment") if place.is_directory else [place.file]))


def _opened(place: Place) -> contextlib.closing[Engine]:
    """Open a store. That also flushes its last records, and finds the journal's end."""
    return contextlib.closing(open_engine(place.path))


def _purge(place: Place, groups: Groups, *, may_exceed_bound: bool = False) -> Sequence[str]:
    """Purge a store, unless it is damaged; return the problems."""
    with _opened(place) as engine:
        if engine.is_following:
            raise NotLeaderError(
                f"{place.path} is a replica, which only its leader may change: run `kafkalite compact --purge` on the "
                f"cluster's URL. To rebuild this replica's index, stop its host and delete {place.index}"
            )
        now = engine.positions()
        try:
            path = recovery.whole_path(engine.journal, now.tail)
            deque(recovery.JournalScan(engine.journal, path, JournalEnd(now.tail, now.chain)).frames(), 0)
        except CorruptRecordError as error:
            raise _damaged(place, error) from error
        upload_state.release(place, engine.journal.store_id)
        scheduler_of(engine).groups, engine.space.may_exceed_bound = groups, may_exceed_bound
        return cleaner_of(engine).clean(force=True, purges=True).problems


def _damaged(place: Place, problem: object) -> CorruptRecordError:
    return CorruptRecordError(f"{place.path} is damaged: {problem}: repair it first")


def _shrink(place: Place, progress: Progress | None) -> bool:
    """Replace a single file by a copy of its contents, if that is shorter; return whether it is."""
    with _opened(place) as engine, engine.reading, engine.snapshot() as transaction:
        removed = StaleRows(transaction)
        size = sum(int.from_bytes(value) for _, value in index.rows(transaction, ledger.LIVE))
    with repair.exclusive_access(place) as release, repair.new_store(place) as work:
        replacement.remove_vacuumed(place)
        _rewrite(place, work, Salvage(place, progress=progress), removed, size)
        if is_shorter := disk.path_size(work.file) < disk.path_size(place.file):
            replacement.replace(place, place_at(place.vacuumed, is_directory=False), release)
        else:
            repair.remove(work)
    return is_shorter


def _rewrite(place: Place, work: Place, salvage: Salvage, removed: StaleRows, size: int) -> None:
    """Write the store's contents to another path, and read them back."""

    def is_live(one: SalvagedBatch) -> bool:
        end = one.base_offset + one.batch.last_offset_delta + 1
        return not removed.is_deleted(one.log_id) and end > removed.starts.get(one.log_id, 0)

    repair.build(work, salvage, is_live, size)
    problems = [*salvage.problems, *map(str, [*salvage.damages, *salvage.lost, *salvage.torn])]
    if problems:
        raise _damaged(place, problems[0])
    repair.verify_new_store(work)

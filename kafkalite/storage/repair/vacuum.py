"""Vacuum: purge a closed store (`storage.cleaner.purge`), shrink it if it is a single file, and rebuild its index.

A single file reuses the ranges of freed segments, but never gets shorter. A vacuum writes what was not removed into a
new file next to the store, as a repair does, and reads it back. If that file is shorter, it replaces the old
one (`storage.journal.replacement`), which is then removed. After a kill, the next process finds one of the two in
place. If that is the old one, the next vacuum removes NAME.replacing.
"""

import contextlib
import os
from collections.abc import Sequence

from kafkalite.errors import CorruptRecordError, NotLeaderError, StoreBusyError, StoreFailedError, StoreFullError
from kafkalite.model import Progress
from kafkalite.reports import VacuumReport
from kafkalite.storage import recovery
from kafkalite.storage.cleaner.cleaner import Groups
from kafkalite.storage.cleaner.purge import warnings_about_originals
from kafkalite.storage.cleaner.scheduler import cleaner_of, scheduler_of
from kafkalite.storage.engine import Engine, open_engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import own_files, replacement, upload_state
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.old_format import locate_migrated
from kafkalite.storage.opening import rebuilding
from kafkalite.storage.repair import writer
from kafkalite.storage.repair.damaged_files import read_superblock
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.storage.repair.sole_access import check_is_store, exclusive_access
from kafkalite.system import disk


def vacuum_store(path: str | os.PathLike[str], groups: Groups, progress: Progress | None) -> VacuumReport:
    """Implement `kafkalite.vacuum`. `groups` is the cleaner's access to the store's groups."""
    place = locate_migrated(path)
    check_is_store(place)
    bytes_before = _length_while_closed(place)
    block, _ = read_superblock(place)
    tail = block.tail if block else 0  # The purge moves it.

    try:
        problems = _purge(place, groups)
    except StoreFullError:
        # Moving batches needs room. Shrink a single file first, and let the purge exceed `max_store_bytes`.
        if not place.is_directory:
            _shrink(place, tail, progress)
        problems = _purge(place, groups, may_exceed_bound=True)

    is_replaced = False
    if not place.is_directory:
        is_replaced = _shrink(place, tail, progress)

    try:
        with exclusive_access(place):
            # This deletes the index and its checkpoint, which may still have removed keys, and derives a new index.
            rebuilding.rebuild_closed(place)
    except StoreBusyError:
        # A new file has no index, so the process that has opened it meanwhile has built a new one.
        if not is_replaced:
            raise

    if problems:
        raise StoreFailedError(f"the vacuum of {place.path} is not complete: {'; '.join(problems)}")
    return VacuumReport(bytes_before, _length(place), warnings_about_originals(place))


def _length_while_closed(place: Place) -> int:
    """Return a store's `_length`. Raises `StoreBusyError` if any process has the store open.

    A purge also works on an open store. Without this check, the vacuum would fail only after that long step.
    """
    with exclusive_access(place):
        return _length(place)


def _length(place: Place) -> int:
    """Return the length of a single file, or that of all segments of a directory."""
    if place.is_directory:
        return sum(map(disk.path_size, place.path.glob("*.segment")))
    return disk.path_size(place.file)


def _opened(place: Place) -> contextlib.closing[Engine]:
    """Open a store. That also flushes its last records, and finds the journal's end."""
    return contextlib.closing(open_engine(place.path))


def _purge(place: Place, groups: Groups, *, may_exceed_bound: bool = False) -> Sequence[str]:
    """Purge a store, and return what was not purged completely. Raises `CorruptRecordError` if it is damaged."""
    with _opened(place) as engine:
        if engine.is_following:
            raise NotLeaderError(
                f"{place.path} is a replica, which only its leader may change: run `kafkalite compact --purge` on the "
                f"cluster's URL. To rebuild this replica's index, stop its host and delete {place.index}"
            )

        positions = engine.positions()
        try:
            path = recovery.whole_path(engine.journal, positions.tail)
            end = JournalEnd(positions.tail, positions.chain)
            for _ in recovery.JournalScan(engine.journal, path, end).frames():
                pass  # Reading a frame verifies it.
        except CorruptRecordError as error:
            raise _damage_error(place, error) from error

        # The purge must also free the segments that the cleaner would keep for a continuous backup.
        upload_state.release(place, engine.journal.store_id)
        # The scheduler was not started for this engine, so the cleaner has no access to the groups yet.
        scheduler_of(engine).groups = groups
        engine.space.may_exceed_bound = may_exceed_bound
        return cleaner_of(engine).clean(force=True, purges=True).problems


def _damage_error(place: Place, problem: object) -> CorruptRecordError:
    return CorruptRecordError(f"{place.path} is damaged: {problem}: repair it first, with `kafkalite repair`")


def _shrink(place: Place, tail: int, progress: Progress | None) -> bool:
    """Replace a single file by a copy of its contents, if that is shorter; return whether it is.

    `tail` is where its journal ended before the vacuum.
    """
    with _opened(place) as engine, engine.reading, engine.snapshot() as transaction:
        # `StaleRows` remembers the deleted topics and the log start offsets, which stay readable after the snapshot.
        stale_rows = StaleRows(transaction)
        # `ledger.LIVE` has the cleaner's count of the topics' live bytes in each segment.
        live_bytes = sum(int.from_bytes(value) for _, value in index.rows(transaction, ledger.LIVE))

    with exclusive_access(place) as release, writer.new_store(place) as new_place:
        own_files.require_copy(place.replaced, place, own_files.store_ids(place.path))
        disk.unlink(place.replaced)  # An interrupted vacuum may have left its old file.
        _rewrite(place, new_place, Salvage(place, progress=progress), stale_rows, live_bytes, tail)

        is_shorter = disk.path_size(new_place.file) < disk.path_size(place.file)
        if is_shorter:
            replacement.replace(place, place_at(place.replaced, is_directory=False), release)
        else:
            writer.remove(new_place)
    return is_shorter


def _rewrite(
    place: Place, new_place: Place, salvage: Salvage, stale_rows: StaleRows, live_bytes: int, tail: int
) -> None:
    """Write the store's live batches to another path, and read them back.

    `live_bytes` is an estimate of their size, from which the sizes of the new segments are chosen.
    """

    def is_live(entry: SalvagedBatch) -> bool:
        if stale_rows.is_deleted(entry.log_id):
            return False
        start_offset: int = stale_rows.starts.get(entry.log_id, 0)
        return entry.last_offset >= start_offset

    writer.build(new_place, salvage, is_live, live_bytes, tail)

    # A salvage skips damage. Unlike a repair, a vacuum deletes the original, so it must not accept any.
    problems = [*salvage.problems, *salvage.damages, *salvage.lost, *salvage.torn]
    if problems:
        raise _damage_error(place, problems[0])
    writer.verify_new_store(new_place)

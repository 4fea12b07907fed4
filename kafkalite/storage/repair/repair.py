"""Repair: replace a damaged store by one that opens, keep the damaged one, and report what is lost.

Repair holds the store's locks, so no other process has it open. First it reads the journal as a rebuild does. If that
succeeds, only the index can be wrong. Repair rebuilds it if it does not match the journal; a torn tail is truncated as
on any open. Otherwise it writes what `salvage` finds into a new store:

    1  NAME.replacing is built next to the store: every batch at its offset, empty batches where offsets are lost, and
       a last commit that records the losses. It is flushed before it gets its superblock (`writer`)
    2  it is read back as a rebuild would read it
    3  the damaged store becomes NAME.damaged-1 (or -2 …), and the new one takes its place
       (`storage.journal.replacement`)
    4  the repaired store is opened once, which builds its own index

After a kill, the next process finds the original store, or the repaired one with the original next to it. The next
repair removes an unused NAME.replacing.
"""

import contextlib
import os
from collections.abc import Callable

from kafkalite.errors import (
    CorruptRecordError,
    KafkaliteError,
    NotAStoreError,
    StoreFailedError,
    StoreVersionError,
)
from kafkalite.model import Progress
from kafkalite.reports import CheckReport, RepairReport
from kafkalite.storage.engine import open_engine
from kafkalite.storage.journal import replacement
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.storage.old_format import is_due, locate_migrated
from kafkalite.storage.repair.check import check, check_journal, half_problems, index_problems
from kafkalite.storage.repair.damaged_files import damaged_halves, read_superblock
from kafkalite.storage.repair.salvage import Salvage, salvage_whole
from kafkalite.storage.repair.sole_access import check_is_store, exclusive_access
from kafkalite.storage.repair.writer import build, new_store, verify_new_store
from kafkalite.system import disk


def repair(path: str | os.PathLike[str], *, dry_run: bool = False, progress: Progress | None = None) -> RepairReport:
    """Repair a damaged store, keeping the damaged original next to it. No process may have the store open.

    A store of an earlier format is migrated first.

    Args:
        path: The store's file or directory.
        dry_run: Only report what a repair would do.
        progress: Called as `progress(done, total)`, counted in bytes. It may restart from zero several times.

    Returns:
        What was found, what was lost, and where the original was kept.

    Raises:
        StoreBusyError: A process has the store open. The message names it.
        StoreNotFoundError: There is no store at `path`.
        NotAStoreError: `path` is not a kafkalite store.
        StoreVersionError: The store was written by a newer version.
        StoreLocationError: The store cannot be used safely at this location.
        StorePermissionError: This user may not write to the store.
        StoreFullError: There is not enough space for the repaired copy.
    """
    place = replacement.locate(path)
    is_migrated = not dry_run and is_due(place)
    if is_migrated:
        place = locate_migrated(path)
    check_is_store(place)

    with exclusive_access(place) as release:
        report = _examine(place, progress)
        report.dry_run = dry_run
        report.is_migrated = is_migrated
        if dry_run:
            return _dry_run(place, report, progress)

        if report.outcome == "journal":
            _rebuild(place, report, progress, release)
        if report.outcome == "index":
            # The index is deleted under the locks, so no process uses it.
            disk.unlink(place.index)
            disk.unlink(place.index_lock)

    if not report.ok:
        # Opening the store rebuilds its index, and marking it as open lets the superblock name the new one.
        with contextlib.closing(open_engine(place.path)) as engine:
            engine.prepare_to_write()
    return report


def _examine(place: Place, progress: Progress | None) -> RepairReport:
    """Read the store as a rebuild does, to find out whether its journal or only its index is damaged.

    The report's `outcome` names what must be rebuilt: "journal" or "index". Otherwise it is "healthy".
    """
    stored_superblock, superblock_problem = read_superblock(place)
    try:
        if stored_superblock is None:
            raise CorruptRecordError(superblock_problem)
        journal_report = check_journal(place, stored_superblock, progress)
    except StoreVersionError:
        raise  # What a newer version has written is not damage.
    except KafkaliteError as error:
        journal_report = CheckReport(problems=[str(error)])

    report = RepairReport(
        place.path,
        segments=journal_report.segments,
        batches=journal_report.frames,
        records=journal_report.records,
        bytes=journal_report.bytes,
    )
    if stored_superblock is None or journal_report.problems:
        report.outcome = "journal"
        report.problems += journal_report.problems
        return report

    report.problems += index_problems(place, stored_superblock) + half_problems(place)
    report.outcome = "index" if report.problems else "healthy"

    # A damaged half of the superblock may have had the clean end. Without it, a rebuild can mistake damage for a torn
    # tail, and drop the batches after it.
    report.is_exact = stored_superblock.state is SuperblockState.CLOSED_CLEANLY or not damaged_halves(place)
    if not report.is_exact and _count_salvageable_batches(place) > journal_report.frames:
        report.outcome = "journal"
    return report


def _count_salvageable_batches(place: Place) -> int:
    salvage = Salvage(place)
    # Iterating the commits makes the salvage count their batches.
    for _ in salvage.commits():
        pass
    return salvage.batches


# A new store without the damage


def _dry_run(place: Place, report: RepairReport, progress: Progress | None) -> RepairReport:
    """Add to a report what a repair would salvage, without writing anything, and return the report."""
    if report.outcome == "journal":
        _fill_report(report, salvage_whole(place, progress).survey())
    return report


def _rebuild(place: Place, report: RepairReport, progress: Progress | None, release: Callable[[], None]) -> None:
    """Salvage into a new store next to the damaged one, which it then replaces. `release` ends the exclusive access."""
    salvage = salvage_whole(place, progress)
    with new_store(place) as new_place:
        build(new_place, salvage)
        _fill_report(report, salvage)
        verify_new_store(new_place)

        kept_place = _unused_damaged_place(place)
        replacement.replace(place, kept_place, release)
    report.kept = kept_place.path


def _fill_report(report: RepairReport, salvage: Salvage) -> None:
    """Copy the findings of a finished salvage into a report."""
    report.segments = len(salvage.path)
    report.batches = salvage.batches
    report.records = salvage.records
    report.bytes = salvage.bytes
    report.damages = salvage.damages
    report.lost = salvage.lost
    report.torn = salvage.torn
    report.recovered = salvage.recovered
    report.is_exact = not salvage.has_unknown_losses

    problems = [*report.problems, *salvage.problems]
    if salvage.superblock is not None:
        problems += half_problems(salvage.place)
    report.problems = list(dict.fromkeys(problems))  # `_examine` may have found the same problems.
    if salvage.has_lost_deletions:
        report.problems.append("a batch from which records were deleted is damaged: deleted keys may be back")


def _unused_damaged_place(place: Place) -> Place:
    """Return the first of NAME.damaged-1, NAME.damaged-2 and so on of which no file exists."""
    number = 1
    while True:
        candidate = place_at(place.before_repair(number), is_directory=place.is_directory)
        paths = (candidate.path, candidate.index_directory)
        if not any(disk.path_identity(path) for path in paths):
            return candidate
        number += 1


# Checking by path


def check_store(path: str | os.PathLike[str], *, progress: Progress | None = None) -> CheckReport:
    """Check the store at a path, even if it is in use or cannot be opened; see `Store.check`.

    A store that cannot be opened is read without its index. The report's `cannot_open` then has the reason, and
    `problems` describes the damage and what `repair` would do.

    Args:
        path: The store's file or directory.
        progress: Called as `progress(done, total)`, counted in bytes.

    Returns:
        What was read, and the problems found.

    Raises:
        StoreNotFoundError: There is no store at `path`.
        NotAStoreError: `path` is not a kafkalite store.
        StoreVersionError: The store was written by a newer version.
        StoreBusyError: Timed out waiting for a store lock.
        StorePermissionError: This user may not access the store.
        StoreLocationError: The store cannot be used safely at this location.
    """
    place = replacement.locate(path)
    try:
        engine = open_engine(path, read_only=True)
    except (CorruptRecordError, StoreFailedError, NotAStoreError) as error:
        # A store whose superblock was overwritten is still recognized by its segments.
        if isinstance(error, NotAStoreError) and not (disk.exists(place.path) and Salvage(place).has_segments()):
            raise
        return _check_closed(place, error, progress)

    with contextlib.closing(engine):
        return check(engine.index, engine.journal, place, progress)


def _check_closed(place: Place, error: Exception, progress: Progress | None) -> CheckReport:
    """Report on a store that failed to open with `error`, by a dry run of a repair."""
    plan = _dry_run(place, RepairReport(place.path, dry_run=True, outcome="journal"), progress)
    report = CheckReport(plan.segments, plan.batches, plan.records, plan.bytes)
    report.cannot_open = str(error)

    report.problems = [str(error), *plan.problems]
    report.problems += [f"damaged: {damage}" for damage in plan.damages]
    report.problems += [f"repair would discard {offsets}" for offsets in plan.lost]
    report.problems += [f"repair would keep a part: {commit}" for commit in plan.torn]
    report.problems += [
        f"repair would put records whose topic is not known in the topic {name!r}" for name in plan.recovered
    ]
    if not plan.is_exact:
        report.problems.append(
            "the extent of the damage is unknown: more records may be lost at the ends of partitions"
        )
    return report

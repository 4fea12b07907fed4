"""Repair: replace a damaged store by one that opens, keep the damaged one, and report what is lost.

Repair holds the store's locks, so no other process has it open. First it reads the journal as a rebuild does. If that
succeeds, only the index can be wrong. Repair rebuilds it if it does not match the journal; a torn tail is truncated as
on any open. Otherwise it writes what `salvage` finds into a new store:

    1  NAME.replacing is built next to the store: every batch at its offset, fillers where offsets are lost, and a last
       commit of facts. It is flushed; the superblock, which makes it a store, is written last
    2  it is read back as a rebuild would read it
    3  the damaged store becomes NAME.damaged-1 (or -2 …), and the new one takes its place
    (`storage.journal.replacement`)
    4  the repaired store is opened once, which builds its own index

After a kill, the next process finds the original store, or the repaired one with the original next to it. The next
repair removes an unused NAME.replacing.

The new journal continues the old one's segment numbers, and its era is one higher. So no position and no leader epoch
is used twice.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from itertools import count
from typing import Final

from kafkalite.errors import (
    CorruptRecordError,
    KafkaliteError,
    NotAStoreError,
    StoreBusyError,
    StoreFailedError,
    StoreNotFoundError,
    StoreVersionError,
)
from kafkalite.model import Progress
from kafkalite.noop import always
from kafkalite.reports import CheckReport, RepairReport
from kafkalite.storage import space
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame, replacement, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.segment import Header
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening import NO_BOOT_ID
from kafkalite.storage.repair.check import check, check_journal, matches_index, slot_problems
from kafkalite.storage.repair.damaged_files import damaged_slots, read_superblock
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import NEW_EPOCH, Salvage, salvage_whole
from kafkalite.system import disk, permissions
from kafkalite.system.locks import Locks

LOCK_TIMEOUT: Final = 2.0
MAX_ERA: Final = 2**31 - 1


def repair(path: str | os.PathLike[str], *, dry_run: bool = False, progress: Progress | None = None) -> RepairReport:
    """Repair a damaged store, keeping the damaged original next to it. No process may have the store open.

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
    check_is_store(place)
    with exclusive_access(place) as release:
        report = _examine(place, progress)
        report.dry_run = dry_run
        if dry_run:
            return _dry_run(place, report, progress)
        if report.outcome == "journal":
            _rebuild(place, report, progress, release)
        if report.outcome == "index":
            for derived in (place.index, place.index_lock):  # under the locks, so no process uses it
                disk.unlink(derived)
    if not report.ok:
        open_engine(place.path).close()  # rebuilds the index
    return report


def check_is_store(place: Place) -> None:
    if not place.path.exists():
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path")
    if place.file.exists() and not place.file.is_file():
        raise NotAStoreError(f"{place.file} is not a regular file: pass the path of a store")
    found, _ = read_superblock(place)
    if found is None and not Salvage(place).has_segments():
        raise NotAStoreError(
            f"{place.path} has neither a superblock nor a segment of a store: pass the path of a kafkalite store. "
            "If this was one, all its records were overwritten: restore a backup"
        )


@contextlib.contextmanager
def exclusive_access(place: Place) -> Iterator[Callable[[], None]]:
    """Provide a block in which no other process has the store open, or can open it, and a function to end it early."""
    with contextlib.ExitStack() as held:
        if place.file.exists():  # without its superblock no process can open it
            fd = disk.open_file(place.file, write=True)
            held.callback(disk.close, fd)
            locks = Locks(fd)
            locks.recover.take(LOCK_TIMEOUT)
            held.callback(locks.recover.release)
            held.callback(locks.open.release)
            if not locks.open.try_exclusive():
                held.close()
                raise StoreBusyError(
                    f"{place.path} is open in {_describe_holders(place)}: close it there, then try again"
                )
            is_replaced = not replacement.is_current(place, fd)
        else:
            is_replaced = replacement.finish(place) or place.file.exists()
        if is_replaced:
            raise StoreBusyError(f"{place.path} was just replaced by another vacuum or repair: try again")
        yield held.close


def _describe_holders(place: Place) -> str:
    """Return the processes that have a store open, for an error message."""
    if not disk.LISTS_PROCESSES:
        return "this process or another one"
    holders = disk.processes_with(place.file)
    whose = ["this process" if pid == disk.process_id() else f"process {pid} ({name})" for pid, name in holders]
    return " and ".join(whose) or "a process of another user or container"


def _examine(place: Place, progress: Progress | None) -> RepairReport:
    """Read the store as a rebuild does, to find out whether its journal or only its index is damaged."""
    report = RepairReport(place.path)
    found, why = read_superblock(place)
    try:
        if found is None:
            raise CorruptRecordError(why)
        checked = check_journal(place, found, progress)
    except StoreVersionError:
        raise
    except KafkaliteError as error:
        checked = CheckReport(problems=[str(error)])
    report.segments, report.batches, report.records = checked.segments, checked.frames, checked.records
    report.bytes = checked.bytes
    if found is None or checked.problems:
        report.outcome = "journal"
        report.problems += checked.problems
        return report
    report.problems += matches_index(place, found) + slot_problems(place)
    report.outcome = "index" if report.problems else "healthy"
    report.is_exact = found.state is SuperblockState.SEALED or not damaged_slots(place)
    if not report.is_exact and _holds_more(place, checked.frames):
        report.outcome = "journal"
    return report


def _holds_more(place: Place, batches: int) -> bool:
    """Return whether a salvage would find more than a rebuild of the index: the seal itself may be damaged."""
    salvage = Salvage(place)
    for _ in salvage.commits():
        pass
    return salvage.batches > batches


# A new store without the damage


def _dry_run(place: Place, report: RepairReport, progress: Progress | None) -> RepairReport:
    """Salvage without writing anything."""
    if report.outcome == "journal":
        _fill_report(report, salvage_whole(place, progress).survey())
    return report


def _rebuild(place: Place, report: RepairReport, progress: Progress | None, release: Callable[[], None]) -> None:
    """Salvage into a new store next to the damaged one, which it then replaces."""
    salvage = salvage_whole(place, progress)
    with new_store(place) as work:
        build(work, salvage)
        _fill_report(report, salvage)
        verify_new_store(work)
        kept = _unused_damaged_place(place)
        replacement.replace(place, kept, release)
    report.kept = kept.path


@contextlib.contextmanager
def new_store(place: Place) -> Iterator[Place]:
    """Provide the empty place of a store's replacement. An error removes it, unless an intent file may need it."""
    work = place_at(place.replacement, is_directory=place.is_directory)
    place.refuse_mount_point()
    disk.refuse_links(work.path)
    remove(work)
    try:
        yield work
    except BaseException as error:
        disk.release_files(error)  # Windows cannot remove a directory with an open file
        if not place.intent.exists():
            remove(work)
        raise


def _fill_report(report: RepairReport, salvage: Salvage) -> None:
    report.problems = list(dict.fromkeys([*report.problems, *salvage.problems]))
    report.segments, report.batches, report.records = len(salvage.path), salvage.batches, salvage.records
    report.bytes = salvage.bytes
    report.damages, report.lost, report.torn = salvage.damages, salvage.lost, salvage.torn
    if salvage.superblock is not None:
        report.problems = list(dict.fromkeys([*report.problems, *slot_problems(salvage.place)]))
    report.recovered, report.is_exact = salvage.recovered, not salvage.has_unknown_losses
    if salvage.has_lost_deletions:
        report.problems.append("a batch from which records were deleted is damaged: deleted keys may be back")


def _unused_damaged_place(place: Place) -> Place:
    places = (place_at(place.before_repair(number), is_directory=place.is_directory) for number in count(1))
    return next(one for one in places if not any(map(disk.path_identity, (one.path, one.index, one.index_lock))))


def remove(work: Place) -> None:
    """Remove what a repair left unfinished."""
    if work.is_directory and work.path.exists():
        for path in work.path.iterdir():
            disk.unlink(path)
        disk.remove_directory(work.path)
    elif not work.is_directory:
        disk.unlink(work.path)


def verify_new_store(work: Place) -> None:
    found, why = read_superblock(work)
    problems = [why] if found is None else check_journal(work, found, None).problems
    if problems:
        raise StoreFailedError(f"the repaired store does not read back: {problems[0]}; nothing was changed")


def build(work: Place, salvage: Salvage, is_kept: Callable[[SalvagedBatch], bool] = always, size: int = 2**63) -> None:
    """Write the salvaged batches as a new store at `work`, sealed, without an index.

    Segments get smaller near the expected `size` of all frames, so that little of the last one stays empty.
    """
    with contextlib.closing(_Builder(work, salvage, size)) as builder:
        for commit in salvage.commits():
            if kept := [*filter(is_kept, commit)]:
                builder.add(kept)
        for commit in salvage.closing():
            builder.add(commit)
        builder.seal(salvage.superblock)


class _Builder:
    """Appends commits to a new journal. It flushes each segment before it begins the next, whose `durable` says so."""

    def __init__(self, work: Place, salvage: Salvage, size: int) -> None:
        self._work, self._bytes_left = work, size
        self._settings = salvage.settings
        found = salvage.superblock
        headers = [piece.header for piece in salvage.known.values() if piece.header]
        eras = [header.era for header in headers] + ([found.era] if found else [])
        self.era = min(max(eras, default=0) + 1, MAX_ERA)
        self.first = max(salvage.known, default=0) + 1
        disk.make_directory(work.directory)
        if work.is_directory:
            permissions.apply_access(work.path, disk.access_of(salvage.place.path))
        with disk.opened(work.file, write=True, create=salvage.place.access()) as fd:
            disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)
        self._journal = Journal(work.segments(salvage.store_id), salvage.store_id)
        self._begin(self.first, segment.FIRST_SIZE, 0, 0)

    def _begin(self, number: int, size: int, tail: int, chain: int) -> None:
        self._journal.segments.prepare(number, size, zeros=True)
        self._header: Header = self._journal.next_header(size, self.era, tail, chain, number=number)
        self._journal.begin_segment(self._header)
        self.tail, self.chain = self._header.start, self._header.checksum

    def add(self, commit: list[SalvagedBatch]) -> None:
        """Append one commit, in a new segment if this one has no room.

        It is split if it is large, or has copies, of which a salvage joins any number. The new store appears at once.
        """
        needed = sum(frame.padded_size(one.batch.size) for one in commit) + frame.HEADER_SIZE
        if segment.byte_of(self.tail) + needed > self._header.size:
            if len(commit) > 1 and (needed > segment.FIRST_SIZE // 2 or any(one.flags for one in commit)):
                for one in commit:
                    self.add([one])
                return
            self._roll(needed)
        buffers: list[bytes | memoryview] = []
        start, durable = self.tail, self._header.start
        for number, one in enumerate(commit, 1):
            epoch = self.era if one.leader_epoch == NEW_EPOCH else one.leader_epoch
            flags = one.flags | (frame.COMMIT if number == len(commit) else 0)
            head, self.chain = frame.encode_batch(
                one.batch, one.log_id, one.base_offset, epoch, flags, durable, self.chain, self.tail
            )
            buffers += (head, one.batch.payload, frame.PADDING[one.batch.size % frame.ALIGNMENT])
            self.tail += frame.padded_size(one.batch.size)
        self._journal.write(start, buffers, self.tail - start)

    def _roll(self, needed: int) -> None:
        end, chain = frame.encode_end(self._header.start, self.chain, self.tail)
        self._journal.write(self.tail, [end], len(end))
        tail = self.tail + len(end)
        self._journal.flush(self._header.start, tail)
        self._bytes_left -= tail - self._header.start
        limit = min(abs(self._bytes_left) + segment.FIRST_SIZE // 8, space.segment_limit(self._work, self._settings))
        self._begin(self._header.number + 1, segment.next_size(self._header.size, needed, limit), tail, chain)

    def seal(self, before: Superblock | None) -> None:
        """Make everything durable, then write the superblock: from here on it is a store."""
        self._journal.flush(self._header.start, self.tail)
        generation = before.generation if before else 0
        with disk.opened(self._work.file, write=True) as fd:
            device, inode = disk.identity(fd)
            sealed = Superblock(
                SuperblockState.SEALED, generation + 1, self._journal.store_id, NO_BOOT_ID, device, 0, inode, 0,
                index.SCHEMA, self.era, self.first, self.tail, self.chain, 0,
            )  # fmt: skip
            for slot in range(2):  # both, in case one is damaged later
                superblock.write(fd, sealed._replace(generation=sealed.generation + slot))
        disk.flush_directory(self._work.directory)
        disk.flush_directory(self._work.directory.parent)

    def close(self) -> None:
        self._journal.close()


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
        if isinstance(error, NotAStoreError) and not (place.path.exists() and Salvage(place).has_segments()):
            raise
        return _check_closed(place, error, progress)
    with contextlib.closing(engine):
        return check(engine.index, engine.journal, place, progress)


def _check_closed(place: Place, error: Exception, progress: Progress | None) -> CheckReport:
    found = _dry_run(place, RepairReport(place.path, dry_run=True, outcome="journal"), progress)
    report = CheckReport(found.segments, found.batches, found.records, found.bytes)
    report.cannot_open = str(error)
    report.problems = [str(error), *found.problems, *(f"damaged: {one}" for one in found.damages)]
    report.problems += [f"repair would discard {one}" for one in found.lost]
    report.problems += [f"repair would keep a part: {one}" for one in found.torn]
    report.problems += [f"repair would name a log without a topic {name!r}" for name in found.recovered]
    if not found.is_exact:
        report.problems.append(
            "the extent of the damage is unknown: more records may be lost at the ends of partitions"
        )
    return report

"""Repair: replace a damaged store by one that opens, keep the damaged one, and report what is lost.

Repair holds the store's locks, so no other process has it open. First it reads the journal as a rebuild does. If that
succeeds, only the index can be wrong. Repair rebuilds it if it does not match the journal; a torn tail is truncated as
on any open. Otherwise it writes what `salvage` finds into a new store:

    1  NAME.replacing is built next to the store: every batch at its offset, empty batches where offsets are lost, and
       a last commit that records the losses. It is flushed; the superblock, which makes it a store, is written last
    2  it is read back as a rebuild would read it
    3  the damaged store becomes NAME.damaged-1 (or -2 …), and the new one takes its place
       (`storage.journal.replacement`)
    4  the repaired store is opened once, which builds its own index

After a kill, the next process finds the original store, or the repaired one with the original next to it. The next
repair removes an unused NAME.replacing.

The new journal continues the old one's segment numbers. Its era is one higher. So no position and no leader epoch is
used twice. Its superblock has a clean end.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import Final

from kafkalite.errors import (
    CorruptRecordError,
    KafkaliteError,
    NotAStoreError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    StoreNotFoundError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.model import Progress
from kafkalite.reports import CheckReport, RepairReport
from kafkalite.runtime.noop import always
from kafkalite.storage import space
from kafkalite.storage.engine import open_engine
from kafkalite.storage.index import index
from kafkalite.storage.journal import frame, mounts, replacement, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.segment import Header
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening.trusting import NO_BOOT_ID
from kafkalite.storage.repair.check import check, check_journal, half_problems, index_problems
from kafkalite.storage.repair.damaged_files import damaged_halves, read_superblock
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import NEW_EPOCH, Salvage, salvage_whole
from kafkalite.system import disk, permissions
from kafkalite.system.locks import Locks

LOCK_TIMEOUT: Final = 2.0
MAX_ERA: Final = 2**31 - 1
"""The largest leader epoch that a batch can hold."""
UNKNOWN_SIZE: Final = 2**63
"""An expected size of a new journal that never limits the size of its segments."""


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
            # The index is deleted under the locks, so no process uses it.
            disk.unlink(place.index)
            disk.unlink(place.index_lock)

    if not report.ok:
        # Opening the store rebuilds its index, and marking it as open lets the superblock name the new one.
        with contextlib.closing(open_engine(place.path)) as engine:
            engine.prepare_to_write()
    return report


def check_is_store(place: Place) -> None:
    """Raise `StoreNotFoundError` or `NotAStoreError` unless there is a store, however damaged."""
    if not place.path.exists():
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path")
    if place.file.exists() and not place.file.is_file():
        raise NotAStoreError(f"{place.file} is not a regular file: pass the path of a store")

    stored_superblock, _ = read_superblock(place)
    if stored_superblock is None and not Salvage(place).has_segments():
        raise NotAStoreError(
            f"{place.path} has neither a superblock nor a segment of a store: pass the path of a kafkalite store. "
            "If this was one, all its records were overwritten: restore a backup"
        )


@contextlib.contextmanager
def exclusive_access(place: Place) -> Iterator[Callable[[], None]]:
    """Provide a block in which no other process has the store open, or can open it, and a function to end it early."""
    with contextlib.ExitStack() as stack:
        if place.file.exists():
            fd = disk.open_file(place.file, write=True)
            stack.callback(disk.close, fd)

            # A process needs the RECOVER lock to open the store, and shares the OPEN lock while it has it open.
            locks = Locks(fd)
            locks.recover.take(LOCK_TIMEOUT)
            stack.callback(locks.recover.release)
            stack.callback(locks.open.release)
            if not locks.open.try_exclusive():
                stack.close()  # Otherwise the message would list this process, because of its descriptor.
                raise StoreBusyError(
                    f"{place.path} is open in {_describe_holders(place)}: close it there, then try again"
                )
            is_replaced = not replacement.is_current(place, fd)
            if not is_replaced:
                # A store on a full disk, or in a directory that this user cannot change, can still be examined.
                with contextlib.suppress(StoreFullError, StorePermissionError):
                    mounts.register(place, fd, stack)
        else:
            # No process can open a store without its superblock. But the file is also missing during a replacement.
            is_replaced = replacement.finish(place) or place.file.exists()

        if is_replaced:
            raise StoreBusyError(f"{place.path} was just replaced by another vacuum or repair: try again")
        yield stack.close


def _describe_holders(place: Place) -> str:
    """Return the processes that have a store open, for an error message."""
    if not disk.LISTS_PROCESSES:
        return "this process or another one"
    holders = disk.processes_with(place.file)
    if not holders:
        return "a process of another user or container"
    descriptions = ["this process" if pid == disk.process_id() else f"process {pid} ({name})" for pid, name in holders]
    return " and ".join(descriptions)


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


@contextlib.contextmanager
def new_store(place: Place) -> Iterator[Place]:
    """Provide the empty place in which a store's replacement is built. An error in the block removes it."""
    new_place = place_at(place.replacement, is_directory=place.is_directory)
    place.refuse_mount_point()
    disk.refuse_links(new_place.path)
    replacement.refuse_other_use(place)
    disk.remove_tree(new_place.path)  # An interrupted replacement may have left it.

    try:
        yield new_place
    except BaseException as error:
        disk.release_files(error)  # Windows cannot remove a directory with an open file.
        # With an intent file, the old store may have been renamed already, and the next process needs the new one.
        if not place.intent.exists():
            remove(new_place)
        raise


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


def remove(new_place: Place) -> None:
    """Remove a new store that has not replaced the old one, if it exists."""
    if not new_place.is_directory:
        disk.unlink(new_place.path)
    elif new_place.path.exists():
        for path in new_place.path.iterdir():
            disk.unlink(path)
        disk.remove_directory(new_place.path)


def verify_new_store(new_place: Place) -> None:
    """Read a new store back, and raise `StoreFailedError` if it has a problem."""
    new_superblock, superblock_problem = read_superblock(new_place)
    if new_superblock is None:
        problems = [superblock_problem]
    else:
        report = check_journal(new_place, new_superblock, None)
        problems = report.problems
    if problems:
        raise StoreFailedError(f"the repaired store does not read back: {problems[0]}; nothing was changed")


def build(
    new_place: Place, salvage: Salvage, is_kept: Callable[[SalvagedBatch], bool] = always, size: int = UNKNOWN_SIZE
) -> None:
    """Write the salvaged batches as a new store at `new_place`, closed cleanly, without an index.

    Segments get smaller near the expected `size` of all frames, so that little of the last one stays empty.

    `is_kept` selects the batches to write: a vacuum omits the removed ones. This iterates `salvage`, which has its
    findings afterward.
    """
    with contextlib.closing(_Builder(new_place, salvage, size)) as builder:
        for commit in salvage.commits():
            kept_batches = list(filter(is_kept, commit))
            if kept_batches:
                builder.add(kept_batches)
        for commit in salvage.final_commits():
            builder.add(commit)
        builder.write_clean_end(salvage.superblock)


class _Builder:
    """Appends commits to a new journal.

    Each segment is flushed before the next one begins. So a frame can state the start of its segment as the position
    up to which the journal is durable.
    """

    def __init__(self, new_place: Place, salvage: Salvage, size: int) -> None:
        self._place = new_place
        self._remaining_bytes = size
        """The expected size of the frames that are not in a finished segment. Negative if there were more."""
        self._settings = salvage.settings

        eras = [region.header.era for region in salvage.segments.values() if region.header]
        if salvage.superblock:
            eras.append(salvage.superblock.era)
        self._era = min(max(eras, default=0) + 1, MAX_ERA)
        self._first_number = max(salvage.segments, default=0) + 1

        disk.make_directory(new_place.directory)
        if new_place.is_directory:
            permissions.apply_access(new_place.path, disk.access_of(salvage.place.path))
        with disk.opened(new_place.file, write=True, create=salvage.place.access()) as fd:
            disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)  # These zeros stay until `write_clean_end`.

        self._journal = Journal(new_place.segments(salvage.store_id), salvage.store_id)
        first_size = segment.initial_size() if size < segment.SMALL_SIZE else segment.FIRST_SIZE
        self._begin_segment(self._first_number, first_size, tail=0, chain=0)

    def _begin_segment(self, number: int, size: int, tail: int, chain: int) -> None:
        """Create the segment that follows the journal's end, and append to it from now on."""
        self._journal.segments.prepare(number, size, zeros=True)
        self._header: Header = self._journal.next_header(size, self._era, tail, chain, number=number)
        self._journal.begin_segment(self._header)
        self._tail = self._header.start
        self._chain = self._header.checksum

    def add(self, commit: list[SalvagedBatch]) -> None:
        """Append one commit, in a new segment if this one has no room."""
        # A segment always keeps room for its END frame.
        needed_bytes = sum(frame.padded_size(entry.batch.size) for entry in commit) + frame.HEADER_SIZE
        if segment.byte_of(self._tail) + needed_bytes > self._header.size:
            # A large commit is split, and so is one with the cleaner's copies, of which a salvage joins any number.
            # No reader sees a part of it, because the whole new store appears at once.
            is_large = needed_bytes > segment.FIRST_SIZE // 2
            if len(commit) > 1 and (is_large or any(entry.flags for entry in commit)):
                for entry in commit:
                    self.add([entry])
                return
            self._roll(needed_bytes)

        self._write_frames(commit)

    def _write_frames(self, commit: list[SalvagedBatch]) -> None:
        """Append the batches of one commit to the new journal, and advance its tail and its running checksum."""
        buffers: list[bytes | memoryview] = []
        start = self._tail
        durable = self._header.start
        for number, entry in enumerate(commit, 1):
            # `NEW_EPOCH` marks the batches of the repair's own last commit. All others keep their leader epoch.
            epoch = self._era if entry.leader_epoch == NEW_EPOCH else entry.leader_epoch
            flags = entry.flags
            if number == len(commit):
                flags |= frame.COMMIT

            head, self._chain = frame.encode_batch(
                entry.batch,
                entry.log_id,
                entry.base_offset,
                leader_epoch=epoch,
                flags=flags,
                durable=durable,
                previous=self._chain,
                position=self._tail,
            )
            buffers += (head, entry.batch.payload, frame.PADDING[entry.batch.size % frame.ALIGNMENT])
            self._tail += frame.padded_size(entry.batch.size)

        self._journal.write(start, buffers, self._tail - start)

    def _roll(self, needed_bytes: int) -> None:
        """End and flush the current segment, and begin one with room for `needed_bytes`."""
        end_frame, chain = frame.encode_end(self._header.start, self._chain, self._tail)
        self._journal.write(self._tail, [end_frame], len(end_frame))
        tail = self._tail + len(end_frame)
        self._journal.flush(self._header.start, tail)

        # If the expected size was too low, the absolute value lets the segments grow again.
        self._remaining_bytes -= tail - self._header.start
        margin_bytes = segment.FIRST_SIZE // 8
        max_size = min(abs(self._remaining_bytes) + margin_bytes, space.segment_limit(self._place, self._settings))
        size = segment.next_size(self._header.size, needed_bytes, max_size)
        self._begin_segment(self._header.number + 1, size, tail, chain)

    def write_clean_end(self, old_superblock: Superblock | None) -> None:
        """Make everything durable, then write the superblock, which makes the files a store."""
        self._journal.flush(self._header.start, self._tail)

        old_write_number = old_superblock.write_number if old_superblock else 0
        with disk.opened(self._place.file, write=True) as fd:
            device, inode = disk.identity(fd)
            closed_block = Superblock(
                state=SuperblockState.CLOSED_CLEANLY,
                write_number=old_write_number + 1,
                store_id=self._journal.store_id,
                boot_id=NO_BOOT_ID,
                device=device,
                pid_namespace=0,
                journal_inode=inode,
                index_inode=0,
                index_schema=index.SCHEMA,
                era=self._era,
                era_segment=self._first_number,
                tail=self._tail,
                tail_chain=self._chain,
                index_size=0,
            )
            for half in range(2):  # Both halves are written, in case one is damaged later.
                superblock.write(fd, closed_block._replace(write_number=closed_block.write_number + half))

        disk.flush_directory(self._place.directory)
        disk.flush_directory(self._place.directory.parent)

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
        # A store whose superblock was overwritten is still recognized by its segments.
        if isinstance(error, NotAStoreError) and not (place.path.exists() and Salvage(place).has_segments()):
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

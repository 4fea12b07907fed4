"""Backup: copy a complete store as of one moment, while any number of processes write.

The moment is one snapshot of the index. Everything that readers could see before the call lies before its tail. The
journal up to the tail consists of complete commits and is never overwritten; later appends come after it. So writers
need not wait:

    1  LMDB copies and compacts the index of that snapshot
    2  the kernel copies the segments, each up to its end; after the tail come zeros again
    3  frames that the source had not flushed yet are verified one by one: if a flush fails meanwhile, the page cache
       may drop them
    4  the index gets its positions, then the superblock is written: with a clean end at the tail, and the new inodes
    5  everything is flushed, renamed without replacing anything, and the directory is flushed

Phases 1 to 4 happen in NAME-unfinished/ next to the target, which is not a store until its superblock exists. A lock in
it shows that a backup is still running. After a killed backup, the next one to that target removes what is left. After
an error the backup itself removes it. In a single-file backup the index is renamed just before the file. After a kill
in between, only an index without a store is left, which the next creation or backup replaces.

The backup keeps the store's id. The id is in each segment's header, whose checksum seeds the chain of all frames. With
another id every frame would need another hash, and the copy would not have the original bytes. The superblock still
detects a stale index next to a restored file. It names journal and index by device and inode. The index is trusted only
if both its tail and its chain match the clean end, and the chain covers all history. Later segments of the source,
mixed into a restored directory, come after the clean end and do not count.

The copy is not checked further: use `check` on the backup. The cleaner continues meanwhile, but keeps the segments
that are still to be copied (`retained`).
"""

import contextlib
import os
import re
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import lmdb

from kafkalite.config import without_login
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    KafkaliteError,
    StoreBusyError,
    StoreExistsError,
    StoreFailedError,
)
from kafkalite.model import Progress
from kafkalite.reports import BackupReport
from kafkalite.runtime import interrupts
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage.copy.retained import RetainedJournal, SegmentToCopy, restarting
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import frame, index_directory, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place, place_at
from kafkalite.storage.journal.replacement import locate
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import disk, permissions
from kafkalite.system.access import FileAccess

CHUNK_BYTES: Final = 16 << 20
"""Maximum bytes copied between two calls of the progress callback."""
LOCK_NAME: Final = "backup-lock"
STORE_NAME: Final = "store"
_STAGED_NAME: Final = re.compile(rf"{STORE_NAME}(-packed)?(\.klite(-index|-unfinished)?)?")
"""What a backup or a restore creates in the staging directory, besides the lock file."""


def backup(engine: Engine, target: str | os.PathLike[str], progress: Progress | None = None) -> BackupReport:
    """Copy an open store to `target`, which must not exist.

    Raises `StoreBusyError` if another backup to that target is running, or if appends have repeatedly taken the space
    of segments that were still to be copied. Also raises `StoreExistsError`, `StoreFullError`, `StorePermissionError`,
    `CorruptRecordError`, `StoreFailedError`, `ConfigError` and `ClosedError`.
    """
    place = _place_of(target)
    if place.path in (engine.place.replacement, engine.place.replaced):
        raise ConfigError(f"a purge would take {place.path} for the remains of a vacuum: choose another name")
    return restarting(partial(_attempt, engine, place, progress or do_nothing))


def _attempt(engine: Engine, place: Place, progress: Progress) -> BackupReport:
    """Try once to make a backup. Raises `EvictedError` if the cleaner frees a segment that it needs."""
    with _translated_errors(place):
        refuse_existing(place)
        disk.make_directory(place.path.parent)
        engine.check_open()
        access = engine.current_location().access()

        with staging_for(place, access) as staging:
            # The segments are retained before the index is copied, so that all batches that the copy names still exist.
            with RetainedJournal(engine.positions, engine.journal, engine.current_location()) as retained:
                positions = copy_index(engine.index, staging.index)
                source_superblock = superblock_of(engine)
                report = _copy_journal(engine, retained, staging, positions, progress)

            _write_clean_end(staging, source_superblock, positions)
            permissions.apply_access(staging.directory, access)
            rename_into_place(staging, place)
    return report._replace(path=place.path)


@contextlib.contextmanager
def _translated_errors(place: Place) -> Iterator[None]:
    """Raise the system's errors as errors of `kafkalite.errors`."""
    try:
        with disk.translated(f"cannot write the backup {place.path}"):
            yield
    except KafkaliteError:
        raise
    except OSError as error:
        interrupts.reraise()
        raise StoreFailedError(
            f"the backup {place.path} was not made: {error}: fix the cause, then retry; the store is unchanged"
        ) from error


def _place_of(target: str | os.PathLike[str]) -> Place:
    text = os.fspath(target)
    if not text or text == ":memory:" or text.startswith("kafka://"):
        raise ConfigError(
            f"a backup cannot go to {without_login(text)!r}: pass the path of a file or a directory that does not exist"
        )
    return locate(text, may_be_shared=True)


def refuse_existing(place: Place, operation: str = "backup") -> None:
    """Raise `StoreExistsError` if the path exists, even as an empty directory: a copy gets its name by one rename.

    Raises `StoreLocationError` if something else has the name of its index directory.
    """
    if not disk.exists(place.path):
        index_directory.refuse_other_use(place)
        return

    is_volume = place.is_directory and not disk.exists(place.file)
    fix = "another path, or move it away"
    if is_volume:
        fix = f"a new subdirectory, such as {place.path / 'store'}"
    raise StoreExistsError(f"{place.path} exists, and a {operation} never overwrites anything: choose {fix}")


# The unfinished backup


@contextlib.contextmanager
def staging_for(place: Place, access: FileAccess | None) -> Iterator[Place]:
    """Provide an empty place for this backup alone, next to the target and in its layout. It is removed at the end.

    `access` has the permissions for the staging directory. With None, a new one is private.
    """
    directory = place.staging
    fd = _lock_staging(directory, place)
    unlock = disk.unlock_call(fd, 0)
    try:
        _clear(directory)
        name = STORE_NAME if place.is_directory else f"{STORE_NAME}.klite"
        staging = place_at(directory / name, is_directory=place.is_directory)
        disk.make_directory(staging.index_directory, 0o700)
        if access is not None:
            permissions.apply_access(directory, access)
        yield staging
    finally:
        try:
            _remove(directory)
        finally:
            unlock()  # Closing is not enough: a child that was forked meanwhile has the descriptor and its lock.
            disk.close(fd)

        # The directory is removed last, because Windows cannot remove a directory with an open file.
        with interrupts.suppress(OSError):
            disk.remove_directory(directory)


def remove_staging(place: Place) -> None:
    """Remove what a killed backup or restore to this place has left. Raises `StoreBusyError` if one is running."""
    if _has_lock_file(place.staging):
        # Entering the block takes the lock, and leaving it removes the directory.
        with staging_for(place, None):
            pass


def _lock_staging(directory: Path, place: Place) -> int:
    """Lock the staging directory, after creating it if necessary, and return the lock's descriptor.

    Raises `StoreBusyError` if another backup has locked it.
    """
    lock = directory / LOCK_NAME
    while True:
        try:
            _refuse_foreign(directory)
            disk.make_directory(directory, 0o700)
            fd = disk.open_file(lock, write=True, create=True)
        except FileNotFoundError:
            continue  # Another backup has just ended, and removed the directory.

        try:
            if not disk.try_lock(disk.lock_call(fd, 0)):
                raise StoreBusyError(
                    f"another backup to {place.path} is in progress in {directory}: wait for it, or choose another path"
                )
            # The previous holder may have removed the file, and the lock of a removed file excludes nobody.
            if disk.identity(fd) == disk.path_identity(lock):
                return fd
        except BaseException:
            disk.close(fd)
            raise
        disk.close(fd)


def _refuse_foreign(directory: Path) -> None:
    """Refuse a directory with files but no lock file. A backup creates that file first, and removes it last."""
    if disk.is_dir(directory) and not _has_lock_file(directory) and any(directory.iterdir()):
        raise StoreExistsError(f"{directory} is needed for the backup, but contains other files: move it away")


def _has_lock_file(directory: Path) -> bool:
    """Return whether a directory has a backup's lock file, which is always empty."""
    lock = directory / LOCK_NAME
    return disk.is_file(lock) and not disk.path_size(lock)


def _remove(directory: Path) -> None:
    """Remove the files of an unfinished backup if possible.

    A failure here must not hide the original error, and does not affect a backup that has finished.
    """
    with interrupts.suppress(OSError, StoreFailedError):
        _clear(directory)
        disk.unlink(directory / LOCK_NAME)


def _clear(directory: Path) -> None:
    """Remove what a backup left, except the lock. Other files stay."""
    for entry in directory.glob(f"{STORE_NAME}*"):
        if _STAGED_NAME.fullmatch(entry.name):
            disk.remove_tree(entry)


def rename_into_place(staging: Place, place: Place) -> None:
    """Rename the backup to its final name, which makes it a store."""
    disk.flush_directory(staging.directory)
    refuse_existing(place)

    try:
        if not place.is_directory:
            index_directory.prepare(place, staging.access())
            # A deleted store of the same name may have left these files.
            for leftover in (*place.index_files, *place.upload_states()):
                disk.unlink(leftover)
            # The index is renamed first, so that no process finds the store without it.
            disk.rename_new(staging.index, place.index)
            disk.flush_directory(place.index_directory)
            disk.flush_directory(staging.index_directory)
        disk.rename_new(staging.path, place.path)
    except FileExistsError as error:
        raise StoreExistsError(
            f"{place.path} was created during the backup, and a backup never overwrites anything: choose another path"
        ) from error

    # A rename between two directories is durable only when both are flushed.
    disk.flush_directory(place.path.parent)
    disk.flush_directory(staging.path.parent)


# The index and the superblock


def copy_index(environment: Index, target: Path) -> Positions:
    """Copy the index as of one moment; return the journal's positions at that moment."""
    with disk.opened(target, write=True, create=True) as fd:
        return environment.copy(fd, target)


def superblock_of(engine: Engine) -> Superblock:
    """Return the source's superblock."""
    place = engine.current_location()
    with disk.opened(place.file, write=False) as fd:
        return superblock.read_existing(fd, str(place.path))


def _write_clean_end(staging: Place, source: Superblock, positions: Positions) -> None:
    """Write into index and superblock that the backup is complete, on disk, and closed."""
    with contextlib.closing(Index(staging.index)) as environment:
        tail = positions.tail
        # The segment that the source has prepared is not copied.
        final_positions = positions._replace(durable=tail, published=tail, flush_failed=0, spare_size=0)

        def write(transaction: lmdb.Transaction) -> None:
            index.write_positions(transaction, final_positions)
            # Tests inject faults here. Otherwise the call does nothing.
            disk.fault_point("index commit")

        environment.write(write)
        environment.sync()

    with disk.opened(staging.file, write=True, create=True) as fd:
        device, inode = disk.identity(fd)
        index_identity = disk.path_identity(staging.index)
        assert index_identity is not None, "the index was written above"
        _, index_inode = index_identity

        last_number = segment.number_of(tail)
        if source.era_segment > last_number:
            # A writer has marked the source as open, and begun an era that the snapshot does not have.
            source = source._replace(era=positions.era, era_segment=last_number)

        closed_block = source._replace(
            state=SuperblockState.CLOSED_CLEANLY,
            boot_id=disk.boot_id(),
            device=device,
            pid_namespace=disk.pid_namespace(),
            journal_inode=inode,
            index_inode=index_inode,
            index_schema=index.SCHEMA,
            tail=tail,
            tail_chain=positions.chain,
            index_size=disk.path_size(staging.index),
            index_digest=0,  # A cleanly closed source has the digest of its own index.
            copy=0,  # The backup of a replica is not a replica.
            epoch=0,
            session=0,
        )
        for write_number in (1, 2):  # Both halves are written, in case one is damaged later.
            superblock.write(fd, closed_block._replace(write_number=write_number))


# The journal


def _copy_journal(
    engine: Engine, retained: RetainedJournal, staging: Place, positions: Positions, progress: Progress
) -> BackupReport:
    """Copy the segments up to the tail, and flush them."""
    parts = retained.snapshot(positions.tail)
    total = sum(part.end for part in parts)
    copier = _Copier(engine.journal, progress, total)
    # A durable store appends only over written zeros: after a failed write into space that was only allocated, ext4 may
    # report a successful flush.
    writes_zeros = engine.settings()["durability"] != "none"
    for part, (path, start) in zip(parts, _layout(staging, parts), strict=True):
        copier.copy_segment(part, path, start, ends_journal=part is parts[-1], writes_zeros=writes_zeros)
        # This lets the cleaner free the segment, and raises `EvictedError` if it has already freed a needed one.
        retained.release_oldest()

    # If a flush of the source has failed meanwhile, the page cache may have dropped its unflushed frames.
    if positions.durable < positions.tail and not _is_tail_intact(staging, engine.journal.store_id, positions):
        raise StoreFailedError(
            f"{engine.place.path} has unflushed data that does not verify: close the store in all processes and open "
            "it again, which recovers it, then make the backup"
        )
    return BackupReport(staging.path, len(parts), total)


def _layout(place: Place, parts: Sequence[SegmentToCopy]) -> Iterator[tuple[Path, int]]:
    """Yield for each segment its file in the backup, and the byte at which it starts there."""
    start = superblock.SIZE
    for part in parts:
        if place.is_directory:
            yield place.path / segment.file_name(part.header.number), 0
        else:
            yield place.file, start
            start += part.header.size


class _Copier:
    """Copies segments, and reports the progress."""

    def __init__(self, source: Journal, progress: Progress, total: int) -> None:
        self._source = source
        self._progress = progress
        self._total_bytes = total
        self._copied_bytes = 0
        progress(0, total)

    def copy_segment(
        self, part: SegmentToCopy, path: Path, start: int, *, ends_journal: bool, writes_zeros: bool
    ) -> None:
        """Copy one segment to `path` at byte `start`, and flush it.

        The unused rest of the last segment gets disk space, because the store will append to it. The rest of an
        earlier segment is a hole.
        """
        frames_end = start + part.end
        segment_end = start + part.header.size
        with disk.opened(path, write=True, create=True) as fd:
            self._copy_bytes(part, fd, start)
            if not ends_journal:
                disk.truncate(fd, segment_end)
            elif frames_end < segment_end:
                if writes_zeros:
                    disk.fill_with_zeros(fd, frames_end, segment_end)
                else:
                    disk.preallocate(fd, frames_end, segment_end)

            # The source's header may have gained a link since the snapshot, which would skip segments of this backup.
            disk.write(fd, [part.header.encode(), part.header.encode_link()], start, segment.HEADER_SIZE)
            disk.flush(fd)

    def _copy_bytes(self, part: SegmentToCopy, target_fd: int, target_start: int) -> None:
        """Copy a segment's header and frames, and report the progress after each chunk."""
        number = part.header.number
        try:
            source_fd, source_start, _keep_open = self._source.segments.open(number, write=False)
        except FileNotFoundError as error:
            raise CorruptRecordError(f"segment {number} is missing: `kafkalite check` reports what is left") from error

        copied = 0
        while copied < part.end:
            size = min(part.end - copied, CHUNK_BYTES)
            count = disk.copy_range(source_fd, source_start + copied, target_fd, target_start + copied, size)
            if not count:
                raise CorruptRecordError(
                    f"segment {number} ends at byte {copied}, within its {part.header.size} bytes: `kafkalite check` "
                    "reports what is left"
                )
            copied += count
            self._copied_bytes += count
            self._progress(self._copied_bytes, self._total_bytes)


def _is_tail_intact(place: Place, store_id: bytes, positions: Positions) -> bool:
    """Return whether the backup has all frames from the source's durable position to its tail."""
    with place.journal(store_id) as journal, contextlib.suppress(CorruptRecordError):
        first_frame = next(journal.search(positions.durable), None)
        if first_frame is None or first_frame.position != positions.durable:
            return False

        verified_end = JournalEnd(first_frame.position, first_frame.previous)
        tail = JournalEnd(positions.tail, positions.chain)
        while True:
            has_segment_ended = False
            for next_frame in journal.frames(*verified_end):
                verified_end = JournalEnd(next_frame.end, next_frame.chain)
                has_segment_ended = next_frame.kind == frame.END
                if verified_end == tail:
                    return True
            if not has_segment_ended:
                return False

            next_header = journal.header(segment.number_of(verified_end.position) + 1)
            if (next_header.predecessor, next_header.predecessor_chain) != verified_end:
                return False
            verified_end = JournalEnd(next_header.start, next_header.checksum)
            if verified_end == tail:
                return True
    return False

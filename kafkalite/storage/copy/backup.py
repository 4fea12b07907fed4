"""Backup: copy a complete store as of one moment, while any number of processes write.

The moment is one snapshot of the index. Everything published before the call lies before its tail. The journal up to
the tail consists of complete commits and is never overwritten; later appends come after it. So writers need not wait:

    1  LMDB copies and compacts the index of that snapshot
    2  the kernel copies the segments, each up to its end; after the tail come zeros again
    3  frames that the source had not flushed yet are verified one by one: if a flush fails meanwhile, the page cache
       may drop them
    4  the index gets its positions, then the superblock is written: sealed at the tail, with *these* files' inodes
    5  everything is flushed, renamed without replacing anything, and the directory is flushed

Steps 1 to 4 happen in NAME-unfinished/ next to the target, which is not a store until its superblock exists. A lock in
it shows that a backup is still running. After a killed backup, the next one to that target removes what is left. After
an error the backup itself removes it. In a single-file backup the index is renamed just before the file. After a kill
in between, only an index without a store is left, which the next creation or backup replaces.

*The backup keeps the store's id.* The id is in each segment's header, whose checksum seeds the chain of all frames.
With another id every frame would need another hash, and the copy would not have the original bytes. The superblock
still detects a stale index next to a restored file. It names journal and index by device and inode. A sealed index is
trusted only if it ends at the seal's tail *and* chain, and the chain covers all history. Later segments of the source,
mixed into a restored directory, come after the seal and do not count.

The copy is not checked further: use `check` on the backup. The cleaner continues meanwhile, but keeps the segments
that are still to be copied (`retained`).
"""

import contextlib
import os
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
from kafkalite.noop import do_nothing
from kafkalite.reports import BackupReport
from kafkalite.storage.copy.retained import RetainedJournal, SegmentToCopy, restarting
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import Index, Positions
from kafkalite.storage.journal import frame, segment, superblock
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


def backup(engine: Engine, target: str | os.PathLike[str], progress: Progress | None = None) -> BackupReport:
    """Copy an open store to `target`, which must not exist; see the module.

    Raises `StoreExistsError`, `StoreBusyError` when another backup to that target is running or after repeated
    evictions, `StoreFullError`, `StorePermissionError`, `CorruptRecordError`, `StoreFailedError`, `ConfigError`,
    `ClosedError`.
    """
    return restarting(partial(_attempt, engine, _place_of(target), progress or do_nothing))


def _attempt(engine: Engine, place: Place, progress: Progress) -> BackupReport:
    with _errors_named(place):
        refuse_existing(place)
        disk.make_directory(place.path.parent)
        engine.check_open()
        access = engine.current_location().access()
        with staging_for(place, access) as staging:
            with RetainedJournal(engine.positions, engine.journal, engine.current_location()) as retained:
                positions = copy_index(engine.index, staging.index)
                now = superblock_of(engine)
                report = _copy_journal(engine, retained, staging, positions, progress)
            _seal(staging, now, positions)
            permissions.apply_access(staging.directory, access)
            rename_into_place(staging, place)
    return report._replace(path=place.path)


@contextlib.contextmanager
def _errors_named(place: Place) -> Iterator[None]:
    """Raise the system's errors as errors of `kafkalite.errors`."""
    try:
        with disk.translated(f"cannot write the backup {place.path}"):
            yield
    except KafkaliteError:
        raise
    except OSError as error:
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


def refuse_existing(place: Place, what: str = "backup") -> None:
    """Raise `StoreExistsError` even for an empty directory: a copy gets its name by one atomic rename."""
    if place.path.exists():
        is_volume = place.is_directory and not disk.exists(place.file)
        fix = f"a new subdirectory, such as {place.path / 'store'}" if is_volume else "another path, or move it away"
        raise StoreExistsError(f"{place.path} exists, and a {what} never overwrites anything: choose {fix}")


# The unfinished backup


@contextlib.contextmanager
def staging_for(place: Place, access: FileAccess | None) -> Iterator[Place]:
    """Provide an empty place for this backup alone, next to the target and in its layout. It is removed at the end."""
    directory = place.staging
    fd = _claim(directory, place)
    unlock = disk.unlock_call(fd, 0)
    try:
        _clear(directory)
        if access is not None:
            permissions.apply_access(directory, access)
        name = STORE_NAME if place.is_directory else f"{STORE_NAME}.klite"
        staging = place_at(directory / name, is_directory=place.is_directory)
        disk.make_directory(staging.directory)
        yield staging
    finally:
        try:
            _remove(directory)
        finally:
            unlock()  # a child that was forked meanwhile has the descriptor and its lock
            disk.close(fd)
        with contextlib.suppress(OSError):  # only now: Windows cannot remove a directory with an open file
            disk.remove_directory(directory)


def remove_staging(place: Place) -> None:
    """Remove what a killed backup or restore to this place has left. Raises `StoreBusyError` if one is running."""
    if os.path.lexists(place.staging / LOCK_NAME):
        with staging_for(place, None):
            pass


def _claim(directory: Path, place: Place) -> int:
    """Lock the directory, and create it if necessary; raises `StoreBusyError` if another backup has locked it."""
    lock = directory / LOCK_NAME
    while True:
        try:
            _refuse_foreign(directory)
            disk.make_directory(directory)
            fd = disk.open_file(lock, write=True, create=True)
        except FileNotFoundError:
            continue  # the other backup has just ended
        try:
            if not disk.is_taken(disk.lock_call(fd, 0)):
                raise StoreBusyError(
                    f"another backup to {place.path} is in progress in {directory}: wait for it, or choose another path"
                )
            if disk.identity(fd) == disk.path_identity(lock):
                return fd
        except BaseException:
            disk.close(fd)
            raise
        disk.close(fd)


def _refuse_foreign(directory: Path) -> None:
    """Refuse a directory of this name with other contents: in a backup's, the lock is the first and last file."""
    if directory.is_dir() and not (directory / LOCK_NAME).exists() and any(directory.iterdir()):
        raise StoreExistsError(f"{directory} is needed for the backup, but contains other files: move it away")


def _remove(directory: Path) -> None:
    """Remove the files of an unfinished backup if possible.

    A failure here must not hide the original error, and does not affect a backup that has finished.
    """
    with contextlib.suppress(OSError, StoreFailedError):
        _clear(directory)
        disk.unlink(directory / LOCK_NAME)


def _clear(directory: Path) -> None:
    """Remove what a backup left, except the lock. Other files stay."""
    for entry in directory.glob(f"{STORE_NAME}*"):
        disk.remove_tree(entry)


def rename_into_place(staging: Place, place: Place) -> None:
    """Rename the backup to its final name, which makes it a store."""
    disk.flush_directory(staging.directory)
    refuse_existing(place)
    try:
        if not place.is_directory:
            for left_over in (*place.index_files, *place.upload_states()):  # of a deleted store
                disk.unlink(left_over)
            disk.rename_new(staging.index, place.index)
        disk.rename_new(staging.path, place.path)
    except FileExistsError as error:
        raise StoreExistsError(
            f"{place.path} was created during the backup, and a backup never overwrites anything: choose another path"
        ) from error
    disk.flush_directory(place.path.parent)


# The index and the superblock


def copy_index(environment: Index, target: Path) -> Positions:
    """Copy the index as of one moment; return the journal's positions at that moment."""
    with disk.opened(target, write=True, create=True) as fd:
        return environment.copy(fd, target)


def superblock_of(engine: Engine) -> Superblock:
    """Return the source's superblock. Its id and era do not change while the store is open."""
    place = engine.current_location()
    with disk.opened(place.file, write=False) as fd:
        return superblock.read_existing(fd, str(place.path))


def _seal(staging: Place, source: Superblock, positions: Positions) -> None:
    """Write into index and superblock that the backup is complete, on disk, and closed."""
    with contextlib.closing(Index(staging.index)) as environment:
        tail = positions.tail
        # The segment that the source has prepared is not copied.
        whole = positions._replace(durable=tail, published=tail, flush_failed=0, spare_size=0)

        def write(transaction: lmdb.Transaction) -> None:
            index.write_positions(transaction, whole)
            disk.fault_point("index commit")

        environment.write(write)
        environment.sync()
    disk.unlink(staging.index_lock)
    with disk.opened(staging.file, write=True, create=True) as fd:
        device, inode = disk.identity(fd)
        identity = disk.path_identity(staging.index)
        assert identity is not None, "the index was written above"
        sealed = source._replace(
            state=SuperblockState.SEALED, boot_id=disk.boot_id(), device=device, pid_namespace=disk.pid_namespace(),
            journal_inode=inode, index_inode=identity[1], index_schema=index.SCHEMA, tail=tail,
            tail_chain=positions.chain, index_size=disk.path_size(staging.index), copy=0, epoch=0,
        )  # fmt: skip
        for generation in (1, 2):  # both slots, in case one is damaged later
            superblock.write(fd, sealed._replace(generation=generation))


# The journal


def _copy_journal(
    engine: Engine, retained: RetainedJournal, staging: Place, positions: Positions, progress: Progress
) -> BackupReport:
    """Copy the segments up to the tail, and flush them."""
    parts = retained.snapshot(positions.tail)
    total = sum(part.end for part in parts)
    copier = _Copier(engine.journal, progress, total)
    is_filled = engine.settings()["durability"] != "none"
    for part, (path, at) in zip(parts, _layout(staging, parts), strict=True):
        copier.segment(part, path, at, ends_journal=part is parts[-1], is_filled=is_filled)
        retained.release_oldest()
    if positions.durable < positions.tail and not _is_whole(staging, engine.journal.store_id, positions):
        raise StoreFailedError(
            f"{engine.place.path} has unflushed data that does not verify: close the store in all processes and open "
            "it again, which recovers it, then make the backup"
        )
    return BackupReport(staging.path, len(parts), total)


def _layout(place: Place, parts: Sequence[SegmentToCopy]) -> Iterator[tuple[Path, int]]:
    """For each part, its file and the byte at which it starts there."""
    at = superblock.SIZE
    for part in parts:
        if place.is_directory:
            yield place.path / segment.file_name(part.header.number), 0
        else:
            yield place.file, at
            at += part.header.size


class _Copier:
    """Copies segments, and reports the progress."""

    def __init__(self, source: Journal, progress: Progress, total: int) -> None:
        self._source = source
        self._progress = progress
        self._total = total
        self._done = 0
        progress(0, total)

    def segment(self, part: SegmentToCopy, path: Path, at: int, *, ends_journal: bool, is_filled: bool) -> None:
        """Copy one segment to `path` at byte `at`, and flush it. The rest of the last segment is filled with zeros,
        because the store will append to it. The rest of an earlier segment is a hole.
        """
        size = part.header.size
        with disk.opened(path, write=True, create=True) as fd:
            self._bytes(part, fd, at)
            if not ends_journal:
                disk.truncate(fd, at + size)
            elif part.end < size:
                (disk.fill_with_zeros if is_filled else disk.preallocate)(fd, at + part.end, at + size)
            # The source's header may have gained a link since the snapshot.
            disk.write(fd, [part.header.encode(), part.header.encode_link()], at, segment.HEADER_SIZE)
            disk.flush(fd)

    def _bytes(self, part: SegmentToCopy, target: int, at: int) -> None:
        number = part.header.number
        try:
            fd, start, _held = self._source.segments.open(number, write=False)
        except FileNotFoundError as error:
            raise CorruptRecordError(f"segment {number} is missing: `kafkalite check` reports what is left") from error
        copied = 0
        while copied < part.end:
            size = min(part.end - copied, CHUNK_BYTES)
            count = disk.copy_range(fd, start + copied, target, at + copied, size)
            if not count:
                raise CorruptRecordError(
                    f"segment {number} ends at byte {copied}, within its {part.header.size} bytes: `kafkalite check` "
                    "reports what is left"
                )
            copied += count
            self._done += count
            self._progress(self._done, self._total)


def _is_whole(place: Place, store_id: bytes, positions: Positions) -> bool:
    """Return whether the copy has all frames from `durable` to the tail."""
    with place.journal(store_id) as copy, contextlib.suppress(CorruptRecordError):
        first = next(copy.search(positions.durable), None)
        if first is None or first.position != positions.durable:
            return False
        at, goal = JournalEnd(first.position, first.previous), JournalEnd(positions.tail, positions.chain)
        while True:
            kind = frame.BATCH
            for found in copy.frames(*at):
                at, kind = JournalEnd(found.end, found.chain), found.kind
                if at == goal:
                    return True
            if kind != frame.END:
                return False
            following = copy.header(segment.number_of(at.position) + 1)
            if (following.predecessor, following.predecessor_chain) != at:
                return False
            at = JournalEnd(following.start, following.checksum)
            if at == goal:
                return True
    return False

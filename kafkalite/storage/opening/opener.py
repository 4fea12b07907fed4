"""Opens a store: as the first process, by joining others, or without the permission to write."""

import contextlib
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

from kafkalite.backend.operation import Priority
from kafkalite.errors import (
    CorruptRecordError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    StoreGoneError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.storage import recovery, space
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.reader_tables import ReaderTables, index_replaced_error
from kafkalite.storage.journal import index_directory, mounts, replacement, superblock, unwritable
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening import closing, creating, finding, marking, rebuilding, trusting
from kafkalite.storage.opening.opened import OPEN_TIMEOUT, Opened
from kafkalite.storage.rebuild_progress import RebuildProgress, take_after_rebuild
from kafkalite.system import clock, disk, machine, member_file, permissions, shared_page
from kafkalite.system.locks import Locks, is_store_open
from kafkalite.system.shared_page import EMPTY, LONG_AGO, Flushed, SharedPage, read_leftover_page

WRITE_WAIT_SECONDS: Final = 0.1
"""How long the first process of a container waits for WRITE, before it lets others have RECOVER for as long."""
EXIT_SECONDS: Final = 5.0
"""How long a process that is exiting may keep some of its locks after it has released others."""


class _CannotJoinYetError(Exception):
    """Opening is to be repeated for up to `seconds`, and then fails with `error`. RECOVER is free in between."""

    def __init__(self, error: Exception, seconds: float) -> None:
        self.error = error
        self.seconds = seconds


def open_store(
    place: Place, *, create: bool, read_only: bool, settings: Mapping[str, Any] = MappingProxyType({})
) -> Opened:
    """Open, join, recover or create the store at a place; a new store gets these settings."""
    may_create = create and not read_only
    creation_settings = settings if may_create else None
    started = clock.monotonic()

    opened = None
    try:
        # Both blocks only convert errors of the operating system. The second says which permission is missing.
        with disk.translated(f"cannot open {place.path}"), unwritable.explained(place, read_only=read_only):
            while opened is None:
                try:
                    opened = _try_open(place, creation_settings, read_only=read_only)
                except _CannotJoinYetError as obstacle:
                    if clock.monotonic() - started >= obstacle.seconds:
                        raise obstacle.error from None
                    clock.sleep(WRITE_WAIT_SECONDS)
    except BaseException:
        if opened is not None:  # Ctrl-C came at the end of the blocks.
            closing.close_unused(opened)
        raise
    return opened


def _try_open(place: Place, settings: Mapping[str, Any] | None, *, read_only: bool) -> Opened | None:
    """Open the store; None if it was replaced before this process got RECOVER. Only `settings` allow creating it.

    A traceback keeps what its frames refer to, so a failure must release the locks and LMDB explicitly. Each of those
    releases is added to `undo` before the acquisition, because Ctrl-C may come right after that.
    """
    opened = None
    undo = contextlib.ExitStack()
    fd = finding.find_file(place, create=settings is not None, read_only=read_only)
    try:
        if read_only and unwritable.applies(place):
            opened = _open_unwritable(place, fd)
        else:
            opened = _open_writable(place, fd, settings, undo)
    finally:
        if opened is None:
            try:
                undo.close()
            finally:
                disk.close(fd)
    return opened


def _open_writable(
    place: Place, fd: int, settings: Mapping[str, Any] | None, undo: contextlib.ExitStack
) -> Opened | None:
    """Open the store under RECOVER; None if another file has its path by then."""
    locks = Locks(fd)
    undo.callback(locks.recover.release)
    take_after_rebuild(locks.recover, place.path, place.run, OPEN_TIMEOUT)
    if not replacement.is_current(place, fd):
        return None

    undo.callback(locks.open.release)
    opened = _open_locked(place, fd, locks, settings, undo)
    locks.recover.release()
    return opened


def _open_locked(
    place: Place, fd: int, locks: Locks, settings: Mapping[str, Any] | None, undo: contextlib.ExitStack
) -> Opened:
    """Join the processes that have the store open, or else open it as the first one.

    The caller holds RECOVER. On return, this process also holds OPEN shared. Without `settings` no store is created.
    """
    block = superblock.read(fd, str(place.path))
    # All files of a store get the same mode, owner and group, as far as this user may change them.
    access = place.access()
    if block is not None:
        place.correct_access(access)

    is_alone = locks.open.try_exclusive()
    if not is_alone:
        return _join(place, fd, locks, block, undo)

    if block is None:
        creating.check_is_empty(place, fd)
        if settings is None:
            raise creating.unfinished_error(place)

    _register_mount(place, fd, undo)
    # Until the mount was registered, a process on another mount could change the store.
    block = superblock.read(fd, str(place.path))
    keeps_clean_end = block is not None and block.has_clean_end

    index_directory.remove_unusable_files(place, access)
    is_new = block is None
    if block is None:
        assert settings is not None
        block = creating.create_store(place, fd, settings)
        place.correct_access(access)

    # These two examine the session file, which `_new_page` replaces.
    is_copy = trusting.is_live_copy(place, fd, block)
    is_index_trusted = trusting.is_trusted(place, fd, block)
    # Shorten the reserve to make room for a rebuild, or for `run/` on a full disk.
    space.release_for_opening(place, needs_rebuild=not is_index_trusted)

    # The index of a store without a clean end is trusted only if its processes died while the machine kept running.
    were_processes_killed = is_index_trusted and block.state is not SuperblockState.CLOSED_CLEANLY
    page = _new_page(place, is_same_boot=were_processes_killed)
    undo.callback(page.close)
    # This creates the remaining locks, such as the write lock, which record their holders in the page.
    locks.attach(page)
    # The word `is_full` is the lowest priority whose operations are accepted.
    page.is_full[0] = Priority.FREEING if space.is_reserve_in_use(place) else Priority.APPEND
    # Any grant that is left is a dead process's.
    page.grants[space.SEGMENT] = 0
    page.grants[space.CHECKPOINT] = 0

    if not is_index_trusted:
        block = rebuilding.rebuild_index(place, fd, block, page.rebuild_steps, is_copy=is_copy)
    index_superblock = trusting.read_index_superblock(place, block)
    page.has_clean_end[0] = keeps_clean_end
    # Only an election begins an era of a replica.
    page.is_era_due[0] = index_superblock is not None and not block.copy

    if not keeps_clean_end:
        open_block = marking.mark_open(place, fd, block)
    elif index_superblock is not None:
        open_block = index_superblock
    else:
        open_block = block

    tables = ReaderTables(place.index, place.run, page)
    undo.callback(tables.close, is_inherited=False)
    tables.reset(place.index, place.run)
    environment = Index(place.index, tables=tables)
    positions = environment.positions()
    # The page gets the index's flushed position, unless killed processes have left a later one in it.
    page.restore_flushed(Flushed(positions.durable, positions.flushes, positions.flush_us))
    environment.attach(page)

    journal = _open_journal(place, fd, open_block, page)

    locks.open.share()
    return Opened(fd, locks, environment, journal, page, place.run, open_block, is_new)


def _register_mount(place: Place, fd: int, undo: contextlib.ExitStack) -> None:
    """Keep out the processes whose locks are separate. On a full disk, even an empty file may need the reserve."""
    try:
        mounts.register(place, fd, undo)
    except StoreFullError:
        space.release_for_opening(place, needs_rebuild=False)
        mounts.register(place, fd, undo)


def _join(place: Place, fd: int, locks: Locks, block: Superblock | None, undo: contextlib.ExitStack) -> Opened:
    """Open a store that other processes have open, using their index and shared page. The caller holds RECOVER."""
    locks.open.share()
    if block is None:
        raise StoreFailedError(
            f"{place.path} is being created by a process that cannot finish: terminate it and try again"
        )
    block = trusting.read_index_superblock(place, block) or block
    _check_can_join(place, block)

    page = SharedPage(place.run)
    undo.callback(page.close)
    machine.check_is_same(bytes(page.machine), place.path)
    locks.attach(page)

    environment = _join_index(place, locks, page, undo)
    environment.attach(page)

    journal = _open_journal(place, fd, block, page)
    return Opened(fd, locks, environment, journal, page, place.run, block)


def _join_index(place: Place, locks: Locks, page: SharedPage, undo: contextlib.ExitStack) -> Index:
    """Open the index that other processes use. The first process of a container adds a table of readers to it."""
    tables = ReaderTables(place.index, place.run, page)
    undo.callback(tables.close, is_inherited=False)
    if tables.join():
        return Index(place.index, tables=tables)
    if not tables.is_any_in_use():
        # Either the last process is exiting, or these files are leftovers, and it uses others.
        raise _CannotJoinYetError(mounts.unshared_files_error(place), EXIT_SECONDS)

    try:
        locks.write.take(WRITE_WAIT_SECONDS)
    except StoreBusyError as error:
        raise _CannotJoinYetError(error, OPEN_TIMEOUT) from error

    try:
        space.release_for_opening(place, needs_rebuild=False)
        if space.is_reserve_in_use(place):
            page.is_full[0] = Priority.FREEING
        return Index(place.index, tables=tables)
    finally:
        locks.write.release()


def _check_can_join(place: Place, block: Superblock) -> None:
    """Raise unless this process can share the files that the processes with the store open are using."""
    if disk.is_mounted_file(place.file) and not disk.exists(place.run):
        raise mounts.unshared_files_error(place)
    if block.index_schema != index.SCHEMA:
        raise StoreVersionError(
            f"{place.path} is open in a process whose release of kafkalite has index schema {block.index_schema}, "
            f"but this one has {index.SCHEMA}: close it in all processes, and use one release for all of them"
        )

    if not block.index_inode or trusting.inode_of(place.index) != block.index_inode:
        raise index_replaced_error(place.index)
    if block.state is SuperblockState.FAILED:
        raise StoreFailedError(
            f"{place.path} failed, and cannot be used until it has recovered: close it in all processes, then open it "
            "again, which rebuilds its index"
        )

    for name in (shared_page.FILE_NAME, member_file.DIRECTORY):
        if not disk.path_identity(place.run / name):
            raise member_file.run_directory_removed(place.run)


def _open_journal(place: Place, fd: int, block: Superblock, page: SharedPage) -> Journal:
    """Return the journal. From here on no file is reached by its path, so the store may be moved.

    The path referred to this store before the other files were opened. If it still does, they all belong to this store.
    """
    # Without holes, a memory map keeps the space of a removed segment, so the journal must drop its maps regularly.
    releases_maps = place.is_directory and disk.file_system_type(place.path) in disk.FILE_SYSTEMS_WITHOUT_HOLES
    journal = Journal(place.segments(block.store_id), block.store_id, releases_maps=releases_maps)
    # This shared counter tells the journal when any process has removed a segment, or reused its space.
    journal.share(page.segment_changes)
    if disk.identity(fd) != disk.path_identity(place.file):
        raise StoreGoneError(f"{place.path} was moved or deleted while it was being opened: open it again")
    return journal


def _new_page(place: Place, *, is_same_boot: bool) -> SharedPage:
    """Empty `run/`, and return a new shared page in it.

    With `is_same_boot`, keep what killed processes left there: the old page has the outcome of their last flush, and
    the files of group members have positions that are still to be committed.
    """
    old_contents = b""
    directory_to_keep = ""
    if is_same_boot:
        old_contents = read_leftover_page(place.run)
        if disk.may_write(place.run / member_file.DIRECTORY):
            directory_to_keep = member_file.DIRECTORY

    disk.remove_files(place.run, keep=directory_to_keep)
    for directory in (place.run, place.run / member_file.DIRECTORY):
        # A directory is shared while it is still empty, so that another user can remove it after a kill.
        disk.make_directory(directory, 0o700)
        permissions.apply_access(directory, place.access())

    disk.close(disk.open_file(place.session, write=True, create=place.access()))
    page = SharedPage(place.run, old_contents or EMPTY)
    page.machine[:] = machine.signature()
    if is_same_boot and not old_contents:
        # The last flush may have failed without a report. Mark it as abandoned, so the next one rewrites its frames.
        page.set_flush_due(LONG_AGO)
    return page


def _open_unwritable(place: Place, fd: int) -> Opened:
    """Open a store whose files this process may only read. It stays usable until a process writes to it.

    This takes no lock, so that it never makes a writer wait, however long a private index takes.
    """
    if not unwritable.is_readable(place):
        raise PermissionError(f"cannot read {place.path}")
    block = superblock.read(fd, str(place.path))
    # A process that has the store open may write at any moment, so say now what is missing.
    if is_store_open(fd):
        raise unwritable.in_use_error(place)
    if block is None:
        raise creating.unfinished_error(place)

    environment = _trusted_index(place, fd, block) or _private_index(place, fd, block)
    try:
        page = SharedPage(None)
        journal = _open_journal(place, fd, block, page)

        # This process takes no LMDB locks, so each snapshot has to check that no process has written to the store.
        detector = unwritable.ChangeDetector(place, fd, block, journal, environment.positions().tail)
        environment.verify_snapshots(detector.refuse_changed)
        return Opened(fd, Locks(fd), environment, journal, page, run=None, superblock=block)
    except BaseException:
        environment.abandon()
        raise


def _trusted_index(place: Place, fd: int, block: Superblock) -> Index | None:
    """Open the store's own index for reading without locks; None if it cannot be used."""
    # With hard links, this very process may soon open the index for writing.
    if unwritable.linked_file(place):
        return None

    # The index may be unreadable, or another process may be replacing it.
    with contextlib.suppress(FileNotFoundError, PermissionError):
        # The index of a store without a clean end may need repairs, but can still show that the journal is damaged.
        if trusting.is_trusted(place, fd, block) and block.has_clean_end:
            return Index(place.index, read_only=True)
    return None


def _private_index(place: Place, fd: int, block: Superblock) -> Index:
    """Derive a store's index in a temporary file, which loses its name as soon as it is open."""
    with contextlib.ExitStack() as stack:
        try:
            directory = stack.enter_context(place.scratch_directory())
        except StorePermissionError as error:
            problem = "it needs a temporary index: set TMPDIR to a writable directory"
            raise unwritable.LocksNeededError(problem) from error

        path = directory / "index"
        reason = "this process may not write to the store, and needs an index of its own"
        try:
            with RebuildProgress(place.path, reason) as progress, place.journal(block.store_id) as journal:
                recovery.rebuild(journal, path, block, progress, read_only=True)
        except CorruptRecordError:
            # What a writer has changed in the meantime looks like damage.
            if superblock.read(fd, str(place.path)) != block:
                raise unwritable.in_use_error(place) from None
            raise
        return Index(path, read_only=True)

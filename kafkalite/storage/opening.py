"""Opening and closing a store: join other processes, trust the index, or rebuild it.

The superblock and the locks decide this, under RECOVER, before LMDB is opened:

    others have it open                       join them; nothing is rebuilt under them
    alone, closed cleanly, all matches        trust the index
    alone, open, same boot, mount, inodes     a process crashed: trust the index if the journal has its last commit;
        and session                           records after that were never acknowledged
    alone, anything else                      rebuild the index from the journal
    nothing there                             create the store; the superblock is written last

A store keeps its clean end until a process writes to it (`storage.first_write`), so reading changes none of its bytes.
After a write, the last process to close the store flushes it, syncs the index and records a new clean end.

If the index of a cleanly closed store is rebuilt, the superblock cannot name the new one. So the file
`index-seal` has the superblock as it would be with that index. It spares later readers the rebuild, and says
that a new era is due. It counts only for the very clean end that it was made from.

An archive of a running store has files of different moments, and extracting it in place may give them their old inodes.
So the first process creates the empty file `run/session`, and an open superblock has that file's ctime, which no
program can restore. If it differs, the store counts as a copy: its index is rebuilt, and its whole journal verified.

The decision precedes LMDB because opening a torn LMDB file can abort the process. After a machine crash the index is
never trusted: it is not synced, so its pages may be of different ages.

To get OPEN exclusively is to be alone. Variables call a superblock `block`, because `superblock` is the module.
"""

import contextlib
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from operator import attrgetter
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite.backend.operation import Priority
from kafkalite.config import MIB
from kafkalite.errors import (
    CorruptRecordError,
    NotAStoreError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    StoreGoneError,
    StoreLocationError,
    StoreNotFoundError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.formats.records.checksum import hash_parts
from kafkalite.runtime.log import log
from kafkalite.storage import catalog, recovery, space
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.index.index import Index
from kafkalite.storage.index.reader_tables import ReaderTables, index_replaced_error
from kafkalite.storage.journal import frame, index_directory, mounts, replacement, segment, superblock, unwritable
from kafkalite.storage.journal.journal import Journal, valid_frames
from kafkalite.storage.journal.place import DISCARDED_NAME, SUPERBLOCK_NAME, Place, resolve
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.rebuild_progress import RebuildProgress, take_after_rebuild
from kafkalite.system import clock, disk, machine, member_file, permissions, shared_page
from kafkalite.system.locks import Locks, is_store_open
from kafkalite.system.shared_page import EMPTY, LONG_AGO, Flushed, SharedPage, read_leftover_page

NO_BOOT_ID: Final = bytes(16)
OPEN_TIMEOUT: Final = 60.0
"""How long opening and closing wait for another process, unless that is making progress with a rebuild."""
WRITE_WAIT_SECONDS: Final = 0.1
"""How long the first process of a container waits for WRITE, before it lets others have RECOVER for as long."""
EXIT_SECONDS: Final = 5.0
"""How long a process that is exiting may keep some of its locks after it has released others."""
NEW_STORE_MODE: Final = 0o664
"""Before the umask is applied. All other files of a store get their access from this first one (`Place.access`)."""
MAX_DIGESTED_BYTES: Final = 4 * MIB
"""The superblock has a digest of the contents of an index up to this size, and of the size and time of a larger one."""
DIGEST_CHUNK_BYTES: Final = MIB // 4
"""The index is hashed in chunks of this size, which stay in the CPU's cache and need no new pages."""
STORE_ID_SIZE: Final = 16


class _CannotJoinYetError(Exception):
    """Opening is to be repeated for up to `seconds`, and then fails with `error`. RECOVER is free in between."""

    def __init__(self, error: Exception, seconds: float) -> None:
        self.error = error
        self.seconds = seconds


class Opened(NamedTuple):
    """An open store's resources. `superblock` is from the time of the opening, and names the index in use."""

    fd: int
    locks: Locks
    environment: Index
    journal: Journal
    page: SharedPage
    run: Path | None
    """The directory `run/`; None if this user may not write to the store."""
    superblock: Superblock
    is_new: bool = False
    """Whether this opening has created the store."""

    @property
    def is_read_only(self) -> bool:
        return self.run is None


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
            close_unused(opened)
        raise
    return opened


def _try_open(place: Place, settings: Mapping[str, Any] | None, *, read_only: bool) -> Opened | None:
    """Open the store; None if it was replaced before this process got RECOVER. Only `settings` allow creating it.

    A traceback keeps what its frames refer to, so a failure must release the locks and LMDB explicitly. Each of those
    releases is added to `undo` before the acquisition, because Ctrl-C may come right after that.
    """
    opened = None
    undo = contextlib.ExitStack()
    fd = _find_file(place, create=settings is not None, read_only=read_only)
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


def _find_file(place: Place, *, create: bool, read_only: bool) -> int:
    """Open the store's file. It is missing for a moment while the store is replaced, and must not be created then."""
    while True:
        identity_before = disk.path_identity(place.file)
        # `finish` waits for a replacement, or completes an interrupted one, and returns whether there was one.
        if replacement.finish(place):
            continue

        try:
            return _open_file(place, create=create and identity_before is None, read_only=read_only)
        except (FileNotFoundError, NotAStoreError):
            was_replaced = replacement.finish(place) or disk.path_identity(place.file) != identity_before
            if not was_replaced:
                raise


def _open_file(place: Place, *, create: bool, read_only: bool) -> int:
    """Open or create the file that has the superblock, and return its descriptor. Refuses a path in other use."""
    if place.is_directory and place.path.is_dir() and not place.file.exists():
        names = place.entries()
        if DISCARDED_NAME in names:
            raise StoreNotFoundError(f"the replica {place.path} is waiting for a copy from the leader: try again later")
        # If the superblock has appeared since the check above, another process is creating the store.
        if names and SUPERBLOCK_NAME not in names:
            raise NotAStoreError(
                f"{place.path} is a directory that contains {names[0]!r}, not a kafkalite store: choose a new or "
                "empty path, such as a subdirectory"
            )

    if place.file.exists():
        _check_is_store_file(place)
        mounts.refuse_overlay(place)
    elif not create:
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path, or open it with create=True")
    else:
        _check_parent(place)
        disk.make_directory(place.directory)

    linked_file = unwritable.linked_file(place)
    if linked_file and not read_only:
        raise disk.hard_link_error(linked_file)

    writable = not read_only or (disk.may_write(place.file) and not linked_file)
    return disk.open_file(place.file, write=writable, create=create and writable, mode=NEW_STORE_MODE)


def _check_parent(place: Place) -> None:
    """Refuse to create the directory above a store: it may be misspelled, or a volume that is not mounted."""
    parent = place.path.parent
    if not parent.exists():
        raise StoreLocationError(
            f"cannot create the store {place.path}, because there is no directory {parent}: check the path, or create "
            "that directory first"
        )


def _check_is_store_file(place: Place) -> None:
    if not place.file.is_file():
        raise NotAStoreError(f"{place.file} is not a regular file: choose a new or empty path")
    if not place.is_directory and place.file.name == SUPERBLOCK_NAME:
        raise NotAStoreError(f"{place.file} is a part of the store {place.directory}: open that directory instead")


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
        _check_is_empty(place, fd)
        if settings is None:
            raise _unfinished_error(place)

    _register_mount(place, fd, undo)
    # Until the mount was registered, a process on another mount could change the store.
    block = superblock.read(fd, str(place.path))
    keeps_clean_end = block is not None and block.has_clean_end

    index_directory.remove_unusable_files(place, access)
    is_new = block is None
    if block is None:
        assert settings is not None
        block = _create(place, fd, settings)
        place.correct_access(access)

    # These two examine the session file, which `_new_page` replaces.
    is_copy = _is_copy(place, fd, block)
    is_index_trusted = is_trusted(place, fd, block)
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
        block = _rebuild(place, fd, block, page.rebuild_steps, is_copy=is_copy)
    index_superblock = read_index_superblock(place, block)
    page.has_clean_end[0] = keeps_clean_end
    # Only an election begins an era of a replica.
    page.is_era_due[0] = index_superblock is not None and not block.copy

    if not keeps_clean_end:
        open_block = mark_open(place, fd, block)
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


def _unfinished_error(place: Place) -> StoreNotFoundError:
    return StoreNotFoundError(
        f"the store at {place.path} was never finished (its file is empty, or its creation was interrupted): "
        "open it with create=True"
    )


def _join(place: Place, fd: int, locks: Locks, block: Superblock | None, undo: contextlib.ExitStack) -> Opened:
    """Open a store that other processes have open, using their index and shared page. The caller holds RECOVER."""
    locks.open.share()
    if block is None:
        raise StoreFailedError(
            f"{place.path} is being created by a process that cannot finish: terminate it and try again"
        )
    block = read_index_superblock(place, block) or block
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
    if place.index_directory.is_file():
        raise StoreVersionError(
            f"{place.path} is open in a process with an earlier release of kafkalite, which has no index directory: "
            "close it in all processes, and use one release for all of them"
        )
    if block.index_schema != index.SCHEMA:
        raise StoreVersionError(
            f"{place.path} is open in a process whose release of kafkalite has index schema {block.index_schema}, "
            f"but this one has {index.SCHEMA}: close it in all processes, and use one release for all of them"
        )

    if not block.index_inode or _inode(place.index) != block.index_inode:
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


def _inode(path: Path) -> int:
    """Return a file's inode, or 0 if there is no such file."""
    identity = disk.path_identity(path)
    if identity is None:
        return 0
    _, inode = identity
    return inode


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


def _next_superblock(place: Place, fd: int, block: Superblock, **changes: Any) -> Superblock:
    """Return the superblock to write next: open, with this boot and place, and the next write number."""
    device, inode = disk.identity(fd)
    fields: dict[str, Any] = {
        "state": SuperblockState.OPEN,
        "write_number": block.write_number + 1,
        "boot_id": disk.boot_id(),
        "mount": disk.mount_number(fd),
        "device": device,
        "pid_namespace": disk.pid_namespace(),
        "journal_inode": inode,
        "index_inode": _inode(place.index),
        "index_schema": index.SCHEMA,
        "index_size": disk.path_size(place.index),
        "tail": 0,
        "tail_chain": 0,
        "index_digest": 0,
        "session": 0,
    }

    # `copy` is a replica's id. A restored or copied file is another replica, and needs its own.
    if block.copy and block.journal_inode != inode:
        fields["copy"] = new_replica_id()
    return block._replace(**fields | changes)


def new_replica_id() -> int:
    """Return a random replica id. It is never 0, which means that a store is not replicated."""
    return int.from_bytes(disk.random_bytes(8)) | 1


def write_replica(place: Place, fd: int, copy: int, epoch: int) -> None:
    """Durably record this replica's id (`copy`), and the highest epoch in which it participated."""
    block = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, block._replace(write_number=block.write_number + 1, copy=copy, epoch=epoch))


def adopt(place: Place, epoch: int) -> None:
    """Turn a backup that was moved here into a replica, keeping the index that came with it.

    The index stays trusted because the store gets a new clean end, with the device and inodes that its files have now.
    `epoch` is the highest leader epoch that the replica knows.
    """
    with disk.opened(place.file, write=True) as fd:
        block = superblock.read_existing(fd, str(place.path))
        closed_block = _next_superblock(
            place, fd, block, state=SuperblockState.CLOSED_CLEANLY, tail=block.tail, tail_chain=block.tail_chain
        )
        superblock.write(fd, closed_block._replace(copy=new_replica_id(), epoch=epoch, index_digest=block.index_digest))


def _create(place: Place, fd: int, settings: Mapping[str, Any]) -> Superblock:
    """Create a store's journal and index, or restart an unfinished creation.

    Returns the superblock without writing it. `mark_open` does that, and only then does the store exist.
    """
    _remove_index(place)
    disk.unlink(place.checkpoint)
    disk.unlink(place.reserve)

    store_id = disk.random_bytes(STORE_ID_SIZE)
    segments = place.segments(store_id)
    if place.is_directory:
        segments.remove([region.number for region in segments.regions()])
        # The superblock's file must be durable first: a segment without it would belong to no store.
        disk.flush_directory(place.directory)
    else:
        if disk.file_size(fd):
            disk.truncate(fd, 0)
            # Without this flush, the old segment's header could survive in a file that is too short for it.
            disk.flush(fd)
        disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)

    header = Header(
        store_id,
        number=1,
        size=segment.initial_size(),
        era=0,
        created_ms=clock.now_ms(),
        predecessor=0,
        predecessor_chain=0,
    )
    segments.prepare(header.number, header.size, zeros=settings.get("durability") != "none")
    with contextlib.closing(Journal(segments, store_id)) as journal:
        journal.begin_segment(header)
        end = _write_settings(journal, header, settings)
        journal.flush(header.start, end.position)
        # Create the index, by reading the journal that was just written.
        recovery.derive_first(journal, place.index, header, end)
    for directory in dict.fromkeys((place.index_directory, place.directory, place.directory.parent)):
        disk.flush_directory(directory)

    blank = _blank_superblock(store_id)
    return _next_superblock(
        place, fd, blank, state=SuperblockState.CLOSED_CLEANLY, tail=end.position, tail_chain=end.chain
    )


def _blank_superblock(store_id: bytes) -> Superblock:
    """Return a superblock with only a store's id and its first era, for `_next_superblock` to complete."""
    return Superblock(
        state=SuperblockState.CLOSED_CLEANLY,
        write_number=0,
        store_id=store_id,
        boot_id=NO_BOOT_ID,
        device=0,
        pid_namespace=0,
        journal_inode=0,
        index_inode=0,
        index_schema=0,
        era=0,
        era_segment=1,
        tail=0,
        tail_chain=0,
        index_size=0,
    )


def _check_is_empty(place: Place, fd: int) -> None:
    """Refuse to create a store over one that has lost its superblock.

    An unfinished creation may be overwritten. It leaves one segment, with at most the settings in it. A single file
    has its full length before any byte of it differs from zero.
    """
    head = disk.read(fd, superblock.SIZE, 0)
    if not place.is_directory:
        if len(head) < superblock.SIZE and head.strip(b"\0"):
            raise CorruptRecordError(
                f"{place.file} is truncated within its superblock, at byte {len(head)}: restore a backup"
            )
        _check_is_unfinished_store(place, fd)

    segments = place.segments(None)
    settings_position = segment.position_of(1, segment.HEADER_SIZE)
    with contextlib.closing(segments.root):
        for number, _, size, header in segments.regions():
            # A segment's file is searched even without a header: whatever erased the superblock may have erased that.
            if not header and not place.is_directory:
                continue

            segment_fd, start, _file = segments.open(number, write=False)  # `_file` keeps the descriptor open.
            frames = valid_frames(disk.read(segment_fd, size, start), number)
            is_later_segment = header is not None and number > 1
            if is_later_segment or any(valid_frame.position > settings_position for valid_frame in frames):
                raise CorruptRecordError(
                    f"the superblock of {place.path} is empty, and segment {number} holds records: restore a "
                    "backup, or salvage them with `kafkalite repair`; nothing was changed"
                )


def _check_is_unfinished_store(place: Place, fd: int) -> None:
    """Refuse a file that begins with zeros but is not an unfinished store, such as a disk image."""
    is_too_long = disk.file_size(fd) > superblock.SIZE + segment.FIRST_SIZE
    first_segment = disk.read(fd, segment.FIRST_SIZE, superblock.SIZE)
    is_blank = not first_segment.strip(b"\0")
    # In a single file, `VACANT` marks a range that is free, or only prepared for a segment.
    has_magic = first_segment.startswith((segment.MAGIC, segment.VACANT))
    if is_too_long or not (is_blank or has_magic):
        raise NotAStoreError(
            f"{place.file} begins with zeros, but is not a partially created store: {superblock.NOT_A_STORE_FIX}"
        )


def _write_settings(journal: Journal, header: Header, settings: Mapping[str, Any]) -> JournalEnd:
    """Write the new store's settings as the first record of the catalog, and return where the journal ends."""
    if not settings:
        return JournalEnd(header.start, header.checksum)

    batch = catalog.batch_of([(("store",), dict(settings))])
    base_offset = 0
    era = 0
    durable = header.start
    head, chain = frame.encode_batch(
        batch,
        catalog.CATALOG_LOG,
        base_offset,
        leader_epoch=era,
        flags=frame.COMMIT,
        durable=durable,
        previous=header.checksum,
        position=header.start,
    )

    size = frame.padded_size(batch.size)
    padding = bytes(size - len(head) - len(batch.payload))
    journal.write(header.start, [head, batch.payload, padding], size)
    return JournalEnd(header.start + size, chain)


def _remove_index(place: Place) -> None:
    """Delete an index that is not trusted, unopened, with its lock file."""
    for path in (place.index, place.index_lock, place.index_superblock, place.new_index):
        disk.unlink(path)


def mark_open(place: Place, fd: int, block: Superblock, **changes: Any) -> Superblock:
    """Durably mark the store as open, and return the new superblock. The caller is alone, or holds WRITE."""
    session = disk.changed_ns(place.session)
    if session and disk.exists(place.checkpoint):
        # If a power failure took the session file, the recovery of this large store would read its whole journal.
        disk.flush_directory(place.run)

    open_block = _next_superblock(place, fd, block, session=session, **changes)
    superblock.write(fd, open_block)

    # Overwrite the other half too. A clean end there would count again if the half just written were damaged. The half
    # may have one on disk even if it reads as open, after a failed flush.
    open_block = open_block._replace(write_number=open_block.write_number + 1)
    superblock.write(fd, open_block)
    return open_block


def read_index_superblock(place: Place, block: Superblock) -> Superblock | None:
    """Read `place.index_superblock`; None unless the index was rebuilt at the clean end of `block`."""
    if not block.has_clean_end:
        return None
    try:
        index_superblock = superblock.decode(disk.read_file(place.index_superblock, superblock.HALF_SIZE))
    except (FileNotFoundError, NotADirectoryError, PermissionError, StoreVersionError):
        return None

    identity_of = attrgetter("store_id", "write_number", "tail", "tail_chain")
    if index_superblock is None or identity_of(index_superblock) != identity_of(block):
        return None
    return index_superblock


def _write_index_superblock(place: Place, fd: int, block: Superblock) -> None:
    """Record that `place.new_index`, which is on disk, belongs to the cleanly closed store."""
    device, inode = disk.identity(fd)
    index_superblock = block._replace(
        device=device,
        journal_inode=inode,
        index_inode=_inode(place.new_index),
        index_schema=index.SCHEMA,
        index_size=disk.path_size(place.new_index),
        index_digest=_durable_digest(place.new_index),
    )
    with disk.opened(place.index_superblock, write=True, create=place.access()) as file_fd:
        disk.write(file_fd, [superblock.encode(index_superblock)], 0, superblock.HALF_SIZE)
        disk.flush(file_fd)


def is_trusted(place: Place, fd: int, block: Superblock) -> bool:
    """Return whether the index matches the superblock and the journal, so that it needs no rebuild."""
    block = read_index_superblock(place, block) or block
    device, journal_inode = disk.identity(fd)
    index_identity = disk.path_identity(place.index)
    if index_identity is None or block.index_schema != index.SCHEMA or block.state is SuperblockState.FAILED:
        return False

    # The files must be those that the superblock describes, not truncated ones or copies.
    if disk.path_size(place.index) < block.index_size:
        return False
    _, index_inode = index_identity
    if (block.device, block.journal_inode, block.index_inode) != (device, journal_inode, index_inode):
        return False

    # The index is not synced while the store is open, so without a clean end it is complete only in the page cache.
    if not block.has_clean_end and (not _is_cache_kept(fd, block) or _is_copy(place, fd, block)):
        return False
    if block.index_digest and block.index_digest != _digest(place.index):
        return False

    # The index is opened last, because a torn LMDB file can abort the process.
    end = _end_in_index(place)
    return end is not None and _is_journal_end(place, block, end)


def _is_copy(place: Place, fd: int, block: Superblock) -> bool:
    """Return whether a store may have been copied while it was open, instead of left by a crash or a power failure."""
    if block.has_clean_end:
        return False

    # The device is not compared, because its number may change with a reboot.
    _, inode = disk.identity(fd)
    if block.journal_inode != inode:
        return True

    session = disk.changed_ns(place.session)
    if not session:
        # Closing removes the file. If the half with the clean end is damaged, only the index knows where the journal
        # ends.
        return not superblock.has_damaged_half(fd)
    return session != block.session


def _is_journal_end(place: Place, block: Superblock, end: tuple[int, int]) -> bool:
    """Return whether the tail and chain of an index agree with the journal."""
    if block.has_clean_end:
        return end == (block.tail, block.tail_chain)

    # A replica's index may lag its journal.
    is_replica = block.copy != 0
    if is_replica:
        return True
    if _has_last_commit(place, block, JournalEnd(*end)):
        return not _is_journal_ahead(place, block, *end)

    if not disk.exists(place.session):
        # The store was closed, and has lost its clean end (see `_is_copy`). A rebuild would take the damaged commits
        # for a torn write, and drop them in silence.
        raise CorruptRecordError(
            f"a superblock and the last commit of {place.path} are damaged: restore a backup, or keep the intact "
            "records with `kafkalite repair`"
        )
    return False


def _has_last_commit(place: Place, block: Superblock, end: JournalEnd) -> bool:
    """Return whether the journal has the commit with which an index ends.

    It does not if it is damaged, or if only the journal was overwritten with an older copy after a crash.

    Raises `CorruptRecordError` if the commit's whole segment is missing. Damage looks the same, and a rebuild would
    drop that segment's records in silence.
    """
    try:
        with place.journal(block.store_id) as journal:
            return journal.has_end(end)
    except CorruptRecordError as error:
        raise CorruptRecordError(
            f"the index of {place.path} ends in segment {segment.number_of(end.position)}, which is missing or "
            "damaged: restore a backup, or keep the intact records with `kafkalite repair`"
        ) from error


def _is_cache_kept(fd: int, block: Superblock) -> bool:
    """Return whether the page cache still has unflushed writes: only in the same mount of the same boot."""
    is_same_boot = block.boot_id == disk.boot_id() and block.boot_id != NO_BOOT_ID
    return is_same_boot and block.mount == disk.mount_number(fd)


def _is_journal_ahead(place: Place, block: Superblock, tail: int, chain: int) -> bool:
    """Return whether a later era or frame says that the journal was durable beyond the index's tail.

    Then the index is an older one. A killed process may also leave frames there, but none of them says so.
    """
    if segment.number_of(tail) < block.era_segment:
        # A process was killed while it marked the store as open, and had begun an era that the index does not know.
        return True

    # Damage to the journal is left for its readers to report.
    with place.journal(block.store_id) as journal, contextlib.suppress(CorruptRecordError):
        return any(later_frame.durable > tail for later_frame in journal.frames(tail, chain))
    return False


def _digest(path: Path) -> int:
    """Return a hash that changes with an index, which has no checksums of its own.

    A large index would take too long to read on every opening, so only its size and modification time are hashed. The
    status change time (ctime) is omitted, because `chown` updates it.
    """
    with disk.opened(path, write=False) as fd:
        size = disk.file_size(fd)
        if size <= MAX_DIGESTED_BYTES:
            return hash_parts(disk.read(fd, DIGEST_CHUNK_BYTES, start) for start in range(0, size, DIGEST_CHUNK_BYTES))

        # On Windows, LMDB sets the file's length, and with it the time, even if the store is only read.
        modified_ns = 0 if disk.MAP_EXTENDS_FILE else disk.modified_ns(fd)
        return hash_parts([b"%d %d" % (size, modified_ns)])


def _durable_digest(path: Path) -> int:
    """Return the `_digest` of a synced index, as it will also be after a power failure."""
    if disk.path_size(path) > MAX_DIGESTED_BYTES:
        # LMDB's sync leaves out the modification time.
        with disk.opened(path, write=True) as fd, disk.translated(f"cannot flush {path}"):
            disk.flush_with_times(fd)
    return _digest(path)


def _end_in_index(place: Place) -> tuple[int, int] | None:
    """Return the tail and chain in the index; None if it is not an index, or shorter than the pages that it counts."""
    try:
        environment = Index(place.index, read_only=True)
    except StoreFailedError:
        # LMDB does not recognize the file.
        return None

    try:
        if disk.path_size(place.index) < environment.map.used_bytes():
            # Touching the missing part of the memory map would kill the process.
            return None
        row = environment.read(index.get, index.POSITIONS)
    except (lmdb.Error, StoreFailedError):
        return None
    finally:
        # `Index.close` would read pages, which may be missing. And Ctrl-C cannot prevent a direct call of C code.
        environment.env.close()

    if row is None or len(row) != index.POSITIONS_ROW.size:
        return None
    tail, chain, *_ = index.POSITIONS_ROW.unpack(row)
    return tail, chain


def _rebuild(
    place: Place, fd: int, block: Superblock, steps: memoryview | None = None, *, is_copy: bool = False
) -> Superblock:
    """Rebuild the index: after a power cut from the checkpoint, otherwise from the whole journal.

    The index gets its name only when it is complete. Returns the superblock with the new era, without writing it.
    `steps` is the counter in the shared page that shows other processes the progress.
    """
    # These two need the old index's file, so they precede the removal.
    may_resume = _may_use_checkpoint(place, fd, block)
    reason = _reason_for_rebuild(place, fd, block, is_copy=is_copy)
    _remove_index(place)
    if may_resume:
        _leave_placeholder_for_index(place)

    try:
        with RebuildProgress(place.path, reason, steps) as progress:
            recovered = _resume_from_checkpoint(place, block, progress, is_copy=is_copy) if may_resume else None
            if recovered is None:
                # The checkpoint does not fit the journal, or may be the copy of a wrong index.
                disk.unlink(place.checkpoint)
                recovered = _derive_index(place, block, progress)
        if block.has_clean_end:
            # This precedes the renaming: the new index may have the old one's inode, and must not pass for it.
            _write_index_superblock(place, fd, block)
    except BaseException:
        disk.unlink(place.new_index)
        raise

    permissions.apply_access(place.new_index, place.access())
    disk.rename(place.new_index, place.index)
    # The journal's directory has lost the unused segments, and may have gained the index directory.
    for directory in dict.fromkeys((place.index_directory, place.directory)):
        disk.flush_directory(directory)
    return recovered


def _leave_placeholder_for_index(place: Place) -> None:
    """Let a recovery that is interrupted start from the checkpoint again, which it would not after a deleted index."""
    with disk.opened(place.index, write=True, create=place.access()) as fd:
        disk.truncate(fd, 1)


def rebuild_closed(place: Place) -> None:
    """Derive the index of a closed store again, without a new era. Without a clean end, the next opening does that."""
    file = disk.OpenFile(disk.open_file(place.file, write=True))
    block = superblock.read(file.fd, str(place.path))
    _remove_index(place)
    disk.unlink(place.checkpoint)
    if block is None or block.state is not SuperblockState.CLOSED_CLEANLY:
        return

    index_directory.prepare(place, place.access())
    _rebuild(place, file.fd, block)
    closed_block = _next_superblock(
        place,
        file.fd,
        block,
        state=SuperblockState.CLOSED_CLEANLY,
        tail=block.tail,
        tail_chain=block.tail_chain,
        index_digest=_durable_digest(place.index),
    )
    superblock.write(file.fd, closed_block)
    disk.unlink(place.index_superblock)


def _may_use_checkpoint(place: Place, fd: int, block: Superblock) -> bool:
    """Return whether the index is untrusted only because the machine stopped, or the store was copied while open.

    Only then may the checkpoint be used. A deleted index needs a scan of the whole journal.
    """
    has_all_writes = _is_cache_kept(fd, block) and (block.device, block.journal_inode) == disk.identity(fd)
    return block.state is SuperblockState.OPEN and not has_all_writes and disk.path_size(place.index) > 0


def _reason_for_rebuild(place: Place, fd: int, block: Superblock, *, is_copy: bool) -> str:
    """Return why an index is not trusted, for the log."""
    if not disk.path_size(place.index):
        return "it is missing"
    if block.state is SuperblockState.FAILED:
        return "a flush has failed"
    if block.index_schema != index.SCHEMA:
        return "another release of kafkalite wrote it"
    if (block.device, block.journal_inode) != disk.identity(fd):
        return "the store was copied or moved"
    if block.state is SuperblockState.OPEN and not _is_cache_kept(fd, block):
        return "the store was open when the machine stopped or its disk was unmounted"
    if is_copy:
        return "the store may be a copy that was made while it was open"
    return "it does not match the store"


def _resume_from_checkpoint(
    place: Place, block: Superblock, progress: RebuildProgress, *, is_copy: bool = False
) -> Superblock | None:
    """Recover from the checkpoint and the journal after it; None if that is impossible."""
    try:
        if checkpoint.restore(place, block, progress.report):
            return _derive_index(place, block, progress, is_copy=is_copy)
    except (CorruptRecordError, StoreFailedError) as error:
        log().info("the checkpoint of %s is not used: %s", place.path, str(error))
    disk.unlink(place.new_index)
    return None


def _derive_index(place: Place, block: Superblock, progress: RebuildProgress, *, is_copy: bool = False) -> Superblock:
    """Build `place.new_index` from the journal, and return the superblock with the resulting era."""
    with place.journal(block.store_id) as journal:
        return recovery.rebuild(journal, place.new_index, block, progress, is_copy=is_copy)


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
        raise _unfinished_error(place)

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
    # The index of a store without a clean end may need repairs. With hard links, this very process may soon open it for
    # writing.
    if not block.has_clean_end or unwritable.linked_file(place):
        return None

    # The index may be unreadable, or another process may be replacing it.
    with contextlib.suppress(FileNotFoundError, PermissionError):
        if is_trusted(place, fd, block):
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


def close_unused(opened: Opened) -> None:
    """Close a store's resources without flushing it or recording a clean end."""
    try:
        release(opened)
    finally:
        disk.close(opened.fd)


def release(opened: Opened) -> None:
    """Release everything except the descriptor. If this is interrupted, a second call finishes it."""
    locks = opened.locks
    if not opened.is_read_only:
        # Other threads may still use the descriptor, and must be stopped before it is closed.
        with locks.flush.threads, locks.spare.threads, locks.write.threads:
            locks.close()

    opened.environment.close()
    opened.environment.map.close()  # An interrupted `Index.close` may have left it open.
    opened.journal.close()
    opened.page.close()
    locks.open.release()
    locks.recover.release()


def close_cleanly_if_last(opened: Opened, flush: Callable[[], None]) -> None:
    """Begin to close a writable store: the last process flushes it, and records a clean end unless that flush fails.

    RECOVER stays held until `release`, so no process opens the store in the meantime.
    """
    locks = opened.locks
    locks.recover.take(OPEN_TIMEOUT)
    if not locks.open.try_exclusive():
        return

    try:
        flush()
    finally:
        # No thread of this process may append, flush or prepare a segment from here on.
        with locks.flush.threads, locks.spare.threads, locks.write.threads:
            locks.close()
            place = _current_location(opened)
            has_clean_end = place is not None and _write_clean_end(place, opened)

        if place is not None and has_clean_end:
            opened.environment.close()
            opened.journal.close()
            _remove_volatile_files(place, opened.page)
            mounts.release(place, opened.fd)


def _remove_volatile_files(place: Place, page: SharedPage) -> None:
    """Remove `run/` and LMDB's lock file, which a cleanly closed store does not need."""
    # Windows deletes neither a mapped file nor its directory.
    page.close()
    disk.remove_files(place.run)

    # In a directory such as /tmp, another user's lock file cannot be deleted.
    with contextlib.suppress(StorePermissionError):
        disk.unlink(place.index_lock)


def _current_location(opened: Opened) -> Place | None:
    """Return the current location of an open store; None if it was deleted or cannot be found."""
    try:
        return resolve(opened.journal.segments.root.current_path())
    except (StoreGoneError, StoreLocationError):
        return None


def _write_clean_end(place: Place, opened: Opened) -> bool:
    """As the last process: make the index durable, then write the clean end. Returns False if the store needs recovery.

    A single file may have been moved without its index. Then the files next to it belong to another store, and stay as
    they are.
    """
    positions = opened.environment.read(index.read_positions)
    block = superblock.read_existing(opened.fd, str(place.path))
    if opened.page.has_clean_end[0]:
        # Nothing was written. If the first write was interrupted, the next process to open the store finishes that.
        return block.has_clean_end and _inode(place.index) == opened.superblock.index_inode
    if positions.durable < positions.tail or block.state is not SuperblockState.OPEN:
        # Either the last flush failed, which has been reported, or the index could not record it.
        return False

    opened.environment.sync()

    closed_block = block._replace(
        state=SuperblockState.CLOSED_CLEANLY,
        write_number=block.write_number + 1,
        tail=positions.tail,
        tail_chain=positions.chain,
        session=0,
    )
    has_index = False
    # The index may be deleted at any moment, and FUSE may still report a name that is gone.
    with contextlib.suppress(FileNotFoundError):
        if _inode(place.index) == block.index_inode:
            closed_block = closed_block._replace(
                index_size=disk.path_size(place.index), index_digest=_durable_digest(place.index)
            )
            has_index = True
    if not has_index:
        # No file has the inode 0, so the next opening rebuilds the index.
        closed_block = closed_block._replace(index_inode=0, index_size=0, index_digest=0)

    try:
        opened.journal.overwrite(partial(superblock.write, opened.fd, closed_block))
    except StoreFullError:
        # All commits are on disk, so there is nothing to report. A later close records the clean end.
        return False

    if has_index and place.index_superblock.exists():
        # The superblock names the index now. Another user's file may have to stay, but no longer counts.
        with contextlib.suppress(StorePermissionError):
            disk.unlink(place.index_superblock)
    return has_index


def shrink_index(place: Place, opened: Opened, pause_writers: Callable[[], AbstractContextManager[object]]) -> Opened:
    """Replace the index by a copy without free pages, unless another process has the store open.

    The caller holds RECOVER. Returns `opened` with a superblock that names the index now in use. After a kill, the
    stored superblock may still name the old index. Then the next process rebuilds it.
    """
    try:
        if opened.page.has_clean_end[0] or not opened.locks.open.try_exclusive():
            return opened

        with pause_writers():
            block = superblock.read_existing(opened.fd, str(place.path))
            if block.state is SuperblockState.OPEN:
                has_shrunk = opened.environment.shrink(place.index, place.new_index, place.run)
                if has_shrunk:
                    block = block._replace(index_inode=_inode(place.index), index_size=disk.path_size(place.index))
                    next_block = block._replace(write_number=block.write_number + 1)
                    opened.journal.overwrite(partial(superblock.write, opened.fd, next_block))
            return opened._replace(superblock=block)
    finally:
        opened.locks.open.share()


def mark_failed(place: Place, fd: int) -> None:
    """Durably record that a failed flush cannot be repaired: the next process to open the store alone rebuilds it."""
    block = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, block._replace(state=SuperblockState.FAILED, write_number=block.write_number + 1))

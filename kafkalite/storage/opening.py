"""Opening and closing a store: join other processes, trust the index, or rebuild it.

The superblock and the locks decide this, under RECOVER, before LMDB is opened:

    others have it open                       join them; nothing is rebuilt under them
    alone, sealed, everything matches         trust the index
    alone, open, same boot, mount and inodes  a process crashed: trust the index; records after its tail were never
                                              acknowledged
    alone, anything else                      rebuild the index from the journal
    nothing there                             create the store; the superblock is written last

The last process to close the store flushes it, syncs the index and seals the superblock. Before the next write to the
index, the superblock's state durably returns to open.

The decision precedes LMDB because opening a torn LMDB file can abort the process. After a machine crash the index is
never trusted: it is not synced, so its pages may be of different ages. Opening a sealed store rewrites both superblock
slots. Otherwise damage to the new slot would revive the old seal, and truncate all later records.
"""

import atexit
import contextlib
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite.common.operation import Priority
from kafkalite.config import MIB
from kafkalite.errors import (
    CorruptRecordError,
    NotAStoreError,
    StoreFailedError,
    StoreGoneError,
    StoreLocationError,
    StoreNotFoundError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.formats.records.checksum import hash_parts
from kafkalite.log import log
from kafkalite.storage import catalog, recovery, space
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.index.index import Index
from kafkalite.storage.journal import frame, replacement, segment, superblock, unwritable
from kafkalite.storage.journal.journal import Journal, valid_frames
from kafkalite.storage.journal.place import DISCARDED_NAME, SUPERBLOCK_NAME, Place, resolve
from kafkalite.storage.journal.segment import Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import clock, disk, member_file, permissions, shared_page
from kafkalite.system.locks import RECOVER, Locks, shared_lock
from kafkalite.system.shared_page import EMPTY, LONG_AGO, Flushed, SharedPage, read_leftover_page

NO_BOOT_ID: Final = bytes(16)
OPEN_TIMEOUT: Final = 60.0
NEW_STORE_MODE: Final = 0o664
"""Before the umask is applied. All other files of a store get their access from this first one (`Place.access`)."""
MAX_DIGESTED_BYTES: Final = 64 * MIB
"""An index up to this size is compared with the seal's digest. That takes about 10 ms for some 800,000 batches."""
DIGEST_PART: Final = MIB // 4
"""Bytes to read at once: they stay in the CPU's cache, and need no new pages."""


class Opened(NamedTuple):
    """An open store's resources. `superblock` is the one found at the opening, or written then."""

    fd: int
    locks: Locks
    environment: Index
    journal: Journal
    page: SharedPage
    run: Path | None
    superblock: Superblock

    @property
    def is_read_only(self) -> bool:
        return self.run is None


def open_store(
    place: Place, *, create: bool, read_only: bool, settings: Mapping[str, Any] = MappingProxyType({})
) -> Opened:
    """Open, join, recover or create the store at a place; a new store gets these settings."""
    with disk.translated(f"cannot open {place.path}"), unwritable.explained(place, read_only=read_only):
        while True:
            fd = _find_file(place, create=create and not read_only, read_only=read_only)
            try:
                if read_only and unwritable.applies(place):  # no process opens or closes the store meanwhile
                    return shared_lock(fd, RECOVER).holding(OPEN_TIMEOUT, _open_unwritable, place, fd)
                locks = Locks(fd)
                locks.recover.take(OPEN_TIMEOUT)
                try:
                    if replacement.is_current(place, fd):
                        return _open_locked(place, fd, locks, settings if create and not read_only else None)
                finally:
                    locks.recover.release()
            except BaseException:
                disk.close(fd)
                raise
            disk.close(fd)  # the path now refers to another file: retry with that one


def _find_file(place: Place, *, create: bool, read_only: bool) -> int:
    """Open the store's file. It is missing for a moment while the store is replaced, and must not be created then."""
    while True:
        before = disk.path_identity(place.file)
        if replacement.finish(place):
            continue
        try:
            return _open_file(place, create=create and before is None, read_only=read_only)
        except (FileNotFoundError, NotAStoreError):
            if not replacement.finish(place) and disk.path_identity(place.file) == before:
                raise


def _open_file(place: Place, *, create: bool, read_only: bool) -> int:
    if place.is_directory and place.path.is_dir() and not place.file.exists():
        others = place.entries()
        if DISCARDED_NAME in others:
            raise StoreNotFoundError(f"the replica {place.path} is waiting for a copy from the leader: try again later")
        if others and SUPERBLOCK_NAME not in others:  # if it exists by now, another process is creating the store
            raise NotAStoreError(
                f"{place.path} is a directory that contains {others[0]!r}, not a kafkalite store: choose a new or "
                "empty path, such as a subdirectory"
            )
    if place.file.exists():
        _check_is_store_file(place)
    elif not create:
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path, or open it with create=True")
    else:
        new = [one for one in (place.directory, *place.directory.parents) if not one.exists()]
        disk.make_directory(place.directory)
        for one in new[1:]:  # `_create` flushes the first
            disk.flush_directory(one.parent)
    writable = not read_only or disk.may_write(place.file)
    return disk.open_file(place.file, write=writable, create=create and writable, mode=NEW_STORE_MODE)


def _check_is_store_file(place: Place) -> None:
    if not place.file.is_file():
        raise NotAStoreError(f"{place.file} is not a regular file: choose a new or empty path")
    if not place.is_directory and place.file.name == SUPERBLOCK_NAME:
        raise NotAStoreError(f"{place.file} is a part of the store {place.directory}: open that")


def _open_locked(place: Place, fd: int, locks: Locks, settings: Mapping[str, Any] | None) -> Opened:
    """Under RECOVER: decide how to open the store, and return holding OPEN shared. Without `settings` no store is
    created.
    """
    found = superblock.read(fd, str(place.path))
    access = place.access()
    if found is not None:
        place.correct_access(access)
    if not locks.open.try_exclusive():
        return _join(place, fd, locks, found)
    try:
        if found is None:
            _check_is_empty(place, fd)
            if settings is None:
                raise StoreNotFoundError(f"the store at {place.path} was never finished: open it with create=True")
            found = _create(place, fd, settings)
            place.correct_access(access)
        for derived in place.index_files:
            if permissions.is_foreign(derived, access):  # only its owner could correct it
                with contextlib.suppress(StorePermissionError):
                    disk.unlink(derived)
        is_known = is_trusted(place, fd, found)
        space.release_for_opening(place, needs_rebuild=not is_known)
        page = _new_page(place, is_same_boot=is_known and found.state is not SuperblockState.SEALED)
        locks.attach(page)
        page.is_full[0] = Priority.FREEING if space.is_reserve_in_use(place) else 0
        page.claims[space.SEGMENT] = page.claims[space.CHECKPOINT] = 0
        opened = _reopen(place, fd, found if is_known else _rebuild(place, fd, found))
        environment = Index(place.index)
        environment.env.reader_check()
        now = environment.positions()
        page.begin_flushed(Flushed(now.durable, now.flushes, now.flush_us))
        page.lock_file[0] = _inode(place.index_lock)
        environment.attach(page)
        journal = _open_journal(place, fd, opened, page)
    except BaseException:
        locks.open.release()
        raise
    locks.open.share()
    return Opened(fd, locks, environment, journal, page, place.run, opened)


def _join(place: Place, fd: int, locks: Locks, found: Superblock | None) -> Opened:
    locks.open.share()
    try:
        if found is None:
            raise StoreFailedError(
                f"{place.path} is being created by a process that cannot finish: terminate it and try again"
            )
        if found.pid_namespace != disk.pid_namespace():
            raise StoreLocationError(
                f"{place.path} is open in another PID namespace (a container?): open it from one namespace at a time"
            )
        if found.index_schema != index.SCHEMA:
            raise StoreVersionError(
                f"{place.path} is open in a process whose release of kafkalite has index schema {found.index_schema}, "
                f"but this one has {index.SCHEMA}: close it in all processes, and use one release for all of them"
            )
        if not found.index_inode or _inode(place.index) != found.index_inode:
            raise _replaced(place.index)
        if found.state is SuperblockState.FAILED:
            raise StoreFailedError(
                f"{place.path} failed: close it in all processes, then open it again, which rebuilds it"
            )
        if not all(disk.path_identity(place.run / name) for name in (shared_page.FILE_NAME, member_file.DIRECTORY)):
            raise member_file.run_directory_removed(place.run)
        page = SharedPage(place.run)
        locks.attach(page)
        environment = Index(place.index)
        environment.env.reader_check()
        environment.attach(page)
        if page.lock_file[0] != _inode(place.index_lock):  # they would not see each other's LMDB transactions
            environment.close()
            raise _replaced(place.index_lock)
        journal = _open_journal(place, fd, found, page)
    except BaseException:
        locks.open.release()
        raise
    return Opened(fd, locks, environment, journal, page, place.run, found)


def _open_journal(place: Place, fd: int, found: Superblock, page: SharedPage) -> Journal:
    """Return the journal. From here on no file is reached by its path, so the store may be moved.

    The path referred to this store before the other files were opened. If it still does, they all belong to this store.
    """
    releases_maps = place.is_directory and disk.file_system_type(place.path) in disk.FILE_SYSTEMS_WITHOUT_HOLES
    journal = Journal(place.segments(found.store_id), found.store_id, releases_maps=releases_maps)
    journal.share(page.segment_changes)
    if disk.identity(fd) != disk.path_identity(place.file):
        raise StoreGoneError(f"{place.path} was moved or deleted while it was being opened: open it again")
    return journal


def _replaced(path: Path) -> StoreFailedError:
    return StoreFailedError(
        f"{path}, a part of the index, was removed or replaced while the store is open: close the store in all "
        "processes, then reopen it to rebuild the index"
    )


def _inode(path: Path) -> int:
    identity = disk.path_identity(path)
    return identity[1] if identity else 0


def _new_page(place: Place, *, is_same_boot: bool) -> SharedPage:
    """Return a page in an empty `run/`. With `is_same_boot`, keep what killed processes left there."""
    left = read_leftover_page(place.run) if is_same_boot else b""
    disk.remove_files(place.run, keep=member_file.DIRECTORY if is_same_boot else "")
    disk.make_directory(place.run, 0o700)
    disk.make_directory(place.run / member_file.DIRECTORY, 0o700)
    permissions.apply_access(place.run, place.access())
    page = SharedPage(place.run, left or EMPTY)
    if is_same_boot and not left:
        page.set_flush_due(LONG_AGO)  # the last flush may have failed without a report
    return page


def _next_superblock(place: Place, fd: int, found: Superblock, **changes: Any) -> Superblock:
    """Return the superblock that this process writes next: open, with this boot and place, and the next generation."""
    device, inode = disk.identity(fd)
    fields: dict[str, Any] = {
        "state": SuperblockState.OPEN,
        "generation": found.generation + 1,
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
    }
    if found.copy and found.journal_inode != inode:  # a restored or copied file is another copy
        fields["copy"] = new_replica_id()
    return found._replace(**fields | changes)


def new_replica_id() -> int:
    """Return a new replica id."""
    return int.from_bytes(disk.random_bytes(8)) | 1


def write_replica(place: Place, fd: int, copy: int, epoch: int) -> None:
    """Durably record this replica's id and the highest epoch in which it participated."""
    now = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, now._replace(generation=now.generation + 1, copy=copy, epoch=epoch))


def adopt(place: Place, epoch: int) -> None:
    """Turn a backup that was moved here into a replica, keeping the index that came with it."""
    with disk.opened(place.file, write=True) as fd:
        found = superblock.read_existing(fd, str(place.path))
        here = _next_superblock(
            place, fd, found, state=SuperblockState.SEALED, tail=found.tail, tail_chain=found.tail_chain
        )
        superblock.write(fd, here._replace(copy=new_replica_id(), epoch=epoch, index_digest=found.index_digest))


def _create(place: Place, fd: int, settings: Mapping[str, Any]) -> Superblock:
    """Create a store, or restart an unfinished creation. `_reopen` then writes the superblock."""
    _remove_index(place)
    disk.unlink(place.checkpoint)
    disk.unlink(place.reserve)
    store_id = disk.random_bytes(16)
    segments = place.segments(store_id)
    if place.is_directory:
        segments.remove([extent.number for extent in segments.extents()])
        disk.flush_directory(place.directory)  # a segment without a superblock would belong to no store
    else:
        if disk.file_size(fd):
            disk.truncate(fd, 0)
            disk.flush(fd)  # or the old segment's header could survive in a file that is too short for it
        disk.write(fd, [bytes(superblock.SIZE)], 0, superblock.SIZE)
    header = Header(store_id, 1, segment.FIRST_SIZE, 0, clock.now_ms(), 0, 0)
    segments.prepare(1, header.size, zeros=settings.get("durability") != "none")
    with contextlib.closing(Journal(segments, store_id)) as journal:
        journal.begin_segment(header)
        end = _write_settings(journal, header, settings)
        journal.flush(header.start, end.position)
        recovery.derive_first(journal, place.index, header, end)
    disk.flush_directory(place.directory)
    disk.flush_directory(place.directory.parent)
    empty = Superblock(SuperblockState.SEALED, 0, store_id, NO_BOOT_ID, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0)
    return _next_superblock(place, fd, empty, state=SuperblockState.SEALED, tail=end.position, tail_chain=end.chain)


def _check_is_empty(place: Place, fd: int) -> None:
    """Refuse to create a store over an existing one. An unfinished creation leaves one segment, with at most the
    settings in it. A single file has its full length before any byte of it differs from zero.
    """
    begin = disk.read(fd, superblock.SIZE, 0)
    if not place.is_directory and len(begin) < superblock.SIZE and begin.strip(b"\0"):
        raise CorruptRecordError(
            f"{place.file} is truncated within its superblock, at byte {len(begin)}: restore a backup"
        )
    if not place.is_directory:
        _check_is_ours(place, fd)
    segments, settings_at = place.segments(None), segment.position_of(1, segment.HEADER_SIZE)
    with contextlib.closing(segments.root):
        for number, _, size, header in segments.extents():
            if header or place.is_directory:  # whatever erased the superblock may have erased a header too
                file, start, _held = segments.open(number, write=False)
                frames = valid_frames(disk.read(file, size, start), number)
                if (header and number > 1) or any(one.position > settings_at for one in frames):
                    raise CorruptRecordError(
                        f"the superblock of {place.path} is empty, and segment {number} holds records: restore a "
                        "backup, or salvage them with `kafkalite repair`; nothing was changed"
                    )


def _check_is_ours(place: Place, fd: int) -> None:
    """Refuse a file that begins with zeros but is not an unfinished store, such as a disk image."""
    size = disk.file_size(fd)
    rest = disk.read(fd, segment.FIRST_SIZE, superblock.SIZE)
    if size > superblock.SIZE + segment.FIRST_SIZE or (
        rest.strip(b"\0") and not rest.startswith((segment.MAGIC, segment.VACANT))
    ):
        raise NotAStoreError(
            f"{place.file} begins with zeros, but is not a partially created store: {superblock.NOT_A_STORE_FIX}"
        )


def _write_settings(journal: Journal, header: Header, settings: Mapping[str, Any]) -> JournalEnd:
    """Write the new store's settings as the first record of log 0."""
    if not settings:
        return JournalEnd(header.start, header.checksum)
    batch = catalog.batch_of([(("store",), dict(settings))])
    head, chain = frame.encode_batch(
        batch, catalog.CATALOG_LOG, 0, 0, frame.COMMIT, header.start, header.checksum, header.start
    )
    size = frame.padded_size(batch.size)
    journal.write(header.start, [head, batch.payload, bytes(size - len(head) - len(batch.payload))], size)
    return JournalEnd(header.start + size, chain)


def _remove_index(place: Place) -> None:
    """Delete an index that is not trusted, unopened, with its lock file."""
    for path in (place.index, place.index_lock, place.new_index, place.new_index_lock):
        disk.unlink(path)


def _reopen(place: Place, fd: int, found: Superblock) -> Superblock:
    """Mark a store as open, alone and with a trusted index. Returns the superblock written."""
    opened = _next_superblock(place, fd, found)
    superblock.write(fd, opened)
    if found.state is SuperblockState.SEALED:  # else the old seal would count if this slot were damaged
        opened = opened._replace(generation=opened.generation + 1)
        superblock.write(fd, opened)
    return opened


def is_trusted(place: Place, fd: int, found: Superblock) -> bool:
    device, inode = disk.identity(fd)
    identity = disk.path_identity(place.index)
    if identity is None or found.index_schema != index.SCHEMA or found.state is SuperblockState.FAILED:
        return False
    if disk.path_size(place.index) < found.index_size:
        return False
    if (found.device, found.journal_inode, found.index_inode) != (device, inode, identity[1]):
        return False
    if found.state is not SuperblockState.SEALED and not _is_cache_kept(fd, found):
        return False
    if found.index_digest and found.index_digest != _digest(place.index):
        return False
    end = _end_in_index(place)
    if end is None:
        return False
    if found.state is SuperblockState.SEALED:
        return end == (found.tail, found.tail_chain)
    return bool(found.copy) or not _is_journal_ahead(place, found, *end)  # a replica's index may lag its journal


def _is_cache_kept(fd: int, found: Superblock) -> bool:
    """Return whether the page cache still has unflushed writes: only in the same mount of the same boot."""
    return found.boot_id == disk.boot_id() != NO_BOOT_ID and found.mount == disk.mount_number(fd)


def _is_journal_ahead(place: Place, found: Superblock, tail: int, chain: int) -> bool:
    """Return whether a frame after the index's tail says that the journal was durable beyond that tail.

    Then the index is an older one. A killed process may also leave frames there, but none of them says so.
    """
    with place.journal(found.store_id) as journal, contextlib.suppress(CorruptRecordError):  # its reader reports that
        return any(later.durable > tail for later in journal.frames(tail, chain))
    return False


def _digest(path: Path) -> int:
    """Return the XXH3 of an index, which has no checksums of its own; 0 when it is too large to read on every open."""
    if not 0 < disk.path_size(path) <= MAX_DIGESTED_BYTES:
        return 0
    with disk.opened(path, write=False) as fd:
        return hash_parts(disk.read(fd, DIGEST_PART, at) for at in range(0, disk.file_size(fd), DIGEST_PART))


def _end_in_index(place: Place) -> tuple[int, int] | None:
    """Return the tail and chain in the index; None if it is not an index, or shorter than the pages that it counts."""
    try:
        environment = Index(place.index, read_only=True)
    except StoreFailedError:  # not an LMDB file
        return None
    try:
        if disk.path_size(place.index) < environment.map.used_bytes():
            return None  # touching the missing part would kill the process
        row = environment.read(index.get, index.POSITIONS)
    except (lmdb.Error, StoreFailedError):
        return None
    finally:
        environment.abandon()  # not `Index.close`, which reads pages
    if row is None or len(row) != index.POSITIONS_ROW.size:
        return None
    tail, chain, *_ = index.POSITIONS_ROW.unpack(row)
    return tail, chain


def _rebuild(place: Place, fd: int, found: Superblock) -> Superblock:
    """Rebuild the index: after a power cut from the checkpoint, otherwise from the whole journal."""
    was_cut = _was_power_lost(place, fd, found)
    _remove_index(place)
    try:
        recovered = _resume_from_checkpoint(place, found) if was_cut else None
        if recovered is None:
            disk.unlink(place.checkpoint)  # it does not fit the journal, or was copied from a wrong index
            recovered = _derive(place, found)
    except BaseException:
        disk.unlink(place.new_index)
        raise
    finally:
        disk.unlink(place.new_index_lock)
    permissions.apply_access(place.new_index, place.access())
    disk.rename(place.new_index, place.index)
    disk.flush_directory(place.directory)
    return recovered


def rebuild_sealed(place: Place) -> None:
    """Derive the index of a closed store again, without a new era. If it is not sealed, the next opening does that."""
    file = disk.OpenFile(disk.open_file(place.file, write=True))
    found = superblock.read(file.fd, str(place.path))
    _remove_index(place)
    disk.unlink(place.checkpoint)
    if found is not None and found.state is SuperblockState.SEALED:
        _rebuild(place, file.fd, found._replace(copy=1))  # as for a replica, which leaves the journal as it is
        seal = {"state": found.state, "tail": found.tail, "tail_chain": found.tail_chain}
        superblock.write(file.fd, _next_superblock(place, file.fd, found, **seal, index_digest=_digest(place.index)))


def _was_power_lost(place: Place, fd: int, found: Superblock) -> bool:
    """Return whether the index is untrusted only because the machine stopped, or these files are a copy of an open
    store. A deleted index needs a scan of the whole journal.
    """
    is_same = _is_cache_kept(fd, found) and (found.device, found.journal_inode) == disk.identity(fd)
    return found.state is SuperblockState.OPEN and not is_same and disk.path_size(place.index) > 0


def _resume_from_checkpoint(place: Place, found: Superblock) -> Superblock | None:
    """Recover from the checkpoint and the journal after it; None if that is impossible."""
    try:
        if checkpoint.restore(place):
            return _derive(place, found)
    except (CorruptRecordError, StoreFailedError) as error:
        log().info("the checkpoint of %s is not used: %s", place.path, str(error))
    disk.unlink(place.new_index)
    return None


def _derive(place: Place, found: Superblock) -> Superblock:
    with place.journal(found.store_id) as journal:
        return recovery.rebuild(journal, place.new_index, found)


def _open_unwritable(place: Place, fd: int) -> Opened:
    """Open a sealed store whose files this user may only read; see `unwritable`."""
    if not unwritable.is_readable(place):
        raise PermissionError(f"cannot read {place.path}")
    found = superblock.read(fd, str(place.path))
    if found is None or found.state is not SuperblockState.SEALED:
        raise unwritable.LocksNeededError(unwritable.why_locks_are_needed(fd))
    environment = Index(place.index, read_only=True) if is_trusted(place, fd, found) else _private_index(place, found)
    environment.verify_snapshots(partial(unwritable.refuse_changed, place, fd, found))
    page = SharedPage(None)
    return Opened(fd, Locks(fd), environment, _open_journal(place, fd, found, page), page, None, found)


def _private_index(place: Place, found: Superblock) -> Index:
    """Derive the index of a sealed store in a temporary file, which loses its name as soon as it is open."""
    import tempfile  # noqa: PLC0415  (slow to import)

    try:
        directory = Path(tempfile.mkdtemp(prefix="kafkalite-index-"))
    except OSError as error:
        raise unwritable.LocksNeededError("it needs a temporary index: set TMPDIR to a writable directory") from error
    private = place._replace(index=directory / "index")
    try:
        _derive(private, found._replace(copy=1))  # as for a replica, which leaves the journal as it is
        disk.unlink(private.new_index_lock)  # py-lmdb would remember its inode, which the system reuses
        return Index(private.new_index, read_only=True)
    finally:
        disk.remove_files(directory)
        if directory.exists():  # Windows keeps a mapped file
            atexit.register(disk.remove_files, directory)


def close_unused(opened: Opened) -> None:
    """Close what was opened and never used."""
    opened.environment.close()
    opened.journal.close()
    opened.page.close()
    opened.locks.open.release()
    disk.close(opened.fd)


def close_store(
    opened: Opened, flush: Callable[[], None], pause_writers: Callable[[], AbstractContextManager[object]]
) -> None:
    """Close everything. The last process also flushes and seals the store, unless that flush fails.

    `pause_writers` returns a block in which no thread of this process appends, flushes or prepares a segment.
    """
    locks = opened.locks
    is_sealed = False
    try:
        if opened.is_read_only:
            opened.environment.close()
            return
        locks.recover.take(OPEN_TIMEOUT)  # held until the descriptor is closed
        is_last = locks.open.try_exclusive()
        try:
            if is_last:
                flush()
        finally:
            with pause_writers():
                try:
                    here = _current_location(opened) if is_last else None
                    is_sealed = here is not None and _seal(here, opened)
                finally:
                    locks.close()
                    opened.environment.close()
                    opened.journal.close()
                    locks.open.release()
            if here is not None and is_sealed:
                opened.page.close()  # Windows keeps a mapped file, and so its directory
                disk.remove_files(here.run)
                with contextlib.suppress(StorePermissionError):  # another user's, in a directory such as /tmp
                    disk.unlink(here.index_lock)
    except BaseException:
        if not opened.is_read_only:
            with (
                pause_writers()
            ):  # Ctrl-C may have come while this waited for a lock: other threads still use the descriptor
                locks.close()
                opened.environment.close()
        raise
    finally:
        opened.journal.close()
        opened.page.close()
        disk.close(opened.fd)


def _current_location(opened: Opened) -> Place | None:
    """Return the current location of an open store; None if it was deleted or cannot be found."""
    try:
        return resolve(opened.journal.segments.root.current_path())
    except StoreGoneError:
        return None


def _seal(place: Place, opened: Opened) -> bool:
    """As the last process: make the index durable, then seal the superblock. Returns False if the store needs recovery.

    A single file may have been moved without its index. Then the files next to it belong to another store, and stay as
    they are.
    """
    positions = opened.environment.read(index.read_positions)
    now = superblock.read_existing(opened.fd, str(place.path))
    if positions.durable < positions.tail or now.state is not SuperblockState.OPEN:
        return False  # its last flush failed, and was reported; or the index could not be updated
    opened.environment.sync()
    has_index = _inode(place.index) == now.index_inode
    sealed = now._replace(
        state=SuperblockState.SEALED,
        generation=now.generation + 1,
        tail=positions.tail,
        tail_chain=positions.chain,
        index_inode=now.index_inode if has_index else 0,
        index_size=disk.path_size(place.index) if has_index else 0,
        index_digest=_digest(place.index) if has_index else 0,
    )
    superblock.write(opened.fd, sealed)
    return has_index


def shrink_index(place: Place, opened: Opened, pause_writers: Callable[[], AbstractContextManager[object]]) -> Opened:
    """Replace the index by a copy without free pages, unless another process has the store open. Under RECOVER.

    After a kill, the superblock may name the old index. Then the next process rebuilds it.
    """
    try:
        if not opened.locks.open.try_exclusive():
            return opened
        with pause_writers():
            now = superblock.read_existing(opened.fd, str(place.path))
            if now.state is SuperblockState.OPEN and opened.environment.shrink(place.index, place.new_index):
                now = now._replace(index_inode=_inode(place.index), index_size=disk.path_size(place.index))
                superblock.write(opened.fd, now._replace(generation=now.generation + 1))
            return opened._replace(superblock=now)
    finally:
        opened.locks.open.share()


def mark_failed(place: Place, fd: int) -> None:
    """Durably record that a failed flush cannot be repaired: the next process to open the store alone rebuilds it."""
    now = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, now._replace(state=SuperblockState.FAILED, generation=now.generation + 1))

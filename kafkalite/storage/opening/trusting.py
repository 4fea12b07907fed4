"""Decides whether an index matches its journal, and so needs no rebuild.

The decision precedes LMDB because opening a torn LMDB file can abort the process. After a machine crash the index is
never trusted: it is not synced, so its pages may be of different ages.

If the index of a cleanly closed store is rebuilt, the superblock cannot name the new one. So the file
`index-seal` has the superblock as it would be with that index. It spares later readers the rebuild, and says
that a new era is due. It counts only for the very clean end that it was made from.

An archive of a running store has files of different moments, and extracting it in place may give them their old inodes.
So the first process creates the empty file `run/session`, and an open superblock has that file's ctime, which no
program can restore. If it differs, as it also does after `chown`, the store counts as a copy: its index is rebuilt
from the checkpoint, and its whole journal verified.

A commit enters the index only after its frames are written. So a kill cannot tear a commit that the index has, and a
journal that lacks it is damaged (`written_end`).
"""

import contextlib
from operator import attrgetter
from pathlib import Path
from typing import Final

import lmdb

from kafkalite.config import MIB
from kafkalite.errors import CorruptRecordError, StoreFailedError, StoreVersionError
from kafkalite.formats.records.checksum import hash_parts
from kafkalite.storage.index import index
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage, read_leftover_page

NO_BOOT_ID: Final = bytes(16)
MAX_DIGESTED_BYTES: Final = 4 * MIB
"""The superblock has a digest of the contents of an index up to this size, and of the size and time of a larger one."""
DIGEST_CHUNK_BYTES: Final = MIB // 4
"""The index is hashed in chunks of this size, which stay in the CPU's cache and need no new pages."""


def is_trusted(place: Place, fd: int, block: Superblock) -> bool:
    """Return whether the index matches the superblock and the journal, so that it needs no rebuild.

    Raises `CorruptRecordError` if the journal has lost commits that a rebuild would take for a torn write.
    """
    block = read_index_superblock(place, block) or block
    positions = _positions_of_own_index(place, fd, block)
    return positions is not None and _is_journal_end(place, block, positions)


def written_end(place: Place, block: Superblock) -> int:
    """Return the position before which no write can be torn, if a store's processes were only killed; else 0."""
    is_replica = block.copy != 0
    if block.has_clean_end or is_replica:
        return 0

    with disk.opened(place.file, write=False) as fd:
        positions = _positions_of_own_index(place, fd, block)
        if positions is None or _is_journal_ahead(place, block, positions.tail, positions.chain):
            return 0
    return _written_end(place, block, positions)


def _written_end(place: Place, block: Superblock, positions: Positions) -> int:
    """Return the `written_end` of a store whose index was left by a kill, and has these positions."""
    page_contents = read_leftover_page(place.run)
    if not page_contents:
        return positions.durable
    with contextlib.closing(SharedPage(None, page_contents)) as page:
        flushed_end, flush_due_ns = page.flush_state()

    # Unflushed frames are only in the page cache. A flush that failed, or did not finish, may have dropped them.
    may_have_failed = positions.flush_failed or flush_due_ns
    # So may a disk that was unplugged, which goes unnoticed unless its file system numbers its mounts.
    may_be_remounted = block.mount in (0, disk.OVERLAY_MOUNT)
    if may_have_failed or may_be_remounted:
        return max(positions.durable, flushed_end)
    return positions.tail


def _positions_of_own_index(place: Place, fd: int, block: Superblock) -> Positions | None:
    """Return the positions in the index; None unless it is the one that the superblock describes, and is complete."""
    device, journal_inode = disk.identity(fd)
    index_identity = disk.path_identity(place.index)
    if index_identity is None or block.index_schema != index.SCHEMA or block.state is SuperblockState.FAILED:
        return None

    # The files must be those that the superblock describes, not truncated ones or copies.
    if disk.path_size(place.index) < block.index_size:
        return None
    _, index_inode = index_identity
    if (block.device, block.journal_inode, block.index_inode) != (device, journal_inode, index_inode):
        return None

    # The index is not synced while the store is open, so without a clean end it is complete only in the page cache.
    if not block.has_clean_end and (not is_cache_kept(fd, block) or is_live_copy(place, fd, block)):
        return None
    if block.index_digest and block.index_digest != _digest(place.index):
        return None

    # The index is opened last, because a torn LMDB file can abort the process.
    return _positions_in_index(place)


def is_live_copy(place: Place, fd: int, block: Superblock) -> bool:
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


def _is_journal_end(place: Place, block: Superblock, positions: Positions) -> bool:
    """Return whether the tail and chain of an index agree with the journal."""
    end = JournalEnd(positions.tail, positions.chain)
    if block.has_clean_end:
        return end == (block.tail, block.tail_chain)

    # A replica's index may lag its journal.
    is_replica = block.copy != 0
    if is_replica:
        return True
    if _has_last_commit(place, block, end):
        return not _is_journal_ahead(place, block, *end)

    if not disk.exists(place.session):
        # The store was closed, and has lost its clean end (see `is_live_copy`). A rebuild would take the damaged
        # commits for a torn write, and drop them in silence.
        raise CorruptRecordError(
            f"a superblock and the last commit of {place.path} are damaged: restore a backup, or keep the intact "
            "records with `kafkalite repair`"
        )
    if end.position <= _written_end(place, block, positions):
        raise CorruptRecordError(
            f"the last commit of {place.path}, which ends at byte {segment.byte_of(end.position)} of segment "
            f"{segment.number_of(end.position)}, was written completely, but is now damaged or missing. Nothing was "
            "changed: restore a backup, or keep the intact records with `kafkalite repair`"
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


def is_cache_kept(fd: int, block: Superblock) -> bool:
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


def read_index_superblock(place: Place, block: Superblock) -> Superblock | None:
    """Read `place.index_superblock`; None unless the index was rebuilt at the clean end of `block`."""
    if not block.has_clean_end:
        return None
    try:
        index_superblock = superblock.decode(disk.read_file(place.index_superblock, superblock.HALF_SIZE))
    except FileNotFoundError, NotADirectoryError, PermissionError, StoreVersionError:
        return None

    identity_of = attrgetter("store_id", "write_number", "tail", "tail_chain")
    if index_superblock is None or identity_of(index_superblock) != identity_of(block):
        return None
    return index_superblock


def write_index_superblock(place: Place, fd: int, block: Superblock) -> None:
    """Record that `place.new_index`, which is on disk, belongs to the cleanly closed store."""
    device, inode = disk.identity(fd)
    index_superblock = block._replace(
        device=device,
        journal_inode=inode,
        index_inode=inode_of(place.new_index),
        index_schema=index.SCHEMA,
        index_size=disk.path_size(place.new_index),
        index_digest=durable_digest(place.new_index),
    )
    with disk.opened(place.index_superblock, write=True, create=place.access()) as file_fd:
        disk.write(file_fd, [superblock.encode(index_superblock)], 0, superblock.HALF_SIZE)
        disk.flush(file_fd)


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


def durable_digest(path: Path) -> int:
    """Return the `_digest` of a synced index, as it will also be after a power failure."""
    if disk.path_size(path) > MAX_DIGESTED_BYTES:
        # LMDB's sync leaves out the modification time.
        with disk.opened(path, write=True) as fd, disk.translated(f"cannot flush {path}"):
            disk.flush_with_times(fd)
    return _digest(path)


def _positions_in_index(place: Place) -> Positions | None:
    """Return the positions in the index; None if it is not an index, or shorter than the pages that it counts."""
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
    except lmdb.Error, StoreFailedError:
        return None
    finally:
        # `Index.close` would read pages, which may be missing. And Ctrl-C cannot prevent a direct call of C code.
        environment.env.close()

    if row is None or len(row) != index.POSITIONS_ROW.size:
        return None
    return Positions(*index.POSITIONS_ROW.unpack(row))


def inode_of(path: Path) -> int:
    """Return a file's inode, or 0 if there is no such file."""
    identity = disk.path_identity(path)
    if identity is None:
        return 0
    _, inode = identity
    return inode

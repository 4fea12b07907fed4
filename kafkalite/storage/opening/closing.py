"""Closes a store, and shrinks its index. Both need to know whether this process is the only one that has it open.

After a write, the last process to close the store flushes it, syncs the index and records a new clean end.
"""

import contextlib
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial

from kafkalite.errors import StoreFullError, StoreGoneError, StoreLocationError, StorePermissionError
from kafkalite.storage.index import index
from kafkalite.storage.journal import mounts, superblock
from kafkalite.storage.journal.place import Place, resolve
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.storage.opening import trusting
from kafkalite.storage.opening.opened import OPEN_TIMEOUT, Opened
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage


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
    except StoreGoneError, StoreLocationError:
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
        return block.has_clean_end and trusting.inode_of(place.index) == opened.superblock.index_inode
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
        if trusting.inode_of(place.index) == block.index_inode:
            closed_block = closed_block._replace(
                index_size=disk.path_size(place.index), index_digest=trusting.durable_digest(place.index)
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

    if has_index and disk.exists(place.index_superblock):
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
                    block = block._replace(
                        index_inode=trusting.inode_of(place.index), index_size=disk.path_size(place.index)
                    )
                    next_block = block._replace(write_number=block.write_number + 1)
                    opened.journal.overwrite(partial(superblock.write, opened.fd, next_block))
            return opened._replace(superblock=block)
    finally:
        opened.locks.open.share()

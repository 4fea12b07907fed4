"""Replaces an index that is not trusted. `storage.recovery` derives the new one from the journal."""

from kafkalite.errors import CorruptRecordError, StoreFailedError
from kafkalite.runtime.log import log
from kafkalite.storage import recovery
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.journal import index_directory, superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening import marking, trusting
from kafkalite.storage.rebuild_progress import RebuildProgress
from kafkalite.system import disk, permissions


def rebuild_index(
    place: Place, fd: int, block: Superblock, steps: memoryview | None = None, *, is_copy: bool = False
) -> Superblock:
    """Rebuild the index: after a power cut or in a live copy from the checkpoint, otherwise from the whole journal.

    The index gets its name only when it is complete. Returns the superblock with the new era, without writing it.
    `steps` is the counter in the shared page that shows other processes the progress.
    """
    # These two need the old index's file, so they precede the removal.
    may_resume = _may_use_checkpoint(place, fd, block, is_copy=is_copy)
    reason = _reason_for_rebuild(place, fd, block, is_copy=is_copy)
    remove_index(place)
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
            trusting.write_index_superblock(place, fd, block)
    except BaseException:
        disk.unlink(place.new_index)
        raise

    permissions.apply_access(place.new_index, place.access())
    disk.rename(place.new_index, place.index)
    # The journal's directory has lost the unused segments, and may have gained the index directory.
    for directory in dict.fromkeys((place.index_directory, place.directory)):
        disk.flush_directory(directory)
    return recovered


def remove_index(place: Place) -> None:
    """Delete an index that is not trusted, unopened, with its lock file."""
    for path in (place.index, place.index_lock, place.index_superblock, place.new_index):
        disk.unlink(path)


def _leave_placeholder_for_index(place: Place) -> None:
    """Let a recovery that is interrupted start from the checkpoint again, which it would not after a deleted index."""
    with disk.opened(place.index, write=True, create=place.access()) as fd:
        disk.truncate(fd, 1)


def rebuild_closed(place: Place) -> None:
    """Derive the index of a closed store again, without a new era. Without a clean end, the next opening does that."""
    file = disk.OpenFile(disk.open_file(place.file, write=True))
    block = superblock.read(file.fd, str(place.path))
    remove_index(place)
    disk.unlink(place.checkpoint)
    if block is None or block.state is not SuperblockState.CLOSED_CLEANLY:
        return

    index_directory.prepare(place, place.access())
    rebuild_index(place, file.fd, block)
    closed_block = marking.next_superblock(
        place,
        file.fd,
        block,
        state=SuperblockState.CLOSED_CLEANLY,
        tail=block.tail,
        tail_chain=block.tail_chain,
        index_digest=trusting.durable_digest(place.index),
    )
    superblock.write(file.fd, closed_block)
    disk.unlink(place.index_superblock)


def _may_use_checkpoint(place: Place, fd: int, block: Superblock, *, is_copy: bool) -> bool:
    """Return whether the index is untrusted only because the machine stopped, or the store looks like a live copy.

    Only then may the checkpoint be used. A deleted index needs a scan of the whole journal.
    """
    is_same_file = (block.device, block.journal_inode) == disk.identity(fd)
    has_all_writes = trusting.is_cache_kept(fd, block) and is_same_file and not is_copy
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
    if block.state is SuperblockState.OPEN and not trusting.is_cache_kept(fd, block):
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

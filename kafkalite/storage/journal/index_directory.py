"""The index directory of a single-file store, such as `shop.klite-index/`. A directory store is its own.

It holds nothing that cannot be made again. A user may delete it at any time, so code that adds a file to it while the
store is open calls `create` first.
"""

import contextlib
from pathlib import Path
from typing import Final

from kafkalite.errors import KafkaliteError, StoreLocationError, StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.storage.journal import own_files, superblock
from kafkalite.storage.journal.own_files import IGNORE_FILE_NAME
from kafkalite.storage.journal.place import SUPERBLOCK_NAME, Place
from kafkalite.system import disk, permissions
from kafkalite.system.access import FileAccess

IGNORE_EVERYTHING: Final = own_files.SIGNATURE + b"\n*\n"


def prepare(place: Place, access: FileAccess) -> None:
    """Make the directory ready for a store that no other process has open, and remove what cannot be used in it."""
    prepare_directory(place, access)
    remove_unusable_files(place, access)


def prepare_directory(place: Place, access: FileAccess) -> None:
    """Make sure that the directory exists, and that this user can add files to it."""
    if place.is_directory:
        return

    refuse_other_use(place)
    _discard_if_foreign(place, access)
    create(place, access)


def refuse_other_use(place: Place) -> None:
    """Raise `StoreLocationError` if something else has the directory's name."""
    if place.is_directory:
        return

    if _is_store(place.index_directory):
        raise StoreLocationError(
            f"{place.path} keeps its index in {place.index_directory}, which is another store: rename one of them"
        )
    if not _may_be_index_directory(place.index_directory, place):
        if own_files.has_old_index(place):
            raise superblock.OldFormatError(
                f"{place.path} has the index of an earlier release, which must be rebuilt: connect to it once for "
                f"writing, or run `kafkalite repair {place.path}`"
            )
        raise own_files.in_the_way_error(place.index_directory, place)


def remove_unusable_files(place: Place, access: FileAccess) -> None:
    """Remove the index files that belong to another user, or have another hard link."""
    for index_file in place.index_files:
        # A file with another hard link could not be written. The index is replaced anyway, unless it is this store's.
        is_linked = index_file != place.index and disk.has_other_links(index_file)
        if is_linked or permissions.is_foreign(index_file, access):
            with contextlib.suppress(StorePermissionError):
                disk.unlink(index_file)


def create(place: Place, access: FileAccess) -> None:
    """Create the directory unless it exists, with the store's permissions and a file that makes Git ignore it."""
    ignore_file = place.index_directory / IGNORE_FILE_NAME
    if place.is_directory or disk.path_size(ignore_file):
        return

    # The directory is shared while it is still empty, so that another user can remove it after a kill.
    disk.make_directory(place.index_directory, 0o700)
    permissions.apply_to_directory(place.index_directory, access)

    # A power failure may have left the file empty.
    disk.unlink(ignore_file)
    with disk.opened(ignore_file, write=True, create=access) as fd, disk.translated(f"cannot write {ignore_file}"):
        disk.write(fd, [IGNORE_EVERYTHING], 0, len(IGNORE_EVERYTHING))
        # This file proves whose directory it is, whatever a power failure makes of the files that follow it.
        disk.flush(fd)
    disk.flush_directory(place.index_directory)


def _discard_if_foreign(place: Place, access: FileAccess) -> None:
    """Get rid of another user's directory whose permissions are not the store's, which only that user could correct.

    It was made before the store was shared, or by a stranger who could then replace the index. It is renamed, because
    this user may be unable to empty it.
    """
    discarded = place.foreign_index_directory
    _remove_discarded(place)
    if permissions.is_foreign(place.index_directory, access):
        if not _may_be_index_directory(discarded, place):
            raise own_files.in_the_way_error(discarded, place)
        disk.rename(place.index_directory, discarded)
        _remove_discarded(place)


def _remove_discarded(place: Place) -> None:
    if _may_be_index_directory(place.foreign_index_directory, place):
        disk.remove_files(place.foreign_index_directory)


def _may_be_index_directory(directory: Path, place: Place) -> bool:
    """Like `own_files.is_index_directory`, but accept one that this user may not read, and so cannot empty."""
    try:
        return own_files.is_index_directory(directory, place)
    except PermissionError:
        return not disk.may_write(directory)


def _is_store(path: Path) -> bool:
    if disk.is_dir(path):
        return disk.exists(path / SUPERBLOCK_NAME)
    with interrupts.suppress(OSError, KafkaliteError):
        return disk.read_file(path, len(superblock.MAGIC)) == superblock.MAGIC
    return False

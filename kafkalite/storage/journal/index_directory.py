"""The index directory of a single-file store, such as `shop.klite-index/`. A directory store is its own.

It holds nothing that cannot be made again. A user may delete it at any time, so code that adds a file to it while the
store is open calls `create` first.
"""

import contextlib
import glob
from pathlib import Path
from typing import Final

from kafkalite.errors import KafkaliteError, StoreLocationError, StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import DESTINATION_GLOB, SUPERBLOCK_NAME, Place
from kafkalite.system import disk, member_file, permissions, shared_page
from kafkalite.system.access import FileAccess

IGNORE_FILE_NAME: Final = ".gitignore"
IGNORE_EVERYTHING: Final = b"# kafkalite creates this directory, and can rebuild it from the store.\n*\n"
_OLD_SUFFIXES: Final = ("-index-lock", "-index-new", "-index-seal", "-index-checkpoint", "-index-reserve")
"""In the old layout, the files of the index directory lay beside the store, and began with its name."""


def prepare(place: Place, access: FileAccess) -> None:
    """Make the directory ready for a store that no other process has open, and remove what cannot be used in it."""
    prepare_directory(place, access)
    remove_unusable_files(place, access)


def prepare_directory(place: Place, access: FileAccess) -> None:
    """Make sure that the directory exists, and that this user can add files to it."""
    if place.is_directory:
        return

    if _is_store(place.index_directory):
        raise StoreLocationError(
            f"{place.path} keeps its index in {place.index_directory}, which is another store: rename one of them"
        )
    _remove_old_layout(place)
    _discard_if_foreign(place, access)
    create(place, access)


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


def _discard_if_foreign(place: Place, access: FileAccess) -> None:
    """Get rid of another user's directory whose permissions are not the store's, which only that user could correct.

    It was made before the store was shared, or by a stranger who could then replace the index. It is renamed, because
    this user may be unable to empty it.
    """
    discarded = place.foreign_index_directory
    disk.remove_files(discarded)
    if permissions.is_foreign(place.index_directory, access):
        disk.rename(place.index_directory, discarded)
        disk.remove_files(discarded)


def _remove_old_layout(place: Place) -> None:
    """Remove the auxiliary files that lay beside a store before it had an index directory."""
    old_files = [Path(f"{place.path}{suffix}") for suffix in _OLD_SUFFIXES]
    if place.index_directory.is_file():
        # This is the old index. It goes last, so that after an interruption the uploaders' files are still looked for.
        upload_pattern = f"{glob.escape(place.index_directory.name)}-upload-{DESTINATION_GLOB}"
        old_files += [*place.directory.glob(upload_pattern), place.index_directory]

        # Without an old index, a directory of this name is the user's, whatever it contains.
        old_run_directory = Path(f"{place.path}-run")
        if _is_run_directory(old_run_directory):
            disk.remove_files(old_run_directory)

    for old_file in old_files:
        if old_file.is_file() and not _is_store(old_file):
            disk.unlink(old_file)


def _is_store(path: Path) -> bool:
    if path.is_dir():
        return disk.exists(path / SUPERBLOCK_NAME)
    with interrupts.suppress(OSError, KafkaliteError):
        return disk.read_file(path, len(superblock.MAGIC)) == superblock.MAGIC
    return False


def _is_run_directory(path: Path) -> bool:
    """Return whether a path is a directory that is empty, or has what the processes of a store create first."""
    with interrupts.suppress(OSError):
        names = {entry.name for entry in path.iterdir()}
        return not names or not names.isdisjoint({shared_page.FILE_NAME, member_file.DIRECTORY})
    return False

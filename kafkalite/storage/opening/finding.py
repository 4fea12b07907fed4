"""Finds or creates the file that has the superblock, and refuses a path that is in other use."""

from typing import Final

from kafkalite.errors import NotAStoreError, StoreLocationError, StoreNotFoundError
from kafkalite.storage.journal import index_directory, mounts, replacement, superblock, unwritable
from kafkalite.storage.journal.place import DISCARDED_NAME, SUPERBLOCK_NAME, Place
from kafkalite.system import disk

NEW_STORE_MODE: Final = 0o664
"""Before the umask is applied. All other files of a store get their access from this first one (`Place.access`)."""


def find_file(place: Place, *, create: bool, read_only: bool) -> int:
    """Open the store's file. It is missing for a moment while the store is replaced, and must not be created then."""
    while True:
        identity_before = disk.path_identity(place.file)
        # `finish` waits for a replacement, or completes an interrupted one, and returns whether there was one.
        if replacement.finish(place):
            continue

        try:
            return _open_file(place, create=create and identity_before is None, read_only=read_only)
        except FileNotFoundError, NotAStoreError:
            was_replaced = replacement.finish(place) or disk.path_identity(place.file) != identity_before
            if not was_replaced:
                raise


def _open_file(place: Place, *, create: bool, read_only: bool) -> int:
    """Open or create the file that has the superblock, and return its descriptor. Refuses a path in other use."""
    if place.is_directory and disk.is_dir(place.path) and not disk.exists(place.file):
        names = place.entries()
        if DISCARDED_NAME in names:
            raise StoreNotFoundError(f"the replica {place.path} is waiting for a copy from the leader: try again later")
        # If the superblock has appeared since the check above, another process is creating the store.
        if names and SUPERBLOCK_NAME not in names:
            raise NotAStoreError(
                f"{place.path} is a directory that contains {names[0]!r}, not a kafkalite store: choose a new or "
                "empty path, such as a subdirectory"
            )

    if disk.exists(place.file):
        _check_is_store_file(place)
        mounts.refuse_overlay(place)
    elif not create:
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path, or open it with create=True")
    else:
        _check_parent(place)
        disk.make_directory(place.directory)
    # This precedes the creation of the store's file, and the correction of the index directory's permissions.
    index_directory.refuse_other_use(place)

    linked_file = unwritable.linked_file(place)
    if linked_file and not read_only:
        raise disk.hard_link_error(linked_file)

    writable = not read_only or (disk.may_write(place.file) and not linked_file)
    return disk.open_file(place.file, write=writable, create=create and writable, mode=NEW_STORE_MODE)


def _check_parent(place: Place) -> None:
    """Refuse to create the directory above a store: it may be misspelled, or a volume that is not mounted."""
    parent = place.path.parent
    if not disk.exists(parent):
        raise StoreLocationError(
            f"cannot create the store {place.path}, because there is no directory {parent}: check the path, or create "
            "that directory first"
        )


def _check_is_store_file(place: Place) -> None:
    if not disk.is_file(place.file):
        raise NotAStoreError(f"{place.file} is not a regular file: choose a new or empty path")
    if not place.is_directory and place.file.name == SUPERBLOCK_NAME:
        raise NotAStoreError(f"{place.file} is a part of the store {place.directory}: open that directory instead")

    # Another format may have other files beside it, so it is refused before any of those is examined.
    with disk.opened(place.file, write=False) as fd:
        superblock.refuse_other_format(fd, str(place.path))

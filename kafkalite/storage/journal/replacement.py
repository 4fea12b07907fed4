"""Replacing a closed store by another one, without an atomic exchange of names: for vacuum, repair and migration.

The new store is complete and on disk as NAME.replacing. The directory is flushed after each of the first three phases:

    1  the empty file NAME.replacing-intent is created and locked; then the old store's file is closed
    2  the old store is renamed, and then the index of a single file is moved along, or else removed
    3  NAME.replacing is renamed to NAME
    4  unless a repair keeps it, the old store is removed; then the intent file is

Any process that finds an intent file waits for its lock, and finishes the work. If NAME is missing, it does phase 3.
Otherwise phase 2 has not happened, or phase 3 has. So it never displaces a store, whatever a user has put there.

Windows cannot rename a directory with an open file, so the store's own locks are released before phase 2, and the
intent file excludes other processes instead. It is created under RECOVER, and whoever acquires RECOVER checks
`is_current`.
"""

import contextlib
import os
from collections.abc import Callable, Iterator
from typing import Final

from kafkalite.errors import KafkaliteError, StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.storage.journal import index_directory, own_files
from kafkalite.storage.journal.place import SUPERBLOCK_NAME, Place, refuse_shared, resolve
from kafkalite.system import descriptors, disk
from kafkalite.system.access import FileAccess
from kafkalite.system.locks import FIRST_BYTE, ProcessLock

TIMEOUT: Final = 60.0
"""Seconds to wait for another process to finish a replacement."""


def locate(target: str | os.PathLike[str], *, may_be_shared: bool = False) -> Place:
    """Like `resolve`, after finishing a replacement. While a store's name is missing, its layout is not known.

    Every use of a store begins here. One that needs no locks, such as writing a backup, passes `may_be_shared`.
    """
    # If descriptors 0 to 2 were free, a file of the store could get one of them, and receive the process's output.
    descriptors.fill_standard()
    while True:
        place = resolve(target)
        if not may_be_shared:
            refuse_shared(place)
        # A replacement may have ended since `resolve` ran, which may then have guessed the wrong layout.
        if not finish(place) and place == resolve(target):
            return place


def is_current(place: Place, fd: int) -> bool:
    """Under RECOVER: return whether an open file is the store's, and stays that while the lock is held."""
    # The intent file is checked first. In the other order, a replacement could finish between the checks unnoticed.
    return not _has_intent(place) and disk.identity(fd) == disk.path_identity(place.file)


def finish(place: Place) -> bool:
    """Wait for a replacement in progress, or finish an interrupted one; return whether there was one.

    Raises `StoreBusyError`, `StorePermissionError`.
    """
    if not _has_intent(place):
        return False

    try:
        with (
            disk.translated(f"cannot finish the replacement of {place.path}"),
            _locked_intent(place, create=False) as is_unfinished,
        ):
            if is_unfinished:
                _complete(place)
    except StorePermissionError as error:
        raise StorePermissionError(
            f"the replacement of {place.path} by a vacuum, a repair or a migration has not finished, and this user may "
            f"not finish it: open the store once as a user who may write to {place.intent} and its directory"
        ) from error
    return True


def replace(place: Place, kept_place: Place, release: Callable[[], object]) -> None:
    """Move a store to `kept_place`, and its replacement to its path.

    The caller has sole access to the store. `release` ends that, and closes the last of its files.
    """
    with disk.translated(f"cannot replace {place.path}"), _locked_intent(place, create=place.access()):
        try:
            # The intent file must be durable before the store's name can be missing.
            disk.flush_directory(place.path.parent)
            release()

            disk.rename_new(place.path, kept_place.path)
            if not place.is_directory:
                _move_index_aside(place, kept_place)
        except Exception:
            # If this fails too, the intent file stays, and the next process completes the replacement.
            with interrupts.suppress(KafkaliteError, OSError):
                _complete(place)
            raise
        _complete(place)


def _move_index_aside(place: Place, kept_place: Place) -> None:
    """Take a single file's index away from its path. A damaged original keeps it, and can only be read with it."""
    if kept_place.path != place.replaced and disk.exists(place.index):
        index_directory.create(kept_place, kept_place.access())
        disk.rename(place.index, kept_place.index)
    for index_file in place.index_files:
        disk.unlink(index_file)


def _has_intent(place: Place) -> bool:
    return disk.exists(place.intent) and not _is_intent_name_taken(place)


def _is_intent_name_taken(place: Place) -> bool:
    """Return whether the name of the intent file, which is always empty, is that of a user's file."""
    return disk.is_dir(place.intent) or disk.path_size(place.intent) > 0


def refuse_other_use(place: Place) -> None:
    """Raise `StoreLocationError` if a name that every replacement needs has something that is not the store's."""
    if _is_intent_name_taken(place):
        raise own_files.in_the_way_error(place.intent, place)
    own_files.require_copy(place.replacement, place, own_files.store_ids(place.path))


@contextlib.contextmanager
def _locked_intent(place: Place, *, create: bool | FileAccess) -> Iterator[bool]:
    """Lock the intent file for a block, and provide True. Without `create`, provide False if the file is gone.

    `create` is False, or the permissions with which to create the file.
    """
    while create or _has_intent(place):
        try:
            fd = disk.open_file(place.intent, write=True, create=create)
        except FileNotFoundError:
            if create:
                raise
            break

        lock = ProcessLock("store's replacement", disk.lock_call(fd, FIRST_BYTE), disk.unlock_call(fd, FIRST_BYTE))
        try:
            lock.take(TIMEOUT)
            # The previous holder may have removed the file, and the lock of a removed file excludes nobody.
            if disk.identity(fd) == disk.path_identity(place.intent):
                yield True
                return
        finally:
            lock.release()  # Closing is not enough: a child that was forked meanwhile has the descriptor and its lock.
            disk.close(fd)
    yield False


def _complete(place: Place) -> None:
    """Rename the new store if the old one has left its path, and clean up. The caller has locked the intent file."""
    if disk.exists(place.replacement) and _vacate(place):
        disk.flush_directory(place.path.parent)
        disk.rename_new(place.replacement, place.path)
    disk.flush_directory(place.path.parent)

    if disk.exists(place.replaced) and disk.exists(place.path) and not disk.exists(place.replacement):
        _remove_replaced(place)
    disk.unlink(place.intent)


def _remove_replaced(place: Place) -> None:
    """Remove the old store, unless something else has its name."""
    own_ids = own_files.store_ids(place.path)
    if disk.is_dir(place.replaced) and not own_ids.isdisjoint(own_files.store_ids(place.replaced)):
        own_files.move_other_entries(place.replaced, place.path)
    if not own_files.is_copy(place.replaced, own_ids):
        return

    if disk.is_dir(place.replaced):
        disk.remove_files(place.replaced)
    else:
        disk.unlink(place.replaced)


def _vacate(place: Place) -> bool:
    """Return whether the store's path is free, after removing an empty file or directory there.

    A process that creates a store makes that empty file first, and gets no further while the intent file exists.
    """
    is_directory = disk.is_dir(place.path)
    file = place.path / SUPERBLOCK_NAME if is_directory else place.path
    if disk.path_size(file):
        return False
    if is_directory and any(entry != file for entry in place.path.iterdir()):
        return False

    if disk.exists(file):
        disk.unlink(file)
    if is_directory:
        disk.remove_directory(place.path)
    return True

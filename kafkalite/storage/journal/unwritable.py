"""Stores that this user may not write: what can be read, and which permission is missing for the rest.

A process that reads an open store must write: it registers each snapshot in LMDB's lock file, so that writers do not
reuse the snapshot's pages. So a user who may only read can open only a *sealed* store, one that was closed cleanly, and
does so without locks. Whoever writes to the store changes the superblock first, and each snapshot is valid only
if the superblock is the same before and after it. If the index is missing or not trusted, as in a copy, the reader
derives a private one.
"""

import errno
from typing import Final

from kafkalite import interrupts
from kafkalite.errors import StoreFailedError, StorePermissionError
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.system import disk, permissions
from kafkalite.system.access import READ, SEARCH, WRITE, RequiredPermission
from kafkalite.system.locks import is_store_open
from kafkalite.system.shared_page import FILE_NAME

MAX_NAMED_PATHS: Final = 6


class LocksNeededError(PermissionError):
    """The store cannot be read without locks; the message says why. `explained` turns it into the user's error."""


def applies(place: Place) -> bool:
    """Return whether this user has to read the store without locks."""
    if not disk.may_write(place.file):
        return True
    # A sealed store has no LMDB lock file, so opening it with locks has to create one.
    return not place.index_lock.exists() and not disk.may_write(place.directory)


def is_readable(place: Place) -> bool:
    """Return whether this user may read all files of the store."""
    return not _missing_permissions(place, write=False)


def why_locks_are_needed(fd: int) -> str:
    """Say why a store that is in use or not sealed cannot be read without locks. The caller shares RECOVER."""
    if is_store_open(fd):
        return "another process has it open, and reading a store that is in use requires write permission for its locks"
    return "it was not closed cleanly, so a user with write permission must open and close it first"


class explained:  # noqa: N801  (used like a function)
    """Replace any denied access in a block that opens a store with an error that says what is missing.

    This is not a generator: on Python 3.12 and 3.13 its frame would form a cycle with the error, and keep files open.
    """

    def __init__(self, place: Place, *, read_only: bool) -> None:
        self._place = place
        self._read_only = read_only

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, PermissionError) or (isinstance(error, OSError) and error.errno == errno.EROFS):
            interrupts.reraise()
            raise _permission_error(self._place, error, read_only=self._read_only) from error


def _permission_error(place: Place, error: OSError, *, read_only: bool) -> StorePermissionError:
    """Return the error for a store that failed to open: which permissions are missing, and how to grant them."""
    can_read = is_readable(place)
    # A reader needs write permissions too if reading was not the problem, or if it would use the store's locks.
    needs_write = not read_only or can_read or disk.may_write(place.file)
    missing = _missing_permissions(place, write=needs_write)

    purpose = "" if read_only else " for writing"
    problem = f"user {permissions.user_name()} cannot open {place.path}{purpose}: "
    if not missing:
        return StorePermissionError(f"{problem}{error}; check the access control lists and the security policy")
    if isinstance(error, LocksNeededError):
        problem += f"{error}. "

    if can_read and disk.is_read_only_mount(missing[0].path):
        advice = "Its file system is mounted read-only: mount it for writing, or use a writable location"
    else:
        advice = f"Permission denied: {_describe(missing)}. {permissions.how_to_grant(_grants_for(place, missing))}"
    if disk.exists(place.file) or not can_read:
        advice += f". Alternatively, have its owner run `kafkalite serve {place.path}`, and connect to that server"
    return StorePermissionError(problem + advice)


def refuse_changed(place: Place, fd: int, superblock_at_open: Superblock) -> None:
    """Raise `StoreFailedError` if the store is no longer the sealed one that was opened without locks."""
    if superblock.read(fd, str(place.path)) != superblock_at_open:
        raise StoreFailedError(
            f"{place.path} was opened for writing by another process since this one opened it without write "
            "permission, and so without locks: close it, and open it again when that process has closed it. To read "
            f"while others write, user {permissions.user_name()} needs write permission, or `kafkalite serve`"
        )

    if disk.path_identity(place.file) != disk.identity(fd):
        raise StoreFailedError(
            f"{place.path} was moved, deleted or replaced since this process opened it without write permission, and "
            "so without locks: close it and open it again"
        )


def _missing_permissions(place: Place, *, write: bool) -> list[RequiredPermission]:
    """Return the permissions that this user lacks to read the store, or to use it along with other processes.

    `place.path` is the store: a directory, or a single file. `place.directory` contains the store's files, so it is
    that directory, or the single file's parent. `place.file` has the superblock, and `place.run` is the directory
    through which running processes coordinate.
    """
    visible_directories = [path for path in (*reversed(place.directory.parents), place.directory) if disk.exists(path)]
    innermost = visible_directories[-1]
    is_store_itself = innermost == place.path
    if not disk.may_access(innermost, SEARCH) and not is_store_itself:
        # A directory above the store blocks the way, so nothing else can be examined. The store's own directory needs
        # more than SEARCH, so it is reported below, with all that it lacks.
        return [RequiredPermission(innermost, SEARCH)]

    mode = READ | WRITE if write else READ
    files = [place.file, place.index]
    if place.is_directory and disk.may_access(place.path, READ | SEARCH):
        files += sorted(place.path.glob("*.segment"))
    needs = [RequiredPermission(path, mode) for path in files]

    if write:
        needs += [
            RequiredPermission(place.index_lock, mode),
            RequiredPermission(place.run, mode | SEARCH),
            RequiredPermission(place.run / FILE_NAME, mode),
        ]
    # A writer creates files in the directory. A reader lists it only if it is the store, to find the segments.
    if write or is_store_itself:
        needs.append(RequiredPermission(innermost, mode | SEARCH))

    unmet_needs = [permissions.missing_permissions(need) for need in needs if disk.exists(need.path)]
    return [need for need in unmet_needs if need.mode]


def _describe(missing: list[RequiredPermission]) -> str:
    description = "this user lacks " + ", ".join(map(str, missing[:MAX_NAMED_PATHS]))
    if len(missing) > MAX_NAMED_PATHS:
        description += f", and permissions on {len(missing) - MAX_NAMED_PATHS} more files"
    return description


def _grants_for(place: Place, missing: list[RequiredPermission]) -> list[RequiredPermission]:
    """Return what to grant. The files in the store's own directories come and go, so these are granted as a whole."""
    tree = place.path if place.is_directory else place.run
    needs_inside = [need for need in missing if need.path.is_relative_to(tree)]
    if not needs_inside:
        return missing

    mode = READ | SEARCH
    if any(need.mode & WRITE for need in needs_inside):
        mode |= WRITE
    needs_outside = [need for need in missing if need not in needs_inside]
    return [*needs_outside, RequiredPermission(tree, mode, is_recursive=True)]

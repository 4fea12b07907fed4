"""Stores that this process may not write: what can be read, and which permission is missing for the rest.

That is a store for which this user lacks the permission, one on read-only media, and one whose journal has several hard
links, as an incremental backup makes them.

A process that reads an open store must write: it registers each snapshot in LMDB's lock file, so that writers do not
reuse the snapshot's pages. So such a store can be read only while no other process has it open, and is read without
locks. Whoever writes to the store changes the superblock first, and each snapshot is valid only if the superblock is
the same before and after it. If the index is missing or not trusted, as in a copy, the reader derives a private one.
"""

import errno
from contextlib import suppress
from pathlib import Path
from typing import Final

from kafkalite.errors import StoreFailedError, StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.storage.journal import frame, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.system import disk, permissions
from kafkalite.system.access import READ, SEARCH, WRITE, RequiredPermission
from kafkalite.system.shared_page import FILE_NAME

MAX_NAMED_PATHS: Final = 6


class LocksNeededError(PermissionError):
    """The store cannot be read without locks; the message says why. `explained` turns it into the user's error."""


def applies(place: Place) -> bool:
    """Return whether this user has to read the store without locks."""
    if not disk.may_write(place.file) or linked_file(place):
        return True

    # A cleanly closed store has no LMDB lock file, so opening it with locks has to create one, and perhaps its
    # directory.
    directory = place.index_directory if disk.is_dir(place.index_directory) else place.directory
    return not disk.exists(place.index_lock) and not disk.may_write(directory)


def linked_file(place: Place) -> Path | None:
    """Return a file of the journal that has several hard links, if there is one."""
    return next(filter(disk.has_other_links, place.journal_files()), None)


def is_readable(place: Place) -> bool:
    """Return whether this user may read all files of the store."""
    return not _missing_permissions(place, write=False)


def in_use_error(place: Place) -> Exception:
    """Return the error for a store that cannot be read without locks, because another process has it open."""
    if file := linked_file(place):
        return disk.hard_link_error(file)
    return LocksNeededError(
        "another process has it open, and reading a store that is in use requires write permission for its locks"
    )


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


class ChangeDetector:
    """Notices when a process writes to a store that this one reads without locks."""

    def __init__(self, place: Place, fd: int, block: Superblock, journal: Journal, tail: int) -> None:
        self._place = place
        self._fd = fd
        self._block = block
        self._journal = journal
        self._tail = tail
        self._bytes_at_tail = self._read_tail()

    def _read_tail(self) -> bytes:
        """Return the bytes that the next commit would overwrite, unless the superblock is sure to change before.

        A store without a clean end may have a writer whose locks cannot be seen from here, as through another kind of
        mount.
        """
        if self._block.has_clean_end:
            return b""
        fd, start, _keep_open = self._journal.segments.open(segment.number_of(self._tail), write=False)
        return disk.read(fd, frame.HEADER_SIZE, start + segment.byte_of(self._tail))

    def _is_unchanged(self) -> bool:
        if superblock.read(self._fd, str(self._place.path)) != self._block:
            return False
        with suppress(FileNotFoundError):  # A writer may have removed the segment.
            return self._read_tail() == self._bytes_at_tail
        return False

    def refuse_changed(self) -> None:
        """Raise `StoreFailedError` if the store is no longer the one that was opened."""
        path = self._place.path
        if disk.path_identity(self._place.file) != disk.identity(self._fd):
            raise StoreFailedError(
                f"{path} was moved, deleted or replaced since this process opened it without write permission, and "
                "so without locks: close it and open it again"
            )

        if not self._is_unchanged():
            raise StoreFailedError(
                f"{path} was opened for writing by another process since this one opened it without write "
                "permission, and so without locks: close it, and open it again when that process has closed it. To "
                f"read while others write, user {permissions.user_name()} needs write permission, or `kafkalite serve`"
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
    files = [place.file]
    if place.is_directory and disk.may_access(place.path, READ | SEARCH):
        files = place.journal_files()
    needs = [RequiredPermission(path, mode) for path in files]

    # A reader can do without the index, and derive a private one.
    if write:
        needs += [
            RequiredPermission(place.index, mode),
            RequiredPermission(place.index_lock, mode),
            RequiredPermission(place.run, mode | SEARCH),
            RequiredPermission(place.run / FILE_NAME, mode),
        ]
        # A writer creates files in the index directory, or else creates that directory.
        directory = place.index_directory if disk.exists(place.index_directory) else innermost
        needs.append(RequiredPermission(directory, mode | SEARCH))
    elif is_store_itself:
        # A reader lists the directory to find the segments.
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
    tree = place.index_directory
    needs_inside = [need for need in missing if need.path.is_relative_to(tree)]
    if not needs_inside:
        return missing

    mode = READ | SEARCH
    if any(need.mode & WRITE for need in needs_inside):
        mode |= WRITE
    needs_outside = [need for need in missing if need not in needs_inside]
    return [*needs_outside, RequiredPermission(tree, mode, is_recursive=True)]

"""Applies a store's permissions to its existing files. `disk.open_file` does so for the files that it creates.

Root does this in directories that another user controls. So nothing here follows a link.
"""

import contextlib
import os
import stat
from pathlib import Path

from kafkalite.system import disk
from kafkalite.system.disk import Access


def correct(path: Path, access: Access, directory: int | None = None) -> None:
    """Apply this access to a file, a socket or a directory tree, as far as permitted.

    With `directory`, a descriptor, `path` is relative to it.
    """
    with contextlib.suppress(OSError, NotImplementedError):  # gone, or another user's
        status = os.stat(path, dir_fd=directory, follow_symlinks=False)
        is_directory = stat.S_ISDIR(status.st_mode)
        wanted = access.mode_for(is_directory=is_directory), access.uid, access.gid
        if not is_directory and (status.st_nlink > 1 or (status.st_mode & 0o777, *status[4:6]) == wanted):
            return
        if stat.S_ISSOCK(status.st_mode):
            uid = -1 if os.geteuid() else access.uid
            os.chown(path, uid, access.gid, dir_fd=directory, follow_symlinks=False)
            os.chmod(path, wanted[0], dir_fd=directory, follow_symlinks=False)
        elif is_directory or stat.S_ISREG(status.st_mode):
            fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=directory)
            try:
                if os.path.samestat(status, os.fstat(fd)):
                    disk.grant(fd, access)
                    for name in os.listdir(fd) if is_directory else ():  # noqa: PTH208  (a Path has no descriptor)
                        correct(Path(name), access, fd)
            finally:
                os.close(fd)


def is_foreign(path: Path, access: Access) -> bool:
    """Return whether a file belongs to another user, and is either not writable or too widely accessible."""
    try:
        found = Access.of(path)
    except FileNotFoundError:
        return False
    if os.geteuid() in (0, found.uid):
        return False
    return not disk.may_write(path) or bool(found.mode & ~access.mode & 0o066)


def of_directory_store(directory: Access, superblock: Access) -> Access:
    """Return the access of a directory store.

    Users may change the permissions of the directory, of its files, or both. The superblock's permissions win, so that
    files that were made private never become readable. But while the superblock is still world-readable, a directory
    that was made private or shared with a group passes on its mode and group.
    """
    mode, gid = superblock.mode, superblock.gid
    is_chosen = directory.mode & 0o077 != 0o055 and not directory.mode & stat.S_IWOTH
    if is_chosen and mode & stat.S_IROTH:
        mode, gid = directory.mode, directory.gid
    for users in (0o070, 0o007):
        if not directory.mode & users & 0o111:
            mode &= ~users
    return Access(mode & 0o666, superblock.uid or directory.uid, gid)

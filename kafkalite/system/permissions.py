"""Applies a store's permissions to its existing files. `disk.open_file` does so for the files that it creates."""

import stat
from pathlib import Path

from kafkalite.system import disk
from kafkalite.system.access import NAMES, FileAccess, RequiredPermission
from kafkalite.system.platform import native

user_name = native.user_name
how_to_grant = native.how_to_grant


def missing_permissions(need: RequiredPermission) -> RequiredPermission:
    """Return those of the permissions that this user does not have."""
    return need._replace(mode=sum(bit for bit in NAMES if need.mode & bit and not disk.may_access(need.path, bit)))


def apply_access(path: Path, access: FileAccess) -> None:
    """Apply this access to a file or a directory tree, as far as permitted. This follows no link."""
    native.grant_all(path, access)


def is_foreign(path: Path, access: FileAccess) -> bool:
    """Return whether a file belongs to another user, and is either not writable or too widely accessible."""
    try:
        found = disk.access_of(path)
    except FileNotFoundError:
        return False
    if native.user_id() in (0, found.uid):
        return False
    return not disk.may_write(path) or bool(found.mode & ~access.mode & 0o066)


def of_directory_store(directory: FileAccess, superblock: FileAccess) -> FileAccess:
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
    return FileAccess(mode & 0o666, superblock.uid or directory.uid, gid)

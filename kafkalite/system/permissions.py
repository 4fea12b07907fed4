"""Applies a store's permissions to its existing files. `disk.open_file` does so for the files that it creates."""

import stat
from pathlib import Path
from typing import Final

from kafkalite.runtime import interrupts
from kafkalite.system import disk
from kafkalite.system.access import NAMES, READ_WRITE_BITS, ROOT_UID, FileAccess, RequiredPermission
from kafkalite.system.platform import native

_GROUP_AND_OTHERS: Final = stat.S_IRWXG | stat.S_IRWXO
_DEFAULT_DIRECTORY_BITS: Final = 0o055
"""The permissions of the group and of others on a directory that was created with the usual umask, 022."""

user_name = native.user_name
how_to_grant = native.how_to_grant
deny_others = native.deny_others


def missing_permissions(need: RequiredPermission) -> RequiredPermission:
    """Return those of the permissions that this user does not have."""
    missing_bits = 0
    for bit in NAMES:
        if need.mode & bit and not disk.may_access(need.path, bit):
            missing_bits |= bit
    return need._replace(mode=missing_bits)


def apply_access(path: Path, access: FileAccess) -> None:
    """Apply this access to a file or a directory tree, as far as permitted. This follows no link."""
    native.grant_all(path, access)


def apply_to_directory(path: Path, access: FileAccess) -> None:
    """Apply this access to a directory, as far as permitted, but not to the files in it."""
    with interrupts.suppress(OSError):  # The directory may belong to another user.
        fd = native.open_directory(path, None)
        try:
            disk.grant(fd, access)
        finally:
            disk.close(fd)


def is_readable_by_all(access: FileAccess) -> bool:
    """Return whether this access keeps nobody from reading."""
    return bool(access.mode & stat.S_IRGRP and access.mode & stat.S_IROTH)


def is_owner_only(access: FileAccess) -> bool:
    """Return whether this access lets only the owner read."""
    return not access.mode & (stat.S_IRGRP | stat.S_IROTH)


def cannot_deny_others(access: FileAccess) -> bool:
    """Return whether this access lets others read, and only another user may change that."""
    return bool(access.mode & stat.S_IROTH) and native.user_id() not in (ROOT_UID, access.uid)


def is_foreign(path: Path, access: FileAccess) -> bool:
    """Return whether a file belongs to another user, and is either not writable or more accessible than `access`."""
    try:
        file_access = disk.access_of(path)
    except FileNotFoundError, NotADirectoryError:
        return False
    if native.user_id() in (ROOT_UID, file_access.uid):
        return False

    if not disk.may_write(path):
        return True
    extra_bits = file_access.mode & ~access.mode
    return bool(extra_bits & READ_WRITE_BITS & _GROUP_AND_OTHERS)


def of_directory_store(directory: FileAccess, superblock: FileAccess) -> FileAccess:
    """Return the access for the files of a directory store, from that of its directory and of its superblock's file.

    The superblock's file is the one that identifies the store. It stands for all the files here.

    Users may change the permissions of the directory, of its files, or both. The superblock's permissions win, so that
    files that were made private never become readable. But while the superblock is still world-readable, a directory
    that was made private or shared with a group passes on its mode and group.
    """
    has_default_mode = directory.mode & _GROUP_AND_OTHERS == _DEFAULT_DIRECTORY_BITS
    is_private_or_shared = not has_default_mode and not directory.mode & stat.S_IWOTH
    if is_private_or_shared and superblock.mode & stat.S_IROTH:
        mode = directory.mode
        gid = directory.gid
    else:
        mode = superblock.mode
        gid = superblock.gid

    # Users who cannot search the directory get no access to its files.
    if not directory.mode & stat.S_IXGRP:
        mode &= ~stat.S_IRWXG
    if not directory.mode & stat.S_IXOTH:
        mode &= ~stat.S_IRWXO

    # A store that root has created in another user's directory belongs to that user.
    uid = directory.uid if superblock.uid == ROOT_UID else superblock.uid
    return FileAccess(mode & READ_WRITE_BITS, uid, gid)

"""File permissions as values: those that a file has, and those that a user needs."""

import stat
from pathlib import Path
from typing import Final, NamedTuple

# These bits have the same values as in each octal digit of a file's mode, and as in access(2).
READ: Final = 4
WRITE: Final = 2
SEARCH: Final = 1
NAMES: Final = {READ: "read", WRITE: "write", SEARCH: "search"}

ROOT_UID: Final = 0
READ_WRITE_BITS: Final = 0o666
"""The read and write permissions of the owner, the group and others, in a file's mode."""


class FileAccess(NamedTuple):
    """The permission bits, owner and group of a file."""

    mode: int
    uid: int
    gid: int

    def mode_for(self, *, is_directory: bool) -> int:
        """Return the equivalent mode for a file or a directory. The owner can always read and write."""
        file_mode = (self.mode & READ_WRITE_BITS) | stat.S_IRUSR | stat.S_IWUSR
        if not is_directory:
            return file_mode

        # Whoever may read a directory may also search it. Each search bit is two places below its read bit.
        read_bits = file_mode & (stat.S_IRUSR | stat.S_IRGRP | stat.S_IROTH)
        search_bits = read_bits >> 2
        return file_mode | search_bits | (self.mode & stat.S_ISGID)

    def limited_to_readers_of(self, other_mode: int) -> "FileAccess":
        """Return this access, without the group or the others if they may not read a file with `other_mode`."""
        mode = self.mode
        if not other_mode & stat.S_IRGRP:
            mode &= ~stat.S_IRWXG
        if not other_mode & stat.S_IROTH:
            mode &= ~stat.S_IRWXO
        return self._replace(mode=mode)


class RequiredPermission(NamedTuple):
    """Permissions on a file or a directory: a sum of `READ`, `WRITE` and `SEARCH`."""

    path: Path
    mode: int
    is_recursive: bool = False

    def __str__(self) -> str:
        *other_names, last_name = (name for bit, name in NAMES.items() if self.mode & bit)
        if other_names:
            return f"{', '.join(other_names)} and {last_name} permission on {self.path}"
        return f"{last_name} permission on {self.path}"

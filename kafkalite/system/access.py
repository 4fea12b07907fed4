"""File permissions as values: those that a file has, and those that a user needs."""

import stat
from pathlib import Path
from typing import Final, NamedTuple

READ, WRITE, SEARCH = 4, 2, 1
"""As in a file's mode, and in access(2)."""
NAMES: Final = {READ: "read", WRITE: "write", SEARCH: "search"}


class FileAccess(NamedTuple):
    """The permission bits, owner and group of a file."""

    mode: int
    uid: int
    gid: int

    def mode_for(self, *, is_directory: bool) -> int:
        """Return the equivalent mode for a file or a directory. The owner can always read and write."""
        mode = self.mode & 0o666 | 0o600
        return mode | (mode & 0o444) >> 2 | self.mode & stat.S_ISGID if is_directory else mode


class RequiredPermission(NamedTuple):
    """Permissions on a file or a directory: a sum of `READ`, `WRITE` and `SEARCH`."""

    path: Path
    mode: int
    is_recursive: bool = False

    def __str__(self) -> str:
        *others, last = (name for bit, name in NAMES.items() if self.mode & bit)
        return f"{', '.join(others) + ' and ' if others else ''}{last} permission on {self.path}"

"""The rules of Windows for open and mapped files, enforced on Linux. Wine does not enforce all of them.

- A directory cannot be renamed or removed while a file in it is open or mapped, even a deleted one.
- LMDB's files cannot be renamed or deleted while they are open, and no open file can be replaced.
- A mapped file cannot be shortened, and no hole can be punched into any part of it.

A refusal is raised as on Windows. It also fails the block at its end, because the caller may have ignored it. A
refused hole is only counted: the cleaner must expect that.
"""

import contextlib
import errno
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final

import pytest

from kafkalite.system import disk

_LMDB_FILE_NAME: Final = re.compile(r"(.*-)?index(-new)?(-lock)?")
_DELETED_SUFFIX: Final = " (deleted)"
"""Linux appends this to the path of a deleted file in /proc."""


class WindowsRules:
    """Checks the operations of this process against the open files of `pids`."""

    def __init__(self) -> None:
        self.pids = [os.getpid()]
        self.violations: list[str] = []
        self.refused_holes = 0

    def mapped_files(self) -> set[Path]:
        files = set()
        for pid in self.pids:
            for line in Path(f"/proc/{pid}/maps").read_text().splitlines():
                if "/" in line:
                    path = line[line.index("/") :]
                    files.add(Path(path.removesuffix(_DELETED_SUFFIX)))
        return files

    def files_in_use(self) -> set[Path]:
        """Return the files that are open or mapped."""
        files = self.mapped_files()
        for pid in self.pids:
            for link in Path(f"/proc/{pid}/fd").iterdir():
                # The descriptor may have been closed since the directory was listed.
                with contextlib.suppress(FileNotFoundError):
                    path = str(link.readlink())
                    files.add(Path(path.removesuffix(_DELETED_SUFFIX)))
        return files

    def _refuse(self, violation: str) -> None:
        self.violations.append(violation)
        raise PermissionError(errno.EACCES, violation)

    def check_removal(self, path: Path, *_: object, **__: object) -> None:
        """Check that a file or a directory may be deleted, or moved away."""
        files_in_use = self.files_in_use()
        files_inside = [file for file in files_in_use if path in file.parents]
        if files_inside:
            self._refuse(f"{path} is moved or removed while {files_inside[0]} is open")
        if path in files_in_use and _LMDB_FILE_NAME.fullmatch(path.name) and path.exists():
            self._refuse(f"{path} is moved or removed while LMDB has it open")

    def check_rename(self, source: Path, target: Path) -> None:
        self.check_removal(source)
        if target.exists() and target in self.files_in_use():
            self._refuse(f"{target} is replaced while it is open")

    def check_truncate(self, fd: int, size: int) -> None:
        if size < os.fstat(fd).st_size and Path(disk.known_path(fd)) in self.mapped_files():
            self._refuse(f"{disk.known_path(fd)} is truncated while it is mapped")

    def check_punch_hole(self, fd: int, *_: int) -> None:
        if Path(disk.known_path(fd)) in self.mapped_files():
            self.refused_holes += 1
            raise BlockingIOError(errno.EAGAIN, "the file is mapped")


@contextlib.contextmanager
def windows_rules() -> Iterator[WindowsRules]:
    """Enforce the rules for a block, in which segments are read as on Windows."""
    rules = WindowsRules()
    checks: dict[str, Callable[..., None]] = {
        "rename": rules.check_rename,
        "rename_new": rules.check_rename,
        "unlink": rules.check_removal,
        "remove_directory": rules.check_removal,
        "remove_files": rules.check_removal,
        "truncate": rules.check_truncate,
        "punch_hole": rules.check_punch_hole,
    }

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "MAPS_PIN_SPACE", True)
        for name, check in checks.items():
            patch.setattr(disk, name, _checked(check, getattr(disk, name)))
        yield rules
    assert rules.violations == []


def _checked(check: Callable[..., None], function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a replacement for `function` that first passes its arguments to `check`."""

    def call(*arguments: Any, **options: Any) -> Any:
        check(*arguments, **options)
        return function(*arguments, **options)

    return call

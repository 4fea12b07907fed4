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

_LMDB: Final = re.compile(r"(.*-)?index(-new)?(-lock)?")
_DELETED: Final = " (deleted)"


class WindowsRules:
    """Checks the operations of this process against the open files of `pids`."""

    def __init__(self) -> None:
        self.pids = [os.getpid()]
        self.violations: list[str] = []
        self.refused_holes = 0

    def mapped(self) -> set[Path]:
        lines = [line for pid in self.pids for line in Path(f"/proc/{pid}/maps").read_text().splitlines()]
        return {Path(line[line.index("/") :].removesuffix(_DELETED)) for line in lines if "/" in line}

    def held(self) -> set[Path]:
        """Return the files that are open or mapped."""
        found = self.mapped()
        for link in [link for pid in self.pids for link in Path(f"/proc/{pid}/fd").iterdir()]:
            with contextlib.suppress(FileNotFoundError):
                found.add(Path(str(link.readlink()).removesuffix(_DELETED)))
        return found

    def _refuse(self, what: str) -> None:
        self.violations.append(what)
        raise PermissionError(errno.EACCES, what)

    def move(self, path: Path, *_: object, **__: object) -> None:
        held = self.held()
        if inside := [file for file in held if path in file.parents]:
            self._refuse(f"{path} is moved or removed while {inside[0]} is open")
        if path in held and _LMDB.fullmatch(path.name) and path.exists():
            self._refuse(f"{path} is moved or removed while LMDB has it open")

    def rename(self, source: Path, target: Path) -> None:
        self.move(source)
        if target.exists() and target in self.held():
            self._refuse(f"{target} is replaced while it is open")

    def truncate(self, fd: int, size: int) -> None:
        if size < os.fstat(fd).st_size and Path(disk.known_path(fd)) in self.mapped():
            self._refuse(f"{disk.known_path(fd)} is truncated while it is mapped")

    def punch_hole(self, fd: int, *_: int) -> None:
        if Path(disk.known_path(fd)) in self.mapped():
            self.refused_holes += 1
            raise BlockingIOError(errno.EAGAIN, "the file is mapped")


@contextlib.contextmanager
def windows_rules() -> Iterator[WindowsRules]:
    """Enforce the rules for a block, in which segments are read as on Windows."""
    rules = WindowsRules()
    checks: dict[str, Callable[..., None]] = {
        "rename": rules.rename, "rename_new": rules.rename, "unlink": rules.move, "remove_directory": rules.move,
        "remove_files": rules.move, "truncate": rules.truncate, "punch_hole": rules.punch_hole,
    }  # fmt: skip
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(disk, "MAPS_PIN_SPACE", True)
        for name, check in checks.items():
            patch.setattr(disk, name, _checked(check, getattr(disk, name)))
        yield rules
    assert rules.violations == []


def _checked(check: Callable[..., None], function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        check(*arguments, **options)
        return function(*arguments, **options)

    return call

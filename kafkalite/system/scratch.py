"""Scratch directories, for files that one call needs, such as the indexes that `check` compares.

They are in the temporary directory, so that they take no space from the store. A container may have none that is
writable, and then they are beside the store. Each has a file that its process keeps locked. Whoever creates one first
removes those in the same place that are not locked, so the leftovers of killed processes do not accumulate.

Nothing here is part of a store, so it has no fault points.
"""

import atexit
import contextlib
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from kafkalite.errors import StorePermissionError
from kafkalite.runtime import interrupts
from kafkalite.system import disk, permissions
from kafkalite.system.access import FileAccess
from kafkalite.system.platform import native

_PREFIX: Final = "kafkalite-scratch-"
NAME: Final = re.compile(_PREFIX + "[0-9a-f]{16}")


@contextlib.contextmanager
def directory(fallback: Path, get_access: Callable[[], FileAccess]) -> Iterator[Path]:
    """Provide a new directory, and remove it at the end. Raises `StorePermissionError` if no place is writable.

    Inside `fallback`, it gets the store's permissions, so that the store's other users can remove it after a kill.
    """
    import tempfile  # noqa: PLC0415  (slow to import)

    with contextlib.ExitStack() as stack:
        try:
            path = stack.enter_context(_directory_in(Path(tempfile.gettempdir()).resolve(strict=True)))
        except OSError as error:
            interrupts.reraise()
            if not disk.may_write(fallback):
                raise StorePermissionError(
                    f"temporary files can be created neither in {fallback} nor in the temporary directory ({error}): "
                    "set TMPDIR to a writable directory"
                ) from error

            with disk.translated(f"cannot create temporary files in {fallback}"):
                path = stack.enter_context(_directory_in(fallback))
                permissions.apply_access(path, get_access())
        yield path


def remove_abandoned(parent: Path) -> None:
    """Remove the scratch directories that killed processes have left in a directory, as far as this user may."""
    names: list[str] = []
    with interrupts.suppress(OSError):  # A temporary directory need not be readable.
        names = os.listdir(parent)  # noqa: PTH208  (it may have many entries)

    for name in filter(NAME.fullmatch, names):
        with interrupts.suppress(OSError), _claimed(parent / name):
            pass  # Leaving the block removes it.


@contextlib.contextmanager
def _directory_in(parent: Path) -> Iterator[Path]:
    """Create a scratch directory in `parent`, and keep it locked during the block."""
    remove_abandoned(parent)
    while True:
        path = parent / f"{_PREFIX}{disk.random_bytes(8).hex()}"
        path.mkdir(0o700)
        # Until the directory is locked, another process may take it for abandoned.
        with _claimed(path) as is_claimed:
            if is_claimed:
                yield path
                return


@contextlib.contextmanager
def _claimed(path: Path) -> Iterator[bool]:
    """Try to lock a scratch directory, and yield whether that has succeeded. If so, remove it at the end."""
    lock = path / "lock"
    try:
        fd = _open_lock(lock)
    except FileNotFoundError:
        yield False
        return

    is_claimed = False
    try:
        # The previous holder may have removed the file, and the lock of a removed file excludes nobody.
        is_claimed = disk.try_lock(disk.lock_call(fd, 0)) and disk.is_at(fd, lock)
        yield is_claimed
    finally:
        try:
            if is_claimed:
                _remove_contents(path, lock)
        finally:
            disk.close(fd)

        if is_claimed:
            # Windows removes neither a directory with an open file, nor a file that is still mapped.
            with interrupts.suppress(OSError):
                path.rmdir()
            if native.NAME == "Windows" and disk.exists(path):
                atexit.register(disk.remove_files, path)


def _remove_contents(path: Path, lock: Path) -> None:
    """Empty a directory. The lock file goes last, because another process can claim the directory from then on."""
    with interrupts.suppress(OSError):
        parent = native.open_directory(path, None)
        try:
            for name in sorted(native.names_in(parent), key=lambda name: name == lock.name):
                disk.remove_files(path / name, directory=parent)
        finally:
            disk.close(parent)


def _open_lock(lock: Path) -> int:
    """Open or create a lock file, without following a link that a stranger has put in place of its directory."""
    parent = native.open_directory(lock.parent, None)
    try:
        return native.open_file(lock, os.O_RDWR | os.O_CREAT, 0o600, parent)
    finally:
        disk.close(parent)

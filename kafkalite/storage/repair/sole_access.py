"""Sole access to a closed store, for the operations that replace or rewrite it."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Final

from kafkalite.errors import (
    NotAStoreError,
    StoreBusyError,
    StoreFullError,
    StoreNotFoundError,
    StorePermissionError,
)
from kafkalite.storage.journal import mounts, replacement
from kafkalite.storage.journal.place import Place
from kafkalite.storage.repair.damaged_files import read_superblock
from kafkalite.storage.repair.salvage import Salvage
from kafkalite.system import disk
from kafkalite.system.locks import Locks

LOCK_TIMEOUT: Final = 2.0


class StoreOpenError(StoreBusyError):
    """Sole access is not possible, because a process has the store open."""


def check_is_store(place: Place) -> None:
    """Raise `StoreNotFoundError` or `NotAStoreError` unless there is a store, however damaged."""
    if not disk.exists(place.path):
        raise StoreNotFoundError(f"there is no store at {place.path}: check the path")
    if disk.exists(place.file) and not disk.is_file(place.file):
        raise NotAStoreError(f"{place.file} is not a regular file: pass the path of a store")

    stored_superblock, _ = read_superblock(place)
    if stored_superblock is None and not Salvage(place).has_segments():
        raise NotAStoreError(
            f"{place.path} has neither a superblock nor a segment of a store: pass the path of a kafkalite store. "
            "If this was one, all its records were overwritten: restore a backup"
        )


@contextlib.contextmanager
def exclusive_access(place: Place, *, registers_mount: bool = True) -> Iterator[Callable[[], None]]:
    """Provide a block in which no other process has the store open, or can open it, and a function to end it early.

    Without `registers_mount`, no file is created, but the processes on another FUSE mount are not kept out.
    """
    with contextlib.ExitStack() as stack:
        if disk.exists(place.file):
            fd = disk.open_file(place.file, write=True)
            stack.callback(disk.close, fd)

            # A process needs the RECOVER lock to open the store, and shares the OPEN lock while it has it open.
            locks = Locks(fd)
            locks.recover.take(LOCK_TIMEOUT)
            stack.callback(locks.recover.release)
            stack.callback(locks.open.release)
            if not locks.open.try_exclusive():
                stack.close()  # Otherwise the message would list this process, because of its descriptor.
                raise StoreOpenError(
                    f"{place.path} is open in {describe_holders(place)}: close it there, then try again"
                )
            is_replaced = not replacement.is_current(place, fd)
            if registers_mount and not is_replaced:
                # A store on a full disk, or in a directory that this user cannot change, can still be examined.
                with contextlib.suppress(StoreFullError, StorePermissionError):
                    mounts.register(place, fd, stack)
        else:
            # No process can open a store without its superblock. But the file is also missing during a replacement.
            is_replaced = replacement.finish(place) or disk.exists(place.file)

        if is_replaced:
            raise StoreBusyError(f"{place.path} was just replaced by another vacuum or repair: try again")
        yield stack.close


def describe_holders(place: Place) -> str:
    """Return the processes that have a store open, for an error message."""
    if not disk.LISTS_PROCESSES:
        return "this process or another one"
    holders = disk.processes_with(place.file)
    if not holders:
        return "a process of another user or container"
    descriptions = ["this process" if pid == disk.process_id() else f"process {pid} ({name})" for pid, name in holders]
    return " and ".join(descriptions)

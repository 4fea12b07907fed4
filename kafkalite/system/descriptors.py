"""Keeps files and sockets away from descriptors 0 to 2.

The system assigns the lowest free descriptor. If a process has closed its standard error, the next file gets number 2,
and every log line is written into it. Moving the descriptor afterward is too late for other threads, and impossible for
LMDB and `mmap`. So the null device first takes the free ones, as in SQLite. A daemon may close them at any time, so
this precedes every call that creates a descriptor; tests/project/test_descriptors.py enforces that.
"""

import os
from collections.abc import Callable
from typing import Final, Protocol

from kafkalite.errors import StoreLocationError
from kafkalite.runtime import interrupts

STANDARD: Final = range(3)
"""The descriptors of standard input, output and error."""


class _Closable(Protocol):
    def close(self) -> object: ...


def fill_standard() -> None:
    """Open the null device on each standard descriptor that is free. Child processes inherit it."""
    if all(map(_occupant, STANDARD)):
        return

    try:
        while True:
            fd = os.open(os.devnull, os.O_RDWR)
            if fd not in STANDARD:
                break
            os.set_inheritable(fd, True)
    except FileNotFoundError as error:
        # Callers would take a `FileNotFoundError` for a missing file of the store.
        raise StoreLocationError(f"a standard stream is closed, and {os.devnull} is missing: create it") from error
    os.close(fd)


def above_standard[T: _Closable](create: Callable[[], T]) -> T:
    """Return `create()`, an object that hides its descriptors, and make sure that none of them is a standard one."""
    while True:
        fill_standard()
        occupants_before = list(map(_occupant, STANDARD))
        resource = create()
        try:
            occupants_after = list(map(_occupant, STANDARD))
        except BaseException:
            resource.close()  # After Ctrl-C, the traceback would keep it open.
            raise
        if occupants_before == occupants_after:
            return resource

        # Another thread has freed a standard descriptor meanwhile, and the new object may have taken it.
        resource.close()


def _occupant(fd: int) -> object:
    """Return True if a stream has this descriptor, the (inode, device) of any other file, or None if it is free."""
    try:
        # Standard streams are inheritable, whereas the files that Python opens are not.
        if os.get_inheritable(fd):
            return True
        status = os.fstat(fd)
    except OSError:
        interrupts.reraise()
        return None
    return status.st_ino, status.st_dev

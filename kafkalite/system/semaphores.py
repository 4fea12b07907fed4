"""Named POSIX semaphores, which LMDB uses as its locks on macOS (see `storage.index.environment`)."""

import ctypes
import os
from typing import Final

_libc: Final = ctypes.CDLL(None, use_errno=True)
# `sem_open` is variadic. Only its fixed arguments may be declared: on Apple's arm64 the others are passed differently.
_libc.sem_open.argtypes = ctypes.c_char_p, ctypes.c_int
_libc.sem_open.restype = ctypes.c_void_p
_libc.sem_close.argtypes = (ctypes.c_void_p,)


def create(name: bytes) -> None:
    """Create an unlocked semaphore, in place of any that has this name. Raises `OSError`."""
    remove(name)

    mode = ctypes.c_uint(0o600)
    initial_value = ctypes.c_uint(1)
    semaphore = _libc.sem_open(name, os.O_CREAT | os.O_EXCL, mode, initial_value)
    open_errno = ctypes.get_errno()

    # A failed `sem_open` returns `SEM_FAILED`, whose value differs between systems. Closing it fails on all of them.
    if _libc.sem_close(semaphore):
        raise OSError(open_errno, os.strerror(open_errno))


def remove(name: bytes) -> None:
    """Remove a name if it exists. The semaphore lasts as long as a process has it open."""
    _libc.sem_unlink(name)

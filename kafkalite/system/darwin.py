"""`platform.Platform` on macOS."""

import fcntl
import functools
import os
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kafkalite.system import posix
from kafkalite.system.posix import *  # noqa: F403  (the shared part of this module)

NAME = "macOS"
LISTS_PROCESSES = False
_SET_LOCK, _GET_LOCK = 90, 92
"""F_OFD_SETLK and F_OFD_GETLK. A Python that was built with old headers lacks the names."""
_FULL_FLUSH: Final = 51
_GET_PATH: Final = 50
_RENAME_EXCL: Final = 4

pwritev = os.pwritev
boot_ns = functools.partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC)


def flush(fd: int) -> None:
    fcntl.fcntl(fd, _FULL_FLUSH)


def reserve(_fd: int, _start: int, _end: int) -> bool:
    return False


def punch_hole(_fd: int, _start: int, _end: int) -> bool:
    return False


def copy_range(_source: int, _start: int, _target: int, _at: int, _size: int) -> int:
    return 0


def rename_new(source: Path, target: Path) -> bool:
    return posix.is_supported("renamex_np", os.fsencode(source), os.fsencode(target), _RENAME_EXCL, path=target)


def known_path(fd: int) -> str:
    return os.fsdecode(fcntl.fcntl(fd, _GET_PATH, bytes(1024)).partition(b"\0")[0])


# Locks: open file description byte ranges (fcntl(2), F_OFD_SETLK)


def _flock(kind: int, byte: int) -> bytes:
    """Return a `struct flock` for one byte."""
    return struct.pack("@qqihh", byte, 1, 0, kind, os.SEEK_SET)


def lock_call(fd: int, byte: int, *, exclusive: bool = True) -> Callable[[], object]:
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK, byte))


def unlock_call(fd: int, byte: int) -> Callable[[], object]:
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(fcntl.F_UNLCK, byte))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    result = fcntl.fcntl(fd, _GET_LOCK, _flock(fcntl.F_WRLCK if also_shared else fcntl.F_RDLCK, byte))
    return bool(struct.unpack_from("@h", result, 20)[0] != fcntl.F_UNLCK)


def process_state(pid: int) -> str:
    return "running" if posix.is_running(pid) else "exited"


def processes_with(_file: Path) -> list[tuple[int, str]]:
    return []


def pid_namespace() -> int:
    return 0


def boot_id() -> bytes:
    return bytes(16)


def mount_number(_fd: int) -> int:
    return 0


def file_system_type(_path: Path) -> str:
    return ""


def memory_directory() -> Path | None:
    return None

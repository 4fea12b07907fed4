"""The part of `platform.Platform` that Linux and macOS share."""

import contextlib
import errno
import io
import os
import stat
import sys
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from kafkalite.system.disk import Access

assert sys.platform != "win32"

__all__ = [
    "at_fork", "file_size", "grant", "grant_all", "is_running", "listen", "monotonic", "names_in",
    "notify", "open_directory", "open_file", "open_file_limit", "pread", "raise_open_file_limit", "rename", "space",
    "stat_entry", "unlink", "used_bytes", "user_id",
]  # fmt: skip

_OPEN_MAX: Final = 10240
"""The open files that macOS allows a process whose limit is "unlimited". On Linux the limit is always a number."""

pread = os.pread
user_id = os.geteuid
at_fork = os.register_at_fork
monotonic = time.monotonic


@cache
def c_library() -> Any:
    """Return the C library, for the calls that `os` lacks."""
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    return ctypes.CDLL(None, use_errno=True)


def is_supported(name: str, *arguments: object, path: Path | None = None) -> bool:
    """Call a C function that returns 0 on success. Return False if the system or the file system lacks it."""
    import ctypes  # noqa: PLC0415  (as above)

    call: Callable[..., int] | None = getattr(c_library(), name, None)
    if call is None:
        return False
    if not call(*arguments):
        return True
    number = ctypes.get_errno()
    if number in (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL):
        return False
    raise OSError(number, os.strerror(number), path and os.fspath(path))


# Files


def open_file(path: Path, flags: int, mode: int, directory: int | None) -> int:
    return os.open(path if directory is None else path.name, flags, mode, dir_fd=directory)


def open_directory(path: Path) -> int:
    return os.open(path, os.O_RDONLY | os.O_DIRECTORY)


def stat_entry(directory: int, name: str) -> os.stat_result:
    return os.stat(name, dir_fd=directory)


def names_in(directory: int) -> list[str]:
    fd = os.open(".", os.O_RDONLY | os.O_DIRECTORY, dir_fd=directory)
    try:  # on a separate descriptor, because concurrent listings would share its position
        return os.listdir(fd)  # noqa: PTH208  (a Path has no descriptor)
    finally:
        os.close(fd)


def file_size(fd: int) -> int:
    """Return the file's size without `fstat`.

    On kernels with multigrain timestamps, a stat makes the next write update the inode's timestamp, so the following
    flush must also commit the file system's journal. That adds 60 µs to a flush of 120 µs.
    """
    return os.lseek(fd, 0, os.SEEK_END)


def rename(source: Path, target: Path) -> None:
    source.rename(target)


def unlink(path: Path, directory: int | None) -> None:
    os.unlink(path if directory is None else path.name, dir_fd=directory)


def used_bytes(path: Path) -> int:
    return path.stat().st_blocks * 512


def space(path: Path) -> tuple[int, int]:
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize, status.f_blocks * status.f_frsize


# Permissions


def grant(fd: int, access: "Access") -> None:
    with contextlib.suppress(OSError):
        os.fchown(fd, -1 if os.geteuid() else access.uid, access.gid)
    status = os.fstat(fd)
    mode = access.mode_for(is_directory=stat.S_ISDIR(status.st_mode))
    if status.st_gid != access.gid:  # the group's permissions were not meant for this group
        mode = mode & ~0o070 | (mode & 0o007) << 3
    with contextlib.suppress(OSError):  # another user's file, or a file system without permissions
        os.fchmod(fd, mode)


def grant_all(path: Path, access: "Access", directory: int | None = None) -> None:
    with contextlib.suppress(OSError):  # gone, or another user's
        status = os.stat(path, dir_fd=directory, follow_symlinks=False)
        is_directory = stat.S_ISDIR(status.st_mode)
        wanted = access.mode_for(is_directory=is_directory), access.uid, access.gid
        if not is_directory and (status.st_nlink > 1 or (status.st_mode & 0o777, *status[4:6]) == wanted):
            return
        if is_directory or stat.S_ISREG(status.st_mode) or stat.S_ISFIFO(status.st_mode):
            fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
            try:
                if os.path.samestat(status, os.fstat(fd)):
                    grant(fd, access)
                    for name in os.listdir(fd) if is_directory else ():  # noqa: PTH208  (a Path has no descriptor)
                        grant_all(Path(name), access, fd)
            finally:
                os.close(fd)


# Wake-ups


class Fifo:
    """A named pipe, opened for reading and writing: it then never reports an end of file, and never causes SIGPIPE."""

    def __init__(self, directory: int, name: str) -> None:
        flags = os.O_RDWR | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_NOCTTY
        self._file = io.FileIO(os.open(name, flags, dir_fd=directory), "r+")
        self.fileno, self.close, self.send = self._file.fileno, self._file.close, self._file.write
        status = os.fstat(self.fileno())
        if not stat.S_ISFIFO(status.st_mode) or status.st_nlink > 1:  # another user may control the directory
            self.close()
            raise OSError(errno.EINVAL, "not a named pipe of the store", name)

    def recv(self, size: int) -> bytes:
        return os.read(self.fileno(), size)


def listen(directory: int, name: str, access: "Access") -> Fifo:
    os.mkfifo(name, 0o600, dir_fd=directory)
    fifo = Fifo(directory, name)
    grant(fifo.fileno(), access)
    return fifo


def notify(directory: int, name: str) -> None:
    with contextlib.closing(Fifo(directory, name)) as fifo:
        fifo.send(b"\0")


# Processes


def open_file_limit() -> int:
    import resource  # noqa: PLC0415  (only servers need it)

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _OPEN_MAX if soft == resource.RLIM_INFINITY else soft


def raise_open_file_limit() -> None:
    import resource  # noqa: PLC0415  (as above)

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft = max(open_file_limit(), _OPEN_MAX) if hard == resource.RLIM_INFINITY else hard
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return error.errno == errno.EPERM
    return True

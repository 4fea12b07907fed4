"""The part of `platform.Platform` that Linux and macOS share."""

import contextlib
import errno
import fcntl
import grp
import io
import mmap
import os
import pwd
import resource
import shlex
import stat
import sys
import time
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

from kafkalite.system import descriptors
from kafkalite.system.access import FileAccess, RequiredPermission

assert sys.platform != "win32"

_OPEN_MAX: Final = 10240
"""The open files that macOS allows a process whose limit is "unlimited". On Linux the limit is always a number."""

OPEN_FILE_LIMIT = "the limit of open files (ulimit -n)"
pread = os.pread
user_id = os.geteuid
may_access = os.access
is_link = os.path.islink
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


def path_problem(text: str) -> str:
    return "file names cannot contain a null character" if "\0" in text else ""


def open_file(path: Path, flags: int, mode: int, directory: int | None) -> int:
    return _open(path if directory is None else path.name or ".", flags, mode, directory)


def _open(name: Path | str, flags: int, mode: int, directory: int | None) -> int:
    """Waking a reader passes a plain name: parsing a `Path` would take longer than the system call."""
    flags |= os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY  # opening a named pipe would wait for its other end
    descriptors.fill_standard()
    fd = os.open(name, flags, mode, dir_fd=directory)
    if fd not in descriptors.STANDARD:
        return fd
    try:  # another thread has just freed it
        return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, descriptors.STANDARD.stop)
    finally:
        os.close(fd)


def open_directory(path: Path, directory: int | None) -> int:
    return open_file(path, os.O_RDONLY | os.O_DIRECTORY, 0, directory)


def stat_entry(directory: int, name: str) -> os.stat_result:
    return os.stat(name, dir_fd=directory)


def names_in(directory: int) -> list[str]:
    fd = _open(".", os.O_RDONLY | os.O_DIRECTORY, 0, directory)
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


def user_name() -> str:
    return _name(pwd.getpwuid, os.geteuid())


def _name(look_up: Callable[[int], Sequence[Any]], number: int) -> str:
    try:
        return str(look_up(number)[0])
    except KeyError:
        return str(number)


def _groups() -> list[int]:
    return [os.getegid(), *os.getgroups()]


def is_read_only_mount(path: Path) -> bool:
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def how_to_grant(needs: Sequence[RequiredPermission]) -> str:
    group, uid, note = _name(grp.getgrgid, os.getegid()), os.geteuid(), ""
    commands: dict[str, list[str]] = {}
    for path, mode, is_recursive in needs:
        status, option = path.stat(), " -R" if is_recursive else ""
        letters = "".join(letter for letter, bit in zip("rwX", (os.R_OK, os.W_OK, os.X_OK), strict=True) if mode & bit)
        who = "u" if status.st_uid == uid else "g"
        if who == "g" and status.st_gid not in _groups():
            if mode == os.X_OK:  # a directory on the way keeps its group
                who = "o"
            else:
                commands.setdefault(f"chgrp{option} {shlex.quote(group)}", []).append(str(path))
                if status.st_uid and mode & os.W_OK:  # the owner must be able to use the files that this user creates
                    note = f", and add user {_name(pwd.getpwuid, status.st_uid)} to group {group}"
        commands.setdefault(f"chmod{option} {who}+{letters}", []).append(str(path))
    script = " && ".join(f"{command} {shlex.join(paths)}" for command, paths in commands.items())
    return f"As root, run `{script}`{note}"


def grant(fd: int, access: FileAccess) -> None:
    """A filter such as systemd's `~@privileged` kills a process for any `fchown`, so no useless one is attempted."""
    status, user = os.fstat(fd), os.geteuid()
    wanted = status.st_uid if user else access.uid, access.gid
    if wanted != status[4:6] and (not user or (user == status.st_uid and access.gid in _groups())):
        with contextlib.suppress(OSError):
            os.fchown(fd, *wanted)
        status = os.fstat(fd)
    mode = access.mode_for(is_directory=stat.S_ISDIR(status.st_mode))
    if stat.S_ISDIR(status.st_mode):
        mode |= status.st_mode & stat.S_ISGID  # its new files then need no `fchown`
    if status.st_gid != access.gid:  # the group's permissions were not meant for this group
        mode = mode & ~0o070 | (mode & 0o007) << 3
    with contextlib.suppress(OSError):  # another user's file, or a file system without permissions
        os.fchmod(fd, mode)


def grant_all(path: Path, access: FileAccess, directory: int | None = None) -> None:
    with contextlib.suppress(OSError):  # gone, or another user's
        status = os.stat(path, dir_fd=directory, follow_symlinks=False)
        is_directory = stat.S_ISDIR(status.st_mode)
        wanted = access.mode_for(is_directory=is_directory), access.uid, access.gid
        if not is_directory and (status.st_nlink > 1 or (status.st_mode & 0o777, *status[4:6]) == wanted):
            return
        if is_directory or stat.S_ISREG(status.st_mode) or stat.S_ISFIFO(status.st_mode):
            fd = open_file(path, os.O_RDONLY, 0, directory)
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
        self._file = io.FileIO(open_file(Path(name), os.O_RDWR, 0, directory), "r+")
        self.fileno, self.close, self.send = self._file.fileno, self._file.close, self._file.write
        status = os.fstat(self.fileno())
        if not stat.S_ISFIFO(status.st_mode) or status.st_nlink > 1:  # another user may control the directory
            self.close()
            raise OSError(errno.EINVAL, "not a named pipe of the store", name)

    def recv(self, size: int) -> bytes:
        return os.read(self.fileno(), size)


def listen(directory: int, name: str, access: FileAccess) -> Fifo:
    os.mkfifo(name, 0o600, dir_fd=directory)
    fifo = Fifo(directory, name)
    grant(fifo.fileno(), access)
    return fifo


def notify(directory: int, name: str, message: bytes) -> None:
    with contextlib.closing(Fifo(directory, name)) as fifo:
        fifo.send(message)


# Processes


def open_file_limit() -> int:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _OPEN_MAX if soft == resource.RLIM_INFINITY else soft


def raise_open_file_limit() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft = max(open_file_limit(), _OPEN_MAX) if hard == resource.RLIM_INFINITY else hard
    with contextlib.suppress(OSError, ValueError):
        if soft != open_file_limit():
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def how_to_resume(pid: int) -> str:
    return f" (kill -CONT {pid or 'PID'})"


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except OSError as error:
        return error.errno == errno.EPERM
    return True


# The machine


def address_space_limit() -> int:
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    return 0 if limit == resource.RLIM_INFINITY else limit


def can_map(size: int) -> bool:
    try:
        mmap.mmap(-1, size, mmap.MAP_PRIVATE, mmap.PROT_READ).close()  # not writable, so it reserves no memory
    except OSError:
        return False
    return True

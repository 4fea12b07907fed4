"""The part of `platform.Platform` that Linux and macOS share.

Where a function takes `directory`, a descriptor, the last name of its path is resolved in that directory.
"""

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
import termios
import time
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Final

from kafkalite.runtime import interrupts
from kafkalite.system import descriptors
from kafkalite.system.access import ROOT_UID, FileAccess, RequiredPermission

assert sys.platform != "win32"

_OPEN_MAX: Final = 10240
"""The open files that macOS allows a process whose limit is "unlimited". On Linux the limit is always a number."""
_STAT_BLOCK_BYTES: Final = 512
"""The unit of `st_blocks`, whatever the block size of the file system."""
_C_INT_BYTES: Final = 4
_PERMISSION_BITS: Final = 0o777
_CHMOD_LETTERS: Final = {os.R_OK: "r", os.W_OK: "w", os.X_OK: "X"}
UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
"""The errors with which a system or a file system says that it lacks a call."""

WAKES_THROUGH_PIPES = True
OPEN_FILE_LIMIT = "the limit of open files (ulimit -n)"
pread = os.pread
user_id = os.geteuid
may_access = os.access
at_fork = os.register_at_fork
monotonic = time.monotonic


@cache
def c_library() -> Any:
    """Return the C library, for the calls that `os` lacks."""
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    return ctypes.CDLL(None, use_errno=True)


def call_if_supported(name: str, *arguments: object, path: Path | None = None) -> bool:
    """Call a C function that returns 0 on success. Return False if the system or the file system lacks it.

    Any other failure raises an `OSError` that names `path`.
    """
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    function: Callable[..., int] | None = getattr(c_library(), name, None)
    if function is None:
        return False
    if function(*arguments) == 0:
        return True

    error_number = ctypes.get_errno()
    if error_number in UNSUPPORTED:
        return False
    filename = None if path is None else os.fspath(path)
    raise OSError(error_number, os.strerror(error_number), filename)


# Files


def path_problem(text: str) -> str:
    return "file names cannot contain a null character" if "\0" in text else ""


def is_link(path: Path) -> bool:
    # `os.path.islink` would drop an interrupt.
    with interrupts.suppress(OSError, ValueError):
        return stat.S_ISLNK(os.lstat(path).st_mode)
    return False


def open_file(path: Path, flags: int, mode: int, directory: int | None) -> int:
    if directory is None:
        return _open(path, flags, mode, None)
    return _open(path.name or ".", flags, mode, directory)


def _open(name: Path | str, flags: int, mode: int, directory: int | None) -> int:
    """Open a file without following a link, on a descriptor above the standard ones.

    Waking a reader passes the name as a string, because parsing a `Path` would take longer than the system call.
    """
    # Without O_NONBLOCK, opening a named pipe would wait for its other end.
    flags |= os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY
    descriptors.fill_standard()
    fd = os.open(name, flags, mode, dir_fd=directory)
    if fd not in descriptors.STANDARD:
        return fd

    # Another thread has freed this standard descriptor since `fill_standard`. Move the file to a higher one.
    try:
        return fcntl.fcntl(fd, fcntl.F_DUPFD_CLOEXEC, descriptors.STANDARD.stop)
    finally:
        os.close(fd)


def open_directory(path: Path, directory: int | None) -> int:
    return open_file(path, os.O_RDONLY | os.O_DIRECTORY, 0, directory)


def stat_entry(directory: int, name: str) -> os.stat_result:
    return os.stat(name, dir_fd=directory)


def names_in(directory: int) -> list[str]:
    # The directory is opened again, because concurrent listings of one descriptor would share its position.
    fd = _open(".", os.O_RDONLY | os.O_DIRECTORY, 0, directory)
    try:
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
    name = path if directory is None else path.name
    os.unlink(name, dir_fd=directory)


def used_bytes(path: Path) -> int:
    return path.stat().st_blocks * _STAT_BLOCK_BYTES


def space(path: Path) -> tuple[int, int]:
    status = os.statvfs(path)
    available_bytes = status.f_bavail * status.f_frsize
    total_bytes = status.f_blocks * status.f_frsize
    return available_bytes, total_bytes


# Permissions


def user_name() -> str:
    return _name_of_id(pwd.getpwuid, os.geteuid())


def _name_of_id(get_entry: Callable[[int], Sequence[Any]], number: int) -> str:
    """Return the name of a user or a group, from `getpwuid` or `getgrgid`, or its number if it has no name."""
    try:
        name, *_ = get_entry(number)
    except KeyError:
        return str(number)
    return str(name)


def _own_group_ids() -> list[int]:
    return [os.getegid(), *os.getgroups()]


def is_read_only_mount(path: Path) -> bool:
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)


def how_to_grant(needs: Sequence[RequiredPermission]) -> str:
    """Return a sentence with the `chgrp` and `chmod` commands that give this user these permissions."""
    group = _name_of_id(grp.getgrgid, os.getegid())
    uid = os.geteuid()
    extra_advice = ""
    paths_by_command: dict[str, list[str]] = {}

    for path, mode, is_recursive in needs:
        status = path.stat()
        option = " -R" if is_recursive else ""

        if status.st_uid == uid:
            user_class = "u"
        elif status.st_gid in _own_group_ids():
            user_class = "g"
        elif mode == os.X_OK:
            # A directory that only leads to the store keeps its group, and becomes searchable for others.
            user_class = "o"
        else:
            user_class = "g"
            paths_by_command.setdefault(f"chgrp{option} {shlex.quote(group)}", []).append(str(path))
            if status.st_uid != ROOT_UID and mode & os.W_OK:
                # The owner must be able to use the files that this user creates.
                owner = _name_of_id(pwd.getpwuid, status.st_uid)
                extra_advice = f", and add user {owner} to group {group}"

        letters = "".join(letter for bit, letter in _CHMOD_LETTERS.items() if mode & bit)
        paths_by_command.setdefault(f"chmod{option} {user_class}+{letters}", []).append(str(path))

    script = " && ".join(f"{command} {shlex.join(paths)}" for command, paths in paths_by_command.items())
    return f"As root, run `{script}`{extra_advice}"


def grant(fd: int, access: FileAccess) -> None:
    """Set the mode and group of an open file or directory, and as root its owner, as far as permitted."""
    status = os.fstat(fd)
    own_uid = os.geteuid()
    is_root = own_uid == ROOT_UID

    # A filter such as systemd's `~@privileged` kills a process for any `fchown`, so no useless one is attempted.
    if access.gid != status.st_gid:
        may_change = is_root or (own_uid == status.st_uid and access.gid in _own_group_ids())
        if may_change:
            with interrupts.suppress(OSError):
                os.fchown(fd, -1, access.gid)
            status = os.fstat(fd)

    is_directory = stat.S_ISDIR(status.st_mode)
    mode = access.mode_for(is_directory=is_directory)
    if is_directory:
        # Keep the set-group-ID bit: new files then inherit the directory's group, and need no `fchown`.
        mode |= status.st_mode & stat.S_ISGID
    if status.st_gid != access.gid:
        # The group's permissions were meant for another group. This one gets the same as all other users.
        group_bits = (mode & stat.S_IRWXO) << 3
        mode = (mode & ~stat.S_IRWXG) | group_bits

    # Even a call that changes nothing would update the file's ctime, on which `disk.changed_ns` relies.
    if mode != stat.S_IMODE(status.st_mode):
        with interrupts.suppress(OSError):  # The file may be another user's, or the file system may lack permissions.
            os.fchmod(fd, mode)

    # The owner changes last, because a container's root may lack the capability to change another user's file.
    if is_root and access.uid != status.st_uid:
        with interrupts.suppress(OSError):
            os.fchown(fd, access.uid, -1)


def grant_all(path: Path, access: FileAccess, directory: int | None = None) -> None:
    """Apply `grant` to a file or a directory tree. Follow no link: another user may control the directory."""
    with interrupts.suppress(OSError):  # The file may be gone, or belong to another user.
        status = os.stat(path, dir_fd=directory, follow_symlinks=False)
        is_directory = stat.S_ISDIR(status.st_mode)
        if not is_directory and not _needs_grant(status, access):
            return

        fd = open_file(path, os.O_RDONLY, 0, directory)
        try:
            if not os.path.samestat(status, os.fstat(fd)):
                # Another file has taken the name since it was checked.
                return
            grant(fd, access)
            if is_directory:
                for name in os.listdir(fd):  # noqa: PTH208  (a Path has no descriptor)
                    grant_all(Path(name), access, fd)
        finally:
            os.close(fd)


def deny_others(path: Path, directory: int | None = None, *, is_recursive: bool) -> None:
    """Remove the permissions of others, as `chmod o=` does, as far as permitted. Follow no link.

    This opens only directories. Closing a descriptor of LMDB's lock file would release this process's locks in it.
    """
    with interrupts.suppress(OSError):  # The file may be gone, or belong to another user.
        status = os.stat(path, dir_fd=directory, follow_symlinks=False)
        if is_recursive and stat.S_ISDIR(status.st_mode):
            fd = open_file(path, os.O_RDONLY | os.O_DIRECTORY, 0, directory)
            try:
                for name in os.listdir(fd):  # noqa: PTH208  (a Path has no descriptor)
                    deny_others(Path(name), fd, is_recursive=True)
            finally:
                os.close(fd)

        if status.st_mode & stat.S_IRWXO and not stat.S_ISLNK(status.st_mode):
            mode = stat.S_IMODE(status.st_mode) & ~stat.S_IRWXO
            try:
                os.chmod(path, mode, dir_fd=directory, follow_symlinks=False)
            except NotImplementedError, ValueError:
                # glibc before 2.32 can change a mode only through a link, or through a descriptor of the file.
                if directory is None:
                    path.chmod(mode)


def _needs_grant(status: os.stat_result, access: FileAccess) -> bool:
    """Return whether this is a regular file or a named pipe that lacks this access, and is safe to change."""
    if not stat.S_ISREG(status.st_mode) and not stat.S_ISFIFO(status.st_mode):
        return False
    if status.st_nlink > 1:
        # The file's other name may be outside the store.
        return False

    has_mode = status.st_mode & _PERMISSION_BITS == access.mode_for(is_directory=False)
    has_owners = status.st_uid == access.uid and status.st_gid == access.gid
    return not (has_mode and has_owners)


# Wake-ups


class Fifo:
    """A named pipe, opened for reading and writing: it then never reports an end of file, and never causes SIGPIPE."""

    def __init__(self, directory: int, name: str) -> None:
        self._file = io.FileIO(_open(name, os.O_RDWR, 0, directory), "r+")
        self.fileno = self._file.fileno
        self.close = self._file.close

        # Another user may control the directory, and may have put a different file under this name.
        status = os.fstat(self.fileno())
        if not stat.S_ISFIFO(status.st_mode) or status.st_nlink > 1:
            self.close()
            raise OSError(errno.EINVAL, "not a named pipe of the store", name)

    def recv(self, size: int) -> bytes:
        return os.read(self.fileno(), size)


def _unread_bytes(fd: int) -> int:
    count = fcntl.ioctl(fd, termios.FIONREAD, bytes(_C_INT_BYTES))
    return int.from_bytes(count, sys.byteorder)


def listen(directory: int, name: str, access: FileAccess) -> Fifo:
    """Create a named pipe in a directory, through which other processes can `notify` this one."""
    # A pipe without a reader counts as abandoned. So it gets its name only when it is open, and other users may write.
    new_name = f"{name}-new"
    while True:
        os.mkfifo(new_name, 0o600, dir_fd=directory)
        try:
            return _publish_fifo(directory, new_name, name, access)
        except FileNotFoundError:
            continue  # A process that was opening the store has removed the unfinished pipe.


def _publish_fifo(directory: int, new_name: str, name: str, access: FileAccess) -> Fifo:
    """Open a new pipe, and give it its permissions and its final name. After an error, the pipe is removed."""
    fifo = None
    try:
        fifo = Fifo(directory, new_name)
        grant(fifo.fileno(), access)
        os.rename(new_name, name, src_dir_fd=directory, dst_dir_fd=directory)
    except BaseException:
        if fifo is not None:
            fifo.close()
        with contextlib.suppress(FileNotFoundError):
            os.unlink(new_name, dir_fd=directory)
        raise
    return fifo


def is_listening(directory: int, name: str) -> bool:
    """Return whether a named pipe has a reader, in any container."""
    try:
        # `notify` cannot use this descriptor: if the reader exited first, the write would cause SIGPIPE.
        os.close(_open(name, os.O_WRONLY, 0, directory))
    except OSError as error:
        interrupts.reraise()
        if error.errno != errno.ENXIO:
            raise
        return False
    return True


def notify(directory: int, name: str, message: bytes, max_unread_bytes: int) -> bool:
    """Write a message to a pipe of `listen`, and return whether it has a reader that empties it."""
    # The tests come after the write, so that they do not delay the reader.
    with contextlib.closing(Fifo(directory, name)) as fifo:
        is_emptied = send(fifo.fileno(), message, max_unread_bytes)
    return is_emptied and is_listening(directory, name)


def open_sender(directory: int, name: str) -> int | None:
    """Open a pipe of `listen` for many calls of `send`, or return None if it has no reader."""
    if not is_listening(directory, name):
        return None
    with contextlib.closing(Fifo(directory, name)) as fifo:
        return fcntl.fcntl(fifo.fileno(), fcntl.F_DUPFD_CLOEXEC, descriptors.STANDARD.stop)


def send(fd: int, message: bytes, max_unread_bytes: int) -> bool:
    """Write a message to an open pipe, and return whether it has fewer than `max_unread_bytes`."""
    try:  # noqa: SIM105  (`suppress` is slower, and an append calls this for each waiting process)
        os.write(fd, message)
    except BlockingIOError:  # The pipe is full.
        pass
    return _unread_bytes(fd) < max_unread_bytes


# Processes


def open_file_limit() -> int:
    soft_limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return _OPEN_MAX if soft_limit == resource.RLIM_INFINITY else soft_limit


def raise_open_file_limit() -> None:
    """Raise the soft limit of open files to the hard limit, or if there is none, to what macOS allows."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft_limit = hard_limit
    if hard_limit == resource.RLIM_INFINITY:
        soft_limit = max(open_file_limit(), _OPEN_MAX)

    with interrupts.suppress(OSError, ValueError):
        if soft_limit != open_file_limit():
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft_limit, hard_limit))


def how_to_resume(pid: int) -> str:
    return f" (kill -CONT {pid})"


# The machine


def host_name() -> str:
    return os.uname().nodename


def address_space_limit() -> int:
    limit, _ = resource.getrlimit(resource.RLIMIT_AS)
    return 0 if limit == resource.RLIM_INFINITY else limit


def can_map(size: int) -> bool:
    """Return whether this process has `size` bytes of address space left."""
    try:
        # The trial map is not writable, so it reserves no memory.
        mmap.mmap(-1, size, mmap.MAP_PRIVATE, mmap.PROT_READ).close()
    except OSError:
        interrupts.reraise()
        return False
    return True

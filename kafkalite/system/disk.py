"""The only module that makes system calls for files, memory maps and locks.

Every file operation of the engine goes through a function here, so a test can count the steps, make one fail, or kill
the process at one. If set, `on_step` is called with the step's name before each step that changes anything, and
`on_read_step` before each one that only opens, maps or reads a file. An exception from either hook is treated as a
system error.

macOS support is best effort and untested. A flush is `F_FULLFSYNC` there, and `struct flock` has a different layout. It
has no /proc, so readers poll, and the index is rebuilt after every crash. Opening a store raises `UnsupportedError` if
Python does not support OFD locks on the platform.
"""

import contextlib
import errno
import functools
import mmap
import os
import re
import stat
import struct
import sys
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple, cast

from kafkalite.errors import (
    KafkaliteError,
    NotAStoreError,
    StoreFailedError,
    StoreFullError,
    StorePermissionError,
    UnsupportedError,
)

if sys.platform == "win32":  # pragma: no cover
    raise UnsupportedError(
        "kafkalite runs on Linux (and, best effort, macOS): Windows lacks the file locks that it requires"
    )

import fcntl  # not above: absent on Windows, where that sentence is what is to be read

on_step: Callable[[str], None] | None = None
"""A test hook, called with the name of each step that changes the disk, before it happens."""
on_read_step: Callable[[str], None] | None = None
"""A test hook, called with the name of each step that changes nothing but can still fail."""

IOV_MAX: Final = 1024
_pwritev: Callable[[int, Sequence[bytes | memoryview], int], int] = os.pwritev
ZEROS: Final = bytes(1024 * 1024)
PAGE: Final = mmap.PAGESIZE
NETWORK_FILE_SYSTEMS: Final = frozenset(
    (
        "nfs",
        "nfs4",
        "cifs",
        "smb3",
        "smbfs",
        "afs",
        "ncpfs",
        "9p",
        "ceph",
        "glusterfs",
        "lustre",
        "gpfs",
        "ocfs2",
        "gfs2",
        "beegfs",
        "fuse.sshfs",
        "fuse.glusterfs",
        "fuse.ceph",
        "fuse.s3fs",
        "fuse.gcsfuse",
        "fuse.rclone",
    )
)

_READ_ONLY_ERRNOS: Final = (errno.EACCES, errno.EPERM, errno.EROFS)
_FULL_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
_DESCRIPTOR_ERRNOS: Final = (errno.EMFILE, errno.ENFILE)
_KEPT_ERRORS: Final = (KafkaliteError, FileNotFoundError, FileExistsError, NotADirectoryError, IsADirectoryError)


def step(name: str) -> None:
    """Report the next step to `on_step`, if it is set."""
    if on_step is not None:
        on_step(name)


def read_step(name: str) -> None:
    """Report the next step to `on_read_step`, if it is set."""
    if on_read_step is not None:
        on_read_step(name)


def translate_error(error: OSError, doing: str) -> Exception:
    """Translate a system error into a kafkalite error. `doing` names the action and the path.

    Errors about a missing or existing path are returned unchanged, because only the caller knows what they mean.
    """
    if isinstance(error, _KEPT_ERRORS):
        return error
    problem = f"{doing}: {error.strerror or error}"
    if error.errno in _FULL_ERRNOS:
        return StoreFullError(f"{problem}: free space, then try again")
    if error.errno in _DESCRIPTOR_ERRNOS:
        return StoreFullError(f"{problem}: close files or sockets, or raise the limit (ulimit -n), then try again")
    if error.errno == errno.ENOMEM:
        return StoreFullError(f"{problem}: free memory, or raise the limit (ulimit -v), then try again")
    if error.errno in _READ_ONLY_ERRNOS:
        return StorePermissionError(
            f"{problem}: grant the permission, or open a cleanly closed store with read_only=True"
        )
    return StoreFailedError(f"{problem}: check the disk and the kernel log, then try again")


class translated:  # noqa: N801  (used like a function)
    """Raise the translation of any `OSError` in a block.

    Not a generator: on Python 3.12 and 3.13 its frame would form a cycle with the error, and keep descriptors open.
    """

    __slots__ = ("_doing",)

    def __init__(self, doing: str) -> None:
        self._doing = doing

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, OSError) and not isinstance(error, _KEPT_ERRORS):
            raise translate_error(error, self._doing) from error


def release_files(error: BaseException) -> None:
    """Clear the local variables of the finished frames in the tracebacks of an error and its causes.

    They may refer to an `OpenFile`, which would stay open, and keep its disk space, for as long as the error exists.
    The tracebacks still print as before.
    """
    seen: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in seen:
        seen.append(cause)
        entry = cause.__traceback__
        while entry is not None:
            with contextlib.suppress(RuntimeError):  # the frame is still running
                entry.tb_frame.clear()
            entry = entry.tb_next
        cause = cause.__cause__


# Files


class Access(NamedTuple):
    """The permission bits, owner and group of a file."""

    mode: int
    uid: int
    gid: int

    @classmethod
    def of(cls, file: Path | str | int, directory: int | None = None) -> "Access":
        """Return the access of a file, by path or descriptor."""
        status = os.stat(file, dir_fd=directory)
        return cls(stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid)

    def mode_for(self, *, is_directory: bool) -> int:
        """Return the equivalent mode for a file or a directory. The owner can always read and write."""
        mode = self.mode & 0o666 | 0o600
        return mode | (mode & 0o444) >> 2 | self.mode & stat.S_ISGID if is_directory else mode


def grant(fd: int, access: Access) -> None:
    """Set the mode and group of an open file or directory, and as root its owner, as far as permitted."""
    with contextlib.suppress(OSError):
        os.fchown(fd, -1 if os.geteuid() else access.uid, access.gid)
    status = os.fstat(fd)
    mode = access.mode_for(is_directory=stat.S_ISDIR(status.st_mode))
    if status.st_gid != access.gid:  # the group's permissions were not meant for this group
        mode = mode & ~0o070 | (mode & 0o007) << 3
    with contextlib.suppress(OSError):  # another user's file, or a file system without permissions
        os.fchmod(fd, mode)


def open_file(
    path: Path, *, write: bool, create: bool | Access = False, directory: int | None = None, mode: int = 0o600
) -> int:
    """Open a file, and return a descriptor that is closed on exec.

    With `create`, a missing file is created with that access, or else with `mode`. With `directory`, a descriptor, the
    file's name is resolved in that directory, even if it was moved. The same applies to `unlink` and `flush_directory`.
    """
    flags = (os.O_RDWR if write else os.O_RDONLY) | os.O_CLOEXEC
    name = path if directory is None else path.name
    with translated(f"cannot open {path}"):
        if not create:
            read_step(f"open {path.name}")
            return os.open(name, flags, dir_fd=directory)
        step(f"create {path.name}")
        if isinstance(create, Access):
            with contextlib.suppress(FileExistsError):
                fd = os.open(name, flags | os.O_CREAT | os.O_EXCL, mode, dir_fd=directory)
                grant(fd, create)
                return fd
        return os.open(name, flags | os.O_CREAT, mode, dir_fd=directory)


def close(fd: int) -> None:
    with contextlib.suppress(OSError):
        os.close(fd)


def write(fd: int, buffers: Sequence[bytes | memoryview], position: int, size: int) -> None:
    """Write all buffers, `size` bytes in total, at `position`. Continue after partial writes."""
    if on_step is not None:
        on_step("write")
    written = _pwritev(fd, buffers if len(buffers) <= IOV_MAX else buffers[:IOV_MAX], position)
    if written != size:
        _write_rest(fd, buffers, position, written)


def _write_rest(fd: int, buffers: Sequence[bytes | memoryview], position: int, written: int) -> None:
    rest = [memoryview(buffer) for buffer in buffers]
    while True:
        position += written
        while rest and written >= len(rest[0]):
            written -= len(rest.pop(0))
        if not rest:
            return
        rest[0] = rest[0][written:]
        step("write on")
        written = _pwritev(fd, rest[:IOV_MAX], position)


def read(fd: int, size: int, position: int) -> bytes:
    """Read `size` bytes at `position`, or fewer at the end of the file."""
    with translated("cannot read a file of the store"):
        parts = []
        while size > 0:
            read_step("read")
            part = os.pread(fd, min(size, 1 << 30), position)
            if not part:
                break
            parts.append(part)
            size -= len(part)
            position += len(part)
        return b"".join(parts)


def flush(fd: int) -> None:
    """Flush the file's data, and the metadata needed to read it, to disk. Raises `OSError` on failure."""
    step("flush")
    if sys.platform == "darwin":  # pragma: no cover
        fcntl.fcntl(fd, fcntl.F_FULLFSYNC)
    else:
        os.fdatasync(fd)


def flush_directory(path: Path, directory: int | None = None) -> None:
    """Make creations, renames and removals in a directory durable."""
    with translated("cannot flush a directory of the store"):
        step("flush directory")
        if directory is not None:
            os.fsync(directory)
            return
        fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            os.fsync(fd)
        finally:
            os.close(fd)


def fill_with_zeros(fd: int, start: int, end: int) -> None:
    """Write zeros over [start, end).

    After a failed write-back into `fallocate`d extents, ext4 has been seen to report the next flush as successful
    although the data was lost. That does not happen with written extents.
    """
    while start < end:
        step("zeros")
        start += _pwritev(fd, (ZEROS[: end - start],), start)


def reserve(fd: int, start: int, end: int) -> None:
    """Allocate disk space for [start, end) without writing it. It reads as zeros."""
    step("reserve")
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(fd, start, end - start)
    else:  # pragma: no cover
        fill_with_zeros(fd, start, end)


_PUNCH_HOLE: Final = 0x02 | 0x01
"""FALLOC_FL_PUNCH_HOLE, which requires FALLOC_FL_KEEP_SIZE."""
_CANNOT_PUNCH: Final = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)


def punch_hole(fd: int, start: int, end: int) -> bool:
    """Deallocate [start, end). It reads as zeros, and the file keeps its size.

    Return False on a file system that cannot do this.
    """
    with translated("cannot free space of the store"):
        step("punch hole")
        import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

        call = getattr(ctypes.CDLL(None, use_errno=True), "fallocate64", None)
        if call is None:  # pragma: no cover
            return False
        if call(fd, _PUNCH_HOLE, ctypes.c_int64(start), ctypes.c_int64(end - start)) == 0:
            return True
        number = ctypes.get_errno()
        if number in _CANNOT_PUNCH:
            return False
        raise OSError(number, os.strerror(number))


def truncate(fd: int, size: int) -> None:
    with translated("cannot truncate a file of the store"):
        step("truncate")
        os.ftruncate(fd, size)


def file_size(fd: int) -> int:
    """Return the file's size without `fstat`.

    On kernels with multigrain timestamps, a stat makes the next write update the inode's timestamp, so the following
    flush must also commit the file system's journal. That adds 60 µs to a flush of 120 µs.
    """
    return os.lseek(fd, 0, os.SEEK_END)


class OpenFile:
    """A descriptor that is closed when the last reference to it is dropped.

    A thread keeps a reference to this object while it uses `fd`. So no other thread can close the descriptor, and its
    number cannot be reused for another file, where a write would then land.
    """

    __slots__ = ("__weakref__", "fd")

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        if hasattr(self, "fd"):  # not if Ctrl-C interrupted `__init__`
            close(self.fd)


def identity(fd: int) -> tuple[int, int]:
    """Return the (device, inode) of an open file."""
    status = os.fstat(fd)
    return status.st_dev, status.st_ino


def path_identity(path: Path) -> tuple[int, int] | None:
    """Return the (device, inode) of the file at a path, or None."""
    try:
        status = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_dev, status.st_ino


def entry_identity(directory: int, name: str) -> tuple[int, int] | None:
    """Return the (device, inode) of an entry of an open directory, or None."""
    try:
        status = os.stat(name, dir_fd=directory)
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino


def known_path(fd: int) -> str:
    """Return the current path of an open file, even after a rename, or "" if the system does not report it.

    This reads no timestamps, so unlike `fstat` it does not slow the next flush (see `file_size`).
    """
    try:
        return os.readlink(f"/proc/self/fd/{fd}")  # noqa: PTH115  (for every flush: a Path takes twice as long)
    except OSError:
        return ""


def is_at(fd: int, path: Path) -> bool:
    """Return whether a path refers to this open file."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except OSError:
        return False


def path_size(path: Path) -> int:
    """Return the size of the file at a path, or 0 if there is none."""
    try:
        return path.stat().st_size
    except FileNotFoundError:
        return 0


def link_count(fd: int) -> int:
    return os.fstat(fd).st_nlink


def rename(source: Path, target: Path) -> None:
    with translated(f"cannot rename {source}"):
        step(f"rename {source.name}")
        source.rename(target)


def unlink(path: Path, directory: int | None = None) -> None:
    """Remove a file if it exists."""
    with translated(f"cannot remove {path}"), contextlib.suppress(FileNotFoundError):
        step(f"unlink {path.name}")
        os.unlink(path if directory is None else path.name, dir_fd=directory)


def make_directory(path: Path, mode: int = 0o775) -> None:
    with translated(f"cannot create the directory {path}"):
        step(f"mkdir {path.name}")
        try:
            path.mkdir(mode=mode, parents=True, exist_ok=True)
        except (NotADirectoryError, FileExistsError) as error:
            raise NotAStoreError(f"{error.filename} is a file, not a directory: choose another path") from error


def remove_files(directory: Path, keep: str = "") -> None:
    """Remove a directory recursively, except for the entry named `keep`. Entries that cannot be removed are left."""
    with contextlib.suppress(OSError):
        for entry in list(directory.iterdir()):
            with contextlib.suppress(OSError):
                if entry.name == keep:
                    continue
                if entry.is_dir():
                    remove_files(entry)
                else:
                    entry.unlink()
        directory.rmdir()


def open_directory(path: Path) -> int:
    with translated(f"cannot open {path}"):
        read_step(f"open {path.name}")
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def names_in(directory: int) -> list[str]:
    """Return the names in an open directory."""
    with translated("cannot list a directory of the store"):
        fd = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=directory)
        try:  # on a separate descriptor, because concurrent listings would share its position
            return os.listdir(fd)  # noqa: PTH208  (a Path has no descriptor)
        finally:
            os.close(fd)


def may_write(path: Path) -> bool:
    return os.access(path, os.W_OK)


def free_bytes(path: Path) -> int:
    """Return the bytes available to this user on the file system of `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def total_bytes(path: Path) -> int:
    """Return the size of the file system of `path`, in bytes."""
    status = os.statvfs(path)
    return status.f_blocks * status.f_frsize


def used_bytes(path: Path) -> int:
    """Return the disk space that a file uses, in bytes, or 0 if it does not exist."""
    try:
        return path.stat().st_blocks * 512
    except FileNotFoundError:
        return 0


# Maps

Map = mmap.mmap


def map_read_only(fd: int, start: int, size: int) -> memoryview:
    """Return a read-only view of [start, start + size). The map is aligned to a page, which may exceed 4 KiB."""
    with translated("cannot map a file of the store"):
        read_step("map")
        before = start % PAGE
        return memoryview(mmap.mmap(fd, before + size, access=mmap.ACCESS_READ, offset=start - before))[before:]


def map_of(view: memoryview) -> Map:
    """Return the map underlying a view from `map_read_only`. Both end at the same byte."""
    return cast("Map", view.obj)


def find(data: bytes | memoryview, pattern: bytes, start: int) -> int:
    """Return the index of a multibyte pattern, searching from `start`, or -1. The last byte of `data` is not searched.

    Python before 3.11.5 reads one byte more than it searches (python/cpython#105235), which causes SIGSEGV at the end
    of a map.
    """
    whole = data if isinstance(data, bytes) else map_of(data)
    before = len(whole) - len(data)
    return max(-1, whole.find(pattern, before + start, len(whole) - 1) - before)


def map_shared(fd: int, size: int) -> Map:
    """Return a writable map that is shared between processes."""
    with translated("cannot map the shared page"):
        read_step("map")
        return mmap.mmap(fd, size)


# Locks: open file description byte ranges (fcntl(2), F_OFD_SETLK)

_KIND_AT: Final = 20 if sys.platform == "darwin" else 0
_SET_LOCK: Final = getattr(fcntl, "F_OFD_SETLK", None)
_GET_LOCK: Final = getattr(fcntl, "F_OFD_GETLK", None)
LOCK_CONFLICTS: Final = (errno.EAGAIN, errno.EACCES)


def _flock(kind: int, byte: int) -> bytes:
    """Return a `struct flock` for one byte."""
    if sys.platform == "darwin":  # pragma: no cover
        return struct.pack("@qqihh", byte, 1, 0, kind, os.SEEK_SET)
    return struct.pack("@hhqqi4x", kind, os.SEEK_SET, byte, 1, 0)


def lock_call(fd: int, byte: int, *, exclusive: bool = True) -> Callable[[], object]:
    """Return a reusable function that acquires the lock, or raises `OSError` with one of `LOCK_CONFLICTS`."""
    if _SET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(kind, byte))


def unlock_call(fd: int, byte: int) -> Callable[[], object]:
    """Return a function that releases the lock, and does nothing if it is not held."""
    if _SET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(fcntl.F_UNLCK, byte))


def is_taken(take: Callable[[], object]) -> bool:
    """Call a `lock_call`. Return False if another open file description holds the lock."""
    try:
        take()
    except OSError as error:
        if error.errno in LOCK_CONFLICTS:
            return False
        raise
    return True


def is_locked(fd: int, byte: int) -> bool:
    """Return whether another open file description holds a lock on the byte, without acquiring it."""
    if _GET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    result = fcntl.fcntl(fd, _GET_LOCK, _flock(fcntl.F_WRLCK, byte))
    return bool(struct.unpack_from("@h", result, _KIND_AT)[0] != fcntl.F_UNLCK)


# The machine

_OCTAL: Final = re.compile(rb"\\([0-7]{3})")
_BTRFS_IOC_FS_INFO: Final = 0x8400941F


def process_id() -> int:
    return os.getpid()


def process_state(pid: int) -> str:
    """Describe the state of a process for error messages, for example as running or stopped."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return "exited or owned by another user"
    return {"T": "stopped", "t": "stopped by a debugger", "Z": "ended", "D": "waiting for its disk"}.get(
        fields[0], "running"
    )


def is_stopped(pid: int) -> bool:
    """Return whether a process is stopped by a signal or a debugger."""
    return process_state(pid).startswith("stopped")


PROCESSES: Final = Path("/proc")


def processes_with(file: Path) -> list[tuple[int, str]]:
    """Return the pid and command line of each process that has a file open and is visible to this user."""
    try:
        wanted = file.stat()
    except OSError:
        return []
    pids = sorted(int(each.name) for each in PROCESSES.glob("[0-9]*"))
    return [(pid, _command(pid)) for pid in pids if _has_open(pid, (wanted.st_dev, wanted.st_ino))]


def _has_open(pid: int, wanted: tuple[int, int]) -> bool:
    try:
        for descriptor in (PROCESSES / str(pid) / "fd").iterdir():
            with contextlib.suppress(OSError):  # closed in the meantime
                found = descriptor.stat()
                if (found.st_dev, found.st_ino) == wanted:
                    return True
    except OSError:  # the process belongs to another user, or has exited
        pass
    return False


def _command(pid: int) -> str:
    try:
        words = (PROCESSES / str(pid) / "cmdline").read_bytes().split(b"\0")
    except OSError:
        return ""
    return " ".join(word.decode("utf-8", "backslashreplace") for word in words if word)


def boot_id() -> bytes:
    """Return 16 bytes that change with every boot, or zeros if the system has no boot id."""
    try:
        return _read_boot_id()
    except (OSError, ValueError):
        return bytes(16)


@cache
def _read_boot_id() -> bytes:
    return bytes.fromhex(Path("/proc/sys/kernel/random/boot_id").read_text().strip().replace("-", ""))


def pid_namespace() -> int:
    """Return the id of this process's PID namespace, or 0 if the system has none."""
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except OSError:
        return 0


def file_system_type(path: Path) -> str:
    """Return the type of the file system that contains a real path, as mount(8) names it, or "" if unknown."""
    try:
        mounts = Path("/proc/self/mountinfo").read_bytes()
    except OSError:
        return ""
    return type_in_mounts(mounts, path)


def type_in_mounts(mounts: bytes, path: Path) -> str:
    """Return `file_system_type` from the contents of /proc/self/mountinfo.

    Mount points there are bytes in any encoding, with spaces and backslashes escaped in octal. If several mounts have
    the same mount point, the last one wins.
    """
    target = os.fsencode(path) + b"/"
    longest, found = 0, b""
    for line in mounts.split(b"\n")[:-1]:
        before, _, after = line.partition(b" - ")
        mount_point = _OCTAL.sub(lambda code: bytes([int(code[1], 8)]), before.split(b" ")[4]).rstrip(b"/") + b"/"
        if len(mount_point) >= longest and target.startswith(mount_point):
            longest, found = len(mount_point), after.split(b" ")[0]
    return os.fsdecode(found)


def mount_number(fd: int) -> int:
    """Return a number that changes when the file system of an open file is remounted, or 0 if unknown.

    It is the inode of the directory in /sys/fs that Linux makes for each mounted ext4, XFS, F2FS or btrfs. All
    containers and bind mounts see the same one. Unlike device numbers and mount ids, it is not reused in the same boot.
    """
    for directory in _directories_in_sysfs(fd):
        with contextlib.suppress(OSError):
            return directory.stat().st_ino
    return 0


def _directories_in_sysfs(fd: int) -> list[Path]:
    """Return the directories in /sys/fs that may describe the file system of an open file."""
    device = os.fstat(fd).st_dev
    try:
        block_device = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
    except OSError:  # btrfs files have no block device number, so find the file system by its id
        try:
            found = fcntl.ioctl(fd, _BTRFS_IOC_FS_INFO, bytes(1024))[16:32].hex()
        except OSError:
            return []
        return [Path(f"/sys/fs/btrfs/{found[:8]}-{found[8:12]}-{found[12:16]}-{found[16:20]}-{found[20:]}")]
    return [Path("/sys/fs", kind, block_device) for kind in ("ext4", "xfs", "f2fs")]


def random_bytes(size: int) -> bytes:
    return os.urandom(size)


at_fork = os.register_at_fork


def abandon(fd: int) -> None:
    """Detach from the parent's socket in a forked child. The descriptor stays allocated, since its owner closes it."""
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(nothing, fd, inheritable=False)
    os.close(nothing)


# Copies

_NOT_COPIED_BY_THE_KERNEL: Final = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
_RENAME_NOREPLACE: Final = 1
_RENAME_EXCHANGE: Final = 2
_AT_FDCWD: Final = -100


def copy_range(source: int, start: int, target: int, at: int, size: int) -> int:
    """Copy up to `size` bytes from `source` at `start` to `target` at `at`. Return the count, or 0 at end of file.

    The kernel copies the data, and shares the blocks if it can. If it cannot copy between these file systems, the data
    goes through memory.
    """
    step("copy")
    if hasattr(os, "copy_file_range"):
        try:
            copied = os.copy_file_range(source, target, size, start, at)
        except OSError as error:
            if error.errno not in _NOT_COPIED_BY_THE_KERNEL:
                raise
        else:
            if copied:  # 0 means end of file or no support; the read below distinguishes them
                return copied
    data = os.pread(source, min(size, len(ZEROS)), start)
    return os.pwrite(target, data, at) if data else 0


def rename_new(source: Path, target: Path) -> None:
    """Rename a file without replacing anything. Raises `FileExistsError` if the target exists."""
    step(f"rename {source.name}")
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    call = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    if call is not None:
        if not call(_AT_FDCWD, os.fsencode(source), _AT_FDCWD, os.fsencode(target), _RENAME_NOREPLACE):
            return
        number = ctypes.get_errno()
        if number not in (errno.EINVAL, errno.ENOSYS):  # not supported by the file system or kernel
            raise OSError(number, os.strerror(number), os.fspath(target))
    if target.exists():
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), os.fspath(target))
    source.rename(target)


def remove_directory(path: Path) -> None:
    """Remove an empty directory."""
    step(f"rmdir {path.name}")
    path.rmdir()


def exchange(one: Path, other: Path) -> None:
    """Swap two names on one file system atomically. Raises `UnsupportedError` if the file system cannot."""
    step(f"exchange {one.name}")
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    call = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    number = errno.ENOSYS
    if call is not None:
        if not call(_AT_FDCWD, os.fsencode(one), _AT_FDCWD, os.fsencode(other), _RENAME_EXCHANGE):
            return
        number = ctypes.get_errno()
    if number not in (errno.EINVAL, errno.ENOSYS):
        raise OSError(number, os.strerror(number), os.fspath(one))
    raise UnsupportedError(
        f"the file system of {one} cannot swap two names atomically: copy the store to one that can (ext4, xfs, "
        "btrfs, tmpfs) and repair it there"
    )


def link(existing: Path, name: Path) -> None:
    """Create a hard link."""
    step(f"link {existing.name}")
    name.hardlink_to(existing)

"""The disk and the machine: the one module that calls the system for files, maps and locks.

Everything the engine does to a file goes through a function here, so a test can count the steps, make one fail, or
kill the process at it: `on_step`, when set, is called with the step's name before each one that changes anything,
`on_look` before each one that only opens, maps or reads a file. What either raises is treated as the system's error.

macOS is best effort, and has never been tested. A flush is `F_FULLFSYNC` there, and `struct flock` has another layout.
It has no /proc: readers poll, and the index is rebuilt after every crash. Opening a store raises `UnsupportedError`
where Python knows no OFD locks.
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
        "kafkalite runs on Linux (and, best effort, macOS): Windows lacks the file locks it rests on"
    )

import fcntl  # not above: absent on Windows, where that sentence is what is to be read

on_step: Callable[[str], None] | None = None
"""A test's hook: called with the name of each step that changes the disk, before it happens."""
on_look: Callable[[str], None] | None = None
"""A test's hook: called with the name of each step that changes nothing, and may fail all the same."""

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
    """Tell the hook, if there is one, what comes next."""
    if on_step is not None:
        on_step(name)


def look(name: str) -> None:
    """Tell the other hook, if there is one, what comes next."""
    if on_look is not None:
        on_look(name)


def as_ours(error: OSError, doing: str) -> Exception:
    """The system's error as one of the table; `doing` names action and path.

    Errors about a path (there is nothing, or something) stay as they are: the caller knows what they mean.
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
    return StoreFailedError(f"{problem}: mend the disk, then try again")


class translated:  # noqa: N801  (used like a function)
    """Raise `as_ours` of any `OSError` in a block.

    Not a generator: on Python 3.12 and 3.13 its frame would form a cycle with the error, and keep descriptors open.
    """

    __slots__ = ("_doing",)

    def __init__(self, doing: str) -> None:
        self._doing = doing

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, OSError) and not isinstance(error, _KEPT_ERRORS):
            raise as_ours(error, self._doing) from error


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
    """Who may use a file: its permission bits, owner and group."""

    mode: int
    uid: int
    gid: int

    @classmethod
    def of(cls, file: Path | str | int, directory: int | None = None) -> "Access":
        """The access of a file, given by its path or a descriptor."""
        status = os.stat(file, dir_fd=directory)
        return cls(stat.S_IMODE(status.st_mode), status.st_uid, status.st_gid)

    def mode_for(self, *, is_directory: bool) -> int:
        """The same permissions for a file or a directory. The owner may always read and write."""
        mode = self.mode & 0o666 | 0o600
        return mode | (mode & 0o444) >> 2 | self.mode & stat.S_ISGID if is_directory else mode


def grant(fd: int, access: Access) -> None:
    """Give an open file or directory this mode and group, and as root this owner, as far as this user may."""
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
    """A descriptor, never inherited by programs that are started.

    With `create`, a missing file is created: with that access, or else with `mode`. With `directory`, an open one, the
    file is its entry of that name, wherever the directory was moved. The same holds for `unlink` and `flush_directory`.
    """
    flags = (os.O_RDWR if write else os.O_RDONLY) | os.O_CLOEXEC
    name = path if directory is None else path.name
    with translated(f"cannot open {path}"):
        if not create:
            look(f"open {path.name}")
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
    """Write all buffers, of `size` bytes together, from `position` on, however the system slices it."""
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
    """At most `size` bytes from `position` on; fewer only at the file's end."""
    with translated("cannot read a file of the store"):
        parts = []
        while size > 0:
            look("read")
            part = os.pread(fd, min(size, 1 << 30), position)
            if not part:
                break
            parts.append(part)
            size -= len(part)
            position += len(part)
        return b"".join(parts)


def flush(fd: int) -> None:
    """Return when the file's bytes, and what is needed to find them, are on the disk; raises OSError when not."""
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
    """Write zeros over [start, end): written extents survive a failed write-back where preallocated ones do not."""
    while start < end:
        step("zeros")
        start += _pwritev(fd, (ZEROS[: end - start],), start)


def reserve(fd: int, start: int, end: int) -> None:
    """Give [start, end) space on the disk, reading as zeros, without writing it."""
    step("reserve")
    if hasattr(os, "posix_fallocate"):
        os.posix_fallocate(fd, start, end - start)
    else:  # pragma: no cover
        fill_with_zeros(fd, start, end)


_PUNCH_HOLE: Final = 0x02 | 0x01
"""FALLOC_FL_PUNCH_HOLE, which wants FALLOC_FL_KEEP_SIZE."""
_CANNOT_PUNCH: Final = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)


def punch_hole(fd: int, start: int, end: int) -> bool:
    """Give the space of [start, end) back. It reads as zeros, and the file keeps its size.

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
    """The file's size, without `fstat`.

    On kernels with multigrain timestamps a stat makes the next write stamp the inode anew, and the flush after that
    commit the file system's journal too: 60 µs more on a flush of 120.
    """
    return os.lseek(fd, 0, os.SEEK_END)


class OpenFile:
    """A descriptor that is closed when nobody holds it any more.

    A thread that uses `fd` keeps a reference to this object meanwhile. Then no other thread can close the descriptor,
    and its number cannot become another file's.
    """

    __slots__ = ("__weakref__", "fd")

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def __del__(self) -> None:
        if hasattr(self, "fd"):  # not if Ctrl-C interrupted `__init__`
            close(self.fd)


def identity(fd: int) -> tuple[int, int]:
    """(device, inode): the file itself, whatever its names."""
    status = os.fstat(fd)
    return status.st_dev, status.st_ino


def path_identity(path: Path) -> tuple[int, int] | None:
    """(device, inode) of what a path names now, or None."""
    try:
        status = path.stat()
    except (FileNotFoundError, NotADirectoryError):
        return None
    return status.st_dev, status.st_ino


def entry_identity(directory: int, name: str) -> tuple[int, int] | None:
    """(device, inode) of an entry of an open directory, or None."""
    try:
        status = os.stat(name, dir_fd=directory)
    except FileNotFoundError:
        return None
    return status.st_dev, status.st_ino


def known_path(fd: int) -> str:
    """The path under which the system knows an open file now; "" where it does not say. It follows every renaming.

    This asks for no time stamps, so it costs the next flush nothing, unlike `fstat` (see `file_size`).
    """
    try:
        return os.readlink(f"/proc/self/fd/{fd}")  # noqa: PTH115  (for every flush: a Path takes twice as long)
    except OSError:
        return ""


def is_at(fd: int, path: Path) -> bool:
    """Whether a path names this open file."""
    try:
        return os.path.samestat(path.stat(), os.fstat(fd))
    except OSError:
        return False


def path_size(path: Path) -> int:
    """The size of what a path names; 0 when there is nothing."""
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
    """Remove a file if it is there."""
    with translated(f"cannot remove {path}"), contextlib.suppress(FileNotFoundError):
        step(f"unlink {path.name}")
        os.unlink(path if directory is None else path.name, dir_fd=directory)


def make_directory(path: Path, mode: int = 0o775) -> None:
    with translated(f"cannot create the directory {path}"):
        step(f"mkdir {path.name}")
        try:
            path.mkdir(mode=mode, parents=True, exist_ok=True)
        except (NotADirectoryError, FileExistsError) as error:
            raise NotAStoreError(f"{error.filename} is a file and no directory: choose another path") from error


def remove_files(directory: Path, but: str = "") -> None:
    """Remove a directory and all in it, of which nothing counts, but the entry of one name; what cannot be removed
    stays, and the directory with it.
    """
    with contextlib.suppress(OSError):
        for entry in list(directory.iterdir()):
            with contextlib.suppress(OSError):
                if entry.name == but:
                    continue
                if entry.is_dir():
                    remove_files(entry)
                else:
                    entry.unlink()
        directory.rmdir()


def open_directory(path: Path) -> int:
    with translated(f"cannot open {path}"):
        look(f"open {path.name}")
        return os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def names_in(directory: int) -> list[str]:
    """The names in an open directory."""
    with translated("cannot list a directory of the store"):
        fd = os.open(".", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=directory)
        try:  # on a descriptor of its own: threads that list the same one at once would share its position
            return os.listdir(fd)  # noqa: PTH208  (a Path has no descriptor)
        finally:
            os.close(fd)


def may_write(path: Path) -> bool:
    return os.access(path, os.W_OK)


def free_bytes(path: Path) -> int:
    """Bytes that this user may still write to the file system of `path`."""
    status = os.statvfs(path)
    return status.f_bavail * status.f_frsize


def used_bytes(path: Path) -> int:
    """Bytes that a file takes on its disk; 0 when there is none."""
    try:
        return path.stat().st_blocks * 512
    except FileNotFoundError:
        return 0


# Maps

Map = mmap.mmap


def map_read_only(fd: int, start: int, size: int) -> memoryview:
    """A read-only view of [start, start + size). Its map begins at a page, and some machines' pages exceed 4 KiB."""
    with translated("cannot map a file of the store"):
        look("map")
        before = start % PAGE
        return memoryview(mmap.mmap(fd, before + size, access=mmap.ACCESS_READ, offset=start - before))[before:]


def map_of(view: memoryview) -> Map:
    """The map of a view from `map_read_only`. Both end at the same byte."""
    return cast("Map", view.obj)


def find(data: bytes | memoryview, what: bytes, start: int) -> int:
    """Where something longer than a byte is, from `start` on; -1 when nowhere, and where it ends with the last byte.

    That byte is left out because Python before 3.11.5 looks at one more than it searches (python/cpython#105235), and
    behind a map there may be nothing: SIGSEGV.
    """
    whole = data if isinstance(data, bytes) else map_of(data)
    before = len(whole) - len(data)
    return max(-1, whole.find(what, before + start, len(whole) - 1) - before)


def map_shared(fd: int, size: int) -> Map:
    """A map that all processes write and read."""
    with translated("cannot map the shared page"):
        look("map")
        return mmap.mmap(fd, size)


# Locks: open file description byte ranges (fcntl(2), F_OFD_SETLK)

_KIND_AT: Final = 20 if sys.platform == "darwin" else 0
_SET_LOCK: Final = getattr(fcntl, "F_OFD_SETLK", None)
_GET_LOCK: Final = getattr(fcntl, "F_OFD_GETLK", None)
LOCK_CONFLICTS: Final = (errno.EAGAIN, errno.EACCES)


def _flock(kind: int, byte: int) -> bytes:
    """The system's `struct flock` for one byte."""
    if sys.platform == "darwin":  # pragma: no cover
        return struct.pack("@qqihh", byte, 1, 0, kind, os.SEEK_SET)
    return struct.pack("@hhqqi4x", kind, os.SEEK_SET, byte, 1, 0)


def lock_call(fd: int, byte: int, *, exclusive: bool = True) -> Callable[[], object]:
    """A call that takes the lock now, or raises OSError with one of `LOCK_CONFLICTS`: made once, called often."""
    if _SET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(kind, byte))


def unlock_call(fd: int, byte: int) -> Callable[[], object]:
    """A call that lets the lock go; harmless when it is not held."""
    if _SET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    return functools.partial(fcntl.fcntl, fd, _SET_LOCK, _flock(fcntl.F_UNLCK, byte))


def is_taken(take: Callable[[], object]) -> bool:
    """Call a `lock_call`; False when another open file description has the lock."""
    try:
        take()
    except OSError as error:
        if error.errno in LOCK_CONFLICTS:
            return False
        raise
    return True


def is_locked(fd: int, byte: int) -> bool:
    """Whether another open file description has a lock on the byte; takes none."""
    if _GET_LOCK is None:  # pragma: no cover
        raise UnsupportedError("this platform has no open-file-description locks (Linux has them since 3.15)")
    said = fcntl.fcntl(fd, _GET_LOCK, _flock(fcntl.F_WRLCK, byte))
    return bool(struct.unpack_from("@h", said, _KIND_AT)[0] != fcntl.F_UNLCK)


# The machine

_OCTAL: Final = re.compile(rb"\\([0-7]{3})")
_BTRFS_IOC_FS_INFO: Final = 0x8400941F


def process_id() -> int:
    return os.getpid()


def process_state(pid: int) -> str:
    """A word for what a process is doing, for error messages: running, stopped, gone."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return "gone or of another user"
    return {"T": "stopped", "t": "stopped by a debugger", "Z": "ended", "D": "waiting for its disk"}.get(
        fields[0], "running"
    )


def is_stopped(pid: int) -> bool:
    """Whether a process is stopped, by a signal or a debugger."""
    return process_state(pid).startswith("stopped")


PROCESSES: Final = Path("/proc")


def processes_with(file: Path) -> list[tuple[int, str]]:
    """Pid and command line of each process that has a file open, as far as this user may see them."""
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
    except OSError:  # the process is another user's, or has ended
        pass
    return False


def _command(pid: int) -> str:
    try:
        words = (PROCESSES / str(pid) / "cmdline").read_bytes().split(b"\0")
    except OSError:
        return ""
    return " ".join(word.decode("utf-8", "backslashreplace") for word in words if word)


def boot_id() -> bytes:
    """16 bytes that change with every boot; zeros where the system does not say."""
    try:
        return bytes.fromhex(Path("/proc/sys/kernel/random/boot_id").read_text().strip().replace("-", ""))
    except (OSError, ValueError):
        return bytes(16)


def pid_namespace() -> int:
    """The number of this process's PID namespace; 0 where there are none."""
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except OSError:
        return 0


def file_system_type(path: Path) -> str:
    """The type of the file system that a real path lies on, as mount(8) names it; "" when unknown."""
    try:
        mounts = Path("/proc/self/mountinfo").read_bytes()
    except OSError:
        return ""
    return type_in_mounts(mounts, path)


def type_in_mounts(mounts: bytes, path: Path) -> str:
    """`file_system_type`, given the bytes of /proc/self/mountinfo.

    A mount point there is a path's bytes in any encoding, with blanks and backslashes in octal. Of mounts at the same
    place the last one counts.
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
    """A number that changes when the file system of an open file is unmounted and mounted again; 0 when unknown.

    It is the inode of the directory in /sys/fs that Linux makes for each mounted ext4, XFS, F2FS or btrfs. All
    containers and bind mounts see the same one. Unlike device numbers and mount ids, it is not reused in the same boot.
    """
    for directory in _directories_in_sysfs(fd):
        with contextlib.suppress(OSError):
            return directory.stat().st_ino
    return 0


def _directories_in_sysfs(fd: int) -> list[Path]:
    """Where /sys/fs may describe the file system of an open file."""
    device = os.fstat(fd).st_dev
    try:
        block_device = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
    except OSError:  # btrfs files do not have the number of a block device: it is found by its id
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
    """In a forked child: let go of the parent's socket. The number stays taken, since an object will close it."""
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(nothing, fd, inheritable=False)
    os.close(nothing)


# Copies

_NOT_COPIED_BY_THE_KERNEL: Final = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
_RENAME_NOREPLACE: Final = 1
_RENAME_EXCHANGE: Final = 2
_AT_FDCWD: Final = -100


def copy_range(source: int, start: int, target: int, at: int, size: int) -> int:
    """Copy at most `size` bytes from `source` at `start` to `target` at `at`; returns how many, 0 at the source's end.

    The kernel copies, and where it can it shares the blocks; between file systems that it cannot, through memory.
    """
    step("copy")
    if hasattr(os, "copy_file_range"):
        try:
            copied = os.copy_file_range(source, target, size, start, at)
        except OSError as error:
            if error.errno not in _NOT_COPIED_BY_THE_KERNEL:
                raise
        else:
            if copied:  # 0 is the end, or a file system that cannot: reading tells which
                return copied
    data = os.pread(source, min(size, len(ZEROS)), start)
    return os.pwrite(target, data, at) if data else 0


def rename_new(source: Path, target: Path) -> None:
    """Rename; raises `FileExistsError` when something has the new name, and replaces nothing."""
    step(f"rename {source.name}")
    import ctypes  # noqa: PLC0415  (rarely used, and not cheap to import)

    call = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    if call is not None:
        if not call(_AT_FDCWD, os.fsencode(source), _AT_FDCWD, os.fsencode(target), _RENAME_NOREPLACE):
            return
        number = ctypes.get_errno()
        if number not in (errno.EINVAL, errno.ENOSYS):  # the file system, the kernel: cannot promise it
            raise OSError(number, os.strerror(number), os.fspath(target))
    if target.exists():
        raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), os.fspath(target))
    source.rename(target)


def remove_directory(path: Path) -> None:
    """Remove an empty directory."""
    step(f"rmdir {path.name}")
    path.rmdir()


def exchange(one: Path, other: Path) -> None:
    """Exchange what two names of one file system mean, in one step; raises `UnsupportedError` where that cannot be."""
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
        f"the file system of {one} cannot exchange two names in one step: copy the store to one that can (ext4, xfs, "
        "btrfs, tmpfs) and repair it there"
    )


def link(existing: Path, name: Path) -> None:
    """Give a file a second name."""
    step(f"link {existing.name}")
    name.hardlink_to(existing)

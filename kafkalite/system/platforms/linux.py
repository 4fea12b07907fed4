"""`platform.Platform` on Linux."""

import contextlib
import errno
import fcntl
import functools
import mmap
import os
import re
import struct
import sys
import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Final

from kafkalite import accelerator
from kafkalite.system.platforms import posix
from kafkalite.system.platforms.posix import *  # noqa: F403  (the shared part of this module)

assert sys.platform == "linux"

NAME = "Linux"
MAPS_PIN_SPACE = False
PROCESSES: Final = Path("/proc")
LISTS_PROCESSES = PROCESSES.joinpath("self").is_dir()
CAN_REPLICATE = True
LMDB_USES_SEMAPHORES = False
_SET_LOCK, _GET_LOCK = 37, 36
"""F_OFD_SETLK and F_OFD_GETLK. A Python that was built with old headers lacks the names."""
_PUNCH_HOLE: Final = 0x02 | 0x01
"""FALLOC_FL_PUNCH_HOLE, which requires FALLOC_FL_KEEP_SIZE."""
_NOT_COPIED_BY_THE_KERNEL: Final = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
_RENAME_NOREPLACE: Final = 1
_AT_FDCWD: Final = -100
_MADV_WIPEONFORK: Final = 18
_TCP_ESTABLISHED, _TCP_LISTEN = "01", "0A"
_OCTAL: Final = re.compile(rb"\\([0-7]{3})")
_BTRFS_IOC_FS_INFO: Final = 0x8400941F

_set_lock = accelerator.c.set_lock if accelerator.is_enabled else fcntl.fcntl
pwritev = os.pwritev
flush = os.fdatasync
flush_directory = os.fsync
awake_ns = time.monotonic_ns
boot_ns = functools.partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)


# Files


def preallocate(fd: int, start: int, end: int) -> bool:
    os.posix_fallocate(fd, start, end - start)
    return True


def punch_hole(fd: int, start: int, end: int) -> bool:
    from ctypes import c_int64  # noqa: PLC0415  (rarely used, and not cheap to import)

    name = "fallocate64" if hasattr(posix.c_library(), "fallocate64") else "fallocate"  # musl has only the latter
    return posix.is_supported(name, fd, _PUNCH_HOLE, c_int64(start), c_int64(end - start))


def copy_range(source: int, start: int, target: int, at: int, size: int) -> int:
    try:
        return os.copy_file_range(source, target, size, start, at) if hasattr(os, "copy_file_range") else 0
    except OSError as error:
        if error.errno not in _NOT_COPIED_BY_THE_KERNEL:
            raise
        return 0


def rename_new(source: Path, target: Path) -> bool:
    old, new = os.fsencode(source), os.fsencode(target)
    return posix.is_supported("renameat2", _AT_FDCWD, old, _AT_FDCWD, new, _RENAME_NOREPLACE, path=target)


def known_path(fd: int) -> str:
    """This reads no timestamps, so unlike `fstat` it does not slow the next flush (see `file_size`)."""
    try:
        return os.readlink(f"/proc/self/fd/{fd}")  # noqa: PTH115  (for every flush: a Path takes twice as long)
    except OSError:
        return ""


# Locks: open file description byte ranges (fcntl(2), F_OFD_SETLK)


def _flock(kind: int, byte: int, count: int = 1) -> bytes:
    """Return a `struct flock` for `count` bytes."""
    return struct.pack("@hhqqi4x", kind, os.SEEK_SET, byte, count, 0)


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    return functools.partial(
        _set_lock, fd, _SET_LOCK, _flock(fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK, byte, count)
    )


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    return functools.partial(_set_lock, fd, _SET_LOCK, _flock(fcntl.F_UNLCK, byte, count))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    result = fcntl.fcntl(fd, _GET_LOCK, _flock(fcntl.F_WRLCK if also_shared else fcntl.F_RDLCK, byte))
    return bool(struct.unpack_from("@h", result)[0] != fcntl.F_UNLCK)


# Processes


def process_state(pid: int) -> str:
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return "exited or owned by another user"
    return {"T": "stopped", "t": "stopped by a debugger", "Z": "ended", "D": "waiting for its disk"}.get(
        fields[0], "running"
    )


def processes_with(file: Path) -> list[tuple[int, str]]:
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


def tcp_owners(address: bytes, port: int, *, is_listening: bool) -> set[int]:
    words = [address[at : at + 4] for at in range(0, len(address), 4)]
    name = "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)
    names = {f"{one}:{port:04X}" for one in (name, "0" * len(name))}
    state = _TCP_LISTEN if is_listening else _TCP_ESTABLISHED
    table = Path("/proc/self/net", "tcp" if len(words) == 1 else "tcp6")
    for _ in range(3):  # the kernel may skip a row while other sockets come and go
        rows = map(str.split, table.read_text(encoding="ascii").splitlines())
        if owners := {int(row[7]) for row in rows if row[1] in names and row[3] == state}:
            break
    return owners


def pid_namespace() -> int:
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except OSError:
        return 0


# The machine


def boot_id() -> bytes:
    try:
        return _read_boot_id()
    except (OSError, ValueError):
        return bytes(16)


@cache
def _read_boot_id() -> bytes:
    return bytes.fromhex(Path("/proc/sys/kernel/random/boot_id").read_text().strip().replace("-", ""))


def file_system_type(path: Path) -> str:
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


def wiped_by_fork() -> mmap.mmap | None:
    try:
        page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
        page.madvise(_MADV_WIPEONFORK)
    except OSError:  # before Linux 4.14
        return None
    return page


def memory_directory() -> Path | None:
    directory = Path("/dev/shm")  # noqa: S108  (the caller creates a private directory in it)
    return directory if directory.is_dir() and os.access(directory, os.W_OK) else None

"""`platform.Platform` on macOS.

Numbers and layouts are from XNU's headers, and are the same on arm64 and x86_64. They are spelled out because a Python
that was built with old headers lacks some of the names. `fcntl` is variadic, so it is never called through `ctypes`.
"""

import contextlib
import ctypes
import errno
import fcntl
import functools
import os
import struct
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from kafkalite.errors import UnsupportedError
from kafkalite.system.platforms import posix
from kafkalite.system.platforms.posix import *  # noqa: F403  (the shared part of this module)

assert sys.platform == "darwin"

NAME = "macOS"
MAPS_PIN_SPACE = False
LISTS_PROCESSES = True
CAN_REPLICATE = True
LMDB_USES_SEMAPHORES = True

_F_PREALLOCATE, _F_GETPATH, _F_FULLFSYNC, _F_OFD_SETLK, _F_OFD_GETLK, _F_PUNCHHOLE = 42, 50, 51, 90, 92, 99
_F_RDLCK, _F_UNLCK, _F_WRLCK = 1, 2, 3
_F_ALLOCATEALL, _F_PEOFPOSMODE = 4, 3
_RENAME_EXCL: Final = 4
_MAXPATHLEN: Final = 1024
_MNT_LOCAL: Final = 0x1000
_PROC_ALL_PIDS, _PROC_PIDT_SHORTBSDINFO, _PROC_FLAG_TRACED, _SSTOP, _SZOMB = 1, 13, 2, 4, 5
_CTL_KERN, _KERN_PROCARGS2 = 1, 49
_INP_IPV4, _INP_IPV6, _TCPS_LISTEN, _TCPS_ESTABLISHED = 1, 2, 1, 4

_FLOCK: Final = struct.Struct("=qqihh")
"""`struct flock`: start, length, pid, type, whence."""
_FSTORE: Final = struct.Struct("=Iiqq8x")
"""`fstore_t`: flags, position mode, offset, length."""
_FPUNCHHOLE: Final = struct.Struct("=8xqq")
"""`fpunchhole_t`: offset, length."""
_STATFS: Final = struct.Struct("=64xI4x16s1024x1024s32x")
"""`struct statfs` with 64-bit inodes: flags, type name, device."""
_SHORT_INFO: Final = struct.Struct("=12xI16xI28x")
"""`struct proc_bsdshortinfo`: status, flags."""
_TCP_SOCKET: Final = struct.Struct("=22x2s72xB19x16s120xI36xi")
"""The start of `struct xtcpcb64`: local port, IP versions, local address, owner, state."""

_UNSUPPORTED: Final = (errno.ENOTSUP, errno.EOPNOTSUPP, errno.ENOTTY, errno.EINVAL)
_MAX_WRITE_BYTES: Final = 1 << 30
"""A write of 2 GiB fails, instead of being partial."""
_MAX_PROCESSES: Final = 1 << 14

_libc: Final = posix.c_library()
awake_ns = time.monotonic_ns
boot_ns = functools.partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC_RAW)


def _error() -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number))


def _text(field: bytes) -> str:
    return os.fsdecode(field.partition(b"\0")[0])


def _is_supported(fd: int, command: int, argument: bytes = b"") -> bool:
    """Call `fcntl`. Return False if the file system lacks the command."""
    try:
        fcntl.fcntl(fd, command, argument)
    except OSError as error:
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def _sysctl(name: bytes | Sequence[int]) -> bytes:
    if isinstance(name, bytes):
        call = functools.partial(_libc.sysctlbyname, name)
    else:
        call = functools.partial(_libc.sysctl, (ctypes.c_int * len(name))(*name), len(name))
    size, nothing = ctypes.c_size_t(), ctypes.c_size_t()
    while True:
        if call(None, ctypes.byref(size), None, nothing):
            raise _error()
        size.value += 4096
        value = ctypes.create_string_buffer(size.value)
        if not call(value, ctypes.byref(size), None, nothing):
            return value.raw[: size.value]
        if ctypes.get_errno() != errno.ENOMEM:  # otherwise it has grown between the two calls
            raise _error()


# Files


def pwritev(fd: int, buffers: Sequence[bytes | memoryview], position: int) -> int:
    if hasattr(os, "pwritev") and sum(map(len, buffers)) <= _MAX_WRITE_BYTES:  # it is new in macOS 11
        return os.pwritev(fd, buffers, position)
    return os.pwrite(fd, memoryview(b"".join(buffers))[:_MAX_WRITE_BYTES], position)


def flush(fd: int) -> None:
    """`fsync` is no substitute: it leaves the data in the drive's cache, which may write it in any order."""
    if not _is_supported(fd, _F_FULLFSYNC):
        raise UnsupportedError(
            f"the file system of {known_path(fd)} does not support F_FULLFSYNC, so a power failure could lose "
            "acknowledged records: use an APFS or HFS+ volume"
        )


flush_directory = flush


def preallocate(fd: int, start: int, end: int) -> bool:
    """Space can be allocated only at the end of a file, and that does not change the file's size."""
    if start != posix.file_size(fd):
        return False
    if not _is_supported(fd, _F_PREALLOCATE, _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, end - start)):
        return False
    os.ftruncate(fd, end)
    return True


def punch_hole(fd: int, start: int, end: int) -> bool:
    """A hole must consist of whole blocks, so the partial ones at its ends are overwritten."""
    block = os.fstatvfs(fd).f_frsize
    end = min(end, posix.file_size(fd))
    first = min(start + -start % block, end)
    last = max(end - end % block, first)
    if first < last and not _is_supported(fd, _F_PUNCHHOLE, _FPUNCHHOLE.pack(first, last - first)):
        return False
    for at, stop in ((start, first), (last, end)):
        if at < stop:
            os.pwrite(fd, bytes(stop - at), at)
    return True


def copy_range(_source: int, _start: int, _target: int, _at: int, _size: int) -> int:
    """The kernel copies only whole files."""
    return 0


def rename_new(source: Path, target: Path) -> bool:
    return posix.is_supported("renamex_np", os.fsencode(source), os.fsencode(target), _RENAME_EXCL, path=target)


def known_path(fd: int) -> str:
    """The kernel keeps reporting the last path of a deleted file, so the path is verified."""
    try:
        path = _text(fcntl.fcntl(fd, _F_GETPATH, bytes(_MAXPATHLEN)))
        return path if os.path.samestat(os.stat(path), os.fstat(fd)) else ""  # noqa: PTH116  (a Path is slower)
    except OSError:
        return ""


# Locks: open file description byte ranges


def _flock(kind: int, byte: int, count: int = 1) -> bytes:
    return _FLOCK.pack(byte, count, 0, kind, os.SEEK_SET)


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(_F_WRLCK if exclusive else _F_RDLCK, byte, count))


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(_F_UNLCK, byte, count))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    _, _, _, kind, _ = _FLOCK.unpack(fcntl.fcntl(fd, _F_OFD_GETLK, _flock(_F_WRLCK if also_shared else _F_RDLCK, byte)))
    return bool(kind != _F_UNLCK)


# Processes


def process_state(pid: int) -> str:
    info, with_zombies = ctypes.create_string_buffer(_SHORT_INFO.size), ctypes.c_uint64(1)
    if _libc.proc_pidinfo(pid, _PROC_PIDT_SHORTBSDINFO, with_zombies, info, len(info)) != len(info):
        return "exited"
    status, flags = _SHORT_INFO.unpack(info)
    if status == _SSTOP:
        return "stopped by a debugger" if flags & _PROC_FLAG_TRACED else "stopped"
    return "ended" if status == _SZOMB else "running"


def processes_with(file: Path) -> list[tuple[int, str]]:
    pids = (ctypes.c_int * _MAX_PROCESSES)()
    size = _libc.proc_listpidspath(_PROC_ALL_PIDS, 0, os.fsencode(file), 0, pids, ctypes.sizeof(pids))
    return [(pid, _command(pid)) for pid in sorted(pids[: max(0, size) // ctypes.sizeof(ctypes.c_int)])]


def _command(pid: int) -> str:
    """The kernel returns the number of arguments, the program's path, padding, the arguments and the environment."""
    try:
        found = _sysctl((_CTL_KERN, _KERN_PROCARGS2, pid))
    except OSError:
        return ""
    count = int.from_bytes(found[:4], sys.byteorder)
    words = found[4:].partition(b"\0")[2].lstrip(b"\0").split(b"\0")[:count]
    return " ".join(word.decode("utf-8", "backslashreplace") for word in words if word)


def tcp_owners(address: bytes, port: int, *, is_listening: bool) -> set[int]:
    """The table's entries begin with their length. The first and the last are shorter, and describe the table."""
    version = _INP_IPV4 if len(address) == 4 else _INP_IPV6
    wanted = port.to_bytes(2), _TCPS_LISTEN if is_listening else _TCPS_ESTABLISHED
    table, at, owners = _sysctl(b"net.inet.tcp.pcblist64"), 0, set()
    while length := int.from_bytes(table[at : at + 4], sys.byteorder):
        if length >= _TCP_SOCKET.size:
            own_port, versions, local, owner, state = _TCP_SOCKET.unpack_from(table, at)
            is_bound = local[-len(address) :] in (address, bytes(len(address)))
            if is_bound and versions & version and (own_port, state) == wanted:
                owners.add(owner)
        at += length
    return owners


def pid_namespace() -> int:
    return 0


# The machine


def boot_id() -> bytes:
    try:
        return bytes.fromhex(_text(_sysctl(b"kern.bootsessionuuid")).replace("-", "")) or bytes(16)
    except (OSError, ValueError):
        return bytes(16)


def _mount(function: str, file: bytes | int) -> tuple[int, str, str]:
    """Call `statfs` or `fstatfs`; return the flags, type and device. On x86_64 the plain names use an old layout."""
    found = ctypes.create_string_buffer(_STATFS.size)
    if (getattr(_libc, f"{function}$INODE64", None) or getattr(_libc, function))(file, found):
        raise _error()
    flags, kind, device = _STATFS.unpack(found)
    return flags, _text(kind), _text(device)


def mount_number(fd: int) -> int:
    """Return the inode of the volume's node in /dev, which is new whenever the disk is connected again.

    Unlike the device number, it is not reused in the same boot. An unmount of a connected disk loses no writes.
    """
    with contextlib.suppress(OSError):
        return Path("/", _mount("fstatfs", fd)[2]).stat().st_ino
    return 0


def file_system_type(path: Path) -> str:
    """The name of a FUSE file system does not show whether it is local, but its flags do."""
    try:
        flags, kind, _ = _mount("statfs", os.fsencode(path))
    except OSError:
        return ""
    return kind if flags & _MNT_LOCAL or kind in ("nfs", "smbfs") else "remote"


def wiped_by_fork() -> None:
    return None


def memory_directory() -> Path | None:
    return None

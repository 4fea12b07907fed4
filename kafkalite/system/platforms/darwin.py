"""`platform.Platform` on macOS.

Numbers and layouts are from XNU's headers, and are the same on arm64 and x86_64. They are spelled out because a Python
that was built with old headers lacks some of the names. `fcntl` is variadic, so it is never called through `ctypes`.
"""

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
from kafkalite.runtime import interrupts
from kafkalite.system.access import FileAccess
from kafkalite.system.platforms import posix
from kafkalite.system.platforms.posix import *  # noqa: F403  (the shared part of this module)

assert sys.platform == "darwin"

NAME = "macOS"
MAPS_PIN_SPACE = False
LISTS_PROCESSES = True
CAN_REPLICATE = True
LMDB_USES_SEMAPHORES = True

# The commands of `fcntl`, and their arguments
_F_PREALLOCATE: Final = 42
_F_GETPATH: Final = 50
_F_FULLFSYNC: Final = 51
_F_OFD_SETLK: Final = 90
_F_OFD_GETLK: Final = 92
_F_PUNCHHOLE: Final = 99
_F_RDLCK: Final = 1
_F_UNLCK: Final = 2
_F_WRLCK: Final = 3
_F_ALLOCATEALL: Final = 4
_F_PEOFPOSMODE: Final = 3

# Paths and mounts
_RENAME_EXCL: Final = 4
_MAXPATHLEN: Final = 1024
_MNT_LOCAL: Final = 0x1000

# Processes
_PROC_ALL_PIDS: Final = 1
_PROC_PIDT_SHORTBSDINFO: Final = 13
_PROC_FLAG_TRACED: Final = 2
_SSTOP: Final = 4
_SZOMB: Final = 5
_CTL_KERN: Final = 1
_KERN_PROCARGS2: Final = 49

# Sockets
_INP_IPV4: Final = 1
_INP_IPV6: Final = 2
_TCPS_LISTEN: Final = 1
_TCPS_ESTABLISHED: Final = 4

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
_INT_BYTES: Final = 4
_SYSCTL_SPARE_BYTES: Final = 4096
"""Room for a value to grow between the call that measures it and the call that reads it."""

_libc: Final = posix.c_library()
awake_ns = time.monotonic_ns
boot_ns = functools.partial(time.clock_gettime_ns, time.CLOCK_MONOTONIC_RAW)


def _last_error() -> OSError:
    """Return the error of this thread's last call of the C library."""
    error_number = ctypes.get_errno()
    return OSError(error_number, os.strerror(error_number))


def _decode_c_string(field: bytes) -> str:
    """Decode a field that contains a null-terminated string."""
    string, _, _ = field.partition(b"\0")
    return os.fsdecode(string)


def _fcntl_if_supported(fd: int, command: int, argument: bytes = b"") -> bool:
    """Call `fcntl`. Return False if the file system lacks the command."""
    try:
        fcntl.fcntl(fd, command, argument)
    except OSError as error:
        interrupts.reraise()
        if error.errno not in _UNSUPPORTED:
            raise
        return False
    return True


def _sysctl(name: bytes | Sequence[int]) -> bytes:
    """Read a value of the kernel, given its name or its sequence of numbers. Raises `OSError`."""
    if isinstance(name, bytes):
        call = functools.partial(_libc.sysctlbyname, name)
    else:
        numbers = (ctypes.c_int * len(name))(*name)
        call = functools.partial(_libc.sysctl, numbers, len(name))

    size = ctypes.c_size_t()
    new_value_size = ctypes.c_size_t(0)
    while True:
        # Without a buffer, the call only reports the size of the value.
        if call(None, ctypes.byref(size), None, new_value_size) != 0:
            raise _last_error()

        size.value += _SYSCTL_SPARE_BYTES
        buffer = ctypes.create_string_buffer(size.value)
        if call(buffer, ctypes.byref(size), None, new_value_size) == 0:
            return buffer.raw[: size.value]

        # ENOMEM means that the value has outgrown the buffer between the two calls, so it is measured again.
        if ctypes.get_errno() != errno.ENOMEM:
            raise _last_error()


# Files


def pwritev(fd: int, buffers: Sequence[bytes | memoryview], position: int) -> int:
    """Write the buffers, or only their start, and return the count of bytes. `os.pwritev` is new in macOS 11."""
    if hasattr(os, "pwritev") and sum(map(len, buffers)) <= _MAX_WRITE_BYTES:
        return os.pwritev(fd, buffers, position)
    return os.pwrite(fd, memoryview(b"".join(buffers))[:_MAX_WRITE_BYTES], position)


def flush(fd: int) -> None:
    """Flush a file through the drive's cache. `fsync` leaves the data there, to be written in any order."""
    if not _fcntl_if_supported(fd, _F_FULLFSYNC):
        raise UnsupportedError(
            f"the file system of {known_path(fd)} does not support F_FULLFSYNC, so a power failure could lose "
            "acknowledged records: use an APFS or HFS+ volume"
        )


flush_directory = flush


def preallocate(fd: int, start: int, end: int) -> bool:
    """Allocate [start, end), or return False if the caller has to write zeros instead."""
    # macOS can allocate space only at the end of a file.
    if start != posix.file_size(fd):
        return False

    request = _FSTORE.pack(_F_ALLOCATEALL, _F_PEOFPOSMODE, 0, end - start)
    if not _fcntl_if_supported(fd, _F_PREALLOCATE, request):
        return False

    # The allocation does not change the file's size.
    os.ftruncate(fd, end)
    return True


def is_btrfs(_fd: int) -> bool:
    return False


def disable_copy_on_write(_fd: int) -> None:
    """Do nothing: this platform has no btrfs."""


def count_freed_space(_path: Path) -> bool:
    return False


def punch_hole(fd: int, start: int, end: int) -> bool:
    """Deallocate [start, end), or return False if the file system cannot."""
    block_size = os.fstatvfs(fd).f_frsize
    end = min(end, posix.file_size(fd))

    # A hole must consist of whole blocks, so its start is rounded up, and its end down.
    bytes_to_next_block = -start % block_size
    hole_start = min(start + bytes_to_next_block, end)
    hole_end = max(end - end % block_size, hole_start)
    if hole_start < hole_end:
        request = _FPUNCHHOLE.pack(hole_start, hole_end - hole_start)
        if not _fcntl_if_supported(fd, _F_PUNCHHOLE, request):
            return False

    # The partial blocks on both sides of the hole are overwritten with zeros.
    if start < hole_start:
        os.pwrite(fd, bytes(hole_start - start), start)
    if hole_end < end:
        os.pwrite(fd, bytes(end - hole_end), hole_end)
    return True


def copy_range(_source: int, _source_start: int, _target: int, _target_start: int, _size: int) -> int:
    """Return 0, so that the caller reads and writes the bytes. The kernel copies only whole files."""
    return 0


def rename_new(source: Path, target: Path) -> bool:
    """Rename, or raise `FileExistsError`. Return False if the file system cannot do that atomically."""
    return posix.call_if_supported("renamex_np", os.fsencode(source), os.fsencode(target), _RENAME_EXCL, path=target)


def create_granted(_path: Path, _access: FileAccess, _directory: int | None) -> bool:
    return False


def known_path(fd: int) -> str:
    """Return the current path of an open file, or "" if it is unknown."""
    try:
        path = _decode_c_string(fcntl.fcntl(fd, _F_GETPATH, bytes(_MAXPATHLEN)))
        # The kernel keeps reporting the last path of a deleted file, so the path is verified.
        is_current = os.path.samestat(os.stat(path), os.fstat(fd))  # noqa: PTH116  (a Path is slower)
    except OSError:
        interrupts.reraise()
        return ""
    return path if is_current else ""


# Locks: open file description byte ranges


def _flock(kind: int, byte: int, count: int = 1) -> bytes:
    """Return a `struct flock` for `count` bytes."""
    return _FLOCK.pack(byte, count, 0, kind, os.SEEK_SET)


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    kind = _F_WRLCK if exclusive else _F_RDLCK
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(kind, byte, count))


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    """Return a function that releases a lock. A `partial` runs no Python code, so Ctrl-C cannot interrupt it."""
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(_F_UNLCK, byte, count))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    """Return whether another open file holds a lock exclusively, or with `also_shared` in any way."""
    # The kernel returns a lock that would conflict with the described one, or the type F_UNLCK if there is none.
    kind = _F_WRLCK if also_shared else _F_RDLCK
    conflict = fcntl.fcntl(fd, _F_OFD_GETLK, _flock(kind, byte))
    _, _, _, conflicting_kind, _ = _FLOCK.unpack(conflict)
    return bool(conflicting_kind != _F_UNLCK)


# Processes


def process_state(pid: int) -> str:
    """Describe the state of a process, for error messages."""
    info = ctypes.create_string_buffer(_SHORT_INFO.size)
    with_zombies = ctypes.c_uint64(1)
    filled_bytes = _libc.proc_pidinfo(pid, _PROC_PIDT_SHORTBSDINFO, with_zombies, info, len(info))
    if filled_bytes != len(info):
        return "exited"

    status, flags = _SHORT_INFO.unpack(info)
    if status == _SSTOP:
        return "stopped by a debugger" if flags & _PROC_FLAG_TRACED else "stopped"
    return "ended" if status == _SZOMB else "running"


def processes_with(file: Path) -> list[tuple[int, str]]:
    """Return the pid and command of each process that is known to have a file open."""
    pids = (ctypes.c_int * _MAX_PROCESSES)()
    filled_bytes = _libc.proc_listpidspath(_PROC_ALL_PIDS, 0, os.fsencode(file), 0, pids, ctypes.sizeof(pids))
    pid_count = max(0, filled_bytes) // _INT_BYTES  # A failed call returns -1.
    return [(pid, _command_line(pid)) for pid in sorted(pids[:pid_count])]


def _command_line(pid: int) -> str:
    """Return the arguments of a process, or "" if they cannot be read."""
    try:
        data = _sysctl((_CTL_KERN, _KERN_PROCARGS2, pid))
    except OSError:
        interrupts.reraise()
        return ""

    # The kernel returns the number of arguments, the program's path, padding, the arguments and the environment.
    argument_count = int.from_bytes(data[:_INT_BYTES], sys.byteorder)
    _, _, after_path = data[_INT_BYTES:].partition(b"\0")
    strings = after_path.lstrip(b"\0").split(b"\0")
    words = strings[:argument_count]
    return " ".join(word.decode("utf-8", "backslashreplace") for word in words if word)


def tcp_owners(address: bytes, port: int, *, is_listening: bool) -> set[int]:
    """Return the users who have a listening, or else a connected, socket at a local address or the wildcard address."""
    version = _INP_IPV4 if len(address) == 4 else _INP_IPV6
    wildcard_address = bytes(len(address))
    port_bytes = port.to_bytes(2)
    expected_state = _TCPS_LISTEN if is_listening else _TCPS_ESTABLISHED

    # The table's entries begin with their length. The first and the last are shorter, and describe the table.
    table = _sysctl(b"net.inet.tcp.pcblist64")
    position = 0
    owners = set()
    while length := int.from_bytes(table[position : position + _INT_BYTES], sys.byteorder):
        if length >= _TCP_SOCKET.size:
            local_port, versions, address_field, owner, state = _TCP_SOCKET.unpack_from(table, position)
            local_address = address_field[-len(address) :]  # An IPv4 address is at the end of the field.
            is_bound = local_address in (address, wildcard_address) and local_port == port_bytes
            if is_bound and versions & version and state == expected_state:
                owners.add(owner)
        position += length
    return owners


def binary_interface() -> str:
    return ""


def pid_namespace() -> int:
    return 0


def sees_pids_of(_namespace: int) -> bool:
    return True


# The machine


def clock_skew_ms() -> int:
    return 0


def is_mounted_file(_path: Path) -> bool:
    return False


def boot_id() -> bytes:
    """Return 16 bytes that change with every boot, or zeros if they are unknown."""
    try:
        uuid = _decode_c_string(_sysctl(b"kern.bootsessionuuid"))
        return bytes.fromhex(uuid.replace("-", "")) or bytes(16)
    except OSError, ValueError:
        interrupts.reraise()
        return bytes(16)


def _describe_mount(function_name: str, file: bytes | int) -> tuple[int, str, str]:
    """Call `statfs` with a path or `fstatfs` with a descriptor. Return the mount's flags, type and device."""
    # On x86_64, the functions with the plain names use an old layout.
    function = getattr(_libc, f"{function_name}$INODE64", None)
    if function is None:
        function = getattr(_libc, function_name)

    buffer = ctypes.create_string_buffer(_STATFS.size)
    if function(file, buffer) != 0:
        raise _last_error()
    flags, kind, device = _STATFS.unpack(buffer)
    return flags, _decode_c_string(kind), _decode_c_string(device)


def mount_number(fd: int) -> int:
    """Return the inode of the volume's node in /dev, which is new whenever the disk is connected again.

    Unlike the device number, it is not reused in the same boot. An unmount of a connected disk loses no writes.
    """
    with interrupts.suppress(OSError):
        _, _, device = _describe_mount("fstatfs", fd)
        return Path("/", device).stat().st_ino
    return 0


def file_system_type(path: Path) -> str:
    """Return the type of a path's file system, "remote" for an unfamiliar one that is not local, or "" if unknown."""
    try:
        flags, kind, _ = _describe_mount("statfs", os.fsencode(path))
    except OSError:
        interrupts.reraise()
        return ""

    # The name of a FUSE file system does not show whether it is local, but its flags do.
    if flags & _MNT_LOCAL or kind in ("nfs", "smbfs"):
        return kind
    return "remote"


def wiped_by_fork() -> None:
    return None


def memory_directory() -> Path | None:
    return None


def memory_file() -> int | None:
    return None

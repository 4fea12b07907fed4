"""`platform.Platform` on Linux."""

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

from kafkalite.runtime import interrupts
from kafkalite.system import descriptors
from kafkalite.system.access import FileAccess
from kafkalite.system.platforms import posix
from kafkalite.system.platforms.posix import *  # noqa: F403  (the shared part of this module)

assert sys.platform == "linux"

NAME = "Linux"
MAPS_PIN_SPACE = False
PROCESSES: Final = Path("/proc")
LISTS_PROCESSES = PROCESSES.joinpath("self").is_dir()
CAN_REPLICATE = True
LMDB_USES_SEMAPHORES = False

# A Python that was built with old headers lacks these two names in `fcntl`.
_F_OFD_GETLK: Final = 36
_F_OFD_SETLK: Final = 37
_FALLOC_FL_KEEP_SIZE: Final = 0x01
_FALLOC_FL_PUNCH_HOLE: Final = 0x02
_NOT_COPIED_BY_THE_KERNEL: Final = (errno.EXDEV, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM)
_RENAME_NOREPLACE: Final = 1
_AT_FDCWD: Final = -100
_MFD_CLOEXEC: Final = 1
_MADV_WIPEONFORK: Final = 18
_BTRFS_IOC_FS_INFO: Final = 0x8400941F
_BTRFS_INFO_BYTES: Final = 1024
_BTRFS_INFO_FSID: Final = slice(16, 32)
"""Where `struct btrfs_ioctl_fs_info_args` has the UUID of the file system."""
_BTRFS_IOC_START_SYNC: Final = 0x80089418
_BTRFS_IOC_WAIT_SYNC: Final = 0x40089416
_BTRFS_TRANSACTION_ID_BYTES: Final = 8

# The attributes of chattr(1). The numbers of both requests contain the size of a `long`, but they pass an `int`.
_FS_IOC_GETFLAGS: Final = 0x80006601 | struct.calcsize("l") << 16
_FS_IOC_SETFLAGS: Final = 0x40006602 | struct.calcsize("l") << 16
_ATTRIBUTES: Final = struct.Struct("I")
_FS_COMPR_FL: Final = 0x4
_FS_NOCOMP_FL: Final = 0x400
_FS_NOCOW_FL: Final = 0x800000

# The formats of files in /proc, from proc(5).
_PROCESS_STATES: Final = {"T": "stopped", "t": "stopped by a debugger", "Z": "ended", "D": "waiting for its disk"}
_TCP_ADDRESS_COLUMN: Final = 1
_TCP_STATE_COLUMN: Final = 3
_TCP_UID_COLUMN: Final = 7
_TCP_ESTABLISHED: Final = "01"
_TCP_LISTEN: Final = "0A"
_MOUNT_POINT_COLUMN: Final = 4
_OCTAL_ESCAPE: Final = re.compile(rb"\\([0-7]{3})")

_SKEW_SAMPLES: Final = 3
_TCP_TABLE_ATTEMPTS: Final = 3
"""The maximum number of reads of the socket table. The kernel may skip a row while other sockets come and go."""

pwritev = os.pwritev
flush = os.fdatasync
flush_directory = os.fsync


# Clocks


def _time_offset_ns(clock_name: str) -> int:
    """Return what this process's time namespace adds to a clock, or 0 if that is unknown (time_namespaces(7))."""
    try:
        # The file has the offsets for this process's children, which may be in another namespace.
        if not Path("/proc/self/ns/time").samefile("/proc/self/ns/time_for_children"):
            return 0
        lines = Path("/proc/self/timens_offsets").read_text().splitlines()
    except OSError:
        interrupts.reraise()
        return 0

    for name, seconds, nanoseconds in map(str.split, lines):
        if name == clock_name:
            return int(seconds) * 1_000_000_000 + int(nanoseconds)
    return 0


def _host_clock(read_ns: Callable[[], int], clock_name: str) -> Callable[[], int]:
    """Return a clock without the offset of the time namespace, so that all containers read the same time."""
    offset_ns = _time_offset_ns(clock_name)
    if not offset_ns:
        return read_ns
    return lambda: read_ns() - offset_ns


awake_ns = _host_clock(time.monotonic_ns, "monotonic")
boot_ns = _host_clock(functools.partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME), "boottime")


def clock_skew_ms() -> int:
    """Return how far the awake clock is ahead of the kernel's tick count, which no time namespace changes."""
    samples = []
    for _ in range(_SKEW_SAMPLES):
        ticks_ms = round(os.times().elapsed * 1000)
        samples.append(awake_ns() // 1_000_000 - ticks_ms)
    # A pause between the two readings makes a sample too large.
    return min(samples)


# Files


def preallocate(fd: int, start: int, end: int) -> bool:
    """Allocate [start, end), or return False if the file system cannot. glibc then emulates it, but musl does not."""
    try:
        os.posix_fallocate(fd, start, end - start)
    except OSError as error:
        interrupts.reraise()
        if error.errno not in posix.UNSUPPORTED:
            raise
        return False
    return True


def punch_hole(fd: int, start: int, end: int) -> bool:
    """Deallocate [start, end), or return False if the file system cannot."""
    from ctypes import c_int64  # noqa: PLC0415  (rarely used, and not cheap to import)

    # musl has only `fallocate`.
    name = "fallocate64" if hasattr(posix.c_library(), "fallocate64") else "fallocate"
    mode = _FALLOC_FL_PUNCH_HOLE | _FALLOC_FL_KEEP_SIZE
    return posix.call_if_supported(name, fd, mode, c_int64(start), c_int64(end - start))


def copy_range(source: int, source_start: int, target: int, target_start: int, size: int) -> int:
    """Copy up to `size` bytes in the kernel. Return the count, or 0 if the caller has to read and write them."""
    if not hasattr(os, "copy_file_range"):
        return 0
    try:
        return os.copy_file_range(source, target, size, source_start, target_start)
    except OSError as error:
        interrupts.reraise()
        if error.errno not in _NOT_COPIED_BY_THE_KERNEL:
            raise
        return 0


def rename_new(source: Path, target: Path) -> bool:
    """Rename, or raise `FileExistsError`. Return False if the file system cannot do that atomically."""
    old_path = os.fsencode(source)
    new_path = os.fsencode(target)
    return posix.call_if_supported(
        "renameat2", _AT_FDCWD, old_path, _AT_FDCWD, new_path, _RENAME_NOREPLACE, path=target
    )


def create_granted(path: Path, access: FileAccess, directory: int | None) -> bool:
    """Create an empty file that has this access from the start. Return False if it exists or that is impossible."""
    name = path if directory is None else Path(path.name)
    if os.access(name, os.F_OK, dir_fd=directory):
        return False

    try:
        fd = posix.open_file(name.parent, os.O_RDWR | os.O_TMPFILE, 0o600, directory)
        try:
            posix.grant(fd, access)
            # An absolute path ignores `src_dir_fd`. It makes Python call linkat(2), which follows the link in /proc.
            os.link(f"/proc/self/fd/{fd}", name, src_dir_fd=fd, dst_dir_fd=directory)
        finally:
            os.close(fd)
    except OSError:
        interrupts.reraise()
        return False
    return True


def known_path(fd: int) -> str:
    """Return the current path of an open file, or "" if it is unknown.

    This reads no timestamps, so unlike `fstat` it does not slow the next flush (see `posix.file_size`).
    """
    try:
        return os.readlink(f"/proc/self/fd/{fd}")  # noqa: PTH115  (for every flush: a Path takes twice as long)
    except OSError:
        interrupts.reraise()
        return ""


# btrfs


def is_btrfs(fd: int) -> bool:
    return bool(_btrfs_info(fd))


def _btrfs_info(fd: int) -> bytes:
    """Return the `struct btrfs_ioctl_fs_info_args` for an open file, or empty bytes on other file systems."""
    try:
        return fcntl.ioctl(fd, _BTRFS_IOC_FS_INFO, bytes(_BTRFS_INFO_BYTES))
    except OSError:
        interrupts.reraise()
        return b""


def disable_copy_on_write(fd: int) -> None:
    """Do what `chattr +C` does. Only the owner of a file may, and only while it is empty."""
    if posix.file_size(fd) or not is_btrfs(fd):
        return

    with interrupts.suppress(OSError):
        (attributes,) = _ATTRIBUTES.unpack(fcntl.ioctl(fd, _FS_IOC_GETFLAGS, bytes(_ATTRIBUTES.size)))
        # The kernel refuses the attribute while the file has one for compression, inherited from its directory.
        attributes &= ~(_FS_COMPR_FL | _FS_NOCOMP_FL)
        fcntl.ioctl(fd, _FS_IOC_SETFLAGS, _ATTRIBUTES.pack(attributes))
        fcntl.ioctl(fd, _FS_IOC_SETFLAGS, _ATTRIBUTES.pack(attributes | _FS_NOCOW_FL))


def count_freed_space(path: Path) -> bool:
    """Commit the running transaction of a btrfs. Unlike syncfs(2), this does not write what other programs buffer."""
    with interrupts.suppress(OSError):
        fd = posix.open_file(path, os.O_RDONLY, 0, None)
        try:
            if is_btrfs(fd):
                transaction_id = fcntl.ioctl(fd, _BTRFS_IOC_START_SYNC, bytes(_BTRFS_TRANSACTION_ID_BYTES))
                fcntl.ioctl(fd, _BTRFS_IOC_WAIT_SYNC, transaction_id)
                return True
        finally:
            os.close(fd)
    return False


# Locks: open file description byte ranges (fcntl(2), F_OFD_SETLK)


def _flock(kind: int, byte: int, count: int = 1) -> bytes:
    """Return a `struct flock` for `count` bytes. Its fields are the type, whence, start, length and pid."""
    return struct.pack("@hhqqi4x", kind, os.SEEK_SET, byte, count, 0)


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    kind = fcntl.F_WRLCK if exclusive else fcntl.F_RDLCK
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(kind, byte, count))


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    """Return a function that releases a lock. A `partial` runs no Python code, so Ctrl-C cannot interrupt it."""
    return functools.partial(fcntl.fcntl, fd, _F_OFD_SETLK, _flock(fcntl.F_UNLCK, byte, count))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    """Return whether another open file holds a lock exclusively, or with `also_shared` in any way."""
    # The kernel returns a lock that would conflict with the described one, or the type F_UNLCK if there is none.
    kind = fcntl.F_WRLCK if also_shared else fcntl.F_RDLCK
    conflict = fcntl.fcntl(fd, _F_OFD_GETLK, _flock(kind, byte))
    (conflicting_kind,) = struct.unpack_from("@h", conflict)
    return bool(conflicting_kind != fcntl.F_UNLCK)


# Processes


def process_state(pid: int) -> str:
    """Describe the state of a process, for error messages."""
    try:
        status_line = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        interrupts.reraise()
        return "exited or owned by another user"

    # The line begins with "PID (COMMAND) STATE", and the command may itself contain parentheses.
    _, _, after_command = status_line.rpartition(")")
    state_letter = after_command.split()[0]
    return _PROCESS_STATES.get(state_letter, "running")


def processes_with(file: Path) -> list[tuple[int, str]]:
    """Return the pid and command of each process that is known to have a file open."""
    if not sees_pids_of(pid_namespace()):
        # The pids in /proc would name other processes here, and the caller may send signals to them.
        return []
    try:
        file_status = file.stat()
    except OSError:
        interrupts.reraise()
        return []
    pids = sorted(int(directory.name) for directory in PROCESSES.glob("[0-9]*"))
    return [(pid, _command_line(pid)) for pid in pids if _has_open(pid, file_status)]


def _has_open(pid: int, file_status: os.stat_result) -> bool:
    """Return whether a process is known to have a descriptor of the file with this status."""
    try:
        for descriptor in (PROCESSES / str(pid) / "fd").iterdir():
            with interrupts.suppress(OSError):  # The descriptor may have been closed in the meantime.
                if os.path.samestat(descriptor.stat(), file_status):
                    return True
    except OSError:  # The process belongs to another user, or has exited.
        interrupts.reraise()
    return False


def _command_line(pid: int) -> str:
    try:
        words = (PROCESSES / str(pid) / "cmdline").read_bytes().split(b"\0")
    except OSError:
        interrupts.reraise()
        return ""
    return " ".join(word.decode("utf-8", "backslashreplace") for word in words if word)


def tcp_owners(address: bytes, port: int, *, is_listening: bool) -> set[int]:
    """Return the users who have a listening, or else a connected, socket at a local address or the wildcard address."""
    # The kernel prints an address as 32-bit words, each in hexadecimal and in the machine's byte order.
    words = [address[start : start + 4] for start in range(0, len(address), 4)]
    host = "".join(f"{int.from_bytes(word, sys.byteorder):08X}" for word in words)
    wildcard_host = "0" * len(host)
    local_addresses = {f"{host}:{port:04X}", f"{wildcard_host}:{port:04X}"}

    state = _TCP_LISTEN if is_listening else _TCP_ESTABLISHED
    table_name = "tcp" if len(words) == 1 else "tcp6"
    table = Path("/proc/self/net", table_name)

    owners = set()
    for _ in range(_TCP_TABLE_ATTEMPTS):
        for line in table.read_text(encoding="ascii").splitlines():
            row = line.split()
            if row[_TCP_ADDRESS_COLUMN] in local_addresses and row[_TCP_STATE_COLUMN] == state:
                owners.add(int(row[_TCP_UID_COLUMN]))
        if owners:
            break
    return owners


def pid_namespace() -> int:
    try:
        return Path("/proc/self/ns/pid").stat().st_ino
    except OSError:
        interrupts.reraise()
        return 0


def sees_pids_of(namespace: int) -> bool:
    """Return whether this process is in a PID namespace, and /proc shows that namespace and not an outer one."""
    try:
        status = Path("/proc/self/status").read_bytes()
    except OSError:
        interrupts.reraise()
        return False

    # This line has the pid in each namespace, from that of /proc down to that of the process.
    is_nested = re.search(rb"^NSpid:\t\d+\t\d", status, re.MULTILINE)
    return not is_nested and namespace == pid_namespace()


# The machine


def binary_interface() -> str:
    c_library = "glibc"
    try:
        os.confstr("CS_GNU_LIBC_VERSION")
    except ValueError, OSError:
        interrupts.reraise()
        c_library = "musl"
    return f"{os.uname().machine} {c_library}"


def boot_id() -> bytes:
    """Return 16 bytes that change with every boot, or zeros if they are unknown."""
    try:
        return _read_boot_id()
    except OSError, ValueError:
        interrupts.reraise()
        return bytes(16)


@cache
def _read_boot_id() -> bytes:
    """Read the boot id. This is separate from `boot_id`, so that a failure is not cached."""
    uuid = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    return bytes.fromhex(uuid.replace("-", ""))


def file_system_type(path: Path) -> str:
    try:
        mounts = Path("/proc/self/mountinfo").read_bytes()
    except OSError:
        interrupts.reraise()
        return ""
    return type_in_mounts(mounts, path)


def is_mounted_file(path: Path) -> bool:
    """Return whether the file at a real path is known to be a mount point."""
    return _mount_id(path) != _mount_id(path.parent)


def _mount_id(path: Path) -> bytes:
    """Return the id of the mount that contains a path, or empty bytes without /proc."""
    descriptors.fill_standard()
    fd = os.open(path, os.O_PATH)
    try:
        description = Path(f"/proc/self/fdinfo/{fd}").read_bytes()
    except FileNotFoundError, PermissionError:
        return b""
    finally:
        os.close(fd)
    mount_id = re.search(rb"mnt_id:\s*(\d+)", description)
    return mount_id[1] if mount_id else b""


def type_in_mounts(mounts: bytes, path: Path) -> str:
    """Return the type of the file system that contains a path, given the contents of /proc/self/mountinfo.

    Mount points there are bytes in any encoding, with spaces and backslashes escaped in octal. If several mounts have
    the same mount point, the last one wins.
    """
    # The path and the mount points all get a final slash, so that only whole names match.
    target = os.fsencode(path) + b"/"
    longest_match = 0
    type_name = b""

    for line in mounts.split(b"\n")[:-1]:
        mount_fields, _, file_system_fields = line.partition(b" - ")
        escaped_mount_point = mount_fields.split(b" ")[_MOUNT_POINT_COLUMN]
        mount_point = _OCTAL_ESCAPE.sub(_unescape_octal, escaped_mount_point).rstrip(b"/") + b"/"
        if len(mount_point) >= longest_match and target.startswith(mount_point):
            longest_match = len(mount_point)
            type_name, _, _ = file_system_fields.partition(b" ")
    return os.fsdecode(type_name)


def _unescape_octal(escape: re.Match[bytes]) -> bytes:
    digits = escape[1]
    return bytes([int(digits, 8)])


def mount_number(fd: int) -> int:
    """Return a number that changes when the file system of an open file is remounted, or 0 if unknown.

    It is the inode of the directory in /sys/fs that Linux makes for each mounted ext4, XFS, F2FS or btrfs. All
    containers and bind mounts see the same one. Unlike device numbers and mount ids, it is not reused in the same boot.
    """
    for directory in _directories_in_sysfs(fd):
        with interrupts.suppress(OSError):
            return directory.stat().st_ino
    return 0


def _directories_in_sysfs(fd: int) -> list[Path]:
    """Return the directories in /sys/fs that may describe the file system of an open file."""
    device = os.fstat(fd).st_dev
    try:
        block_device = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
    except OSError:
        interrupts.reraise()
        # Files on btrfs have no block device number.
        return _btrfs_directories_in_sysfs(fd)
    return [Path("/sys/fs", kind, block_device) for kind in ("ext4", "xfs", "f2fs")]


def _btrfs_directories_in_sysfs(fd: int) -> list[Path]:
    """Return the directory that is named after the UUID of an open file's btrfs, or none on other file systems."""
    info = _btrfs_info(fd)
    if not info:
        return []
    digits = info[_BTRFS_INFO_FSID].hex()
    uuid = f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
    return [Path("/sys/fs/btrfs", uuid)]


def wiped_by_fork() -> mmap.mmap | None:
    """Return a private page that the kernel zeroes in every forked child, or None if the kernel cannot."""
    try:
        page = mmap.mmap(-1, mmap.PAGESIZE, mmap.MAP_PRIVATE)
        page.madvise(_MADV_WIPEONFORK)
    except OSError:  # MADV_WIPEONFORK is new in Linux 4.14.
        interrupts.reraise()
        return None
    return page


def memory_directory() -> Path | None:
    """Return a writable directory whose files are kept in memory, or None if there is none."""
    directory = Path("/dev/shm")  # noqa: S108  (the caller creates a private directory in it)
    # With a trailing slash, the call fails for anything but a directory.
    if os.access(f"{directory}/", os.W_OK):
        return directory
    return None


def memory_file() -> int | None:
    # `os.memfd_create` is missing from a Python that was built for an old C library.
    create = getattr(posix.c_library(), "memfd_create", None)
    if create is None:
        return None

    fd: int = create(b"kafkalite", _MFD_CLOEXEC)
    return fd if fd >= 0 else None

"""`platform.Platform` on Windows.

Descriptors are the C runtime's, around handles that are opened here, so that other processes may rename or delete the
file. Files inherit the access control list of their directory; kafkalite does not change it.
"""

import contextlib
import ctypes
import errno
import functools
import msvcrt
import os
import re
import struct
import sys
import time
import zlib
from collections.abc import Callable, Sequence
from ctypes import POINTER, c_int64, c_uint64, c_void_p
from ctypes.wintypes import BOOL, DWORD, HANDLE, LPCWSTR, LPWSTR
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from kafkalite.system import descriptors
from kafkalite.system.access import FileAccess, RequiredPermission

if TYPE_CHECKING:
    import socket


assert sys.platform == "win32"

NAME = "Windows"
OPEN_FILE_LIMIT = "Windows"
MAPS_PIN_SPACE = True
LISTS_PROCESSES = False
CAN_REPLICATE = False
LMDB_USES_SEMAPHORES = False
RETRY_SECONDS: Final = 2.0
"""How long a rename is retried. Virus scanners and indexers hold a file for a moment after it was written."""


class _At(ctypes.Structure):
    """OVERLAPPED. On a synchronous handle it only gives a position."""

    _fields_ = (("status", c_void_p), ("count", c_void_p), ("position", c_uint64), ("event", HANDLE))


_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)


def _function(name: str, result: Any, *arguments: Any) -> Any:
    function = getattr(_kernel, name)
    function.restype, function.argtypes = result, arguments
    return function


_COUNT: Final = POINTER(DWORD)
_create: Final = _function("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, c_void_p, DWORD, DWORD, HANDLE)
_reopen: Final = _function("ReOpenFile", HANDLE, HANDLE, DWORD, DWORD, DWORD)
_close: Final = _function("CloseHandle", BOOL, HANDLE)
_read: Final = _function("ReadFile", BOOL, HANDLE, c_void_p, DWORD, _COUNT, POINTER(_At))
_write: Final = _function("WriteFile", BOOL, HANDLE, c_void_p, DWORD, _COUNT, POINTER(_At))
_flush: Final = _function("FlushFileBuffers", BOOL, HANDLE)
_size: Final = _function("GetFileSizeEx", BOOL, HANDLE, POINTER(c_int64))
_lock: Final = _function("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, POINTER(_At))
_unlock: Final = _function("UnlockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, POINTER(_At))
_final_path: Final = _function("GetFinalPathNameByHandleW", DWORD, HANDLE, LPWSTR, DWORD, DWORD)
_control: Final = _function("DeviceIoControl", BOOL, HANDLE, DWORD, c_void_p, DWORD, c_void_p, DWORD, _COUNT, c_void_p)
_information: Final = _function("GetFileInformationByHandleEx", BOOL, HANDLE, DWORD, c_void_p, DWORD)
_space: Final = _function("GetDiskFreeSpaceExW", BOOL, LPCWSTR, POINTER(c_uint64), POINTER(c_uint64), c_void_p)
_drive_type: Final = _function("GetDriveTypeW", DWORD, LPCWSTR)
_open_process: Final = _function("OpenProcess", HANDLE, DWORD, BOOL, DWORD)
_wait: Final = _function("WaitForSingleObject", DWORD, HANDLE, DWORD)
_handle: Final = msvcrt.get_osfhandle

_INVALID_HANDLE: Final = HANDLE(-1).value
_READ, _WRITE, _DELETE, _SYNCHRONIZE, _MAXIMUM_ALLOWED = 0x8000_0000, 0x4000_0000, 0x1_0000, 0x10_0000, 0x200_0000
_SHARE_ALL: Final = 7
_CREATE_NEW, _OPEN_EXISTING, _OPEN_ALWAYS = 1, 3, 4
_BACKUP_SEMANTICS, _DELETE_ON_CLOSE = 0x0200_0000, 0x0400_0000
_FAIL_IMMEDIATELY, _EXCLUSIVE = 1, 2
_SET_SPARSE, _SET_ZERO_DATA = 0x900C4, 0x980C8
_ACCESS_DENIED, _SHARING_VIOLATION, _HANDLE_EOF, _USER_MAPPED_FILE = 5, 32, 38, 1224
_WRITE_PROTECT: Final = 19
_NAME_SURROGATE: Final = 0x2000_0000
"""Set in the reparse tags of symbolic links and junctions, and not in those of compressed or deduplicated files."""
_CANNOT_PUNCH: Final = (1, 50, 87)
"""ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED and ERROR_INVALID_PARAMETER."""
_ERRNOS: Final = {8: errno.ENOMEM, 39: errno.ENOSPC, 223: errno.EFBIG, 1295: errno.EDQUOT}
"""Errors that Python reports as EINVAL."""
_STANDARD_INFO: Final = 1
_DRIVE_REMOTE: Final = 4
_VOLUME_NAME_DOS, _VOLUME_NAME_NT = 0, 2
_SYSTEM_TIME_OF_DAY: Final = 3
_MAX_TRANSFER: Final = 1 << 30
_DELETED: Final = re.compile(r"[0-9a-f]{16}\.deleted")
"""The name of a file that was deleted while it was open."""

boot_ns = time.perf_counter_ns
_clocks: Final = ctypes.PyDLL("kernelbase")
"""Its calls keep the GIL. Old versions of Wine lack the precise clock; the other advances only every 15.6 ms."""
_unbiased: Final = getattr(_clocks, "QueryUnbiasedInterruptTimePrecise", None) or _kernel.QueryUnbiasedInterruptTime


def awake_ns() -> int:
    """All of Python's own clocks count suspended time on Windows."""
    _unbiased(ctypes.byref(ticks := c_uint64()))
    return ticks.value * 100


def monotonic() -> float:
    return awake_ns() / 1e9


def _error(path: Path | None = None) -> OSError:
    """Return the last error. Raise it directly: in a variable it forms a cycle that keeps the callers' files open."""
    number = ctypes.get_last_error()
    arguments = _ERRNOS.get(number), ctypes.FormatError(number).rstrip("."), path and os.fspath(path)
    return OSError(*arguments) if number in _ERRNOS else OSError(*arguments, number)


def _opened(path: Path, access: int, how: int = _OPEN_EXISTING, flags: int = 0) -> int:
    if is_link(path):
        raise OSError(errno.ELOOP, "it is a link", os.fspath(path))
    handle: int = _create(os.fspath(path), access, _SHARE_ALL, None, how, flags, None)
    if handle == _INVALID_HANDLE:
        if ctypes.get_last_error() == _ACCESS_DENIED and not flags and path.is_dir():
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))
        raise _error(path)
    return handle


def _descriptor(handle: int, flags: int) -> int:
    try:
        descriptors.fill_standard()
        return msvcrt.open_osfhandle(handle, flags | os.O_NOINHERIT)
    except OSError:
        _close(handle)
        raise


def _path_of(fd: int, kind: int = _VOLUME_NAME_DOS) -> str:
    length = 512
    while True:
        text = ctypes.create_unicode_buffer(length)
        length = _final_path(_handle(fd), text, len(text), kind)
        if not length:
            raise _error()
        if length < len(text):
            return text.value


def _entry(path: Path, directory: int | None) -> Path:
    """Resolve a name in an open directory. Windows does not move a directory while a file in it is open."""
    return path if directory is None else Path(_path_of(directory), path.name)


# Files


def path_problem(text: str) -> str:
    for name in re.split(r"[\\/]", os.path.splitdrive(text)[1]):
        if found := re.search(r'[<>:"|?*\0-\x1f]', name):  # after ':' comes the name of a stream
            return f"file names on Windows cannot contain {found[0]!r}"
        if name.endswith((" ", ".")) and name not in (".", ".."):
            return f"Windows ignores the {name[-1]!r} at the end of {name!r}"
        if re.fullmatch(r"(?i)(con|prn|aux|nul|com[1-9]|lpt[1-9]) *(\..*)?", name):
            return f"{name!r} is the name of a device on Windows"
    return ""


def open_file(path: Path, flags: int, _mode: int, directory: int | None) -> int:
    how = _CREATE_NEW if flags & os.O_EXCL else _OPEN_ALWAYS if flags & os.O_CREAT else _OPEN_EXISTING
    access = _READ | _WRITE if flags & os.O_RDWR else _READ
    return _descriptor(_opened(_entry(path, directory), access, how), flags & os.O_RDWR)


def is_link(path: Path) -> bool:
    try:
        return bool(path.lstat().st_reparse_tag & _NAME_SURROGATE)
    except OSError:
        return False


def open_directory(path: Path, directory: int | None) -> int:
    path = _entry(path, directory)
    if path.is_file():
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), os.fspath(path))
    return _descriptor(_opened(path, _READ, flags=_BACKUP_SEMANTICS), os.O_RDONLY)


def stat_entry(directory: int, name: str) -> os.stat_result:
    return _entry(Path(name), directory).stat()


def names_in(directory: int) -> list[str]:
    """Omit deleted files, and finish their deletion if a killed process left them."""
    names = []
    for path in Path(_path_of(directory)).iterdir():
        if _DELETED.fullmatch(path.name):
            _delete(path)
        else:
            names.append(path.name)
    return names


def pread(fd: int, size: int, position: int) -> bytes:
    if size > 1 << 20:  # callers pass generous limits
        size = max(0, min(size, file_size(fd) - position, _MAX_TRANSFER))
    data, count = bytearray(size or 1), DWORD()
    address = ctypes.byref(ctypes.c_char.from_buffer(data))
    if not _read(_handle(fd), address, size, count, _At(position=position)) and ctypes.get_last_error() != _HANDLE_EOF:
        raise _error()
    return bytes(memoryview(data)[: count.value])


def pwritev(fd: int, buffers: Sequence[bytes | memoryview], position: int) -> int:
    data, count = b"".join(buffers), DWORD()
    if not _write(_handle(fd), data, min(len(data), _MAX_TRANSFER), count, _At(position=position)):
        raise _error()
    return count.value


def file_size(fd: int) -> int:
    size = c_int64()
    if not _size(_handle(fd), size):
        raise _error()
    return size.value


def flush(fd: int) -> None:
    """Use a second handle: a synchronous handle does one thing at a time, so appends would wait for the flush."""
    second = _reopen(_handle(fd), _WRITE, _SHARE_ALL, 0)
    if second != _INVALID_HANDLE:
        _flush_and_close(second)
    elif not _flush(_handle(fd)):  # a deleted file cannot be opened again
        raise _error()


def flush_directory(directory: int) -> None:
    """A flush needs the right to add either files or directories. The caller has used one of them."""
    _flush_and_close(_opened(Path(_path_of(directory)), _MAXIMUM_ALLOWED, flags=_BACKUP_SEMANTICS))


def _flush_and_close(handle: int) -> None:
    try:
        if not _flush(handle):
            raise _error()
    finally:
        _close(handle)


def preallocate(_fd: int, _start: int, _end: int) -> bool:
    """Extending a sparse file allocates nothing."""
    return False


def punch_hole(fd: int, start: int, end: int) -> bool:
    for code, argument in ((_SET_SPARSE, b""), (_SET_ZERO_DATA, struct.pack("qq", start, end))):
        if not _control(_handle(fd), code, argument or None, len(argument), None, 0, DWORD(), None):
            if (number := ctypes.get_last_error()) in _CANNOT_PUNCH:
                return False
            raise BlockingIOError(errno.EAGAIN, _error().strerror) if number == _USER_MAPPED_FILE else _error()
    return True


def copy_range(_source: int, _start: int, _target: int, _at: int, _size: int) -> int:
    return 0


def _retried(move: Callable[[Path], object], target: Path) -> None:
    end, pause = monotonic() + RETRY_SECONDS, 0.001
    while True:
        try:
            move(target)
        except OSError as error:
            if error.winerror not in (_ACCESS_DENIED, _SHARING_VIOLATION) or monotonic() >= end:
                raise
            time.sleep(pause)
            pause = min(2 * pause, 0.1)
        else:
            return


def rename(source: Path, target: Path) -> None:
    _retried(source.replace, target)


def rename_new(source: Path, target: Path) -> bool:
    _retried(source.rename, target)
    return True


def unlink(path: Path, directory: int | None) -> None:
    """Rename first: a plain deletion refuses a mapped file, and may leave the name of an open one taken."""
    path = _entry(path, directory)
    if path.is_dir() and not is_link(path):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))
    deleted = path.with_name(f"{os.urandom(8).hex()}.deleted")
    rename_new(path, deleted)
    _delete(deleted)


def _delete(path: Path) -> None:
    with contextlib.suppress(OSError):  # its deletion is already pending
        if is_link(path):
            path.unlink()
            return
        path.chmod(0o666)  # a file with the read-only attribute cannot be deleted
        _close(_opened(path, _DELETE, flags=_DELETE_ON_CLOSE))


def known_path(fd: int) -> str:
    try:
        return _path_of(fd).removeprefix("\\\\?\\")
    except OSError:
        return ""


def used_bytes(path: Path) -> int:
    handle, found = _opened(path, 0, flags=_BACKUP_SEMANTICS), ctypes.create_string_buffer(24)
    try:
        if not _information(handle, _STANDARD_INFO, found, len(found)):
            raise _error(path)
    finally:
        _close(handle)
    return int.from_bytes(found.raw[:8], "little")  # AllocationSize


def space(path: Path) -> tuple[int, int]:
    available, total = c_uint64(), c_uint64()
    if not _space(os.fspath(path.parent if path.is_file() else path), available, total, None):
        raise _error(path)
    return available.value, total.value


# Permissions


def user_id() -> int:
    return 0


def user_name() -> str:
    return os.environ.get("USERNAME", "unknown")


def may_access(path: Path, mode: int) -> bool:
    access = (_READ if mode & os.R_OK else 0) | (_WRITE if mode & os.W_OK else 0)
    try:  # `os.access` ignores access control lists
        _close(_opened(path, access, flags=_BACKUP_SEMANTICS))
    except OSError as error:
        return error.winerror == _SHARING_VIOLATION
    return True


def is_read_only_mount(path: Path) -> bool:
    try:
        _close(_opened(path, _WRITE, flags=_BACKUP_SEMANTICS))
    except OSError as error:
        return error.winerror == _WRITE_PROTECT
    return False


def how_to_grant(needs: Sequence[RequiredPermission]) -> str:
    commands = []
    for path, mode, _ in needs:
        rights = ("(OI)(CI)" if path.is_dir() else "") + ("M" if mode & os.W_OK else "RX")
        commands.append(f'icacls "{path}" /grant "{user_name()}:{rights}"')
        if path.is_file() and mode & os.W_OK and not os.access(path, os.W_OK):
            commands.append(f'attrib -R "{path}"')
    return f"As an administrator, run `{' & '.join(commands)}`"


def grant(_fd: int, _access: FileAccess) -> None:
    pass


def grant_all(_path: Path, _access: FileAccess) -> None:
    pass


# Locks. Nothing reads or writes the locked bytes, which Windows would refuse.


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    flags = _FAIL_IMMEDIATELY | (_EXCLUSIVE if exclusive else 0)
    lock = functools.partial(_lock, _handle(fd), flags, 0, count, 0, _At(position=byte))

    def take() -> None:
        if not lock():
            raise _error()  # Python reports ERROR_LOCK_VIOLATION as EACCES

    return take


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    return functools.partial(_unlock, _handle(fd), 0, count, 0, _At(position=byte))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    """Windows has no query, so this takes the lock for a moment.

    A shared lock covers two bytes here. An unlock matches the exact range, so it cannot release a lock that another
    thread has taken on this handle meanwhile.
    """
    flags, length = (_FAIL_IMMEDIATELY | _EXCLUSIVE, 1) if also_shared else (_FAIL_IMMEDIATELY, 2)
    handle, at, is_taken = _handle(fd), _At(position=byte), True
    try:
        is_taken = _lock(handle, flags, 0, length, 0, at)
    finally:
        if is_taken:
            _unlock(handle, 0, length, 0, at)
    return not is_taken


# Wake-ups: a UDP socket on the loopback interface, and a file that contains its port


def listen(directory: int, name: str, _access: FileAccess) -> "socket.socket":
    import socket  # noqa: PLC0415  (needed only for waiting and waking)

    with contextlib.ExitStack() as on_error:
        receiver = on_error.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        receiver.bind(("127.0.0.1", 0))
        receiver.setblocking(False)
        with open(open_file(Path(name), os.O_RDWR | os.O_CREAT | os.O_EXCL, 0, directory), "wb") as file:
            file.write(receiver.getsockname()[1].to_bytes(2))
        on_error.pop_all()
    return receiver


def notify(directory: int, name: str, message: bytes) -> None:
    import socket  # noqa: PLC0415  (as above)

    with open(open_file(Path(name), os.O_RDONLY, 0, directory), "rb") as file:
        port = int.from_bytes(file.read(2))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message, ("127.0.0.1", port))


# Processes


def at_fork(**_: Callable[[], object]) -> None:
    pass


def open_file_limit() -> int:
    """`select` takes 512 sockets. Files do not count, so this includes a server's allowance for them."""
    return 960


def raise_open_file_limit() -> None:
    pass


def is_running(pid: int) -> bool:
    handle = _open_process(_SYNCHRONIZE, False, pid)
    if not handle:
        return ctypes.get_last_error() == _ACCESS_DENIED
    try:
        return bool(_wait(handle, 0))
    finally:
        _close(handle)


def how_to_resume(_pid: int) -> str:
    return ""


def process_state(pid: int) -> str:
    return "running or suspended" if is_running(pid) else "exited"


def processes_with(_file: Path) -> list[tuple[int, str]]:
    return []


def tcp_owners(_address: bytes, _port: int, *, is_listening: bool) -> set[int]:  # noqa: ARG001  (see `Platform`)
    return set()


def pid_namespace() -> int:
    return 0


# The machine


def boot_id() -> bytes:
    """Return the time of the boot, without the changes that setting the clock has made to it."""
    found = ctypes.create_string_buffer(48)
    if ctypes.WinDLL("ntdll").NtQuerySystemInformation(_SYSTEM_TIME_OF_DAY, found, len(found), None):
        return bytes(16)
    boot, bias = struct.unpack("q24xq8x", found.raw)
    return struct.pack("q8x", boot - bias)


def mount_number(fd: int) -> int:
    """Return a digest of the volume's device name, whose number increases when a drive is connected again."""
    try:
        return zlib.crc32(_path_of(fd, _VOLUME_NAME_NT).split("\\")[2].encode())
    except (OSError, IndexError):
        return 0


def file_system_type(path: Path) -> str:
    return "smbfs" if _drive_type(path.anchor) == _DRIVE_REMOTE else ""


def address_space_limit() -> int:
    return 0


def can_map(_size: int) -> bool:
    return True


def wiped_by_fork() -> None:
    return None


def memory_directory() -> Path | None:
    return None

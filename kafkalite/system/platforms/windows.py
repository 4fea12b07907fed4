"""`platform.Platform` on Windows.

Descriptors are the C runtime's, around handles that are opened here, so that other processes may rename or delete the
file. Files inherit the access control list of their directory; kafkalite does not change it.

Where a function takes `directory`, a descriptor, the last name of its path is resolved in that directory.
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

from kafkalite.runtime import interrupts
from kafkalite.system import descriptors
from kafkalite.system.access import FileAccess, RequiredPermission

if TYPE_CHECKING:
    import socket


assert sys.platform == "win32"

NAME = "Windows"
WAKES_THROUGH_PIPES = False
OPEN_FILE_LIMIT = "Windows"
MAPS_PIN_SPACE = True
LISTS_PROCESSES = False
CAN_REPLICATE = False
LMDB_USES_SEMAPHORES = False
RETRY_SECONDS: Final = 2.0
"""How long a rename is retried. Virus scanners and indexers hold a file for a moment after it was written."""
_MIN_RETRY_PAUSE_SECONDS: Final = 0.001
_MAX_RETRY_PAUSE_SECONDS: Final = 0.1


class _Overlapped(ctypes.Structure):
    """The structure OVERLAPPED. On a synchronous handle, it only gives the position of a read, a write or a lock."""

    _fields_ = (("status", c_void_p), ("count", c_void_p), ("position", c_uint64), ("event", HANDLE))


_kernel: Final = ctypes.WinDLL("kernel32", use_last_error=True)


def _declare(name: str, result_type: Any, *argument_types: Any) -> Any:
    """Return a function of kernel32, with its signature declared."""
    function = getattr(_kernel, name)
    function.restype = result_type
    function.argtypes = argument_types
    return function


_LPDWORD: Final = POINTER(DWORD)
_create_file: Final = _declare("CreateFileW", HANDLE, LPCWSTR, DWORD, DWORD, c_void_p, DWORD, DWORD, HANDLE)
_reopen_file: Final = _declare("ReOpenFile", HANDLE, HANDLE, DWORD, DWORD, DWORD)
_close_handle: Final = _declare("CloseHandle", BOOL, HANDLE)
_read_file: Final = _declare("ReadFile", BOOL, HANDLE, c_void_p, DWORD, _LPDWORD, POINTER(_Overlapped))
_write_file: Final = _declare("WriteFile", BOOL, HANDLE, c_void_p, DWORD, _LPDWORD, POINTER(_Overlapped))
_flush_file_buffers: Final = _declare("FlushFileBuffers", BOOL, HANDLE)
_get_file_size: Final = _declare("GetFileSizeEx", BOOL, HANDLE, POINTER(c_int64))
_lock_file: Final = _declare("LockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, DWORD, POINTER(_Overlapped))
_unlock_file: Final = _declare("UnlockFileEx", BOOL, HANDLE, DWORD, DWORD, DWORD, POINTER(_Overlapped))
_get_final_path: Final = _declare("GetFinalPathNameByHandleW", DWORD, HANDLE, LPWSTR, DWORD, DWORD)
_device_io_control: Final = _declare(
    "DeviceIoControl", BOOL, HANDLE, DWORD, c_void_p, DWORD, c_void_p, DWORD, _LPDWORD, c_void_p
)
_get_file_information: Final = _declare("GetFileInformationByHandleEx", BOOL, HANDLE, DWORD, c_void_p, DWORD)
_get_disk_free_space: Final = _declare(
    "GetDiskFreeSpaceExW", BOOL, LPCWSTR, POINTER(c_uint64), POINTER(c_uint64), c_void_p
)
_get_drive_type: Final = _declare("GetDriveTypeW", DWORD, LPCWSTR)
_open_process: Final = _declare("OpenProcess", HANDLE, DWORD, BOOL, DWORD)
_wait_for_object: Final = _declare("WaitForSingleObject", DWORD, HANDLE, DWORD)
_handle_of: Final = msvcrt.get_osfhandle

_INVALID_HANDLE_VALUE: Final = HANDLE(-1).value

# Access rights
_GENERIC_READ: Final = 0x8000_0000
_GENERIC_WRITE: Final = 0x4000_0000
_DELETE: Final = 0x1_0000
_SYNCHRONIZE: Final = 0x10_0000
_MAXIMUM_ALLOWED: Final = 0x200_0000

# The other arguments of CreateFileW
_SHARE_ALL: Final = 7
"""FILE_SHARE_READ, FILE_SHARE_WRITE and FILE_SHARE_DELETE."""
_CREATE_NEW: Final = 1
_OPEN_EXISTING: Final = 3
_OPEN_ALWAYS: Final = 4
_FILE_FLAG_BACKUP_SEMANTICS: Final = 0x0200_0000
"""Without this flag, a directory cannot be opened."""
_FILE_FLAG_DELETE_ON_CLOSE: Final = 0x0400_0000

# Locks and holes
_LOCKFILE_FAIL_IMMEDIATELY: Final = 1
_LOCKFILE_EXCLUSIVE_LOCK: Final = 2
_FSCTL_SET_SPARSE: Final = 0x900C4
_FSCTL_SET_ZERO_DATA: Final = 0x980C8

# Errors
_ERROR_ACCESS_DENIED: Final = 5
_ERROR_WRITE_PROTECT: Final = 19
_ERROR_SHARING_VIOLATION: Final = 32
_ERROR_HANDLE_EOF: Final = 38
_ERROR_USER_MAPPED_FILE: Final = 1224
_UNSUPPORTED_ERRORS: Final = (1, 50, 87)
"""ERROR_INVALID_FUNCTION, ERROR_NOT_SUPPORTED and ERROR_INVALID_PARAMETER."""
_ERRNOS: Final = {
    8: errno.ENOMEM,  # ERROR_NOT_ENOUGH_MEMORY
    39: errno.ENOSPC,  # ERROR_HANDLE_DISK_FULL
    223: errno.EFBIG,  # ERROR_FILE_TOO_LARGE
    1295: errno.EDQUOT,  # ERROR_DISK_QUOTA_EXCEEDED
}
"""The `errno` for errors that Python reports as EINVAL."""

# Information about files and the system
_NAME_SURROGATE: Final = 0x2000_0000
"""Set in the reparse tags of symbolic links and junctions, and not in those of compressed or deduplicated files."""
_STANDARD_INFO: Final = 1
_STANDARD_INFO_LAYOUT: Final = struct.Struct("<Q16x")
"""FILE_STANDARD_INFO: the allocation size."""
_DRIVE_REMOTE: Final = 4
_VOLUME_NAME_DOS: Final = 0
_VOLUME_NAME_NT: Final = 2
_SYSTEM_TIME_OF_DAY: Final = 3
_TIME_OF_DAY_LAYOUT: Final = struct.Struct("q24xq8x")
"""SYSTEM_TIMEOFDAY_INFORMATION: the time of the boot, and how far setting the clock has moved that."""
_NANOSECONDS_PER_TICK: Final = 100

_INITIAL_PATH_LENGTH: Final = 512
_LARGE_READ_BYTES: Final = 1 << 20
_MAX_TRANSFER_BYTES: Final = 1 << 30
_PORT_BYTES: Final = 2
_DELETED_NAME: Final = re.compile(r"[0-9a-f]{16}\.deleted")
"""The name of a file that was deleted while it was open."""

boot_ns = time.perf_counter_ns
_clocks: Final = ctypes.PyDLL("kernelbase")
"""This library is loaded as a `PyDLL`, so that reading the clock keeps the GIL."""
# Old versions of Wine lack the precise clock. The other one advances only every 15.6 ms.
_query_awake_ticks: Final = (
    getattr(_clocks, "QueryUnbiasedInterruptTimePrecise", None) or _kernel.QueryUnbiasedInterruptTime
)


def awake_ns() -> int:
    """Return the nanoseconds since boot without suspended time, which all of Python's own clocks count on Windows."""
    ticks = c_uint64()
    _query_awake_ticks(ctypes.byref(ticks))
    return ticks.value * _NANOSECONDS_PER_TICK


def monotonic() -> float:
    return awake_ns() / 1e9


def _last_error(path: Path | None = None) -> OSError:
    """Return the error of this thread's last call of kernel32.

    Raise it directly. In a variable, it would form a reference cycle that keeps the callers' files open.
    """
    winerror = ctypes.get_last_error()
    message = ctypes.FormatError(winerror).rstrip(".")
    filename = None if path is None else os.fspath(path)

    if winerror in _ERRNOS:
        return OSError(_ERRNOS[winerror], message, filename)
    # Python derives the `errno` from the fourth argument.
    return OSError(None, message, filename, winerror)


def _open_handle(path: Path, access: int, disposition: int = _OPEN_EXISTING, flags: int = 0) -> int:
    """Open a handle that lets others read, write, rename and delete the file. Refuse a link, as O_NOFOLLOW does."""
    if is_link(path):
        raise OSError(errno.ELOOP, "it is a link", os.fspath(path))

    handle: int = _create_file(os.fspath(path), access, _SHARE_ALL, None, disposition, flags, None)
    if handle == _INVALID_HANDLE_VALUE:
        # Windows reports an attempt to open a directory as a file as a denial of access.
        if ctypes.get_last_error() == _ERROR_ACCESS_DENIED and not flags and path.is_dir():
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))
        raise _last_error(path)
    return handle


def _wrap_in_descriptor(handle: int, flags: int) -> int:
    """Return a new descriptor that owns the handle. If that fails, close the handle."""
    try:
        descriptors.fill_standard()
        return msvcrt.open_osfhandle(handle, flags | os.O_NOINHERIT)
    except OSError:
        _close_handle(handle)
        raise


def _path_of(fd: int, volume_format: int = _VOLUME_NAME_DOS) -> str:
    """Return the current path of an open file. Raises `OSError`."""
    length = _INITIAL_PATH_LENGTH
    while True:
        buffer = ctypes.create_unicode_buffer(length)
        # If the buffer is too small, the call returns the length that it needs.
        length = _get_final_path(_handle_of(fd), buffer, len(buffer), volume_format)
        if not length:
            raise _last_error()
        if length < len(buffer):
            return buffer.value


def _resolve_entry(path: Path, directory: int | None) -> Path:
    """Resolve a name in an open directory. Windows does not move a directory while a file in it is open."""
    if directory is None:
        return path
    return Path(_path_of(directory), path.name)


# Files


def path_problem(text: str) -> str:
    """Say why a path cannot name a file, or would name another one than it seems to. Otherwise return ""."""
    _, path_without_drive = os.path.splitdrive(text)
    for name in re.split(r"[\\/]", path_without_drive):
        # Windows accepts a colon, but takes what follows it for the name of an alternate data stream.
        forbidden_character = re.search(r'[<>:"|?*\0-\x1f]', name)
        if forbidden_character:
            return f"file names on Windows cannot contain {forbidden_character.group()!r}"

        if name.endswith((" ", ".")) and name not in (".", ".."):
            return f"Windows ignores the {name[-1]!r} at the end of {name!r}"
        if re.fullmatch(r"(?i)(con|prn|aux|nul|com[1-9]|lpt[1-9]) *(\..*)?", name):
            return f"{name!r} is the name of a device on Windows"
    return ""


def open_file(path: Path, flags: int, _mode: int, directory: int | None) -> int:
    """Open a file. Of the flags of `os.open`, only O_RDWR, O_CREAT and O_EXCL have an effect."""
    if flags & os.O_EXCL:
        disposition = _CREATE_NEW
    elif flags & os.O_CREAT:
        disposition = _OPEN_ALWAYS
    else:
        disposition = _OPEN_EXISTING

    access = _GENERIC_READ
    if flags & os.O_RDWR:
        access |= _GENERIC_WRITE

    handle = _open_handle(_resolve_entry(path, directory), access, disposition)
    return _wrap_in_descriptor(handle, flags & os.O_RDWR)


def is_link(path: Path) -> bool:
    try:
        return bool(path.lstat().st_reparse_tag & _NAME_SURROGATE)
    except OSError:
        interrupts.reraise()
        return False


def open_directory(path: Path, directory: int | None) -> int:
    path = _resolve_entry(path, directory)
    if path.is_file():
        raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), os.fspath(path))
    handle = _open_handle(path, _GENERIC_READ, flags=_FILE_FLAG_BACKUP_SEMANTICS)
    return _wrap_in_descriptor(handle, os.O_RDONLY)


def stat_entry(directory: int, name: str) -> os.stat_result:
    return _resolve_entry(Path(name), directory).stat()


def names_in(directory: int) -> list[str]:
    """List a directory. Omit deleted files, and finish their deletion if a killed process left them."""
    names = []
    for path in Path(_path_of(directory)).iterdir():
        if _DELETED_NAME.fullmatch(path.name):
            _delete(path)
        else:
            names.append(path.name)
    return names


def pread(fd: int, size: int, position: int) -> bytes:
    # Callers pass generous limits, so a large buffer is cut to what the file can fill.
    if size > _LARGE_READ_BYTES:
        available_bytes = max(0, file_size(fd) - position)
        size = min(size, available_bytes, _MAX_TRANSFER_BYTES)

    buffer = bytearray(size or 1)  # `from_buffer` refuses an empty buffer.
    address = ctypes.byref(ctypes.c_char.from_buffer(buffer))
    read_bytes = DWORD()
    has_succeeded = _read_file(_handle_of(fd), address, size, read_bytes, _Overlapped(position=position))
    if not has_succeeded and ctypes.get_last_error() != _ERROR_HANDLE_EOF:
        raise _last_error()
    return bytes(memoryview(buffer)[: read_bytes.value])


def pwritev(fd: int, buffers: Sequence[bytes | memoryview], position: int) -> int:
    data = b"".join(buffers)
    size = min(len(data), _MAX_TRANSFER_BYTES)
    written_bytes = DWORD()
    if not _write_file(_handle_of(fd), data, size, written_bytes, _Overlapped(position=position)):
        raise _last_error()
    return written_bytes.value


def file_size(fd: int) -> int:
    size = c_int64()
    if not _get_file_size(_handle_of(fd), size):
        raise _last_error()
    return size.value


def flush(fd: int) -> None:
    """Flush through a second handle. A synchronous one does one thing at a time, so appends would have to wait."""
    second_handle = _reopen_file(_handle_of(fd), _GENERIC_WRITE, _SHARE_ALL, 0)
    if second_handle != _INVALID_HANDLE_VALUE:
        _flush_and_close(second_handle)
        return

    # A deleted file cannot be opened again.
    if not _flush_file_buffers(_handle_of(fd)):
        raise _last_error()


def flush_directory(directory: int) -> None:
    # A flush needs the right to add either files or directories. The caller has just used one of them, so asking for
    # all the rights that this user has is enough.
    handle = _open_handle(Path(_path_of(directory)), _MAXIMUM_ALLOWED, flags=_FILE_FLAG_BACKUP_SEMANTICS)
    _flush_and_close(handle)


def _flush_and_close(handle: int) -> None:
    try:
        if not _flush_file_buffers(handle):
            raise _last_error()
    finally:
        _close_handle(handle)


def preallocate(_fd: int, _start: int, _end: int) -> bool:
    """Return False, so that the caller writes zeros. Extending a sparse file would allocate nothing."""
    return False


def is_btrfs(_fd: int) -> bool:
    return False


def disable_copy_on_write(_fd: int) -> None:
    """Do nothing: this platform has no btrfs."""


def count_freed_space(_path: Path) -> bool:
    return False


def punch_hole(fd: int, start: int, end: int) -> bool:
    """Deallocate [start, end), or return False if the file system cannot.

    Raises `BlockingIOError` if a memory map of the file prevents it now.
    """
    # Zeroing a range frees its space only in a sparse file.
    if not _control_if_supported(fd, _FSCTL_SET_SPARSE, b""):
        return False
    return _control_if_supported(fd, _FSCTL_SET_ZERO_DATA, struct.pack("qq", start, end))


def _control_if_supported(fd: int, code: int, argument: bytes) -> bool:
    """Send a control code for an open file to its file system. Return False if the file system lacks it."""
    input_buffer = argument or None
    output_bytes = DWORD()
    if _device_io_control(_handle_of(fd), code, input_buffer, len(argument), None, 0, output_bytes, None):
        return True

    winerror = ctypes.get_last_error()
    if winerror in _UNSUPPORTED_ERRORS:
        return False
    if winerror == _ERROR_USER_MAPPED_FILE:
        raise BlockingIOError(errno.EAGAIN, _last_error().strerror)
    raise _last_error()


def copy_range(_source: int, _source_start: int, _target: int, _target_start: int, _size: int) -> int:
    """Return 0, so that the caller reads and writes the bytes."""
    return 0


def _move_with_retries(move: Callable[[Path], object], target: Path) -> None:
    """Call `move(target)`. Retry for up to `RETRY_SECONDS` while another program may be holding one of the files."""
    deadline = monotonic() + RETRY_SECONDS
    pause = _MIN_RETRY_PAUSE_SECONDS

    while True:
        try:
            move(target)
        except OSError as error:
            interrupts.reraise()
            may_be_in_use = error.winerror in (_ERROR_ACCESS_DENIED, _ERROR_SHARING_VIOLATION)
            if not may_be_in_use or monotonic() >= deadline:
                raise
            time.sleep(pause)
            pause = min(2 * pause, _MAX_RETRY_PAUSE_SECONDS)
        else:
            return


def rename(source: Path, target: Path) -> None:
    _move_with_retries(source.replace, target)


def rename_new(source: Path, target: Path) -> bool:
    """Rename, or raise `FileExistsError`, as `Path.rename` does on Windows. That is always supported."""
    _move_with_retries(source.rename, target)
    return True


def unlink(path: Path, directory: int | None) -> None:
    """Free a file's name now, and its space when the file is no longer open or mapped."""
    path = _resolve_entry(path, directory)
    if path.is_dir() and not is_link(path):
        raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), os.fspath(path))

    # Rename first: a plain deletion refuses a mapped file, and may leave the name of an open one taken.
    deleted_path = path.with_name(f"{os.urandom(8).hex()}.deleted")
    rename_new(path, deleted_path)
    _delete(deleted_path)


def _delete(path: Path) -> None:
    """Delete a link now, or a file as soon as its last handle is closed."""
    with interrupts.suppress(OSError):  # The file's deletion may be pending already.
        if is_link(path):
            path.unlink()
            return
        path.chmod(0o666)  # A file with the read-only attribute cannot be deleted.
        _close_handle(_open_handle(path, _DELETE, flags=_FILE_FLAG_DELETE_ON_CLOSE))


def create_granted(_path: Path, _access: FileAccess, _directory: int | None) -> bool:
    return False


def known_path(fd: int) -> str:
    """Return the current path of an open file, without the prefix for long paths, or "" if it is unknown."""
    try:
        return _path_of(fd).removeprefix("\\\\?\\")
    except OSError:
        interrupts.reraise()
        return ""


def used_bytes(path: Path) -> int:
    info = ctypes.create_string_buffer(_STANDARD_INFO_LAYOUT.size)
    handle = _open_handle(path, access=0, flags=_FILE_FLAG_BACKUP_SEMANTICS)
    try:
        if not _get_file_information(handle, _STANDARD_INFO, info, len(info)):
            raise _last_error(path)
    finally:
        _close_handle(handle)

    (allocation_size,) = _STANDARD_INFO_LAYOUT.unpack(info.raw)
    return int(allocation_size)


def space(path: Path) -> tuple[int, int]:
    """Return the bytes that are available to this user on a file system, and its size."""
    directory = path.parent if path.is_file() else path
    available_bytes = c_uint64()
    total_bytes = c_uint64()
    if not _get_disk_free_space(os.fspath(directory), available_bytes, total_bytes, None):
        raise _last_error(path)
    return available_bytes.value, total_bytes.value


# Permissions


def user_id() -> int:
    return 0


def user_name() -> str:
    return os.environ.get("USERNAME", "unknown")


def may_access(path: Path, mode: int) -> bool:
    """Test this user's permissions by opening the file, because `os.access` ignores access control lists."""
    access = 0
    if mode & os.R_OK:
        access |= _GENERIC_READ
    if mode & os.W_OK:
        access |= _GENERIC_WRITE

    try:
        _close_handle(_open_handle(path, access, flags=_FILE_FLAG_BACKUP_SEMANTICS))
    except OSError as error:
        interrupts.reraise()
        # A sharing violation means only that another program has the file open.
        return error.winerror == _ERROR_SHARING_VIOLATION
    return True


def is_read_only_mount(path: Path) -> bool:
    try:
        _close_handle(_open_handle(path, _GENERIC_WRITE, flags=_FILE_FLAG_BACKUP_SEMANTICS))
    except OSError as error:
        interrupts.reraise()
        return error.winerror == _ERROR_WRITE_PROTECT
    return False


def how_to_grant(needs: Sequence[RequiredPermission]) -> str:
    """Return a sentence with the commands that give this user these permissions."""
    commands = []
    for path, mode, _ in needs:
        # For icacls, (OI)(CI) passes the rights on to a directory's contents. M is "modify", RX "read and execute".
        inheritance = "(OI)(CI)" if path.is_dir() else ""
        rights = "M" if mode & os.W_OK else "RX"
        commands.append(f'icacls "{path}" /grant "{user_name()}:{inheritance}{rights}"')

        # On Windows, `os.access` tests only the read-only attribute.
        if path.is_file() and mode & os.W_OK and not os.access(path, os.W_OK):
            commands.append(f'attrib -R "{path}"')
    return f"As an administrator, run `{' & '.join(commands)}`"


def grant(_fd: int, _access: FileAccess) -> None:
    pass


def grant_all(_path: Path, _access: FileAccess) -> None:
    pass


def deny_others(_path: Path, *, is_recursive: bool) -> None:
    pass


# Locks. Nothing reads or writes the locked bytes, which Windows would refuse.


def lock_call(fd: int, byte: int, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
    """Return a function that locks `count` bytes without waiting, or raises `OSError`."""
    flags = _LOCKFILE_FAIL_IMMEDIATELY
    if exclusive:
        flags |= _LOCKFILE_EXCLUSIVE_LOCK
    # The zeros are a reserved argument, and the upper 32 bits of the count.
    lock = functools.partial(_lock_file, _handle_of(fd), flags, 0, count, 0, _Overlapped(position=byte))

    def take() -> None:
        if not lock():
            raise _last_error()  # Python reports ERROR_LOCK_VIOLATION as EACCES.

    return take


def unlock_call(fd: int, byte: int, *, count: int = 1) -> Callable[[], object]:
    """Return a function that releases a lock. A `partial` runs no Python code, so Ctrl-C cannot interrupt it."""
    return functools.partial(_unlock_file, _handle_of(fd), 0, count, 0, _Overlapped(position=byte))


def is_locked(fd: int, byte: int, *, also_shared: bool = False) -> bool:
    """Return whether another open file holds a lock exclusively, or with `also_shared` in any way.

    Windows has no query, so this takes a conflicting lock for a moment.
    """
    if also_shared:
        flags = _LOCKFILE_FAIL_IMMEDIATELY | _LOCKFILE_EXCLUSIVE_LOCK
        length = 1
    else:
        # This shared lock covers two bytes. An unlock matches the exact range, so the one below cannot release a lock
        # that another thread has taken on this handle meanwhile.
        flags = _LOCKFILE_FAIL_IMMEDIATELY
        length = 2
    handle = _handle_of(fd)
    start = _Overlapped(position=byte)

    # Assume success, so that the lock is released if Ctrl-C arrives before the call's result is assigned.
    is_taken = True
    try:
        is_taken = _lock_file(handle, flags, 0, length, 0, start)
    finally:
        if is_taken:
            _unlock_file(handle, 0, length, 0, start)
    return not is_taken


# Wake-ups: a UDP socket on the loopback interface, and a file that contains its port


def listen(directory: int, name: str, _access: FileAccess) -> "socket.socket":
    """Return a socket for wake-ups, and write its port to a new file, where `notify` finds it."""
    import socket  # noqa: PLC0415  (needed only for waiting and waking)

    with contextlib.ExitStack() as on_error:
        receiver = on_error.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
        receiver.bind(("127.0.0.1", 0))
        receiver.setblocking(False)

        with open(open_file(Path(name), os.O_RDWR | os.O_CREAT | os.O_EXCL, 0, directory), "wb") as file:
            _, port = receiver.getsockname()
            file.write(port.to_bytes(_PORT_BYTES))
        on_error.pop_all()
    return receiver


def is_listening(_directory: int, name: str) -> bool:
    pid, _, _ = name.partition("-")
    return _is_running(int(pid))


def notify(directory: int, name: str, message: bytes, _max_unread_bytes: int) -> bool:
    """Send a message to the socket whose port `listen` has written to this file. Return False if it is gone."""
    import socket  # noqa: PLC0415  (needed only for waiting and waking)

    if not is_listening(directory, name):
        return False

    with open(open_file(Path(name), os.O_RDONLY, 0, directory), "rb") as file:
        port = int.from_bytes(file.read(_PORT_BYTES))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.setblocking(False)
        sender.sendto(message, ("127.0.0.1", port))
    return True


def open_sender(_directory: int, _name: str) -> int | None:
    return None


def send(_fd: int, _message: bytes, _max_unread_bytes: int) -> bool:
    raise AssertionError("`open_sender` returns no descriptor")


# Processes


def at_fork(**_: Callable[[], object]) -> None:
    pass


def open_file_limit() -> int:
    """Return a limit that keeps a server within the 512 sockets that `select` accepts.

    Files do not count toward those, so the limit includes the share that a server sets aside for files.
    """
    return 960


def raise_open_file_limit() -> None:
    pass


def _is_running(pid: int) -> bool:
    handle = _open_process(_SYNCHRONIZE, False, pid)
    if not handle:
        # Access can be denied only to a process that exists.
        return ctypes.get_last_error() == _ERROR_ACCESS_DENIED

    try:
        # A wait with a timeout of 0 returns 0 (WAIT_OBJECT_0) only if the process has exited.
        return bool(_wait_for_object(handle, 0))
    finally:
        _close_handle(handle)


def how_to_resume(_pid: int) -> str:
    return ""


def process_state(pid: int) -> str:
    return "running or suspended" if _is_running(pid) else "exited"


def processes_with(_file: Path) -> list[tuple[int, str]]:
    return []


def tcp_owners(_address: bytes, _port: int, *, is_listening: bool) -> set[int]:  # noqa: ARG001  (see `Platform`)
    return set()


def binary_interface() -> str:
    return ""


def pid_namespace() -> int:
    return 0


def sees_pids_of(_namespace: int) -> bool:
    return True


# The machine


def host_name() -> str:
    return os.environ.get("COMPUTERNAME", "localhost")


def clock_skew_ms() -> int:
    return 0


def is_mounted_file(_path: Path) -> bool:
    return False


def boot_id() -> bytes:
    """Return 16 bytes with the time of the boot, unaffected by setting the clock, or zeros if it is unknown."""
    info = ctypes.create_string_buffer(_TIME_OF_DAY_LAYOUT.size)
    status = ctypes.WinDLL("ntdll").NtQuerySystemInformation(_SYSTEM_TIME_OF_DAY, info, len(info), None)
    if status != 0:
        return bytes(16)
    boot_time, boot_time_bias = _TIME_OF_DAY_LAYOUT.unpack(info.raw)
    return struct.pack("q8x", boot_time - boot_time_bias)


def mount_number(fd: int) -> int:
    """Return a digest of the volume's device name, whose number increases when a drive is connected again."""
    try:
        # The path has the form \Device\HarddiskVolume3\directory\file.
        device_name = _path_of(fd, _VOLUME_NAME_NT).split("\\")[2]
        return zlib.crc32(device_name.encode())
    except OSError, IndexError:
        interrupts.reraise()
        return 0


def file_system_type(path: Path) -> str:
    """Return "smbfs" for any network drive, and otherwise "", which means unknown."""
    return "smbfs" if _get_drive_type(path.anchor) == _DRIVE_REMOTE else ""


def address_space_limit() -> int:
    return 0


def can_map(_size: int) -> bool:
    return True


def wiped_by_fork() -> None:
    return None


def memory_directory() -> Path | None:
    return None


def memory_file() -> int | None:
    return None

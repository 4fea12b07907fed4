"""A FUSE file system that consists of one file, with just the operations that a loop device uses.

The kernel sends each request as one message on /dev/fuse: a header and a body. A reply has the same two parts. The
structures and constants are those of `linux/fuse.h`, where their names begin with `fuse_` or `FUSE_`.
"""

import contextlib
import ctypes
import errno
import os
import stat
from ctypes import c_int32, c_uint16, c_uint32, c_uint64
from enum import IntEnum
from pathlib import Path
from typing import Final, Protocol

from tests.kit import mounts

MAJOR_VERSION: Final = 7
MINOR_VERSION: Final = 31
BIG_WRITES: Final = 1 << 5
"""The flag of `InitOut` that allows a write of more than one page."""
DIRECT_IO: Final = 1 << 0
"""The flag of `OpenOut` that turns off the page cache, so that each write arrives at once."""
MNT_DETACH: Final = 2
"""The flag of umount2(2) for a lazy unmount."""

ROOT_INODE: Final = 1
MODE: Final = stat.S_IFREG | 0o600
BLOCK_BYTES: Final = 4096
MAX_WRITE_BYTES: Final = 128 << 10
MAX_REQUEST_BYTES: Final = 2 * MAX_WRITE_BYTES
ATTRIBUTES_VALID_S: Final = 3600

_LIBC: Final = ctypes.CDLL(None, use_errno=True)


class Opcode(IntEnum):
    FORGET = 2
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    STATFS = 17
    RELEASE = 18
    FSYNC = 20
    FLUSH = 25  # Despite its name, this reports that a descriptor was closed.
    INIT = 26
    INTERRUPT = 36
    DESTROY = 38
    BATCH_FORGET = 42
    FALLOCATE = 43


WITHOUT_REPLY: Final = (Opcode.FORGET, Opcode.INTERRUPT, Opcode.BATCH_FORGET)
WITHOUT_EFFECT: Final = (Opcode.RELEASE, Opcode.FLUSH, Opcode.DESTROY)


class InHeader(ctypes.Structure):
    _fields_ = (
        ("len", c_uint32),
        ("opcode", c_uint32),
        ("unique", c_uint64),
        ("nodeid", c_uint64),
        ("uid", c_uint32),
        ("gid", c_uint32),
        ("pid", c_uint32),
        ("padding", c_uint32),
    )


class OutHeader(ctypes.Structure):
    _fields_ = (("len", c_uint32), ("error", c_int32), ("unique", c_uint64))


class InitOut(ctypes.Structure):
    _fields_ = (
        ("major", c_uint32),
        ("minor", c_uint32),
        ("max_readahead", c_uint32),
        ("flags", c_uint32),
        ("max_background", c_uint16),
        ("congestion_threshold", c_uint16),
        ("max_write", c_uint32),
        ("unused", c_uint32 * 10),
    )


class AttrOut(ctypes.Structure):
    _fields_ = (
        ("attr_valid", c_uint64),
        ("attr_valid_nsec", c_uint32),
        ("dummy", c_uint32),
        ("ino", c_uint64),
        ("size", c_uint64),
        ("blocks", c_uint64),
        ("times", c_uint64 * 3),
        ("times_nsec", c_uint32 * 3),
        ("mode", c_uint32),
        ("nlink", c_uint32),
        ("uid", c_uint32),
        ("gid", c_uint32),
        ("rdev", c_uint32),
        ("blksize", c_uint32),
        ("flags", c_uint32),
    )


class OpenOut(ctypes.Structure):
    _fields_ = (("fh", c_uint64), ("open_flags", c_uint32), ("padding", c_uint32))


class TransferIn(ctypes.Structure):
    """Both `fuse_read_in` and `fuse_write_in`. The data of a write follows it."""

    _fields_ = (
        ("fh", c_uint64),
        ("offset", c_uint64),
        ("size", c_uint32),
        ("transfer_flags", c_uint32),
        ("lock_owner", c_uint64),
        ("flags", c_uint32),
        ("padding", c_uint32),
    )


class WriteOut(ctypes.Structure):
    _fields_ = (("size", c_uint32), ("padding", c_uint32))


class FallocateIn(ctypes.Structure):
    _fields_ = (("fh", c_uint64), ("offset", c_uint64), ("length", c_uint64), ("mode", c_uint32), ("padding", c_uint32))


class StatfsOut(ctypes.Structure):
    _fields_ = (
        ("blocks", c_uint64),
        ("bfree", c_uint64),
        ("bavail", c_uint64),
        ("files", c_uint64),
        ("ffree", c_uint64),
        ("bsize", c_uint32),
        ("namelen", c_uint32),
        ("frsize", c_uint32),
        ("unused", c_uint32 * 7),
    )


class File(Protocol):
    """The file that is served. An `OSError` of a method becomes the error of the request."""

    size: int

    def read(self, offset: int, size: int) -> bytes: ...

    def write(self, offset: int, data: bytes) -> None: ...

    def flush(self) -> None: ...


def mount(path: Path) -> int:
    """Mount a FUSE file system on the file `path`, and return the descriptor on which its requests arrive."""
    connection = os.open("/dev/fuse", os.O_RDWR)
    options = f"fd={connection},rootmode={stat.S_IFREG:o},user_id=0,group_id=0"
    _check(_LIBC.mount(b"disk", bytes(path), b"fuse", 0, options.encode()), "mount")
    return connection


def unmount(path: Path) -> None:
    """Unmount lazily: the file system ends when its last user, such as a loop device, has closed the file."""
    _check(_LIBC.umount2(bytes(path), MNT_DETACH), "umount2")


def serve(connection: int, path: Path, file: File) -> None:
    """Answer requests until the file system at `path` has ended. Call this in a process of its own."""
    # The last process of a namespace unmounts its file systems while it exits, before its descriptors are released.
    # If this process were the last, it would wait forever for its own replies, even after SIGKILL. So it moves to
    # another namespace before anything is mounted on top of the file, and removes its copy of the mount.
    _check(_LIBC.unshare(mounts.CLONE_NEWNS), "unshare")
    unmount(path)

    while request := _receive(connection):
        header = InHeader.from_buffer_copy(request)
        if header.opcode in WITHOUT_REPLY:
            continue

        body = request[ctypes.sizeof(InHeader) :]
        try:
            reply = _execute(header.opcode, body, file)
        except OSError as error:
            _send(connection, header.unique, error=-error.errno)
        else:
            _send(connection, header.unique, reply)


def _receive(connection: int) -> bytes | None:
    """Return the next request, or `None` if the file system has ended."""
    try:
        return os.read(connection, MAX_REQUEST_BYTES)
    except OSError as error:
        if error.errno in (errno.ENODEV, errno.ECONNABORTED):
            return None
        raise


def _send(connection: int, unique: int, body: bytes = b"", *, error: int = 0) -> None:
    header = OutHeader(len=ctypes.sizeof(OutHeader) + len(body), error=error, unique=unique)
    # The kernel forgets a request if the file system ends before the reply, as it may after a RELEASE.
    with contextlib.suppress(FileNotFoundError):
        os.write(connection, bytes(header) + body)


def _execute(opcode: int, body: bytes, file: File) -> bytes:
    """Execute a request, and return the body of its reply."""
    reply: bytes | ctypes.Structure = b""
    match opcode:
        case Opcode.INIT:
            reply = InitOut(major=MAJOR_VERSION, minor=MINOR_VERSION, flags=BIG_WRITES, max_write=MAX_WRITE_BYTES)
        case Opcode.GETATTR:
            reply = AttrOut(attr_valid=ATTRIBUTES_VALID_S, ino=ROOT_INODE, size=file.size, mode=MODE, nlink=1)
        case Opcode.STATFS:
            reply = StatfsOut(bsize=BLOCK_BYTES, frsize=BLOCK_BYTES)
        case Opcode.OPEN:
            reply = OpenOut(open_flags=DIRECT_IO)
        case Opcode.READ:
            transfer = TransferIn.from_buffer_copy(body)
            reply = file.read(transfer.offset, transfer.size)
        case Opcode.WRITE:
            transfer = TransferIn.from_buffer_copy(body)
            file.write(transfer.offset, body[ctypes.sizeof(TransferIn) :])
            reply = WriteOut(size=transfer.size)
        case Opcode.FALLOCATE:
            # A loop device uses this to discard blocks or to fill them with zeros.
            extent = FallocateIn.from_buffer_copy(body)
            file.write(extent.offset, bytes(extent.length))
        case Opcode.FSYNC:
            file.flush()
        case _ if opcode not in WITHOUT_EFFECT:
            raise OSError(errno.ENOSYS, f"the opcode {opcode} is not implemented")
    return bytes(reply)


def _check(result: int, function_name: str) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), f"{function_name} failed")

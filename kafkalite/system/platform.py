"""The module of this platform, as `native`: `linux`, `darwin` or `windows`.

All three define the names of `Platform`, and only `system` imports them. They make system calls and raise `OSError`;
test hooks and kafkalite's errors are in `disk`. Linux and macOS share `posix`.
"""

import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from kafkalite.errors import UnsupportedError
from kafkalite.system.access import FileAccess, RequiredPermission

if TYPE_CHECKING:
    import mmap


if sys.platform == "win32":
    from kafkalite.system.platforms import windows as native
elif sys.platform == "darwin":
    from kafkalite.system.platforms import darwin as native
elif sys.platform == "linux":
    from kafkalite.system.platforms import linux as native
else:
    raise UnsupportedError(f"kafkalite runs on Linux, macOS and Windows, not on {sys.platform}")

__all__ = ["Platform", "Receiver", "native"]


class Receiver(Protocol):
    """The receiving end of wake-ups: readable after `Platform.notify`. It never blocks."""

    def fileno(self) -> int: ...

    def recv(self, size: int, /) -> bytes:
        """Return some of what has arrived, or raise `BlockingIOError`."""

    def close(self) -> None: ...


class Platform(Protocol):
    """What a platform provides. With `directory`, a descriptor, the last name of a path is resolved in it."""

    MAPS_PIN_SPACE: bool
    """Whether a map of a file, in any process, prevents holes in it."""
    WAKES_THROUGH_PIPES: bool
    """Whether a `Receiver` is a pipe, which one read empties, and not a socket, which needs one for each message."""
    NAME: str
    OPEN_FILE_LIMIT: str
    """What `open_file_limit` is called in messages."""
    LISTS_PROCESSES: bool
    """Whether `processes_with` can find processes on this platform."""
    CAN_REPLICATE: bool
    """Whether this platform can run a host of a replicated store."""
    LMDB_USES_SEMAPHORES: bool
    """Whether LMDB's locks are POSIX semaphores, which the kernel does not release for a killed process."""

    # Files

    def path_problem(self, text: str, /) -> str:
        """Say why a path cannot name a file, or would name another one than it seems to. Otherwise return ""."""

    def open_file(self, path: Path, flags: int, mode: int, directory: int | None, /) -> int:
        """Open a file with the flags of `os.open`, but not a link (ELOOP). Others may rename or delete it meanwhile."""

    def open_directory(self, path: Path, directory: int | None, /) -> int:
        """Open a directory, but not a link to one."""

    def is_link(self, path: Path, /) -> bool:
        """Return whether a name stands for another one: a symbolic link, or on Windows also a junction."""

    def stat_entry(self, directory: int, name: str, /) -> os.stat_result: ...

    def names_in(self, directory: int, /) -> list[str]: ...

    def pread(self, fd: int, size: int, position: int, /) -> bytes: ...

    def pwritev(self, fd: int, buffers: Sequence[bytes | memoryview], position: int, /) -> int: ...

    def file_size(self, fd: int, /) -> int: ...

    def flush(self, fd: int, /) -> None:
        """Return when the data, and the metadata needed to read it, have left the drive's cache."""

    def flush_directory(self, directory: int, /) -> None: ...

    def preallocate(self, fd: int, start: int, end: int, /) -> bool:
        """Allocate a range that reads as zeros, or return False if the caller has to write them."""

    def punch_hole(self, fd: int, start: int, end: int, /) -> bool:
        """Deallocate a range, which then reads as zeros, or return False if the file system cannot.

        Raises `BlockingIOError` if a memory map prevents it now.
        """

    def copy_range(self, source: int, source_start: int, target: int, target_start: int, size: int, /) -> int:
        """Copy up to `size` bytes in the kernel. Return the count, or 0 if the caller has to read and write them."""

    def rename(self, source: Path, target: Path, /) -> None:
        """Rename, replacing the target."""

    def rename_new(self, source: Path, target: Path, /) -> bool:
        """Rename, or raise `FileExistsError`. Return False if the file system cannot do that atomically."""

    def unlink(self, path: Path, directory: int | None, /) -> None:
        """Free the name now, and the space when the file is no longer open or mapped."""

    def known_path(self, fd: int, /) -> str:
        """Return the current path of an open file, even after a rename, or "" if it is unknown."""

    def used_bytes(self, path: Path, /) -> int: ...

    def space(self, path: Path, /) -> tuple[int, int]:
        """Return the bytes that are available to this user on a file system, and its size."""

    # btrfs, which `disk` describes

    def is_btrfs(self, fd: int, /) -> bool: ...

    def disable_copy_on_write(self, fd: int, /) -> None:
        """Make btrfs overwrite an empty file in place from now on, without checksums. Otherwise do nothing."""

    def count_freed_space(self, path: Path, /) -> bool:
        """Wait until `space` includes all that has been freed. Return False if the file system needs no such wait."""

    # Permissions

    def user_id(self) -> int:
        """Return the effective user id, or 0 if files have no owner and mode."""

    def user_name(self) -> str: ...

    def may_access(self, path: Path, mode: int, /) -> bool:
        """Return whether this user has the permissions `mode`, a sum of `os.R_OK`, `os.W_OK` and `os.X_OK`."""

    def is_read_only_mount(self, path: Path, /) -> bool: ...

    def how_to_grant(self, needs: Sequence[RequiredPermission], /) -> str:
        """Return a sentence with the command that gives this user these permissions."""

    def grant(self, fd: int, access: FileAccess, /) -> None:
        """Set the mode and group of an open file or directory, and as root its owner, as far as permitted."""

    def create_granted(self, path: Path, access: FileAccess, directory: int | None, /) -> bool:
        """Create an empty file that has this access from the start. Return False if it exists or that is impossible."""

    def grant_all(self, path: Path, access: FileAccess, /) -> None:
        """Apply `grant` to a file or a directory tree. Follow no link: another user may control the directory."""

    def deny_others(self, path: Path, /, *, is_recursive: bool) -> None:
        """Remove the permissions of others, as `chmod o=` does, as far as permitted. Follow no link."""

    # Locks of `count` bytes, which belong to the open file and end with the process

    def lock_call(self, fd: int, byte: int, /, *, exclusive: bool = True, count: int = 1) -> Callable[[], object]:
        """Return a function that acquires a lock, or raises EAGAIN or EACCES. `fd` must not hold the lock yet."""

    def unlock_call(self, fd: int, byte: int, /, *, count: int = 1) -> Callable[[], object]:
        """Return a function that releases a lock, if it is held. It is C code, so that Ctrl-C cannot interrupt it."""

    def is_locked(self, fd: int, byte: int, /, *, also_shared: bool = False) -> bool:
        """Return whether another open file holds a lock exclusively, or with `also_shared` in any way.

        The check may make `lock_call` fail for a moment.
        """

    # Wake-ups

    def listen(self, directory: int, name: str, access: FileAccess, /) -> Receiver:
        """Create an entry in a directory through which other processes can `notify`.

        A kill may leave an entry whose name has a further suffix. Any process may remove such an entry at any time.
        """

    def is_listening(self, directory: int, name: str, /) -> bool:
        """Return whether an entry may still have its `Receiver`. Its name begins with its creator's pid and a dash."""

    def notify(self, directory: int, name: str, message: bytes, max_unread_bytes: int, /) -> bool:
        """Send at most 512 bytes to a `Receiver`, without blocking, and return `is_listening`. A full one gets none.

        A platform that can count a receiver's unread bytes also returns False if it has `max_unread_bytes`.
        """

    def open_sender(self, directory: int, name: str, /) -> int | None:
        """Return a descriptor for `send`, or None if the entry has no `Receiver`, or is not a pipe.

        Until the descriptor is closed, `is_listening` is true for the entry in all processes.
        """

    def send(self, fd: int, message: bytes, max_unread_bytes: int, /) -> bool:
        """Like `notify`, through a descriptor of `open_sender`. Only unread bytes reveal that the receiver is gone."""

    # Processes

    def at_fork(
        self,
        *,
        before: Callable[[], object],
        after_in_parent: Callable[[], object],
        after_in_child: Callable[[], object] = ...,
    ) -> None: ...

    def open_file_limit(self) -> int:
        """Return how many files and sockets an event loop of this process can use."""

    def raise_open_file_limit(self) -> None:
        """Raise `open_file_limit` as far as permitted."""

    def how_to_resume(self, pid: int, /) -> str:
        """Return the command that resumes a suspended process, in parentheses after a space, or ""."""

    def process_state(self, pid: int, /) -> str:
        """Describe a process for error messages. The description of a suspended process begins with "stopped"."""

    def processes_with(self, file: Path, /) -> list[tuple[int, str]]:
        """Return the pid and command of each process that is known to have a file open."""

    def tcp_owners(self, address: bytes, port: int, /, *, is_listening: bool) -> set[int]:
        """Return the users who have a listening, or else a connected, socket at a local address."""

    def pid_namespace(self) -> int:
        """Return the id of this process's PID namespace, or 0."""

    def sees_pids_of(self, namespace: int, /) -> bool:
        """Return whether `process_state` understands the pids of the namespace with this id."""

    # The machine

    def host_name(self) -> str: ...

    def monotonic(self) -> float: ...

    def boot_ns(self) -> int:
        """Return the nanoseconds since boot, which are the same in all processes."""

    def awake_ns(self) -> int:
        """Like `boot_ns`, but without the time for which the machine was suspended. `monotonic` omits that too."""

    def binary_interface(self) -> str:
        """Name this program's processor and C library, if programs on one machine can differ in their mutexes."""

    def clock_skew_ms(self) -> int:
        """Return how far `awake_ns` is ahead of a clock that no time namespace changes, or 0 without namespaces."""

    def boot_id(self) -> bytes:
        """Return 16 bytes that change with every boot, or zeros if they are unknown."""

    def mount_number(self, fd: int, /) -> int:
        """Return a number that changes when the file system of an open file is mounted again, or 0 if unknown."""

    def file_system_type(self, path: Path, /) -> str:
        """Return the type of the file system that contains a real path, as mount(8) names it, or "" if unknown."""

    def is_mounted_file(self, path: Path, /) -> bool:
        """Return whether the file at a real path is known to be a mount point."""

    def address_space_limit(self) -> int:
        """Return the bytes that this process may map in total (`ulimit -v`), or 0 if there is no limit."""

    def can_map(self, size: int, /) -> bool:
        """Return whether this process has `size` bytes of address space left."""

    def wiped_by_fork(self) -> "mmap.mmap | None":
        """Return private memory that is zero in every forked child, if the system has such memory."""

    def memory_file(self) -> int | None:
        """Return the descriptor of a new file in memory that is in no directory, if the system has such files."""

    def memory_directory(self) -> Path | None:
        """Return a directory whose files are kept in memory."""


if TYPE_CHECKING:
    # This assignment makes the type checker verify that the chosen module implements the protocol.
    _checked: Platform = native

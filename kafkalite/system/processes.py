"""The identity of a process, for the other processes of a store, which may run in other containers.

A pid has a meaning only in its PID namespace: every container has its own process 1. So a pid that comes from a shared
file is never signaled, and is looked up only through `Process`. Locks, not pids, decide whether a process is alive.
"""

import struct
from typing import Final, NamedTuple

from kafkalite.system import disk
from kafkalite.system.platform import native

_ENCODING: Final = struct.Struct("<QI64s")
"""The namespace, the pid, and the host name, which is padded with zeros."""
ENCODED_BYTES: Final = _ENCODING.size


class Process(NamedTuple):
    """A process on this machine. Its text is `host:pid`."""

    host: str
    """The host name that the process sees, which usually names its container."""
    namespace: int
    """The id of its PID namespace, or 0 if it is unknown or the platform has none."""
    pid: int

    def __str__(self) -> str:
        return f"{self.host}:{self.pid}"

    def is_visible(self) -> bool:
        """Return whether the caller can look this process up by its pid."""
        return native.sees_pids_of(self.namespace)

    def state(self) -> str:
        """Describe the state of the process for a message, or return "" if the caller cannot know it."""
        return native.process_state(self.pid) if self.is_visible() else ""

    def is_stopped(self) -> bool:
        """Return whether the process is known to be suspended. One in another container never is."""
        return self.state().startswith("stopped")

    def describe(self) -> str:
        """Return a text such as "process web:7 (stopped)", with the state only if it is known."""
        state = self.state()
        return f"process {self} ({state})" if state else f"process {self}"

    def how_to_resume(self) -> str:
        """Return advice on resuming the process, in parentheses after a space, or ""."""
        if self.is_visible():
            return native.how_to_resume(self.pid)
        return " (it may be in a paused container)"

    def encode(self) -> bytes:
        """Return `ENCODED_BYTES` bytes for a shared file."""
        return _ENCODING.pack(self.namespace, self.pid, self.host.encode(errors="replace"))


def decode(data: bytes | memoryview) -> Process:
    """Reverse `Process.encode`. Any bytes of the right length give a process whose name is safe to print."""
    namespace, pid, padded_host = _ENCODING.unpack(data)
    host = padded_host.rstrip(b"\0").decode(errors="replace")
    return Process("".join(filter(str.isprintable, host)), namespace, pid)


def with_pid(pid: int) -> Process:
    """Return the process that has this pid in the caller's own namespace."""
    return Process(native.host_name(), native.pid_namespace(), pid)


def current() -> Process:
    """Return the calling process."""
    return with_pid(disk.process_id())

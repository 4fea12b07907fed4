"""Containers for tests, made with unshare(1). A test that uses them has `pytest.mark.needs(*containers.NEEDS)`.

A container has its own PID, mount, IPC, UTS and network namespaces, and its own /dev/shm. Its Python program is process
1. The directory `volume` is mounted at `/mnt/HOST`, which is the program's working directory:

    with containers.python("import kafkalite; kafkalite.connect('a.klite')", volume=tmp_path, host="web") as web:
        web.succeed()

A `Container` is a `procs.Child` whose `kill`, `stop` and `resume` apply to all of its processes.
"""

import contextlib
import json
import os
import signal
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from kafkalite.system.platform import native
from tests.kit import procs

assert sys.platform != "win32" or not TYPE_CHECKING

NEEDS: Final = ("root", "unshare", "mount")
SHARED_GROUP: Final = 4000
"""A supplementary group of every container that runs as another user."""

_ENTRY_POINT: Final = Path(__file__).with_name("container_entry.py")
_PROJECT: Final = Path(__file__).parents[2]
_POLL_S: Final = 0.002


class Container(procs.Child):
    """A container that runs Python with `arguments`.

    Args:
        arguments: The arguments of the interpreter.
        volume: The directory to share.
        host: The host name.
        user: The user id, which is also the id of the primary group.
        time_offset_s: How far a time namespace moves the monotonic clock. It moves the boot clock twice as far.
        proc: What /proc shows: the container's "own" processes, those of the "host", or "none" for no /proc and /sys.
        setup: A shell command that root runs in the working directory, before the program.
        env: Additional environment variables.
    """

    def __init__(
        self,
        arguments: Sequence[object],
        *,
        volume: Path,
        host: str = "container",
        user: int = 0,
        time_offset_s: int = 0,
        proc: str = "own",
        setup: str = "",
        env: Mapping[str, str] | None = None,
    ) -> None:
        self.host = host
        unshare = ["unshare", "--pid", "--mount", "--ipc", "--uts", "--net", "--fork", "--kill-child"]
        if proc == "own":
            unshare.append("--mount-proc")
        if time_offset_s:
            unshare += ["--time", f"--monotonic={time_offset_s}", f"--boottime={2 * time_offset_s}"]

        settings = {
            "volume": str(volume),
            "host": host,
            "user": user,
            "group": SHARED_GROUP,
            "has_proc": proc != "none",
            "setup": setup,
            "image": [sys.base_prefix, sys.prefix, str(_PROJECT)],
        }
        entry = [sys.executable, "-I", "-S", str(_ENTRY_POINT), json.dumps(settings)]
        super().__init__([*unshare, *entry, sys.executable, "-u", *map(str, arguments)], env=env)

    def pids(self) -> list[int]:
        """Return the pids that the container's processes have on the host, starting with that of its process 1."""
        while self.is_running():
            if pids := _descendants(self.pid):
                return pids
            time.sleep(_POLL_S)
        return []

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to process 1."""
        _send(self.pids()[:1], number)

    def kill(self) -> None:
        """Kill the container, and wait until all of its processes are gone."""
        self.signal(signal.SIGKILL)
        # unshare(1) stops itself when its child stops, and could then not reap it.
        while self.is_running():
            self.process.send_signal(signal.SIGCONT)
            time.sleep(_POLL_S)
        self.wait()

    def stop(self) -> None:
        """Pause the container, and wait until all of its processes have stopped."""
        while running_pids := [pid for pid in self.pids() if _is_active(pid)]:
            _send(running_pids, signal.SIGSTOP)
            time.sleep(_POLL_S)

    def resume(self) -> None:
        """Resume a paused container."""
        _send(self.pids(), signal.SIGCONT)
        self.process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self.kill()
        super().close()


def python(code: str, *arguments: object, **options: Any) -> Container:
    """Start a container that runs `code`, with `arguments` in `sys.argv[1:]`. The options are those of `Container`."""
    return Container(["-c", code, *arguments], **options)


def function(reference: str, *arguments: object, **options: Any) -> Container:
    """Start a container that calls `module:function`. The arguments are passed as JSON."""
    return python(procs.CALL, reference, json.dumps(arguments, default=os.fspath), **options)


def share_with_group(volume: Path) -> None:
    """Let all users of containers write to a directory, and to everything in it."""
    for path in (volume, *volume.rglob("*")):
        os.chown(path, -1, SHARED_GROUP)
        path.chmod(0o770 if path.is_dir() else 0o660)


def _descendants(pid: int) -> list[int]:
    children: dict[int, list[int]] = {}
    for directory in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # The process may have exited.
            _, _, after_command = (directory / "stat").read_text().rpartition(")")
            parent_pid = int(after_command.split()[1])
            children.setdefault(parent_pid, []).append(int(directory.name))

    descendants = children.get(pid, [])
    for descendant in descendants:
        descendants.extend(children.get(descendant, []))
    return descendants


def _is_active(pid: int) -> bool:
    return native.process_state(pid) == "running"


def _send(pids: list[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)

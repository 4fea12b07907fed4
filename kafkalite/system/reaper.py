"""The reaper: a small process that kills the processes that its parent leaves behind, after a delay for each.

They cannot be trusted to exit by themselves: a thread needs the GIL, and the application may use the timers and their
signals. The kernel can kill them together with their parent only at once, and not on macOS.

The parent writes a line whenever its list changes: "PID SECONDS PID SECONDS". When that pipe closes, the last line
counts. This file is run as a script, without `site`, so it imports only the standard library and `process_tree`,
which kills each process together with its descendants.
"""

import importlib.util
import os
import signal
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

POLL_SECONDS = 0.02
"""How often the reaper checks which processes have exited. It must forget their pids, which may be reused later."""


class Reaper:
    """The parent's handle of a reaper. The reaper inherits the signal mask of the thread that creates this object."""

    def __init__(self) -> None:
        import subprocess  # noqa: PLC0415  (the script does not need these)

        from kafkalite.runtime.interpreter import helper_command  # noqa: PLC0415

        command = helper_command(__name__, "-S")
        self._process: Any = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)  # noqa: S603
        self._delays: Mapping[int, float] = {}

    def watch(self, delays: Mapping[int, float]) -> None:
        """Set how many seconds each of these pids may outlive this process. This replaces the previous list."""
        if delays != self._delays:
            self._delays = delays
            line = " ".join(f"{pid} {delay}" for pid, delay in delays.items()) + "\n"
            with suppress(OSError):  # The reaper may have been killed.
                self._process.stdin.write(line.encode())

    def is_running(self) -> bool:
        """Return False if the reaper was killed."""
        return self._process.poll() is None

    def close(self) -> None:
        """Stop the reaper. It is killed before its pipe is closed, so it kills no other process."""
        with self._process:
            self._process.kill()


def _import_kill() -> Callable[[int], None]:
    """Return `process_tree.kill`, without running `kafkalite/__init__.py`, which would load the whole library."""
    if "kafkalite" not in sys.modules:
        spec = importlib.util.find_spec("kafkalite")
        assert spec is not None
        sys.modules["kafkalite"] = importlib.util.module_from_spec(spec)

    from kafkalite.system import process_tree  # noqa: PLC0415

    return process_tree.kill


def _exists(pid: int) -> bool:
    try:
        if sys.platform == "win32":
            import _winapi  # noqa: PLC0415  (only Windows has it)

            # The handle is never closed, because an open handle keeps the pid from being reused.
            _winapi.OpenProcess(_winapi.SYNCHRONIZE, False, pid)
        else:
            os.kill(pid, 0)  # Signal 0 only tests whether the process exists.
    except OSError:
        return False
    return True


def _wait_for_parent_exit() -> dict[int, float]:
    """Read the parent's lines until its pipe closes. Return the monotonic time at which to kill each pid."""
    words: list[str] = []
    for line in sys.stdin:
        if line.endswith("\n"):  # The last line is incomplete if the parent died while writing it.
            words = line.split()

    pids = words[::2]
    delays = words[1::2]
    return {int(pid): time.monotonic() + float(delay) for pid, delay in zip(pids, delays, strict=True)}


def _main() -> None:
    # These signals may be sent to all processes of a group, and the reaper must outlive the others.
    for name in ("SIGINT", "SIGTERM", "SIGBREAK", "SIGHUP"):
        if hasattr(signal, name):
            signal.signal(getattr(signal, name), signal.SIG_IGN)

    kill = _import_kill()  # A deploy may remove the files before the parent exits.
    kill_times = _wait_for_parent_exit()
    while True:
        for pid, kill_time in list(kill_times.items()):
            if not _exists(pid):
                del kill_times[pid]
            elif kill_time <= time.monotonic():
                kill(pid)
                del kill_times[pid]
        if not kill_times:
            return
        time.sleep(POLL_SECONDS)


if __name__ == "__main__":
    _main()

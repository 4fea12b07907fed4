"""Mounts for tests, always in a private mount namespace.

A process that calls `unshare --mount` copies every mount it can see, and keeps that file system alive after the test
has unmounted it. A private namespace is not visible to such a process. Its mounts disappear with it, even if the test
is killed.

    @in_mount_namespace
    def test_something(tmp_path: Path) -> None:
        disk = mount_tmpfs(tmp_path / "disk", "4m")

The function runs in a forked child, because a process with threads cannot leave a namespace again. Fixtures are set up
and torn down in the parent, so they see neither the mounts nor the objects that the function creates.
"""

import contextlib
import functools
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final

from tests.kit import forks

assert sys.platform != "win32" or not TYPE_CHECKING  # tests that use this module need "fork"


CLONE_NEWNS: Final = 0x20000
TIMEOUT_S: Final = 600.0

_is_private = False


def in_mount_namespace[**P, T](function: Callable[P, T]) -> Callable[P, T]:
    """Make a test or a helper run in a child process with a private mount namespace. Its result must be picklable."""

    @functools.wraps(function)
    def call_in_child(*arguments: P.args, **options: P.kwargs) -> T:
        @functools.wraps(function)
        def work() -> T:
            # In a process group of its own, the child can be killed with everything that it starts.
            os.setpgid(0, 0)
            _enter_namespace()
            try:
                return function(*arguments, **options)
            finally:
                _kill_children()

        with contextlib.closing(forks.Forked(work)) as child:
            try:
                result: T = child.result(TIMEOUT_S)
            finally:
                if child.is_running():
                    # The wait has timed out, or was interrupted.
                    with contextlib.suppress(ProcessLookupError):
                        os.killpg(child.pid, signal.SIGKILL)
        return result

    return call_in_child


def _enter_namespace() -> None:
    global _is_private  # noqa: PLW0603  (a property of the process)
    os.unshare(CLONE_NEWNS)
    _is_private = True
    # Without this, new mounts could still propagate to the parent's namespace.
    mount("--make-rprivate", "/")


def _kill_children() -> None:
    """Terminate what a failed test left running. Forked processes would keep the pipe for the result open."""
    # The signal goes to the whole process group, which includes this process.
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    os.killpg(0, signal.SIGTERM)


def mount(*arguments: str | Path) -> None:
    """Run mount(8)."""
    assert _is_private, "decorate the test with @in_mount_namespace"
    subprocess.run(["mount", *arguments], check=True)


def unmount(path: Path) -> None:
    """Run umount(8)."""
    subprocess.run(["umount", path], check=True)


def mount_tmpfs(path: Path, size: str) -> Path:
    """Create the directory `path`, and mount an empty file system of `size` (such as "4m") on it."""
    path.mkdir()
    mount("-t", "tmpfs", "-o", f"size={size}", "tmpfs", path)
    return path

"""Runs the command line in a process, with or without a pseudoterminal."""

import fcntl
import os
import pty
import struct
import subprocess
import sys
import termios
from collections.abc import Callable
from pathlib import Path

import kafkalite

HOME = Path(kafkalite.__file__).parent.parent
PROGRAM = (sys.executable, "-P", "-m", "kafkalite")


def environment(**variables: str) -> dict[str, str]:
    dropped = {"COLUMNS", "LINES", "FORCE_COLOR", "NO_COLOR", "KAFKALITE_STORE", "PYTHONUNBUFFERED"}
    kept = {name: value for name, value in os.environ.items() if name not in dropped}
    return {**kept, "PYTHONPATH": str(HOME), "TERM": "xterm-256color", **variables}


def in_terminal(
    *arguments: object, columns: int = 80, type_in: bytes = b"", when: Callable[[bytes], bool] | None = None,
    **variables: str,
) -> tuple[int, bytes]:  # fmt: skip
    """Exit status and what a terminal was sent; `type_in` is typed once `when` is true of that."""
    leader, follower = pty.openpty()
    fcntl.ioctl(follower, termios.TIOCSWINSZ, struct.pack("HHHH", 40, columns, 0, 0))
    process = subprocess.Popen(
        [*PROGRAM, *map(str, arguments)],
        stdin=follower, stdout=follower, stderr=follower, env=environment(**variables), start_new_session=True,
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509  (no threads in this process)
    )  # fmt: skip
    os.close(follower)
    shown = b""
    while chunk := read_terminal(leader):
        shown += chunk
        if type_in and when is not None and when(shown):
            os.write(leader, type_in)
            type_in = b""
    os.close(leader)
    return process.wait(timeout=30), shown


def read_terminal(leader: int) -> bytes:
    """What the program wrote next; nothing once it has ended (Linux says EIO then)."""
    try:
        return os.read(leader, 65536)
    except OSError:
        return b""

"""Child processes for tests, whose output is read line by line, and which can be killed at a chosen moment.

These processes share only the store with the test, because each is a new interpreter and not a fork. `Child` runs a
program in one:

    with function("package.module:append_forever", path, 3) as writer:
        writer.wait_for("ready")
        writer.kill()

A child reports by printing lines. They are all kept, so a test cannot miss a line by waiting for it too late. A wait
fails if the child exits first, or after `timeout` seconds, and the error contains the child's whole output. Only a hang
reaches the default timeout. Leaving the block kills a child that still runs, and the processes that it has started.

An `AckFile` is a record outside the store that survives SIGKILL. With it, a test can check that the store has kept
everything that it acknowledged to a killed writer.
"""

import json
import os
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from threading import Condition, Thread
from types import TracebackType
from typing import IO, Final, Self
from unittest import SkipTest

import kafkalite
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import FIRST_BYTE, ProcessLock
from kafkalite.system.platform import native

PATIENCE_S: Final = 60.0
GRANDCHILD_PATIENCE_S: Final = 10.0
"""How long to keep reading a child's pipes after its exit. Its own children may hold them open."""

KILL: Final = getattr(signal, "SIGKILL", signal.SIGTERM)
"""For `os.kill`. On Windows every signal kills."""

CALL: Final = """\
import json, sys
from pkgutil import resolve_name
resolve_name(sys.argv[1])(*json.loads(sys.argv[2]))
"""


class ChildError(AssertionError):
    """A child did not print or exit as the test expected. The message contains its whole output."""


class Child:
    """One child process running `command`; `python` and `function` start those that tests need.

    Only one thread may use it. `env` is added to this process's environment.
    """

    def __init__(self, command: list[str], *, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> None:
        self._output_changed = Condition()
        """Guards the output and `_open_pipes`, and is notified when they change."""
        self._lines: list[str] = []
        self._complaints: list[str] = []
        self._next_line = 0
        """The index of the line at which the next `wait_for` starts to search."""
        self._open_pipes = 2

        self.process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="backslashreplace",
            env=_environment() | dict(env or {}),
            cwd=cwd,
            # In its own process group, the child gets no Ctrl-C from the terminal, and can be killed with its children.
            process_group=None if sys.platform == "win32" else 0,
        )

        self._readers = [
            Thread(target=self._collect_lines, args=(self.process.stdout, self._lines), daemon=True),
            Thread(target=self._collect_lines, args=(self.process.stderr, self._complaints), daemon=True),
        ]
        for reader in self._readers:
            reader.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
        if isinstance(error, AssertionError) and not isinstance(error, ChildError):
            error.add_note(str(self._error(f"ended with status {self.process.returncode}")))

    @property
    def pid(self) -> int:
        """The child's process id, which is also that of its process group."""
        return self.process.pid

    @property
    def lines(self) -> list[str]:
        """The lines of standard output so far, without line ends. They are complete once `wait` has returned."""
        with self._output_changed:
            return list(self._lines)

    @property
    def complaints(self) -> list[str]:
        """The lines of standard error so far."""
        with self._output_changed:
            return list(self._complaints)

    def wait_for(self, start: str, *, timeout: float = PATIENCE_S) -> str:
        """Return the next line that begins with `start`, and skip those before it. No line is returned twice.

        Raises `ChildError` if the child ends first, or after `timeout` seconds.
        """
        deadline = Deadline(timeout)
        with self._output_changed:
            while True:
                for number in range(self._next_line, len(self._lines)):
                    if self._lines[number].startswith(start):
                        self._next_line = number + 1
                        return self._lines[number]

                if not self._open_pipes:
                    raise self._error(f"ended with status {self.process.wait()} before it printed {start!r}")
                was_notified = self._output_changed.wait(min(deadline.left(), 1.0))
                if not was_notified and deadline.passed():
                    raise self._error(f"did not print {start!r} within {timeout:g} s")

    def say(self, line: str) -> None:
        """Write a line to the child's standard input. This does nothing if the child has exited."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(f"{line}\n")
            self.process.stdin.flush()
        except OSError:
            return

    def is_running(self) -> bool:
        """Return whether the child has not exited. A stopped child counts as running."""
        return self.process.poll() is None

    def wait(self, *, timeout: float = PATIENCE_S) -> int:
        """Wait for the exit, and return its status, which is negative for a signal. A timeout raises `ChildError`."""
        try:
            status = self.process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise self._error(f"did not end within {timeout:g} s") from None
        for reader in self._readers:
            reader.join(GRANDCHILD_PATIENCE_S)
        return status

    def succeed(self, *, timeout: float = PATIENCE_S) -> list[str]:
        """Wait for the exit, and return the lines of standard output. Raises `ChildError` unless the status is 0."""
        status = self.wait(timeout=timeout)
        if status:
            raise self._error(f"ended with status {status}")
        return self.lines

    def kill(self) -> None:
        """Send SIGKILL, which allows the child no cleanup, and wait for its exit."""
        self.process.kill()
        self.wait()

    def signal(self, number: signal.Signals) -> None:
        """Send a signal, without waiting for its effect."""
        need_signals()
        self.process.send_signal(number)

    def stop(self) -> None:
        """Send SIGSTOP, and wait until the child has stopped or exited."""
        need_signals()
        if sys.platform != "win32":
            self.process.send_signal(signal.SIGSTOP)
        self.wait_stopped()

    def wait_stopped(self) -> None:
        """Wait until the child is stopped, whoever sends the signal, or has exited."""
        need_signals()
        wait_stopped(self.pid)

    def resume(self) -> None:
        """Send SIGCONT."""
        need_signals()
        if sys.platform != "win32":
            self.process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """If the child still runs, kill it and the processes that it has started. Then close its pipes."""
        if self.is_running():
            if sys.platform == "win32":
                self.process.kill()
            else:
                # The child has not been reaped, so no other process can have its id.
                os.killpg(self.pid, signal.SIGKILL)
        self.wait()

        assert self.process.stdin is not None
        try:
            self.process.stdin.close()
        except OSError:
            # Closing flushes any input that `say` could not deliver, which fails again.
            return

    def _collect_lines(self, pipe: IO[str] | None, lines: list[str]) -> None:
        assert pipe is not None
        with pipe:
            for line in pipe:
                with self._output_changed:
                    lines.append(line.rstrip("\n"))
                    self._output_changed.notify_all()

        with self._output_changed:
            self._open_pipes -= 1
            self._output_changed.notify_all()

    def _error(self, problem: str) -> ChildError:
        """Return an error that describes the problem and quotes the child's output."""
        output = [f"  | {line}" for line in self._lines]
        output += [f"  ! {line}" for line in self._complaints]
        if not output:
            output = ["  nothing"]
        return ChildError("\n".join([f"child {self.pid} {problem}; it said:", *output]))


def is_running(pid: int) -> bool:
    """Return whether the process exists. One that only waits to be reaped does not count."""
    return not native.process_state(pid).startswith(("exited", "ended"))


def wait_stopped(pid: int) -> None:
    """Wait until a child is stopped or has ended, without reaping it. On macOS, `os.waitid` needs Python 3.13."""
    if sys.platform == "linux" and hasattr(os, "waitid"):
        os.waitid(os.P_PID, pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        return
    while native.process_state(pid) == "running":
        time.sleep(0.001)


def python(code: str, *arguments: object, env: Mapping[str, str] | None = None, cwd: Path | None = None) -> Child:
    """Start a child that runs `code`, with `arguments` as strings in `sys.argv[1:]`."""
    return Child([sys.executable, "-u", "-c", code, *map(str, arguments)], env=env, cwd=cwd)


def function(reference: str, *arguments: object, env: Mapping[str, str] | None = None) -> Child:
    """Start a child that calls `module:function`. The arguments are passed as JSON, and paths become strings."""
    return python(CALL, reference, json.dumps(arguments, default=os.fspath), env=env)


def need_signals() -> None:
    """Skip the test on Windows."""
    if not hasattr(signal, "SIGSTOP"):
        raise SkipTest("needs POSIX signals, which Windows lacks here")


def append(fd: int, data: bytes) -> int:
    """Append atomically. Windows needs a lock for that, because with O_APPEND its C runtime seeks and then writes."""
    if native.NAME != "Windows":
        return os.write(fd, data)
    lock = ProcessLock("append", native.lock_call(fd, FIRST_BYTE), native.unlock_call(fd, FIRST_BYTE))
    return lock.holding(PATIENCE_S, os.write, fd, data)


def whole_lines(data: bytes) -> Iterator[tuple[int, ...]]:
    """Yield the numbers of each complete line of an `AckFile`. A complete line ends with a period."""
    for line in data.split(b"\n"):
        if line.endswith(b" ."):
            yield tuple(map(int, line[:-1].split()))


class AckFile:
    """An append-only file with lines of integers. Each line is one unbuffered `write`.

    A line survives the death of the process, but not a power failure. A writer adds a line after the store has
    acknowledged, so a kill can leave one line too few, but never one too many. Processes may share the file. A line
    counts only if it ends with a period, because SIGKILL can tear a write at a page boundary.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._fd: int | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def append(self, *numbers: int) -> None:
        """Append one line, such as partition, offset and checksum."""
        if self._fd is None:
            self._fd = os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | getattr(os, "O_BINARY", 0), 0o600)

        # The line break comes first, so that this line is separate from a torn one before it.
        line = b"\n%b ." % " ".join(map(str, numbers)).encode()
        written = append(self._fd, line)
        assert written == len(line), f"{self.path}: {written} of {len(line)} bytes were written: is the disk full?"

    def read(self) -> Iterator[tuple[int, ...]]:
        """Yield the numbers of each complete line so far, or nothing if there is no file yet."""
        if self.path.exists():
            yield from whole_lines(self.path.read_bytes())

    def close(self) -> None:
        """Close the file. The next `append` opens it again."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None


def _environment() -> dict[str, str]:
    """Return a copy of the environment in which a child imports the same kafkalite as this process."""
    import_root = str(Path(kafkalite.__file__).parent.parent)
    if import_root == sysconfig.get_path("purelib"):
        # The child searches site-packages anyway. In PYTHONPATH, it would come before the standard library.
        return dict(os.environ)

    paths = [import_root]
    if inherited_paths := os.environ.get("PYTHONPATH"):
        paths.append(inherited_paths)
    return {**os.environ, "PYTHONPATH": os.pathsep.join(paths)}

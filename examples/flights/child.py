"""Run `python -m examples.flights.<name>` as a subprocess that prints its result as one line of JSON.

Children share only the store with this process. Each has its own process group, so Ctrl-C reaches only the demo, which
kills any running child when its `with` block exits. If the demo itself is killed, its children exit on their own:
checkers when they finish, and the others at the end of their input.

If a child fails, its standard error becomes the message of a `DemoFailedError`.
"""

import json
import os
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

from examples.flights import DemoFailedError

ANSWER_TIMEOUT_S: Final = 120.0
CHECKOUT: Final = str(Path(__file__).parents[2])
OWN_GROUP: Final[dict[str, Any]] = (
    {"creationflags": 0x200} if sys.platform == "win32" else {"process_group": 0}  # CREATE_NEW_PROCESS_GROUP
)


class Child:
    """One child process, running the program `name` of this package with `arguments`."""

    def __init__(self, name: str, *arguments: object) -> None:
        self.name = name
        self.process = subprocess.Popen(
            [sys.executable, "-P", "-m", f"examples.flights.{name}", *map(str, arguments)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=_environment(),
            **OWN_GROUP,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.kill()

    def await_line(self) -> str:
        """Return the next line of the child's output, or raise `DemoFailedError` if it exits first."""
        assert self.process.stdout is not None
        line: str = self.process.stdout.readline()
        if not line:
            self._fail(*self._end())
        return line.rstrip("\n")

    def say(self, line: str) -> None:
        """Write a line to the child's input. If the child has exited, `answer` reports it."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(f"{line}\n")
            self.process.stdin.flush()
        except OSError:  # a broken pipe, which is EINVAL on Windows
            return

    def answer(self) -> Any:
        """Wait for the child to exit, and return its last line of output decoded from JSON."""
        output, complaint = self._end()
        if self.process.returncode != 0 or not output:
            self._fail(output, complaint)
        return json.loads(output.splitlines()[-1])

    def is_running(self) -> bool:
        """Return whether the child is still running."""
        return self.process.poll() is None

    def kill(self) -> None:
        """Kill the child, so that it cannot flush or clean up."""
        if self.is_running():
            self.process.kill()
        self.process.communicate()

    def _end(self) -> tuple[str, str]:
        try:
            return self.process.communicate(timeout=ANSWER_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise DemoFailedError(f"{self.name} did not respond within {ANSWER_TIMEOUT_S:g} s") from None

    def _fail(self, output: str, complaint: str) -> None:
        said = (complaint or output).strip() or "nothing"
        raise DemoFailedError(f"{self.name} exited with status {self.process.returncode}; stderr: {said}")


def _environment() -> dict[str, str]:
    """Return an environment in which the child can import this package and kafkalite.

    `-P` keeps the working directory off the path, so that a stray `json.py` there is not imported.
    """
    return {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, [CHECKOUT, os.environ.get("PYTHONPATH")]))}

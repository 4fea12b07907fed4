"""Integration tests that extend `tests/unit/cli/commands/test_user.py`."""

import os
import pty
import subprocess
import sys
from pathlib import Path

import kafkalite
from tests.unit.cli.commands.kit import password_is


def test_the_password_prompt_is_hidden_and_confirmed(orders: Path) -> None:
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "kafkalite", "user", "add", str(orders), "alice"]
    environment = {**os.environ, "PYTHONPATH": str(Path(kafkalite.__file__).parent.parent)}
    with subprocess.Popen(
        command, stdin=theirs, stdout=theirs, stderr=theirs, env=environment, start_new_session=True
    ) as process:
        os.close(theirs)
        shown = b""
        for _ in range(2):
            while not shown.endswith(b": "):
                shown += os.read(ours, 1000)
            os.write(ours, b"secret\n")
            shown += os.read(ours, 1000)
        while b"added" not in shown:
            shown += os.read(ours, 1000)
        assert process.wait(60) == 0
    os.close(ours)
    assert b"secret" not in shown
    assert password_is(orders, "alice", "secret")

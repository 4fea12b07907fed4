"""Runs a command on a target of the contract."""

import json
from typing import Any

from click.testing import CliRunner

from kafkalite.cli import cli


def run(target: str, command: str, stdin: str = "", exit_code: int = 0) -> str:
    """Run a command, and check its exit code. Return its output, or for a failure its error message as one line."""
    result = CliRunner().invoke(cli, command.split(), input=stdin, env={"KAFKALITE_STORE": target})
    assert result.exit_code == exit_code, result.output

    if exit_code != 0:
        return " ".join(result.stderr.split())
    return result.stdout


def rows(target: str, command: str) -> list[Any]:
    """Run a command with `--json`, and return the objects that it prints."""
    output = run(target, f"{command} --json")
    return [json.loads(line) for line in output.splitlines()]

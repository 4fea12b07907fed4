"""Runs a command on a target of the contract."""

import json
from typing import Any

from click.testing import CliRunner

from kafkalite.cli import cli


def run(target: str, line: str, given: str = "", exit_code: int = 0) -> str:
    """What a command prints; if it is to fail, its complaint."""
    result = CliRunner().invoke(cli, line.split(), input=given, env={"KAFKALITE_STORE": target})
    assert result.exit_code == exit_code, result.output
    return " ".join(result.stderr.split()) if exit_code else result.stdout


def rows(target: str, line: str) -> list[Any]:
    return [json.loads(one) for one in run(target, f"{line} --json").splitlines()]

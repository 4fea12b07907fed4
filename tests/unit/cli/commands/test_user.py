"""`kafkalite user`."""

import json
import re
from pathlib import Path

import pytest

from tests.unit.cli.commands.kit import password_is
from tests.unit.cli.conftest import Run


def test_a_password_comes_from_standard_input_or_the_environment(
    run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = run("user", "add", orders, "alice", input="from a file\n")
    assert result.exit_code == 0
    assert result.output == "user alice added\n"
    assert password_is(orders, "alice", "from a file")
    monkeypatch.setenv("KAFKALITE_PASSWORD", "from there")
    assert re.fullmatch(r"user alice .*new password\n", run("user", "add", orders, "alice").output)
    assert password_is(orders, "alice", "from there")


def test_without_a_password_nothing_is_added(run: Run, orders: Path) -> None:
    result = run("user", "add", orders, "alice", input="")
    assert result.exit_code == 1
    assert "KAFKALITE_PASSWORD" in result.stderr
    assert run("user", "list", orders).stdout == ""


def test_a_store_can_begin_with_its_users(run: Run, path: Path) -> None:
    assert run("user", "add", path, "alice", input="x").exit_code == 0
    assert run("user", "list", path).stdout == "alice\n"


def test_list_and_delete(run: Run, orders: Path) -> None:
    for name in ("bob", "alice"):
        run("user", "add", orders, name, input="x")
    assert run("user", "list", orders).stdout == "alice\nbob\n"
    assert run("user", "delete", orders, "bob").exit_code == 0
    assert json.loads(run("user", "list", orders, "--json").stdout) == {"user": "alice"}
    result = run("user", "delete", orders, "bob")
    assert result.exit_code == 1
    assert "no user 'bob'" in result.stderr

"""`kafkalite acl`."""

import json
import re
from pathlib import Path

import pytest

from kafkalite.cli import output
from tests.unit.cli.conftest import Run


def test_the_first_acl_lists_users_without_permissions(run: Run, orders: Path) -> None:
    for name in ("alice", "bob"):
        run("user", "add", orders, name, input="x")
    result = run("acl", "add", orders, "alice", "--everything")
    assert result.exit_code == 0
    summary, warning = result.stderr.splitlines()
    assert summary == "4 ACLs added"
    assert warning.endswith("without an ACL: bob")
    assert run("acl", "add", orders, "bob", "-t", "orders").stderr == "1 ACL added\n"


def test_an_unknown_user_causes_a_warning(run: Run, orders: Path) -> None:
    run("user", "add", orders, "alice", input="x")
    added, unknown_user, locked_out = run("acl", "add", orders, "alic", "-t", "orders").stderr.splitlines()
    assert added == "1 ACL added"
    assert re.search(r"no user alic .*`kafkalite user add`", unknown_user)
    assert locked_out.endswith("without an ACL: alice")
    assert run("acl", "add", orders, "*", "-t", "orders").stderr == "1 ACL added\n"


def test_list_and_delete(run: Run, orders: Path) -> None:
    run("acl", "add", orders, "bob", "-t", "orders-*", "-g", "billing", "-o", "read", "-o", "describe-configs")
    run("acl", "add", orders, "*", "-t", "*", "--deny", "--host", "10.0.0.7")
    assert [line.split() for line in run("acl", "list", orders).stdout.splitlines()[1:]] == [
        ["bob", "allow", "describe-configs", "group", "billing", "*"],
        ["bob", "allow", "read", "group", "billing", "*"],
        ["*", "deny", "all", "topic", "*", "10.0.0.7"],
        ["bob", "allow", "describe-configs", "topic", "orders-*", "*"],
        ["bob", "allow", "read", "topic", "orders-*", "*"],
    ]
    assert run("acl", "delete", orders, "bob", "-t", "orders-*", "-o", "read").stderr == "1 ACL deleted\n"
    assert run("acl", "delete", orders, "bob", "--host", "10.0.0.7").exit_code == 1
    assert run("acl", "delete", orders, "bob").stderr == "3 ACLs deleted\n"
    assert json.loads(run("acl", "list", orders, "--json").stdout) == {
        "principal": "User:*", "operation": "ALL", "resource_type": "TOPIC", "resource_name": "*",
        "pattern_type": "LITERAL", "host": "10.0.0.7", "permission": "DENY",
    }  # fmt: skip
    assert "kafkalite acl clear" in run("acl", "delete", orders, "*", "--deny").stderr


def test_a_resource_must_be_specified(run: Run, orders: Path) -> None:
    result = run("acl", "add", orders, "bob", "-o", "read")
    assert result.exit_code == 2
    assert "--everything" in result.stderr
    unknown = run("acl", "add", orders, "bob", "-t", "orders", "-o", "read", "-o", "look")
    assert unknown.exit_code == 2
    assert re.search(r"topic .*operation look: .*read", unknown.stderr)
    assert run("acl", "add", orders, "bob", "--everything", "-o", "read", "-o", "look").exit_code == 2
    assert run("acl", "list", orders, "--json").stdout == ""


def test_deleting_an_acl_grants_no_permission(run: Run, orders: Path) -> None:
    run("acl", "add", orders, "*", "-t", "*")
    run("acl", "add", orders, "bob", "-t", "orders", "-o", "read", "-o", "write")
    run("acl", "add", orders, "bob", "-t", "orders", "-o", "write", "--deny")
    assert re.fullmatch(r"2 ACLs deleted.*DENY.* 1 .*--deny.*\n", run("acl", "delete", orders, "bob").stderr)
    assert "--deny deletes them" in run("acl", "delete", orders, "bob").stderr
    assert run("acl", "delete", orders, "bob", "--deny").stderr == "1 ACL deleted\n"


def test_an_operation_that_the_resource_does_not_know_is_refused(run: Run, orders: Path) -> None:
    result = run("acl", "add", orders, "bob", "--cluster", "-t", "orders", "-o", "read")
    assert result.exit_code == 2
    assert "idempotent-write" in result.stderr
    assert run("acl", "list", orders, "--json").stdout == ""
    run("acl", "add", orders, "bob", "--everything", "-o", "read")
    acls = map(json.loads, run("acl", "list", orders, "--json").stdout.splitlines())
    assert [acl["resource_type"] for acl in acls] == ["GROUP", "TOPIC"]


def test_a_store_without_acls_says_whether_users_may_do_everything(
    run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "is_terminal", lambda *, stderr=False: not stderr)
    assert re.fullmatch(r".*no ACLs: .*do everything\n", run("acl", "list", orders).stderr)
    run("acl", "add", orders, "bob", "-t", "orders")
    run("acl", "delete", orders, "bob")
    assert "users may do nothing" in run("acl", "list", orders).stderr
    assert "from now on" not in run("acl", "add", orders, "bob", "-t", "orders").stderr
    run("acl", "clear", orders)
    assert "do everything" in run("acl", "list", orders).stderr

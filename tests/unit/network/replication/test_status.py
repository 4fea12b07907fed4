"""`kafkalite cluster status` reports the current state, and fails if the cluster is degraded."""

import json
from typing import Any

import pytest
from click.testing import CliRunner

from kafkalite.cli.commands import cluster
from tests.unit.network.replication.kit import host


@pytest.mark.parametrize(
    ("changes", "in_sync", "status"),
    [
        ({}, "abc", 0),
        ({"c": {}}, "ab", 1),
        ({"b": {}, "c": {}}, "a", 1),
        ({"a": {}}, "", 1),
        ({"a": host("a", "leader", copies_in_sync=["a:1", "b:1"])}, "ab", 1),
        ({"c": host("c", copy="c:2")}, "ab", 1),
        ({"c": {"role": "receives a copy", "epoch": 0, "problem": ""}}, "ab", 1),
        ({"c": host("c", is_damaged=True, problem="damaged")}, "ab", 1),
        ({"c": host("c", problem="its etcd is not running")}, "abc", 1),
        ({"b": host("b", "taking over", epoch=3)}, "", 1),
        ({"b": host("b", "leader", epoch=3, copies_in_sync=["b:1", "c:1"]), "c": host("c", epoch=3)}, "bc", 1),
    ],
)
def test_status(monkeypatch: pytest.MonkeyPatch, changes: dict[str, Any], in_sync: str, status: int) -> None:
    answers = {"a": host("a", "leader"), "b": host("b"), "c": host("c")} | changes
    monkeypatch.setattr(cluster, "request_cluster_status", lambda *_: answers)
    result = CliRunner().invoke(cluster.status, ["127.0.0.1", "--json"], catch_exceptions=False)
    rows = [json.loads(line) for line in result.stdout.splitlines()]
    assert "".join(row["host"] for row in rows if row["in_sync"]) == in_sync
    assert result.exit_code == status

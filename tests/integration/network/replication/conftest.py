"""An etcd, and three hosts that use it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.network.replication import node as node_module
from tests.integration.network.replication.kit import Hosts, running_etcd


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    with running_etcd(tmp_path) as url:
        yield url


@pytest.fixture
def hosts(tmp_path: Path, etcd: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """None takes over only because this process stood still, and so its leader was silent."""
    monkeypatch.setattr(node_module, "LEADER_TIMEOUT", 3600.0)
    running = Hosts(tmp_path, etcd)
    yield running
    running.stop("abc")
    assert not running.errors
    for name in "abc":
        if (tmp_path / name).exists():
            with kafkalite.connect(tmp_path / name) as store:
                assert store.check().ok

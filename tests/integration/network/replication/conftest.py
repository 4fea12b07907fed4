"""An etcd, and three hosts that use it."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.network.replication import node as node_module
from tests.integration.network.replication.kit import Hosts
from tests.kit.ports import reserve_port


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    port = reserve_port(2)
    client = f"http://127.0.0.1:{port}"
    peer = f"http://127.0.0.1:{port + 1}"
    command = [
        "etcd", "--name", "only", "--data-dir", str(tmp_path / "etcd"), "--log-level", "error", "--listen-client-urls",
        client, "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
        "--initial-cluster", f"only={peer}",
    ]  # fmt: skip
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    yield client
    process.kill()
    process.wait()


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

"""A host is replaced at a new address. `tests/soak` does it under load, with a secret and the hosts' own etcd."""

import contextlib
import shutil

import pytest

import kafkalite
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.replication.etcd import Etcd
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.replacing import replace_host
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports

pytestmark = needs_etcd


@pytest.mark.parametrize("name", ["a", "b"], ids=["leader", "follower"])
def test_a_running_host_is_replaced(hosts: Hosts, name: str) -> None:
    hosts.start("abc")
    until(lambda: not hosts.problems())
    with kafkalite.connect(f"kafka://127.0.0.1:{hosts.ports['c']}") as store:
        store.topic("t").append(b"before")
        until(lambda: not hosts.problems())
        stale = hosts.peers
        port = reserve_host_ports()
        hosts.peers = current = stale.replace(f":{hosts.ports[name]}", f":{port}")
        with contextlib.closing(Etcd([hosts.etcd])) as etcd:
            for _ in range(2):
                replace_host(parse_peers(current), name, etcd, is_own_etcd=False)
        until(lambda: name in hosts.errors)
        assert f"its address is 127.0.0.1:{port}" in str(hosts.errors.pop(name))
        hosts.stop(name)
        store.topic("t").append(b"after")

    hosts.peers = stale
    hosts.start(name)
    until(lambda: name in hosts.errors)
    assert "was replaced" in str(hosts.errors.pop(name))
    hosts.stop(name)
    shutil.rmtree(hosts.directory / name)
    hosts.peers = current
    hosts.start(name)
    until(lambda: not hosts.problems() and hosts.values(name) == [b"before", b"after"])

    hosts.stop("c")
    hosts.peers = stale
    hosts.start("c")
    hosts.peers = current
    until(lambda: not hosts.problems())

    def ports() -> list[int]:
        with contextlib.suppress(OSError), hosts.client("c") as client:
            return [broker.port for broker in client.call(METADATA, MetadataRequest(topics=[])).brokers]
        return []

    until(lambda: ports() == [peer.port for peer in parse_peers(current).values()])

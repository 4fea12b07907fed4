"""Hosts of a cluster in one process, with one etcd."""

import contextlib
import socket
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.cluster import host as host_module
from kafkalite.cluster import node as node_module
from kafkalite.cluster.connection import COPY, HELLO, Message, connect, facts
from kafkalite.cluster.etcd import Found
from kafkalite.cluster.host import Host, ask, ask_host
from kafkalite.cluster.node import Node
from kafkalite.cluster.record import ClusterRecord
from kafkalite.cluster.secret import Secret
from kafkalite.errors import ConfigError, UnsupportedError
from kafkalite.schemas.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.schemas.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from tests.kit.cluster import free_ports
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient

NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS, NOT_CONTROLLER = 6, 19, 41

needs_etcd = pytest.mark.needs("etcd")


def create_topic(client: WireClient, name: str) -> None:
    topic = CreatableTopic(name=name, num_partitions=1, replication_factor=3, assignments=(), configs=())
    until(lambda: is_done(client.call(CREATE_TOPICS, CreateTopicsRequest(topics=[topic])).topics[0].error_code))


def is_done(code: int) -> bool:
    """Whether it is, and not refused because a copy is late."""
    assert code in (0, NOT_ENOUGH_REPLICAS)
    return not code


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    port = free_ports()
    client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
    command = [
        "etcd", "--name", "only", "--data-dir", str(tmp_path / "etcd"), "--log-level", "error", "--listen-client-urls",
        client, "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
        "--initial-cluster", f"only={peer}",
    ]  # fmt: skip
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    yield client
    process.kill()
    process.wait()


class Hosts:
    """Three hosts, each in a thread."""

    def __init__(self, directory: Path, etcd: str, secret: Secret | None = None) -> None:
        self.directory, self.etcd, self.secret = directory, etcd, secret
        self.ports = {name: free_ports() for name in "abc"}
        self.peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in self.ports.items())
        self._running: dict[str, tuple[Host, threading.Thread]] = {}

    def start(self, names: str) -> None:
        for name in names:
            config = {"super.users": "User:ANONYMOUS"}
            host = Host(self.directory / name, name, self.peers, [self.etcd], self.secret, config=config)
            thread = threading.Thread(target=host.run)
            thread.start()
            self._running[name] = host, thread

    def stop(self, names: str) -> None:
        for name in names:
            if name in self._running:
                host, thread = self._running.pop(name)
                host.stop()
                thread.join()

    def roles(self) -> dict[str, object]:
        with contextlib.suppress(kafkalite.KafkaTimeoutError):
            for name in self._running:
                return {
                    one: answer.get("role") for one, answer in ask(f"127.0.0.1:{self.ports[name]}", self.secret).items()
                }
        return {}

    def node(self, name: str) -> Node:
        node = self._running[name][0]._node
        assert node is not None
        return node

    def client(self, name: str) -> WireClient:
        return WireClient("127.0.0.1", self.ports[name])

    def leader(self, name: str) -> WireClient:
        """A client of the leader. Its server begins anew when it takes over, and drops earlier connections."""
        group = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])

        def leads() -> bool:
            with contextlib.suppress(OSError), self.client(name) as client:
                return not client.call(OFFSET_FETCH, group).groups[0].error_code
            return False

        until(leads)
        return self.client(name)


@pytest.fixture
def hosts(tmp_path: Path, etcd: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    """None takes over only because this process stood still, and so its leader was silent."""
    monkeypatch.setattr(node_module, "SILENCE", 3600.0)
    running = Hosts(tmp_path, etcd)
    yield running
    running.stop("abc")
    for name in "abc":
        if (tmp_path / name).exists():
            with kafkalite.connect(tmp_path / name) as store:
                assert store.check().ok


@pytest.mark.parametrize(
    ("peers", "message"),
    [
        ("a=h1,b=h2", "at least 3"),
        ("b=h1,c=h2,d=h3", "--name"),
        ("a=h1,a=h2,c=h3", "twice"),
        ("a=h:1000,b=h:1002,c=h:1010", "overlap"),
        ("a=h1,b,c=h3", "address"),
        ("a=h1:port,b=h2,c=h3", "address"),
    ],
)
def test_wrong_peers_are_refused(tmp_path: Path, peers: str, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Host(tmp_path / "store", "a", peers)


def test_clients_connect_to_the_peers_and_to_no_other_address(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="--peers"):
        Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3", config={"advertised.listeners": "example.com:9092"})


def test_a_single_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UnsupportedError, match="directory"):
        Host(tmp_path / "shop.klite", "a", "a=h1,b=h2,c=h3")


def test_peers_that_lack_a_host_of_the_cluster_are_refused(tmp_path: Path) -> None:
    host = Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3")
    with kafkalite.connect(tmp_path / "store") as store:
        record = ClusterRecord(1, "a:1", ["a:1", "d:1"], "", store._engine.journal.store_id.hex())
        with pytest.raises(ConfigError, match="lacks d"):
            host._check(store, record, is_first=True)


def test_a_second_host_of_the_same_name_is_told_what_to_do(tmp_path: Path) -> None:
    port = free_ports()
    for address, hint in ((f"127.0.0.1:{port}", "end it first"), (f"192.0.2.1:{port}", "the name of this machine")):
        host = Host(tmp_path / "store", "a", f"a={address},b=h2,c=h3")
        with socket.create_server(("127.0.0.1", port + 1)), pytest.raises(ConfigError, match=hint):
            host.run()


@pytest.mark.parametrize("epoch", [1, 3])
def test_a_copy_of_a_leader_that_etcd_does_not_know_is_refused(tmp_path: Path, epoch: int) -> None:
    host = Host(tmp_path / "store", "a", "a=h1,b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [Found(ClusterRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    stranger = Mock()
    stranger.receive.return_value = Message(HELLO, epoch, body=facts(leader="b:1", store="id"))
    assert not host._is_copied(stranger, etcd)
    assert not stranger.send.called


@pytest.mark.parametrize("body", [b"{}", b"[]", b"[" * 4000])
def test_a_host_that_waits_for_a_copy_survives_a_greeting_without_sense(tmp_path: Path, body: bytes) -> None:
    port = free_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [Found(ClusterRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(host._receive_copy, etcd)
        until(lambda: ask_host(host.members["a"]))
        with contextlib.closing(connect(("127.0.0.1", port + 1), 60)) as stranger:
            stranger.send(Message(HELLO, 2, body=body))
            with pytest.raises(ConnectionError):
                stranger.receive()
        assert ask_host(host.members["a"])
        host.stop()
        waiting.result()


def test_a_host_ends_while_it_receives_a_copy(tmp_path: Path) -> None:
    """A large one takes hours."""
    port = free_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    etcd = Mock()
    etcd.get.return_value = [Found(ClusterRecord(2, "b:1", ["b:1"], "", "id")._asdict(), 1)]
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(host._receive_copy, etcd)
        until(lambda: ask_host(host.members["a"]))
        with contextlib.closing(connect(("127.0.0.1", port + 1), 60)) as leader:
            leader.send(Message(HELLO, 2, body=facts(leader="b:1", store="id")))
            leader.receive()
            leader.send(Message(COPY, 2))
            until((tmp_path / "store-received").exists)
            host.stop()
            waiting.result(60)


def test_a_host_does_not_wait_for_ever_for_a_copy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader may have died while it sent one; then this host's own store may have to lead."""
    monkeypatch.setattr(host_module, "COPY_SECONDS", 0.0)
    port = free_ports()
    host = Host(tmp_path / "store", "a", f"a=127.0.0.1:{port},b=h2,c=h3")
    waiting = threading.Thread(target=host._receive_copy, args=(Mock(),), daemon=True)
    waiting.start()
    waiting.join(60)
    assert not waiting.is_alive()

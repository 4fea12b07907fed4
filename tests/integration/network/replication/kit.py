"""Hosts of a cluster in one process, with one etcd."""

import base64
import contextlib
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.node import ReplicationNode
from kafkalite.network.replication.secret import Secret
from kafkalite.network.replication.status import request_cluster_status, request_status, summarize
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports, reserve_port
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce, sent

NOT_LEADER_OR_FOLLOWER = 6
NOT_ENOUGH_REPLICAS = 19
NOT_CONTROLLER = 41

needs_etcd = pytest.mark.needs("etcd")


@contextlib.contextmanager
def running_etcd(directory: Path, *options: str, scheme: str = "http") -> Iterator[str]:
    """Start an etcd of one member, and yield its URL. It may not answer yet."""
    port = reserve_port(2)
    client = f"{scheme}://127.0.0.1:{port}"
    peer = f"http://127.0.0.1:{port + 1}"
    command = [
        "etcd", "--name", "only", "--data-dir", str(directory / "etcd"), "--log-level", "error", "--listen-client-urls",
        client, "--advertise-client-urls", client, "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
        "--initial-cluster", f"only={peer}", *options,
    ]  # fmt: skip
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        yield client
    finally:
        process.kill()
        process.wait()


def wait_for_etcd(client: Etcd) -> None:
    def answers() -> bool:
        with contextlib.suppress(EtcdUnavailableError):
            return bool(client.get("x"))
        return False

    until(answers)


def enable_authentication(client: Etcd, prefix: str = "shop") -> None:
    """Add the users `root` and `host`, whose passwords are their names. `host` may use only the keys under `prefix`."""
    for name in ("root", "host"):
        client.call("auth/user/add", {"name": name, "password": name})
        client.call("auth/role/add", {"name": name})
        client.call("auth/user/grant", {"user": name, "role": name})
    permission = {"permType": "READWRITE", "key": encoded(f"{prefix}/"), "range_end": encoded(f"{prefix}0")}
    client.call("auth/role/grant", {"name": "host", "perm": permission})
    client.call("auth/enable", {})


def encoded(text: str) -> str:
    """Return a key or a value as etcd's JSON gateway takes it."""
    return base64.b64encode(text.encode()).decode()


def create_topic(client: WireClient, name: str) -> None:
    topic = CreatableTopic(name=name, num_partitions=1, replication_factor=3, assignments=(), configs=())
    until(lambda: is_done(client.call(CREATE_TOPICS, CreateTopicsRequest(topics=[topic])).topics[0].error_code))


def is_done(code: int) -> bool:
    """Whether it is, and not refused because a copy is late."""
    assert code in (0, NOT_ENOUGH_REPLICAS)
    return not code


class Hosts:
    """Three hosts, each in a thread."""

    def __init__(self, directory: Path, etcd: str, secret: Secret | None = None) -> None:
        self.directory = directory
        self.etcd = etcd
        self.secret = secret
        self.ports = {name: reserve_host_ports() for name in "abc"}
        self.peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in self.ports.items())
        self.errors: dict[str, KafkaliteError] = {}
        """Why hosts stopped by themselves."""
        self._running: dict[str, tuple[Host, threading.Thread]] = {}

    def start(self, names: str) -> None:
        for name in names:
            config = {"super.users": "User:ANONYMOUS"}
            host = Host(self.directory / name, name, self.peers, [self.etcd], self.secret, config=config)
            thread = threading.Thread(target=self._run, args=(host,))
            thread.start()
            self._running[name] = host, thread

    def _run(self, host: Host) -> None:
        try:
            host.run()
        except KafkaliteError as error:
            self.errors[host.name] = error

    def problems(self) -> dict[str, str]:
        """As `kafkalite cluster status` shows them; empty if the cluster is healthy."""
        rows = summarize({name: request_status(peer) for name, peer in parse_peers(self.peers, self.secret).items()})
        return {row.host: row.problem for row in rows if row.problem}

    def values(self, name: str) -> list[bytes | None]:
        """What a host's store has in the topic `t`."""
        with kafkalite.connect(self.directory / name, create=False) as store:
            return [record.value for record in store.topic("t", create=False).read()]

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
                    host: answer.get("role")
                    for host, answer in request_cluster_status(f"127.0.0.1:{self.ports[name]}", self.secret).items()
                }
        return {}

    def node(self, name: str) -> ReplicationNode:
        node = self._running[name][0]._node
        assert node is not None
        return node

    def client(self, name: str) -> WireClient:
        return WireClient("127.0.0.1", self.ports[name])

    def leader(self, name: str) -> WireClient:
        """A client of the leader. Its server restarts when it takes over, and drops earlier connections."""
        group = OffsetFetchRequest(groups=[OffsetFetchRequestGroup(group_id="g", topics=None)])

        def leads() -> bool:
            with contextlib.suppress(OSError), self.client(name) as client:
                return not client.call(OFFSET_FETCH, group).groups[0].error_code
            return False

        until(leads)
        return self.client(name)


def append(client: WireClient, value: bytes) -> None:
    """Append to the topic `t`, once enough copies are in sync."""
    until(lambda: is_done(produce(client, "t", sent(value)).error_code))

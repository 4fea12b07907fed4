"""Hosts of a cluster in one process, with one etcd."""

import contextlib
import threading
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest, OffsetFetchRequestGroup
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.node import ReplicationNode
from kafkalite.network.replication.secret import Secret
from kafkalite.network.replication.status import request_cluster_status, request_status, summarize
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce, sent

NOT_LEADER_OR_FOLLOWER = 6
NOT_ENOUGH_REPLICAS = 19
NOT_CONTROLLER = 41

needs_etcd = pytest.mark.needs("etcd")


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

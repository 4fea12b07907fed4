"""Hosts that authenticate each other with a secret, and what they refuse without one."""

import asyncio
import contextlib
import gc
import select
import socket
import ssl
import stat
import struct
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.network.replication.connection import HELLO, Message, accept, connect
from kafkalite.network.replication.etcd import EtcdUnavailableError, existing_etcd
from kafkalite.network.replication.host import Host
from kafkalite.network.replication.secret import Secret, make_secret
from kafkalite.network.replication.status import request_cluster_status
from kafkalite.network.server import listener
from tests.integration.network.replication.kit import Hosts, create_topic, needs_etcd, wait_for_etcd
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce, sent

pytestmark = pytest.mark.needs("openssl")


def made(path: Path) -> Secret:
    make_secret(str(path), ["127.0.0.1", "localhost", "::1"])
    return Secret(path)


@pytest.fixture
def secret(tmp_path: Path) -> Secret:
    return made(tmp_path / "cluster.pem")


@pytest.fixture
def hosts(tmp_path: Path, etcd: str, secret: Secret) -> Iterator[Hosts]:
    running = Hosts(tmp_path, etcd, secret)
    yield running
    running.stop("abc")
    assert not running.errors


def test_only_the_user_may_read_a_secret_and_clients_get_none_of_it(secret: Secret, tmp_path: Path) -> None:
    assert stat.S_IMODE(secret.path.stat().st_mode) == 0o600
    assert "PRIVATE" in secret.path.read_text()
    assert "PRIVATE" not in (tmp_path / "cluster-certificate.pem").read_text()
    with pytest.raises(ConfigError, match="exists"):
        make_secret(str(secret.path), ["127.0.0.1"])


@needs_etcd
def test_hosts_with_a_secret_answer_nobody_without_it(hosts: Hosts, tmp_path: Path) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    for other in (None, made(tmp_path / "other.pem")):
        with pytest.raises(kafkalite.KafkaTimeoutError, match="--secret"):
            request_cluster_status(f"127.0.0.1:{hosts.ports['b']}", other)
    clients = ssl.create_default_context(cafile=tmp_path / "cluster-certificate.pem")
    with WireClient("127.0.0.1", hosts.ports["a"]) as client:
        client.socket = clients.wrap_socket(client.socket, server_hostname="127.0.0.1")
        create_topic(client, "t")
        assert not produce(client, "t", sent(b"x" * 900_000)).error_code
    with kafkalite.connect(tmp_path / "c") as copy:
        until(lambda: copy.topics() == ["t"] and copy.topic("t").end_offsets() == {0: 1})
        assert copy.check().ok


@needs_etcd
@pytest.mark.full
def test_idle_clients_do_not_delay_a_failover(hosts: Hosts, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listener, "SHUTDOWN_SECONDS", 3600.0)
    monkeypatch.setattr(listener, "TRANSFER_SECONDS", 3600.0)
    monkeypatch.setattr(asyncio.constants, "SSL_SHUTDOWN_TIMEOUT", 3600.0)
    hosts.start("abc")
    until(lambda: not hosts.problems())
    context = ssl.create_default_context(cafile=tmp_path / "cluster-certificate.pem")

    def connected(name: str) -> WireClient:
        client = hosts.client(name)
        client.socket = context.wrap_socket(client.socket, server_hostname="127.0.0.1")
        return client

    def has_appended(name: str) -> bool:
        with contextlib.suppress(OSError), connected(name) as client:
            return not produce(client, "t", sent(b"after")).error_code
        return False

    with contextlib.ExitStack() as idle_clients:
        create_topic(idle_clients.enter_context(connected("a")), "t")
        for name in "bc":
            idle_clients.enter_context(hosts.client(name))  # It never starts its handshake.
            idle_clients.enter_context(connected(name))

        hosts.stop("a")

        until(lambda: any(map(has_appended, "bc")))


@pytest.mark.parametrize("stranger", ["without TLS", "with another key", "with another key, and our certificate"])
def test_an_unauthenticated_message_is_not_read(secret: Secret, tmp_path: Path, stranger: str) -> None:
    """The certificate is no secret: clients have it too."""
    other = None if stranger == "without TLS" else made(tmp_path / "other.pem")
    if other is not None and "certificate" in stranger:
        other.connecting().load_verify_locations(tmp_path / "cluster-certificate.pem")
    with socket.create_server(("127.0.0.1", 0)) as listening, ThreadPoolExecutor() as threads:
        greeting = threads.submit(greet, listening.getsockname(), other)
        with pytest.raises(OSError), contextlib.closing(accept(listening.accept()[0], 10, secret)) as accepted:
            accepted.receive()
        greeting.result()


@pytest.mark.parametrize("side", ["connecting", "accepting"])
def test_a_connection_that_is_reset_before_the_handshake_is_closed(
    secret: Secret, side: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A socket that is left to the garbage collector causes a `ResourceWarning`, which fails the test."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        ours = socket.create_connection(listening.getsockname())
        with listening.accept()[0] as theirs:
            theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    select.select([ours], [], [], 10)
    monkeypatch.setattr(socket, "create_connection", lambda *_: ours)
    with pytest.raises(ConnectionResetError):
        connect(("127.0.0.1", 1), 10, secret) if side == "connecting" else accept(ours, 10, secret)
    gc.collect()


def greet(address: tuple[str, int], secret: Secret | None) -> None:
    with contextlib.suppress(OSError), contextlib.closing(connect(address, 10, secret)) as connection:
        connection.send(Message(HELLO, 1))


def test_a_host_that_others_reach_needs_a_secret_and_a_user(tmp_path: Path, secret: Secret) -> None:
    port = reserve_host_ports()
    peers = f"a=0.0.0.0:{port},b=h2,c=h3"
    with pytest.raises(ConfigError, match="kafkalite cluster secret"):
        Host(tmp_path / "a", "a", peers, ["http://127.0.0.1:1"]).run()
    host = Host(tmp_path / "a", "a", peers, ["http://127.0.0.1:1"], secret)
    host._listening().close()
    with kafkalite.connect(tmp_path / "a") as store:
        with pytest.raises(ConfigError, match="kafkalite user add"):
            host._check(store, None, is_first=True)
        store.admin.add_user("alice", "password")  # which a replicated store would refuse
        host._check(store, None, is_first=True)


@needs_etcd
def test_etcd_asks_for_a_password(etcd: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("ETCDCTL_USER", raising=False)
    with contextlib.closing(existing_etcd([etcd])) as client:
        wait_for_etcd(client)
        client.put("x", 1)
        client.call("auth/user/add", {"name": "root", "password": "Zebra: 7"})
        client.call("auth/role/add", {"name": "root"})
        client.call("auth/user/grant", {"user": "root", "role": "root"})
        client.call("auth/enable", {})
        with pytest.raises(EtcdUnavailableError):
            client.get("x")
    monkeypatch.setenv("ETCDCTL_USER", "root:Zebra: 7")
    with contextlib.closing(existing_etcd([etcd])) as client:
        assert client.get("x")[0].value == 1


def test_missing_files_for_etcd_are_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ETCDCTL_CACERT", str(tmp_path / "missing.pem"))
    with pytest.raises(ConfigError, match=r"missing\.pem"):
        existing_etcd(["https://127.0.0.1:2379"])


def test_a_secret_can_be_extended_to_another_address(secret: Secret, tmp_path: Path) -> None:
    """A client that has only the first certificate accepts a host at the new address."""
    make_secret(str(tmp_path / "new.pem"), ["10.0.0.9"], secret)
    client = ssl.create_default_context(cafile=tmp_path / "cluster-certificate.pem")
    client.verify_flags |= ssl.VERIFY_X509_STRICT
    server = Secret(tmp_path / "new.pem").for_clients()
    server_socket, two = socket.socketpair()
    with ThreadPoolExecutor() as pool, server_socket, two:
        accepted = pool.submit(server.wrap_socket, two, server_side=True)
        with client.wrap_socket(server_socket, server_hostname="10.0.0.9"):
            accepted.result().close()


@pytest.mark.gate
@needs_etcd
def test_running_hosts_serve_a_renewed_secret(hosts: Hosts, secret: Secret, tmp_path: Path) -> None:
    hosts.start("abc")
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})
    make_secret(str(tmp_path / "new.pem"), ["127.0.0.1", "10.0.0.9"], secret)

    (tmp_path / "new.pem").replace(secret.path)

    clients = ssl.create_default_context(cafile=tmp_path / "cluster-certificate.pem")
    for port in hosts.ports.values():
        with socket.create_connection(("127.0.0.1", port)) as connected:
            clients.wrap_socket(connected, server_hostname="10.0.0.9").close()
    until(lambda: hosts.roles() == {"a": "leader", "b": "follower", "c": "follower"})

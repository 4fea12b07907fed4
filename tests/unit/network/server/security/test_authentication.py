"""SASL authentication: successful and refused logins."""

import base64
import logging
import random
import ssl
from collections.abc import Iterator
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import hypothesis
import pytest
import trustme
from hypothesis import strategies as some
from scramp import ScramClient

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.sasl_authenticate import (
    SASL_AUTHENTICATE,
    SaslAuthenticateRequest,
)
from kafkalite.network.protocol.apis.sasl_handshake import SASL_HANDSHAKE, SaslHandshakeRequest
from kafkalite.network.server import connection, request_stream
from kafkalite.network.server.security import authentication
from kafkalite.runtime.log import MAX_SIMILAR
from kafkalite.storage.access import users
from kafkalite.system import clock
from tests.kit.wire_client import SIZE, WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request, produce, sent
from tests.unit.network.server.security.kit import FAILED, PASSWORD, authenticate, is_closed, log_in

WRONG = "Tapir"
CA = trustme.CA()


@pytest.fixture
def guarded(store: kafkalite.Store) -> Iterator[kafkalite.Server]:
    """A server whose clients have to log in."""
    store.admin.add_user("alice", PASSWORD)
    with kafkalite.serve(store, port=0) as server:
        yield server


@pytest.fixture
def client(guarded: kafkalite.Server) -> Iterator[WireClient]:
    with WireClient(guarded.host, guarded.port) as connected:
        yield connected


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_a_correct_password_authenticates(guarded: kafkalite.Server, mechanism: str) -> None:
    with WireClient(guarded.host, guarded.port) as client:
        assert log_in(client, mechanism, "alice", PASSWORD) == 0
        assert client.call(METADATA, MetadataRequest(topics=None)).brokers
    for name, password in (("alice", WRONG), ("bob", PASSWORD)):
        with WireClient(guarded.host, guarded.port) as client:
            assert log_in(client, mechanism, name, password) == FAILED
            assert is_closed(client)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_after_the_first_version_of_the_handshake_messages_have_no_header(
    guarded: kafkalite.Server, store: kafkalite.Store, mechanism: str
) -> None:
    def brokers(name: str, password: str) -> Any:
        def exchange(message: str) -> str:
            client.socket.sendall(SIZE.pack(len(message.encode())) + message.encode())
            return client.receive_frame().decode()

        with WireClient(guarded.host, guarded.port) as client:
            assert client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism), 0).error_code == 0
            if mechanism == "PLAIN":
                assert exchange(f"\0{name}\0{password}") == ""
            else:
                scram = ScramClient([mechanism], name, password)
                scram.set_server_first(exchange(scram.get_client_first()))
                scram.set_server_final(exchange(scram.get_client_final()))
            return client.call(METADATA, MetadataRequest(topics=None)).brokers

    store.admin.add_user("a", "b")
    assert brokers("a", "b")
    with pytest.raises(ConnectionResetError):
        brokers("alice", WRONG)


def test_only_api_versions_is_allowed_before_authentication(client: WireClient) -> None:
    asked = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    assert client.call(API_VERSIONS, asked).error_code == 0
    response = client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="GSSAPI"))
    assert response.error_code == 33
    assert response.mechanisms == ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512")
    client.send(METADATA, MetadataRequest(topics=None))
    assert is_closed(client)


def test_a_connection_has_one_attempt(client: WireClient) -> None:
    """Also when the next one has come with it."""
    connected = client.socket
    sent = bytearray()
    client.socket = SimpleNamespace(sendall=sent.extend)
    for password in (WRONG, PASSWORD):
        client.send(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"))
        client.send(SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=f"\0alice\0{password}".encode()))
    client.socket = connected
    connected.sendall(sent)
    assert client.receive(SASL_HANDSHAKE).error_code == 0
    assert client.receive(SASL_AUTHENTICATE).error_code == FAILED
    assert client.receive(SASL_HANDSHAKE).error_code == 33
    assert client.receive(SASL_AUTHENTICATE).error_code == FAILED
    assert is_closed(client)


def test_large_requests_need_authentication(client: WireClient, guarded: kafkalite.Server) -> None:
    size = request_stream.UNTRUSTED_BYTES + 1
    with WireClient(guarded.host, guarded.port) as stranger:
        stranger.socket.sendall(SIZE.pack(size))
        assert is_closed(stranger)
    log_in(client, "PLAIN", "alice", PASSWORD)
    guarded._store.topic("large")
    assert produce(client, "large", sent(random.Random(0).randbytes(size))).error_code == 0


def test_an_idle_unauthenticated_connection_is_dropped(client: WireClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(request_stream, "TRANSFER_SECONDS", 0.01)
    assert is_closed(client)


def test_the_first_user_makes_a_running_server_require_logins(store: kafkalite.Store) -> None:
    with kafkalite.serve(store, port=0) as server:
        with WireClient(server.host, server.port) as client:
            assert client.call(METADATA, MetadataRequest(topics=None)).brokers
        store.admin.add_user("alice", PASSWORD)
        refuses_strangers(server)
        store.admin.delete_user("alice")
        refuses_strangers(server)


def test_the_first_user_ends_connections_that_were_open(store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    with (
        kafkalite.serve(store, port=0) as server,
        WireClient(server.host, server.port) as idle,
        WireClient(server.host, server.port) as waiting,
    ):
        waiting.send(FETCH, fetch_request("orders", 0, max_wait_ms=60_000), BY_NAME)
        assert idle.call(METADATA, MetadataRequest(topics=None)).topics
        store.admin.add_user("alice", PASSWORD)
        topic.append(b"secret")
        idle.send(METADATA, MetadataRequest(topics=None))
        assert is_closed(idle)
        assert is_closed(waiting)


def test_api_versions_does_not_keep_an_unauthenticated_connection_open(client: WireClient) -> None:
    ask = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    for _ in range(connection.MAX_LOGIN_REQUESTS):
        client.call(API_VERSIONS, ask)
    client.send(API_VERSIONS, ask)
    assert is_closed(client)


def test_scram_shows_an_unknown_name_as_it_shows_a_user(store: kafkalite.Store) -> None:
    """Java's tools make salts of base 36, and 4096 iterations. Each mechanism has its own salt."""
    salts = {"SCRAM-SHA-256": b"abc123" * 4 + b"z", "SCRAM-SHA-512": b"xyz789" * 4 + b"a"}
    users.change_user(
        engine_of(store),
        "alice",
        {mechanism: users.derive_credential(b"x", mechanism, salts[mechanism], 4096) for mechanism in salts},
    )

    def shown(name: str) -> list[tuple[bytes, bytes]]:
        challenges = []
        with kafkalite.serve(store, port=0) as server:
            for mechanism in salts:
                with WireClient(server.host, server.port) as client:
                    client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism))
                    _, salt, iterations = authenticate(client, f"n,,n={name},r=abc".encode()).auth_bytes.split(b",")
                    challenges.append((base64.b64decode(salt[2:]), iterations))
        return challenges

    unknown = shown("bob")
    assert shown("alice") == [(salt, b"i=4096") for salt in salts.values()]
    assert [(len(salt), salt.isalnum(), iterations) for salt, iterations in unknown] == [(25, True, b"i=4096")] * 2
    assert unknown[0] != unknown[1]
    assert unknown == shown("bob") != shown("carol")


def test_a_login_does_not_stop_the_server_while_the_index_is_copied(
    store: kafkalite.Store, guarded: kafkalite.Server
) -> None:
    ask = ApiVersionsRequest(client_software_name="test", client_software_version="1")
    with WireClient(guarded.host, guarded.port) as client, WireClient(guarded.host, guarded.port) as other:
        for wire_client in (client, other):
            wire_client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"))
        with engine_of(store).index.reading, WireClient(guarded.host, guarded.port):  # as during a backup
            client.send(SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=f"\0alice\0{PASSWORD}".encode()))
            for _ in range(3):
                other.call(API_VERSIONS, ask)
        assert client.receive(SASL_AUTHENTICATE).error_code == 0


def refuses_strangers(server: kafkalite.Server) -> None:
    with WireClient(server.host, server.port) as client:
        client.send(METADATA, MetadataRequest(topics=None))
        assert is_closed(client)


def test_a_login_can_expire(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """Clients continue by logging in again on the same connection (KIP-368)."""
    store.admin.add_user("alice", PASSWORD)
    with (
        kafkalite.serve(store, port=0, connections_max_reauth_ms=60_000) as server,
        WireClient(server.host, server.port) as client,
    ):
        assert log_in(client, "SCRAM-SHA-256", "alice", PASSWORD) == 0
        now = clock.boot_ms()
        for passed in (59_000, 118_000):
            monkeypatch.setattr(clock, "boot_ms", lambda passed=passed: now + passed)
            assert client.call(METADATA, MetadataRequest(topics=None)).brokers
            client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"))
            assert authenticate(client, f"\0alice\0{PASSWORD}".encode()).session_lifetime_ms == 60_000
        monkeypatch.setattr(clock, "boot_ms", lambda: now + 179_000)
        client.send(METADATA, MetadataRequest(topics=None))
        assert is_closed(client)


@pytest.mark.parametrize("has_tls", [True, False])
def test_plain_needs_tls_or_loopback(
    store: kafkalite.Store, certificate: Path, monkeypatch: pytest.MonkeyPatch, *, has_tls: bool
) -> None:
    """Here this machine passes for another one."""
    monkeypatch.setattr(authentication, "ip_address", lambda _: ip_address("192.0.2.1"))
    store.admin.add_user("alice", PASSWORD)
    with kafkalite.serve(store, port=0, tls_cert=certificate if has_tls else None) as server:
        with WireClient(server.host, server.port) as client:
            if has_tls:
                client.socket = trusting().wrap_socket(client.socket, server_hostname="localhost")
            response = client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"))
        assert (response.error_code, "PLAIN" in response.mechanisms) == ((0, True) if has_tls else (33, False))


def trusting() -> ssl.SSLContext:
    """What a client trusts that knows our authority."""
    context = ssl.create_default_context()
    CA.configure_trust(context)
    return context


def test_a_login_does_not_reveal_whether_a_user_exists(guarded: kafkalite.Server) -> None:
    """Strangers get a salt and a number of iterations too, the same ones each time."""

    def first_answer(name: str) -> list[str]:
        with WireClient(guarded.host, guarded.port) as client:
            client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
            answer = authenticate(client, f"n,,n={name},r=nonce".encode())
            return answer.auth_bytes.decode().split(",")[1:]

    alice = first_answer("alice")
    bob = first_answer("bob")
    assert [len(part) for part in alice] == [len(part) for part in bob]
    assert alice[1] == bob[1]
    assert alice == first_answer("alice")
    assert bob == first_answer("bob")
    assert bob != first_answer("carol")


HOSTILE = some.binary(max_size=60) | some.text(alphabet="n,=ryp\0abicé\u0627 ", max_size=40).map(str.encode)


def test_hostile_bytes_get_the_same_answer(guarded: kafkalite.Server, caplog: pytest.LogCaptureFixture) -> None:
    """Whatever a stranger sends, in either step: it fails as a wrong password does, and is no defect."""
    caplog.set_level(logging.DEBUG, "kafkalite")

    @hypothesis.given(some.sampled_from(["PLAIN", "SCRAM-SHA-256"]), some.booleans(), HOSTILE)
    def is_refused(mechanism: str, is_second: bool, message: bytes) -> None:
        with WireClient(guarded.host, guarded.port) as client:
            client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism))
            if is_second and mechanism != "PLAIN":
                assert authenticate(client, b"n,,n=alice,r=nonce").error_code == 0
            assert authenticate(client, message).error_code == FAILED
            assert is_closed(client)

    is_refused()
    assert all("could not log in" in message for message in caplog.messages)
    assert [record.levelname for record in caplog.records].count("WARNING") >= MAX_SIMILAR  # the others are DEBUG


def test_no_secret_is_logged(guarded: kafkalite.Server, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    message = f"\0alice\0{WRONG}".encode()
    with WireClient(guarded.host, guarded.port) as client:
        assert log_in(client, "PLAIN", "alice", WRONG) == FAILED
    with WireClient(guarded.host, guarded.port) as client:  # as clients did before Kafka 1.0: without a header
        assert client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"), 0).error_code == 0
        client.socket.sendall(SIZE.pack(len(message)) + message)
        assert is_closed(client)
    with WireClient(guarded.host, guarded.port) as client:  # a length that promises more than there is
        request = b"\0\x24\0\0" + bytes(4) + b"\xff\xff" + b"\0\0\x01\0" + message
        client.socket.sendall(SIZE.pack(len(request)) + request)
        assert is_closed(client)
    assert len(caplog.records) == 4
    assert not [text for text in map(str, caplog.messages) if WRONG in text or WRONG.encode().hex() in text]


# Other machines, and real clients


@pytest.fixture
def certificate(tmp_path: Path) -> Path:
    """A certificate for this machine, with its key."""
    CA.issue_cert("localhost", "127.0.0.1").private_key_and_cert_chain_pem.write_to_path(str(tmp_path / "cert.pem"))
    return tmp_path / "cert.pem"


def test_other_machines_need_tls_and_users(store: kafkalite.Store, certificate: Path) -> None:
    everywhere = "0.0.0.0"
    with pytest.raises(ConfigError, match=r"lacks TLS .* and a user .*127\.0\.0\.1.*insecure"):
        kafkalite.serve(store, everywhere, 0)
    with pytest.raises(ConfigError, match=r"lacks a user"):
        kafkalite.serve(store, everywhere, 0, tls_cert=certificate)
    store.admin.add_user("alice", PASSWORD)
    with pytest.raises(ConfigError, match=r"lacks TLS \(tls_cert, tls_key\): add"):
        kafkalite.serve(store, everywhere, 0)
    with kafkalite.serve(store, everywhere, 0, insecure=True) as server:
        store.admin.delete_user("alice")  # before anybody has connected
        refuses_strangers(server)
    store.admin.add_user("alice", PASSWORD)
    with kafkalite.serve(store, everywhere, 0, tls_cert=certificate) as server:
        assert server.bootstrap.startswith("127.0.0.1:")
    with pytest.raises(ConfigError, match="tls_cert="):
        kafkalite.serve(store, tls_key=certificate)


@pytest.fixture
def settings(store: kafkalite.Store, certificate: Path, tmp_path: Path) -> Iterator[dict[str, Any]]:
    """Settings of librdkafka for a server with TLS."""
    store.admin.add_user("alice", PASSWORD)
    CA.cert_pem.write_to_path(str(tmp_path / "ca.pem"))
    with kafkalite.serve(store, port=0, tls_cert=certificate) as server:
        yield {
            "bootstrap.servers": server.bootstrap,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(tmp_path / "ca.pem"),
            "sasl.username": "alice",
            "sasl.password": PASSWORD,
        }


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_confluent_kafka_logs_in_over_tls(store: kafkalite.Store, settings: dict[str, Any], mechanism: str) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    topic = store.topic("orders", partitions=1)
    producer = confluent_kafka.Producer({**settings, "sasl.mechanism": mechanism})
    producer.produce("orders", b"one" * 100_000)
    assert producer.flush(60) == 0
    assert [record.value for record in topic.read()] == [b"one" * 100_000]
    errors: list[Any] = []
    refused = {**settings, "sasl.mechanism": mechanism, "sasl.password": WRONG, "error_cb": errors.append}
    consumer = confluent_kafka.Consumer({**refused, "group.id": "g", "log_level": 0})
    while not any(error.code() == confluent_kafka.KafkaError._AUTHENTICATION for error in errors):
        consumer.poll(0.1)
    consumer.close()
    assert WRONG not in str(errors)


@pytest.mark.parametrize("mechanism", ["SCRAM-SHA-512", "PLAIN"])
def test_kafka_python_logs_in_over_tls(store: kafkalite.Store, settings: dict[str, Any], mechanism: str) -> None:
    kafka = pytest.importorskip("kafka")
    topic = store.topic("orders", partitions=1)
    producer = kafka.KafkaProducer(
        bootstrap_servers=settings["bootstrap.servers"],
        security_protocol="SASL_SSL",
        ssl_cafile=settings["ssl.ca.location"],
        sasl_mechanism=mechanism,
        sasl_plain_username="alice",
        sasl_plain_password=PASSWORD,
    )
    assert producer.send("orders", b"one").get(20).offset == 0
    producer.close()
    assert [record.value for record in topic.read()] == [b"one"]


def test_a_client_without_tls_does_not_hurt_one_with_it(guarded: kafkalite.Server, certificate: Path) -> None:
    guarded.close()
    with kafkalite.serve(guarded._store, port=0, tls_cert=certificate) as server:
        with WireClient(server.host, server.port) as plain:
            plain.socket.sendall(b"GET / HTTP/1.1\r\n\r\n")
            while plain.socket.recv(100):  # an alert of TLS
                pass
        with WireClient(server.host, server.port) as client:
            client.socket = trusting().wrap_socket(client.socket, server_hostname="localhost")
            assert log_in(client, "PLAIN", "alice", PASSWORD) == 0

"""A deleted user's connections are closed immediately, as after Redis's ACL DELUSER. Apache Kafka keeps them open."""

from collections.abc import Iterator
from typing import Any

import pytest
from scramp import ScramClient

import kafkalite
from kafkalite import Server, Store
from kafkalite.errors import AuthenticationError
from kafkalite.network.protocol.apis.alter_user_scram_credentials import (
    ALTER_USER_SCRAM_CREDENTIALS,
    AlterUserScramCredentialsRequest,
    ScramCredentialUpsertion,
)
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.sasl_handshake import SASL_HANDSHAKE, SaslHandshakeRequest
from kafkalite.network.server import listener
from kafkalite.network.server.security import authentication
from kafkalite.storage.access import users
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request
from tests.unit.network.server.security.kit import FAILED, authenticate, is_closed, log_in

PASSWORD = "secret"
with_checks = pytest.mark.parametrize("server", [0.01], indirect=True)


@pytest.fixture
def server(store: Store, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """A server whose only user is bob. Unless a test asks for sweeps, only a request can notice a deletion."""
    monkeypatch.setattr(listener, "CHECK_SECONDS", getattr(request, "param", 3600))
    store.topic("orders")
    store.admin.add_user("bob", PASSWORD)
    with kafkalite.serve(store, port=0) as served:
        yield served


@pytest.fixture
def bob(server: Server) -> Iterator[WireClient]:
    with WireClient(server.host, server.port) as client:
        assert log_in(client, "PLAIN", "bob", PASSWORD) == 0
        assert client.call(METADATA, MetadataRequest(topics=None)).brokers
        yield client


def start_long_poll(server: Server, client: WireClient) -> None:
    client.send(FETCH, fetch_request("orders", 0, max_wait_ms=600_000), BY_NAME)
    until(lambda: server._broker.watch._asleep, "the fetch waits")


@pytest.mark.parametrize("is_added_again", [False, True])
def test_the_next_request_is_refused(store: Store, bob: WireClient, is_added_again: bool) -> None:
    store.admin.delete_user("bob")
    if is_added_again:
        store.admin.add_user("bob", PASSWORD)

    bob.send(METADATA, MetadataRequest(topics=None))

    assert is_closed(bob)


def test_a_connection_outlasts_other_users_and_its_password(store: Store, bob: WireClient) -> None:
    store.admin.add_user("alice", PASSWORD)
    store.admin.delete_user("alice")
    store.admin.add_user("bob", "another password")

    assert bob.call(METADATA, MetadataRequest(topics=None)).brokers


@with_checks
@pytest.mark.parametrize("is_polling", [False, True])
def test_a_silent_connection_is_closed(store: Store, server: Server, bob: WireClient, is_polling: bool) -> None:
    if is_polling:
        start_long_poll(server, bob)

    store.admin.delete_user("bob")

    assert is_closed(bob)


def test_a_long_poll_gets_no_later_record(store: Store, server: Server, bob: WireClient) -> None:
    start_long_poll(server, bob)

    store.admin.delete_user("bob")
    store.topic("orders").append(b"confidential")

    assert is_closed(bob)


def test_a_request_in_flight_cannot_add_the_user_again(
    store: Store, bob: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def delete_first(*arguments: Any) -> None:
        store.admin.delete_user("bob")
        users.change_user(*arguments)

    monkeypatch.setattr("kafkalite.network.server.apis.alter_user_scram_credentials.change_user", delete_first)
    upsertion = ScramCredentialUpsertion(name="bob", mechanism=1, iterations=4096, salt=b"s", salted_password=bytes(32))

    response = bob.call(
        ALTER_USER_SCRAM_CREDENTIALS, AlterUserScramCredentialsRequest(deletions=[], upsertions=[upsertion])
    )

    assert response.results[0].error_code == FAILED
    assert store.admin.users() == []


def test_a_scram_login_that_began_earlier_fails(store: Store, bob: WireClient) -> None:
    scram = ScramClient(["SCRAM-SHA-256"], "bob", PASSWORD)
    bob.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="SCRAM-SHA-256"))
    scram.set_server_first(authenticate(bob, scram.get_client_first().encode()).auth_bytes.decode())

    store.admin.delete_user("bob")
    store.admin.add_user("bob", "another password")

    assert authenticate(bob, scram.get_client_final().encode()).error_code == FAILED


def test_a_plain_login_that_began_earlier_fails(store: Store, bob: WireClient, monkeypatch: pytest.MonkeyPatch) -> None:
    def accept_and_replace(*_: object) -> bool:
        store.admin.delete_user("bob")
        store.admin.add_user("bob", "another password")
        return True

    monkeypatch.setattr(authentication, "is_password", accept_and_replace)

    assert log_in(bob, "PLAIN", "bob", PASSWORD) == FAILED


def test_a_client_of_a_deleted_user_cannot_append(store: Store, server: Server) -> None:
    def connect(name: str) -> Store:
        config = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": name, "sasl.password": PASSWORD}
        return kafkalite.connect(f"kafka://{server.bootstrap}", config=config)

    store.admin.add_user("alice", PASSWORD)
    with connect("alice") as alice, connect("bob") as bob:
        orders = bob.topic("orders")
        orders.append(b"before")

        alice.admin.delete_user("bob")

        with pytest.raises(kafkalite.KafkaliteError):  # the client may not know the outcome of this request
            orders.append(b"after")
        with pytest.raises(AuthenticationError):
            orders.append(b"after")
        alice.topic("orders").append(b"alice")
    assert [record.value for record in store.topic("orders").read()] == [b"before", b"alice"]

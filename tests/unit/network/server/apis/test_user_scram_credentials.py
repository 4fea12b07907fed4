"""Users as Kafka's administrators see and change them (KIP-554)."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.network.protocol.apis.alter_user_scram_credentials import (
    ALTER_USER_SCRAM_CREDENTIALS,
    AlterUserScramCredentialsRequest,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from kafkalite.storage.access import users
from tests.kit.wire_client import WireClient
from tests.unit.network.server.security.kit import log_in

admin = pytest.importorskip("confluent_kafka.admin")
SHA_256 = admin.ScramMechanism.SCRAM_SHA_256
SHA_512 = admin.ScramMechanism.SCRAM_SHA_512


def connected(server: kafkalite.Server, name: str, password: str, mechanism: str = "PLAIN") -> Any:
    """A client that logs in, by default with PLAIN, which any credential is good for."""
    login = {"sasl.mechanism": mechanism, "sasl.username": name, "sasl.password": password, "log_level": 0}
    return admin.AdminClient({"bootstrap.servers": server.bootstrap, "security.protocol": "SASL_PLAINTEXT", **login})


def test_users_are_added_described_and_deleted(store: kafkalite.Store) -> None:
    store.admin.add_user("root", "x")
    with kafkalite.serve(store, port=0) as server:
        client = connected(server, "root", "x")
        added = admin.UserScramCredentialUpsertion("alice", admin.ScramCredentialInfo(SHA_512, 8192), b"secret")
        client.alter_user_scram_credentials([added])["alice"].result(60)
        assert store.admin.users() == ["alice", "root"]
        assert users.credentials(engine_of(store), "alice")["SCRAM-SHA-512"].matches(b"secret", "SCRAM-SHA-512")
        assert connected(server, "alice", "secret").list_topics(timeout=60).brokers
        descriptions = client.describe_user_scram_credentials().result(60)
        assert {
            name: {(info.mechanism, info.iterations) for info in user.scram_credential_infos}
            for name, user in descriptions.items()
        } == {"alice": {(SHA_512, 8192)}, "root": {(SHA_256, 16384), (SHA_512, 16384)}}
        deletions = [admin.UserScramCredentialDeletion(name, SHA_512) for name in ("alice", "root")]
        for done in client.alter_user_scram_credentials(deletions).values():
            done.result(60)
        assert store.admin.users() == ["root"]
        assert list(users.credentials(engine_of(store), "root")) == ["SCRAM-SHA-256"]


@pytest.fixture
def server(store: kafkalite.Store) -> Iterator[kafkalite.Server]:
    store.admin.add_user("root", "x")
    with kafkalite.serve(store, port=0) as running:
        yield running


def test_an_anonymous_client_cannot_add_the_first_user(store: kafkalite.Store) -> None:
    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        with pytest.raises(kafkalite.KafkaliteError, match=r"first user.*kafkalite user add"):
            remote.admin.add_user("bob", "secret")
        assert remote.admin.users() == []


def test_a_user_cannot_delete_itself(store: kafkalite.Store, server: kafkalite.Server) -> None:
    client = connected(server, "root", "x")
    deletions = [admin.UserScramCredentialDeletion("root", mechanism) for mechanism in (SHA_256, SHA_512)]
    with pytest.raises(Exception, match="would lock itself out"):
        client.alter_user_scram_credentials(deletions)["root"].result(60)
    client.alter_user_scram_credentials(deletions[:1])["root"].result(60)
    with pytest.raises(Exception, match="would lock itself out"):
        client.alter_user_scram_credentials(deletions[1:])["root"].result(60)
    assert store.admin.users() == ["root"]


def test_a_user_with_a_short_salt_logs_in(server: kafkalite.Server) -> None:
    added = admin.UserScramCredentialUpsertion("bob", admin.ScramCredentialInfo(SHA_256, 4096), b"secret", b"salt")
    client = connected(server, "root", "x")
    client.alter_user_scram_credentials([added])["bob"].result(60)
    assert connected(server, "bob", "secret", "SCRAM-SHA-256").list_topics(timeout=30).brokers


def upsertion(**fields: Any) -> ScramCredentialUpsertion:
    defaults = {"name": "bob", "mechanism": 1, "iterations": 4096, "salt": bytes(12), "salted_password": bytes(32)}
    return ScramCredentialUpsertion(**defaults | fields)


@pytest.mark.parametrize(
    ("error_code", "changes"),
    [
        (0, [upsertion()]),
        (33, [upsertion(mechanism=3)]),
        (91, [ScramCredentialDeletion(name="bob", mechanism=1)]),
        (91, [ScramCredentialDeletion(name="bob", mechanism=1), upsertion()]),
        (92, [upsertion(), upsertion()]),
        (93, [upsertion(name="two words")]),
        (93, [upsertion(iterations=4095)]),
        (93, [upsertion(iterations=1 << 30)]),
        (93, [upsertion(salted_password=bytes(64))]),
    ],
)
def test_an_invalid_request_changes_nothing(
    server: kafkalite.Server, store: kafkalite.Store, error_code: int, changes: list[Any]
) -> None:
    request = AlterUserScramCredentialsRequest(
        deletions=[change for change in changes if isinstance(change, ScramCredentialDeletion)],
        upsertions=[change for change in changes if isinstance(change, ScramCredentialUpsertion)],
    )
    with WireClient(server.host, server.port) as client:
        assert log_in(client, "PLAIN", "root", "x") == 0
        (result,) = client.call(ALTER_USER_SCRAM_CREDENTIALS, request).results
    assert result.error_code == error_code
    assert ("bob" in store.admin.users()) == (not error_code)

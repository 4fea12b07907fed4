"""The registry and the commands on a kafka:// connection to a server that has users and ACLs."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, SchemaRegistryError

import kafkalite
from kafkalite import Acl
from kafkalite.cli import cli
from kafkalite.errors import StorePermissionError
from kafkalite.registry import Registry

pytestmark = pytest.mark.real_time


def login(name: str) -> dict[str, str]:
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-256"}
    return settings | {"sasl.username": name, "sasl.password": f"{name}-secret"}


@pytest.fixture
def url(store: kafkalite.Store) -> Iterator[str]:
    for name in ("admin", "bob"):
        store.admin.add_user(name, f"{name}-secret")
    with kafkalite.serve(store, port=0, super_users="User:admin") as server:
        yield f"kafka://{server.bootstrap}"


def status(registry: Registry, user_info: str | None, schema: str = '"string"') -> int:
    """Register a schema, and return the HTTP status."""
    config = {"url": registry.url, "max.retries": 0} | ({"basic.auth.user.info": user_info} if user_info else {})
    with SchemaRegistryClient(config) as client:
        try:
            client.register_schema(schema.strip('"'), Schema(schema, "AVRO"))
        except SchemaRegistryError as error:
            return error.http_status_code
    return 200


@pytest.mark.gate
def test_the_users_and_acls_of_the_server_apply(store: kafkalite.Store, url: str) -> None:
    with kafkalite.connect(url, config=login("admin")) as remote, Registry(remote, port=0) as registry:
        assert [status(registry, credentials) for credentials in (None, "bob:wrong", "eve:x", "bob:bob-secret")] == [
            401,
            401,
            401,
            200,
        ]
        store.admin.add_acls(Acl("User:bob", "READ", "TOPIC", "_schemas"))
        assert [status(registry, "bob:bob-secret", schema) for schema in ('"string"', '"int"')] == [200, 403]
        store.admin.add_acls(Acl("User:bob", "READ", "TOPIC", "_schemas", host="127.0.0.1", permission="DENY"))
        assert status(registry, "bob:bob-secret") == 403
        store.admin.delete_user("bob")
        assert status(registry, "bob:bob-secret") == 401
        remote.close()
        assert status(registry, "admin:admin-secret") == 503


def test_a_user_who_may_not_see_declared_columns_can_query(store: kafkalite.Store, url: str) -> None:
    pytest.importorskip("duckdb")
    store.topic("orders").append(b'{"n":1}')
    store.admin.add_acls(Acl("User:bob", "ALL", "TOPIC", "orders"))
    with kafkalite.connect(url, config=login("bob")) as remote:
        assert list(remote.sql("SELECT n FROM orders")) == [(1,)]


def test_a_user_sees_only_the_topics_that_it_may_describe(store: kafkalite.Store, url: str) -> None:
    store.topic("orders").append(b"tea")
    store.topic("salaries")
    store.admin.add_acls(Acl("User:bob", "READ", "TOPIC", "orders"))
    with kafkalite.connect(url, config=login("bob")) as remote:
        assert remote.admin.partition_stats() == store.admin.partition_stats("orders")
        for call in (
            lambda: remote.admin.partition_stats("salaries"),
            lambda: remote.admin.partition_stats("missing"),
            remote.admin.stats,
        ):
            with pytest.raises(StorePermissionError):
                call()
        with pytest.raises(StorePermissionError, match="DESCRIBE on CLUSTER"):
            Registry(remote, port=0)


def test_the_commands_manage_users_and_acls(store: kafkalite.Store, url: str, tmp_path: Path) -> None:
    def run(user: str, line: str) -> str:
        (tmp_path / user).write_text("".join(f"{name}={value}\n" for name, value in login(user).items()))
        arguments = [*line.split(), "--store", url, "--command-config", str(tmp_path / user)]
        result = CliRunner().invoke(cli, arguments, input="eve-secret\n")
        assert result.exit_code == 0, result.output
        return result.output

    store.topic("orders")
    run("admin", "user add eve")
    assert run("admin", "user list").split() == store.admin.users() == ["admin", "bob", "eve"]
    assert "from now on" in run("admin", "acl add eve --topic orders -o read")
    assert store.admin.acls() == [Acl(**json.loads(run("admin", "acl list --json")))]
    assert "orders" in run("eve", "top --once -i 0.1")
    assert "may do nothing" in run("admin", "acl delete eve")
    run("admin", "acl clear")
    run("admin", "user delete eve")
    assert store.admin.users() == ["admin", "bob"]
    assert store.admin.acls() == []

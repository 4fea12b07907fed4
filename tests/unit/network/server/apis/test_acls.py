"""ACLs with real Kafka clients: an administrator creates them, and they are enforced for other users."""

from collections.abc import Iterator
from typing import Any

import confluent_kafka
import pytest
from confluent_kafka import admin as confluent
from kafka.admin import (
    ACL,
    ACLFilter,
    ACLOperation,
    ACLPermissionType,
    ACLResourcePatternType,
    KafkaAdminClient,
    ResourcePattern,
    ResourcePatternFilter,
    ResourceType,
)

import kafkalite
from kafkalite import Acl
from kafkalite.system.clock import Deadline

PATIENCE_S = 60
PASSWORD = "correct horse"


@pytest.fixture
def server(store: kafkalite.Store) -> Iterator[kafkalite.Server]:
    """Alice is the administrator; Bob has no rights yet."""
    for name in ("alice", "bob"):
        store.admin.add_user(name, PASSWORD)
    store.topic("orders").append(b"1")
    store.topic("secret").append(b"2")
    with kafkalite.serve(store, port=0, super_users="User:root; User:alice") as running:
        yield running


def settings(server: kafkalite.Server, name: str, **more: Any) -> dict[str, Any]:
    return {
        "bootstrap.servers": server.bootstrap, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN",
        "sasl.username": name, "sasl.password": PASSWORD,
        "log_level": 0,  # a client that awaits garbage collection would report on stderr that the server is gone
    } | more  # fmt: skip


def binding(name: str, operation: Any, kind: Any = confluent.ResourceType.TOPIC) -> confluent.AclBinding:
    return confluent.AclBinding(
        kind, name, confluent.ResourcePatternType.LITERAL, "User:bob", "*", operation, confluent.AclPermissionType.ALLOW
    )


def test_confluent_kafka_administers_acls(store: kafkalite.Store, server: kafkalite.Server) -> None:
    admin = confluent.AdminClient(settings(server, "alice"))
    acls = [
        binding("orders", confluent.AclOperation.READ),
        binding("billing", confluent.AclOperation.READ, confluent.ResourceType.GROUP),
    ]
    for future in admin.create_acls(acls).values():
        assert future.result(PATIENCE_S) is None
    assert store.admin.acls() == [
        Acl("User:bob", "READ", "GROUP", "billing"),
        Acl("User:bob", "READ", "TOPIC", "orders"),
    ]

    everything = confluent.AclBindingFilter(
        confluent.ResourceType.ANY, None, confluent.ResourcePatternType.ANY, None, None, confluent.AclOperation.ANY,
        confluent.AclPermissionType.ANY,
    )  # fmt: skip
    assert set(admin.describe_acls(everything).result(PATIENCE_S)) == set(acls)
    about_orders = confluent.AclBindingFilter(
        confluent.ResourceType.TOPIC, "orders", confluent.ResourcePatternType.MATCH, None, None,
        confluent.AclOperation.ANY, confluent.AclPermissionType.ANY,
    )  # fmt: skip
    (deleted,) = admin.delete_acls([about_orders]).values()
    assert deleted.result(PATIENCE_S) == acls[:1]
    assert store.admin.acls() == [Acl("User:bob", "READ", "GROUP", "billing")]


def test_kafka_python_administers_acls(store: kafkalite.Store, server: kafkalite.Server) -> None:
    admin = KafkaAdminClient(
        bootstrap_servers=server.bootstrap, security_protocol="SASL_PLAINTEXT", sasl_mechanism="SCRAM-SHA-256",
        sasl_plain_username="alice", sasl_plain_password=PASSWORD,
    )  # fmt: skip
    try:
        pattern = ResourcePattern(ResourceType.TOPIC, "orders-", ACLResourcePatternType.PREFIXED)
        acl = ACL("User:bob", "*", ACLOperation.WRITE, ACLPermissionType.DENY, pattern)
        assert admin.create_acls([acl])["failed"] == []
        assert store.admin.acls() == [Acl("User:bob", "WRITE", "TOPIC", "orders-", "PREFIXED", "*", "DENY")]
        matching = ResourcePatternFilter(ResourceType.TOPIC, "orders-eu", ACLResourcePatternType.MATCH)
        acl_filter = ACLFilter(None, None, ACLOperation.ANY, ACLPermissionType.ANY, matching)
        assert admin.describe_acls(acl_filter)[0] == [acl]
        admin.delete_acls([acl_filter])
        assert store.admin.acls() == []
    finally:
        admin.close()


def test_an_acl_applies_immediately_and_only_to_its_resource(store: kafkalite.Store, server: kafkalite.Server) -> None:
    store.admin.add_acls(Acl("User:bob", "READ", "TOPIC", "orders"))
    bob = settings(server, "bob")
    admin = confluent.AdminClient(bob)
    assert set(admin.list_topics(timeout=PATIENCE_S).topics) == {"orders"}
    (refused,) = admin.create_acls([binding("secret", confluent.AclOperation.READ)]).values()
    with pytest.raises(confluent_kafka.KafkaException, match="CLUSTER_AUTHORIZATION_FAILED"):
        refused.result(PATIENCE_S)

    outcomes: list[Any] = []
    producer = confluent_kafka.Producer(bob)
    producer.produce("orders", b"3", on_delivery=lambda error, _: outcomes.append(error and error.name()))
    producer.flush(PATIENCE_S)
    assert outcomes == ["TOPIC_AUTHORIZATION_FAILED"]
    store.admin.add_acls(Acl("User:bob", "WRITE", "TOPIC", "orders"))
    producer = confluent_kafka.Producer(bob)  # the other one remembers the refusal until it asks for metadata again
    producer.produce("orders", b"3", on_delivery=lambda error, _: outcomes.append(error and error.name()))
    producer.flush(PATIENCE_S)
    assert outcomes[1:] == [None]
    assert [record.value for record in store.topic("orders").read()] == [b"1", b"3"]


def test_the_first_acl_cannot_lock_out_its_creator(store: kafkalite.Store, server: kafkalite.Server) -> None:
    admin = confluent.AdminClient(settings(server, "bob"))
    first = binding("orders", confluent.AclOperation.ALL)
    (refused,) = admin.create_acls([first]).values()
    with pytest.raises(confluent_kafka.KafkaException, match=r"first ACLs.*super.users=User:bob"):
        refused.result(PATIENCE_S)
    assert store.admin.acls() == []
    own = binding("kafka-cluster", confluent.AclOperation.ALTER, confluent.ResourceType.BROKER)
    for future in admin.create_acls([first, own]).values():
        future.result(PATIENCE_S)
    assert len(store.admin.acls()) == 2


def test_no_later_change_locks_out_its_maker(store: kafkalite.Store, server: kafkalite.Server) -> None:
    own = Acl("User:bob", "ALTER", "CLUSTER", "kafka-cluster")
    other = Acl("User:*", "ALL", "CLUSTER", "kafka-cluster")
    store.admin.add_acls(own, other)
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "bob", "sasl.password": PASSWORD}
    with kafkalite.connect(f"kafka://{server.bootstrap}", config=login) as remote:
        with pytest.raises(kafkalite.KafkaliteError, match=r"super\.users=User:bob"):
            remote.admin.add_acls(other._replace(permission="DENY"))
        remote.admin.delete_acls(other)
        with pytest.raises(kafkalite.KafkaliteError, match=r"super\.users=User:bob"):
            remote.admin.delete_acls(own)
    assert store.admin.acls() == [own]


def test_a_consumer_needs_its_topic_and_its_group(store: kafkalite.Store, server: kafkalite.Server) -> None:
    store.admin.add_acls(Acl("User:bob", "READ", "TOPIC", "orders"))
    assert first_of(server, "orders") == "GROUP_AUTHORIZATION_FAILED"
    store.admin.add_acls(Acl("User:bob", "READ", "GROUP", "bill", "PREFIXED"))
    assert first_of(server, "secret") == "TOPIC_AUTHORIZATION_FAILED"
    assert first_of(server, "orders") == b"1"


def first_of(server: kafkalite.Server, topic: str) -> Any:
    """The first value that Bob reads as a member of the group `billing`, or the name of the error."""
    consumer = confluent_kafka.Consumer(
        settings(server, "bob", **{"group.id": "billing", "auto.offset.reset": "earliest"})
    )
    consumer.subscribe([topic])
    deadline = Deadline(PATIENCE_S)
    try:
        while not deadline.passed():
            message = consumer.poll(1)
            if message is not None:
                error = message.error()
                return error.name() if error else message.value()
    finally:
        consumer.close()
    raise AssertionError("neither a record nor an error")

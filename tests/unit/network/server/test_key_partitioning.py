"""A compacted topic of the library keeps each key in one partition. That of a Kafka client behaves as in Kafka."""

from typing import Any

import pytest
from confluent_kafka import KafkaError

import kafkalite
from kafkalite import Store
from kafkalite.errors import InvalidPartitionsError
from kafkalite.network.protocol.apis.create_topics import (
    CREATE_TOPICS,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce, sent

KEYS = [b"user-%d" % number for number in range(20)]
on_each_kind = pytest.mark.parametrize("types", [{}, {"value": kafkalite.optional(str)}], ids=["bytes", "typed"])


def produce_to_partition_0(client: WireClient) -> int:
    return produce(client, "roles", sent(*[b"admin"] * len(KEYS), keys=KEYS)).error_code


@on_each_kind
def test_partitions_can_be_added_only_while_it_is_empty(store: Store, types: Any) -> None:
    roles = store.topic("roles", cleanup_policy="compact", **types)
    roles.alter(partitions=2)
    roles.append(None, key=b"user")

    with pytest.raises(InvalidPartitionsError, match="repartition"):
        roles.alter(partitions=3)

    assert roles.partition_count == 2


@on_each_kind
def test_a_key_in_the_wrong_partition_is_refused(client: WireClient, store: Store, types: Any) -> None:
    roles = store.topic("roles", partitions=3, cleanup_policy="compact", **types)

    assert produce_to_partition_0(client) == KafkaError.INVALID_RECORD
    assert list(roles.read()) == []


@pytest.mark.real_time
def test_a_topic_that_the_library_creates_through_a_server_is_strict(server: kafkalite.Server) -> None:
    with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        roles = remote.topic("roles", cleanup_policy="compact")
        roles.append(b"admin", key=b"user")

        with pytest.raises(InvalidPartitionsError, match="repartition"):
            roles.alter(partitions=3)


@on_each_kind
def test_the_setting_allows_both(client: WireClient, store: Store, types: Any) -> None:
    roles = store.topic("roles", partitions=3, cleanup_policy="compact", key_partitioning="any", **types)

    assert produce_to_partition_0(client) == 0
    roles.alter(partitions=4)


def test_the_topic_of_a_kafka_client_allows_both(client: WireClient, store: Store) -> None:
    compacted = CreatableTopicConfig(name="cleanup.policy", value="compact")
    topic = CreatableTopic(name="roles", num_partitions=3, replication_factor=1, assignments=[], configs=[compacted])
    client.call(CREATE_TOPICS, CreateTopicsRequest(topics=[topic]))

    assert produce_to_partition_0(client) == 0
    store.topic("roles", create=False, cleanup_policy="compact").alter(partitions=4)


def test_a_topic_that_has_grown_becomes_compacted_only_on_request(store: Store) -> None:
    roles = store.topic("roles", value=kafkalite.optional(str))
    roles.append_many(["admin"] * len(KEYS), keys=KEYS)
    roles.alter(partitions=3)

    with pytest.raises(InvalidPartitionsError, match="repartition"):
        roles.alter(cleanup_policy="compact")

    roles.alter(cleanup_policy="compact", key_partitioning="any")
    assert "compact" in roles.settings["cleanup_policy"]

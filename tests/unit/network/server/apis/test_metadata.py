"""Metadata: topics by name and id, and their creation when a client asks for them."""

from typing import Any

import pytest

import kafkalite
from kafkalite.network.protocol.apis.find_coordinator import FIND_COORDINATOR, FindCoordinatorRequest
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.server.server import Server, serve
from tests.kit.wire_client import WireClient


def ask(client: WireClient, *names: str, version: int = METADATA.last, **fields: Any) -> Any:
    return client.call(
        METADATA, MetadataRequest(topics=[MetadataRequestTopic(name=name) for name in names], **fields), version
    )


def test_a_client_learns_where_the_partitions_are(client: WireClient, server: Server, store: kafkalite.Store) -> None:
    store.topic("orders", partitions=2)
    store.topic("bills")
    metadata = client.call(METADATA, MetadataRequest(topics=None))
    (broker,) = metadata.brokers
    assert f"{broker.host}:{broker.port}" == server.bootstrap
    assert [(topic.name, len(topic.partitions)) for topic in metadata.topics] == [("bills", 1), ("orders", 2)]
    assert {partition.leader_id for topic in metadata.topics for partition in topic.partitions} == {broker.node_id}
    by_id = [
        MetadataRequestTopic(name=None, topic_id=topic_id) for topic_id in (metadata.topics[1].topic_id, b"x" * 16)
    ]
    metadata = client.call(METADATA, MetadataRequest(topics=by_id)).topics
    assert [(topic.error_code, topic.name) for topic in metadata] == [(0, "orders"), (100, None)]


@pytest.mark.parametrize("version", [0, 1])
def test_no_names_mean_all_topics_in_version_0_only(client: WireClient, store: kafkalite.Store, version: int) -> None:
    store.topic("orders")
    assert len(ask(client, version=version).topics) == (0 if version else 1)


def test_a_topic_is_created_when_both_sides_allow_it(store: kafkalite.Store) -> None:
    with serve(store, port=0, num_partitions=3) as server, WireClient(server.host, server.port) as client:
        topics = ask(client, "refused", allow_auto_topic_creation=False).topics
        topics += ask(client, "created", "../bad", "__consumer_offsets").topics
        assert [(topic.error_code, len(topic.partitions)) for topic in topics] == [(3, 0), (0, 3), (17, 0), (17, 0)]
    with (
        serve(store, port=0, auto_create_topics_enable=False) as server,
        WireClient(server.host, server.port) as client,
    ):
        assert ask(client, "refused").topics[0].error_code == 3
    assert store.topics() == ["created"]


@pytest.mark.parametrize("version", [0, FIND_COORDINATOR.last])
def test_the_server_coordinates_every_group(client: WireClient, server: Server, version: int) -> None:
    request = FindCoordinatorRequest(key="billing", coordinator_keys=["billing", "mail"])
    response = client.call(FIND_COORDINATOR, request, version)
    for coordinator in response.coordinators if version else [response]:
        assert coordinator.error_code == 0
        assert coordinator.host == server.host
        assert coordinator.port == server.port
    if version:
        of_share_group = FindCoordinatorRequest(key_type=2, coordinator_keys=["g"])
        assert client.call(FIND_COORDINATOR, of_share_group).coordinators[0].error_code == 42

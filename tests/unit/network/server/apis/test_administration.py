"""The admin APIs for topics, partitions, records and configuration, as applications and admin tools use them."""

from typing import Any

import pytest

import kafkalite
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.network.protocol.apis.alter_configs import ALTER_CONFIGS, AlterConfigsRequest
from kafkalite.network.protocol.apis.alter_configs import AlterableConfig as Config
from kafkalite.network.protocol.apis.alter_configs import AlterConfigsResource as Resource
from kafkalite.network.protocol.apis.create_partitions import (
    CREATE_PARTITIONS,
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from kafkalite.network.protocol.apis.create_topics import (
    CREATE_TOPICS,
    CreatableReplicaAssignment,
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
)
from kafkalite.network.protocol.apis.delete_records import (
    DELETE_RECORDS,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from kafkalite.network.protocol.apis.delete_topics import DELETE_TOPICS, DeleteTopicsRequest, DeleteTopicState
from kafkalite.network.protocol.apis.describe_cluster import DESCRIBE_CLUSTER, DescribeClusterRequest
from kafkalite.network.protocol.apis.describe_configs import (
    DESCRIBE_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
)
from kafkalite.network.protocol.apis.describe_log_dirs import (
    DESCRIBE_LOG_DIRS,
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
)
from kafkalite.network.protocol.apis.describe_producers import (
    DESCRIBE_PRODUCERS,
    DescribeProducersRequest,
    TopicRequest,
)
from kafkalite.network.protocol.apis.describe_quorum import DESCRIBE_QUORUM, DescribeQuorumRequest, PartitionData
from kafkalite.network.protocol.apis.describe_quorum import TopicData as QuorumTopicData
from kafkalite.network.protocol.apis.describe_topic_partitions import (
    DESCRIBE_TOPIC_PARTITIONS,
    DescribeTopicPartitionsRequest,
)
from kafkalite.network.protocol.apis.describe_topic_partitions import TopicRequest as Named
from kafkalite.network.protocol.apis.elect_leaders import ELECT_LEADERS, ElectLeadersRequest, TopicPartitions
from kafkalite.network.protocol.apis.incremental_alter_configs import (
    INCREMENTAL_ALTER_CONFIGS,
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
)
from kafkalite.network.protocol.apis.list_config_resources import LIST_CONFIG_RESOURCES, ListConfigResourcesRequest
from kafkalite.network.server.apis.describe_quorum import METADATA
from kafkalite.network.server.server import Server
from kafkalite.storage.journal.frame import padded_size
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import produce, sent

SET, DELETE, APPEND, SUBTRACT = range(4)
TOPIC = 2
BROKER = 4
LOGGER = 8


def create(client: WireClient, name: str, partitions: int = -1, *, validate_only: bool = False, **given: Any) -> Any:
    fields = {"replication_factor": -1, "assignments": (), "configs": ()} | given
    new_topic = CreatableTopic(name=name, num_partitions=partitions, **fields)
    return client.call(CREATE_TOPICS, CreateTopicsRequest(topics=[new_topic], validate_only=validate_only)).topics[0]


def test_topics_are_created_with_settings(client: WireClient, store: kafkalite.Store) -> None:
    topic_settings = {
        "cleanup.policy": "delete,compact", "compression.type": "uncompressed", "retention.ms": "5000",
        "min.insync.replicas": "2",
    }  # fmt: skip
    configs = [CreatableTopicConfig(name=name, value=value) for name, value in topic_settings.items()]
    assert create(client, "orders", 3, configs=configs, validate_only=True).error_code == 0
    assert store.topics() == []
    created = create(client, "orders", 3, configs=configs)
    assert created.error_code == 0
    assert created.num_partitions == 3
    assert created.replication_factor == 1
    assert {config.name: config.value for config in created.configs}["retention.ms"] == "5000"
    settings = store.topic("orders", partitions=3).settings
    assert settings["cleanup_policy"] == "compact,delete"
    assert settings["compression_type"] == "none"
    assert settings["retention_ms"] == 5000
    assert settings["max_message_bytes"] == 1 << 20


@pytest.mark.parametrize(
    ("name", "given", "code"),
    [
        pytest.param("known", {}, 36, id="known"),
        pytest.param("a/b", {}, 17, id="name"),
        pytest.param("new", {"partitions": 0}, 37, id="no_partition"),
        pytest.param("new", {"partitions": 10_001}, 44, id="too_many_partitions"),
        pytest.param(
            "new",
            {"assignments": [CreatableReplicaAssignment(partition_index=0, broker_ids=[1])] * 10_001},
            44,
            id="too_many_assignments",
        ),
        pytest.param("new", {"replication_factor": 3}, 38, id="replicas"),
        pytest.param("new", {"configs": [CreatableTopicConfig(name="retention.ms", value="x")]}, 40, id="value"),
        pytest.param("new", {"configs": [CreatableTopicConfig(name="retention.mss", value="1")]}, 40, id="setting"),
        pytest.param(
            "new", {"assignments": [CreatableReplicaAssignment(partition_index=0, broker_ids=[7])]}, 39, id="broker"
        ),
    ],
)
def test_a_topic_that_cannot_be_created_says_why(
    client: WireClient, store: kafkalite.Store, name: str, given: dict[str, Any], code: int
) -> None:
    store.topic("known")
    refused = create(client, name, **given)
    assert refused.error_code == code
    assert refused.error_message
    assert store.topics() == ["known"]


def test_create_partitions_delete_records_and_delete_topics(client: WireClient, store: kafkalite.Store) -> None:
    topic = store.topic("orders", partitions=2)
    topic.append_many([b"0", b"1", b"2"], partition=0)

    def grow(count: int) -> int:
        expansion = CreatePartitionsTopic(
            name="orders", count=count, assignments=[CreatePartitionsAssignment(broker_ids=[1])]
        )
        request = CreatePartitionsRequest(topics=[expansion], timeout_ms=1000, validate_only=False)
        return client.call(CREATE_PARTITIONS, request).results[0].error_code

    assert grow(3) == 0
    assert grow(3) == 37
    assert topic.partition_count == 3
    deletions = [
        DeleteRecordsPartition(partition_index=number, offset=offset)
        for number, offset in ((0, 2), (0, -1), (0, 9), (7, 0))
    ]
    request = DeleteRecordsRequest(topics=[DeleteRecordsTopic(name="orders", partitions=deletions)], timeout_ms=1000)
    results = client.call(DELETE_RECORDS, request).topics[0].partitions
    assert [(result.error_code, result.low_watermark) for result in results] == [(0, 2), (0, 3), (1, -1), (3, -1)]
    by_id = [DeleteTopicState(name=None, topic_id=topic_id) for topic_id in (topic._state.topic_id, b"x" * 16)]
    deleted = client.call(DELETE_TOPICS, DeleteTopicsRequest(topics=by_id, timeout_ms=1000)).responses
    assert [(result.name, result.error_code) for result in deleted] == [("orders", 0), (None, 100)]
    assert store.topics() == []
    by_name = DeleteTopicsRequest(topic_names=["orders"], timeout_ms=1000)
    assert client.call(DELETE_TOPICS, by_name, 1).responses[0].error_code == 3


def test_settings_of_topics_are_changed_one_by_one_or_all(client: WireClient, store: kafkalite.Store) -> None:
    topic = store.topic("orders", retention_ms=5000)

    def change(name: str, operation: int, value: str | None, kind: int = TOPIC) -> int:
        config = AlterableConfig(name=name, config_operation=operation, value=value)
        resource = AlterConfigsResource(resource_type=kind, resource_name="orders", configs=[config])
        request = IncrementalAlterConfigsRequest(resources=[resource], validate_only=False)
        return client.call(INCREMENTAL_ALTER_CONFIGS, request).responses[0].error_code

    assert change("retention.bytes", SET, "7") == 0
    assert change("cleanup.policy", APPEND, "compact") == 0
    assert topic.settings["retention_bytes"] == 7
    assert topic.settings["cleanup_policy"] == "compact,delete"
    assert change("cleanup.policy", SUBTRACT, "delete") == 0
    assert change("retention.ms", DELETE, None) == 0
    assert topic.settings["retention_ms"] == -1
    assert topic.settings["cleanup_policy"] == "compact"
    assert change("retention.ms", APPEND, "1") == 40
    assert change("x", SET, "1") == 40
    assert change("x", SET, "1", BROKER) == 42
    resource = Resource(resource_type=TOPIC, resource_name="orders", configs=[Config(name="retention.ms", value="9")])
    for is_trial, kept in ((True, 7), (False, -1)):
        request = AlterConfigsRequest(resources=[resource], validate_only=is_trial)
        assert client.call(ALTER_CONFIGS, request).responses[0].error_code == 0
        assert topic.settings["retention_bytes"] == kept
    assert topic.settings["retention_ms"] == 9
    assert topic.settings["cleanup_policy"] == "delete"


def test_settings_are_described(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders", retention_ms=5000)
    resources = [
        DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys)
        for kind, name, keys in (
            (TOPIC, "orders", ["retention.ms", "cleanup.policy"]), (BROKER, "1", ["num.partitions"]),
            (TOPIC, "missing", None), (LOGGER, "1", None),
        )
    ]  # fmt: skip

    topic, broker, *others = client.call(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=resources)).results
    assert [(config.name, config.value, config.config_source) for config in topic.configs] == [
        ("retention.ms", "5000", 1), ("cleanup.policy", "delete", 5),
    ]  # fmt: skip
    assert [(config.name, config.value, config.read_only) for config in broker.configs] == [
        ("num.partitions", "1", True)
    ]
    assert [result.error_code for result in others] == [3, 42]
    assert topic.configs[0].synonyms == ()

    asked = DescribeConfigsRequest(resources=resources[:1], include_synonyms=True)
    synonyms = client.call(DESCRIBE_CONFIGS, asked).results[0].configs[0].synonyms
    assert [(synonym.name, synonym.value) for synonym in synonyms] == [
        ("retention.ms", "5000"),
        ("log.retention.ms", "-1"),
    ]

    listed = client.call(LIST_CONFIG_RESOURCES, ListConfigResourcesRequest()).config_resources
    assert [(resource.resource_type, resource.resource_name) for resource in listed] == [
        (TOPIC, "orders"),
        (BROKER, "1"),
    ]
    assert client.call(LIST_CONFIG_RESOURCES, ListConfigResourcesRequest(), 0).config_resources == ()


def test_a_broker_describes_the_address_that_it_advertises(client: WireClient, server: Server) -> None:
    keys = ["advertised.listeners"]
    resource = DescribeConfigsResource(resource_type=BROKER, resource_name="1", configuration_keys=keys)
    (config,) = client.call(DESCRIBE_CONFIGS, DescribeConfigsRequest(resources=[resource])).results[0].configs
    assert config.value == f"PLAINTEXT://{server.bootstrap}"
    assert config.config_source == 4  # STATIC_BROKER_CONFIG


def test_the_cluster_is_this_server(client: WireClient, server: Server) -> None:
    cluster = client.call(DESCRIBE_CLUSTER, DescribeClusterRequest(include_cluster_authorized_operations=False))
    (broker,) = cluster.brokers
    assert broker.host == server.host
    assert broker.port == server.port
    assert cluster.controller_id == broker.broker_id
    controllers = DescribeClusterRequest(include_cluster_authorized_operations=False, endpoint_type=2)
    assert client.call(DESCRIBE_CLUSTER, controllers).error_code == 114


def test_the_server_is_its_only_controller_and_leads_every_partition(
    client: WireClient, server: Server, store: kafkalite.Store
) -> None:
    store.topic("orders")
    requested_topics = [
        QuorumTopicData(topic_name=name, partitions=[PartitionData(partition_index=0)]) for name in (METADATA, "x")
    ]
    response = client.call(DESCRIBE_QUORUM, DescribeQuorumRequest(topics=requested_topics))
    (quorum,), (unknown,) = (topic.partitions for topic in response.topics)
    (voter,) = quorum.current_voters
    (node,) = response.nodes
    assert quorum.leader_id == node.node_id
    assert voter.replica_id == node.node_id
    assert voter.log_end_offset == quorum.high_watermark > 0
    assert node.listeners[0].port == server.port
    assert unknown.error_code == 3
    partitions = [TopicPartitions(topic="orders", partitions=[0, 1])]
    (outcome,) = client.call(ELECT_LEADERS, ElectLeadersRequest(topic_partitions=partitions)).replica_election_results
    assert [result.error_code for result in outcome.partition_result] == [84, 3]
    assert client.call(ELECT_LEADERS, ElectLeadersRequest(topic_partitions=None)).replica_election_results == ()


def test_partitions_are_described_page_by_page(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("a", partitions=3)
    store.topic("b", partitions=2)
    pages = []
    cursor = None
    while cursor is not None or not pages:
        request = DescribeTopicPartitionsRequest(topics=(), response_partition_limit=2, cursor=cursor)
        page = client.call(DESCRIBE_TOPIC_PARTITIONS, request)
        pages.append(
            [(topic.name, partition.partition_index) for topic in page.topics for partition in topic.partitions]
        )
        assert page.topics[0].partitions[0].eligible_leader_replicas == ()  # the Java client fails at null
        cursor = page.next_cursor
    assert pages == [[("a", 0), ("a", 1)], [("a", 2), ("b", 0)], [("b", 1)]]
    missing = client.call(DESCRIBE_TOPIC_PARTITIONS, DescribeTopicPartitionsRequest(topics=[Named(name="x")])).topics[0]
    assert missing.error_code == 3
    assert missing.topic_id == NO_UUID


def test_sizes_and_producers_are_described(client: WireClient, store: kafkalite.Store) -> None:
    store.topic("orders", partitions=2)
    batch = sent(b"one", b"two", producer_id=7, producer_epoch=0, base_sequence=0)
    produce(client, "orders", batch)
    filtered_request = DescribeLogDirsRequest(topics=[DescribableLogDirTopic(topic="orders", partitions=[0])])
    size = padded_size(len(batch))  # Kafka reports the size on disk too. Here, that includes the frame.
    for request, sizes in ((filtered_request, [size]), (DescribeLogDirsRequest(topics=None), [size, 0])):
        (directory,) = client.call(DESCRIBE_LOG_DIRS, request).results
        assert [partition.partition_size for partition in directory.topics[0].partitions] == sizes
    request = DescribeProducersRequest(topics=[TopicRequest(name="orders", partition_indexes=[0, 1, 2])])
    first, second, third = client.call(DESCRIBE_PRODUCERS, request).topics[0].partitions
    assert [(producer.producer_id, producer.last_sequence) for producer in first.active_producers] == [(7, 1)]
    assert second.active_producers == ()
    assert third.error_code == 3


@pytest.mark.parametrize("node_id", [0, 7])
def test_the_broker_has_the_id_that_it_is_given(store: kafkalite.Store, node_id: int) -> None:
    confluent = pytest.importorskip("confluent_kafka.admin")
    with kafkalite.serve(store, port=0, node_id=node_id) as server:
        client = confluent.AdminClient({"bootstrap.servers": server.bootstrap, "log_level": 0})
        client.create_topics([confluent.NewTopic("t", 1, replica_assignment=[[node_id]])])["t"].result(60)
        metadata = client.list_topics(timeout=60)
        partition = metadata.topics["t"].partitions[0]
        assert {*metadata.brokers, metadata.controller_id, partition.leader, *partition.replicas, *partition.isrs} == {
            node_id
        }
        (settings,) = client.describe_configs([confluent.ConfigResource("broker", str(node_id))]).values()
        assert {settings.result(60)[name].value for name in ("node.id", "broker.id")} == {str(node_id)}
        with kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
            remote.topic("t").append(b"a")
            with remote.consumer_group("g", "t") as group:
                assert [record.value for record in group.poll(timeout=60)] == [b"a"]
            assert [broker.node_id for broker in remote.admin.brokers()] == [node_id]

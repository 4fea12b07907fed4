"""Scenarios of administration: the cluster, topics, ACLs, quotas and users."""

from typing import Any

from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.records import kafka_v2
from tests.kit.differential.constants import (
    ACL_ANY,
    ACL_UNKNOWN,
    BROKER_CONFIG,
    CLIENT_METRICS_CONFIG,
    GROUP_CONFIG,
    GROUP_COORDINATOR,
    OPERATION_ALL,
    OPERATION_READ,
    PATTERN_LITERAL,
    PATTERN_MATCH,
    PATTERN_PREFIXED,
    PERMISSION_ALLOW,
    PERMISSION_DENY,
    RESOURCE_CLUSTER,
    RESOURCE_GROUP,
    RESOURCE_TOPIC,
    SCRAM_SHA_256,
    SHARE_COORDINATOR,
    TOPIC_CONFIG,
    TRANSACTION_COORDINATOR,
)
from tests.kit.differential.logs import filled, missing, producing
from tests.kit.differential.probe import NOON, SHARE_PARTITION_KEY, UNKNOWN_ID, Fields, Probe, Topic, batch, versions

SOFTWARE: Fields = {"client_software_name": "probe", "client_software_version": "1.0"}
UNKNOWN_BROKER = 7
INVALID_TYPE = 3
"""No endpoint, coordinator, match of a quota, or resource with settings has this type."""


def cluster(probe: Probe) -> None:
    """Ask what a client asks when it connects: for APIs, brokers, coordinators and authentication."""
    response = probe.call("ApiVersions", **SOFTWARE)
    for api in response.api_keys:
        probe.keep(f"key {api.api_key}", "ApiVersions", None, api)
    for feature in (*response.supported_features, *response.finalized_features):
        probe.keep(f"{type(feature).__name__} {feature.name}", "ApiVersions", None, feature)
    for name in ("", "a b", "-a"):
        response = probe.call("ApiVersions", client_software_name=name, client_software_version="1.0")
        probe.keep(f"error code for software {name!r}", "ApiVersions", None, response.error_code)

    for version in versions("DescribeCluster"):
        probe.ask("valid", "DescribeCluster", version, include_cluster_authorized_operations=version > 0)
    # Endpoint type 0 means unknown, and 2 asks for the controllers.
    for kind in (0, 2, INVALID_TYPE):
        probe.ask(f"endpoint type {kind}", "DescribeCluster", endpoint_type=kind)

    for version in versions("FindCoordinator"):
        key_types = [GROUP_COORDINATOR]
        if version > 0:
            key_types += [TRANSACTION_COORDINATOR, SHARE_COORDINATOR, INVALID_TYPE]
        for kind in key_types:
            probe.ask(f"type {kind}", "FindCoordinator", version, key_type=kind, key="k", coordinator_keys=["k", ""])
    probe.ask("no keys", "FindCoordinator")
    probe.ask("share partition", "FindCoordinator", key_type=SHARE_COORDINATOR, coordinator_keys=[SHARE_PARTITION_KEY])

    for version in versions("DescribeQuorum"):
        probe.ask("other topic", "DescribeQuorum", version, topics=[{"topic_name": "other", "partitions": [{}]}])

    for version in versions("SaslHandshake"):
        probe.ask("without SASL", "SaslHandshake", version, on=f"handshake {version}", mechanism="PLAIN")
    probe.ask("without SASL", "SaslAuthenticate", on="authenticate", auth_bytes=b"\0a\0b")


def metadata(probe: Probe) -> None:
    """Describe topics, their partitions and their directories, and elect leaders."""
    topic = filled(probe)
    flags = {"include_cluster_authorized_operations": True, "include_topic_authorized_operations": True}
    for version in versions("Metadata"):
        probe.ask("by name", "Metadata", version, topics=[{"name": topic.name}] * 2, **flags)

    cases: dict[str, list[Fields]] = {
        "none": [],
        "unknown": [{"name": probe.name("missing")}],
        "invalid": [{"name": "a b"}, {"name": ""}],
        "by id": [{"name": None, "topic_id": topic.id}],
        "unknown id": [{"name": None, "topic_id": UNKNOWN_ID}],
        "id and another name": [{"name": "other", "topic_id": topic.id}],
        "internal": [{"name": "__consumer_offsets"}],
    }
    # Kafka creates `__consumer_offsets` when a client first asks for a group's coordinator.
    probe.call("FindCoordinator", coordinator_keys=["k"])
    for label, entries in cases.items():
        # Version 9 has no topic ids.
        has_id = any("topic_id" in entry for entry in entries)
        case_versions = (11, 13) if has_id else (9, 11, 13)
        for version in case_versions:
            probe.ask(label, "Metadata", version, topics=entries, allow_auto_topic_creation=False)
    probe.ask("unknown with operations", "Metadata", topics=cases["unknown"], allow_auto_topic_creation=False, **flags)
    probe.ask("invalid and created", "Metadata", topics=cases["invalid"])
    probe.ask("created", "Metadata", topics=[{"name": probe.name("new")}])

    other_topic = probe.topic(3)
    both_topics = [topic.with_(), other_topic.with_()]
    for limit in (0, 1, 2, 3, 5):
        probe.ask(f"limit {limit}", "DescribeTopicPartitions", topics=both_topics, response_partition_limit=limit)
    for label, name, partition in (
        ("valid", other_topic.name, 1),
        ("beyond", other_topic.name, 9),
        ("negative", other_topic.name, -1),
        ("foreign", "x", 0),
    ):
        cursor = {"topic_name": name, "partition_index": partition}
        probe.ask(f"{label} cursor", "DescribeTopicPartitions", topics=both_topics, cursor=cursor)
    probe.ask("unknown", "DescribeTopicPartitions", topics=[missing(probe).with_(), {"name": "a b"}])

    partitions = [topic.with_(partitions=[0, 1, 2]), missing(probe).with_(partitions=[0])]
    for version in versions("DescribeLogDirs"):
        probe.ask("some", "DescribeLogDirs", version, topics=partitions)
    probe.ask("none", "DescribeLogDirs", topics=[])

    for version in versions("ElectLeaders"):
        probe.ask("preferred", "ElectLeaders", version, topic_partitions=partitions)
    probe.ask("unclean", "ElectLeaders", election_type=1, topic_partitions=partitions)


def topics(probe: Probe) -> None:
    """Create, grow and delete topics, in valid and invalid ways."""
    topic = probe.topic(2, "a.b")
    node = probe.call("DescribeCluster").brokers[0].broker_id
    _create_topics(probe, topic, node)
    _create_partitions(probe, topic, node)
    _delete_topics(probe, topic)


def _create_topics(probe: Probe, topic: Topic, node: int) -> None:
    """Create topics beside `topic`, whose name ends with `a.b`. `node` is the broker's id."""

    def create(label: str, *changes: Fields, version: int = 4, **fields: Any) -> None:
        """Send one request with a new topic for each change to a valid entry."""
        entries = [{"name": probe.name(), "num_partitions": 1, "replication_factor": 1} | change for change in changes]
        probe.ask(label, "CreateTopics", version, topics=entries, **fields)

    def assigned(*brokers: list[int], first: int = 0) -> Fields:
        """Return the fields that assign these brokers to each partition, from partition `first` on."""
        assignments = [{"partition_index": index, "broker_ids": ids} for index, ids in enumerate(brokers, first)]
        return {"num_partitions": -1, "replication_factor": -1, "assignments": assignments}

    for name in ("num_partitions", "replication_factor"):
        for value in (-2, -1, 0, 2):
            create(f"{name} {value}", {name: value})

    names = {"empty": "", "dot": ".", "dots": "..", "space": "a b", "taken": topic.name, "colliding": probe.name("a_b")}
    # The longest valid name has 249 characters.
    for length in (249, 250):
        names[f"{length} long"] = probe.name("x").ljust(length, "x")
    for label, name in names.items():
        response = probe.call("CreateTopics", topics=[{"name": name, "num_partitions": 1, "replication_factor": 1}])
        probe.keep(f"error code of a name that is {label}", "CreateTopics", None, response.topics[0].error_code)

    duplicate = {"name": probe.name("twice")}
    create("twice", duplicate, duplicate)
    create("taken", {"name": topic.name}, version=7)
    create("taken and invalid", {"name": topic.name, "num_partitions": 0})
    create("validate only", {}, validate_only=True)
    create("too many partitions", {"num_partitions": 10_001})

    create("assigned", assigned([node], [node]))
    create("assigned with a count", assigned([node]) | {"num_partitions": 1})
    create("assigned with a factor", assigned([node]) | {"replication_factor": 1})
    create("assigned from 1", assigned([node], first=1))
    for label, brokers in {"nobody": [], "a stranger": [UNKNOWN_BROKER], "one broker twice": [node, node]}.items():
        create(f"assigned to {label}", assigned(brokers))
        growth = topic.with_(count=3, assignments=[{"broker_ids": brokers}])
        probe.ask(f"assigned to {label}", "CreatePartitions", topics=[growth], timeout_ms=30_000, validate_only=True)


def _create_partitions(probe: Probe, topic: Topic, node: int) -> None:
    """Grow a topic that has two partitions. `node` is the broker's id."""
    growths = {
        **{f"count {count}": [topic.with_(count=count, assignments=None)] for count in (-1, 0, 1, 2, 3)},
        "twice": [topic.with_(count=5, assignments=None)] * 2,
        "too few assignments": [topic.with_(count=9, assignments=[{"broker_ids": [node]}])],
        "unknown": [missing(probe).with_(count=2, assignments=None)],
    }
    for label, entries in growths.items():
        probe.ask(label, "CreatePartitions", topics=entries, timeout_ms=30_000)


def _delete_topics(probe: Probe, topic: Topic) -> None:
    # The newest version has `topics`, with names or ids, in place of `topic_names`.
    for version in versions("DeleteTopics")[:-1]:
        names = [probe.topic().name, probe.name("missing")]
        probe.ask("by name", "DeleteTopics", version, topic_names=names, timeout_ms=30_000)

    by_name = {"name": topic.name, "topic_id": NO_UUID}
    by_id = {"topic_id": topic.id}
    deletions = {
        "neither": [{"topic_id": NO_UUID}],
        "both": [topic.with_()],
        "name twice": [by_name] * 2,
        "id twice": [by_id] * 2,
        "name and id": [by_name, by_id],
        "unknown id": [{"topic_id": UNKNOWN_ID}],
        "by id": [by_id],
        "again": [by_name],
    }
    for label, entries in deletions.items():
        probe.ask(label, "DeleteTopics", topics=entries, timeout_ms=30_000)


def acls(probe: Probe) -> None:
    """Create, describe and delete ACLs, with one field changed at a time."""
    name = probe.name("acl")
    acl = {
        "resource_type": RESOURCE_TOPIC,
        "resource_name": name,
        "principal": "User:a",
        "host": "*",
        "operation": OPERATION_READ,
        "permission_type": PERMISSION_ALLOW,
    }
    changes: list[Fields] = [
        {},
        {"resource_pattern_type": PATTERN_PREFIXED},
        {"permission_type": PERMISSION_DENY},
        {"resource_type": RESOURCE_GROUP},
        {"resource_type": RESOURCE_CLUSTER},
        {"resource_type": ACL_ANY},
        {"resource_name": ""},
        {"resource_pattern_type": PATTERN_MATCH},
        {"principal": "a"},
        {"operation": ACL_ANY},
        {"permission_type": ACL_ANY},
        {"operation": ACL_UNKNOWN},
        {"resource_type": ACL_UNKNOWN},
    ]
    for change in changes:
        probe.ask(str(change), "CreateAcls", creations=[acl | change])
    probe.ask("again", "CreateAcls", 1, creations=[acl])

    acl_filter = {
        "resource_type_filter": ACL_ANY,
        "resource_name_filter": name,
        "pattern_type_filter": ACL_ANY,
        "principal_filter": None,
        "host_filter": None,
        "operation": ACL_ANY,
        "permission_type": ACL_ANY,
    }
    filter_changes: list[Fields] = [
        {},
        {"pattern_type_filter": PATTERN_MATCH},
        {"pattern_type_filter": PATTERN_LITERAL},
        {"permission_type": PERMISSION_DENY},
        {"principal_filter": "User:b"},
        {"resource_type_filter": RESOURCE_GROUP},
        {"operation": OPERATION_ALL},
        {"operation": ACL_UNKNOWN},
    ]
    for change in filter_changes:
        probe.ask(str(change), "DescribeAcls", **acl_filter | change)

    # The unchanged filter comes last, because it would leave nothing for the others to delete.
    for change in reversed(filter_changes):
        probe.ask(str(change), "DeleteAcls", filters=[acl_filter | change])


def quotas(probe: Probe) -> None:
    """Alter and describe quotas, in valid and invalid ways."""
    user = {"entity_type": "user", "entity_name": probe.name("quota")}
    client = {"entity_type": "client-id", "entity_name": probe.name("quota")}
    rate = {"key": "producer_byte_rate", "value": 1e6}
    entries: dict[str, tuple[list[Fields], list[Fields]]] = {
        "user": ([user], [rate]),
        "client": ([client], [rate]),
        "both": ([user, client], [rate]),
        "no entity": ([], [rate]),
        "type twice": ([user, user], [rate]),
        "unknown type": ([user | {"entity_type": "x"}], [rate]),
        "empty name": ([user | {"entity_name": ""}], [rate]),
        "unknown key": ([user], [rate | {"key": "x"}]),
        "key twice": ([user], [rate, rate]),
        "remove": ([client], [rate | {"remove": True}]),
        **{f"value {value}": ([user], [rate | {"value": value}]) for value in (-1.0, 0.0, 1.5)},
    }
    for label, (entity, operations) in entries.items():
        probe.ask(label, "AlterClientQuotas", entries=[{"entity": entity, "ops": operations}])

    exact = {"entity_type": "user", "match": probe.name("quota")}
    filters: dict[str, list[Fields]] = {
        "exact": [exact],
        "twice": [exact, exact],
        "no name": [exact | {"match": None}],
        "unknown type": [exact | {"entity_type": "x"}],
        "unknown match": [exact | {"match_type": INVALID_TYPE}],
        "default with a name": [exact | {"match_type": 1}],
    }
    for label, components in filters.items():
        for is_strict in (False, True):
            probe.ask(f"{label}, strict {is_strict}", "DescribeClientQuotas", components=components, strict=is_strict)


def users(probe: Probe) -> None:
    """Alter and describe SCRAM credentials. Only the last request is a valid change."""
    api = "AlterUserScramCredentials"
    name = probe.name("user")
    valid = {
        "name": name,
        "mechanism": SCRAM_SHA_256,
        "iterations": 4096,
        "salt": b"salt" * 4,
        "salted_password": bytes(range(32)),
    }

    for change in ({"name": ""}, {"mechanism": 0}, {"mechanism": 3}, {"iterations": 4095}, {"iterations": 16_385}):
        probe.ask(str(change), api, upsertions=[valid | change])
    probe.ask("twice", api, upsertions=[valid, valid])
    probe.ask("unknown user", api, deletions=[{"name": name, "mechanism": SCRAM_SHA_256}])
    probe.ask("deleted and added", api, deletions=[{"name": name, "mechanism": SCRAM_SHA_256}], upsertions=[valid])

    probe.ask("unknown", "DescribeUserScramCredentials", users=[{"name": name}])
    probe.ask("twice", "DescribeUserScramCredentials", users=[{"name": name}] * 2)
    probe.ask("all", "DescribeUserScramCredentials", users=None)

    short_salt = valid | {"name": probe.name("short-salt"), "salt": b"salt"}
    probe.ask("valid", api, upsertions=[valid, short_salt])


def settings(probe: Probe) -> None:
    """Compare the shapes of the responses about settings. `tests.kit.settings_script` compares the values."""
    topic = probe.topic(segment_ms="600000")
    group = probe.name()

    resources = {
        "topic": (TOPIC_CONFIG, topic.name, "segment.ms", "700000"),
        "invalid value": (TOPIC_CONFIG, topic.name, "segment.ms", "x"),
        "unknown setting": (TOPIC_CONFIG, topic.name, "x", "1"),
        "unknown topic": (TOPIC_CONFIG, probe.name("missing"), "segment.ms", "1"),
        "group": (GROUP_CONFIG, group, "share.delivery.count.limit", "3"),
    }
    for label, (kind, name, key, value) in resources.items():
        resource = {"resource_type": kind, "resource_name": name}
        for api in ("AlterConfigs", "IncrementalAlterConfigs"):
            probe.ask(label, api, resources=[resource | {"configs": [{"name": key, "value": value}]}])
        for version in (1, 4):
            entries = [resource | {"configuration_keys": [key]}]
            probe.ask(label, "DescribeConfigs", version, resources=entries, include_synonyms=True)

    defaults = (
        (TOPIC_CONFIG, topic.name, "max.message.bytes"),
        (GROUP_CONFIG, group, "share.auto.offset.reset"),
        (GROUP_CONFIG, group, "share.isolation.level"),
    )
    for kind, name, key in defaults:
        entries = [{"resource_type": kind, "resource_name": name, "configuration_keys": [key]}]
        probe.ask(f"default of {key}", "DescribeConfigs", resources=entries)

    probe.ask("client metrics", "ListConfigResources", 0)
    for kind in (BROKER_CONFIG, CLIENT_METRICS_CONFIG, INVALID_TYPE):
        probe.ask(f"type {kind}", "ListConfigResources", resource_types=[kind])

    under_replicated_topic = probe.topic(min_insync_replicas="2")
    probe.ask("too few replicas", "Produce", **producing(under_replicated_topic, batch()))

    timestamp_deltas = [0, 2**50, 0]
    payload = kafka_v2.pack([b"v"] * 3, None, timestamp_deltas)
    future_batch = batch(3, payload=payload, max_timestamp=NOON + max(timestamp_deltas))
    probe.ask("future timestamp", "Produce", **producing(topic, future_batch))

    strict_topic = probe.topic(message_timestamp_before_max_ms="1000")
    probe.ask("old timestamps", "Produce", **producing(strict_topic, batch(2)))


def maintenance(probe: Probe) -> None:
    """Reassign and move partitions, update features, and use delegation tokens."""
    for label, topic in {"known": probe.topic(), "unknown": missing(probe)}.items():
        for replicas in ([1], None, [UNKNOWN_BROKER]):
            entries = [topic.with_(partitions=[{"replicas": replicas}])]
            probe.ask(f"{label} to {replicas}", "AlterPartitionReassignments", topics=entries)
        probe.ask(label, "ListPartitionReassignments", topics=[topic.with_(partition_indexes=[0])])
        probe.ask(label, "AlterReplicaLogDirs", dirs=[{"path": "/elsewhere", "topics": [topic.with_(partitions=[0])]}])

    for feature in ("group.version", "x"):
        updates = [{"feature": feature, "max_version_level": 1}]
        probe.ask(feature, "UpdateFeatures", feature_updates=updates, validate_only=True)

    for action in ("Create", "Renew", "Expire", "Describe"):
        probe.ask("disabled", f"{action}DelegationToken")


SCENARIOS = {
    scenario.__name__: scenario for scenario in (cluster, metadata, topics, acls, quotas, users, settings, maintenance)
}

"""Scenarios of administration: the cluster, topics, ACLs, quotas and users."""

from typing import Any

from kafkalite.formats.records import kafka_v2
from tests.kit.differential.logs import filled, missing, producing
from tests.kit.differential.probe import NOON, UNKNOWN_ID, Fields, Probe, batch, versions

SOFTWARE: Fields = {"client_software_name": "probe", "client_software_version": "1.0"}


def cluster(probe: Probe) -> None:
    response = probe.call("ApiVersions", **SOFTWARE)
    for one in response.api_keys:
        probe.keep(f"key {one.api_key}", "ApiVersions", None, one)
    for one in (*response.supported_features, *response.finalized_features):
        probe.keep(f"{type(one).__name__} {one.name}", "ApiVersions", None, one)
    for name in ("", "a b", "-a"):
        response = probe.call("ApiVersions", client_software_name=name, client_software_version="1.0")
        probe.keep(f"error code for software {name!r}", "ApiVersions", None, response.error_code)
    for version in versions("DescribeCluster"):
        probe.ask("valid", "DescribeCluster", version, include_cluster_authorized_operations=bool(version))
    for kind in (0, 2, 3):
        probe.ask(f"endpoint type {kind}", "DescribeCluster", endpoint_type=kind)
    for version in versions("FindCoordinator"):
        for kind in (0, 1, 2, 3) if version else (0,):
            probe.ask(f"type {kind}", "FindCoordinator", version, key_type=kind, key="k", coordinator_keys=["k", ""])
    probe.ask("no keys", "FindCoordinator")
    probe.ask("share partition", "FindCoordinator", key_type=2, coordinator_keys=["g:BwcHBwcHBwcHBwcHBwcHBw:0"])
    for version in versions("DescribeQuorum"):
        probe.ask("other topic", "DescribeQuorum", version, topics=[{"topic_name": "other", "partitions": [{}]}])
    for version in versions("SaslHandshake"):
        probe.ask("without SASL", "SaslHandshake", version, on=f"handshake {version}", mechanism="PLAIN")
    probe.ask("without SASL", "SaslAuthenticate", on="authenticate", auth_bytes=b"\0a\0b")


def metadata(probe: Probe) -> None:
    topic = filled(probe)
    for version in versions("Metadata"):
        flags = {"include_cluster_authorized_operations": True, "include_topic_authorized_operations": True}
        probe.ask("by name", "Metadata", version, topics=[{"name": topic.name}] * 2, **flags)
    wanted: dict[str, list[Fields] | None] = {
        "none": [],
        "unknown": [{"name": probe.name("missing")}],
        "invalid": [{"name": "a b"}, {"name": ""}],
        "by id": [{"name": None, "topic_id": topic.id}],
        "unknown id": [{"name": None, "topic_id": UNKNOWN_ID}],
        "id and another name": [{"name": "other", "topic_id": topic.id}],
        "internal": [{"name": "__consumer_offsets"}],
    }
    probe.call("FindCoordinator", coordinator_keys=["k"])
    for label, topics in wanted.items():
        for version in (9, 11, 13)[label.count("id") > label.count("invalid") :]:
            probe.ask(label, "Metadata", version, topics=topics, allow_auto_topic_creation=False)
    probe.ask("unknown with operations", "Metadata", topics=wanted["unknown"], allow_auto_topic_creation=False, **flags)
    probe.ask("invalid and created", "Metadata", topics=wanted["invalid"])
    probe.ask("created", "Metadata", topics=[{"name": probe.name("new")}])
    other = probe.topic(3)
    both = [topic.with_(), other.with_()]
    for limit in (0, 1, 2, 3, 5):
        probe.ask(f"limit {limit}", "DescribeTopicPartitions", topics=both, response_partition_limit=limit)
    for label, name, number in (
        ("valid", other.name, 1),
        ("beyond", other.name, 9),
        ("negative", other.name, -1),
        ("foreign", "x", 0),
    ):
        probe.ask(
            f"{label} cursor",
            "DescribeTopicPartitions",
            topics=both,
            cursor={"topic_name": name, "partition_index": number},
        )
    probe.ask("unknown", "DescribeTopicPartitions", topics=[missing(probe).with_(), {"name": "a b"}])
    partitions = [topic.with_(partitions=[0, 1, 2]), missing(probe).with_(partitions=[0])]
    for version in versions("DescribeLogDirs"):
        probe.ask("some", "DescribeLogDirs", version, topics=partitions)
    probe.ask("none", "DescribeLogDirs", topics=[])
    for version in versions("ElectLeaders"):
        probe.ask("preferred", "ElectLeaders", version, topic_partitions=partitions)
    probe.ask("unclean", "ElectLeaders", election_type=1, topic_partitions=partitions)


def topics(probe: Probe) -> None:
    def create(label: str, *entries: Fields, version: int = 4, **fields: Any) -> None:
        wanted = [{"name": probe.name(), "num_partitions": 1, "replication_factor": 1} | one for one in entries]
        probe.ask(label, "CreateTopics", version, topics=wanted, **fields)

    def assigned(*brokers: list[int], first: int = 0) -> Fields:
        assignments = [{"partition_index": at, "broker_ids": ids} for at, ids in enumerate(brokers, first)]
        return {"num_partitions": -1, "replication_factor": -1, "assignments": assignments}

    topic, node = probe.topic(2, "a.b"), probe.call("DescribeCluster").brokers[0].broker_id
    for name in ("num_partitions", "replication_factor"):
        for value in (-2, -1, 0, 2):
            create(f"{name} {value}", {name: value})
    names = {"empty": "", "dot": ".", "dots": "..", "space": "a b", "taken": topic.name, "colliding": probe.name("a_b")}
    for label, name in (names | {f"{size} long": probe.name("x").ljust(size, "x") for size in (249, 250)}).items():
        response = probe.call("CreateTopics", topics=[{"name": name, "num_partitions": 1, "replication_factor": 1}])
        probe.keep(f"error code of a name that is {label}", "CreateTopics", None, response.topics[0].error_code)
    create("twice", *[{"name": probe.name("twice")}] * 2)
    create("taken", {"name": topic.name}, version=7)
    create("taken and invalid", {"name": topic.name, "num_partitions": 0})
    create("validate only", {}, validate_only=True)
    create("too many partitions", {"num_partitions": 10_001})
    create("assigned", assigned([node], [node]))
    create("assigned with a count", assigned([node]) | {"num_partitions": 1})
    create("assigned with a factor", assigned([node]) | {"replication_factor": 1})
    create("assigned from 1", assigned([node], first=1))
    for label, brokers in {"nobody": [], "a stranger": [7], "one broker twice": [node, node]}.items():
        create(f"assigned to {label}", assigned(brokers))
        growth = topic.with_(count=3, assignments=[{"broker_ids": brokers}])
        probe.ask(f"assigned to {label}", "CreatePartitions", topics=[growth], timeout_ms=30_000, validate_only=True)
    growths = {
        **{f"count {count}": [topic.with_(count=count, assignments=None)] for count in (-1, 0, 1, 2, 3)},
        "twice": [topic.with_(count=5, assignments=None)] * 2,
        "too few assignments": [topic.with_(count=9, assignments=[{"broker_ids": [node]}])],
        "unknown": [missing(probe).with_(count=2, assignments=None)],
    }
    for label, growth_list in growths.items():
        probe.ask(label, "CreatePartitions", topics=growth_list, timeout_ms=30_000)
    for version in versions("DeleteTopics")[:-1]:
        probe.ask(
            "by name",
            "DeleteTopics",
            version,
            topic_names=[probe.topic().name, probe.name("missing")],
            timeout_ms=30_000,
        )
    by_name, by_id = {"name": topic.name, "topic_id": bytes(16)}, {"topic_id": topic.id}
    deletions = {
        "neither": [{"topic_id": bytes(16)}],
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
    name = probe.name("acl")
    valid = {
        "resource_type": 2,
        "resource_name": name,
        "principal": "User:a",
        "host": "*",
        "operation": 3,
        "permission_type": 3,
    }
    matching = {
        "resource_type_filter": 1,
        "resource_name_filter": name,
        "pattern_type_filter": 1,
        "principal_filter": None,
        "host_filter": None,
        "operation": 1,
        "permission_type": 1,
    }
    changes: list[Fields] = [
        {},
        {"resource_pattern_type": 4},
        {"permission_type": 2},
        {"resource_type": 3},
        {"resource_type": 4},
        {"resource_type": 1},
        {"resource_name": ""},
        {"resource_pattern_type": 2},
        {"principal": "a"},
        {"operation": 1},
        {"permission_type": 1},
        {"operation": 0},
        {"resource_type": 0},
    ]
    for change in changes:
        probe.ask(str(change), "CreateAcls", creations=[valid | change])
    probe.ask("again", "CreateAcls", 1, creations=[valid])
    filters: list[Fields] = [
        {},
        {"pattern_type_filter": 2},
        {"pattern_type_filter": 3},
        {"permission_type": 2},
        {"principal_filter": "User:b"},
        {"resource_type_filter": 3},
        {"operation": 2},
        {"operation": 0},
    ]
    for change in filters:
        probe.ask(str(change), "DescribeAcls", **matching | change)
    for change in reversed(filters):
        probe.ask(str(change), "DeleteAcls", filters=[matching | change])


def quotas(probe: Probe) -> None:
    user, client = ({"entity_type": kind, "entity_name": probe.name("quota")} for kind in ("user", "client-id"))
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
    components: dict[str, list[Fields]] = {
        "exact": [exact],
        "twice": [exact, exact],
        "no name": [exact | {"match": None}],
        "unknown type": [exact | {"entity_type": "x"}],
        "unknown match": [exact | {"match_type": 3}],
        "default with a name": [exact | {"match_type": 1}],
    }
    for label, some in components.items():
        for is_strict in (False, True):
            probe.ask(f"{label}, strict {is_strict}", "DescribeClientQuotas", components=some, strict=is_strict)


def users(probe: Probe) -> None:
    name, api = probe.name("user"), "AlterUserScramCredentials"
    valid = {"name": name, "mechanism": 1, "iterations": 4096, "salt": b"salt" * 4, "salted_password": bytes(range(32))}
    for change in ({"name": ""}, {"mechanism": 0}, {"mechanism": 3}, {"iterations": 4095}, {"iterations": 16_385}):
        probe.ask(str(change), api, upsertions=[valid | change])
    probe.ask("twice", api, upsertions=[valid, valid])
    probe.ask("unknown user", api, deletions=[{"name": name, "mechanism": 1}])
    probe.ask("deleted and added", api, deletions=[{"name": name, "mechanism": 1}], upsertions=[valid])
    probe.ask("unknown", "DescribeUserScramCredentials", users=[{"name": name}])
    probe.ask("twice", "DescribeUserScramCredentials", users=[{"name": name}] * 2)
    probe.ask("all", "DescribeUserScramCredentials", users=None)
    short_salt = valid | {"name": probe.name("short-salt"), "salt": b"salt"}
    probe.ask("valid", api, upsertions=[valid, short_salt])


def settings(probe: Probe) -> None:
    """The shapes of the responses. `tests.kit.settings_script` compares each setting's values."""
    topic, group = probe.topic(segment_ms="600000"), probe.name()
    resources = {
        "topic": (2, topic.name, "segment.ms", "700000"),
        "invalid value": (2, topic.name, "segment.ms", "x"),
        "unknown setting": (2, topic.name, "x", "1"),
        "unknown topic": (2, probe.name("missing"), "segment.ms", "1"),
        "group": (32, group, "share.delivery.count.limit", "3"),
    }
    for label, (kind, name, key, value) in resources.items():
        resource = {"resource_type": kind, "resource_name": name}
        for api in ("AlterConfigs", "IncrementalAlterConfigs"):
            probe.ask(label, api, resources=[resource | {"configs": [{"name": key, "value": value}]}])
        for version in (1, 4):
            wanted = [resource | {"configuration_keys": [key]}]
            probe.ask(label, "DescribeConfigs", version, resources=wanted, include_synonyms=True)
    defaults = (
        (2, topic.name, "max.message.bytes"),
        (32, group, "share.auto.offset.reset"),
        (32, group, "share.isolation.level"),
    )
    for kind, name, key in defaults:
        wanted = [{"resource_type": kind, "resource_name": name, "configuration_keys": [key]}]
        probe.ask(f"default of {key}", "DescribeConfigs", resources=wanted)
    probe.ask("client metrics", "ListConfigResources", 0)
    for kind in (4, 16, 3):
        probe.ask(f"type {kind}", "ListConfigResources", resource_types=[kind])
    probe.ask("too few replicas", "Produce", **producing(probe.topic(min_insync_replicas="2"), batch()))
    mixed = batch(3, payload=kafka_v2.pack([b"v"] * 3, None, [0, 2**50, 0]), max_timestamp=NOON + 2**50)
    probe.ask("future timestamp", "Produce", **producing(topic, mixed))
    probe.ask("old timestamps", "Produce", **producing(probe.topic(message_timestamp_before_max_ms="1000"), batch(2)))


def maintenance(probe: Probe) -> None:
    topic = probe.topic()
    for label, one in {"known": topic, "unknown": missing(probe)}.items():
        for replicas in ([1], None, [7]):
            wanted = [one.with_(partitions=[{"replicas": replicas}])]
            probe.ask(f"{label} to {replicas}", "AlterPartitionReassignments", topics=wanted)
        probe.ask(label, "ListPartitionReassignments", topics=[one.with_(partition_indexes=[0])])
        probe.ask(label, "AlterReplicaLogDirs", dirs=[{"path": "/elsewhere", "topics": [one.with_(partitions=[0])]}])
    for feature in ("group.version", "x"):
        updates = [{"feature": feature, "max_version_level": 1}]
        probe.ask(feature, "UpdateFeatures", feature_updates=updates, validate_only=True)
    for action in ("Create", "Renew", "Expire", "Describe"):
        probe.ask("disabled", f"{action}DelegationToken")


SCENARIOS = {one.__name__: one for one in (cluster, metadata, topics, acls, quotas, users, settings, maintenance)}

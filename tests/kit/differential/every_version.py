"""Valid requests in every version, for the APIs whose other scenarios use only some versions."""

from tests.kit.differential import groups, transactions
from tests.kit.differential.admin import SOFTWARE
from tests.kit.differential.constants import ACL_ANY, OPERATION_READ, PERMISSION_ALLOW, RESOURCE_TOPIC, TOPIC_CONFIG
from tests.kit.differential.logs import filled, producing
from tests.kit.differential.probe import Fields, Probe, batch, versions

LEGACY_MESSAGES = bytes.fromhex("0000000000000000 0000000f d20cbff5 00 00 ffffffff 00000001 76")
"""A message set of magic 0 with one value, as Produce 0 to 2 carry it."""


def in_every_version(probe: Probe, api: str, **fields: object) -> None:
    """Send the same request in each version, on a connection of its own."""
    for version in versions(api):
        probe.ask("valid", api, version, on=f"{api} {version}", **fields)


def versions_of_groups(probe: Probe) -> None:
    topic = probe.topic(2)
    classic = groups.classic_in("stable", probe, topic)
    in_every_version(probe, "DescribeGroups", groups=[classic.group_id])
    consumer = groups.consumer_in("stable", probe, topic)
    in_every_version(probe, "ConsumerGroupDescribe", group_ids=[consumer.group_id])

    for version in versions("LeaveGroup"):
        probe.next_case()
        member = groups.classic_in("stable", probe, topic)
        # The older versions have one member id, and the newer ones an array of members.
        identity = {"member_id": member.member_id}
        probe.ask("valid", "LeaveGroup", version, group_id=member.group_id, **identity, members=[identity])

    for version in versions("DeleteGroups"):
        member = groups.classic_in("empty", probe, topic)
        probe.ask("valid", "DeleteGroups", version, groups_names=[member.group_id])


def versions_of_transactions(probe: Probe) -> None:
    topic = probe.topic()
    for api in ("AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"):
        for version in versions(api):
            probe.next_case()
            state = "ongoing" if api == "EndTxn" else "empty"
            producer = transactions.producer_in(state, transactions.V1, probe, topic, 0)
            requests: dict[str, Fields] = {
                "AddPartitionsToTxn": producer.adding(topic, 0),
                "AddOffsetsToTxn": producer._asdict() | {"group_id": producer.transactional_id},
                "EndTxn": producer.ending(commit=True),
            }
            probe.ask("valid", api, version, **requests[api])
            transactions.keep_description(probe, f"after {api} v{version}", producer)

    in_every_version(probe, "ListTransactions", producer_id_filters=[producer.producer_id])


def versions_of_administration(probe: Probe) -> None:
    topic = filled(probe)
    for version in versions("ApiVersions"):
        response = probe.call("ApiVersions", version, **SOFTWARE)
        probe.keep("error code", "ApiVersions", version, response.error_code)

    for version in versions("CreateTopics"):
        new_topic = {"name": probe.name(), "num_partitions": 1, "replication_factor": 1}
        (result,) = probe.call("CreateTopics", version, topics=[new_topic]).topics
        probe.keep("error code", "CreateTopics", version, result.error_code)
    for version in versions("CreatePartitions"):
        growth = topic.with_(count=3 + version, assignments=None)
        probe.ask("valid", "CreatePartitions", version, topics=[growth], timeout_ms=30_000)

    for version in versions("Produce")[:3]:
        probe.ask("old format", "Produce", version, **producing(topic, LEGACY_MESSAGES))
        probe.ask("new format", "Produce", version, **producing(topic, batch()))
    in_every_version(probe, "OffsetForLeaderEpoch", topics=[topic.with_(partitions=[{"leader_epoch": 0}])])

    resource = {"resource_type": TOPIC_CONFIG, "resource_name": topic.name}
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        in_every_version(probe, api, resources=[resource | {"configs": [{"name": "segment.ms", "value": "700000"}]}])
    in_every_version(probe, "DescribeConfigs", resources=[resource | {"configuration_keys": ["segment.ms"]}])

    acl = {
        "resource_type": RESOURCE_TOPIC,
        "resource_name": topic.name,
        "principal": "User:a",
        "host": "*",
        "operation": OPERATION_READ,
        "permission_type": PERMISSION_ALLOW,
    }
    acl_filter = {
        "resource_type_filter": RESOURCE_TOPIC,
        "resource_name_filter": topic.name,
        "principal_filter": None,
        "host_filter": None,
        "operation": ACL_ANY,
        "permission_type": ACL_ANY,
    }
    for version in versions("CreateAcls"):
        probe.ask("valid", "CreateAcls", version, creations=[acl])
        probe.ask("valid", "DescribeAcls", version, **acl_filter)
        probe.ask("valid", "DeleteAcls", version, filters=[acl_filter])

    user = {"entity_type": "user", "entity_name": probe.name("user")}
    rate = {"key": "producer_byte_rate", "value": 1e6}
    in_every_version(probe, "AlterClientQuotas", entries=[{"entity": [user], "ops": [rate]}])
    in_every_version(probe, "DescribeClientQuotas", components=[{"entity_type": "user", "match": user["entity_name"]}])

    in_every_version(probe, "AlterPartitionReassignments", topics=[topic.with_(partitions=[{"replicas": [1]}])])
    (directory,) = probe.call("DescribeLogDirs", topics=[]).results
    move = {"path": directory.log_dir, "topics": [topic.with_(partitions=[0])]}
    in_every_version(probe, "AlterReplicaLogDirs", dirs=[move])

    update = {"feature": "group.version", "max_version_level": 1}
    for version in versions("UpdateFeatures"):
        response = probe.call("UpdateFeatures", version, feature_updates=[update])
        probe.keep("error code", "UpdateFeatures", version, response.error_code)

    in_every_version(probe, "SaslAuthenticate", auth_bytes=b"\0a\0b")
    for action in ("Create", "Renew", "Expire", "Describe"):
        in_every_version(probe, f"{action}DelegationToken")


SCENARIOS = {
    scenario.__name__: scenario
    for scenario in (versions_of_groups, versions_of_transactions, versions_of_administration)
}

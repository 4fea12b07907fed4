"""Valid requests in every version, for the APIs whose other scenarios use only some versions."""

from tests.kit.differential import groups, transactions
from tests.kit.differential.admin import SOFTWARE
from tests.kit.differential.logs import filled, producing
from tests.kit.differential.probe import Fields, Probe, batch, versions

LEGACY_MESSAGES = bytes.fromhex("0000000000000000 0000000f d20cbff5 00 00 ffffffff 00000001 76")
"""A message set of magic 0 with one value, as Produce 0 to 2 carry it."""


def in_every_version(probe: Probe, api: str, **fields: object) -> None:
    for version in versions(api):
        probe.ask("valid", api, version, on=f"{api} {version}", **fields)


def versions_of_groups(probe: Probe) -> None:
    topic = probe.topic(2)
    in_every_version(probe, "DescribeGroups", groups=[groups.classic_in("stable", probe, topic).group_id])
    in_every_version(probe, "ConsumerGroupDescribe", group_ids=[groups.consumer_in("stable", probe, topic).group_id])
    for version in versions("LeaveGroup"):
        probe.next_case()
        group_id, member_id, _ = groups.classic_in("stable", probe, topic)
        leaving = {"member_id": member_id}
        probe.ask("valid", "LeaveGroup", version, group_id=group_id, **leaving, members=[leaving])
    for version in versions("DeleteGroups"):
        probe.ask("valid", "DeleteGroups", version, groups_names=[groups.classic_in("empty", probe, topic).group_id])


def versions_of_transactions(probe: Probe) -> None:
    topic = probe.topic()
    for api in ("AddPartitionsToTxn", "AddOffsetsToTxn", "EndTxn"):
        for version in versions(api):
            probe.next_case()
            producer = transactions.producer_in("ongoing" if api == "EndTxn" else "empty", False, probe, topic, 0)
            fields: Fields = {
                "AddPartitionsToTxn": producer.adding(topic, 0),
                "AddOffsetsToTxn": producer._asdict() | {"group_id": producer[0]},
                "EndTxn": producer._asdict() | {"committed": True},
            }[api]
            probe.ask("valid", api, version, **fields)
            probe.keep(f"after {api} v{version}", "DescribeTransactions", 0, transactions.described(probe, producer[0]))
    in_every_version(probe, "ListTransactions", producer_id_filters=[producer.producer_id])


def versions_of_administration(probe: Probe) -> None:
    topic, user = filled(probe), {"entity_type": "user", "entity_name": probe.name("user")}
    for version in versions("ApiVersions"):
        probe.keep("error code", "ApiVersions", version, probe.call("ApiVersions", version, **SOFTWARE).error_code)
    for version in versions("CreateTopics"):
        wanted = {"name": probe.name(), "num_partitions": 1, "replication_factor": 1}
        (created,) = probe.call("CreateTopics", version, topics=[wanted]).topics
        probe.keep("error code", "CreateTopics", version, created.error_code)
    for version in versions("CreatePartitions"):
        growth = topic.with_(count=3 + version, assignments=None)
        probe.ask("valid", "CreatePartitions", version, topics=[growth], timeout_ms=30_000)
    for version in versions("Produce")[:3]:
        probe.ask("old format", "Produce", version, **producing(topic, LEGACY_MESSAGES))
        probe.ask("new format", "Produce", version, **producing(topic, batch()))
    in_every_version(probe, "OffsetForLeaderEpoch", topics=[topic.with_(partitions=[{"leader_epoch": 0}])])
    resource = {"resource_type": 2, "resource_name": topic.name}
    for api in ("AlterConfigs", "IncrementalAlterConfigs"):
        in_every_version(probe, api, resources=[resource | {"configs": [{"name": "segment.ms", "value": "700000"}]}])
    in_every_version(probe, "DescribeConfigs", resources=[resource | {"configuration_keys": ["segment.ms"]}])
    acl = resource | {"principal": "User:a", "host": "*", "operation": 3, "permission_type": 3}
    matching = {
        "resource_type_filter": 2, "resource_name_filter": topic.name, "principal_filter": None, "host_filter": None,
        "operation": 1, "permission_type": 1,
    }  # fmt: skip
    for version in versions("CreateAcls"):
        probe.ask("valid", "CreateAcls", version, creations=[acl])
        probe.ask("valid", "DescribeAcls", version, **matching)
        probe.ask("valid", "DeleteAcls", version, filters=[matching])
    rate = {"key": "producer_byte_rate", "value": 1e6}
    in_every_version(probe, "AlterClientQuotas", entries=[{"entity": [user], "ops": [rate]}])
    in_every_version(probe, "DescribeClientQuotas", components=[{"entity_type": "user", "match": user["entity_name"]}])
    in_every_version(probe, "AlterPartitionReassignments", topics=[topic.with_(partitions=[{"replicas": [1]}])])
    (directory,) = probe.call("DescribeLogDirs", topics=[]).results
    moved = {"path": directory.log_dir, "topics": [topic.with_(partitions=[0])]}
    in_every_version(probe, "AlterReplicaLogDirs", dirs=[moved])
    for version in versions("UpdateFeatures"):
        updated = probe.call(
            "UpdateFeatures", version, feature_updates=[{"feature": "group.version", "max_version_level": 1}]
        )
        probe.keep("error code", "UpdateFeatures", version, updated.error_code)
    in_every_version(probe, "SaslAuthenticate", auth_bytes=b"\0a\0b")
    for action in ("Create", "Renew", "Expire", "Describe"):
        in_every_version(probe, f"{action}DelegationToken")


SCENARIOS = {one.__name__: one for one in (versions_of_groups, versions_of_transactions, versions_of_administration)}

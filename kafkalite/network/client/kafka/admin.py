"""Groups, users and ACLs of any Kafka cluster, through its admin API."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from typing import Any, Final, Literal, NoReturn

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaError, TopicPartition
from confluent_kafka import admin as kafka

from kafkalite import config, model
from kafkalite.backend import retry_note
from kafkalite.backend.acls import sorted_acls
from kafkalite.backend.credentials import ITERATIONS
from kafkalite.backend.offsets import group_not_found
from kafkalite.backend.protocols import Topics
from kafkalite.errors import (
    ConfigError,
    FencedMemberError,
    GroupNotEmptyError,
    GroupNotFoundError,
    KafkaliteError,
    StorePermissionError,
    UnknownTopicError,
)
from kafkalite.formats.codec.fields import Struct
from kafkalite.model import Acl, BrokerInfo, GroupInfo, GroupMember, GroupPartition
from kafkalite.network.client.connection import ClusterConnection, Retries
from kafkalite.network.client.dead_members import JOINING, LEAVE_SECONDS, leave_group
from kafkalite.network.client.failure import failure, unsupported
from kafkalite.network.client.kafka.cluster import KafkaCluster, config_changes
from kafkalite.network.client.kafka.reader import PartitionKey
from kafkalite.network.client.kafka.topics import known_settings
from kafkalite.network.protocol.acl_codes import ANYTHING, OPERATIONS, PATTERN_TYPES, PERMISSIONS, RESOURCE_TYPES
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.describe_acls import DESCRIBE_ACLS, DescribeAclsRequest, DescribeAclsResource
from kafkalite.network.protocol.apis.describe_user_scram_credentials import (
    DESCRIBE_USER_SCRAM_CREDENTIALS,
    DescribeUserScramCredentialsRequest,
)
from kafkalite.reports import CompactReport
from kafkalite.stats import DiskUsage, PartitionStats, Stats
from kafkalite.system.clock import Deadline
from kafkalite.system.network import host_and_port

NO_EPOCH: Final = -1
"""Kafka does not report a group's epoch to clients."""


SCRAM_MECHANISMS: Final = (kafka.ScramMechanism.SCRAM_SHA_256, kafka.ScramMechanism.SCRAM_SHA_512)
_OPERATION_NAMES: Final = {code: name for name, code in OPERATIONS.items()}
_RESOURCE_TYPE_NAMES: Final = {code: name for name, code in RESOURCE_TYPES.items()}
_PATTERN_TYPE_NAMES: Final = {code: name for name, code in PATTERN_TYPES.items()}
_PERMISSION_NAMES: Final = {code: name for name, code in PERMISSIONS.items()}


MetadataOf = Callable[[str], Mapping[PartitionKey, str]]
"""Returns the metadata of a group's committed offsets."""
MAX_ACL_FILTERS: Final = 50
"""The maximum number of filters in a DeleteAcls request.

A kafkalite server scans all ACLs once per filter. Small requests therefore keep it from exceeding the client's timeout.
"""


class KafkaAdmin:
    """The `Admin` of a Kafka cluster."""

    def __init__(self, cluster: KafkaCluster, topics: Topics, connection: ClusterConnection) -> None:
        self._connection = connection
        self._cluster = cluster
        self._topics = topics

    def cluster_id(self) -> str:
        return self._cluster.cluster_id

    def settings(self, *, may_block: bool = True) -> dict[str, Any]:
        raise unsupported(
            "store settings",
            "read a topic's settings in topic.settings, and use the cluster's own tools for all other settings",
        )

    def alter(self, settings: Mapping[str, Any]) -> None:
        raise unsupported(
            "store settings",
            "change a topic's settings with topic.alter(), and use the cluster's own tools for all other settings",
        )

    def flush(self, timeout: float | None) -> None:
        raise unsupported("flush()", "all in-sync replicas have every acknowledged record, so omit the call")

    def compact(self, purge: bool) -> CompactReport:
        raise unsupported("compact()", "its brokers clean their logs by themselves, and cannot be told to purge them")

    def stats(self) -> Stats:
        partitions = self.partition_stats(())
        return Stats(topics=len({partition.topic for partition in partitions}), partitions=len(partitions))

    def brokers(self) -> list[BrokerInfo]:
        metadata = self._cluster.with_retries(self._cluster.metadata)
        partitions = [partition for topic in metadata.topics.values() for partition in topic.partitions.values()]
        leaders = Counter(partition.leader for partition in partitions)
        replicas = Counter(node for partition in partitions for node in partition.replicas)
        in_sync = Counter(node for partition in partitions for node in partition.isrs)
        online = {node: host_and_port(broker.host, broker.port) for node, broker in metadata.brokers.items()}
        return [
            BrokerInfo(node, online.get(node), node in online, leaders[node], replicas[node], in_sync[node])
            for node in sorted({*online, *replicas})
        ]

    def disk_usage(self) -> DiskUsage:
        raise unsupported("disk_usage()", "use kafka-log-dirs.sh")

    def partition_stats(self, names: Sequence[str]) -> list[PartitionStats]:
        """Return only offsets: confluent-kafka cannot send DescribeLogDirs, and no API counts records."""
        stats = []
        for name in names or self._topics.names():
            try:
                topic = self._topics.get(name)
                bounds = self._topics.bounds(topic, range(topic.partition_count))
            except UnknownTopicError:
                if names:
                    raise
                continue
            for number, (start, end) in sorted(bounds.items()):
                stats.append(PartitionStats(name, number, start, end, records=0 if start == end else None))
        return stats

    def remote_access(self) -> NoReturn:
        raise unsupported("way to check the logins of other services", "use a kafkalite store or server")

    def ping(self) -> None:
        self._cluster.node_ids()

    # Groups

    def groups(self, group_ids: Sequence[str]) -> list[GroupInfo]:
        known = self._refuse_unknown(group_ids)
        if group_ids:
            return [self._group(group_id) for group_id in group_ids]

        groups = []
        for group_id in sorted(known):
            # Kafka lists all groups to a user who may describe the cluster, also those that this user may not describe.
            with suppress(StorePermissionError, GroupNotFoundError):
                groups.append(self._group(group_id))
        return groups

    def _group(self, group_id: str) -> GroupInfo:
        return _info(self._cluster, self._topics, self._describe(group_id), self._connection.offset_metadata)

    def _describe(self, group_id: str) -> Any:
        return self._cluster.request(f"describing group {group_id!r}", "describe_consumer_groups", [group_id])[group_id]

    def _refuse_unknown(self, group_ids: Sequence[str]) -> set[str]:
        """Raise `GroupNotFoundError` unless these groups exist. Return all groups that the user may list."""
        known = self._cluster.with_retries(lambda seconds: _names(self._cluster, seconds))
        for group_id in group_ids:
            if group_id not in known:
                with suppress(GroupNotFoundError):
                    self._describe(group_id)  # This raises `StorePermissionError` if the group is only hidden.
                raise group_not_found(group_id)
        return known

    def alter_offsets(self, group_id: str, offsets: Mapping[model.TopicPartition, int]) -> None:
        """Set the committed offsets of a group without members; raises `GroupNotEmptyError`."""
        if not offsets:
            return
        topic_partitions = [TopicPartition(*topic_partition, offset) for topic_partition, offset in offsets.items()]
        request = ConsumerGroupTopicPartitions(group_id, topic_partitions)

        what = f"altering offsets of group {group_id!r}"

        def alter(seconds: float) -> None:
            try:
                responses = self._cluster.request_once(
                    what, "alter_consumer_group_offsets", [request], request_timeout=seconds
                )
            except FencedMemberError as error:  # Kafka's error code for this case
                raise GroupNotEmptyError(f"{self._cluster.name}: group {group_id!r} has members: stop them") from error

            # A coordinator that is still loading also reports that for each partition.
            for result in responses[group_id].topic_partitions:
                if result.error is not None:
                    place = f"topic {result.topic!r}, partition {result.partition}"
                    raise failure(result.error, f"{self._cluster.name}: {what}, {place}")

        self._cluster.with_retries(alter)

    def alter_share_group_offsets(self, group_id: str, offsets: Mapping[model.TopicPartition, int]) -> None:
        raise unsupported("alter_share_group_offsets()", "use kafka-share-groups.sh --reset-offsets")

    def group_settings(self, group_id: str) -> dict[str, Any]:
        entries = self._cluster.configs(f"settings of group {group_id!r}", kafka.ResourceType.GROUP, group_id)
        source = kafka.ConfigSource.GROUP_CONFIG.value
        overrides = {entry.name: entry.value for entry in entries.values() if entry.source == source}
        return known_settings("group_config", overrides)

    def alter_group(self, group_id: str, changes: Mapping[str, Any]) -> None:
        texts = {
            name.replace("_", "."): None if value is None else config.as_text(value) for name, value in changes.items()
        }
        resource = config_changes(kafka.ResourceType.GROUP, group_id, texts)
        self._cluster.request(f"altering group {group_id!r}", "incremental_alter_configs", [resource])

        def is_visible() -> bool:
            settings = self.group_settings(group_id)
            return all(settings.get(name) == value for name, value in changes.items())

        self._cluster.await_change(is_visible, f"group {group_id!r}")

    def delete_group(self, group_id: str) -> None:
        """Delete a group; raises `GroupNotFoundError`, `GroupNotEmptyError`."""
        self._refuse_unknown([group_id])
        what = f"deleting group {group_id!r}"
        attempts = 0

        def delete(seconds: float) -> None:
            nonlocal attempts
            attempts += 1
            try:
                self._cluster.request_once(what, "delete_consumer_groups", [group_id], request_timeout=seconds)
            except GroupNotFoundError:
                if attempts == 1:  # otherwise an attempt that timed out may have deleted it
                    raise

        self._cluster.with_retries(delete)

    def renew_members(self, member_ids: Collection[str]) -> None:
        """The client library sends heartbeats from a thread that does not need the interpreter."""

    def remove_dead_members(self, group_id: str, member_ids: Collection[str]) -> None:
        """Leave the group for each member. If that fails, its session times out."""
        joined_ids = set(member_ids) - {JOINING}
        if not joined_ids:
            return

        def attempt(deadline: Deadline) -> None:
            is_offered = self._cluster.offers_consumer_protocol
            with closing(self._connection.open_coordinator(group_id, deadline)) as coordinator:
                leave_group(coordinator, group_id, joined_ids, deadline, offers_consumer_protocol=is_offered)

        with suppress(KafkaliteError):
            Retries(self._connection, LEAVE_SECONDS).run(attempt)

    # Users

    def users(self) -> list[str]:
        return sorted(self._credentials())

    def _credentials(self) -> dict[str, list[kafka.ScramMechanism]]:
        """Return each user's mechanisms. confluent-kafka's own call crashes the process if the broker refuses it."""
        # Null also means all users, but Apache Kafka never responds if it has to refuse that form of the request.
        request = DescribeUserScramCredentialsRequest(users=())
        response = self._call(DESCRIBE_USER_SCRAM_CREDENTIALS, request, version=0)
        for outcome in (response, *response.results):
            self._raise_if_failed(outcome, "listing users")
        return {
            result.user: [kafka.ScramMechanism(info.mechanism) for info in result.credential_infos]
            for result in response.results
        }

    def add_user(self, name: str, password: str) -> None:
        infos = [kafka.ScramCredentialInfo(mechanism, ITERATIONS) for mechanism in SCRAM_MECHANISMS]
        self._alter_user(name, [kafka.UserScramCredentialUpsertion(name, info, password.encode()) for info in infos])
        self._cluster.await_change(lambda: name in self._credentials(), f"user {name!r}")

    def delete_user(self, name: str) -> None:
        mechanisms = self._credentials().get(name)
        if mechanisms is None:
            raise ConfigError(f"there is no user {name!r} in {self._cluster.name}: store.admin.users() lists the names")
        self._alter_user(name, [kafka.UserScramCredentialDeletion(name, mechanism) for mechanism in mechanisms])
        self._cluster.await_change(lambda: name not in self._credentials(), f"user {name!r}")

    def _alter_user(self, name: str, changes: Sequence[object]) -> None:
        """Send one change per request to Kafka, but all together to kafkalite, which may then close the connection."""
        requests = [changes] if self._cluster.is_kafkalite else [[change] for change in changes]
        for request in requests:
            self._cluster.request_once(f"changing user {name!r}", "alter_user_scram_credentials", request)

    # ACLs

    def acls(self) -> list[Acl]:
        """List the ACLs. confluent-kafka's own call returns an empty list if the broker refuses it."""
        request = DescribeAclsRequest(
            resource_type_filter=ANYTHING,
            resource_name_filter=None,
            pattern_type_filter=ANYTHING,
            principal_filter=None,
            host_filter=None,
            operation=ANYTHING,
            permission_type=ANYTHING,
        )
        response = self._call(DESCRIBE_ACLS, request, DESCRIBE_ACLS.first)
        self._raise_if_failed(response, "listing ACLs")
        return sorted_acls(acl for resource in response.resources for acl in _acls_of(resource))

    def add_acls(self, acls: Sequence[Acl]) -> None:
        if acls:
            self._cluster.request("adding ACLs", "create_acls", [kafka.AclBinding(*_fields(acl)) for acl in set(acls)])
            self._cluster.await_change(lambda: set(acls) <= set(self.acls()), "the ACLs")

    def delete_acls(self, acls: Sequence[Acl]) -> None:
        if acls:
            filters = [kafka.AclBindingFilter(*_fields(acl)) for acl in set(acls)]
            for first in range(0, len(filters), MAX_ACL_FILTERS):
                self._cluster.request("deleting ACLs", "delete_acls", filters[first : first + MAX_ACL_FILTERS])
            self._cluster.await_change(lambda: set(acls).isdisjoint(self.acls()), "the ACLs")

    def clear_acls(self) -> None:
        raise unsupported("clear_acls()", "its broker configuration decides whether ACLs apply; use delete_acls()")

    # Requests without the client library

    def _call(self, api: Api, request: Struct, version: int) -> Any:
        if self._cluster.is_kafkalite:  # A follower of a replicated store may not have the latest change yet.
            return self._connection.call_leader(api, request, version)
        return self._connection.call_any(api, request, version)

    def _raise_if_failed(self, outcome: Any, what: str) -> None:
        """Raise the error of a response, or of a part of it."""
        if outcome.error_code:
            error = KafkaError(outcome.error_code, outcome.error_message or KafkaError(outcome.error_code).str())
            raise failure(error, f"{self._cluster.name}: {what}")


def _fields(acl: Acl) -> tuple[Any, ...]:
    """Return an ACL as the arguments of confluent-kafka's bindings and filters."""
    if acl.operation not in kafka.AclOperation.__members__:
        raise unsupported(f"{acl.operation} in its client library", "use kafka-acls.sh for this ACL")
    return (
        kafka.ResourceType(RESOURCE_TYPES[acl.resource_type]),
        acl.resource_name,
        kafka.ResourcePatternType[acl.pattern_type],
        acl.principal,
        acl.host,
        kafka.AclOperation[acl.operation],
        kafka.AclPermissionType[acl.permission],
    )


def _acls_of(resource: DescribeAclsResource) -> Iterator[Acl]:
    """Yield a resource's ACLs, except those with a resource type or an operation that `Acl` cannot name."""
    for entry in resource.acls:
        with suppress(KeyError):
            yield Acl(
                principal=entry.principal,
                operation=_OPERATION_NAMES[entry.operation],
                resource_type=_RESOURCE_TYPE_NAMES[resource.resource_type],
                resource_name=resource.resource_name,
                pattern_type=_PATTERN_TYPE_NAMES[resource.pattern_type],
                host=entry.host,
                permission=_PERMISSION_NAMES[entry.permission_type],
            )


def _names(cluster: KafkaCluster, seconds: float) -> set[str]:
    """Return the groups of all brokers. It is an error if one does not respond, because groups may be missing."""
    listed: Any = cluster.outcome(cluster.admin.list_consumer_groups(request_timeout=seconds), "listing groups")
    if listed.errors:
        raise failure(listed.errors[0], f"{cluster.name}: listing groups")
    return {group.group_id for group in listed.valid}


def _info(cluster: KafkaCluster, topics: Topics, group: Any, metadata_of: MetadataOf) -> GroupInfo:
    """Combine the library's description of a group with its committed offsets and its lag."""
    members = tuple(_member(member) for member in group.members)
    owners = {tuple(topic_partition): member.member_id for member in members for topic_partition in member.partitions}
    request = [ConsumerGroupTopicPartitions(group.group_id)]
    (response,) = cluster.request(f"offsets of {group.group_id!r}", "list_consumer_group_offsets", request).values()
    committed = {
        (entry.topic, entry.partition): entry.offset for entry in response.topic_partitions if entry.offset >= 0
    }
    metadata = metadata_of(group.group_id) if committed else {}

    partitions = []
    for name in sorted({topic_partition[0] for topic_partition in (*owners, *committed)}):
        try:
            topic = topics.get(name)
        except UnknownTopicError, StorePermissionError:  # It was deleted, or is hidden from this user.
            continue
        for number, (start, end) in topics.bounds(topic, range(topic.partition_count)).items():
            key = (name, number)
            offset = committed.get(key)
            lag = None
            text = ""
            if offset is not None:
                lag = max(0, end - offset)
                text = metadata.get(key, "")
            partition = GroupPartition(
                topic=name,
                partition=number,
                owner=owners.get(key),
                committed=offset,
                end=end,
                lag=lag,
                in_flight=None,
                start=start,
                metadata=text,
            )
            failed_attempts, error = retry_note.decode(text)
            partitions.append(partition._replace(failed_attempts=failed_attempts, error=error))

    state = group.state.name.capitalize()
    kind: Literal["Consumer", "Classic"] = "Consumer" if group.type.name.capitalize() == "Consumer" else "Classic"
    return GroupInfo(
        group_id=group.group_id,
        state=state,
        epoch=NO_EPOCH,
        assignor=group.partition_assignor,
        members=members,
        partitions=tuple(partitions),
        type=kind,
    )


def _member(member: Any) -> GroupMember:
    """Convert the library's description of a member. Its current assignment is also reported as its target."""
    topic_partitions = tuple(
        sorted(
            model.TopicPartition(assigned.topic, assigned.partition) for assigned in member.assignment.topic_partitions
        )
    )
    return GroupMember(
        member_id=member.member_id,
        client_id=member.client_id,
        host=member.host,
        instance_id=member.group_instance_id,
        epoch=NO_EPOCH,
        partitions=topic_partitions,
        target=topic_partitions,
    )

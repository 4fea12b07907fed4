"""Admin, version 1: calls a method of the backend protocols on the leader.

Only the methods in `METHODS` can be called. Each needs the permissions of the closest Kafka API. Decoding checks only
the types and sizes of arguments, so a handler validates their values, usually by calling the store's public method.
"""

import contextlib
import dataclasses
from collections.abc import Callable, Mapping, Sequence
from functools import cache, partial
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.api.topic import Topic
from kafkalite.backend.protocols import AccessPolicy, Admin, ReadBounds, RemoteAccess, Topics
from kafkalite.backend.scheduled import SUFFIX
from kafkalite.backend.topic_state import TopicState, check_name, with_strict_keys
from kafkalite.config import KIB
from kafkalite.errors import UnknownTopicError, UnsupportedError
from kafkalite.local.cleaning import delete_key
from kafkalite.local.groups.admin import list_groups
from kafkalite.local.read import key_list
from kafkalite.local.read.log_reader import (
    has_deletions,
    read_bounds,
    replacement_ends,
    settled_bounds,
    start_of_last,
)
from kafkalite.local.read.time_ranges import ranges_before
from kafkalite.model import AclOperation, BrokerInfo, GroupInfo, ResourceType, TopicPartition
from kafkalite.network.protocol.apis.admin import ADMIN, MAX_ARGUMENT_BYTES, AdminRequest, AdminResponse
from kafkalite.network.protocol.extension import ErrorDetails
from kafkalite.network.protocol.signatures import TopicDescription, TopicReference, signature_of
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.extensions import identified_topic, on_leader
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.network.server.logs.topics import MAX_QUOTED, PartitionBudget, check_may_trim, check_partition_count
from kafkalite.stats import DiskUsage, PartitionStats
from kafkalite.storage import catalog_changes, delayed
from kafkalite.storage.access.acls import read_acls, restriction
from kafkalite.storage.access.quotas import CONSUMER
from kafkalite.storage.access.users import first_credentials
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.loop.threads import MAINTENANCE, READS, SCANS
from kafkalite.system.network import host_and_port
from kafkalite.version import __version__

_PUBLIC_SETTINGS: Final = [name for name, setting in config.SETTINGS["topic"].items() if setting.is_public]


class Method(NamedTuple):
    """How the server runs a protocol method. Both functions take the `Call`, and then the method's arguments."""

    declaration: Callable[..., object]
    """The method of the backend protocol. Its name and annotations define the encoding."""
    authorize: Callable[..., None]
    """Raises `RefusalError` unless the client is authorized. It gets a topic as a `TopicReference`."""
    pool: str
    """The thread pool that runs it."""
    handler: Callable[..., object]
    """Returns the method's result. It gets a topic as a `TopicState`."""


@Endpoint(
    ADMIN,
    {"TOPIC": "DESCRIBE", "GROUP": "DESCRIBE"},
    MAINTENANCE,
    max_items=MAX_FILTERS,
    max_bytes=MAX_ARGUMENT_BYTES + 64 * KIB,
    quota=CONSUMER,
)
async def admin(request: AdminRequest, call: Call) -> AdminResponse:
    """Run one method."""
    method = METHODS.get(request.method)
    pool = READS if method is None else method.pool
    result = await on_leader(call, lambda: _run(method, request, call), pool)
    if isinstance(result, ErrorDetails):
        return AdminResponse(failure=result)
    return AdminResponse(result=result)


def _run(method: Method | None, request: AdminRequest, call: Call) -> bytes:
    """Decode the arguments, authorize the client, call the handler, and return the encoded result.

    A method that changes a topic returns the topic's new state, so that the client can update its own.
    """
    if method is None:
        name = repr(request.method)[:MAX_QUOTED]
        raise UnsupportedError(f"this server runs kafkalite {__version__}, which lacks the method {name}: upgrade it")

    signature = signature_of(method.declaration)
    sent = signature.decode_arguments(request.arguments)
    method.authorize(call, *sent)

    arguments = [_resolved(call, argument) for argument in sent]
    result = method.handler(call, *arguments)
    if signature.changes_topic:
        result = call.broker.engine.current(arguments[0])
    if isinstance(result, TopicState):
        result = _described(call, result)
    return signature.encode_result(result)


def _resolved(call: Call, argument: Any) -> Any:
    """Replace the references to topics in an argument by their states."""
    if isinstance(argument, TopicReference):
        return identified_topic(call, *argument)
    if isinstance(argument, list):
        return [_resolved(call, item) for item in argument]
    return argument


def _described(call: Call, topic: TopicState) -> TopicDescription:
    """Describe a topic. A client without DESCRIBE_CONFIGS sees only the public settings."""
    sees_all = call.allows("TOPIC", topic.name, "DESCRIBE_CONFIGS")
    names = topic.settings if sees_all else _PUBLIC_SETTINGS
    settings = {name: topic.settings[name] for name in names}
    return TopicDescription(
        topic.name,
        topic.topic_id,
        topic.created_ms,
        topic.is_unchosen,
        topic.log_ranges,
        settings,
        topic.added_start_offset,
    )


# Permissions


def _needs(operation: AclOperation, kind: ResourceType) -> Callable[..., None]:
    """Return the check of a permission on the cluster, or on the resources that the first argument names."""

    def authorize(call: Call, *arguments: Any) -> None:
        if kind == "CLUSTER":
            call.check(kind, operation=operation)
            return

        # The first argument is one name or topic, or a list of them.
        resources = arguments[0] if isinstance(arguments[0], list) else arguments[:1]
        for resource in resources:
            name = resource.name if isinstance(resource, TopicReference) else resource
            call.check(kind, name, operation)

    return authorize


def _may_list(_call: Call) -> None:
    """Any client may list topics. The result has only those that it may describe."""


def _may_create(call: Call, name: str, *_: object) -> None:
    call.check_creation(name)


def _may_choose_partitions(call: Call, topic: TopicReference, _partitions: int) -> None:
    """Choosing the partitions completes the topic's creation. After that, the call changes nothing."""
    call.check("TOPIC", topic.name, "DESCRIBE")
    if identified_topic(call, *topic).is_unchosen and not call.allows("TOPIC", topic.name, "ALTER"):
        call.check_creation(topic.name)


def _may_alter_topic(call: Call, topic: TopicReference, settings: Mapping[str, Any], partitions: int | None) -> None:
    if partitions is not None:
        call.check("TOPIC", topic.name, "ALTER")
    if settings or partitions is None:
        call.check("TOPIC", topic.name, "ALTER_CONFIGS")


def _may_alter_offsets(call: Call, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
    call.check("GROUP", group_id, "READ")
    for name in {partition.topic for partition in offsets}:
        call.check("TOPIC", name, "READ")


def _may_write(call: Call, *_: object) -> None:
    if not call.broker.authorizer.rules().allows_some(call.client, "WRITE", "TOPIC"):
        call.check("CLUSTER", operation="IDEMPOTENT_WRITE")


# Topics


def _public(call: Call, topic: TopicState) -> Topic[Any, Any]:
    """Return a topic as the store's public API has it, whose methods validate their arguments."""
    return call.broker.store.topic(topic.name, create=False)


def _topic_names(call: Call) -> list[str]:
    catalog_version = call.broker.engine.positions().catalog
    return [name for name in call.broker.topics.names() if call.allows("TOPIC", name, catalog_version=catalog_version)]


def _create_topic(call: Call, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
    """Create a topic, or return the existing one. With `partitions=None`, it has one until a client chooses."""
    check_name(name)
    with contextlib.suppress(UnknownTopicError):
        existing = call.broker.topics.find(name)
        call.check("TOPIC", name, "DESCRIBE")
        return existing

    count = 1
    if partitions is not None:
        count = check_partition_count(partitions)
    PartitionBudget(call.broker.topics).take(count)
    checked = config.given("topic", {}, settings)
    config.check_topic(checked)
    return catalog_changes.create_topic(call.broker.engine, name, partitions, with_strict_keys(checked))


def _choose_partitions(call: Call, topic: TopicState, partitions: int) -> None:
    if topic.is_unchosen:
        PartitionBudget(call.broker.topics).take(check_partition_count(partitions) - 1)
        catalog_changes.choose_partitions(call.broker.engine, topic, partitions)


def _alter_topic(call: Call, topic: TopicState, settings: Mapping[str, Any], partitions: int | None) -> None:
    if partitions is not None:
        PartitionBudget(call.broker.topics).take(topic.partitions_to_add(check_partition_count(partitions)))
    _public(call, topic).alter(partitions=partitions, config=settings)


def _delete_records(call: Call, topic: TopicState, before: Mapping[int, int]) -> None:
    check_may_trim(topic)
    _public(call, topic).delete_records(before)


def _read_bounds(
    call: Call, topics: Sequence[TopicState], partitions: Sequence[int] | None, is_committed: bool
) -> ReadBounds:
    """Look up each partition once, so that repeating a topic or a partition cannot multiply the work."""
    if not topics:
        return ReadBounds({}, 0)  # A client that may describe no topic must not learn how much the store has written.

    distinct_topics = {topic.name: topic for topic in topics}
    distinct_partitions = None if partitions is None else list(dict.fromkeys(partitions))
    return read_bounds(call.broker.engine, list(distinct_topics.values()), distinct_partitions, is_committed)


def _scheduled(call: Call, topic: TopicState, after: bytes) -> list[tuple[bytes, bytes]]:
    """Return the next page of a topic's scheduled records, after the row key `after`."""
    queue = delayed.queue_of(topic)
    return delayed.page(call.broker.engine, queue, after[: len(queue) + SUFFIX.size])


# Groups and the store


def _groups(call: Call, group_ids: Sequence[str]) -> list[GroupInfo]:
    """Describe the named groups, or all that the client may describe. Forbidden topics are omitted."""
    is_visible = cache(partial(call.allows, "TOPIC"))

    def visible(partitions: Sequence[Any]) -> tuple[Any, ...]:
        return tuple(partition for partition in partitions if is_visible(partition.topic))

    def filtered(group: GroupInfo) -> GroupInfo:
        members = (
            member._replace(partitions=visible(member.partitions), target=visible(member.target))
            for member in group.members
        )
        return group._replace(members=tuple(members), partitions=visible(group.partitions))

    if group_ids:
        return [filtered(group) for group in call.broker.store.admin.groups(*dict.fromkeys(group_ids))]
    return [filtered(group) for group in list_groups(call.broker.engine, partial(call.allows, "GROUP"))]


def _partition_stats(call: Call, names: Sequence[str]) -> list[PartitionStats]:
    """Describe the named topics, or all that the client may describe. The store counts each batch only once."""
    is_visible = cache(partial(call.allows, "TOPIC"))
    return [stats for stats in call.broker.store.admin.partition_stats(*names) if is_visible(stats.topic)]


def _disk_usage(call: Call) -> DiskUsage:
    """Measure the store, and name only the topics that the client may describe."""
    usage = call.broker.store.admin.disk_usage()
    visible_topics = {name: size for name, size in usage.topics.items() if call.allows("TOPIC", name)}
    return dataclasses.replace(usage, topics=visible_topics)


def _brokers(call: Call) -> list[BrokerInfo]:
    """Describe the brokers as the leader sees them. Each has a replica of every partition."""
    brokers = call.brokers
    partition_count = call.broker.store.admin.stats().partitions
    cluster = call.broker.cluster
    is_in_sync = {brokers.leader: True} if cluster is None else cluster.online_brokers()

    described = []
    for node_id, address in sorted(brokers.addresses.items()):
        is_online = node_id in is_in_sync
        led_count = partition_count if node_id == brokers.leader else 0
        in_sync_count = partition_count if is_in_sync.get(node_id) else 0
        described.append(
            BrokerInfo(node_id, host_and_port(*address), is_online, led_count, partition_count, in_sync_count)
        )
    return described


def _policy(call: Call, known_epoch: int) -> AccessPolicy:
    """Return whether clients must log in, and the ACLs. These are omitted if the catalog is at `known_epoch`."""

    def read(snapshot: Snapshot) -> AccessPolicy:
        catalog_version = snapshot.positions.catalog
        requires_login = call.broker.authorizer.had_users or bool(first_credentials(snapshot, 1))
        if catalog_version == known_epoch:
            return AccessPolicy(catalog_version, requires_login, ())
        acls = None if restriction(snapshot) is None else list(read_acls(snapshot))
        return AccessPolicy(catalog_version, requires_login, acls)

    return call.broker.engine.read(read)


# fmt: off
_ROWS: Final = (
    Method(Topics.names, _may_list, READS, _topic_names),
    Method(Topics.get, _needs("DESCRIBE", "TOPIC"), READS, handler=lambda call, name: call.broker.topics.find(name)),
    Method(Topics.current, _needs("DESCRIBE", "TOPIC"), READS, handler=lambda _, topic: topic),
    Method(Topics.settings, _needs("DESCRIBE_CONFIGS", "TOPIC"), READS, handler=lambda _, topic: topic.settings),
    Method(Topics.describe_settings, _needs("DESCRIBE_CONFIGS", "TOPIC"), READS,
           handler=lambda _, topic: config.describe_topic(topic.overrides)),
    Method(Topics.create, _may_create, MAINTENANCE, _create_topic),
    Method(Topics.choose_partitions, _may_choose_partitions, MAINTENANCE, _choose_partitions),
    Method(Topics.alter, _may_alter_topic, MAINTENANCE, _alter_topic),
    Method(Topics.delete, _needs("DELETE", "TOPIC"), MAINTENANCE,
           handler=lambda call, name: call.broker.store.delete_topic(call.broker.topics.find(name).name)),
    Method(Topics.delete_records, _needs("DELETE", "TOPIC"), MAINTENANCE, _delete_records),
    Method(Topics.delete_key, _needs("DELETE", "TOPIC"), MAINTENANCE,
           handler=lambda call, topic, key: delete_key(call.broker.engine, topic, key, call.charge)),
    Method(Topics.read_bounds, _needs("DESCRIBE", "TOPIC"), READS, _read_bounds),
    Method(Topics.settled_bounds, _needs("DESCRIBE", "TOPIC"), READS,
           handler=lambda call, topic: settled_bounds(call.broker.engine, topic)),
    Method(Topics.ranges_before, _needs("READ", "TOPIC"), READS,
           handler=lambda call, *arguments: ranges_before(call.broker.engine, *arguments)),
    Method(Topics.start_of_last, _needs("READ", "TOPIC"), READS,
           handler=lambda call, *arguments: start_of_last(call.broker.engine, *arguments)),
    Method(Topics.replacement_ends, _needs("DESCRIBE", "TOPIC"), READS,
           handler=lambda call, topic, starts: replacement_ends(call.broker.engine, topic, starts)),
    Method(Topics.has_deletions, _needs("READ", "TOPIC"), READS,
           handler=lambda call, *arguments: has_deletions(call.broker.engine, *arguments)),
    Method(Topics.keys, _needs("READ", "TOPIC"), READS,
           handler=lambda call, *arguments: key_list.page(call.broker.engine, *arguments)),
    Method(Topics.scheduled, _needs("READ", "TOPIC"), READS, _scheduled),
    Method(Topics.scheduled_count, _needs("DESCRIBE", "TOPIC"), SCANS,
           handler=lambda call, topic: delayed.count(call.broker.engine, topic)),
    Method(Admin.groups, _needs("DESCRIBE", "GROUP"), SCANS, _groups),
    Method(Admin.alter_offsets, _may_alter_offsets, MAINTENANCE,
           handler=lambda call, group_id, offsets: call.broker.store.admin.alter_offsets(group_id, offsets)),
    Method(Admin.alter_share_group_offsets, _may_alter_offsets, MAINTENANCE,
           handler=lambda call, group, offsets: call.broker.store.admin.alter_share_group_offsets(group, offsets)),
    Method(Admin.delete_group, _needs("DELETE", "GROUP"), MAINTENANCE,
           handler=lambda call, group_id: call.broker.store.admin.delete_group(group_id)),
    Method(Admin.settings, _needs("DESCRIBE_CONFIGS", "CLUSTER"), READS,
           handler=lambda call, _: call.broker.engine.settings()),
    Method(Admin.alter, _needs("ALTER_CONFIGS", "CLUSTER"), MAINTENANCE,
           handler=lambda call, settings: call.broker.store.alter(config=settings)),
    Method(Admin.flush, _may_write, MAINTENANCE, handler=lambda call, _: call.broker.engine.flush()),
    Method(Admin.compact, _needs("ALTER", "CLUSTER"), MAINTENANCE,
           handler=lambda call, purge: call.broker.store.compact(purge=purge)),
    Method(Admin.stats, _needs("DESCRIBE", "CLUSTER"), SCANS, handler=lambda call: call.broker.store.admin.stats()),
    Method(Admin.disk_usage, _needs("DESCRIBE", "CLUSTER"), SCANS, _disk_usage),
    Method(Admin.brokers, _needs("DESCRIBE", "CLUSTER"), SCANS, _brokers),
    Method(Admin.partition_stats, _needs("DESCRIBE", "TOPIC"), SCANS, _partition_stats),
    Method(Admin.clear_acls, _needs("ALTER", "CLUSTER"), MAINTENANCE,
           handler=lambda call: call.broker.store.admin.clear_acls()),
    Method(RemoteAccess.policy, _needs("DESCRIBE", "CLUSTER"), SCANS, _policy),
)
# fmt: on
METHODS: Final[Mapping[str, Method]] = {signature_of(method.declaration).name: method for method in _ROWS}

"""The extension APIs Lookup, Stats and Admin as functions. They raise the same errors as a local store.

A `TopicState` from here has the server's log ids, not partition numbers. A commit names its batches' logs.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Literal, cast

from kafkalite import config
from kafkalite.backend import Fetched, Source
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import RecordTooLargeError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.schemas.apis.admin import (
    ADMIN,
    MAX_ITEMS,
    Action,
    AdminRequest,
    AdminResponse,
    GroupDescription,
    PartitionName,
    PartitionOffset,
    Setting,
)
from kafkalite.formats.schemas.apis.lookup import LOOKUP, MAX_KEY_BYTES, LookupRequest, LookupResponse
from kafkalite.formats.schemas.apis.stats import STATS, StatsRequest
from kafkalite.model import BrokerInfo, GroupInfo, GroupMember, GroupPartition, TopicPartition
from kafkalite.remote.connection import DEFAULT_TIMEOUT, SILENCE_TIMEOUT, Connection
from kafkalite.stats import PartitionStats, Stats
from kafkalite.system.network import host_and_port

MAX_CHANGE_SECONDS: Final = 24 * 3600.0
"""How long the server may work on a change that reads a whole topic."""


def get(connection: Connection, source: Source, key: bytes, partition_of: Callable[[bytes], int]) -> Fetched | None:
    """Return the last record of a key, unless it is a tombstone. The topic is refreshed if it has more partitions."""
    partition, response = _lookup(connection, source.topic, key, partition_of, include_record=True)
    if response.records is None:
        return None
    header, columns = batch.decode(response.records)
    return Fetched(source, partition, columns, header.leader_epoch, header.is_log_append_time)


def key_end_offset(connection: Connection, topic: TopicState, partition: int, key: bytes) -> int | None:
    """Return the offset after a key's last record, even a tombstone.

    None means that the index lacks the key. The partition may still have records of it, if the key was deleted.
    """
    end = _lookup(connection, topic, key, lambda _: partition, include_record=False)[1].end_offset
    return None if end < 0 else end


def _lookup(
    connection: Connection, topic: TopicState, key: bytes, partition_of: Callable[[bytes], int], *, include_record: bool
) -> tuple[int, LookupResponse]:
    if len(key) > MAX_KEY_BYTES:
        raise RecordTooLargeError(f"a key of {len(key)} bytes cannot be looked up remotely: at most {MAX_KEY_BYTES}")
    while True:
        count = topic.partition_count
        partition = partition_of(key)
        if type(partition) is not int or not 0 <= partition < count:
            refresh(connection, topic).log_id(partition)  # raises UnknownPartitionError
            continue
        request = LookupRequest(
            name=topic.name, topic_id=topic.topic_id, partition=partition, record_key=key, include_record=include_record
        )
        response: LookupResponse = connection.call(LOOKUP, request)
        if response.partition_count == count:
            return partition, response
        refresh(connection, topic)


def stats(connection: Connection) -> Stats:
    """Return the statistics of the leader's store."""
    found = vars(connection.call(STATS, StatsRequest()).stats)
    known: dict[str, Any] = {name: value for name, value in found.items() if value != -1}
    return Stats(**known)


def brokers(connection: Connection) -> list[BrokerInfo]:
    """Return the brokers as the leader sees them, or none if the server is too old to report them."""
    response = connection.call(STATS, StatsRequest())
    count = response.stats.partitions
    return [
        BrokerInfo(
            one.node_id, host_and_port(one.host, one.port), one.is_online, count * one.is_leader, count,
            count * one.is_in_sync,
        )
        for one in response.brokers
    ]  # fmt: skip


def partition_stats(connection: Connection, names: Sequence[str]) -> list[PartitionStats]:
    """Return the statistics of the partitions of these topics, or of all that the client may describe."""
    if len(names) > MAX_ITEMS:
        raise UnsupportedError(f"{len(names)} topics are too many for one request: name at most {MAX_ITEMS}, or none")
    found = connection.call(STATS, StatsRequest(topics=names), silence=DEFAULT_TIMEOUT).partitions
    return [PartitionStats(**vars(one))._replace(records=None if one.records < 0 else one.records) for one in found]


# Topics


def topic_names(connection: Connection) -> list[str]:
    """Return the topics that the client may describe, sorted. An older server raises `UnsupportedError`."""
    return list(_call(connection, Action.LIST_TOPICS).topic_names)


def topic(connection: Connection, name: str) -> TopicState:
    """Return a topic's state. Without DESCRIBE_CONFIGS, settings that appends and reads do not need are defaults."""
    return TopicState(name, _topic_value(_call(connection, Action.DESCRIBE_TOPIC, name=name)), 0)


def refresh(connection: Connection, topic: TopicState, *, all_settings: bool = False) -> TopicState:
    """Update a topic's state in place. With `all_settings`, a missing DESCRIBE_CONFIGS is an error."""
    return _update(connection, Action.DESCRIBE_TOPIC_SETTINGS if all_settings else Action.DESCRIBE_TOPIC, topic)


def create_topic(connection: Connection, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
    """Create a topic, or return the existing one. Without `partitions`, it has one until `choose_partitions`."""
    response = _call(connection, Action.CREATE_TOPIC, name=name, partitions=partitions or -1, settings=_text(settings))
    return TopicState(name, _topic_value(response), 0)


def choose_partitions(connection: Connection, topic: TopicState, partitions: int) -> None:
    """Set the partition count of an empty topic, unless a client has chosen one before."""
    _update(connection, Action.CHOOSE_PARTITIONS, topic, partitions=partitions)


def alter_topic(connection: Connection, topic: TopicState, settings: Mapping[str, Any], partitions: int | None) -> None:
    """Change settings and add partitions, in one commit."""
    _update(
        connection, Action.ALTER_TOPIC, topic, partitions=partitions or -1, settings=_text(settings),
        is_slow=bool(settings.get("key_index")), is_idempotent=partitions is None,
    )  # fmt: skip


def scheduled(connection: Connection, topic: TopicState, after: bytes) -> list[tuple[bytes, bytes]]:
    """Return the next rows of a topic's scheduled records."""
    response = _call(connection, Action.LIST_SCHEDULED, name=topic.name, topic_id=topic.topic_id, after=after)
    return [(one.row_key, one.row_value) for one in response.scheduled]


def scheduled_count(connection: Connection, topic: TopicState) -> int:
    """Return the number of a topic's scheduled records."""
    return _call(connection, Action.COUNT_SCHEDULED, name=topic.name, topic_id=topic.topic_id).scheduled_count


def _update(connection: Connection, action: Action, topic: TopicState, **arguments: Any) -> TopicState:
    topic.update(_topic_value(_call(connection, action, name=topic.name, topic_id=topic.topic_id, **arguments)))
    return topic


def _topic_value(response: AdminResponse) -> dict[str, Any]:
    """Return a topic as its record in the catalog."""
    found = response.topic
    if found is None:
        raise UnsupportedError("the server's response has no topic: check that its version matches this client's")
    return {
        "id": found.topic_id,
        "created_ms": found.created_ms,
        "unchosen": found.is_unchosen,
        "logs": [[one.first, one.count] for one in found.layout.extents],
        "settings": _parsed("topic", response),
    }


# Groups


def groups(connection: Connection, group_ids: Sequence[str]) -> list[GroupInfo]:
    """Return these groups, or all that the client may describe."""
    found = {one.group_id: _group(one) for one in _call(connection, Action.DESCRIBE_GROUPS, group_ids=group_ids).groups}
    return [found[group_id] for group_id in group_ids or found]


def _group(group: GroupDescription) -> GroupInfo:
    def topic_partitions(names: Sequence[PartitionName]) -> tuple[TopicPartition, ...]:
        return tuple(TopicPartition(one.topic, one.partition) for one in names)

    def optional(value: int) -> int | None:
        return None if value < 0 else value

    members = tuple(
        GroupMember(
            one.member_id, one.client_id, one.host, one.instance_id, one.epoch, topic_partitions(one.partitions),
            topic_partitions(one.target),
        )
        for one in group.members
    )  # fmt: skip
    partitions = tuple(
        GroupPartition(
            one.topic, one.partition, one.owner, optional(one.committed), one.end, optional(one.lag),
            optional(one.in_flight), one.start, one.metadata, optional(one.delayed),
        )
        for one in group.partitions
    )  # fmt: skip
    kind = cast("Literal['Consumer', 'Classic', 'Share']", group.type)
    return GroupInfo(group.group_id, group.state, group.epoch, group.assignor, members, partitions, kind)


def alter_offsets(connection: Connection, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Set the offsets of a consumer group or share group without members, in one commit."""
    entries = [PartitionOffset(topic=name, partition=number, offset=at) for (name, number), at in offsets.items()]
    if len(entries) > MAX_ITEMS:
        raise UnsupportedError(f"{len(entries)} offsets are too many for one request: set at most {MAX_ITEMS} per call")
    _call(connection, Action.ALTER_OFFSETS, name=group_id, offsets=entries, is_idempotent=False)


def delete_group(connection: Connection, group_id: str) -> None:
    """Delete a consumer group or share group without members."""
    _call(connection, Action.DELETE_GROUP, name=group_id, is_idempotent=False)


# The store


def store_settings(connection: Connection) -> dict[str, Any]:
    """Return the store's settings."""
    return _parsed("store", _call(connection, Action.DESCRIBE_STORE))


def alter_store(connection: Connection, settings: Mapping[str, Any]) -> None:
    """Change the store's settings."""
    _call(connection, Action.ALTER_STORE, settings=_text(settings))
    connection.leader = None  # its limits may have changed


def flush(connection: Connection, timeout: float | None) -> None:
    """Wait at most `timeout` seconds until everything committed so far is on the server's disk."""
    connection.call(ADMIN, AdminRequest(action=Action.FLUSH), timeout)


def clear_acls(connection: Connection) -> None:
    """Delete all ACLs, and lift the restriction."""
    _call(connection, Action.CLEAR_ACLS)


def _call(
    connection: Connection, action: Action, *, is_idempotent: bool = True, is_slow: bool = False, **fields: Any
) -> AdminResponse:
    if is_slow:
        connection.call(ADMIN, AdminRequest(action=Action.DESCRIBE_TOPIC, name=fields["name"]))  # fails if it is down
    timeout = MAX_CHANGE_SECONDS if is_slow else DEFAULT_TIMEOUT
    silence = SILENCE_TIMEOUT if is_idempotent and not is_slow else timeout
    request = AdminRequest(action=action, **fields)
    response: AdminResponse = connection.call(
        ADMIN, request, timeout, is_idempotent=is_idempotent and not is_slow, silence=silence
    )
    return response


def _text(settings: Mapping[str, Any]) -> list[Setting]:
    return [Setting(name=name, value=config.as_text(value)) for name, value in settings.items()]


def _parsed(scope: config.Scope, response: AdminResponse) -> dict[str, Any]:
    """Return the settings that this version knows."""
    known = config.defaults(scope)
    return config.given(scope, {}, {one.name: one.value for one in response.settings if one.name in known})

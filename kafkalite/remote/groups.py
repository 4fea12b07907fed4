"""The consumer groups of a cluster, as `Store.groups` lists them."""

from collections.abc import Sequence
from typing import Any, Final

from confluent_kafka import ConsumerGroupTopicPartitions

from kafkalite import model
from kafkalite.errors import UnknownTopicError
from kafkalite.formats.schemas.internal_records import check_group_id
from kafkalite.local.groups.admin import not_found
from kafkalite.model import GroupInfo, GroupMember, GroupPartition
from kafkalite.remote.cluster import Cluster
from kafkalite.remote.failure import failure
from kafkalite.remote.reading import Place

NO_EPOCH: Final = -1
"""Clients are not told a group's epoch."""


def list_groups(cluster: Cluster, wanted: Sequence[str]) -> list[GroupInfo]:
    """The wanted consumer groups, or else all by name; raises `GroupNotFoundError`."""
    known = cluster.retried(lambda seconds: _names(cluster, seconds))
    for name in wanted:
        check_group_id(name)
        if name not in known:
            raise not_found(name)
    names = wanted or sorted(known)
    if not names:
        return []
    found = cluster.ask("describing groups", "describe_consumer_groups", list(set(names)))
    return [_info(cluster, found[name]) for name in names]


def _names(cluster: Cluster, seconds: float) -> set[str]:
    """The groups of all brokers. If one does not answer, some may be missing: that is an error."""
    listed: Any = cluster.outcome(cluster.admin.list_consumer_groups(request_timeout=seconds), "listing groups")
    if listed.errors:
        raise failure(listed.errors[0], f"{cluster.name}: listing groups")
    return {one.group_id for one in listed.valid}


def _info(cluster: Cluster, group: Any) -> GroupInfo:
    members = tuple(_member(one) for one in group.members)
    owners = {tuple(place): one.member_id for one in members for place in one.partitions}
    asked = [ConsumerGroupTopicPartitions(group.group_id)]
    (found,) = cluster.ask(f"offsets of {group.group_id!r}", "list_consumer_group_offsets", asked).values()
    offsets = {(one.topic, one.partition): one for one in found.topic_partitions if one.offset >= 0}
    partitions = []
    for name in sorted({place[0] for place in (*owners, *offsets)}):
        partitions += _partitions(cluster, name, owners, offsets)
    state, kind = group.state.name.capitalize(), group.type.name.capitalize()
    return GroupInfo(
        group.group_id, state, NO_EPOCH, group.partition_assignor, members, tuple(partitions),
        "Consumer" if kind == "Consumer" else "Classic",
    )  # fmt: skip


def _member(member: Any) -> GroupMember:
    places = tuple(sorted(model.TopicPartition(one.topic, one.partition) for one in member.assignment.topic_partitions))
    return GroupMember(
        member.member_id, member.client_id, member.host, member.group_instance_id, NO_EPOCH, places, places
    )


def _partitions(cluster: Cluster, name: str, owners: dict[Any, str], offsets: dict[Place, Any]) -> list[GroupPartition]:
    """A topic's partitions; none if it was deleted."""
    try:
        topic = cluster.topic(name)
    except UnknownTopicError:
        return []
    found = []
    for number, (start, end) in cluster.bounds(topic, range(topic.partition_count)).items():
        commit = offsets.get((name, number))
        at, metadata = (None, "") if commit is None else (commit.offset, _metadata(commit))
        lag = None if at is None else max(0, end - at)
        found.append(GroupPartition(name, number, owners.get((name, number)), at, end, lag, None, start, metadata))
    return found


def _metadata(commit: Any) -> str:
    """Return an offset's metadata. confluent-kafka reads it as a C string, and can return extra bytes after its end."""
    try:
        return str(commit.metadata or "")
    except UnicodeDecodeError as error:
        return error.object[: error.start].decode()

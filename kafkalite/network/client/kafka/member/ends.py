"""Decides whether a member has read everything up to the ends of a read, such as one with `until="end"`."""

from collections.abc import Iterable, Mapping
from itertools import chain

from kafkalite.errors import (
    GroupNotFoundError,
)
from kafkalite.network.client.kafka.member.client import GroupClient
from kafkalite.network.client.kafka.member.fetch_buffer import FetchBuffer
from kafkalite.network.client.kafka.member.partitions import OwnedPartition, OwnedPartitions
from kafkalite.network.client.kafka.member.topics import SubscribedTopics
from kafkalite.network.client.kafka.reader import (
    PartitionKey,
)


def is_at_ends(
    ends: Mapping[PartitionKey, int],
    client: GroupClient,
    topics: SubscribedTopics,
    partitions: OwnedPartitions,
    buffer: FetchBuffer,
) -> bool:
    """Return whether all records before these ends were delivered, and no partition is still to come."""
    ends = {key: end for key, end in ends.items() if key[0] in topics.end_ids}
    if any(_next_to_deliver(partition, buffer) < ends.get(partition.key, 0) for partition in partitions):
        return False

    owned = partitions.by_key.keys()
    is_complete = ends.keys() <= topics.original | owned
    if owned and is_complete and not client.config.is_worker:
        return True
    return not topics.names or _have_other_owners(ends.keys() - owned, client, topics)


def _next_to_deliver(partition: OwnedPartition, buffer: FetchBuffer) -> int:
    """Return a partition's next offset. Unlike its position, those of fetched records are past transaction markers."""
    if partition.key in buffer:
        return buffer.next_offset(partition.key)
    if partition.is_suspended and partition.moving_to is not None:
        return partition.moving_to
    return partition.position


def _have_other_owners(keys: Iterable[PartitionKey], client: GroupClient, topics: SubscribedTopics) -> bool:
    """Return whether the group is stable, and its other members have all of these partitions that still exist."""
    try:
        is_stable, members = client.describe_group()
    except GroupNotFoundError:  # this is its first member, and it has not joined yet
        return False
    has_joined = members.pop(client.member_id(), None) is not None
    taken = set(chain.from_iterable(members.values()))
    missing = {key[0] for key in keys if key[0] in topics.names and key not in taken}
    return has_joined and is_stable and all(map(topics.is_deleted, missing))

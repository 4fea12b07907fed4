"""Classic groups in the index, and the rule that a group id has one type at a time.

A classic group is one record, Kafka's `GroupMetadata`. Its members talk to a server, so they do not count while no
process serves the store. A consumer group is several records (`group_log`), and each of its members has a file. A group
may change its type:

- Recording a classic group removes the records of the consumer group with that id. It is refused while that group has
  members (`groups.admin`), unless the server moves them all to the classic group.
- A consumer group just adds its own records. So if both exist, the classic record is *superseded*. If it has members
  and a server is running, they still own their partitions. The consumer group then gets no target assignment until the
  server has moved them into it, and has deleted the record (`server.groups.migration`).

Offsets are the same records for both types, and are kept.
"""

from collections.abc import Sequence
from typing import Final

from kafkalite.errors import ConfigError
from kafkalite.formats.codec.consumer_protocol import ConsumerProtocolAssignment, SubscribedTopics, has_user_data
from kafkalite.formats.codec.group_records import (
    ClassicMember,
    ConsumerGroupMetadata,
    GroupMetadata,
    ShareGroupMetadata,
)
from kafkalite.formats.codec.internal_records import group_prefix
from kafkalite.local.groups.group_log import KINDS
from kafkalite.model import TopicPartition
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.state_records import find_record, records_of_kind

CONSUMER_TYPE: Final = "consumer"
"""The protocol type whose assignments are partitions."""
COOPERATIVE_STICKY: Final = "cooperative-sticky"
"""With this assignor, librdkafka returns each member's own user data in its assignment. No member needs it."""


def classic_group(snapshot: Snapshot, group_id: str) -> GroupMetadata | None:
    """Return the last record of a classic group, or None if there is no such group."""
    return None if is_superseded(snapshot, group_id) else last_record(snapshot, group_id)


def is_superseded(snapshot: Snapshot, group_id: str) -> bool:
    """Return whether a consumer group has this id."""
    return snapshot.state(OFFSETS_LOG, ConsumerGroupMetadata.key_of(group_id=group_id)) is not None


def last_record(snapshot: Snapshot, group_id: str) -> GroupMetadata | None:
    """Return the record of a classic group, even if it is superseded."""
    return find_record(snapshot, GroupMetadata, group_id=group_id)


def classic_groups(snapshot: Snapshot) -> list[GroupMetadata]:
    """Return the records of all classic groups, including superseded ones."""
    return list(records_of_kind(snapshot, GroupMetadata))


def records_of(snapshot: Snapshot, group: GroupMetadata) -> list[KeyedRecord]:
    """Return the records that write a classic group, and delete the consumer group with the same id."""
    tombstones: list[KeyedRecord] = []
    for kind in KINDS:
        prefix = group_prefix(kind, group.group_id)
        tombstones += [(key, None) for key, _ in snapshot.states(OFFSETS_LOG, prefix)]
    return [*tombstones, (group.key(), group.value())]


def served_members(engine: Engine, snapshot: Snapshot, group_id: str) -> Sequence[ClassicMember]:
    """Return the recorded members of a classic group, or none if no server is running."""
    group = last_record(snapshot, group_id)
    if group is None or not group.members or not engine.is_served():
        return ()
    return group.members


def refuse_other_type(engine: Engine, snapshot: Snapshot, group_id: str, *, may_upgrade: bool = False) -> None:
    """Raise `ConfigError` if the id belongs to a share group, or to a classic group with members.

    With `may_upgrade`, accept a classic group that can become a consumer group.
    """
    if snapshot.state(OFFSETS_LOG, ShareGroupMetadata.key_of(group_id=group_id)) is not None:
        raise ConfigError(
            f"the group {group_id!r} is a share group: a group has one type, so use another id for this one"
        )

    group = classic_group(snapshot, group_id)
    if group is None or not group.members or not engine.is_served():
        return
    if not may_upgrade:
        raise ConfigError(
            f"the group {group_id!r} has members that are Kafka clients with the classic protocol, such as "
            f"{group.members[0].member_id}: stop them, or use another group id"
        )
    check_upgrade(group)


def check_upgrade(group: GroupMetadata) -> None:
    """Raise `ConfigError` unless the members of a classic group are consumers that any assignor can serve."""
    try:
        if group.protocol_type != CONSUMER_TYPE:
            raise ValueError(f"their protocol type is {group.protocol_type!r}")
        for member in group.members:
            if member.subscription:
                SubscribedTopics.read(member.subscription)  # raises ValueError if the subscription is unreadable
            if member.assignment and has_user_data(member.assignment) and group.protocol != COOPERATIVE_STICKY:
                raise ValueError(f"their assignor {group.protocol!r} sends them data of its own")
    except ValueError as error:
        raise ConfigError(
            f"the group {group.group_id!r} has members with the classic protocol that cannot share it with other "
            f"consumers ({error}): stop them, or use another group id"
        ) from error


def assigned(group: GroupMetadata, assignment: bytes) -> tuple[TopicPartition, ...]:
    """Return the partitions in an assignment, or none if it is unreadable or of another protocol type."""
    if group.protocol_type != CONSUMER_TYPE or not assignment:
        return ()
    try:
        by_topic = ConsumerProtocolAssignment.read(assignment).partitions
    except ValueError:
        return ()
    partitions = [TopicPartition(topic, number) for topic, numbers in by_topic.items() for number in numbers]
    return tuple(sorted(partitions))

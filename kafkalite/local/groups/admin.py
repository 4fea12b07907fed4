"""Administration of consumer groups and share groups: list and describe them, change their offsets, delete them.

A description comes from one snapshot of the index, so it shows one moment. Offsets can be changed, and groups deleted,
only while a group has no members. This is decided under WRITE, so no member can join in between. Each call first
removes members whose process has died: if all members have crashed, no other process would.
"""

import contextlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, Literal

from kafkalite import config
from kafkalite.common.offsets import check_offset, group_not_found
from kafkalite.common.operation import Append, Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import GroupNotEmptyError, StoreBusyError
from kafkalite.formats.codec.group_records import (
    LOCAL_HOST,
    ConsumerGroupMetadata,
    ConsumerGroupTargetAssignmentMetadata,
    GroupMetadata,
    ShareGroupMemberMetadata,
)
from kafkalite.formats.codec.internal_records import OffsetCommit, OffsetCommits, check_group_id, group_prefix
from kafkalite.formats.codec.record import InternalRecord
from kafkalite.local.groups import classic_log, joined_topics
from kafkalite.local.groups.group_log import (
    KINDS,
    Committed,
    TopicLookup,
    belongs_to,
    committed,
    existing_topic,
    groups,
    load_live_group,
    offset_records,
    offsets_of,
)
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups import admin as share_groups
from kafkalite.local.share_groups.membership import group_epoch, is_share_group, live_members
from kafkalite.log import rarely
from kafkalite.model import GroupInfo, GroupMember, GroupPartition, TopicPartition
from kafkalite.storage import group_config, internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import records_of_kind

DESCRIBE_TIMEOUT: Final = 1.0
"""Seconds that a description waits for the write lock, to remove dead members."""
STATEMENT_GROUP: Final = re.compile(r"sql-.+-[0-9a-f]{12}")
"""The ids of the groups in which streaming SQL statements keep their progress."""

GroupType = Literal["Classic", "Consumer", "Share"]


def list_groups(engine: Engine, is_wanted: Callable[[str], bool] | None = None) -> list[GroupInfo]:
    """Return the groups that have or had members, or have offsets, sorted by name. One may have the empty id."""
    try_remove_dead(engine)
    return [_info(engine, name) for name in group_ids(engine) if is_wanted is None or is_wanted(name)]


def describe_group(engine: Engine, group_id: str) -> GroupInfo:
    """Describe one group. Raises `GroupNotFoundError` or `InvalidGroupIdError`."""
    check_group_id(group_id)
    try_remove_dead(engine, group_id)
    if not engine.read(_exists, group_id):
        raise group_not_found(group_id)
    return _info(engine, group_id)


def group_ids(engine: Engine) -> list[str]:
    """Return the ids of the groups that `list_groups` describes."""
    return engine.read(lambda snapshot: sorted({*groups(snapshot), *share_groups.share_groups(snapshot)}))


def group_type(snapshot: Snapshot, group_id: str) -> GroupType | None:
    """Return a group's type, or None if it does not exist. As in Kafka, a group that has only offsets is classic."""
    if is_share_group(snapshot, group_id):
        return "Share"
    if snapshot.state(OFFSETS_LOG, ConsumerGroupMetadata.key_of(group_id=group_id)) is not None:
        return "Consumer"
    return "Classic" if _exists(snapshot, group_id) else None


def outline(engine: Engine, group_id: str) -> GroupInfo | None:
    """Describe a group briefly, or return None if it does not exist.

    This omits `partitions`, whose lag is slow to compute, and the members of a share group.
    """

    def describe(snapshot: Snapshot) -> GroupInfo | None:
        if is_share_group(snapshot, group_id):
            state = "Stable" if live_members(snapshot, engine.member_files, group_id) else "Empty"
            return GroupInfo(group_id, state, group_epoch(snapshot, group_id), "", (), (), "Share")
        if not _exists(snapshot, group_id):
            return None
        classic = classic_log.classic_group(snapshot, group_id)
        if classic is not None:
            return _classic(engine, classic)
        return _embedded(*load_live_group(engine, snapshot, group_id))

    return engine.read(describe)


def alter_offsets(engine: Engine, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Atomically commit the next offsets to read for a group without members. The group need not exist yet.

    A share group restarts at these offsets: later records are redelivered even if they were acknowledged.

    Raises `GroupNotEmptyError`, `UnknownTopicError`, `UnknownPartitionError`, and `OffsetOutOfRangeError` for an offset
    outside of its partition.
    """
    check_group_id(group_id)
    remove_dead(engine, group_id)
    _check_offsets(engine, offsets)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        _refuse_members(engine, snapshot, group_id)
        if is_share_group(snapshot, group_id):
            topics = TopicLookup(snapshot)
            starts = {(existing_topic(topics, name), number): offset for (name, number), offset in offsets.items()}
            return share_groups.restart(engine, snapshot, group_id, starts)
        commits = {topic_partition: Committed(offset) for topic_partition, offset in offsets.items()}
        return _appends(offset_records(snapshot, group_id, commits))

    engine.decide(decide)


def record_join(engine: Engine, group_id: str, names: Iterable[str], may_read: Callable[[str], bool]) -> None:
    """Make a group that a client has joined count for `delete_finished`, in the topics that this client may read."""
    existing = engine.read(lambda snapshot: list(filter(None, map(snapshot.topic, set(names)))))
    topics = [one for one in existing if may_read(one.name)]

    def decide(snapshot: Snapshot) -> list[Append]:
        return _appends(joined_topics.add(snapshot, group_id, topics) if _exists(snapshot, group_id) else [])

    if engine.read(decide):
        engine.decide(decide, waits=False)


def _appends(records: list[KeyedRecord]) -> list[Append]:
    return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []


def alter_settings(engine: Engine, group_id: str, changes: Mapping[str, Any]) -> None:
    """Change a group's settings in one commit. Raises `ConfigError` if they would contradict each other."""

    def decide(snapshot: Snapshot) -> list[Append]:
        config.check_group(config.defaults("group_config"), group_config.overrides(snapshot, group_id), changes)
        return group_config.alter(snapshot, group_id, changes)

    engine.decide(decide)


def read_offsets(
    engine: Engine, group_id: str, wanted: Iterable[TopicPartition] | None = None
) -> dict[TopicPartition, Committed]:
    """Return a group's committed offsets for these partitions, or for all. Deleted topics are omitted."""

    def offsets(snapshot: Snapshot) -> dict[TopicPartition, Committed]:
        topics = TopicLookup(snapshot)
        named = (committed(snapshot, group_id, *one) for one in wanted or () if topics.named(one.topic))
        return {
            TopicPartition(one.topic, one.partition): Committed(one.offset, one.metadata, one.leader_epoch)
            for one in (records_of_kind(snapshot, OffsetCommit, group_id) if wanted is None else filter(None, named))
            if (topic := topics.named(one.topic)) is not None and belongs_to(one, topic)
        }

    return engine.read(offsets)


def delete_group(engine: Engine, group_id: str) -> None:
    """Delete a group without members and its offsets, in one commit.

    Raises `GroupNotFoundError`, `GroupNotEmptyError`.
    """
    check_group_id(group_id, may_be_empty=True)
    remove_dead(engine, group_id)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if not _exists(snapshot, group_id):
            raise group_not_found(group_id)
        _refuse_members(engine, snapshot, group_id)
        appends = _deletion(snapshot, group_id)
        if is_share_group(snapshot, group_id):
            appends += share_groups.forget(snapshot, group_id)
        return appends

    engine.decide(decide, priority=Priority.FREEING)


def delete_unused(engine: Engine, oldest_ms: int) -> int:
    """Delete the consumer groups that have had neither members nor commits since a time (KIP-211).

    Returns the number of keys that the groups had, offsets included.

    Share groups and the groups of `INSERT INTO … EMIT CHANGES` statements are kept, because they would otherwise repeat
    finished work.
    """
    remove_dead(engine)

    def is_unused(snapshot: Snapshot, group_id: str) -> bool:
        if STATEMENT_GROUP.fullmatch(group_id) or is_share_group(snapshot, group_id):
            return False
        is_old = all(used_ms < oldest_ms for used_ms in _activity_times(snapshot, group_id))
        return is_old and not _all_members(engine, snapshot, group_id)

    def decide(group_id: str, snapshot: WritableSnapshot) -> list[Append]:
        return _deletion(snapshot, group_id) if is_unused(snapshot, group_id) else []

    count = len(engine.read(Snapshot.state_keys, OFFSETS_LOG, b""))
    for group_id in engine.read(groups):
        if (
            engine.read(is_unused, group_id)
            and engine.decide(partial(decide, group_id), waits=False, priority=Priority.FREEING).appends
        ):
            rarely.info("group %r was deleted: it was not used for offsets_retention_minutes", group_id)
    return count


def _activity_times(snapshot: Snapshot, group_id: str) -> Iterator[int]:
    """Yield the times of a group's last membership change, and of each offset's commit."""
    targets = records_of_kind(snapshot, ConsumerGroupTargetAssignmentMetadata, group_id)
    yield from (one.assignment_timestamp_ms for one in targets)
    yield from (one.current_state_timestamp_ms for one in records_of_kind(snapshot, GroupMetadata, group_id))
    yield from (one.commit_timestamp_ms for one in records_of_kind(snapshot, OffsetCommit, group_id))


def _deletion(snapshot: Snapshot, group_id: str) -> list[Append]:
    """Return the records that delete a consumer group and its offsets."""
    return _appends([(key, None) for key in _keys(snapshot, group_id, joined_topics.JoinedTopics)])


def _keys(snapshot: Snapshot, group_id: str, *more: type[InternalRecord]) -> list[bytes]:
    kinds = OffsetCommit, GroupMetadata, *KINDS, *more
    return [key for kind in kinds for key in snapshot.state_keys(OFFSETS_LOG, group_prefix(kind, group_id))]


def delete_offsets(engine: Engine, group_id: str, topic_partitions: Iterable[TopicPartition]) -> None:
    """Delete a group's offsets for these partitions, in one commit. The group must have no members.

    A share group loses its delivery state for them. Raises `GroupNotFoundError` or `GroupNotEmptyError`.
    """
    check_group_id(group_id)
    remove_dead(engine, group_id)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if not _exists(snapshot, group_id):
            raise group_not_found(group_id)
        _refuse_members(engine, snapshot, group_id)
        if is_share_group(snapshot, group_id):
            topics = TopicLookup(snapshot)
            known = [(existing_topic(topics, name).topic_id, number) for name, number in topic_partitions]
            counted = [topics.identified(one) for one in dict(known) if group_id in snapshot.share_groups_of(one)]
            joined = _appends(joined_topics.add(snapshot, group_id, counted))
            return share_groups.forget_partitions(snapshot, group_id, known) + joined
        return _offset_deletion(snapshot, group_id, topic_partitions)

    engine.decide(decide, priority=Priority.FREEING)


def delete_unsubscribed_offsets(
    engine: Engine, group_id: str, topic_partitions: Collection[TopicPartition]
) -> set[str]:
    """Delete a group's offsets, except in topics to which a member of a consumer group subscribes. Return those."""
    remove_dead(engine, group_id)
    subscribed: set[str] = set()

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        group, _ = load_live_group(engine, snapshot, group_id)
        subscribed.clear()
        subscribed.update(name for member in group.members.values() for name in member.topics)
        return _offset_deletion(snapshot, group_id, [one for one in topic_partitions if one.topic not in subscribed])

    engine.decide(decide, priority=Priority.FREEING)
    return subscribed


def _offset_deletion(snapshot: Snapshot, group_id: str, topic_partitions: Iterable[TopicPartition]) -> list[Append]:
    """The group still counts for `delete_finished`, unless it consisted only of these offsets."""
    keys, commits = set(_keys(snapshot, group_id)), OffsetCommits(group_id)
    found = {key: name for name, number in topic_partitions if (key := commits.key(name, number)) in keys}
    if keys == found.keys():
        return _deletion(snapshot, group_id)
    joined = joined_topics.add(snapshot, group_id, map(snapshot.topic, set(found.values())))
    return _appends([*((key, None) for key in found), *joined])


def forget_topic(snapshot: WritableSnapshot, name: str, topic_id: bytes) -> list[Append]:
    """Remove what groups of both kinds have recorded of a topic that is being deleted."""
    return _appends([(key, None) for key in offsets_of(snapshot, name)]) + share_groups.forget_topic(snapshot, topic_id)


# Helpers


def remove_dead(engine: Engine, *group_ids: str) -> None:
    """Remove the members of processes that died, and commit the offsets that they had confirmed.

    With `group_ids`, only those groups are checked.
    """
    if not engine.is_read_only:
        heartbeat_service(engine).remove_dead_members(group_ids=group_ids)


def try_remove_dead(engine: Engine, *group_ids: str) -> None:
    """Like `remove_dead`, but skip it if the write lock is busy. Descriptions omit dead members anyway."""
    if not engine.is_read_only:
        with contextlib.suppress(StoreBusyError):
            heartbeat_service(engine).remove_dead_members(DESCRIBE_TIMEOUT, group_ids=group_ids)


def _info(engine: Engine, group_id: str) -> GroupInfo:
    is_queue = engine.read(lambda snapshot: is_share_group(snapshot, group_id))
    return _share_info(engine, group_id) if is_queue else _consumer_info(engine, group_id)


def _share_info(engine: Engine, group_id: str) -> GroupInfo:

    def describe(snapshot: Snapshot) -> tuple[list[ShareGroupMemberMetadata], set[TopicState | None], int]:
        topics = TopicLookup(snapshot)
        members = live_members(snapshot, engine.member_files, group_id)
        found = {topics.named(name) for member in members for name in member.subscribed_topic_names}
        found |= {topics.identified(topic_id) for topic_id in share_groups.topic_ids(snapshot, group_id)}
        return members, found, group_epoch(snapshot, group_id)

    members, found, epoch = engine.read(describe)
    states = sorted(filter(None, found), key=lambda topic: topic.name)
    bounds = {topic: log_reader.bounds(engine, topic, range(topic.partition_count)) for topic in states}
    partitions = [
        GroupPartition(
            key.topic.name, key.partition, None, one.start_offset, one.end, one.unfinished, one.in_flight,
            bounds[key.topic].get(key.partition, (0, 0))[0], delayed=one.delayed,
        )
        for key, one in share_groups.progress(engine, group_id, states)
    ]  # fmt: skip
    described = []
    for member in members:
        names = member.subscribed_topic_names
        topic_partitions = tuple(TopicPartition(one.topic, one.partition) for one in partitions if one.topic in names)
        host = member.client_host or LOCAL_HOST
        described.append(
            GroupMember(member.member_id, member.client_id, host, None, epoch, topic_partitions, topic_partitions)
        )
    state = "Stable" if members else "Empty"
    return GroupInfo(group_id, state, epoch, "", tuple(described), tuple(partitions), "Share")


def _consumer_info(engine: Engine, group_id: str) -> GroupInfo:

    def describe(snapshot: Snapshot) -> tuple[GroupInfo, dict[tuple[str, int], OffsetCommit], list[TopicState]]:
        group, topics = load_live_group(engine, snapshot, group_id)
        offsets = {(one.topic, one.partition): one for one in records_of_kind(snapshot, OffsetCommit, group_id)}
        classic = classic_log.classic_group(snapshot, group_id)
        info = _embedded(group, topics) if classic is None else _classic(engine, classic)
        names = {name for name, _ in offsets} | {name for one in group.members.values() for name in one.topics}
        names |= {topic_partition.topic for one in info.members for topic_partition in one.partitions}
        states = [state for name in sorted(names) if (state := topics.named(name)) is not None]
        return info, offsets, states

    info, offsets, states = engine.read(describe)
    owners = {one: member.member_id for member in info.members for one in member.partitions}
    partitions = []
    for state in states:
        bounds = log_reader.bounds(engine, state, range(state.partition_count))
        for number, (start, end) in bounds.items():
            found = offsets.get((state.name, number))
            at = found.offset if found is not None and found.offset >= 0 and belongs_to(found, state) else None
            lag = None if at is None else log_reader.lag(engine, state, number, at, end)
            owner = owners.get(TopicPartition(state.name, number))
            metadata = "" if found is None or at is None else found.metadata
            partitions.append(GroupPartition(state.name, number, owner, at, end, lag, None, start, metadata))
    return info._replace(partitions=tuple(partitions))


def _embedded(group: GroupStateMachine, topics: TopicLookup) -> GroupInfo:
    """Describe a consumer group, without its partitions."""
    members = tuple(_member(group, topics, member_id) for member_id in sorted(group.members))
    return GroupInfo(group.group_id, str(group.state).capitalize(), group.epoch, group.assignor(""), members, ())


def _classic(engine: Engine, group: GroupMetadata) -> GroupInfo:
    """Describe a classic group, without its partitions. It has members only while a server is running."""
    members = []
    for one in group.members if engine.is_served() else ():
        topic_partitions = classic_log.assigned(group, one.assignment)
        host, instance_id = one.client_host, one.group_instance_id
        members.append(
            GroupMember(
                one.member_id, one.client_id, host, instance_id, group.generation, topic_partitions, topic_partitions
            )
        )
    state = "Stable" if members else "Empty"
    return GroupInfo(group.group_id, state, group.generation, group.protocol or "", tuple(members), (), "Classic")


def _member(group: GroupStateMachine, topics: TopicLookup, member_id: str) -> GroupMember:
    one = group.members[member_id]
    return GroupMember(
        member_id, one.client_id, one.client_host, one.instance_id, one.epoch, topics.names(one.owned),
        topics.names(group.target.get(member_id, frozenset())),
    )  # fmt: skip


def _exists(snapshot: Snapshot, group_id: str) -> bool:
    if is_share_group(snapshot, group_id):
        return True
    prefixes = [group_prefix(kind, group_id) for kind in (ConsumerGroupMetadata, GroupMetadata, OffsetCommit)]
    return any(next(snapshot.states(OFFSETS_LOG, prefix), None) is not None for prefix in prefixes)


def consumer_members(engine: Engine, snapshot: Snapshot, group_id: str) -> list[str]:
    """Return the member ids of a consumer group or share group."""
    group, _ = load_live_group(engine, snapshot, group_id)
    return [*group.members, *(one.member_id for one in live_members(snapshot, engine.member_files, group_id))]


def _all_members(engine: Engine, snapshot: Snapshot, group_id: str) -> list[str]:
    classic = classic_log.served_members(engine, snapshot, group_id)
    return consumer_members(engine, snapshot, group_id) + [one.member_id for one in classic]


def _refuse_members(engine: Engine, snapshot: Snapshot, group_id: str) -> None:
    members = _all_members(engine, snapshot, group_id)
    if members:
        raise GroupNotEmptyError(
            f"group {group_id!r} has members, {', '.join(sorted(members))}: stop them, then try again"
        )


def _check_offsets(engine: Engine, offsets: Mapping[TopicPartition, int]) -> None:
    numbers: dict[str, list[int]] = {}
    for name, number in offsets:
        numbers.setdefault(name, []).append(number)
    bounds = {name: log_reader.bounds(engine, engine.topic(name), some) for name, some in numbers.items()}
    for (name, number), offset in offsets.items():
        check_offset(TopicPartition(name, number), offset, *bounds[name][number])

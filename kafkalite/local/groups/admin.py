"""Administration of consumer groups and share groups: list and describe them, change their offsets, delete them.

A description takes a group's members and committed offsets from one snapshot of the index, and reads its lag afterward.
Offsets can be changed, and groups deleted, only while a group has no members (but see `delete_unsubscribed_offsets`).
This is decided under the write lock, so no member can join in between. These calls first remove members whose process
has died: if all members have crashed, no other process would.

A function passed to `engine.decide` runs under that lock, perhaps more than once, and returns the appends to commit.

With `waits=False`, the call returns before the commit is flushed. `Priority.FREEING` lets a deletion use the space that
a full store keeps in reserve.

The topic setting `delete_finished` removes records once all groups of the topic have finished them. It waits for a
group that has offsets or delivery state in the topic, or that has the topic in its record of `joined_topics`.

`KINDS` are a consumer group's record types.
"""

import contextlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, Literal, NamedTuple

from kafkalite import config
from kafkalite.backend import retry_note
from kafkalite.backend.offsets import check_offset, group_not_found
from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import GroupNotEmptyError, StoreBusyError
from kafkalite.formats.codec.group_records import (
    LOCAL_HOST,
    ConsumerGroupMetadata,
    ConsumerGroupTargetAssignmentMetadata,
    GroupMetadata,
    ShareGroupMemberMetadata,
)
from kafkalite.formats.codec.internal_records import (
    CommitFields,
    OffsetCommit,
    OffsetCommits,
    check_group_id,
    group_prefix,
)
from kafkalite.formats.codec.record import InternalRecord
from kafkalite.formats.position_groups import is_position_group
from kafkalite.local.groups import classic_log, joined_topics
from kafkalite.local.groups.group_log import (
    KINDS,
    Committed,
    TopicLookup,
    belongs_to,
    commits_by_topic,
    committed,
    existing_topic,
    groups,
    is_offset_in,
    load_live_group,
    offset_records,
    offsets_of,
)
from kafkalite.local.groups.heartbeat import heartbeat_service
from kafkalite.local.groups.stalls import Activity, FinishedTimestamp, mark_stalled
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.local.read import log_reader
from kafkalite.local.share_groups import admin as share_groups
from kafkalite.local.share_groups.membership import group_epoch, is_share_group, live_members
from kafkalite.local.share_groups.state import SharePartitionKey, SharePartitionProgress, ShareState
from kafkalite.model import GroupInfo, GroupMember, GroupPartition, TopicPartition
from kafkalite.runtime.log import rarely
from kafkalite.storage import group_config, internal_logs
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot, WritableSnapshot
from kafkalite.storage.state_records import records_of_kind
from kafkalite.system import clock

DESCRIBE_TIMEOUT: Final = 1.0
"""Seconds that a description waits for the write lock, to remove dead members."""
STATEMENT_GROUP: Final = re.compile(r"sql-.+-[0-9a-f]{12}")
"""The ids of the groups in which streaming SQL statements keep their progress."""

GroupType = Literal["Classic", "Consumer", "Share"]


def list_groups(engine: Engine, is_wanted: Callable[[str], bool] | None = None) -> list[GroupInfo]:
    """Return the groups that have or had members, or have offsets, sorted by name. One may have the empty id."""
    try_remove_dead(engine)
    return _describe(engine, [name for name in group_ids(engine) if is_wanted is None or is_wanted(name)])


def describe_group(engine: Engine, group_id: str) -> GroupInfo:
    """Describe one group. Raises `GroupNotFoundError` or `InvalidGroupIdError`."""
    check_group_id(group_id)
    try_remove_dead(engine, group_id)
    if not engine.read(_exists, group_id):
        raise group_not_found(group_id)
    return _describe(engine, [group_id])[0]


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
            epoch = group_epoch(snapshot, group_id)
            return GroupInfo(group_id, state, epoch, assignor="", members=(), partitions=(), type="Share")
        if not _exists(snapshot, group_id):
            return None

        classic = classic_log.classic_group(snapshot, group_id)
        if classic is not None:
            return _outline_classic_group(engine, classic)
        group, topics = load_live_group(engine, snapshot, group_id)
        return _outline_consumer_group(group, topics)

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
        _require_no_members(engine, snapshot, group_id)
        if is_share_group(snapshot, group_id):
            return _share_restart(engine, snapshot, group_id, offsets)
        commits = {topic_partition: Committed(offset) for topic_partition, offset in offsets.items()}
        return _appends(offset_records(snapshot, group_id, commits))

    engine.decide(decide)


def alter_share_group_offsets(engine: Engine, group_id: str, offsets: Mapping[TopicPartition, int]) -> None:
    """Like `alter_offsets`, but a new group is a share group. Also raises `ConfigError` for a consumer group."""
    check_group_id(group_id)
    remove_dead(engine, group_id)
    _check_offsets(engine, offsets)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        creation = ShareState(engine, group_id).become_share_group(snapshot)
        _require_no_members(engine, snapshot, group_id)
        return [*creation, *_share_restart(engine, snapshot, group_id, offsets)]

    engine.decide(decide)


def _share_restart(
    engine: Engine, snapshot: WritableSnapshot, group_id: str, offsets: Mapping[TopicPartition, int]
) -> list[Append]:
    """Return the appends that set a share group's start offsets."""
    topics = TopicLookup(snapshot)
    starts = {(existing_topic(topics, name), number): offset for (name, number), offset in offsets.items()}
    return share_groups.restart(engine, snapshot, group_id, starts)


def record_join(engine: Engine, group_id: str, names: Iterable[str], may_read: Callable[[str], bool]) -> None:
    """Make a group that a client has joined count for `delete_finished`, in the topics that this client may read.

    Otherwise, records could be removed before the group's first commit. `names` are the client's subscribed topics.
    """
    topics = engine.read(lambda snapshot: [snapshot.topic(name) for name in set(names)])
    readable_topics = [topic for topic in topics if topic is not None and may_read(topic.name)]

    def decide(snapshot: Snapshot) -> list[Append]:
        if not _exists(snapshot, group_id):
            return []
        return _appends(joined_topics.add(snapshot, group_id, readable_topics))

    # A trial on a snapshot avoids the write lock if the topics are already recorded.
    if engine.read(decide):
        engine.decide(decide, waits=False)


def _appends(records: list[KeyedRecord]) -> list[Append]:
    """Return the appends that write these records, if any, to `__consumer_offsets`."""
    return [internal_logs.append_of(OFFSETS_LOG, records)] if records else []


def alter_settings(engine: Engine, group_id: str, changes: Mapping[str, Any]) -> None:
    """Change a group's settings in one commit. Raises `ConfigError` if they would contradict each other."""

    def decide(snapshot: Snapshot) -> list[Append]:
        config.check_group(config.defaults("group_config"), group_config.overrides(snapshot, group_id), changes)
        return group_config.alter(snapshot, group_id, changes)

    engine.decide(decide)


def read_offsets(
    engine: Engine, group_id: str, partitions: Iterable[TopicPartition] | None = None
) -> dict[TopicPartition, Committed]:
    """Return a group's committed offsets for these partitions, or for all. Deleted topics are omitted."""

    def find_offsets(snapshot: Snapshot) -> dict[TopicPartition, Committed]:
        topics = TopicLookup(snapshot)
        commits: Iterable[OffsetCommit | None]
        if partitions is None:
            commits = records_of_kind(snapshot, OffsetCommit, group_id)
        else:
            commits = (committed(snapshot, group_id, name, number) for name, number in partitions if topics.named(name))

        offsets = {}
        for commit in filter(None, commits):
            topic = topics.named(commit.topic)
            # `belongs_to` rejects an offset that was committed for a deleted topic with the same name.
            if topic is not None and belongs_to(commit, topic):
                partition = TopicPartition(commit.topic, commit.partition)
                offsets[partition] = Committed(commit.offset, commit.metadata, commit.leader_epoch)
        return offsets

    return engine.read(find_offsets)


def delete_group(engine: Engine, group_id: str) -> None:
    """Delete a group without members and its offsets, in one commit.

    Raises `GroupNotFoundError`, `GroupNotEmptyError`.
    """
    check_group_id(group_id, may_be_empty=True)
    remove_dead(engine, group_id)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if not _exists(snapshot, group_id):
            raise group_not_found(group_id)
        _require_no_members(engine, snapshot, group_id)
        appends = _group_deletion(snapshot, group_id)
        if is_share_group(snapshot, group_id):
            appends += share_groups.forget(snapshot, group_id)
        return appends

    engine.decide(decide, priority=Priority.FREEING)


def delete_unused(engine: Engine, oldest_ms: int) -> int:
    """Delete the consumer groups that have had neither members nor commits since a time (KIP-211).

    Returns the number of keys that all groups had before, offsets included, as a measure of this call's work.

    Share groups and the groups of `INSERT INTO … EMIT CHANGES` statements are kept, because they would otherwise repeat
    finished work. So are position groups: an idle mirror commits nothing, and records must still be kept for it.
    """
    remove_dead(engine)

    def is_unused(snapshot: Snapshot, group_id: str) -> bool:
        if STATEMENT_GROUP.fullmatch(group_id) or is_position_group(group_id) or is_share_group(snapshot, group_id):
            return False
        is_old = all(used_ms < oldest_ms for used_ms in _activity_times(snapshot, group_id))
        return is_old and not _all_members(engine, snapshot, group_id)

    def decide(group_id: str, snapshot: WritableSnapshot) -> list[Append]:
        # The group may have been used since the check without the write lock.
        return _group_deletion(snapshot, group_id) if is_unused(snapshot, group_id) else []

    key_count = len(engine.read(Snapshot.state_keys, OFFSETS_LOG, b""))
    for group_id in engine.read(groups):
        if not engine.read(is_unused, group_id):
            continue
        operation = engine.decide(partial(decide, group_id), waits=False, priority=Priority.FREEING)
        if operation.appends:
            rarely.info("group %r was deleted: it was not used for offsets_retention_minutes", group_id)
    return key_count


def _activity_times(snapshot: Snapshot, group_id: str) -> Iterator[int]:
    """Yield the times of a group's last membership change, and of each offset's commit."""
    yield from _assignment_times(snapshot, group_id)
    for commit in records_of_kind(snapshot, OffsetCommit, group_id):
        yield commit.commit_timestamp_ms


def _assignment_times(snapshot: Snapshot, group_id: str) -> Iterator[int]:
    """Yield the time of a group's last membership change, as a consumer group and as a classic one."""
    for target in records_of_kind(snapshot, ConsumerGroupTargetAssignmentMetadata, group_id):
        yield target.assignment_timestamp_ms
    for classic_group in records_of_kind(snapshot, GroupMetadata, group_id):
        yield classic_group.current_state_timestamp_ms


def _group_deletion(snapshot: Snapshot, group_id: str) -> list[Append]:
    """Return the records that delete a consumer group and its offsets."""
    return _appends([(key, None) for key in _group_keys(snapshot, group_id, joined_topics.JoinedTopics)])


def _group_keys(snapshot: Snapshot, group_id: str, *extra_kinds: type[InternalRecord]) -> list[bytes]:
    """Return the keys of a group's offsets, of its records as a classic or consumer group, and of `extra_kinds`."""
    keys: list[bytes] = []
    for kind in (OffsetCommit, GroupMetadata, *KINDS, *extra_kinds):
        keys += snapshot.state_keys(OFFSETS_LOG, group_prefix(kind, group_id))
    return keys


def delete_offsets(engine: Engine, group_id: str, topic_partitions: Iterable[TopicPartition]) -> None:
    """Delete a group's offsets for these partitions, in one commit. The group must have no members.

    A share group loses its delivery state for them. Raises `GroupNotFoundError` or `GroupNotEmptyError`.
    """
    check_group_id(group_id)
    remove_dead(engine, group_id)

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if not _exists(snapshot, group_id):
            raise group_not_found(group_id)
        _require_no_members(engine, snapshot, group_id)
        if is_share_group(snapshot, group_id):
            return _share_state_deletion(snapshot, group_id, topic_partitions)
        return _offset_deletion(snapshot, group_id, topic_partitions)

    engine.decide(decide, priority=Priority.FREEING)


def delete_unsubscribed_offsets(
    engine: Engine, group_id: str, topic_partitions: Collection[TopicPartition]
) -> set[str]:
    """Delete a group's offsets, except in topics to which a member of a consumer group subscribes.

    Returns the names of the subscribed topics.
    """
    remove_dead(engine, group_id)
    subscribed: set[str] = set()

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        group, _ = load_live_group(engine, snapshot, group_id)
        subscribed.clear()
        subscribed.update(name for member in group.members.values() for name in member.topics)
        unsubscribed = [partition for partition in topic_partitions if partition.topic not in subscribed]
        return _offset_deletion(snapshot, group_id, unsubscribed)

    engine.decide(decide, priority=Priority.FREEING)
    return subscribed


def _offset_deletion(snapshot: Snapshot, group_id: str, topic_partitions: Iterable[TopicPartition]) -> list[Append]:
    """Return the appends that delete a group's offsets for these partitions.

    The group still counts for `delete_finished` in their topics. If it consists only of these offsets, it is deleted.
    """
    group_keys = set(_group_keys(snapshot, group_id))
    encoder = OffsetCommits(group_id)
    topic_names_by_key = {}
    for name, number in topic_partitions:
        key = encoder.key(name, number)
        if key in group_keys:
            topic_names_by_key[key] = name

    is_nothing_left = group_keys == topic_names_by_key.keys()
    if is_nothing_left:
        return _group_deletion(snapshot, group_id)

    # Without its offsets, the group might stop counting for `delete_finished`, which could then remove records that it
    # has not read. Recording the topics as joined prevents that.
    topics = map(snapshot.topic, set(topic_names_by_key.values()))
    join_records = joined_topics.add(snapshot, group_id, topics)
    tombstones = [(key, None) for key in topic_names_by_key]
    return _appends([*tombstones, *join_records])


def _share_state_deletion(
    snapshot: WritableSnapshot, group_id: str, topic_partitions: Iterable[TopicPartition]
) -> list[Append]:
    """Return the appends that delete a share group's delivery state for these partitions.

    The group still counts for `delete_finished` in the topics where it had state.
    """
    topics = TopicLookup(snapshot)
    partitions = [(existing_topic(topics, name).topic_id, number) for name, number in topic_partitions]

    # The topics are recorded as joined, so that `delete_finished` keeps the records that the group has not finished.
    topic_ids = dict.fromkeys(topic_id for topic_id, _ in partitions)
    topics_with_state = [
        topics.identified(topic_id) for topic_id in topic_ids if group_id in snapshot.share_groups_of(topic_id)
    ]
    join_appends = _appends(joined_topics.add(snapshot, group_id, topics_with_state))
    return share_groups.forget_partitions(snapshot, group_id, partitions) + join_appends


def forget_topic(snapshot: WritableSnapshot, name: str, topic_id: bytes) -> list[Append]:
    """Return the appends that remove what consumer groups and share groups have stored about a deleted topic."""
    offset_deletion = _appends([(key, None) for key in offsets_of(snapshot, name)])
    return offset_deletion + share_groups.forget_topic(snapshot, topic_id)


# Helpers


def remove_dead(engine: Engine, *group_ids: str) -> None:
    """Remove the members of processes that died, and commit the offsets that they had confirmed.

    With `group_ids`, this does nothing unless one of those groups has such a member.
    """
    if not engine.is_read_only:
        heartbeat_service(engine).remove_dead_members(group_ids=group_ids)


def try_remove_dead(engine: Engine, *group_ids: str) -> None:
    """Like `remove_dead`, but skip it if the write lock is busy. Descriptions omit dead members anyway."""
    if not engine.is_read_only:
        with contextlib.suppress(StoreBusyError):
            heartbeat_service(engine).remove_dead_members(DESCRIBE_TIMEOUT, group_ids=group_ids)


def _describe(engine: Engine, names: list[str]) -> list[GroupInfo]:
    """Describe the groups with these ids."""
    # All offsets are read before the bounds that the groups share, so that no offset is after its partition's end.
    stored_groups = {group_id: engine.read(_read_consumer_group, engine, group_id) for group_id in names}
    lags = _LagReader(engine)
    return [
        _describe_share_group(engine, group_id) if group is None else _describe_consumer_group(engine, group, lags)
        for group_id, group in stored_groups.items()
    ]


def _describe_share_group(engine: Engine, group_id: str) -> GroupInfo:
    """Describe a share group, with its progress in each topic that it subscribes to or has state for."""

    def read_group(snapshot: Snapshot) -> tuple[list[ShareGroupMemberMetadata], list[TopicState], int]:
        lookup = TopicLookup(snapshot)
        members = live_members(snapshot, engine.member_files, group_id)
        topics = {lookup.named(name) for member in members for name in member.subscribed_topic_names}
        topics |= {lookup.identified(topic_id) for topic_id in share_groups.topic_ids(snapshot, group_id)}
        existing_topics = sorted(filter(None, topics), key=lambda topic: topic.name)
        return members, existing_topics, group_epoch(snapshot, group_id)

    members, topics, epoch = engine.read(read_group)
    partitions = _share_partitions(engine, group_id, topics, members)
    member_infos = tuple(_describe_share_member(member, epoch, partitions) for member in members)
    state = "Stable" if members else "Empty"
    return GroupInfo(group_id, state, epoch, assignor="", members=member_infos, partitions=partitions, type="Share")


def _share_partitions(
    engine: Engine, group_id: str, topics: list[TopicState], members: list[ShareGroupMemberMetadata]
) -> tuple[GroupPartition, ...]:
    """Describe a share group's progress in the partitions of these topics."""
    bounds = {topic: log_reader.bounds(engine, topic, range(topic.partition_count)) for topic in topics}
    subscribed_names = {name for member in members for name in member.subscribed_topic_names}

    activities = []
    for key, progress in share_groups.progress(engine, group_id, topics):
        # A partition may have been added since the bounds were read.
        log_start, _ = bounds[key.topic].get(key.partition, (0, 0))
        oldest_ms = None
        if progress.unfinished:
            oldest_ms = log_reader.next_timestamp(engine, key.topic, key.partition, progress.start_offset)

        partition = GroupPartition(
            topic=key.topic.name,
            partition=key.partition,
            owner=None,
            committed=progress.start_offset,
            end=progress.end,
            lag=progress.unfinished,
            in_flight=progress.in_flight,
            start=log_start,
            delayed=progress.delayed,
            oldest_timestamp_ms=oldest_ms,
            failed_attempts=progress.failed_attempts,
        )
        reader = group_id if key.topic.name in subscribed_names else None
        waiting_since_ms = _ready_since(engine, key, progress) if progress.delayed else oldest_ms
        activity = Activity(partition, reader, waiting_since_ms, progress.written_at_ms)
        if progress.longest_held is not None:
            held_ms = clock.awake_ms() - progress.longest_held.since_ms
            activity = activity._replace(holder=progress.longest_held.owner, held_since_ms=clock.now_ms() - held_ms)
        activities.append(activity)

    joined_at_ms = max((member.join_timestamp_ms for member in members), default=0)
    return mark_stalled(activities, joined_at_ms, _finished_timestamps(engine, topics))


def _finished_timestamps(engine: Engine, topics: list[TopicState]) -> FinishedTimestamp:
    topics_by_name = {topic.name: topic for topic in topics}

    def read(partition: GroupPartition) -> int | None:
        if not partition.committed:
            return None
        offset = max(partition.committed - 1, partition.start)
        return log_reader.next_timestamp(engine, topics_by_name[partition.topic], partition.partition, offset)

    return read


def _ready_since(engine: Engine, key: SharePartitionKey, progress: SharePartitionProgress) -> int | None:
    """Return when a share partition with retries first had a record to deliver. A retry counts once it is due."""
    times_ms = [progress.retry_due_ms]
    if progress.unfinished > progress.delayed:
        times_ms.append(log_reader.next_timestamp(engine, key.topic, key.partition, progress.window_start))
    return min((time_ms for time_ms in times_ms if time_ms is not None), default=None)


def _describe_share_member(
    member: ShareGroupMemberMetadata, epoch: int, partitions: Iterable[GroupPartition]
) -> GroupMember:
    """Describe a member of a share group. It reads all partitions of the topics to which it subscribes."""
    assignment = tuple(
        TopicPartition(partition.topic, partition.partition)
        for partition in partitions
        if partition.topic in member.subscribed_topic_names
    )
    host, pid = _host_and_pid(member.process, member.client_host or member.remote_host or LOCAL_HOST)
    return GroupMember(
        member_id=member.member_id,
        client_id=member.client_id,
        host=host,
        pid=pid,
        instance_id=None,
        epoch=epoch,
        partitions=assignment,
        target=assignment,
    )


class _StoredGroup(NamedTuple):
    """What one snapshot has about a consumer or classic group."""

    outline: GroupInfo
    commits: dict[str, dict[int, CommitFields]]
    topics: list[TopicState]
    """The topics that the group reads or has offsets for."""
    assigned_at_ms: int


def _read_consumer_group(snapshot: Snapshot, engine: Engine, group_id: str) -> _StoredGroup | None:
    """Read a consumer or classic group. Returns None for a share group."""
    if is_share_group(snapshot, group_id):
        return None

    group, lookup = load_live_group(engine, snapshot, group_id)
    commits = commits_by_topic(snapshot, group_id)
    classic = classic_log.classic_group(snapshot, group_id)
    info = _outline_consumer_group(group, lookup) if classic is None else _outline_classic_group(engine, classic)

    names = set(commits)
    names |= {name for member in group.members.values() for name in member.topics}
    names |= {partition.topic for member in info.members for partition in member.partitions}
    existing_topics = filter(None, map(lookup.named, sorted(names)))
    return _StoredGroup(info, commits, list(existing_topics), _assigned_at_ms(snapshot, group_id))


class _LagReader:
    """Reads what several groups have in common only once: a topic's bounds, and what is left after an offset."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._bounds: dict[tuple[bytes, int], dict[int, tuple[int, int]]] = {}
        self._lags: dict[tuple[int, int, int], tuple[int, int | None]] = {}

    def bounds(self, topic: TopicState) -> dict[int, tuple[int, int]]:
        """Return each partition's log start offset and high watermark."""
        key = topic.topic_id, topic.partition_count
        if key not in self._bounds:
            self._bounds[key] = log_reader.bounds(self._engine, topic, range(topic.partition_count))
        return self._bounds[key]

    def lag(self, topic: TopicState, number: int, offset: int, start: int, end: int) -> tuple[int, int | None]:
        """Return the lag at an offset of a partition with these bounds, and the timestamp of the next record."""
        if offset >= end:
            return 0, None

        key = topic.log_ids[number], offset, end
        if key not in self._lags:
            # Retention may have deleted the record at the offset.
            oldest_ms = log_reader.next_timestamp(self._engine, topic, number, max(offset, start))
            # Only if no record can be read does it take another lookup to know whether the group lags.
            lag = end - offset
            if oldest_ms is None:
                lag = log_reader.lag(self._engine, topic, number, offset, end)
            self._lags[key] = lag, oldest_ms
        return self._lags[key]


def _describe_consumer_group(engine: Engine, group: _StoredGroup, lags: _LagReader) -> GroupInfo:
    """Describe a consumer or classic group, with its progress in each of its topics."""
    owners: dict[tuple[str, int], str] = {
        partition: member.member_id for member in group.outline.members for partition in member.partitions
    }

    activities = []
    for topic in group.topics:
        commits = group.commits.get(topic.name, {})
        for number, (start, end) in lags.bounds(topic).items():
            owner = owners.get((topic.name, number))
            commit = commits.get(number)
            if commit is None or not is_offset_in(commit, topic):
                partition = GroupPartition(topic.name, number, owner, committed=None, end=end, lag=None, start=start)
                activities.append(Activity(partition, owner, waiting_since_ms=None, committed_at_ms=0))
                continue

            offset, _, committed_at_ms, metadata = commit
            lag, oldest_ms = lags.lag(topic, number, offset, start, end)
            failed_attempts, error = retry_note.decode(metadata)
            partition = GroupPartition(
                topic=topic.name,
                partition=number,
                owner=owner,
                committed=offset,
                end=end,
                lag=lag,
                start=start,
                metadata=metadata,
                oldest_timestamp_ms=oldest_ms,
                failed_attempts=failed_attempts,
                error=error,
            )
            activities.append(Activity(partition, owner, oldest_ms, committed_at_ms))

    partitions = mark_stalled(activities, group.assigned_at_ms, _finished_timestamps(engine, group.topics))
    return group.outline._replace(partitions=partitions)


def _assigned_at_ms(snapshot: Snapshot, group_id: str) -> int:
    """Return when a group's latest series of assignments began. A classic group has only the time of its last one."""
    times_ms = [group.current_state_timestamp_ms for group in records_of_kind(snapshot, GroupMetadata, group_id)]
    targets = records_of_kind(snapshot, ConsumerGroupTargetAssignmentMetadata, group_id)
    times_ms += [target.series_timestamp_ms or target.assignment_timestamp_ms for target in targets]
    return max(times_ms, default=0)


def _outline_consumer_group(group: GroupStateMachine, topics: TopicLookup) -> GroupInfo:
    """Describe a consumer group, without its partitions."""
    members = tuple(_describe_member(group, topics, member_id) for member_id in sorted(group.members))
    state = str(group.state).capitalize()
    return GroupInfo(group.group_id, state, group.epoch, group.assignor(default=""), members, partitions=())


def _outline_classic_group(engine: Engine, group: GroupMetadata) -> GroupInfo:
    """Describe a classic group, without its partitions. It has members only while a server is running."""
    members = []
    if engine.is_served():
        for member in group.members:
            assignment = classic_log.assigned(group, member.assignment)
            members.append(
                GroupMember(
                    member_id=member.member_id,
                    client_id=member.client_id,
                    host=member.client_host,
                    instance_id=member.group_instance_id,
                    epoch=group.generation,
                    partitions=assignment,
                    target=assignment,
                )
            )

    state = "Stable" if members else "Empty"
    assignor = group.protocol or ""
    return GroupInfo(group.group_id, state, group.generation, assignor, tuple(members), partitions=(), type="Classic")


def _describe_member(group: GroupStateMachine, topics: TopicLookup, member_id: str) -> GroupMember:
    member = group.members[member_id]
    host, pid = _host_and_pid(member.process, member.client_host)
    return GroupMember(
        member_id=member_id,
        client_id=member.client_id,
        host=host,
        pid=pid,
        instance_id=member.instance_id,
        epoch=member.epoch,
        partitions=topics.names(member.owned),
        target=topics.names(group.target.get(member_id, frozenset())),
    )


def _host_and_pid(process: str, client_host: str) -> tuple[str, int | None]:
    """Split a member's `host:pid`. Only the address is known of a member that has none."""
    host, _, pid = process.rpartition(":")
    if not pid.isdecimal():
        return client_host, None
    return host, int(pid)


def kafka_host(member: GroupMember) -> str:
    """Return a member's `client_host` in Kafka's protocol."""
    return member.host if member.pid is None else LOCAL_HOST


def _exists(snapshot: Snapshot, group_id: str) -> bool:
    """Return whether a group of any type has this id, even one that has only offsets."""
    if is_share_group(snapshot, group_id):
        return True
    prefixes = [group_prefix(kind, group_id) for kind in (ConsumerGroupMetadata, GroupMetadata, OffsetCommit)]
    return any(next(snapshot.states(OFFSETS_LOG, prefix), None) is not None for prefix in prefixes)


def consumer_members(engine: Engine, snapshot: Snapshot, group_id: str) -> list[str]:
    """Return the member ids of a consumer group or share group."""
    group, _ = load_live_group(engine, snapshot, group_id)
    share_members = live_members(snapshot, engine.member_files, group_id)
    return [*group.members, *(member.member_id for member in share_members)]


def _all_members(engine: Engine, snapshot: Snapshot, group_id: str) -> list[str]:
    """Return the member ids of a group of any type."""
    classic_members = classic_log.served_members(engine, snapshot, group_id)
    return consumer_members(engine, snapshot, group_id) + [member.member_id for member in classic_members]


def _require_no_members(engine: Engine, snapshot: Snapshot, group_id: str) -> None:
    members = _all_members(engine, snapshot, group_id)
    if members:
        raise GroupNotEmptyError(
            f"group {group_id!r} has members ({', '.join(sorted(members))}): stop them, then try again"
        )


def _check_offsets(engine: Engine, offsets: Mapping[TopicPartition, int]) -> None:
    """Raise `OffsetOutOfRangeError` if an offset is outside of its partition."""
    numbers_by_topic: dict[str, list[int]] = {}
    for name, number in offsets:
        numbers_by_topic.setdefault(name, []).append(number)
    bounds = {
        name: log_reader.bounds(engine, engine.topic(name), numbers) for name, numbers in numbers_by_topic.items()
    }

    for (name, number), offset in offsets.items():
        start, end = bounds[name][number]
        check_offset(TopicPartition(name, number), offset, start, end)

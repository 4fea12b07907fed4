"""A group in the index: loaded into the state machine, and written back as records of `__consumer_offsets`.

The state machine uses log ids; Kafka's records use topic ids and partition numbers. `TopicLookup` translates. A group
is loaded as a whole, changed by the state machine, and only its changed records are written.

`ConsumerGroupPartitionMetadata` records how many partitions a topic had when the group first subscribed to it. Later
partitions are new to the group. Each is read from its start, whichever member gets it first and however late. A missing
committed offset could not identify them: it is also missing for a partition that its first owner has not read yet.
`auto_offset_reset` applies only to the partitions that existed before.
"""

from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass, field
from itertools import count, repeat
from typing import Final, NamedTuple

from kafkalite import config
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import UnknownTopicError
from kafkalite.formats.codec.group_records import (
    LOCAL_HOST,
    ConsumerGroupCurrentMemberAssignment,
    ConsumerGroupMemberMetadata,
    ConsumerGroupMetadata,
    ConsumerGroupPartitionMetadata,
    ConsumerGroupTargetAssignmentMember,
    ConsumerGroupTargetAssignmentMetadata,
    GroupMetadata,
    TopicMetadata,
)
from kafkalite.formats.codec.internal_records import (
    NO_EPOCH,
    NO_TOPIC_ID,
    OffsetCommit,
    OffsetCommits,
    decode,
    group_prefix,
)
from kafkalite.formats.codec.record import GroupKey, InternalRecord
from kafkalite.local.groups import joined_topics
from kafkalite.local.groups.events import NONE, ConsumerGroupMember, MemberState, Partitions
from kafkalite.local.groups.state_machine import GroupStateMachine
from kafkalite.model import TopicPartition
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal_logs import OFFSETS_LOG, KeyedRecord
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.state_records import find_record, records_of_kind
from kafkalite.system import clock
from kafkalite.system.member_file import DEADLINE, TIMEOUT, MemberFiles, file_name

MEMBER_KINDS = (
    ConsumerGroupMemberMetadata,
    ConsumerGroupTargetAssignmentMember,
    ConsumerGroupCurrentMemberAssignment,
)
KINDS = (
    ConsumerGroupMetadata,
    ConsumerGroupPartitionMetadata,
    ConsumerGroupTargetAssignmentMetadata,
    *MEMBER_KINDS,
)
DEFAULT_SESSION_MS: Final[int] = config.defaults("group")["session_timeout_ms"]
"""For a static member that is away, and whose file was deleted when the store was last closed."""
STATES = (MemberState.STABLE, MemberState.UNREVOKED_PARTITIONS, MemberState.UNRELEASED_PARTITIONS)
"""The states by Kafka's number."""

Owner = tuple[TopicState, int]
"""A log id's topic, and its partition there."""


class TopicLookup:
    """The topics of one snapshot, by name and by id, loaded on demand."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._by_name: dict[str, TopicState | None] = {}
        self._by_id: dict[bytes, TopicState] = {}
        self._owners: dict[int, Owner] = {}
        self._unindexed: list[TopicState] = []
        """Topics whose logs are not in `_owners` yet, because they are often not needed."""

    def named(self, name: str) -> TopicState | None:
        """Return a topic by name, or None if it does not exist."""
        if name not in self._by_name:
            self._add(self._snapshot.topic(name))
        return self._by_name.setdefault(name)

    def _add(self, topic: TopicState | None) -> None:
        if topic is not None:
            self._by_name[topic.name] = self._by_id[topic.topic_id] = topic
            self._unindexed.append(topic)

    def identified(self, topic_id: bytes) -> TopicState | None:
        """Return a topic by id, or None if it was deleted."""
        if topic_id not in self._by_id:
            self._add(self._snapshot.topic_by_id(topic_id))
        return self._by_id.get(topic_id)

    def owner(self, log_id: int) -> Owner | None:
        """Return the topic and partition of a log, or None if it was deleted."""
        if log_id not in self._owners:
            self._index_owners()
        if log_id not in self._owners:
            self._add(self._snapshot.topic_of_log(log_id))
            self._index_owners()
        return self._owners.get(log_id)

    def _index_owners(self) -> None:
        while self._unindexed:
            topic = self._unindexed.pop()
            self._owners.update(zip(topic.log_ids, zip(repeat(topic), count()), strict=False))

    def logs(self, assignment: Mapping[bytes, Iterable[int]]) -> Partitions:
        """Convert partitions in Kafka's form to log ids, omitting deleted ones."""
        found: set[int] = set()
        for topic_id, numbers in assignment.items():
            topic = self.identified(topic_id)
            if topic is not None:
                log_ids, count = topic.log_ids, topic.partition_count
                found.update(log_ids[number] for number in numbers if number < count)
        return frozenset(found)

    def partitions(self, logs: Partitions) -> dict[bytes, tuple[int, ...]]:
        """Convert log ids to partitions in Kafka's form."""
        found: dict[bytes, list[int]] = {}
        for log_id in sorted(logs):
            owner = self.owner(log_id)
            if owner is not None:
                found.setdefault(owner[0].topic_id, []).append(owner[1])
        return {topic_id: tuple(numbers) for topic_id, numbers in sorted(found.items())}

    def names(self, logs: Iterable[int]) -> tuple[TopicPartition, ...]:
        """Return the partitions of these logs, sorted, without those that no longer exist."""
        owners = filter(None, map(self.owner, logs))
        return tuple(sorted(TopicPartition(topic.name, number) for topic, number in owners))


@dataclass(slots=True)
class LoadedGroup:
    """A group loaded from the index, with the records that it was loaded from."""

    group: GroupStateMachine
    topics: TopicLookup
    snapshot: Snapshot
    raw: dict[bytes, bytes] = field(default_factory=dict)
    initial_topics: dict[bytes, TopicMetadata] = field(default_factory=dict)
    """The partition count of each topic, by id, when the group first subscribed to it."""

    def changes(self) -> list[KeyedRecord]:
        """Return the records that have changed since the group was loaded."""
        group = self.group
        records: list[InternalRecord] = []
        deleted: list[bytes] = []
        if "" in group.changed:
            records.append(ConsumerGroupMetadata(group_id=group.group_id, epoch=group.epoch))
            records.append(
                ConsumerGroupTargetAssignmentMetadata(
                    group_id=group.group_id, assignment_epoch=group.target_epoch, assignment_timestamp_ms=clock.now_ms()
                )
            )
            self._record_new_topics()
            records.append(
                ConsumerGroupPartitionMetadata(group_id=group.group_id, topics=tuple(self.initial_topics.values()))
            )
        for member_id in sorted(group.changed - {""}):
            member = group.members.get(member_id)
            if member is not None:
                records += self._records_of(member)
            else:
                deleted += [kind.key_of(group_id=group.group_id, member_id=member_id) for kind in MEMBER_KINDS]
        written: list[KeyedRecord] = [(key, None) for key in deleted if key in self.raw]
        for record in records:
            key, value = record.key(), record.value()
            if self.raw.get(key) != value:
                written.append((key, value))
        if "" in group.changed:  # for a client, the server does this after checking its rights
            names = {name for one in group.members.values() if not one.is_client for name in one.topics}
            written += joined_topics.add(self.snapshot, group.group_id, map(self.topics.named, names))
        return written

    def _record_new_topics(self) -> None:
        """Record the subscribed topics that are new to the group, and forget deleted ones."""
        names = sorted({name for member in self.group.members.values() for name in member.topics})
        for topic in filter(None, map(self.topics.named, names)):
            self.initial_topics.setdefault(
                topic.topic_id,
                TopicMetadata(topic_id=topic.topic_id, topic=topic.name, partition_count=topic.partition_count),
            )
        for topic_id in [topic_id for topic_id in self.initial_topics if self.topics.identified(topic_id) is None]:
            del self.initial_topics[topic_id]

    def _records_of(self, member: ConsumerGroupMember) -> list[InternalRecord]:
        group_id, topics = self.group.group_id, self.topics
        return [
            ConsumerGroupMemberMetadata(
                group_id=group_id,
                member_id=member.member_id,
                instance_id=member.instance_id,
                rack_id=member.rack_id,
                client_id=member.client_id,
                client_host=member.client_host,
                subscribed_topic_names=member.topics,
                subscribed_topic_regex="|".join(member.patterns) or None,
                rebalance_timeout_ms=member.rebalance_timeout_ms,
                server_assignor=member.assignors[0] if member.assignors else None,
                classic_member_metadata=member.classic,
            ),
            ConsumerGroupTargetAssignmentMember(
                group_id=group_id,
                member_id=member.member_id,
                topic_partitions=topics.partitions(self.group.target.get(member.member_id, NONE)),
            ),
            ConsumerGroupCurrentMemberAssignment(
                group_id=group_id,
                member_id=member.member_id,
                member_epoch=member.epoch,
                previous_member_epoch=member.previous_epoch,
                state=STATES.index(member.state),
                assigned_partitions=topics.partitions(member.assigned),
                partitions_pending_revocation=topics.partitions(member.revoking),
            ),
        ]


def load(snapshot: Snapshot, group_id: str, files: MemberFiles) -> LoadedGroup:
    """Load a group as of a snapshot. An unknown group is empty, at epoch 0."""
    topics, raw = TopicLookup(snapshot), {}
    epoch = target_epoch = 0
    members: dict[str, ConsumerGroupMember] = {}
    initial_topics: dict[bytes, TopicMetadata] = {}
    target: dict[str, Partitions] = {}
    for kind in KINDS:
        for key, value in snapshot.states(OFFSETS_LOG, group_prefix(kind, group_id)):
            raw[key] = value
            match record := decode(OFFSETS_LOG, key, value):
                case ConsumerGroupMetadata():
                    epoch = record.epoch
                case ConsumerGroupPartitionMetadata():
                    initial_topics = {topic.topic_id: topic for topic in record.topics}
                case ConsumerGroupTargetAssignmentMetadata():
                    target_epoch = record.assignment_epoch
                case ConsumerGroupMemberMetadata():
                    members[record.member_id] = _member(record)
                case ConsumerGroupTargetAssignmentMember():
                    target[record.member_id] = topics.logs(record.topic_partitions)
                case ConsumerGroupCurrentMemberAssignment(member_id=member_id) if member_id in members:
                    _set_partitions(members[member_id], record, topics)
    for member in members.values():
        if member.instance_id is not None or member.revoking:
            _read_times(member, files)
    group = GroupStateMachine.load(group_id, epoch, target_epoch, members.values(), target, clock.awake_ms())
    return LoadedGroup(group, topics, snapshot, raw, initial_topics)


def _set_partitions(
    member: ConsumerGroupMember, record: ConsumerGroupCurrentMemberAssignment, topics: TopicLookup
) -> None:
    """Set a member's partitions from its record, without those that were deleted since."""
    member.epoch, member.previous_epoch = record.member_epoch, record.previous_member_epoch
    member.assigned = topics.logs(record.assigned_partitions)
    member.revoking = topics.logs(record.partitions_pending_revocation)
    member.state = STATES[record.state] if record.state < len(STATES) else MemberState.STABLE
    if member.state is MemberState.UNREVOKED_PARTITIONS and not member.revoking:
        member.state = MemberState.STABLE


def _member(record: ConsumerGroupMemberMetadata) -> ConsumerGroupMember:
    regex, assignor = record.subscribed_topic_regex, record.server_assignor
    return ConsumerGroupMember(
        record.member_id,
        tuple(record.subscribed_topic_names),
        (regex,) if regex else (),
        record.instance_id,
        (assignor,) if assignor else (),
        DEFAULT_SESSION_MS,
        record.rebalance_timeout_ms,
        record.client_id,
        record.client_host,
        record.rack_id,
        classic=record.classic_member_metadata,
    )


def _read_times(member: ConsumerGroupMember, files: MemberFiles) -> None:
    """Read a member's session timeout and deadline from its file."""
    file = files.find(member.member_id)
    if file is not None:
        member.session_timeout_ms = file.words[TIMEOUT]
        if member.allowed_ms is not None:
            member.deadline_ms = file.words[DEADLINE] or None


def store_deadlines(group: GroupStateMachine, files: MemberFiles) -> None:
    """Write the members' deadlines into their files, under WRITE."""
    for member in group.members.values():
        if member.deadline_ms is not None:
            files.find_or_make(member.member_id, member.session_timeout_ms).words[DEADLINE] = member.deadline_ms


def groups(snapshot: Snapshot) -> list[str]:
    """Return the names of all groups that have or had members, or have offsets."""
    kinds: list[type[GroupKey | OffsetCommit]] = [ConsumerGroupMetadata, GroupMetadata, OffsetCommit]
    return sorted({one.group_id for kind in kinds for one in records_of_kind(snapshot, kind)})


def members_of(snapshot: Snapshot, names: Container[str]) -> dict[str, list[str]]:
    """Return the ids of the members whose files have these names, by group."""
    found: dict[str, list[str]] = {}
    for record in records_of_kind(snapshot, ConsumerGroupMemberMetadata):
        if file_name(record.member_id) in names:
            found.setdefault(record.group_id, []).append(record.member_id)
    return found


def member_names(snapshot: Snapshot, group_id: str) -> set[str]:
    """Return the names of the files of a group's members."""
    return {file_name(one.member_id) for one in records_of_kind(snapshot, ConsumerGroupMemberMetadata, group_id)}


def groups_with_clients(snapshot: Snapshot) -> list[str]:
    """Return the names of the consumer groups that have Kafka clients as members."""
    members = records_of_kind(snapshot, ConsumerGroupMemberMetadata)
    return sorted({record.group_id for record in members if record.client_host != LOCAL_HOST})


def offsets_of(snapshot: Snapshot, topic: str) -> list[bytes]:
    """Return the keys of all groups' committed offsets for a topic."""
    first_keys = (OffsetCommits(group_id).key(topic, 0) for group_id in snapshot.groups_with_offsets(topic))
    prefixes = (key[: -OffsetCommits.PARTITION.size] for key in first_keys)
    return [key for prefix in prefixes for key in snapshot.state_keys(OFFSETS_LOG, prefix)]


def committed(snapshot: Snapshot, group_id: str, topic: str, partition: int) -> OffsetCommit | None:
    """Return a group's committed offset for a partition, whether or not it is published."""
    return find_record(snapshot, OffsetCommit, group_id=group_id, topic=topic, partition=partition)


def committed_offset(snapshot: Snapshot, commits: OffsetCommits, topic: TopicState, number: int) -> int | None:
    """Return a group's offset for a partition, or None if it has none for this incarnation of the topic.

    Kafka clients commit a negative offset to mean none.
    """
    key = commits.key(topic.name, number)
    value = snapshot.state(OFFSETS_LOG, key)
    offset, topic_id = (commits.offset(key, value) if value is not None else None) or (None, NO_TOPIC_ID)
    return offset if offset is not None and offset >= 0 and topic_id in (NO_TOPIC_ID, topic.topic_id) else None


def belongs_to(found: OffsetCommit, topic: TopicState) -> bool:
    """Return whether an offset belongs to this incarnation of the topic. Old records have no topic id."""
    return found.topic_id in (NO_TOPIC_ID, topic.topic_id)


class Committed(NamedTuple):
    """A committed offset, with its metadata and the previous record's leader epoch, which only Kafka clients send."""

    offset: int
    metadata: str = ""
    leader_epoch: int = NO_EPOCH


def offset_records(snapshot: Snapshot, group_id: str, offsets: Mapping[TopicPartition, Committed]) -> list[KeyedRecord]:
    """Return the records that commit these offsets. Raises `UnknownTopicError`, `UnknownPartitionError`."""
    encoder, topics = OffsetCommits(group_id), TopicLookup(snapshot)
    stamp = clock.now_ms()
    records: list[KeyedRecord] = []
    for (name, number), (offset, metadata, leader_epoch) in offsets.items():
        topic = existing_topic(topics, name)
        topic.log_id(number)  # raises UnknownPartitionError
        value = encoder.value(offset, stamp, metadata, leader_epoch, topic.topic_id)
        records.append((encoder.key(name, number), value))
    return records


def existing_topic(topics: TopicLookup, name: str) -> TopicState:
    """Return a topic by name. Raises `UnknownTopicError`."""
    topic = topics.named(name)
    if topic is None:
        raise UnknownTopicError(f"there is no topic {name!r}: store.topics() lists the existing ones")
    return topic


def load_live_group(engine: Engine, snapshot: Snapshot, group_id: str) -> tuple[GroupStateMachine, TopicLookup]:
    """Return a group without its dead members, which a read-only store cannot remove."""
    loaded = load(snapshot, group_id, engine.member_files)
    members = loaded.group.members
    for member_id, member in list(members.items()):
        if not (member.is_away or engine.member_files.is_alive(member_id)):
            del members[member_id]
    return loaded.group, loaded.topics

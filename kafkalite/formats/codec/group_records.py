"""The records of `__consumer_offsets` that describe a group: its epoch, members and assignments.

Kinds 2 to 15 of the table in `internal_records`, which reads them. Consumer groups are KIP-848's, share groups are
KIP-932's. One group is several records, each with one concern, so that a change writes only what it changes:

    metadata                    the group's epoch: raised with every change
    member metadata             a member and its subscription
    target assignment metadata  the epoch for which the target was computed
    target assignment member    the partitions that a member should eventually own
    current member assignment   the partitions that it owns now, and at which epoch

Topics in assignments are Kafka's topic ids of 16 bytes; `local.groups.group_log` translates them to log ids. Partition
numbers keep their order, and so do topics: to get equal bytes for equal groups, sort them.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from kafkalite.formats.codec.fields import Bytes, Int8, Int32, Int64, String, Struct, Uuid, field
from kafkalite.formats.codec.record import GroupKey, InternalRecord, MemberKey

Assignment = Mapping[Uuid, Sequence[Int32]]
"""Partition numbers by topic id."""

NO_TIMESTAMP: Final = -1
LOCAL_HOST: Final = "/local"
"""The `client_host` of members that are processes of this machine, not Kafka clients."""

# Classic groups


class ClassicMember(Struct):
    """A member of a classic group; `subscription` and `assignment` are bytes of its protocol."""

    member_id: String
    group_instance_id: String | None = field("3+", default=None)
    client_id: String
    client_host: String
    rebalance_timeout_ms: Int32 = field("1+", default=-1)
    session_timeout_ms: Int32
    subscription: Bytes
    assignment: Bytes


class GroupMetadata(GroupKey):
    """A classic group (JoinGroup, SyncGroup) with its members."""

    KIND = 2
    NEWEST = 4
    FLEXIBLE = 4
    protocol_type: String
    generation: Int32
    protocol: String | None = None
    leader: String | None = None
    current_state_timestamp_ms: Int64 = field("2+", default=NO_TIMESTAMP)
    members: Sequence[ClassicMember] = ()


# Consumer groups (KIP-848)


class ConsumerGroupMetadata(GroupKey):
    """A consumer group is at this epoch; the hash is over its topics' metadata (KIP-1101), 0 for none."""

    KIND = 3
    epoch: Int32
    metadata_hash: Int64 = field(tag=0, default=0)


class PartitionRacks(Struct):
    """The racks that a partition is in; Kafka 4.0 and later leave it out."""

    partition: Int32
    racks: Sequence[String]


class TopicMetadata(Struct):
    """A topic that a group subscribes to, as the group saw it last."""

    topic_id: Uuid
    topic: String
    partition_count: Int32
    partition_racks: Sequence[PartitionRacks] = ()


class ConsumerGroupPartitionMetadata(GroupKey):
    """The topics of a group, as Kafka kept them before 4.1 replaced them with `metadata_hash`."""

    KIND = 4
    topics: Sequence[TopicMetadata]


class ClassicProtocol(Struct):
    """A protocol that a classic member of a consumer group supports."""

    name: String
    metadata: Bytes


class ClassicMemberMetadata(Struct):
    """The metadata of a member of a consumer group that speaks the classic protocol."""

    session_timeout_ms: Int32
    supported_protocols: Sequence[ClassicProtocol]


class ConsumerGroupMemberMetadata(MemberKey):
    """A member of a consumer group, and what it subscribes to."""

    KIND = 5
    instance_id: String | None = None
    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: Sequence[String] = ()
    subscribed_topic_regex: String | None = None
    rebalance_timeout_ms: Int32 = -1
    server_assignor: String | None = None
    classic_member_metadata: ClassicMemberMetadata | None = field(tag=0, default=None)
    process: String = field(tag=100, default="")
    """Not in Kafka: `host:pid` of a member that is a process of this machine."""


class ConsumerGroupTargetAssignmentMetadata(GroupKey):
    """The group's target assignment is the one computed for this epoch, finished at this time (0: not known)."""

    KIND = 6
    assignment_epoch: Int32
    assignment_timestamp_ms: Int64 = field(tag=0, default=0)
    series_timestamp_ms: Int64 = field(tag=100, default=0)
    """If this assignment closely follows others, the time of the first of them. Otherwise 0. Kafka lacks this field."""


class ConsumerGroupTargetAssignmentMember(MemberKey):
    """The partitions that a member should eventually own."""

    KIND = 7
    topic_partitions: Assignment


class ConsumerGroupCurrentMemberAssignment(MemberKey):
    """A member's current assignment. States: 0 stable, 1 unrevoked partitions, 2 unreleased partitions, 127 unknown."""

    KIND = 8
    member_epoch: Int32
    previous_member_epoch: Int32
    state: Int8
    assigned_partitions: Assignment
    partitions_pending_revocation: Assignment


# Share groups (KIP-932)


class ShareGroupMemberMetadata(MemberKey):
    """A member of a share group, and what it subscribes to."""

    KIND = 10
    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: Sequence[String] = ()
    process: String = field(tag=100, default="")
    """Not in Kafka: `host:pid` of a member that is a process of this machine."""
    remote_host: String = field(tag=101, default="")
    """Not in Kafka: the address of kafkalite's own client, since a `client_host` means a Kafka share consumer."""
    join_timestamp_ms: Int64 = field(tag=102, default=0)
    """Not in Kafka."""


class ShareGroupMetadata(GroupKey):
    """A share group is at this epoch; the hash is over its topics' metadata, 0 for none."""

    KIND = 11
    epoch: Int32
    metadata_hash: Int64 = 0


class TopicPartitions(Struct):
    """Partitions of a topic, by id and name."""

    topic_id: Uuid
    topic: String
    partitions: Sequence[Int32]


class TopicName(Struct):
    """A topic, by id and name."""

    topic_id: Uuid
    topic: String


class ShareGroupStatePartitionMetadata(GroupKey):
    """The partitions for which a share group has state in `__share_group_state`, gets it, or loses it."""

    KIND = 15
    initializing_topics: Sequence[TopicPartitions] = ()
    initialized_topics: Sequence[TopicPartitions] = ()
    deleting_topics: Sequence[TopicName] = ()


KINDS: Final[tuple[type[InternalRecord], ...]] = (
    GroupMetadata,
    ConsumerGroupMetadata,
    ConsumerGroupPartitionMetadata,
    ConsumerGroupMemberMetadata,
    ConsumerGroupTargetAssignmentMetadata,
    ConsumerGroupTargetAssignmentMember,
    ConsumerGroupCurrentMemberAssignment,
    ShareGroupMemberMetadata,
    ShareGroupMetadata,
    ShareGroupStatePartitionMetadata,
)

"""The public data types: records, their metadata, and the arguments of reads and appends.

These are plain data with Kafka's names. Offsets number the records of a partition from 0. Timestamps are milliseconds
since the Unix epoch. A topic's serdes convert keys and values to and from bytes; `None` is Kafka's null.
"""

from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, Literal, NamedTuple

Raw = bytes | None
"""What the default serde carries: bytes, or null."""

_Header = tuple[str, bytes | str | None]

# Not `Iterable[_Header]`: a dict is iterable too, so mypy would reject one that has both `str` and `bytes` values.
Headers = Mapping[str, bytes | str | None] | Sequence[_Header] | Iterator[_Header] | ItemsView[str, bytes | str | None]
"""A record's headers: pairs in order, in which names may repeat; or a mapping. A `str` value is stored as UTF-8."""

Position = Literal["earliest", "latest"] | int | Mapping[int, int] | datetime | timedelta
"""Where reading starts: an end, an offset (of one partition), offsets by partition, a time, or a time before now."""

Until = Position | Literal["end"] | None
"""Where reading ends, exclusive. "end" is the end at the time of the call; `None` continues with new records."""

Durability = Literal["commit", "interval", "none"]
"""What an acknowledgement guarantees; see `kafkalite.connect`."""

INTERNAL_TOPICS: Final = (
    "__cluster_metadata",
    "__consumer_offsets",
    "__transaction_state",
    "__share_group_state",
    "__delayed_records",
)
"""The internal logs, by log id. Everything but users' records is a record in one of these."""
Progress = Callable[[int, int], object]
"""A callback that a long operation calls with the work that is done, and the total."""


class TopicPartition(NamedTuple):
    """A partition of a topic.

    Attributes:
        topic: The topic name.
        partition: The partition number, starting at 0.
    """

    topic: str
    partition: int


AclOperation = Literal[
    "ALL",
    "READ",
    "WRITE",
    "CREATE",
    "DELETE",
    "ALTER",
    "DESCRIBE",
    "CLUSTER_ACTION",
    "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS",
    "IDEMPOTENT_WRITE",
    "CREATE_TOKENS",
    "DESCRIBE_TOKENS",
    "TWO_PHASE_COMMIT",
]
"""What Kafka's clients may do with a resource."""

ResourceType = Literal["TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID"]
"""What an ACL is about."""

PatternType = Literal["LITERAL", "PREFIXED"]
Permission = Literal["ALLOW", "DENY"]


class Acl(NamedTuple):
    """An access control entry, which allows or denies Kafka clients an operation on a resource (KIP-11).

    Attributes:
        principal: `User:` followed by a user name, or `User:*` for all users.
        operation: The operation, such as "READ", "WRITE" or "ALL".
        resource_type: "TOPIC", "GROUP", "CLUSTER" or "TRANSACTIONAL_ID".
        resource_name: A name, a prefix, or `*` for all names. The cluster's name is always `kafka-cluster`.
        pattern_type: "LITERAL", or "PREFIXED" to match names that start with `resource_name` (KIP-290).
        host: The client's IP address, or `*` for any.
        permission: "ALLOW" or "DENY". A denial takes precedence.
    """

    principal: str
    operation: AclOperation
    resource_type: ResourceType
    resource_name: str
    pattern_type: PatternType = "LITERAL"
    host: str = "*"
    permission: Permission = "ALLOW"


class GroupMetadata(NamedTuple):
    """Identifies the consumer whose offsets a transaction commits (KIP-447).

    Attributes:
        group_id: The group id.
        member_id: The member that read the records. Leave it empty for a consumer that assigns its own partitions;
            membership is then not checked.
        epoch: The member epoch or generation, or -1 without a member.
    """

    group_id: str
    member_id: str = ""
    epoch: int = -1


class GroupMember(NamedTuple):
    """A member of a group, as described by `Admin.groups`.

    Attributes:
        member_id: The member's id in the group.
        client_id: The application's name (`client.id`).
        host: The host name of a process that has opened the store's files. For a client of a server, its address in
            Kafka's form, such as "/10.0.0.7".
        instance_id: The id of a static member (`group.instance.id`, KIP-345), or `None`.
        epoch: The member epoch (KIP-848), or -1 on Apache Kafka.
        partitions: The currently assigned partitions. In a share group, every member has all partitions.
        target: The member's partitions in the target assignment.
        pid: The process id, as the member sees it in its own container. `None` for a client of a server, because
            Kafka's protocol does not send it.
    """

    member_id: str
    client_id: str
    host: str
    instance_id: str | None
    epoch: int
    partitions: tuple[TopicPartition, ...]
    target: tuple[TopicPartition, ...]
    pid: int | None = None


class GroupPartition(NamedTuple):
    """A group's progress in a partition that it reads or has an offset for.

    Attributes:
        topic: The topic name.
        partition: The partition number, starting at 0.
        owner: The id of the assigned member. `None` if there is none. In a share group, it is set only if a member has
            held one of the partition's records for a minute.
        committed: The next offset to read, or `None` if none was committed. In a share group, the start offset: all
            earlier records are finished.
        end: The high watermark.
        lag: The number of offsets from `committed` to `end`, including any that retention has deleted. `None` without
            a committed offset. Except on Apache Kafka, 0 if only transaction markers, aborted records or gaps are
            left. In a share group, the number of unfinished records.
        in_flight: In a share group, the number of records that members have acquired. Otherwise `None`.
        start: The log start offset.
        metadata: The string that was committed with the offset.
        delayed: In a share group, the number of records that are waiting for a retry. Otherwise `None`.
        oldest_timestamp_ms: The timestamp of the oldest unprocessed record, in milliseconds since the Unix epoch.
            `None` if there is none, without a committed offset, and on Apache Kafka.
        stalled_since_ms: If the partition is stalled (see `GroupInfo.is_stalled`), since when it has had no progress,
            in milliseconds since the Unix epoch. Otherwise `None`.
        failed_attempts: How often the record at `committed` has failed. In a share group, this is its delivery count
            without a current delivery. In a consumer group, only a worker pool reports it.
        error: The type of that record's last error, in a consumer group's pool. Its text may quote the record, so it
            is only in the pool's log. A share group stores no errors.
    """

    topic: str
    partition: int
    owner: str | None
    committed: int | None
    end: int
    lag: int | None
    in_flight: int | None = None
    start: int = 0
    metadata: str = ""
    delayed: int | None = None
    oldest_timestamp_ms: int | None = None
    stalled_since_ms: int | None = None
    failed_attempts: int = 0
    error: str | None = None


class GroupInfo(NamedTuple):
    """A snapshot of a group, returned by `Admin.groups`.

    Attributes:
        group_id: The group id.
        state: Kafka's name for the group's state, such as "Empty", "Assigning", "Reconciling" or "Stable".
        epoch: The group epoch, or -1 on Apache Kafka.
        assignor: The name of the partition assignor.
        members: The current members.
        partitions: The group's progress in each partition.
        type: "Consumer" for processes that open the store directly and Kafka clients with `group.protocol=consumer`
            (KIP-848), "Classic" for other Kafka consumers, or "Share" (KIP-932).
    """

    group_id: str
    state: str
    epoch: int
    assignor: str
    members: tuple[GroupMember, ...]
    partitions: tuple[GroupPartition, ...]
    type: Literal["Consumer", "Classic", "Share"] = "Consumer"

    @property
    def lag(self) -> int:
        """The sum of the partitions' `lag`. As in Kafka's tools, a partition without a committed offset has none."""
        return sum(partition.lag or 0 for partition in self.partitions)

    @property
    def is_stalled(self) -> bool:
        """Whether a record has waited for a minute, in which the group has made no progress in its partition.

        A share group is also stalled if one member has held a job for a minute, even while others make progress.

        The wait for `max_wait`, or for the backlog of another partition, does not count. A group without members is not
        stalled, and neither is one on Apache Kafka, which does not report the times of commits.
        """
        return any(partition.stalled_since_ms is not None for partition in self.partitions)


class BrokerInfo(NamedTuple):
    """A broker of a cluster, or a host of a replicated store, as `Admin.brokers` describes it.

    Attributes:
        node_id: The broker's id. The hosts of a replicated store are numbered from 1, in the order of their names.
        address: `host:port`, or `None` if the cluster does not report it because the broker is offline.
        is_online: Whether the broker is running and connected to the cluster.
        leader_count: The number of partitions that it leads.
        replica_count: The number of partitions that it has a replica of, including those that it leads.
        in_sync_count: The number of those replicas that are in sync.
    """

    node_id: int
    address: str | None
    is_online: bool
    leader_count: int
    replica_count: int
    in_sync_count: int


class SettingInfo(NamedTuple):
    """A setting of a topic, as `Topic.describe_settings` describes it (KIP-569).

    Attributes:
        name: Kafka's dotted name, such as `retention.ms`.
        value: The current value, as Kafka prints it.
        default: The value that applies to a topic which does not set it. `None` if the cluster does not report that,
            or if `Topic.alter` does not know the setting.
        description: What the setting means, in plain text. Empty if unknown.
        choices: The valid values of an enumeration or a boolean. Empty for other settings.
    """

    name: str
    value: str
    default: str | None
    description: str
    choices: tuple[str, ...]


class _RecordMetadataFields(NamedTuple):
    """The tuple's part of `RecordMetadata`. Only a subclass of a named tuple can have further attributes."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int


class RecordMetadata(_RecordMetadataFields):
    """The position and timestamp of a committed record: a named tuple of the first four attributes.

    Attributes:
        topic: The topic name.
        partition: The partition number.
        offset: The record's offset, or -1 if it is unknown, as with `acks=0` or a delay.
        timestamp_ms: The record's timestamp, in milliseconds since the Unix epoch.
        schedule_id: The id for `Topic.cancel`. Empty if the record was sent without `delay` and `deliver_at`.
    """

    schedule_id: str = ""

    def __repr__(self) -> str:
        text = super().__repr__()
        if not self.schedule_id:
            return text
        return f"{text.removesuffix(')')}, schedule_id={self.schedule_id!r})"


class OffsetRanges(dict[int, range]):
    """The offsets of committed records: a `dict` with a `range` for each partition. Scheduled records have none yet.

    Attributes:
        schedule_ids: The ids for `Topic.cancel`, in the order of the values. Empty without `delay` and `deliver_at`.
    """

    schedule_ids: Sequence[str] = ()


class Record[K, V](NamedTuple):
    """A record read from a topic.

    Attributes:
        topic: The topic name.
        partition: The partition number, starting at 0.
        offset: The record's position in its partition.
        timestamp_ms: The record's timestamp, in milliseconds since the Unix epoch.
        key: The deserialized key, or `None`.
        value: The deserialized value. A tombstone has `None`.
        headers: Pairs of name and value, in order. Names may repeat.
    """

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: K | None
    value: V
    headers: tuple[tuple[str, bytes | None], ...]

    @property
    def timestamp(self) -> datetime:
        """The record's timestamp as an aware `datetime` in UTC."""
        return utc_time(self.timestamp_ms)


class ScheduledRecord[K, V](NamedTuple):
    """A record that is waiting for its due time, from `Topic.scheduled`. It has no offset yet.

    Attributes:
        topic: The topic name.
        partition: The partition that it would go to now.
        deliver_at_ms: When it is due, in milliseconds since the Unix epoch.
        timestamp_ms: The record's timestamp, in milliseconds since the Unix epoch.
        key: The deserialized key, or `None`.
        value: The deserialized value. A tombstone has `None`.
        headers: Pairs of name and value, in order. Names may repeat.
        schedule_id: The id for `Topic.cancel`.
    """

    topic: str
    partition: int
    deliver_at_ms: int
    timestamp_ms: int
    key: K | None
    value: V
    headers: tuple[tuple[str, bytes | None], ...]
    schedule_id: str

    @property
    def deliver_at(self) -> datetime:
        """When it is due, as an aware `datetime` in UTC."""
        return utc_time(self.deliver_at_ms)


class ShareRecord[K, V](Record[K, V]):
    """A `Record` that a share group delivered (KIP-932).

    Attributes:
        topic: The topic name.
        partition: The partition number, starting at 0.
        offset: The record's position in its partition.
        timestamp_ms: The record's timestamp, in milliseconds since the Unix epoch.
        key: The deserialized key, or `None`.
        value: The deserialized value. A tombstone has `None`.
        headers: Pairs of name and value, in order. Names may repeat.
        delivery_count: How many times the group has delivered the record, including this delivery.
    """

    delivery_count: int

    def __repr__(self) -> str:
        text = super().__repr__()
        return f"{text.removesuffix(')')}, delivery_count={self.delivery_count})"


RawRecord = Record[bytes, Raw]


class RowChange(NamedTuple):
    """A change of a streaming query's result. Users see it as a `Row`."""

    values: tuple[object, ...]
    key: bytes | None
    deleted: bool


EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def utc_time(timestamp_ms: int) -> datetime:
    """Convert milliseconds since the Unix epoch to an aware `datetime` in UTC.

    `datetime.fromtimestamp` is not used, because it fails on Windows before 1970 and after the year 3000.

    Raises:
        ValueError: The year is not between 1 and 9999.
    """
    try:
        return EPOCH + timedelta(milliseconds=timestamp_ms)
    except OverflowError:
        raise ValueError(f"the timestamp {timestamp_ms} ms is outside the years 1 to 9999") from None

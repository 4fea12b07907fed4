"""The public data types: records, their places, and what reading and appending take.

They are plain data with Kafka's names. Offsets count the records of a partition (0, 1, 2 …). Timestamps are
milliseconds since 1970 UTC. The topic's serdes make keys and values from bytes; `None` is Kafka's null.
"""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Final, Generic, Literal, NamedTuple, TypeVar

K_co = TypeVar("K_co", covariant=True)
V_co = TypeVar("V_co", covariant=True)

Raw = bytes | None
"""What the default serde carries: bytes, or null."""

Headers = Iterable[tuple[str, bytes | None]] | Mapping[str, bytes | None]
"""A record's headers: pairs in order, in which names may repeat; or a mapping."""

Position = Literal["earliest", "latest"] | int | Mapping[int, int] | datetime | timedelta
"""Where reading starts: an end, an offset (of one partition), offsets by partition, a time, or a time before now."""

Until = Position | Literal["end"] | None
"""Where reading ends, exclusive. "end" is the end at the time of the call; `None` continues with new records."""

Durability = Literal["commit", "interval", "none"]
"""What an acknowledgement guarantees; see `kafkalite.connect`."""

REPARTITION_GAP: Final = 500_000_000
"""After a repartition, every partition starts at least this many offsets above the end of every old partition."""
REPEATS: Final = "repartitioned: processed records may follow"
"""The metadata of a committed offset after a repartition, if the group will receive some records again."""
INTERNAL_TOPICS: Final = ("__cluster_metadata", "__consumer_offsets", "__transaction_state", "__share_group_state")
"""The internal logs, by log id. Everything but users' records is a record in one of these."""


class TopicPartition(NamedTuple):
    """A partition of a topic, by name and number."""

    topic: str
    partition: int


AclOperation = Literal[
    "ALL", "READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "CLUSTER_ACTION", "DESCRIBE_CONFIGS",
    "ALTER_CONFIGS", "IDEMPOTENT_WRITE", "CREATE_TOKENS", "DESCRIBE_TOKENS", "TWO_PHASE_COMMIT",
]  # fmt: skip
"""What Kafka's clients may do with a resource."""

ResourceType = Literal["TOPIC", "GROUP", "CLUSTER", "TRANSACTIONAL_ID"]
"""What an ACL is about."""

PatternType = Literal["LITERAL", "PREFIXED"]
Permission = Literal["ALLOW", "DENY"]


class Acl(NamedTuple):
    """An access control list's entry, of a served store: a right of Kafka clients to a resource, or a ban.

    `principal` is `User:` and a user's name, or `User:*`. `resource_name` is a name, `*` for all names, or with
    `pattern_type="PREFIXED"` the beginning of names. The only CLUSTER is `kafka-cluster`. `host` is an IP address, or
    `*`.
    """

    principal: str
    operation: AclOperation
    resource_type: ResourceType
    resource_name: str
    pattern_type: PatternType = "LITERAL"
    host: str = "*"
    permission: Permission = "ALLOW"


class GroupMetadata(NamedTuple):
    """The group whose offsets a transaction commits, and the member that read the records, with its epoch (KIP-447).

    Without a member, for a consumer that chooses its partitions itself, no membership is checked.
    """

    group_id: str
    member_id: str = ""
    epoch: int = -1


class GroupMember(NamedTuple):
    """A member: its names, its epoch, its partitions now, and its partitions in the target assignment.

    All members of a share group have all partitions.
    """

    member_id: str
    client_id: str
    host: str
    instance_id: str | None
    epoch: int
    partitions: tuple[TopicPartition, ...]
    target: tuple[TopicPartition, ...]


class GroupPartition(NamedTuple):
    """A partition that a group reads, or has an offset of. `lag` counts offsets; it is None without a committed offset,
    and 0 if there is no record from that offset on. On Apache Kafka it is always `end - committed`, as in Kafka's own
    tools, so a trailing transaction marker leaves a lag of 1.

    `committed` is the next offset to be read, `start` is the log start offset, `end` is the end offset for readers;
    `owner` is a member's id.

    In a share group `committed` is the start offset: all records before it are done. `lag` counts the records that are
    not done, and `in_flight` those among them that members have acquired. No member owns a partition.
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
    """The metadata that was committed with the offset."""


class GroupInfo(NamedTuple):
    """A group as of one moment. `state` and `type` are Kafka's words. `state` is Empty, Assigning, Reconciling or
    Stable.

    The members of a consumer group are processes that have the store open, and Kafka clients with
    `group.protocol=consumer`; those of a classic group are Kafka clients without it.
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
        """Number of offsets that are not confirmed yet. A partition without an offset counts with all that it has."""
        return sum(one.end - one.start if one.lag is None else one.lag for one in self.partitions)


class RecordMetadata(NamedTuple):
    """The place of a committed record, and its timestamp."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int


class Record(NamedTuple, Generic[K_co, V_co]):
    """One record. Access its fields by name; `headers` is a tuple of (str, bytes | None)."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int
    key: K_co | None
    value: V_co
    headers: tuple[tuple[str, bytes | None], ...]

    @property
    def timestamp(self) -> datetime:
        """`timestamp_ms` as an aware datetime in UTC."""
        return datetime.fromtimestamp(self.timestamp_ms / 1000, UTC)


class ShareRecord(Record[K_co, V_co]):
    """A `Record` that a share group delivered (KIP-932).

    Attributes:
        delivery_count: How many times the group has delivered the record, including this delivery.
    """

    delivery_count: int

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, delivery_count={self.delivery_count})"


RawRecord = Record[bytes, Raw]

RecordRow = tuple[str, int, int, int, Any, Any, tuple[tuple[str, bytes | None], ...]]
"""The fields of a `Record`, in order."""

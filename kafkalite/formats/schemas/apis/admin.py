"""Admin, an extension: the operations on topics, groups and the store that Kafka's admin APIs cannot express."""

from collections.abc import Sequence
from enum import IntEnum
from typing import Final

from kafkalite.formats.schemas.api import Api
from kafkalite.formats.schemas.extension import FIRST_KEY, Failure
from kafkalite.formats.schemas.fields import NO_UUID, Boolean, Bytes, Int8, Int32, Int64, String, Struct, Uuid, field

MAX_ITEMS: Final = 10_000
"""Settings, groups and offsets of one request."""


class Action(IntEnum):
    """What a request does. Actions on a topic return its new state."""

    DESCRIBE_TOPIC = 0
    """Without DESCRIBE_CONFIGS on the topic, returns only the settings that a client needs to append and read."""
    DESCRIBE_TOPIC_SETTINGS = 1
    """Returns all settings, or fails."""
    CREATE_TOPIC = 2
    CHOOSE_PARTITIONS = 3
    ALTER_TOPIC = 4
    DESCRIBE_GROUPS = 6
    ALTER_OFFSETS = 7
    DELETE_GROUP = 8
    DESCRIBE_STORE = 9
    ALTER_STORE = 10
    FLUSH = 11
    CLEAR_ACLS = 12
    LIST_SCHEDULED = 13
    """Returns the next rows after the key `after`."""
    COUNT_SCHEDULED = 14
    LIST_TOPICS = 15
    """Returns only names. Kafka's Metadata would also describe every partition."""
    DESCRIBE_ACCESS = 20
    """Returns who may use the server, unless that is unchanged since `known_epoch`."""


class Setting(Struct):
    """A setting by its name in Python, with its value as text."""

    name: String
    value: String


class PartitionOffset(Struct):
    """An offset of a partition."""

    topic: String
    partition: Int32
    offset: Int64


class AdminRequest(Struct):
    """An action and its arguments. `name` is that of a topic, or of a group. A `topic_id` must be the topic's."""

    action: Int8
    name: String = ""
    topic_id: Uuid = NO_UUID
    partitions: Int32 = -1
    settings: Sequence[Setting] = ()
    group_ids: Sequence[String] = ()
    offsets: Sequence[PartitionOffset] = ()
    known_epoch: Int64 = -1
    after: Bytes = b""


class Extent(Struct):
    """Consecutive log ids."""

    first: Int64
    count: Int32


class Layout(Struct):
    """The logs of a topic's partitions, in order."""

    extents: Sequence[Extent]


class TopicDescription(Struct):
    """A topic's record in the catalog."""

    topic_id: Uuid
    created_ms: Int64
    is_unchosen: Boolean
    layout: Layout


class PartitionName(Struct):
    """A partition."""

    topic: String
    partition: Int32


class MemberDescription(Struct):
    """The fields of `GroupMember`."""

    member_id: String
    client_id: String
    host: String
    instance_id: String | None
    epoch: Int32
    partitions: Sequence[PartitionName]
    target: Sequence[PartitionName]


class PartitionProgress(Struct):
    """The fields of `GroupPartition`, with -1 for None."""

    topic: String
    partition: Int32
    owner: String | None
    committed: Int64
    end: Int64
    lag: Int64
    in_flight: Int64
    start: Int64
    metadata: String
    delayed: Int64


class GroupDescription(Struct):
    """The fields of `GroupInfo`."""

    group_id: String
    state: String
    epoch: Int32
    assignor: String
    members: Sequence[MemberDescription]
    partitions: Sequence[PartitionProgress]
    type: String


class AclDescription(Struct):
    """The fields of `Acl`."""

    principal: String
    operation: String
    resource_type: String
    resource_name: String
    pattern_type: String
    host: String
    permission: String


class AccessDescription(Struct):
    """The fields of `AccessPolicy`."""

    epoch: Int64
    requires_login: Boolean
    acls: Sequence[AclDescription] | None


class ScheduledRow(Struct):
    """A scheduled record, as its row in the log of delayed records."""

    row_key: Bytes
    row_value: Bytes


class AdminResponse(Struct):
    """What the action returns. `settings` are the topic's or the store's."""

    throttle_time_ms: Int32 = 0
    failure: Failure | None = None
    topic: TopicDescription | None = None
    settings: Sequence[Setting] = ()
    groups: Sequence[GroupDescription] = ()
    access: AccessDescription | None = None
    scheduled: Sequence[ScheduledRow] = ()
    scheduled_count: Int64 = 0
    topic_names: Sequence[String] = field(tag=0, default=())


ADMIN = Api(FIRST_KEY + 3, AdminRequest, AdminResponse, first=0, last=0, flexible=0)

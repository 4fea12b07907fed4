"""ConsumerGroupDescribe: consumer groups with their members and assignments (KIP-848)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class ConsumerGroupDescribeRequest(Struct):
    """The groups that the client wants to know about."""

    group_ids: Sequence[String]
    include_authorized_operations: Boolean = False


class TopicPartitions(Struct):
    """Partitions of a topic."""

    topic_id: Uuid
    topic_name: String
    partitions: Sequence[Int32]


class Assignment(Struct):
    """The partitions of a member."""

    topic_partitions: Sequence[TopicPartitions]


class Member(Struct):
    """A member: what it subscribes to, has, and is to have. Types: -1 unknown, 0 classic, 1 consumer."""

    member_id: String
    instance_id: String | None = None
    rack_id: String | None = None
    member_epoch: Int32
    client_id: String
    client_host: String
    subscribed_topic_names: Sequence[String]
    subscribed_topic_regex: String | None = None
    assignment: Assignment
    target_assignment: Assignment
    member_type: Int8 = field("1+", default=-1)


class DescribedGroup(Struct):
    """A group, or why it cannot be described."""

    error_code: Int16
    error_message: String | None = None
    group_id: String
    group_state: String = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: String = ""
    members: Sequence[Member] = ()
    authorized_operations: Int32 = -(2**31)


class ConsumerGroupDescribeResponse(Struct):
    """Each group."""

    throttle_time_ms: Int32 = 0
    groups: Sequence[DescribedGroup]


CONSUMER_GROUP_DESCRIBE = Api(
    69, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, first=0, last=1, flexible=0
)

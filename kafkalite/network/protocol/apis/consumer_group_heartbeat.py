"""ConsumerGroupHeartbeat: join a consumer group, stay in it, leave it, and learn one's assignment (KIP-848).

Member epochs below 1 have meanings: 0 joins, -1 leaves, -2 leaves a static member's place to its successor. Null and -1
in a request mean that nothing changed since the last one.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class TopicPartitions(Struct):
    """Partitions of a topic."""

    topic_id: Uuid
    partitions: Sequence[Int32]


class ConsumerGroupHeartbeatRequest(Struct):
    """A member reports what it subscribes to and what it owns."""

    group_id: String
    member_id: String
    member_epoch: Int32
    instance_id: String | None = None
    rack_id: String | None = None
    rebalance_timeout_ms: Int32 = -1
    subscribed_topic_names: Sequence[String] | None = None
    subscribed_topic_regex: String | None = field("1+", default=None)
    server_assignor: String | None = None
    topic_partitions: Sequence[TopicPartitions] | None = None


class Assignment(Struct):
    """The partitions that a member may use now."""

    topic_partitions: Sequence[TopicPartitions]


class ConsumerGroupHeartbeatResponse(Struct):
    """The member's epoch, and its assignment if that changed."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    member_id: String | None = None
    member_epoch: Int32 = 0
    heartbeat_interval_ms: Int32 = 0
    assignment: Assignment | None = None


CONSUMER_GROUP_HEARTBEAT = Api(
    68, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, first=0, last=1, flexible=0
)

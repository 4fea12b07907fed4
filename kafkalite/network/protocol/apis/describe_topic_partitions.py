"""DescribeTopicPartitions: topics and partitions, page by page."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, String, Struct, Uuid
from kafkalite.network.protocol.api import Api


class TopicRequest(Struct):
    """A topic."""

    name: String


class Cursor(Struct):
    """The partition with which the next page begins."""

    topic_name: String
    partition_index: Int32


class DescribeTopicPartitionsRequest(Struct):
    """The topics, all if there are none; how many partitions, and from where on."""

    topics: Sequence[TopicRequest]
    response_partition_limit: Int32 = 2000
    cursor: Cursor | None = None


class DescribeTopicPartitionsResponsePartition(Struct):
    """A partition and the brokers that have it."""

    error_code: Int16
    partition_index: Int32
    leader_id: Int32
    leader_epoch: Int32 = -1
    replica_nodes: Sequence[Int32]
    isr_nodes: Sequence[Int32]
    eligible_leader_replicas: Sequence[Int32] | None = None
    last_known_elr: Sequence[Int32] | None = None
    offline_replicas: Sequence[Int32]


class DescribeTopicPartitionsResponseTopic(Struct):
    """A topic."""

    error_code: Int16
    name: String | None
    topic_id: Uuid
    is_internal: Boolean = False
    partitions: Sequence[DescribeTopicPartitionsResponsePartition]
    topic_authorized_operations: Int32 = -(2**31)


class DescribeTopicPartitionsResponse(Struct):
    """One page, and where the next one begins, if there is one."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[DescribeTopicPartitionsResponseTopic]
    next_cursor: Cursor | None = None


DESCRIBE_TOPIC_PARTITIONS = Api(
    75, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, first=0, last=0, flexible=0
)

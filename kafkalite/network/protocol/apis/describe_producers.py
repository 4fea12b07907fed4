"""DescribeProducers: the producers that are active in partitions."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct
from kafkalite.network.protocol.api import Api


class TopicRequest(Struct):
    """The partitions of a topic."""

    name: String
    partition_indexes: Sequence[Int32]


class DescribeProducersRequest(Struct):
    """The partitions that the client wants to know about."""

    topics: Sequence[TopicRequest]


class ProducerState(Struct):
    """A producer, and the first offset of its open transaction, -1 for none."""

    producer_id: Int64
    producer_epoch: Int32
    last_sequence: Int32 = -1
    last_timestamp: Int64 = -1
    coordinator_epoch: Int32
    current_txn_start_offset: Int64 = -1


class PartitionResponse(Struct):
    """The producers of a partition."""

    partition_index: Int32
    error_code: Int16
    error_message: String | None = None
    active_producers: Sequence[ProducerState]


class TopicResponse(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[PartitionResponse]


class DescribeProducersResponse(Struct):
    """Each partition."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[TopicResponse]


DESCRIBE_PRODUCERS = Api(61, DescribeProducersRequest, DescribeProducersResponse, first=0, last=0, flexible=0)

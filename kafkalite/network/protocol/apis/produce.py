"""Produce: append record batches.

Version 13 addresses topics by id. There is no response to a request with `acks` 0.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Int16, Int32, Int64, Records, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.leader import LeaderIdAndEpoch, NodeEndpoint


class PartitionProduceData(Struct):
    """Record batches for a partition."""

    index: Int32
    records: Records | None


class TopicProduceData(Struct):
    """Record batches for a topic."""

    name: String = field("0-12", default="")
    topic_id: Uuid = field("13+", default=NO_UUID)
    partition_data: Sequence[PartitionProduceData]


class ProduceRequest(Struct):
    """Record batches, and which brokers have to have them: 0 none, 1 the leader, -1 all in-sync replicas."""

    transactional_id: String | None = field("3+", default=None)
    acks: Int16
    timeout_ms: Int32
    topic_data: Sequence[TopicProduceData]


class BatchIndexAndErrorMessage(Struct):
    """A record that made the broker refuse its batch."""

    batch_index: Int32
    batch_index_error_message: String | None = None


class PartitionProduceResponse(Struct):
    """Where the records are in a partition, or why they are not there."""

    index: Int32
    error_code: Int16
    base_offset: Int64
    log_append_time_ms: Int64 = field("2+", default=-1)
    log_start_offset: Int64 = field("5+", default=-1)
    record_errors: Sequence[BatchIndexAndErrorMessage] = field("8+", default=())
    error_message: String | None = field("8+", default=None)
    current_leader: LeaderIdAndEpoch = field("10+", tag=0, default=LeaderIdAndEpoch())


class TopicProduceResponse(Struct):
    """The partitions of a topic."""

    name: String = field("0-12", default="")
    topic_id: Uuid = field("13+", default=NO_UUID)
    partition_responses: Sequence[PartitionProduceResponse]


class ProduceResponse(Struct):
    """The outcome for each partition."""

    responses: Sequence[TopicProduceResponse]
    throttle_time_ms: Int32 = field("1+", default=0)
    node_endpoints: Sequence[NodeEndpoint] = field("10+", tag=0, default=())


PRODUCE = Api(0, ProduceRequest, ProduceResponse, first=0, last=13, flexible=9)

"""DescribeQuorum: the controllers of a cluster, and how far each has the log of its metadata."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Int16, Int32, Int64, String, Struct, UInt16, Uuid, field
from kafkalite.network.protocol.api import Api


class PartitionData(Struct):
    """A partition: the log of the metadata has one."""

    partition_index: Int32


class TopicData(Struct):
    """The partitions of a topic."""

    topic_name: String
    partitions: Sequence[PartitionData]


class DescribeQuorumRequest(Struct):
    """The log of the metadata."""

    topics: Sequence[TopicData]


class ReplicaState(Struct):
    """A controller, or a broker that follows them."""

    replica_id: Int32
    replica_directory_id: Uuid = field("2+", default=NO_UUID)
    log_end_offset: Int64
    last_fetch_timestamp: Int64 = field("1+", default=-1)
    last_caught_up_timestamp: Int64 = field("1+", default=-1)


class QuorumPartition(Struct):
    """Who has the log of the metadata."""

    partition_index: Int32
    error_code: Int16
    error_message: String | None = field("2+", default=None)
    leader_id: Int32 = -1
    leader_epoch: Int32 = -1
    high_watermark: Int64 = -1
    current_voters: Sequence[ReplicaState] = ()
    observers: Sequence[ReplicaState] = ()


class QuorumTopic(Struct):
    """The partitions of a topic."""

    topic_name: String
    partitions: Sequence[QuorumPartition]


class Listener(Struct):
    """An address of a controller."""

    name: String
    host: String
    port: UInt16


class Node(Struct):
    """A controller."""

    node_id: Int32
    listeners: Sequence[Listener]


class DescribeQuorumResponse(Struct):
    """The controllers."""

    error_code: Int16
    error_message: String | None = field("2+", default=None)
    topics: Sequence[QuorumTopic]
    nodes: Sequence[Node] = field("2+", default=())


DESCRIBE_QUORUM = Api(55, DescribeQuorumRequest, DescribeQuorumResponse, first=0, last=2, flexible=0)

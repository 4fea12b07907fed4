"""DescribeShareGroupOffsets: the start offsets of share groups (KIP-932)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class RequestTopic(Struct):
    """Partitions of a topic."""

    topic_name: String
    partitions: Sequence[Int32]


class RequestGroup(Struct):
    """A group, and the topics that the client wants to know about; null for all."""

    group_id: String
    topics: Sequence[RequestTopic] | None


class DescribeShareGroupOffsetsRequest(Struct):
    """The groups."""

    groups: Sequence[RequestGroup]


class ResponsePartition(Struct):
    """All records before the start offset are done; `lag` counts those that are not. Both are -1 if not known."""

    partition_index: Int32
    start_offset: Int64
    leader_epoch: Int32
    lag: Int64 = field("1+", default=-1)
    error_code: Int16 = 0
    error_message: String | None = None


class ResponseTopic(Struct):
    """The partitions of a topic."""

    topic_name: String
    topic_id: Uuid
    partitions: Sequence[ResponsePartition]


class ResponseGroup(Struct):
    """A group, or why it cannot be described."""

    group_id: String
    topics: Sequence[ResponseTopic] = ()
    error_code: Int16 = 0
    error_message: String | None = None


class DescribeShareGroupOffsetsResponse(Struct):
    """Each group."""

    throttle_time_ms: Int32 = 0
    groups: Sequence[ResponseGroup]


DESCRIBE_SHARE_GROUP_OFFSETS = Api(
    90, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, first=0, last=1, flexible=0
)

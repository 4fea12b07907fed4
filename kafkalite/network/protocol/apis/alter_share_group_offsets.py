"""AlterShareGroupOffsets: let a share group without members begin again at given offsets (KIP-932)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, Uuid
from kafkalite.network.protocol.api import Api


class RequestPartition(Struct):
    """A partition, and the first offset that the group is to deliver."""

    partition_index: Int32
    start_offset: Int64


class RequestTopic(Struct):
    """Partitions of a topic."""

    topic_name: String
    partitions: Sequence[RequestPartition]


class AlterShareGroupOffsetsRequest(Struct):
    """The group, and where it begins."""

    group_id: String
    topics: Sequence[RequestTopic]


class ResponsePartition(Struct):
    """Whether the offset was changed."""

    partition_index: Int32
    error_code: Int16 = 0
    error_message: String | None = None


class ResponseTopic(Struct):
    """The partitions of a topic."""

    topic_name: String
    topic_id: Uuid
    partitions: Sequence[ResponsePartition]


class AlterShareGroupOffsetsResponse(Struct):
    """Each partition, or an error for all."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    responses: Sequence[ResponseTopic] = ()


ALTER_SHARE_GROUP_OFFSETS = Api(
    91, AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse, first=0, last=0, flexible=0
)

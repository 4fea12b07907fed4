"""ListOffsets: the offset at a timestamp, or at the start or end of a partition.

Timestamps below 0 have meanings: -1 the end, -2 the start, -3 the record with the highest timestamp.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class ListOffsetsPartition(Struct):
    """A partition and the timestamp to look for."""

    partition_index: Int32
    current_leader_epoch: Int32 = field("4+", default=-1)
    timestamp: Int64


class ListOffsetsTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[ListOffsetsPartition]


class ListOffsetsRequest(Struct):
    """What to look for."""

    replica_id: Int32
    isolation_level: Int8 = field("2+", default=0)
    topics: Sequence[ListOffsetsTopic]
    timeout_ms: Int32 = field("10+", default=0)


class ListOffsetsPartitionResponse(Struct):
    """The offset that was found, -1 for none."""

    partition_index: Int32
    error_code: Int16
    timestamp: Int64 = -1
    offset: Int64 = -1
    leader_epoch: Int32 = field("4+", default=-1)


class ListOffsetsTopicResponse(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[ListOffsetsPartitionResponse]


class ListOffsetsResponse(Struct):
    """The offset for each partition."""

    throttle_time_ms: Int32 = field("2+", default=0)
    topics: Sequence[ListOffsetsTopicResponse]


LIST_OFFSETS = Api(2, ListOffsetsRequest, ListOffsetsResponse, first=1, last=11, flexible=6)

"""OffsetForLeaderEpoch: where an epoch ends in a log, to find where two logs diverge."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class OffsetForLeaderPartition(Struct):
    """A partition and the epoch to look up."""

    partition: Int32
    current_leader_epoch: Int32 = -1
    leader_epoch: Int32


class OffsetForLeaderTopic(Struct):
    """The partitions of a topic."""

    topic: String
    partitions: Sequence[OffsetForLeaderPartition]


class OffsetForLeaderEpochRequest(Struct):
    """What to look up. A replica id of -1 is a consumer, -2 anybody."""

    replica_id: Int32 = field("3+", default=-2)
    topics: Sequence[OffsetForLeaderTopic]


class EpochEndOffset(Struct):
    """The last epoch that is not above the one asked for, and its end."""

    error_code: Int16
    partition: Int32
    leader_epoch: Int32 = -1
    end_offset: Int64 = -1


class OffsetForLeaderTopicResult(Struct):
    """The partitions of a topic."""

    topic: String
    partitions: Sequence[EpochEndOffset]


class OffsetForLeaderEpochResponse(Struct):
    """The end for each partition."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[OffsetForLeaderTopicResult]


OFFSET_FOR_LEADER_EPOCH = Api(
    23, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse, first=2, last=4, flexible=4
)

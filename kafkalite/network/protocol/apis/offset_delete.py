"""OffsetDelete: remove committed offsets of topics that a group does not subscribe to anymore."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct
from kafkalite.network.protocol.api import NEVER, Api
from kafkalite.network.protocol.structs import TopicErrorCodes


class OffsetDeleteRequestPartition(Struct):
    """A partition."""

    partition_index: Int32


class OffsetDeleteRequestTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[OffsetDeleteRequestPartition]


class OffsetDeleteRequest(Struct):
    """The group and the partitions."""

    group_id: String
    topics: Sequence[OffsetDeleteRequestTopic]


class OffsetDeleteResponse(Struct):
    """The outcome, for the group and for each partition."""

    error_code: Int16
    throttle_time_ms: Int32 = 0
    topics: Sequence[TopicErrorCodes]


OFFSET_DELETE = Api(47, OffsetDeleteRequest, OffsetDeleteResponse, first=0, last=0, flexible=NEVER)

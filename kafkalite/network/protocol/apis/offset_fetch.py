"""OffsetFetch: the committed offsets of groups.

Version 8 and later ask for several groups at once. Version 10 addresses topics by id. Null topics mean all.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Boolean, Int16, Int32, Int64, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api


class OffsetFetchRequestTopic(Struct):
    """The partitions of a topic."""

    name: String = field("0-9", default="")
    topic_id: Uuid = field("10+", default=NO_UUID)
    partition_indexes: Sequence[Int32]


class OffsetFetchRequestGroup(Struct):
    """The partitions to look up in a group."""

    group_id: String
    member_id: String | None = field("9+", default=None)
    member_epoch: Int32 = field("9+", default=-1)
    topics: Sequence[OffsetFetchRequestTopic] | None


class OffsetFetchRequest(Struct):
    """What to look up; `require_stable` waits for open transactions."""

    group_id: String = field("1-7", default="")
    topics: Sequence[OffsetFetchRequestTopic] | None = field("1-7", default=(), nullable="2-7")
    groups: Sequence[OffsetFetchRequestGroup] = field("8+", default=())
    require_stable: Boolean = field("7+", default=False)


class OffsetFetchResponsePartition(Struct):
    """A committed offset, -1 for none."""

    partition_index: Int32
    committed_offset: Int64
    committed_leader_epoch: Int32 = field("5+", default=-1)
    metadata: String | None
    error_code: Int16


class OffsetFetchResponseTopic(Struct):
    """The partitions of a topic."""

    name: String = field("0-9", default="")
    topic_id: Uuid = field("10+", default=NO_UUID)
    partitions: Sequence[OffsetFetchResponsePartition]


class OffsetFetchResponseGroup(Struct):
    """The offsets of a group."""

    group_id: String
    topics: Sequence[OffsetFetchResponseTopic]
    error_code: Int16 = 0


class OffsetFetchResponse(Struct):
    """The offsets; before version 8 of one group, in fields of its own."""

    throttle_time_ms: Int32 = field("3+", default=0)
    topics: Sequence[OffsetFetchResponseTopic] = field("1-7", default=())
    error_code: Int16 = field("2-7", default=0)
    groups: Sequence[OffsetFetchResponseGroup] = field("8+", default=())


OFFSET_FETCH = Api(9, OffsetFetchRequest, OffsetFetchResponse, first=1, last=10, flexible=6)

"""OffsetCommit: a group's progress in its partitions.

Version 10 addresses topics by id.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Int32, Int64, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.structs import PartitionErrorCode


class OffsetCommitRequestPartition(Struct):
    """The next offset to process in a partition."""

    partition_index: Int32
    committed_offset: Int64
    committed_leader_epoch: Int32 = field("6+", default=-1)
    committed_metadata: String | None


class OffsetCommitRequestTopic(Struct):
    """The partitions of a topic."""

    name: String = field("2-9", default="")
    topic_id: Uuid = field("10+", default=NO_UUID)
    partitions: Sequence[OffsetCommitRequestPartition]


class OffsetCommitRequest(Struct):
    """The offsets, and the member that commits them; a generation of -1 commits without membership."""

    group_id: String
    generation_id_or_member_epoch: Int32 = -1
    member_id: String
    group_instance_id: String | None = field("7+", default=None)
    retention_time_ms: Int64 = field("2-4", default=-1)
    topics: Sequence[OffsetCommitRequestTopic]


class OffsetCommitResponseTopic(Struct):
    """The partitions of a topic."""

    name: String = field("2-9", default="")
    topic_id: Uuid = field("10+", default=NO_UUID)
    partitions: Sequence[PartitionErrorCode]


class OffsetCommitResponse(Struct):
    """The outcome for each partition."""

    throttle_time_ms: Int32 = field("3+", default=0)
    topics: Sequence[OffsetCommitResponseTopic]


OFFSET_COMMIT = Api(8, OffsetCommitRequest, OffsetCommitResponse, first=2, last=10, flexible=8)

"""TxnOffsetCommit: offsets of a group that count when the transaction commits."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.structs import TopicErrorCodes


class TxnOffsetCommitRequestPartition(Struct):
    """The next offset to process in a partition."""

    partition_index: Int32
    committed_offset: Int64
    committed_leader_epoch: Int32 = field("2+", default=-1)
    committed_metadata: String | None


class TxnOffsetCommitRequestTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[TxnOffsetCommitRequestPartition]


class TxnOffsetCommitRequest(Struct):
    """The transaction, the offsets, and the member that processed them."""

    transactional_id: String
    group_id: String
    producer_id: Int64
    producer_epoch: Int16
    generation_id: Int32 = field("3+", default=-1)
    member_id: String = field("3+", default="")
    group_instance_id: String | None = field("3+", default=None)
    topics: Sequence[TxnOffsetCommitRequestTopic]


class TxnOffsetCommitResponse(Struct):
    """The outcome for each partition."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[TopicErrorCodes]


TXN_OFFSET_COMMIT = Api(28, TxnOffsetCommitRequest, TxnOffsetCommitResponse, first=0, last=5, flexible=3)

"""ShareAcknowledge: acknowledge records of a share group (KIP-932), in a session that ShareFetch opened."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.share_fetch import AcknowledgementBatch
from kafkalite.network.protocol.leader import LeaderIdAndEpoch, NodeEndpoint


class AcknowledgePartition(Struct):
    """What became of a partition's records."""

    partition_index: Int32
    acknowledgement_batches: Sequence[AcknowledgementBatch]


class AcknowledgeTopic(Struct):
    """The partitions of a topic."""

    topic_id: Uuid
    partitions: Sequence[AcknowledgePartition]


class ShareAcknowledgeRequest(Struct):
    """Acknowledgements; epoch -1 closes the session after them."""

    group_id: String | None = None
    member_id: String | None
    share_session_epoch: Int32
    is_renew_ack: Boolean = field("2+", default=False)
    topics: Sequence[AcknowledgeTopic]


class PartitionData(Struct):
    """Whether the acknowledgements of a partition were accepted."""

    partition_index: Int32
    error_code: Int16 = 0
    error_message: String | None = None
    current_leader: LeaderIdAndEpoch = LeaderIdAndEpoch()


class ShareAcknowledgeTopicResponse(Struct):
    """The partitions of a topic."""

    topic_id: Uuid
    partitions: Sequence[PartitionData]


class ShareAcknowledgeResponse(Struct):
    """Each partition."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Int32 = field("2+", default=0)
    responses: Sequence[ShareAcknowledgeTopicResponse] = ()
    node_endpoints: Sequence[NodeEndpoint] = ()


SHARE_ACKNOWLEDGE = Api(79, ShareAcknowledgeRequest, ShareAcknowledgeResponse, first=1, last=2, flexible=0)

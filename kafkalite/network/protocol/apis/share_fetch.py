"""ShareFetch: acquire records of a share group, and acknowledge earlier ones (KIP-932).

A share session remembers the member's partitions, so that a request names only what changed. Its epoch counts the
requests: 0 opens a session, -1 closes it.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int8, Int16, Int32, Int64, RecordChunks, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.leader import LeaderIdAndEpoch, NodeEndpoint


class AcknowledgementBatch(Struct):
    """What became of records: one type for each offset, or one for all.

    The types are 0 gap (there is no record), 1 accept, 2 release, 3 reject, and from version 2 on 4 renew.
    """

    first_offset: Int64
    last_offset: Int64
    acknowledge_types: Sequence[Int8]


class FetchPartition(Struct):
    """A partition to take records from."""

    partition_index: Int32
    acknowledgement_batches: Sequence[AcknowledgementBatch] = ()


class FetchTopic(Struct):
    """The partitions of a topic that are new in the session, or have acknowledgements."""

    topic_id: Uuid
    partitions: Sequence[FetchPartition]


class ForgottenTopic(Struct):
    """Partitions to remove from the session."""

    topic_id: Uuid
    partitions: Sequence[Int32]


class ShareFetchRequest(Struct):
    """How many records the member takes, and how long it waits for the first."""

    group_id: String | None = None
    member_id: String | None
    share_session_epoch: Int32
    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32 = 2**31 - 1
    max_records: Int32
    batch_size: Int32
    share_acquire_mode: Int8 = field("2+", default=0)
    is_renew_ack: Boolean = field("2+", default=False)
    topics: Sequence[FetchTopic]
    forgotten_topics_data: Sequence[ForgottenTopic] = ()


class AcquiredRecords(Struct):
    """Records that the member holds now, and how often they were delivered."""

    first_offset: Int64
    last_offset: Int64
    delivery_count: Int16


class PartitionData(Struct):
    """Record batches of a partition. The member holds only the records that `acquired_records` lists."""

    partition_index: Int32
    error_code: Int16 = 0
    error_message: String | None = None
    acknowledge_error_code: Int16 = 0
    acknowledge_error_message: String | None = None
    current_leader: LeaderIdAndEpoch = LeaderIdAndEpoch()
    records: RecordChunks = ()
    acquired_records: Sequence[AcquiredRecords] = ()


class ShareFetchableTopicResponse(Struct):
    """The partitions of a topic."""

    topic_id: Uuid
    partitions: Sequence[PartitionData]


class ShareFetchResponse(Struct):
    """What was acquired, and for how long."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    acquisition_lock_timeout_ms: Int32 = 0
    responses: Sequence[ShareFetchableTopicResponse] = ()
    node_endpoints: Sequence[NodeEndpoint] = ()


SHARE_FETCH = Api(78, ShareFetchRequest, ShareFetchResponse, first=1, last=2, flexible=0)

"""Fetch: read record batches.

Version 13 and later address topics by id. Sessions (KIP-227) begin in version 7.
"""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import NO_UUID, Int8, Int16, Int32, Int64, RecordChunks, String, Struct, Uuid, field
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.leader import LeaderIdAndEpoch, NodeEndpoint


class ReplicaState(Struct):
    """The broker that fetches in order to replicate; -1 for a consumer."""

    replica_id: Int32 = -1
    replica_epoch: Int64 = -1


class FetchPartition(Struct):
    """From where to read a partition, and how much."""

    partition: Int32
    current_leader_epoch: Int32 = field("9+", default=-1)
    fetch_offset: Int64
    last_fetched_epoch: Int32 = field("12+", default=-1)
    log_start_offset: Int64 = field("5+", default=-1)
    partition_max_bytes: Int32
    replica_directory_id: Uuid = field("17+", tag=0, default=NO_UUID)
    high_watermark: Int64 = field("18+", tag=1, default=2**63 - 1)


class FetchTopic(Struct):
    """The partitions of a topic."""

    topic: String = field("0-12", default="")
    topic_id: Uuid = field("13+", default=NO_UUID)
    partitions: Sequence[FetchPartition]


class ForgottenTopic(Struct):
    """Partitions to remove from the session."""

    topic: String = field("7-12", default="")
    topic_id: Uuid = field("13+", default=NO_UUID)
    partitions: Sequence[Int32]


class FetchRequest(Struct):
    """What to read, and how long to wait for it."""

    cluster_id: String | None = field("12+", tag=0, default=None)
    replica_id: Int32 = field("0-14", default=-1)
    replica_state: ReplicaState = field("15+", tag=1, default=ReplicaState())
    max_wait_ms: Int32
    min_bytes: Int32
    max_bytes: Int32 = field("3+", default=2**31 - 1)
    isolation_level: Int8 = field("4+", default=0)
    session_id: Int32 = field("7+", default=0)
    session_epoch: Int32 = field("7+", default=-1)
    topics: Sequence[FetchTopic]
    forgotten_topics_data: Sequence[ForgottenTopic] = field("7+", default=())
    rack_id: String = field("11+", default="")


class EpochEndOffset(Struct):
    """Where the log of the broker and that of the client part."""

    epoch: Int32 = -1
    end_offset: Int64 = -1


class SnapshotId(Struct):
    """The snapshot to fetch in place of removed records (only for the metadata log)."""

    end_offset: Int64 = -1
    epoch: Int32 = -1


class AbortedTransaction(Struct):
    """An aborted transaction, whose records a `read_committed` consumer leaves out."""

    producer_id: Int64
    first_offset: Int64


class PartitionData(Struct):
    """Record batches of a partition, in as many pieces as the broker has them."""

    partition_index: Int32
    error_code: Int16
    high_watermark: Int64
    last_stable_offset: Int64 = field("4+", default=-1)
    log_start_offset: Int64 = field("5+", default=-1)
    diverging_epoch: EpochEndOffset = field("12+", tag=0, default=EpochEndOffset())
    current_leader: LeaderIdAndEpoch = field("12+", tag=1, default=LeaderIdAndEpoch())
    snapshot_id: SnapshotId = field("12+", tag=2, default=SnapshotId())
    aborted_transactions: Sequence[AbortedTransaction] | None = field("4+", default=())
    preferred_read_replica: Int32 = field("11+", default=-1)
    records: RecordChunks | None


class FetchableTopicResponse(Struct):
    """The partitions of a topic."""

    topic: String = field("0-12", default="")
    topic_id: Uuid = field("13+", default=NO_UUID)
    partitions: Sequence[PartitionData]


class FetchResponse(Struct):
    """What was read."""

    throttle_time_ms: Int32 = field("1+", default=0)
    error_code: Int16 = field("7+", default=0)
    session_id: Int32 = field("7+", default=0)
    responses: Sequence[FetchableTopicResponse]
    node_endpoints: Sequence[NodeEndpoint] = field("16+", tag=0, default=())


FETCH = Api(1, FetchRequest, FetchResponse, first=4, last=18, flexible=12)

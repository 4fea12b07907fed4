"""AlterPartitionReassignments: move partitions to other brokers, or cancel a move (KIP-455)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class ReassignablePartition(Struct):
    """A partition and its new replicas. Null cancels its reassignment."""

    partition_index: Int32
    replicas: Sequence[Int32] | None


class ReassignableTopic(Struct):
    """Partitions of a topic."""

    name: String
    partitions: Sequence[ReassignablePartition]


class AlterPartitionReassignmentsRequest(Struct):
    """The partitions to reassign."""

    timeout_ms: Int32 = 60_000
    allow_replication_factor_change: Boolean = field("1+", default=True)
    topics: Sequence[ReassignableTopic]


class ReassignablePartitionResponse(Struct):
    """The outcome for a partition."""

    partition_index: Int32
    error_code: Int16
    error_message: String | None = None


class ReassignableTopicResponse(Struct):
    """The outcomes for a topic."""

    name: String
    partitions: Sequence[ReassignablePartitionResponse]


class AlterPartitionReassignmentsResponse(Struct):
    """The outcomes, by topic."""

    throttle_time_ms: Int32 = 0
    allow_replication_factor_change: Boolean = field("1+", default=True)
    error_code: Int16
    error_message: String | None = None
    responses: Sequence[ReassignableTopicResponse]


ALTER_PARTITION_REASSIGNMENTS = Api(
    45, AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, first=0, last=1, flexible=0
)

"""ListPartitionReassignments: the partitions that are moving to other brokers (KIP-455)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class ListPartitionReassignmentsTopics(Struct):
    """Partitions of a topic."""

    name: String
    partition_indexes: Sequence[Int32]


class ListPartitionReassignmentsRequest(Struct):
    """The partitions to list. Null means all."""

    timeout_ms: Int32 = 60_000
    topics: Sequence[ListPartitionReassignmentsTopics] | None


class OngoingPartitionReassignment(Struct):
    """A partition that is moving."""

    partition_index: Int32
    replicas: Sequence[Int32]
    adding_replicas: Sequence[Int32]
    removing_replicas: Sequence[Int32]


class OngoingTopicReassignment(Struct):
    """The moving partitions of a topic."""

    name: String
    partitions: Sequence[OngoingPartitionReassignment]


class ListPartitionReassignmentsResponse(Struct):
    """The reassignments in progress."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    topics: Sequence[OngoingTopicReassignment]


LIST_PARTITION_REASSIGNMENTS = Api(
    46, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse, first=0, last=0, flexible=0
)

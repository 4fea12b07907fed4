"""ElectLeaders: make the preferred replica of partitions their leader, or any replica."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int8, Int16, Int32, String, Struct, field
from kafkalite.network.protocol.api import Api


class TopicPartitions(Struct):
    """Partitions of a topic."""

    topic: String
    partitions: Sequence[Int32]


class ElectLeadersRequest(Struct):
    """Election types: 0 the preferred replica, 1 any replica. Null partitions mean all."""

    election_type: Int8 = field("1+", default=0)
    topic_partitions: Sequence[TopicPartitions] | None
    timeout_ms: Int32 = 60_000


class PartitionResult(Struct):
    """The outcome for a partition."""

    partition_id: Int32
    error_code: Int16
    error_message: String | None = None


class ReplicaElectionResult(Struct):
    """The partitions of a topic."""

    topic: String
    partition_result: Sequence[PartitionResult]


class ElectLeadersResponse(Struct):
    """Each partition that was named."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = field("1+", default=0)
    replica_election_results: Sequence[ReplicaElectionResult]


ELECT_LEADERS = Api(43, ElectLeadersRequest, ElectLeadersResponse, first=0, last=2, flexible=2)

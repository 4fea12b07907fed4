"""AlterReplicaLogDirs: move replicas to another log directory of their broker (KIP-113)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.structs import PartitionErrorCode


class AlterReplicaLogDirTopic(Struct):
    """Partitions of a topic."""

    name: String
    partitions: Sequence[Int32]


class AlterReplicaLogDir(Struct):
    """A directory, and the partitions to move there."""

    path: String
    topics: Sequence[AlterReplicaLogDirTopic]


class AlterReplicaLogDirsRequest(Struct):
    """The target directories."""

    dirs: Sequence[AlterReplicaLogDir]


class AlterReplicaLogDirTopicResult(Struct):
    """The outcomes for a topic."""

    topic_name: String
    partitions: Sequence[PartitionErrorCode]


class AlterReplicaLogDirsResponse(Struct):
    """The outcomes, by topic."""

    throttle_time_ms: Int32 = 0
    results: Sequence[AlterReplicaLogDirTopicResult]


ALTER_REPLICA_LOG_DIRS = Api(34, AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse, first=1, last=2, flexible=2)

"""AlterReplicaLogDirs, versions 1 and 2: the store is a broker's only log directory, so a replica can only stay."""

from kafkalite.network.protocol.apis.alter_replica_log_dirs import (
    ALTER_REPLICA_LOG_DIRS,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse,
    AlterReplicaLogDirTopicResult,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.protocol.structs import PartitionErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import SCANS


@Endpoint(ALTER_REPLICA_LOG_DIRS, {"CLUSTER": "ALTER"}, SCANS)
def alter_replica_log_dirs(request: AlterReplicaLogDirsRequest, call: Call) -> AlterReplicaLogDirsResponse:
    """Return a result for each partition."""
    is_allowed = call.allows("CLUSTER")
    path = str(call.broker.engine.current_location().path)

    codes: dict[str, dict[int, int]] = {}
    for directory in request.dirs:
        for topic in directory.topics:
            for number in topic.partitions:
                code = 0
                if not is_allowed:
                    code = AUTHORIZATION_ERRORS["CLUSTER"]
                elif directory.path != path:
                    code = ErrorCode.LOG_DIR_NOT_FOUND
                elif error := call.broker.topics.partition_error(topic.name, number):
                    code, _ = error
                codes.setdefault(topic.name, {})[number] = code

    results = []
    for name, by_number in codes.items():
        partitions = [PartitionErrorCode(partition_index=number, error_code=code) for number, code in by_number.items()]
        results.append(AlterReplicaLogDirTopicResult(topic_name=name, partitions=partitions))
    return AlterReplicaLogDirsResponse(results=results)

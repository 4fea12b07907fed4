"""AlterPartitionReassignments, versions 0 and 1: every broker has every partition, so that is the only valid
assignment.
"""

from kafkalite.network.protocol.apis.alter_partition_reassignments import (
    ALTER_PARTITION_REASSIGNMENTS,
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignablePartitionResponse,
    ReassignableTopicResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import SCANS


@Endpoint(ALTER_PARTITION_REASSIGNMENTS, {"CLUSTER": "ALTER"}, SCANS)
def alter_partition_reassignments(
    request: AlterPartitionReassignmentsRequest, call: Call
) -> AlterPartitionReassignmentsResponse:
    """Return a result for each partition."""
    if not call.allows("CLUSTER"):
        return AlterPartitionReassignmentsResponse(error_code=AUTHORIZATION_ERRORS["CLUSTER"], responses=())
    responses = []
    for topic in request.topics:
        partitions = [_partition(topic.name, one, call) for one in topic.partitions]
        responses.append(ReassignableTopicResponse(name=topic.name, partitions=partitions))
    return AlterPartitionReassignmentsResponse(
        error_code=0, allow_replication_factor_change=request.allow_replication_factor_change, responses=responses
    )


def _partition(name: str, wanted: ReassignablePartition, call: Call) -> ReassignablePartitionResponse:
    code, message, brokers = 0, None, sorted(call.brokers.addresses)
    if wanted.replicas is None:
        code, message = ErrorCode.NO_REASSIGNMENT_IN_PROGRESS, "the partition is not being reassigned"
    elif sorted(wanted.replicas) != brokers:
        code = ErrorCode.INVALID_REPLICA_ASSIGNMENT
        message = f"every broker has every partition: assign it to {brokers}"
    code, message = call.broker.topics.partition_error(name, wanted.partition_index) or (code, message)
    return ReassignablePartitionResponse(partition_index=wanted.partition_index, error_code=code, error_message=message)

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
        partitions = [_partition(topic.name, partition, call) for partition in topic.partitions]
        responses.append(ReassignableTopicResponse(name=topic.name, partitions=partitions))
    return AlterPartitionReassignmentsResponse(
        error_code=0, allow_replication_factor_change=request.allow_replication_factor_change, responses=responses
    )


def _partition(name: str, partition: ReassignablePartition, call: Call) -> ReassignablePartitionResponse:
    code = 0
    message = None
    brokers = sorted(call.brokers.addresses)
    if partition.replicas is None:
        code = ErrorCode.NO_REASSIGNMENT_IN_PROGRESS
        message = "the partition is not being reassigned"
    elif sorted(partition.replicas) != brokers:
        code = ErrorCode.INVALID_REPLICA_ASSIGNMENT
        message = f"every broker has every partition: assign it to {brokers}"

    # The error for an unknown topic or partition takes precedence.
    if error := call.broker.topics.partition_error(name, partition.partition_index):
        code, message = error
    return ReassignablePartitionResponse(
        partition_index=partition.partition_index, error_code=code, error_message=message
    )

"""ListPartitionReassignments, version 0: every broker has every partition, so none is ever moving."""

from kafkalite.network.protocol.apis.list_partition_reassignments import (
    LIST_PARTITION_REASSIGNMENTS,
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import SCANS


@Endpoint(LIST_PARTITION_REASSIGNMENTS, {"CLUSTER": "DESCRIBE"}, SCANS)
def list_partition_reassignments(
    _request: ListPartitionReassignmentsRequest, call: Call
) -> ListPartitionReassignmentsResponse:
    """Return an empty list."""
    code = 0 if call.allows("CLUSTER") else AUTHORIZATION_ERRORS["CLUSTER"]
    return ListPartitionReassignmentsResponse(error_code=code, topics=())

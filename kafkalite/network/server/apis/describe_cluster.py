"""DescribeCluster, versions 0 to 2: the brokers. Requests for controllers are refused."""

from typing import Final

from kafkalite.network.protocol.apis.describe_cluster import (
    DESCRIBE_CLUSTER,
    DescribeClusterBroker,
    DescribeClusterRequest,
    DescribeClusterResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.network.server.security.permissions import OPERATIONS_OMITTED
from kafkalite.system.loop.threads import READS

BROKERS: Final = 1
CONTROLLERS: Final = 2


@Endpoint(DESCRIBE_CLUSTER, {}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES)
async def describe_cluster(request: DescribeClusterRequest, call: Call) -> DescribeClusterResponse:
    """Return the brokers, with their advertised addresses."""
    if request.endpoint_type != BROKERS:
        wants_controllers = request.endpoint_type == CONTROLLERS
        code = ErrorCode.MISMATCHED_ENDPOINT_TYPE if wants_controllers else ErrorCode.UNSUPPORTED_ENDPOINT_TYPE
        return DescribeClusterResponse(
            error_code=code,
            error_message="this is a broker, not a controller: ask for brokers",
            endpoint_type=BROKERS,
            cluster_id="",
            brokers=(),
        )

    brokers = call.brokers
    operations = OPERATIONS_OMITTED
    if request.include_cluster_authorized_operations:
        operations = await call.run(call.authorized_operations, "CLUSTER")
    nodes = [
        DescribeClusterBroker(broker_id=node_id, host=host, port=port)
        for node_id, (host, port) in brokers.online.items()
    ]
    return DescribeClusterResponse(
        error_code=0,
        cluster_id=call.broker.cluster_id,
        controller_id=brokers.leader,
        cluster_authorized_operations=operations,
        brokers=nodes,
    )

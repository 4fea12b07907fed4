"""FindCoordinator, versions 0 to 6: the leader, for every group and transactional id. Other key types are refused."""

from collections.abc import Sequence
from typing import Final

from kafkalite.model import ResourceType
from kafkalite.network.protocol.apis.find_coordinator import (
    FIND_COORDINATOR,
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.cluster_metadata import Brokers
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError
from kafkalite.system.loop.threads import READS

KINDS: Final[Sequence[ResourceType]] = ("GROUP", "TRANSACTIONAL_ID")
"""What a key is, by its type."""


@Endpoint(FIND_COORDINATOR, {"GROUP": "DESCRIBE", "TRANSACTIONAL_ID": "DESCRIBE"}, READS)
async def find_coordinator(request: FindCoordinatorRequest, call: Call) -> FindCoordinatorResponse:
    """Find the coordinators. Before version 4, a request has one key, and its result is at the top level."""
    has_several = call.version >= 4
    keys = request.coordinator_keys if has_several else [request.key]
    brokers = call.brokers_to_announce()
    coordinators = await call.run(lambda: [_found(request.key_type, key, brokers, call) for key in keys])
    if has_several:
        return FindCoordinatorResponse(coordinators=coordinators)

    only = coordinators[0]
    message = only.error_message or None
    if not message and not only.error_code:
        message = "NONE"  # Kafka sends the name of the error code 0.
    return FindCoordinatorResponse(
        error_code=only.error_code, error_message=message, node_id=only.node_id, host=only.host, port=only.port
    )


def _found(key_type: int, key: str, brokers: Brokers, call: Call) -> Coordinator:
    host, port = brokers.leader_address
    try:
        if not 0 <= key_type < len(KINDS):
            raise RefusalError(
                ErrorCode.INVALID_REQUEST, f"this server coordinates groups and producers, not keys of type {key_type}"
            )
        call.check(KINDS[key_type], key)
    except RefusalError as error:
        return Coordinator(key=key, node_id=-1, host="", port=-1, error_code=error.kafka_code, error_message=str(error))
    # The host is empty while there is no leader.
    code = 0 if host else ErrorCode.COORDINATOR_NOT_AVAILABLE
    return Coordinator(key=key, node_id=brokers.leader, host=host, port=port, error_code=code, error_message=None)

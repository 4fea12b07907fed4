"""Heartbeat, versions 0 to 4: a member of a classic group is alive, and learns whether it must join again."""

from kafkalite.network.protocol.apis.heartbeat import HEARTBEAT, HeartbeatRequest, HeartbeatResponse
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.classic_events import ClassicHeartbeat, HeartbeatResult
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS


@Endpoint(HEARTBEAT, {"GROUP": "READ"}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES, on_error=code_of)
async def heartbeat(request: HeartbeatRequest, call: Call) -> HeartbeatResponse:
    """Pass the heartbeat to the state machine, which responds immediately."""
    result: HeartbeatResult = await call.send_to_group(
        request.group_id,
        lambda answer: ClassicHeartbeat(answer, request.member_id, request.generation_id, request.group_instance_id),
    )
    return HeartbeatResponse(error_code=result.code)

"""Heartbeat, versions 0 to 4: a member of a classic group is alive, and learns whether it must join again."""

from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.heartbeat import HeartbeatRequest, HeartbeatResponse
from kafkalite.local.groups.classic_events import Beaten, Heartbeat
from kafkalite.server.call import Call
from kafkalite.server.error_code import code_of


async def heartbeat(request: HeartbeatRequest, call: Call) -> HeartbeatResponse:
    """The state machine answers at once."""
    try:
        beaten: Beaten = await call.ask_group(
            request.group_id,
            lambda answer: Heartbeat(answer, request.member_id, request.generation_id, request.group_instance_id),
        )
    except KafkaliteError as error:
        return HeartbeatResponse(error_code=code_of(error))
    return HeartbeatResponse(error_code=beaten.code)

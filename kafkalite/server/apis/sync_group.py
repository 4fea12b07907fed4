"""SyncGroup, versions 0 to 5: a member's assignment; the answer comes when the leader has sent all of them."""

from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.sync_group import SyncGroupRequest, SyncGroupResponse
from kafkalite.local.groups.classic_events import Sync, Synced
from kafkalite.server.call import Call
from kafkalite.server.error_code import code_of


async def sync_group(request: SyncGroupRequest, call: Call) -> SyncGroupResponse:
    """Only the leader's request has assignments."""
    assignments = {one.member_id: bytes(one.assignment) for one in request.assignments}
    try:
        synced: Synced = await call.ask_group(
            request.group_id,
            lambda answer: Sync(
                answer, request.member_id, request.generation_id, assignments, request.group_instance_id,
                request.protocol_type, request.protocol_name,
            ),
        )  # fmt: skip
    except KafkaliteError as error:
        return SyncGroupResponse(error_code=code_of(error), assignment=b"")
    return SyncGroupResponse(
        error_code=synced.code,
        protocol_type=synced.protocol_type,
        protocol_name=synced.protocol,
        assignment=synced.assignment,
    )

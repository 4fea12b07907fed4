"""SyncGroup, versions 0 to 5: a member's assignment; the response is sent when the leader has sent all of them."""

from collections.abc import Hashable

from kafkalite.errors import KafkaliteError
from kafkalite.network.protocol.apis.sync_group import SYNC_GROUP, SyncGroupRequest, SyncGroupResponse
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.groups.classic_events import ClassicSync, SyncResult
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import READS

FIRST_WITH_PROTOCOL = 5


@Endpoint(SYNC_GROUP, {"GROUP": "READ"}, READS, max_items=MAX_ENTRIES)
async def sync_group(request: SyncGroupRequest, call: Call) -> SyncGroupResponse:
    """Only the leader's request has assignments."""
    assignments = {member.member_id: bytes(member.assignment) for member in request.assignments}

    def event(answer: Hashable) -> ClassicSync:
        """Build the event for the group's state machine. `answer` is the future that gets its response."""
        if call.version >= FIRST_WITH_PROTOCOL and None in (request.protocol_type, request.protocol_name):
            raise RefusalError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "the protocol is missing: send its type and name")
        return ClassicSync(
            request=answer,
            member_id=request.member_id,
            generation=request.generation_id,
            assignments=assignments,
            instance_id=request.group_instance_id,
            protocol_type=request.protocol_type,
            protocol=request.protocol_name,
        )

    try:
        synced: SyncResult = await call.send_to_group(request.group_id, event)
    except KafkaliteError as error:
        return SyncGroupResponse(error_code=code_of(error), assignment=b"")
    return SyncGroupResponse(
        error_code=synced.code,
        protocol_type=synced.protocol_type,
        protocol_name=synced.protocol,
        assignment=synced.assignment,
    )

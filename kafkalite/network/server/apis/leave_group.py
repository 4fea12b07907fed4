"""LeaveGroup, versions 0 to 5: members leave a group, or are removed; several per request from version 3 on."""

from kafkalite.network.protocol.apis.leave_group import (
    LEAVE_GROUP,
    LeaveGroupRequest,
    LeaveGroupResponse,
    MemberIdentity,
    MemberResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of
from kafkalite.network.server.groups.classic_events import ClassicLeave, LeaveResult, LeavingMember
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import READS


@Endpoint(LEAVE_GROUP, {"GROUP": "READ"}, READS, max_items=MAX_ENTRIES, on_error=coordinator_code_of)
async def leave_group(request: LeaveGroupRequest, call: Call) -> LeaveGroupResponse:
    """An administrator may remove a static member by its instance id alone."""
    has_several = call.version >= 3
    members = request.members if has_several else (MemberIdentity(member_id=request.member_id),)
    leaving = tuple(LeavingMember(member.member_id, member.group_instance_id) for member in members)
    left: LeaveResult = await call.send_to_group(request.group_id, lambda answer: ClassicLeave(answer, leaving))
    outcomes = [
        MemberResponse(member_id=member.member_id, group_instance_id=member.group_instance_id, error_code=code)
        for member, code in zip(members, left.codes, strict=True)
    ]
    return LeaveGroupResponse(error_code=0 if has_several else left.codes[0], members=outcomes)

"""JoinGroup, versions 0 to 9: become a member of a classic group; the answer comes when all members have joined."""

from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.join_group import JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember
from kafkalite.local.groups.classic_events import Join, Joined, Protocol
from kafkalite.server.call import Call
from kafkalite.server.classic_groups import new_member_id
from kafkalite.server.error_code import code_of


async def join_group(request: JoinGroupRequest, call: Call) -> JoinGroupResponse:
    """Since version 4 a new member is given its id first, and joins again with it (KIP-394)."""
    version = call.version
    protocols = tuple(Protocol(one.name, bytes(one.metadata)) for one in request.protocols)
    try:
        joined: Joined = await call.ask_group(
            request.group_id,
            lambda answer: Join(
                answer, request.member_id, new_member_id(call.client_id), request.protocol_type, protocols,
                request.session_timeout_ms, request.rebalance_timeout_ms if version else request.session_timeout_ms,
                request.group_instance_id, call.client_id, call.client_host,
                must_know_id=version >= 4, can_skip_assignment=version >= 9,
            ),
        )  # fmt: skip
    except KafkaliteError as error:
        return JoinGroupResponse(error_code=code_of(error), protocol_name="", leader="", member_id="", members=())
    return JoinGroupResponse(
        error_code=joined.code,
        generation_id=joined.generation,
        protocol_type=joined.protocol_type,
        protocol_name=joined.protocol or ("" if version < 7 else None),
        leader=joined.leader,
        skip_assignment=joined.skips_assignment,
        member_id=joined.member_id,
        members=[
            JoinGroupResponseMember(member_id=one.member_id, group_instance_id=one.instance_id, metadata=one.metadata)
            for one in joined.members
        ],
    )

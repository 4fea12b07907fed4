"""JoinGroup, versions 0 to 9: join a classic group. The response is sent when all members have joined."""

from kafkalite.aio.threads import READS
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.join_group import (
    JOIN_GROUP,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from kafkalite.server.call import Call
from kafkalite.server.classic_events import Join, Joined, Protocol
from kafkalite.server.classic_groups import new_member_id
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import code_of
from kafkalite.server.limits import MAX_FILTERS, MAX_JOIN_BYTES, Limits


async def join_group(request: JoinGroupRequest, call: Call) -> JoinGroupResponse:
    """Since version 4 a new member is given its id first, and joins again with it (KIP-394)."""
    version = call.version
    protocols = tuple(Protocol(one.name, bytes(one.metadata)) for one in request.protocols)
    try:
        joined: Joined = await call.send_to_group(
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


ENDPOINT = Endpoint(
    JOIN_GROUP,
    join_group,
    versions=(0, 9),
    rights={"GROUP": "READ"},
    limits=Limits(READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES),
)

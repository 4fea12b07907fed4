"""JoinGroup, versions 0 to 9: join a classic group. The response is sent when all members have joined."""

from contextlib import suppress

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.consumer_protocol import SubscribedTopics
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import record_join
from kafkalite.local.groups.classic_log import CONSUMER_TYPE
from kafkalite.network.protocol.apis.join_group import (
    JOIN_GROUP,
    JoinGroupRequest,
    JoinGroupResponse,
    JoinGroupResponseMember,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.groups.classic_events import AssignmentProtocol, ClassicJoin, JoinResult
from kafkalite.network.server.groups.classic_groups import new_member_id
from kafkalite.network.server.limits import MAX_FILTERS, MAX_JOIN_BYTES
from kafkalite.system.loop.threads import READS


@Endpoint(JOIN_GROUP, {"GROUP": "READ"}, READS, max_items=MAX_FILTERS, max_bytes=MAX_JOIN_BYTES)
async def join_group(request: JoinGroupRequest, call: Call) -> JoinGroupResponse:
    """Since version 4 a new member is given its id first, and joins again with it (KIP-394)."""
    version = call.version
    protocols = tuple(AssignmentProtocol(protocol.name, bytes(protocol.metadata)) for protocol in request.protocols)
    # Version 0 has no rebalance timeout.
    rebalance_timeout_ms = request.rebalance_timeout_ms if version else request.session_timeout_ms

    try:
        _check_session_timeout(request, call)
        joined: JoinResult = await call.send_to_group(
            request.group_id,
            lambda answer: ClassicJoin(
                request=answer,
                member_id=request.member_id,
                new_member_id=new_member_id(call.client_id),
                protocol_type=request.protocol_type,
                protocols=protocols,
                session_timeout_ms=request.session_timeout_ms,
                rebalance_timeout_ms=rebalance_timeout_ms,
                instance_id=request.group_instance_id,
                client_id=call.client_id,
                client_host=call.client_host,
                must_know_id=version >= 4,
                can_skip_assignment=version >= 9,
            ),
        )
        if not joined.code and request.protocol_type == CONSUMER_TYPE:
            subscription = dict(protocols).get(joined.protocol or "", b"")
            await call.write(_record_join, request.group_id, subscription, call)
    except KafkaliteError as error:
        joined = JoinResult(None, code_of(error), request.member_id)

    no_protocol = "" if version < 7 else None
    return JoinGroupResponse(
        error_code=joined.code,
        generation_id=joined.generation,
        protocol_type=joined.protocol_type,
        protocol_name=joined.protocol or no_protocol,
        leader=joined.leader,
        skip_assignment=joined.skips_assignment,
        member_id=joined.member_id,
        members=[
            JoinGroupResponseMember(
                member_id=member.member_id, group_instance_id=member.instance_id, metadata=member.metadata
            )
            for member in joined.members
        ],
    )


def _record_join(group_id: str, subscription: bytes, call: Call) -> None:
    with suppress(ValueError):  # As in Kafka, a classic member's subscription may be any bytes.
        record_join(call.broker.engine, group_id, SubscribedTopics.read(subscription).topics, call.may_read)


def _check_session_timeout(request: JoinGroupRequest, call: Call) -> None:
    minimum = call.broker.settings["group_min_session_timeout_ms"]
    maximum = call.broker.settings["group_max_session_timeout_ms"]
    if not minimum <= request.session_timeout_ms <= maximum:
        # The errors for a forbidden or invalid group take precedence.
        call.check("GROUP", request.group_id)
        check_group_id(request.group_id)
        raise RefusalError(
            ErrorCode.INVALID_SESSION_TIMEOUT,
            f"session.timeout.ms={request.session_timeout_ms} is out of range: use {minimum} to {maximum}",
        )

"""ShareGroupHeartbeat, version 1: a Kafka client joins a share group, stays in it, or leaves it."""

from kafkalite.errors import GroupNotFoundError, InvalidRequestError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.share_groups.membership import Client
from kafkalite.network.protocol.apis.consumer_group_heartbeat import Assignment, TopicPartitions
from kafkalite.network.protocol.apis.share_group_heartbeat import (
    SHARE_GROUP_HEARTBEAT,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of, refuse_blank
from kafkalite.network.server.groups.share_groups import JOIN, LEAVE
from kafkalite.network.server.limits import MAX_JOIN_BYTES
from kafkalite.network.server.logs.topics import check_subscription
from kafkalite.system.loop.threads import READS


@Endpoint(
    SHARE_GROUP_HEARTBEAT,
    {"GROUP": "READ", "TOPIC": "DESCRIBE"},
    READS,
    max_bytes=MAX_JOIN_BYTES,
    on_error=coordinator_code_of,
)
async def share_group_heartbeat(request: ShareGroupHeartbeatRequest, call: Call) -> ShareGroupHeartbeatResponse:
    """Handle the heartbeat, and include the member's partitions if they are new to it."""
    groups = call.broker.share_groups
    names = (request.group_id, request.member_id)
    call.check("GROUP", request.group_id)
    call.broker.check_is_coordinator()
    await _validate(request, call)
    if request.member_epoch == LEAVE:
        await groups.leave(*names)
        return ShareGroupHeartbeatResponse(error_code=0, member_id=request.member_id, member_epoch=LEAVE)

    topics = request.subscribed_topic_names
    check_subscription(topics or ())
    if request.member_epoch == JOIN:
        session = await groups.join(*names, topics or (), Client(call.client_id, call.client_host), call.stream)
    else:
        session = await groups.heartbeat(*names, request.member_epoch, topics, call.stream)

    await groups.assign(session, call.topic, call.may_read)
    settings = await call.broker.group_config(request.group_id)
    session.timeout_ms = settings["share_session_timeout_ms"]

    # The member lacks its assignment if it has just subscribed, or has missed the response that had it.
    is_needed = topics is not None or request.member_epoch < session.assignment_epoch
    assignment = None
    if is_needed:
        assigned = [
            TopicPartitions(topic_id=topic_id, partitions=range(count))
            for topic_id, count in session.assignment.items()
        ]
        assignment = Assignment(topic_partitions=assigned)
    return ShareGroupHeartbeatResponse(
        error_code=0,
        member_id=request.member_id,
        member_epoch=session.member_epoch,
        heartbeat_interval_ms=settings["share_heartbeat_interval_ms"],
        assignment=assignment,
    )


async def _validate(request: ShareGroupHeartbeatRequest, call: Call) -> None:
    """Raise `InvalidRequestError`, or `GroupNotFoundError` unless this is a share group, or a new one."""
    group_id = request.group_id
    epoch = request.member_epoch
    refuse_blank(group_id=group_id, member_id=request.member_id, rack_id=request.rack_id)
    if epoch < LEAVE:
        raise InvalidRequestError(f"the member epoch {epoch} is not valid: use -1 to leave, or 0 to join")
    if epoch == JOIN and not request.subscribed_topic_names:
        raise InvalidRequestError("a member that joins needs a subscription: send topic names")
    if call.broker.share_groups.session(group_id, request.member_id) is None:
        check_group_id(group_id)
        kind = await call.run(call.broker.coordinator.groups.classic.type_of, group_id)
        if kind != "Share" and (kind or epoch != JOIN):
            raise GroupNotFoundError(f"there is no share group {group_id!r}: join with an id that no other group has")

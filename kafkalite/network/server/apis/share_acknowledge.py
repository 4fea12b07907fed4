"""ShareAcknowledge, versions 1 and 2: acknowledge records of a share group, without acquiring more."""

from kafkalite.network.protocol.apis.share_acknowledge import (
    SHARE_ACKNOWLEDGE,
    PartitionData,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis.share_fetch import SAME_LEADER, acknowledgements, check_names
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.groups.share_groups import CLOSE, OPEN
from kafkalite.system.loop.threads import COMMITS


@Endpoint(SHARE_ACKNOWLEDGE, {"GROUP": "READ", "TOPIC": "READ"}, COMMITS, on_error=code_of)
async def share_acknowledge(request: ShareAcknowledgeRequest, call: Call) -> ShareAcknowledgeResponse:
    """Respond once the acknowledgements are as durable as the store promises."""
    groups = call.broker.share_groups
    check_names(request, call)
    by_partition = acknowledgements(request)
    if request.share_session_epoch == OPEN:
        raise RefusalError(ErrorCode.INVALID_SHARE_SESSION_EPOCH, "only ShareFetch opens a share session: fetch first")

    session = groups.resume(request.group_id or "", request.member_id or "", request.share_session_epoch)
    refused = {}
    if by_partition:
        refused = await call.run(session.member.acknowledge, call.topic, by_partition)
    if request.share_session_epoch == CLOSE:
        await groups.end(session)

    topics: dict[bytes, list[PartitionData]] = {}
    for (topic_id, number), acknowledged in by_partition.items():
        data = PartitionData(partition_index=number, current_leader=SAME_LEADER)
        if refusal := refused.get((topic_id, number)):
            data.error_code = code_of(refusal)
            data.error_message = str(refusal)
        if acknowledged or refusal:
            topics.setdefault(topic_id, []).append(data)
    responses = [
        ShareAcknowledgeTopicResponse(topic_id=topic_id, partitions=partitions)
        for topic_id, partitions in topics.items()
    ]
    return ShareAcknowledgeResponse(acquisition_lock_timeout_ms=session.member.lock_ms, responses=responses)

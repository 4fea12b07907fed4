"""ShareAcknowledge, versions 1 and 2: acknowledge records of a share group, without acquiring more."""

from kafkalite.aio.threads import COMMITS
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.share_acknowledge import (
    SHARE_ACKNOWLEDGE,
    PartitionData,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
)
from kafkalite.server.apis.share_fetch import acknowledgements
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, code_of
from kafkalite.server.limits import Limits
from kafkalite.server.share_groups import CLOSE, INVALID_SHARE_SESSION_EPOCH, OPEN


async def share_acknowledge(request: ShareAcknowledgeRequest, call: Call) -> ShareAcknowledgeResponse:
    """Respond once the acknowledgements are as durable as the store promises."""
    groups = call.broker.share_groups
    try:
        call.check("GROUP", request.group_id or "")
        by_partition = acknowledgements(request.topics)
        if request.share_session_epoch == OPEN:
            raise RefusalError(INVALID_SHARE_SESSION_EPOCH, "only ShareFetch opens a share session: fetch first")
        session = groups.resume(request.group_id or "", request.member_id or "", request.share_session_epoch)
        codes = await call.run(session.member.acknowledge, call.topic, by_partition) if by_partition else {}
        if request.share_session_epoch == CLOSE:
            await groups.end(session)
    except KafkaliteError as error:
        return ShareAcknowledgeResponse(error_code=code_of(error), error_message=str(error))
    responses = [
        ShareAcknowledgeTopicResponse(
            topic_id=topic.topic_id,
            partitions=[
                PartitionData(
                    partition_index=one.partition_index, error_code=codes[topic.topic_id, one.partition_index]
                )
                for one in topic.partitions
            ],
        )
        for topic in request.topics
    ]
    return ShareAcknowledgeResponse(acquisition_lock_timeout_ms=session.member.lock_ms, responses=responses)


ENDPOINT = Endpoint(
    SHARE_ACKNOWLEDGE,
    share_acknowledge,
    versions=(1, 2),
    rights={"GROUP": "READ", "TOPIC": "READ"},
    limits=Limits(COMMITS),
)

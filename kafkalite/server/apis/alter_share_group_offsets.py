"""AlterShareGroupOffsets, version 0: reset the offsets of a share group without members."""

from kafkalite.aio.threads import CHORES
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.alter_share_group_offsets import (
    ALTER_SHARE_GROUP_OFFSETS,
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    ResponsePartition,
    ResponseTopic,
)
from kafkalite.local.groups.admin import alter_offsets
from kafkalite.model import TopicPartition
from kafkalite.server.apis.share_group_describe import share_group
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import coordinator_code_of
from kafkalite.server.limits import Limits


async def alter_share_group_offsets(
    request: AlterShareGroupOffsetsRequest, call: Call
) -> AlterShareGroupOffsetsResponse:
    """Change all offsets in one commit, or none."""
    return await call.run(_alter, request, call)


def _alter(request: AlterShareGroupOffsetsRequest, call: Call) -> AlterShareGroupOffsetsResponse:
    offsets = {
        TopicPartition(topic.topic_name, one.partition_index): one.start_offset
        for topic in request.topics
        for one in topic.partitions
    }
    try:
        share_group(call, request.group_id)
        topics = [
            ResponseTopic(
                topic_name=topic.topic_name,
                topic_id=call.topic(topic.topic_name).topic_id,
                partitions=[ResponsePartition(partition_index=one.partition_index) for one in topic.partitions],
            )
            for topic in request.topics
        ]
        alter_offsets(call.broker.engine, request.group_id, offsets)
    except KafkaliteError as error:
        return AlterShareGroupOffsetsResponse(error_code=coordinator_code_of(error), error_message=str(error))
    return AlterShareGroupOffsetsResponse(responses=topics)


ENDPOINT = Endpoint(
    ALTER_SHARE_GROUP_OFFSETS,
    alter_share_group_offsets,
    versions=(0, 0),
    rights={"GROUP": "READ", "TOPIC": "READ"},
    limits=Limits(CHORES),
)

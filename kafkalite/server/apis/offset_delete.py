"""OffsetDelete, version 0: delete committed offsets of a group without members.

Kafka also allows this in a group with members, for topics to which none subscribes. Here such a request is refused.
"""

from kafkalite.aio.threads import CHORES
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.offset_delete import (
    OFFSET_DELETE,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetDeleteResponsePartition,
    OffsetDeleteResponseTopic,
)
from kafkalite.local.groups.admin import delete_offsets
from kafkalite.model import TopicPartition
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, code_of, coordinator_code_of
from kafkalite.server.limits import Limits


async def offset_delete(request: OffsetDeleteRequest, call: Call) -> OffsetDeleteResponse:
    """Delete all of them in one commit."""
    return await call.run(_delete, request, call)


def _delete(request: OffsetDeleteRequest, call: Call) -> OffsetDeleteResponse:
    try:
        call.check("GROUP", request.group_id)
    except RefusalError as error:
        return OffsetDeleteResponse(error_code=coordinator_code_of(error), topics=())
    codes = {TopicPartition(topic.name, one.partition_index): 0 for topic in request.topics for one in topic.partitions}
    for topic_partition in codes:
        try:
            call.topic(topic_partition.topic).log_id(topic_partition.partition)
        except KafkaliteError as error:
            codes[topic_partition] = code_of(error)
    try:
        delete_offsets(
            call.broker.engine,
            request.group_id,
            [topic_partition for topic_partition, code in codes.items() if not code],
        )
    except KafkaliteError as error:
        return OffsetDeleteResponse(error_code=coordinator_code_of(error), topics=())
    topics = [
        OffsetDeleteResponseTopic(
            name=topic.name,
            partitions=[
                OffsetDeleteResponsePartition(
                    partition_index=one.partition_index,
                    error_code=codes[TopicPartition(topic.name, one.partition_index)],
                )
                for one in topic.partitions
            ],
        )
        for topic in request.topics
    ]
    return OffsetDeleteResponse(error_code=0, topics=topics)


ENDPOINT = Endpoint(
    OFFSET_DELETE, offset_delete, versions=(0, 0), rights={"GROUP": "DELETE", "TOPIC": "READ"}, limits=Limits(CHORES)
)

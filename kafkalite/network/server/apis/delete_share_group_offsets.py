"""DeleteShareGroupOffsets, version 0: delete the state of topics in a share group without members."""

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.local.groups.admin import delete_offsets
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.delete_share_group_offsets import (
    DELETE_SHARE_GROUP_OFFSETS,
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    ResponseTopic,
)
from kafkalite.network.server.apis.share_group_describe import share_group
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(
    DELETE_SHARE_GROUP_OFFSETS,
    {"GROUP": "DELETE", "TOPIC": "READ"},
    MAINTENANCE,
    max_items=MAX_ENTRIES,
    merges_repeats=True,
    on_error=coordinator_code_of,
)
def delete_share_group_offsets(request: DeleteShareGroupOffsetsRequest, call: Call) -> DeleteShareGroupOffsetsResponse:
    """Delete the state of all valid topics in one commit."""
    responses: list[ResponseTopic] = []
    topic_partitions: list[TopicPartition] = []
    for requested in request.topics:
        name = requested.topic_name
        try:
            topic = call.topic(name)
        except KafkaliteError as error:
            code = coordinator_code_of(error)
            message = str(error)
            responses.append(ResponseTopic(topic_name=name, topic_id=NO_UUID, error_code=code, error_message=message))
        else:
            responses.append(ResponseTopic(topic_name=name, topic_id=topic.topic_id))
            topic_partitions += [TopicPartition(name, number) for number in range(topic.partition_count)]

    share_group(call, request.group_id)  # This raises unless it is a share group that the client may use.
    delete_offsets(call.broker.engine, request.group_id, topic_partitions)
    return DeleteShareGroupOffsetsResponse(responses=responses)

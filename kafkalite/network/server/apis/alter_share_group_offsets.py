"""AlterShareGroupOffsets, version 0: set the offsets of a share group without members, or of a new one."""

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import alter_offsets
from kafkalite.local.share_groups.state import ShareState
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.alter_share_group_offsets import (
    ALTER_SHARE_GROUP_OFFSETS,
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    RequestTopic,
    ResponsePartition,
    ResponseTopic,
)
from kafkalite.network.server.apis.share_group_describe import share_group
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of, coordinator_code_of
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(ALTER_SHARE_GROUP_OFFSETS, {"GROUP": "READ", "TOPIC": "READ"}, MAINTENANCE, on_error=coordinator_code_of)
def alter_share_group_offsets(request: AlterShareGroupOffsetsRequest, call: Call) -> AlterShareGroupOffsetsResponse:
    """Change the offsets of all valid partitions in one commit."""
    engine = call.broker.engine
    group_id = request.group_id
    call.check("GROUP", group_id)
    check_group_id(group_id)
    if call.broker.coordinator.groups.classic.type_of(group_id) is None:
        engine.decide(ShareState(engine, group_id).become_share_group)
    share_group(call, group_id)  # This raises for a group of another type.

    offsets: dict[TopicPartition, int] = {}
    topics = [_planned(topic, call, offsets) for topic in request.topics]
    alter_offsets(engine, group_id, offsets)
    return AlterShareGroupOffsetsResponse(responses=topics)


def _planned(requested: RequestTopic, call: Call, offsets: dict[TopicPartition, int]) -> ResponseTopic:
    """Add the offsets of a topic's valid partitions to `offsets`, and return the errors of the others."""
    topic_id = NO_UUID
    partitions = []
    for partition in requested.partitions:
        result = ResponsePartition(partition_index=partition.partition_index)
        try:
            topic = call.topic(requested.topic_name)
            topic_id = topic.topic_id
            topic.log_id(partition.partition_index)  # This raises for an unknown partition.
            offsets[TopicPartition(topic.name, partition.partition_index)] = partition.start_offset
        except KafkaliteError as error:
            result.error_code = code_of(error)
            result.error_message = str(error)
        partitions.append(result)
    return ResponseTopic(topic_name=requested.topic_name, topic_id=topic_id, partitions=partitions)

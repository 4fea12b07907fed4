"""OffsetCommit, versions 2 to 10: the next offsets of a group; version 10 names topics by id.

A member commits with its generation, or in a consumer group with its epoch. A consumer that assigns its partitions
itself commits without one, as long as the group has no members. Embedded members and Kafka clients share a group's
offsets: each continues where the other stopped.
"""

from collections.abc import Mapping

from kafkalite.errors import KafkaliteError
from kafkalite.local.groups.group_log import Committed
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.offset_commit import (
    OFFSET_COMMIT,
    OffsetCommitRequest,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
    OffsetCommitResponseTopic,
)
from kafkalite.network.protocol.structs import PartitionErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.groups.coordinator import GroupsByProtocol
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS
from kafkalite.system.loop.threads import READS

FIRST_WITH_MEMBER_EPOCH = 9


@Endpoint(OFFSET_COMMIT, {"GROUP": "READ", "TOPIC": "READ"}, READS)
async def offset_commit(request: OffsetCommitRequest, call: Call) -> OffsetCommitResponse:
    """Commit the offsets, with a result for each partition."""
    names = await call.run(_names, request, call)
    offsets = {
        TopicPartition(name, partition.partition_index): Committed(
            partition.committed_offset, partition.committed_metadata or "", partition.committed_leader_epoch
        )
        for name, topic in zip(names, request.topics, strict=True)
        if isinstance(name, str)
        for partition in topic.partitions
    }
    member = request.member_id, request.generation_id_or_member_epoch, request.group_instance_id

    def commit(groups: GroupsByProtocol) -> Mapping[TopicPartition, int]:
        groups.check_commit(request.group_id, *member[:2], is_old=call.version < FIRST_WITH_MEMBER_EPOCH)
        return groups.of(request.group_id, request.member_id).commit(request.group_id, offsets, *member)

    try:
        call.broker.check_is_coordinator()
        codes = await call.broker.coordinator.run(commit)
    except KafkaliteError as error:
        codes = dict.fromkeys(offsets, code_of(error))
    topics = [_response(topic, name, codes) for name, topic in zip(names, request.topics, strict=True)]
    return OffsetCommitResponse(topics=topics)


def _names(request: OffsetCommitRequest, call: Call) -> list[str | int]:
    """Return the name, or an error code, for each topic."""
    if not call.allows("GROUP", request.group_id):
        return [AUTHORIZATION_ERRORS["GROUP"]] * len(request.topics)
    return [_name_of(topic, call) for topic in request.topics]


def _name_of(topic: OffsetCommitRequestTopic, call: Call) -> str | int:
    """Return the topic's name, or an error code."""
    try:
        return call.topic(topic.name, topic.topic_id).name
    except KafkaliteError as error:
        return code_of(error)


def _response(
    topic: OffsetCommitRequestTopic, name: str | int, codes: Mapping[TopicPartition, int]
) -> OffsetCommitResponseTopic:
    partitions = []
    for partition in topic.partitions:
        code = name if isinstance(name, int) else codes[TopicPartition(name, partition.partition_index)]
        partitions.append(PartitionErrorCode(partition_index=partition.partition_index, error_code=code))
    return OffsetCommitResponseTopic(name=topic.name, topic_id=topic.topic_id, partitions=partitions)

"""OffsetDelete, version 0: delete committed offsets of a group, in topics to which none of its members subscribes."""

import contextlib
from collections.abc import Mapping, Sequence
from functools import partial

from kafkalite.backend.offsets import group_not_found
from kafkalite.errors import GroupNotEmptyError, KafkaliteError
from kafkalite.formats.codec.consumer_protocol import SubscribedTopics
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import delete_unsubscribed_offsets
from kafkalite.local.groups.classic_log import CONSUMER_TYPE
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.offset_delete import (
    OFFSET_DELETE,
    OffsetDeleteRequest,
    OffsetDeleteRequestTopic,
    OffsetDeleteResponse,
)
from kafkalite.network.protocol.apis.txn_offset_commit import TxnOffsetCommitRequestTopic
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.protocol.structs import PartitionErrorCode, TopicErrorCodes
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of
from kafkalite.network.server.groups.classic_state_machine import ClassicGroup
from kafkalite.network.server.groups.coordinator import GroupsByProtocol
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(OFFSET_DELETE, {"GROUP": "DELETE", "TOPIC": "READ"}, MAINTENANCE)
async def offset_delete(request: OffsetDeleteRequest, call: Call) -> OffsetDeleteResponse:
    """Delete all of them in one commit."""
    try:
        codes = await call.run(_checked, request, call)
        valid = [topic_partition for topic_partition, code in codes.items() if not code]
        subscribed = await call.broker.coordinator.run(partial(_delete, request.group_id, valid, call))
    except KafkaliteError as error:
        return OffsetDeleteResponse(error_code=coordinator_code_of(error), topics=())
    codes |= {partition: ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC for partition in valid if partition.topic in subscribed}
    return OffsetDeleteResponse(error_code=0, topics=[topic_error_codes(topic, codes) for topic in request.topics])


def topic_error_codes(
    topic: OffsetDeleteRequestTopic | TxnOffsetCommitRequestTopic, codes: Mapping[TopicPartition, int]
) -> TopicErrorCodes:
    """Return the outcomes for a topic's partitions, in the order of the request."""
    requested = [TopicPartition(topic.name, partition.partition_index) for partition in topic.partitions]
    partitions = [
        PartitionErrorCode(partition_index=partition.partition, error_code=codes[partition]) for partition in requested
    ]
    return TopicErrorCodes(name=topic.name, partitions=partitions)


def _checked(request: OffsetDeleteRequest, call: Call) -> dict[TopicPartition, int]:
    """Return each partition with an error code if it is forbidden or unknown, or else with 0."""
    call.check("GROUP", request.group_id)
    call.broker.check_is_coordinator()
    check_group_id(request.group_id)
    requested = [
        TopicPartition(topic.name, partition.partition_index)
        for topic in request.topics
        for partition in topic.partitions
    ]
    return {partition: call.partition_code(*partition) for partition in dict.fromkeys(requested)}


def _delete(group_id: str, partitions: Sequence[TopicPartition], call: Call, groups: GroupsByProtocol) -> set[str]:
    """Delete the offsets in the groups' thread, so that no client joins meanwhile. Return the subscribed topics."""
    if groups.classic.type_of(group_id) in (None, "Share"):
        raise group_not_found(group_id)
    subscribed = _subscribed(groups.classic.get(group_id))
    others = [partition for partition in partitions if partition.topic not in subscribed]
    return subscribed | delete_unsubscribed_offsets(call.broker.engine, group_id, others)


def _subscribed(group: ClassicGroup) -> set[str]:
    """Return the topics of a classic group's members. Raises `GroupNotEmptyError` if they are not consumers."""
    metadata = [protocol.metadata for member in group.members.values() for protocol in member.protocols]
    if not metadata or group.protocol_type == CONSUMER_TYPE:
        with contextlib.suppress(ValueError):
            return {name for raw in metadata for name in SubscribedTopics.read(raw).topics}
    raise GroupNotEmptyError(f"the topics of the members of group {group.group_id!r} are unknown: stop them first")

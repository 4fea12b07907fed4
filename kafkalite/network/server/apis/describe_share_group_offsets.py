"""DescribeShareGroupOffsets, versions 0 and 1: the progress of share groups in each partition."""

from collections.abc import Mapping, Sequence
from typing import Final

from kafkalite.errors import GroupNotFoundError, InvalidGroupIdError, KafkaliteError, UnknownTopicError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.local.share_groups.admin import has_state
from kafkalite.model import GroupPartition
from kafkalite.network.protocol.apis.describe_share_group_offsets import (
    DESCRIBE_SHARE_GROUP_OFFSETS,
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    RequestGroup,
    ResponseGroup,
    ResponsePartition,
    ResponseTopic,
)
from kafkalite.network.server.apis.share_group_describe import share_group
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import SCANS

NOT_KNOWN: Final = -1
"""The start offset of a partition until its first acknowledgement, expired lock or reset, as in Kafka."""


@Endpoint(
    DESCRIBE_SHARE_GROUP_OFFSETS,
    {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"},
    SCANS,
    max_items=MAX_ENTRIES,
    merges_repeats=True,
)
async def describe_share_group_offsets(
    request: DescribeShareGroupOffsetsRequest, call: Call
) -> DescribeShareGroupOffsetsResponse:
    """Describe the offsets, with a result for each group."""
    groups = [await call.run(_described, group, call) for group in request.groups]
    return DescribeShareGroupOffsetsResponse(groups=groups)


def _described(group: RequestGroup, call: Call) -> ResponseGroup:
    try:
        progress = share_group(call, group.group_id).partitions
    except GroupNotFoundError, InvalidGroupIdError:
        # As in Kafka, such a group has no offsets, which is not an error.
        progress = ()
    except KafkaliteError as error:
        return ResponseGroup(group_id=group.group_id, error_code=code_of(error), error_message=str(error))

    by_topic: dict[str, dict[int, GroupPartition]] = {}
    for partition in progress:
        by_topic.setdefault(partition.topic, {})[partition.partition] = partition

    numbers: Mapping[str, Sequence[int]]
    if group.topics is None:
        numbers = {name: list(known) for name, known in by_topic.items() if call.allows("TOPIC", name)}
    else:
        numbers = {topic.topic_name: topic.partitions for topic in group.topics}
    topics = [_topic(group.group_id, by_topic.get(name, {}), name, indexes, call) for name, indexes in numbers.items()]
    return ResponseGroup(group_id=group.group_id, topics=topics)


def _topic(
    group_id: str, known: Mapping[int, GroupPartition], name: str, numbers: Sequence[int], call: Call
) -> ResponseTopic:
    """Describe a topic's partitions `numbers`. `known` has the group's progress, by partition.

    A partition in which the group has stored no state yet has no start offset and no lag.
    """
    topic_id = NO_UUID
    code = 0
    message = None
    try:
        topic_id = call.topic(name).topic_id
    except UnknownTopicError:
        known = {}
    except KafkaliteError as error:
        code = code_of(error)
        message = str(error)

    engine = call.broker.engine
    started = engine.read(
        lambda snapshot: {number for number in known if has_state(snapshot, group_id, topic_id, number)}
    )
    partitions = []
    for number in numbers:
        partition = ResponsePartition(
            partition_index=number,
            start_offset=NOT_KNOWN,
            leader_epoch=call.broker.leader_epoch,
            lag=NOT_KNOWN,
            error_code=code,
            error_message=message,
        )
        if number in started and not code:
            progress = known[number]
            if progress.committed is not None:
                partition.start_offset = progress.committed
            if progress.lag is not None:
                partition.lag = progress.lag
        partitions.append(partition)
    return ResponseTopic(topic_name=name, topic_id=topic_id, partitions=partitions)

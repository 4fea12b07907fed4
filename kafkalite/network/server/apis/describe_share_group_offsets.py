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
    return DescribeShareGroupOffsetsResponse(groups=[await call.run(_described, one, call) for one in request.groups])


def _described(wanted: RequestGroup, call: Call) -> ResponseGroup:
    try:
        progress = share_group(call, wanted.group_id).partitions
    except (GroupNotFoundError, InvalidGroupIdError):  # as in Kafka, it has no offsets
        progress = ()
    except KafkaliteError as error:
        return ResponseGroup(group_id=wanted.group_id, error_code=code_of(error), error_message=str(error))
    by_topic: dict[str, dict[int, GroupPartition]] = {}
    for one in progress:
        by_topic.setdefault(one.topic, {})[one.partition] = one
    numbers: Mapping[str, Sequence[int]]
    if wanted.topics is None:
        numbers = {name: list(known) for name, known in by_topic.items() if call.allows("TOPIC", name)}
    else:
        numbers = {topic.topic_name: topic.partitions for topic in wanted.topics}
    topics = [_topic(wanted.group_id, by_topic.get(name, {}), name, some, call) for name, some in numbers.items()]
    return ResponseGroup(group_id=wanted.group_id, topics=topics)


def _topic(
    group_id: str, known: Mapping[int, GroupPartition], name: str, numbers: Sequence[int], call: Call
) -> ResponseTopic:
    topic_id, code, message = NO_UUID, 0, None
    try:
        topic_id = call.topic(name).topic_id
    except UnknownTopicError:
        known = {}
    except KafkaliteError as error:
        code, message = code_of(error), str(error)
    engine = call.broker.engine
    started = engine.read(lambda snapshot: {one for one in known if has_state(snapshot, group_id, topic_id, one)})
    partitions = []
    for number in numbers:
        one = known[number] if number in started and not code else None
        start, lag = (None, None) if one is None else (one.committed, one.lag)
        partitions.append(
            ResponsePartition(
                partition_index=number, start_offset=NOT_KNOWN if start is None else start,
                leader_epoch=call.broker.leader_epoch, lag=NOT_KNOWN if lag is None else lag, error_code=code,
                error_message=message,
            )
        )  # fmt: skip
    return ResponseTopic(topic_name=name, topic_id=topic_id, partitions=partitions)

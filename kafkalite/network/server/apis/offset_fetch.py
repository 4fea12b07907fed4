"""OffsetFetch, versions 1 to 10: committed offsets; from version 8 on of several groups, in version 10 by topic ids.

A partition without a committed offset has -1, and so has an unknown partition. Null topics mean all committed offsets.
With `require_stable`, an offset that an open transaction may change is an error, and the client retries (KIP-447).
"""

import contextlib
from collections.abc import Mapping, Sequence
from itertools import groupby

from kafkalite.errors import KafkaliteError, UnknownTopicError
from kafkalite.local.groups.admin import read_offsets
from kafkalite.local.groups.group_log import Committed
from kafkalite.model import TopicPartition
from kafkalite.network.protocol.apis.offset_fetch import (
    OFFSET_FETCH,
    OffsetFetchRequest,
    OffsetFetchRequestTopic,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponseTopic,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.system.loop.threads import READS, SCANS

NO_COMMITTED_OFFSET = Committed(-1)
UNSTABLE = Committed(-1)
"""Marks an offset that an open transaction may change. It is recognized by identity."""
MAX_RESPONSE_BYTES = 64 << 20
"""Memory of the offsets in one response. Further groups get a retriable error, and the client retries them."""
OFFSET_BYTES = 400
"""Memory of an offset besides its metadata."""


@Endpoint(OFFSET_FETCH, {"GROUP": "DESCRIBE", "TOPIC": "DESCRIBE"}, READS, merges_repeats=True)
async def offset_fetch(request: OffsetFetchRequest, call: Call) -> OffsetFetchResponse:
    """Return the groups' offsets. Before version 8 there is one group, at the top level of the response."""
    if call.version >= 8:
        if len(request.groups) > 1:
            call = call._replace(pool=SCANS)
        return OffsetFetchResponse(groups=await call.run(_groups, request, call))
    only = await call.run(_group, request.group_id, request.topics, request.require_stable, call)
    return OffsetFetchResponse(topics=only.topics, error_code=only.error_code)


def _groups(request: OffsetFetchRequest, call: Call) -> list[OffsetFetchResponseGroup]:
    groups = []
    size = 0

    for requested in request.groups:
        group = OffsetFetchResponseGroup(
            group_id=requested.group_id, topics=(), error_code=ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        )
        if size <= MAX_RESPONSE_BYTES:
            group = _group(
                requested.group_id,
                requested.topics,
                request.require_stable,
                call,
                requested.member_id,
                requested.member_epoch,
            )
            size += sum(
                OFFSET_BYTES + len(partition.metadata or "") for topic in group.topics for partition in topic.partitions
            )
        groups.append(group)
    return groups


def _group(
    group_id: str,
    topics: Sequence[OffsetFetchRequestTopic] | None,
    is_stable: bool,
    call: Call,
    member_id: str | None = None,
    epoch: int = -1,
) -> OffsetFetchResponseGroup:
    """Return one group's offsets. `is_stable` is the request's `require_stable`.

    A member of a consumer group sends its `member_id` and `epoch`, and is refused if that epoch is stale.
    """
    try:
        call.check("GROUP", group_id)
        call.broker.check_is_coordinator()
        call.broker.coordinator.groups.consumer.refuse_stale(group_id, member_id or "", epoch)
        # The open transactions are read before the offsets, because one may commit between the two reads.
        unstable = call.broker.transactions.unstable(group_id) if is_stable else ()
        partitions = None if topics is None else _named(topics, call)
        offsets = read_offsets(call.broker.engine, group_id, partitions)
        offsets |= {partition: UNSTABLE for partition in unstable if topics is not None or partition in offsets}
    except KafkaliteError as error:
        return OffsetFetchResponseGroup(group_id=group_id, topics=(), error_code=code_of(error))

    if topics is None:
        return OffsetFetchResponseGroup(group_id=group_id, topics=_all(offsets, call))
    described = [_requested_topic(topic, offsets, call) for topic in topics]
    return OffsetFetchResponseGroup(group_id=group_id, topics=described)


def _named(topics: Sequence[OffsetFetchRequestTopic], call: Call) -> set[TopicPartition]:
    """Return the requested partitions that exist."""
    existing: set[TopicPartition] = set()
    for topic in topics:
        with contextlib.suppress(UnknownTopicError):
            state = call.broker.topics.find(topic.name, topic.topic_id)
            numbers = range(state.partition_count)
            existing.update(
                TopicPartition(state.name, number) for number in topic.partition_indexes if number in numbers
            )
    return existing


def _requested_topic(
    topic: OffsetFetchRequestTopic, offsets: Mapping[TopicPartition, Committed], call: Call
) -> OffsetFetchResponseTopic:
    name = topic.name
    code = 0
    try:
        if call.version >= 10:
            name = call.topic(None, topic.topic_id).name
        else:
            call.check("TOPIC", name)
    except KafkaliteError as error:
        code = code_of(error)
        offsets = {}
    partitions = [
        _partition(number, offsets.get(TopicPartition(name, number), NO_COMMITTED_OFFSET), code)
        for number in topic.partition_indexes
    ]
    return OffsetFetchResponseTopic(name=name, topic_id=topic.topic_id, partitions=partitions)


def _all(offsets: Mapping[TopicPartition, Committed], call: Call) -> list[OffsetFetchResponseTopic]:
    topics = []
    for name, topic_partitions in groupby(sorted(offsets), lambda topic_partition: topic_partition.topic):
        with contextlib.suppress(UnknownTopicError, RefusalError):  # The topic was just deleted, or is forbidden.
            topic_id = call.topic(name).topic_id
            partitions = [_partition(partition.partition, offsets[partition]) for partition in topic_partitions]
            topics.append(OffsetFetchResponseTopic(name=name, topic_id=topic_id, partitions=partitions))
    return topics


def _partition(number: int, committed: Committed, code: int = 0) -> OffsetFetchResponsePartition:
    return OffsetFetchResponsePartition(
        partition_index=number,
        committed_offset=committed.offset,
        metadata=committed.metadata,
        committed_leader_epoch=committed.leader_epoch,
        error_code=ErrorCode.UNSTABLE_OFFSET_COMMIT if committed is UNSTABLE else code,
    )

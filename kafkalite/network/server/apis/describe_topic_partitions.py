"""DescribeTopicPartitions, version 0: topics and their partitions in the order of names, page by page."""

from collections.abc import Iterator, Sequence
from typing import Final

from kafkalite.errors import KafkaliteError
from kafkalite.formats.codec.fields import NO_UUID
from kafkalite.network.protocol.apis.describe_topic_partitions import (
    DESCRIBE_TOPIC_PARTITIONS,
    Cursor,
    DescribeTopicPartitionsRequest,
    DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.logs.topics import lookup_code_of
from kafkalite.network.server.security.permissions import AUTHORIZATION_ERRORS, OPERATIONS_OMITTED
from kafkalite.system.loop.threads import READS

MAX_PARTITIONS_PER_REQUEST: Final = 2000
"""The maximum number of partitions per page: Kafka's `max.request.partition.size.limit`."""
NAMES_PER_READ: Final = 100


@Endpoint(DESCRIBE_TOPIC_PARTITIONS, {"TOPIC": "DESCRIBE"}, READS)
def describe_topic_partitions(request: DescribeTopicPartitionsRequest, call: Call) -> DescribeTopicPartitionsResponse:
    """Return the page that starts at the cursor."""
    names = sorted({topic.name for topic in request.topics})
    cursor = request.cursor
    if cursor is not None and (cursor.partition_index < 0 or (names and cursor.topic_name not in names)):
        refused = [_topic(name, NO_UUID, (), call, ErrorCode.INVALID_REQUEST) for name in names]
        return DescribeTopicPartitionsResponse(topics=refused)

    if cursor is None:
        cursor = Cursor(topic_name="", partition_index=0)
    remaining = max(1, min(request.response_partition_limit, MAX_PARTITIONS_PER_REQUEST))
    topics: list[DescribeTopicPartitionsResponseTopic] = []
    for name in names or _visible_topics(cursor.topic_name, call):
        if name < cursor.topic_name:
            continue
        start = cursor.partition_index if name == cursor.topic_name else 0
        if not remaining:
            next_cursor = Cursor(topic_name=name, partition_index=start)
            return DescribeTopicPartitionsResponse(topics=topics, next_cursor=next_cursor)

        try:
            topic = call.topic(name)
        except KafkaliteError as error:
            topics.append(_topic(name, NO_UUID, (), call, lookup_code_of(error, name)))
            continue

        numbers = range(topic.partition_count)[start : start + remaining]
        topics.append(_topic(name, topic.topic_id, numbers, call))
        remaining -= len(numbers)
        if numbers and numbers[-1] + 1 < topic.partition_count:
            next_cursor = Cursor(topic_name=name, partition_index=numbers[-1] + 1)
            return DescribeTopicPartitionsResponse(topics=topics, next_cursor=next_cursor)
    return DescribeTopicPartitionsResponse(topics=topics)


def _visible_topics(first: str, call: Call) -> Iterator[str]:
    """Yield the topics that the client may describe, from this name on. A page reads few more than it needs."""
    while names := call.broker.engine.topic_names(first, NAMES_PER_READ):
        yield from (name for name in names if call.allows("TOPIC", name))
        first = names[-1] + "\0"


def _topic(
    name: str, topic_id: bytes, numbers: Sequence[int], call: Call, code: int = 0
) -> DescribeTopicPartitionsResponseTopic:
    brokers = call.brokers
    replicas = list(brokers.addresses)
    offline = brokers.offline
    partitions = [
        DescribeTopicPartitionsResponsePartition(
            error_code=0,
            partition_index=number,
            leader_id=brokers.leader,
            leader_epoch=brokers.epoch,
            replica_nodes=replicas,
            isr_nodes=brokers.in_sync,
            offline_replicas=offline,
            eligible_leader_replicas=(),
            last_known_elr=(),  # The Java client fails if these are null.
        )
        for number in numbers
    ]

    operations = OPERATIONS_OMITTED
    if code not in (ErrorCode.INVALID_REQUEST, AUTHORIZATION_ERRORS["TOPIC"]):
        operations = call.authorized_operations("TOPIC", name)
    return DescribeTopicPartitionsResponseTopic(
        error_code=code, name=name, topic_id=topic_id, partitions=partitions, topic_authorized_operations=operations
    )

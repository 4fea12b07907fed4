"""ListOffsets, versions 1 to 11: the offset of the first record since a time, or a partition's first or end offset.

A store has no remote tier. So the earliest local offset is the earliest one, and there is no latest remote offset.
A replicated store's leader first proves that it still leads, so that a read never ends before an acknowledged record.
"""

from collections import Counter
from typing import Final

from kafkalite.errors import KafkaliteError, NotLeaderError
from kafkalite.network.protocol.apis.list_offsets import (
    LIST_OFFSETS,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.logs.leader_epoch import epoch_error_code
from kafkalite.network.server.logs.partition_log import EARLIEST, LATEST, MAX_TIMESTAMP
from kafkalite.system import clock
from kafkalite.system.loop.threads import READS, SCANS

EARLIEST_LOCAL: Final = -4
LATEST_REMOTE: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6
FIRST_VERSIONS: Final = {
    LATEST: 0,
    EARLIEST: 0,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_REMOTE: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
"""The special timestamps, and the versions that introduced them."""
READ_COMMITTED: Final = 1
BOUNDS: Final = (EARLIEST, LATEST, EARLIEST_LOCAL, LATEST_REMOTE, EARLIEST_PENDING_UPLOAD)
"""The special timestamps that need no search."""
MAX_SEARCH_SECONDS: Final = 5.0
"""CPU time for searches by timestamp, each of which decodes a batch. The client retries the other partitions."""


@Endpoint(LIST_OFFSETS, {"TOPIC": "DESCRIBE"}, READS)
async def list_offsets(request: ListOffsetsRequest, call: Call) -> ListOffsetsResponse:
    """Look up the offsets, with a result for each partition. One that is named twice is refused, as in Kafka."""
    if any(partition.timestamp not in BOUNDS for topic in request.topics for partition in topic.partitions):
        call = call._replace(pool=SCANS)
    return await call.run(_list, request, call)


def _list(request: ListOffsetsRequest, call: Call) -> ListOffsetsResponse:
    reads_committed = request.isolation_level == READ_COMMITTED
    refusal = 0
    try:
        call.broker.verify_leadership()
    except NotLeaderError as error:
        refusal = code_of(error)

    cpu_end = clock.thread_cpu_seconds() + MAX_SEARCH_SECONDS
    counts = Counter(
        (topic.name, partition.partition_index) for topic in request.topics for partition in topic.partitions
    )
    topics = []
    for topic in request.topics:
        partitions = []
        for number, requested in {partition.partition_index: partition for partition in topic.partitions}.items():
            if refusal:
                partitions.append(ListOffsetsPartitionResponse(partition_index=number, error_code=refusal))
            elif counts[topic.name, number] > 1:
                code = ErrorCode.INVALID_REQUEST
                partitions.append(ListOffsetsPartitionResponse(partition_index=number, error_code=code))
            else:
                partitions.append(_list_partition(topic.name, requested, call, reads_committed, cpu_end))
        topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=partitions))
    return ListOffsetsResponse(topics=topics)


def _list_partition(
    name: str, requested: ListOffsetsPartition, call: Call, reads_committed: bool, cpu_end: float
) -> ListOffsetsPartitionResponse:
    """Look up one offset. A search by timestamp is refused once the thread's CPU time has passed `cpu_end`."""
    number = requested.partition_index
    timestamp_ms = requested.timestamp
    code = epoch_error_code(requested.current_leader_epoch, call.broker.leader_epoch)
    if not code and timestamp_ms not in BOUNDS and clock.thread_cpu_seconds() > cpu_end:
        code = ErrorCode.REQUEST_TIMED_OUT
    if timestamp_ms < 0 and call.version < FIRST_VERSIONS.get(timestamp_ms, call.version + 1):
        code = ErrorCode.UNSUPPORTED_VERSION
    if code:
        return ListOffsetsPartitionResponse(partition_index=number, error_code=code)

    try:
        topic = call.topic(name)
        if timestamp_ms in (LATEST_REMOTE, EARLIEST_PENDING_UPLOAD):
            topic.log_id(number)  # This raises for an unknown partition.
            return ListOffsetsPartitionResponse(partition_index=number, error_code=0)
        if timestamp_ms == EARLIEST_LOCAL:
            timestamp_ms = EARLIEST
        position = call.broker.logs.list_offset(topic, number, timestamp_ms, reads_committed=reads_committed)
    except KafkaliteError as error:
        return ListOffsetsPartitionResponse(partition_index=number, error_code=code_of(error))
    return ListOffsetsPartitionResponse(
        partition_index=number,
        error_code=0,
        timestamp=position.timestamp_ms,
        offset=position.offset,
        leader_epoch=call.broker.leader_epoch if position.offset >= 0 else -1,
    )

"""DeleteRecords, versions 0 to 2: remove the records of partitions before an offset; -1 removes all of them."""

from collections.abc import Sequence

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import KafkaliteError, OffsetOutOfRangeError
from kafkalite.local.read.log_reader import bounds
from kafkalite.network.protocol.apis.delete_records import (
    DELETE_RECORDS,
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.logs.topics import check_may_trim
from kafkalite.system.loop.threads import MAINTENANCE

ALL = -1


@Endpoint(DELETE_RECORDS, {"TOPIC": "DELETE"}, MAINTENANCE)
def delete_records(request: DeleteRecordsRequest, call: Call) -> DeleteRecordsResponse:
    """Delete the records, with a result for each partition."""
    by_topic: dict[str, list[DeleteRecordsPartition]] = {}
    for topic in request.topics:
        by_topic.setdefault(topic.name, []).extend(topic.partitions)
    topics = [DeleteRecordsTopicResult(name=name, partitions=_delete(name, by_topic[name], call)) for name in by_topic]
    return DeleteRecordsResponse(topics=topics)


def _delete(name: str, partitions: Sequence[DeleteRecordsPartition], call: Call) -> list[DeleteRecordsPartitionResult]:
    """Delete from the partitions of a topic in one commit."""
    try:
        topic = call.topic(name)
        check_may_trim(topic)
        results = [_planned(topic, partition, call) for partition in partitions]
        accepted = sorted((result.partition_index, result.low_watermark) for result in results if not result.error_code)
        if accepted:
            call.broker.store.topic(name, create=False).delete_records(dict(accepted))
    except KafkaliteError as error:
        return [_refused(partition.partition_index, error) for partition in partitions]
    return results


def _planned(topic: TopicState, partition: DeleteRecordsPartition, call: Call) -> DeleteRecordsPartitionResult:
    """Return the log start offset that the partition will have, or an error. This deletes nothing."""
    number = partition.partition_index
    try:
        start, end = bounds(call.broker.engine, topic, [number])[number]
        offset = end if partition.offset == ALL else partition.offset
        if not 0 <= offset <= end:
            raise OffsetOutOfRangeError(f"partition {number} ends at {end}, so {offset} cannot be its start")
    except KafkaliteError as error:
        return _refused(number, error)
    return DeleteRecordsPartitionResult(partition_index=number, low_watermark=max(start, offset), error_code=0)


def _refused(number: int, error: KafkaliteError) -> DeleteRecordsPartitionResult:
    return DeleteRecordsPartitionResult(partition_index=number, low_watermark=-1, error_code=code_of(error))

"""DeleteRecords, versions 0 to 2: remove the records of partitions before an offset; -1 removes all of them."""

from kafkalite.errors import KafkaliteError
from kafkalite.schemas.apis.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from kafkalite.server.call import Call
from kafkalite.server.error_code import code_of
from kafkalite.server.partition_log import EARLIEST, LATEST

ALL = -1


async def delete_records(request: DeleteRecordsRequest, call: Call) -> DeleteRecordsResponse:
    """Each partition has its own outcome."""
    return await call.run(_answer, request, call)


def _answer(request: DeleteRecordsRequest, call: Call) -> DeleteRecordsResponse:
    topics = [
        DeleteRecordsTopicResult(
            name=topic.name, partitions=[_delete(topic.name, one, call) for one in topic.partitions]
        )
        for topic in request.topics
    ]
    return DeleteRecordsResponse(topics=topics)


def _delete(name: str, wanted: DeleteRecordsPartition, call: Call) -> DeleteRecordsPartitionResult:
    number, offset = wanted.partition_index, wanted.offset
    try:
        found, topic = call.topic(name), call.broker.store.topic(name, create=False)
        if offset == ALL:
            offset = call.broker.logs.list_offset(found, number, LATEST).offset
        topic.delete_records({number: offset})
        start = call.broker.logs.list_offset(found, number, EARLIEST).offset
    except KafkaliteError as error:
        return DeleteRecordsPartitionResult(partition_index=number, low_watermark=-1, error_code=code_of(error))
    return DeleteRecordsPartitionResult(partition_index=number, low_watermark=start, error_code=0)

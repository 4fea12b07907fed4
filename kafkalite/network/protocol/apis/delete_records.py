"""DeleteRecords: remove the records before an offset."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Int16, Int32, Int64, String, Struct
from kafkalite.network.protocol.api import Api


class DeleteRecordsPartition(Struct):
    """A partition and its new first offset; -1 removes all records."""

    partition_index: Int32
    offset: Int64


class DeleteRecordsTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[DeleteRecordsPartition]


class DeleteRecordsRequest(Struct):
    """What to remove."""

    topics: Sequence[DeleteRecordsTopic]
    timeout_ms: Int32


class DeleteRecordsPartitionResult(Struct):
    """The first offset that a partition has now."""

    partition_index: Int32
    low_watermark: Int64
    error_code: Int16


class DeleteRecordsTopicResult(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[DeleteRecordsPartitionResult]


class DeleteRecordsResponse(Struct):
    """The outcome for each partition."""

    throttle_time_ms: Int32 = 0
    topics: Sequence[DeleteRecordsTopicResult]


DELETE_RECORDS = Api(21, DeleteRecordsRequest, DeleteRecordsResponse, first=0, last=2, flexible=2)

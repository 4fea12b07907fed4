"""DescribeLogDirs: the disk space of partitions."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Int16, Int32, Int64, String, Struct, field
from kafkalite.network.protocol.api import Api


class DescribableLogDirTopic(Struct):
    """The partitions of a topic."""

    topic: String
    partitions: Sequence[Int32]


class DescribeLogDirsRequest(Struct):
    """The partitions; null means all."""

    topics: Sequence[DescribableLogDirTopic] | None


class DescribeLogDirsPartition(Struct):
    """The size of a partition in bytes."""

    partition_index: Int32
    partition_size: Int64
    offset_lag: Int64
    is_future_key: Boolean


class DescribeLogDirsTopic(Struct):
    """The partitions of a topic."""

    name: String
    partitions: Sequence[DescribeLogDirsPartition]


class DescribeLogDirsResult(Struct):
    """A directory with logs."""

    error_code: Int16
    log_dir: String
    topics: Sequence[DescribeLogDirsTopic]
    total_bytes: Int64 = field("4+", default=-1)
    usable_bytes: Int64 = field("4+", default=-1)
    is_cordoned: Boolean = field("5+", default=False)


class DescribeLogDirsResponse(Struct):
    """Each directory."""

    throttle_time_ms: Int32 = 0
    error_code: Int16 = field("3+", default=0)
    results: Sequence[DescribeLogDirsResult]


DESCRIBE_LOG_DIRS = Api(35, DescribeLogDirsRequest, DescribeLogDirsResponse, first=1, last=5, flexible=2)

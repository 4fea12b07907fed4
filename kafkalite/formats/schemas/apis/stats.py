"""Stats, an extension: the statistics of a store and its brokers, or of its partitions."""

from collections.abc import Sequence

from kafkalite.formats.schemas.api import Api
from kafkalite.formats.schemas.extension import FIRST_KEY, Failure
from kafkalite.formats.schemas.fields import Boolean, Float64, Int32, Int64, String, Struct, field


class StatsRequest(Struct):
    """A request for the store's statistics, or else for those of the partitions of `topics` (empty means all)."""

    topics: Sequence[String] | None = None


class StoreStats(Struct):
    """The fields of the public `Stats`, with -1 for None."""

    topics: Int64
    partitions: Int64
    segments: Int64
    journal_bytes: Int64
    index_bytes: Int64
    era: Int64
    unpublished_bytes: Int64
    commits: Int64
    batches: Int64
    records: Int64
    appended_bytes: Int64
    flushes: Int64
    flush_seconds: Float64
    is_cleaning: Boolean
    backup_lag_seconds: Float64 = field(tag=0, default=-1.0)
    backup_lag_bytes: Int64 = field(tag=1, default=-1)
    disk_free_bytes: Int64 = field(tag=2, default=-1)
    disk_size_bytes: Int64 = field(tag=3, default=-1)


class BrokerStatus(Struct):
    """A broker as the leader sees it. Each has a replica of every partition."""

    node_id: Int32
    host: String
    port: Int32
    is_leader: Boolean
    is_online: Boolean
    is_in_sync: Boolean


class PartitionCounts(Struct):
    """The fields of the public `PartitionStats`, with -1 for None."""

    topic: String
    partition: Int32
    start_offset: Int64
    end_offset: Int64
    size_bytes: Int64
    appended_bytes: Int64
    records: Int64
    appended_records: Int64


class StatsResponse(Struct):
    """The statistics, or a failure. `brokers` come with `stats`, unless the server predates them."""

    throttle_time_ms: Int32 = 0
    failure: Failure | None = None
    stats: StoreStats | None = None
    partitions: Sequence[PartitionCounts] = ()
    brokers: Sequence[BrokerStatus] = field(tag=0, default=())


STATS = Api(FIRST_KEY + 2, StatsRequest, StatsResponse, first=0, last=0, flexible=0)

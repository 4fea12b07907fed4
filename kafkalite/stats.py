"""What `store.admin.stats()` and `store.admin.partition_stats()` return."""

from dataclasses import asdict, dataclass
from typing import Any, NamedTuple, TypeAlias

MaybeNone: TypeAlias = Any
"""None on Apache Kafka. As in typeshed, this spares code that only uses kafkalite stores a check for None."""


@dataclass(frozen=True, slots=True)
class Stats:
    """A snapshot of a store's statistics. `as_dict()` returns them as plain data.

    The counters, from `commits` to `flush_seconds`, cover all processes since the index was built.
    Apache Kafka reports only `topics` and `partitions`; everything else is None there.

    Attributes:
        topics: The number of topics.
        partitions: The number of partitions.
        segments: The number of journal segments.
        journal_bytes: The disk space of the segments, including the prepared one and excluding freed ones.
        index_bytes: The disk space of the index.
        era: How many times the index was rebuilt after a machine crash or damage.
        unpublished_bytes: Bytes that are appended, but not yet flushed or visible.
        commits: The number of commits.
        batches: The number of record batches appended.
        records: The number of records appended, including internal ones such as offset commits and markers.
        appended_bytes: Bytes appended to the journal, compressed and including frames.
        flushes: The number of successful flushes.
        flush_seconds: The total time spent flushing, in seconds.
        is_cleaning: Whether a process is cleaning the store.
        backup_lag_seconds: Upper bound of the age in seconds of the oldest commit that a continuous backup lacks; 0 for
            none. None without a continuous backup.
        backup_lag_bytes: Upper bound of the journal bytes that it lacks.
        disk_free_bytes: The space that is available on the store's file system. In a replicated store, the leader's.
        disk_size_bytes: The size of that file system.
    """

    topics: int
    partitions: int
    segments: int | MaybeNone = None
    journal_bytes: int | MaybeNone = None
    index_bytes: int | MaybeNone = None
    era: int | MaybeNone = None
    unpublished_bytes: int | MaybeNone = None
    commits: int | MaybeNone = None
    batches: int | MaybeNone = None
    records: int | MaybeNone = None
    appended_bytes: int | MaybeNone = None
    flushes: int | MaybeNone = None
    flush_seconds: float | MaybeNone = None
    is_cleaning: bool | MaybeNone = None
    backup_lag_seconds: float | None = None
    backup_lag_bytes: int | None = None
    disk_free_bytes: int | None = None
    disk_size_bytes: int | None = None

    @property
    def mean_flush_ms(self) -> float | MaybeNone:
        """Average time of a flush in milliseconds; 0 if there was none."""
        if self.flushes is None:
            return None
        if self.flushes == 0:
            return 0.0
        return self.flush_seconds / self.flushes * 1000

    @property
    def commits_per_flush(self) -> float | MaybeNone:
        """Average number of commits that shared a flush; 0 if there was none."""
        if self.flushes is None:
            return None
        if self.flushes == 0:
            return 0.0
        return self.commits / self.flushes

    def as_dict(self) -> dict[str, Any]:
        """Convert the statistics to a dictionary.

        Returns:
            The value of each field, by name.
        """
        return asdict(self)


class PartitionStats(NamedTuple):
    """A partition at one moment. What the backend cannot report is None: Apache Kafka has only offsets.

    Attributes:
        topic: The topic's name.
        partition: The partition's number.
        start_offset: The log start offset.
        end_offset: The high watermark.
        size_bytes: Bytes of its batches in the journal: compressed, without their frames.
        appended_bytes: Like `size_bytes`, but never decreasing: it includes what was removed since the first call.
        records: The number of committed records. Transaction markers, aborted or open transactions, and records that
            compaction removed have offsets, but do not count. Also None if a batch is damaged.
        appended_records: A counter of the records appended, whether or not they are still there.
    """

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    size_bytes: int | None = None
    appended_bytes: int | None = None
    records: int | None = None
    appended_records: int | None = None

"""What `stats()`, `partition_stats()` and `disk_usage()` of `store.admin` return."""

import shlex
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

type MaybeNone = Any
"""None on Apache Kafka. As in typeshed, this spares code that only uses kafkalite stores a check for None."""
_MIN_RECLAIMABLE_BYTES: Final = 2 * 1024 * 1024
"""Less is not worth a purge, which preallocates up to 1.5 MiB."""
_MIN_RECLAIMABLE_RATIO: Final = 0.05
"""A smaller part of the store is not worth a purge, which reads all of it."""


@dataclass(frozen=True, slots=True)
class Stats:
    """A snapshot of a store's statistics. `as_dict()` returns them as plain data.

    The counters, from `commits` to `flush_seconds`, cover all processes since the index was built.
    Apache Kafka reports only `topics` and `partitions`; everything else is None there.

    Attributes:
        topics: The number of topics.
        partitions: The number of partitions.
        segments: The number of journal segments.
        journal_bytes: The disk space of the segments, including their reserved and reclaimable space. `DiskUsage`
            has the details.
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
        backup_lag_seconds: How many seconds the continuous backup is behind, at most: 0 if it has every commit, and
            None without such a backup. Until an upload has succeeded, it counts from the backup's first start.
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
        size_bytes: The disk space of its batches in the journal: compressed, and including their frames.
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


class DiskPart(NamedTuple):
    """One use of a store's disk space.

    Attributes:
        name: A short name, such as `"index"`.
        size_bytes: Its disk space.
        description: What it contains.
    """

    name: str
    size_bytes: int
    description: str


@dataclass(frozen=True, slots=True)
class DiskUsage:
    """What a store's disk space is used for. The parts add up to what `du` reports for the store's files.

    In a replicated store, these are the leader's files.

    Attributes:
        topics: The bytes of each topic that has any, by name: the sum of its `PartitionStats.size_bytes`. Topics that
            the user may not describe are left out.
        topic_bytes: The bytes of all topics. Records count until the cleaner has applied retention or compaction.
        internal_bytes: The internal logs, with scheduled records, committed offsets, transactions and the catalog.
            Their outdated records count until the cleaner rewrites them.
        index_bytes: The index, including key indexes, and free pages that it will reuse.
        checkpoint_bytes: The copy of the index from which recovery starts.
        header_bytes: The superblock, the headers of segments, the store's directory, and files with only a header.
        runtime_bytes: The locks and shared memory that exist while the store is open.
        reserved_bytes: Space that is preallocated for the journal, or set aside for a time when the disk is full.
        reclaimable_bytes: Removed records that are still in the journal. `store.compact(purge=True)` frees them,
            and often most of the reserved space too.
        overdue_bytes: An estimate of the part of `topic_bytes` for which retention or compaction is due, as in a store
            that no application has open. A purge frees the expired records, and those that turn out to be superseded.
        is_estimate: Whether so many batches have changed since the last cleaning that they were only sampled. That
            affects how the journal is divided into topics, internal logs and reclaimable space.
        is_replicated: Whether the store has replicas on other hosts.
    """

    topics: dict[str, int]
    topic_bytes: int
    internal_bytes: int
    index_bytes: int
    checkpoint_bytes: int
    header_bytes: int
    runtime_bytes: int
    reserved_bytes: int
    reclaimable_bytes: int
    overdue_bytes: int
    is_estimate: bool
    is_replicated: bool

    @property
    def total_bytes(self) -> int:
        """The sum of all parts."""
        return sum(part.size_bytes for part in self.parts())

    def parts(self) -> list[DiskPart]:
        """List the parts, as the command line and the console show them.

        Returns:
            Every part, including the empty ones.
        """
        return [
            DiskPart("topics", self.topic_bytes, "the records of all topics"),
            DiskPart("internal", self.internal_bytes, "scheduled records, offsets, transactions, catalog"),
            DiskPart("index", self.index_bytes, "offsets of batches, and key indexes"),
            DiskPart("checkpoint", self.checkpoint_bytes, "a copy of the index, for recovery"),
            DiskPart("headers", self.header_bytes, "of the store and its segments"),
            DiskPart("runtime", self.runtime_bytes, "locks and shared memory of an open store"),
            DiskPart("reserved", self.reserved_bytes, "preallocated for new records and for a full disk"),
            DiskPart("reclaimable", self.reclaimable_bytes, "removed records, which a purge frees"),
        ]

    def reclaim_command(self, location: str) -> str | None:
        """Return the shell command for `reclaimable_bytes` and `overdue_bytes`. It also works on a store in use.

        Args:
            location: The store's path or URL.

        Returns:
            The command, or `None` if these are less than 2 MiB, or less than 5% of the store.
        """
        max_gain = self.reclaimable_bytes + self.overdue_bytes
        if max_gain < max(_MIN_RECLAIMABLE_BYTES, _MIN_RECLAIMABLE_RATIO * self.total_bytes):
            return None
        if self.is_replicated and not location.startswith("kafka://"):
            location = "kafka://HOST:PORT"  # Only the leader may change a replica's files.
        return shlex.join(["kafkalite", "compact", location, "--purge"])

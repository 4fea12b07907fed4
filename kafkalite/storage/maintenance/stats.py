"""Statistics: what a store holds, and what all processes together did with it.

Contents are counted on demand. Operations are counted where they happen: commits in the row of positions, in their
own transaction, and flushes in the shared page. So no process has to be queried, a killed process still counts, and a
commit pays only 0.1 µs. The counters are volatile: they start at 0 when an index is rebuilt, for example after a power
cut.

`PartitionWatch` has the statistics of each partition. The first poll reads every row of the offset index, later ones
only the new rows. Each snapshot lasts a few milliseconds, so a watcher does not let the index grow.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from itertools import islice
from typing import Any, Final, NamedTuple

import lmdb
import msgpack

from kafkalite.storage import index
from kafkalite.storage.catalogue import TopicState
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import Positions
from kafkalite.system import disk
from kafkalite.system.clock import Deadline

SNAPSHOT_SECONDS: Final = 0.003
ROWS_PER_STEP: Final = 1000


@dataclass(frozen=True, slots=True)
class Stats:
    """A snapshot of a store's statistics. `as_dict()` returns them as plain data.

    The counters, from `commits` to `flush_seconds`, cover all processes since the index was built.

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
        records: The number of records appended.
        appended_bytes: Bytes appended to the journal, compressed and including frames.
        flushes: The number of successful flushes.
        flush_seconds: The total time spent flushing, in seconds.
        is_cleaning: Whether a process is cleaning the store, or reading its whole journal for a check or a backup.
    """

    topics: int
    partitions: int
    segments: int
    journal_bytes: int
    index_bytes: int
    era: int
    unpublished_bytes: int
    commits: int
    batches: int
    records: int
    appended_bytes: int
    flushes: int
    flush_seconds: float
    is_cleaning: bool

    @property
    def mean_flush_ms(self) -> float:
        """Average time of a flush in milliseconds; 0 if there was none."""
        return self.flush_seconds / self.flushes * 1000 if self.flushes else 0.0

    @property
    def commits_per_flush(self) -> float:
        """Average number of commits that shared a flush; 0 if there was none."""
        return self.commits / self.flushes if self.flushes else 0.0

    def as_dict(self) -> dict[str, Any]:
        """Return the statistics by name."""
        return asdict(self)


def gather(engine: Engine) -> Stats:
    """Return the current statistics."""
    with engine.reading, engine.snapshot() as transaction:
        positions = engine.index.seen(transaction)
        sizes = [index.SEGMENT_ROW.unpack(value)[0] for _, value in index.rows(transaction, index.SEGMENTS)]
        topics = [msgpack.unpackb(value) for _, value in index.rows(transaction, index.TOPICS)]
    return Stats(
        topics=len(topics),
        partitions=sum(count for topic in topics for _, count in topic["logs"]),
        segments=len(sizes),
        journal_bytes=sum(sizes) + positions.spare_size,
        index_bytes=disk.used_bytes(engine.here().index),
        era=positions.era,
        unpublished_bytes=_between(positions),
        commits=positions.commits,
        batches=positions.batches,
        records=positions.records,
        appended_bytes=positions.bytes,
        flushes=positions.flushes,
        flush_seconds=positions.flush_us / 1e6,
        is_cleaning=engine.locks.is_cleaning(),
    )


def _between(positions: Positions) -> int:
    """Return the bytes from `published` to the tail; after a roll in between, from the segment's beginning."""
    if positions.published >> 32 == positions.tail >> 32:
        return positions.tail - positions.published
    return positions.tail & 0xFFFF_FFFF


class PartitionStats(NamedTuple):
    """A partition as readers see it at one moment."""

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    size_bytes: int
    """Bytes of its batches in the journal: compressed, without their frames."""
    appended_bytes: int
    """Like `size_bytes`, but never decreasing: it includes what was removed since the first poll."""
    skipped_offsets: int = 0
    """The number of offsets that the partition never had, because a repartition made it start above them."""


class _Counted(NamedTuple):
    """How far a log was counted."""

    start: int = 0
    clean_end: int = 0
    """The end of its compacted part."""
    end: int = 0
    size: int = 0
    appended: int = 0
    appended_end: int = 0
    """The end of what `appended` includes: past `end` while a log is counted again."""


class PartitionWatch:
    """The statistics of all partitions of a store, for a caller that polls repeatedly."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._catalogue = -1
        self._topics: list[TopicState] = []
        self._logs: dict[int, _Counted] = {}

    def look(self) -> list[PartitionStats]:
        """Return the current statistics, by topic and partition; raises `ClosedError`."""
        engine = self._engine
        self._read_topics(engine)
        self._count(engine, [log_id for topic in self._topics for log_id in topic.log_ids])
        return [
            PartitionStats(
                topic.name,
                partition,
                counted.start,
                counted.end,
                counted.size,
                counted.appended,
                topic.base_offset(partition),
            )
            for topic in self._topics
            for partition, counted in enumerate(map(self._logs.__getitem__, topic.log_ids))
        ]

    def _read_topics(self, engine: Engine) -> None:
        with engine.reading, engine.snapshot() as transaction:
            epoch = engine.index.seen(transaction).catalogue
            if epoch != self._catalogue:
                rows = index.rows(transaction, index.TOPICS)
                self._topics = [TopicState(key[1:].decode(), msgpack.unpackb(value), epoch) for key, value in rows]
                self._catalogue = epoch

    def _count(self, engine: Engine, log_ids: Sequence[int]) -> None:
        """Update the statistics of these logs, and forget all others."""
        before, self._logs = self._logs, {}
        left = list(reversed(log_ids))
        while left:
            with engine.reading, engine.snapshot() as transaction:
                published = engine.index.seen(transaction).published
                deadline = Deadline(SNAPSHOT_SECONDS)
                while left and not deadline.passed():
                    log_id = left[-1]
                    known = self._logs.get(log_id) or before.get(log_id, _Counted())
                    self._logs[log_id], is_done = _counted(transaction, log_id, known, published)
                    if is_done:
                        left.pop()


def _counted(transaction: lmdb.Transaction, log_id: int, known: _Counted, published: int) -> tuple[_Counted, bool]:
    """Count a log's batches after `known`, or from its start if it was cleaned; return whether all were counted."""
    start, clean_end = index.log_bounds(transaction, log_id)[0], index.cleaned(transaction, log_id).end
    _, _, end, size, appended, appended_end = known
    if (start, clean_end) != known[:2]:
        end, size = start, 0
    rows = 0
    for row in islice(index.batches(transaction, log_id, end), ROWS_PER_STEP):
        if row.position >= published and not row.is_copy:
            break
        rows += 1
        end = row.last_offset + 1
        size += row.length
        if end > appended_end:
            appended += row.length
    return _Counted(start, clean_end, end, size, appended, max(end, appended_end)), rows < ROWS_PER_STEP

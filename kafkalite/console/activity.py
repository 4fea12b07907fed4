"""The activity of a store: two samples, and the rates between them.

A sample covers all processes, at no cost to them. `kafkalite top` and the console show the same metrics. Apache Kafka
reports only offsets and groups. Sizes and record counts are None there, and rates count offsets.
"""

from collections.abc import Iterable, Mapping
from itertools import groupby
from typing import Any, NamedTuple

import kafkalite
from kafkalite.console import diagnosis
from kafkalite.errors import StorePermissionError, UnsupportedError
from kafkalite.stats import DiskUsage, Stats


class TopicTotals(NamedTuple):
    """The sums over a topic's partitions."""

    partitions: int = 0
    start_offset: int = 0
    end_offset: int = 0
    size_bytes: int | None = 0
    appended_bytes: int | None = 0
    records: int | None = 0
    appended_records: int | None = 0


class Sample(NamedTuple):
    """The state of a store at one moment, by topic or group name."""

    time: float
    stats: Stats | None
    """None if the backend has no journal, or the user may not describe the cluster."""
    topics: Mapping[str, TopicTotals]
    groups: Mapping[str, kafkalite.GroupInfo]
    disk_usage: DiskUsage | None = None
    """None whenever `stats` is."""


class Sampler:
    """Takes samples of a store."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self._has_journal = True

    def sample(self, time: float) -> Sample:
        """Return the current state. `time` is the caller's clock, in seconds."""
        topics = {}
        for name, partitions in groupby(self._store.admin.partition_stats(), lambda partition: partition.topic):
            _, numbers, *columns = zip(*partitions, strict=True)
            sums: list[Any] = [_sum(column) for column in columns]
            topics[name] = TopicTotals(len(numbers), *sums)
        groups = {group.group_id: group for group in self._store.admin.groups()}

        stats = self._stats()
        usage = self._disk_usage() if stats else None
        if usage:
            # Where the sizes are estimated, every view shows the same estimate.
            topics = {name: totals._replace(size_bytes=usage.topics.get(name, 0)) for name, totals in topics.items()}
        return Sample(time, stats, topics, groups, usage)

    def _disk_usage(self) -> DiskUsage | None:
        try:
            return self._store.admin.disk_usage()
        except StorePermissionError, UnsupportedError:
            return None

    def _stats(self) -> Stats | None:
        """Return the store's statistics, or None if they are unavailable. A backend without a journal is asked once."""
        if not self._has_journal:
            return None
        try:
            stats = self._store.admin.stats()
        except StorePermissionError:
            return None
        self._has_journal = stats.journal_bytes is not None
        if self._has_journal:
            return stats
        return None


def _sum(values: Iterable[Any]) -> Any:
    """Return the sum, or None if any value is unknown."""
    summands = list(values)
    if None in summands:
        return None
    return sum(summands)


def compare(before: Sample, now: Sample) -> dict[str, Any]:
    """Return the current values, and the rates between two samples."""
    seconds = now.time - before.time

    def rate(later: int | None, earlier: int | None) -> float | None:
        """Counters restart when another replica becomes the leader, so a rate is never negative."""
        if later is None or earlier is None:
            return None
        return round(max(0, later - earlier) / seconds, 1)

    def offset_rate(later: int, earlier: int) -> float:
        return round((later - earlier) / seconds, 1)

    def describe(name: str, later: TopicTotals, earlier: TopicTotals) -> dict[str, Any]:
        """Return a topic's row. Its record rate is at most its offset rate, which is used if there are no counts."""
        offsets_per_s = offset_rate(later.end_offset, earlier.end_offset)
        records_per_s = rate(later.appended_records, earlier.appended_records)
        if records_per_s is None:
            records_per_s = offsets_per_s
        else:
            records_per_s = min(records_per_s, offsets_per_s)
            records_per_s = max(0.0, records_per_s)  # Offsets go back if the topic was created again.

        row: dict[str, Any] = {"topic": name, "partitions": later.partitions, "records": later.records}
        if later.records is None:
            row["offsets"] = later.end_offset - later.start_offset
        row["bytes"] = later.size_bytes
        row["records_per_s"] = records_per_s
        row["bytes_per_s"] = rate(later.appended_bytes, earlier.appended_bytes)
        return row

    earlier = {name: before.topics.get(name, TopicTotals()) for name in now.topics}
    topics = [describe(name, totals, earlier[name]) for name, totals in now.topics.items()]
    groups: list[dict[str, Any]] = [
        {
            "group": name,
            "state": diagnosis.status(group),
            "members": len(group.members),
            "lag": group.lag,
            "records_per_s": offset_rate(_committed_sum(group), _committed_sum(before.groups.get(name))),
        }
        for name, group in now.groups.items()
    ]

    comparison = {
        "records_per_s": sum(topic["records_per_s"] for topic in topics),
        "bytes_per_s": _sum(topic["bytes_per_s"] for topic in topics) if topics or now.stats else None,
        "removed_per_s": offset_rate(_start_offset_sum(now.topics), _start_offset_sum(earlier)),
    }
    if before.stats and now.stats:
        comparison |= _compare_stats(before.stats, now.stats, seconds)
    return comparison | {
        "topics": sorted(topics, key=lambda row: (-row["records_per_s"], -(row["bytes"] or 0), row["topic"])),
        "groups": sorted(groups, key=lambda row: (-row["lag"], row["group"])),
    }


def _compare_stats(before: Stats, now: Stats, seconds: float) -> dict[str, Any]:
    """Return the store's commit and flush rates, the mean duration of a flush, and its current sizes."""
    flushes = max(0, now.flushes - before.flushes)
    flush_seconds = now.flush_seconds - before.flush_seconds
    return {
        "commits_per_s": round(max(0, now.commits - before.commits) / seconds, 1),
        "flushes_per_s": round(flushes / seconds, 1),
        "flush_ms": round(flush_seconds / flushes * 1000, 3) if flushes else None,
        "cleaning": now.is_cleaning,
        "journal_bytes": now.journal_bytes,
        "index_bytes": now.index_bytes,
        "segments": now.segments,
        "unpublished_bytes": now.unpublished_bytes,
    }


def _start_offset_sum(topics: Mapping[str, TopicTotals]) -> int:
    return sum(totals.start_offset for totals in topics.values())


def _committed_sum(group: kafkalite.GroupInfo | None) -> int:
    if group is None:
        return 0
    return sum(partition.committed or 0 for partition in group.partitions)

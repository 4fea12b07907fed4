"""The activity of a store: two samples, and the rates between them.

A sample covers all processes, at no cost to them. `kafkalite top` and the console show the same metrics. A Kafka
cluster reports only offsets and groups, so its journal metrics are omitted and its sizes are None.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

import kafkalite
from kafkalite.model import REPARTITION_GAP


class Sample(NamedTuple):
    """The state of a store at one moment, by topic or group name."""

    time: float
    stats: kafkalite.Stats | None
    partitions: Counter[str]
    starts: Counter[str]
    ends: Counter[str]
    sizes: Counter[str]
    appended: Counter[str]
    groups: Mapping[str, kafkalite.GroupInfo]


class Sampler:
    """Takes samples of a store."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        try:
            store.stats()
            self._has_stats = True
        except kafkalite.UnsupportedError:
            self._has_stats = False

    def sample(self, time: float) -> Sample:
        """Return the current state. `time` is the caller's clock, in seconds."""
        partitions, starts, ends, sizes, appended = (Counter[str]() for _ in range(5))
        for one in self._store.partition_stats() if self._has_stats else _offsets(self._store):
            partitions[one.topic] += 1
            starts[one.topic] += one.start_offset
            ends[one.topic] += one.end_offset
            sizes[one.topic] += one.size_bytes
            appended[one.topic] += one.appended_bytes
        groups = {one.group_id: one for one in self._store.groups()}
        stats = self._store.stats() if self._has_stats else None
        return Sample(time, stats, partitions, starts, ends, sizes, appended, groups)


def _offsets(cluster: kafkalite.Store) -> Iterable[kafkalite.PartitionStats]:
    for name in cluster.topics():
        try:
            topic = cluster.topic(name, create=False)
            starts, ends = topic.beginning_offsets(), topic.end_offsets()
        except kafkalite.UnknownTopicError:  # deleted meanwhile
            continue
        yield from (kafkalite.PartitionStats(name, number, starts[number], end, 0, 0) for number, end in ends.items())


def compare(before: Sample, now: Sample) -> dict[str, Any]:
    """Return the current values, and the rates between two samples."""
    seconds = now.time - before.time

    def rate(later: float, earlier: float) -> float:
        return round((later - earlier) / seconds, 1)

    def offset_rate(later: int, earlier: int) -> float:
        """Return offsets per second, or 0 for the jump of a repartition."""
        return rate(later, earlier) if later - earlier < REPARTITION_GAP else 0.0

    has_sizes = now.stats is not None
    topics = [
        {
            "topic": name, "partitions": now.partitions[name], "records": now.ends[name] - now.starts[name],
            "bytes": now.sizes[name] if has_sizes else None,
            "records_per_s": offset_rate(now.ends[name], before.ends[name]),
            "bytes_per_s": rate(now.appended[name], before.appended[name]) if has_sizes else None,
        } for name in now.partitions
    ]  # fmt: skip
    groups = [
        {
            "group": name, "state": one.state, "members": len(one.members), "lag": one.lag,
            "records_per_s": offset_rate(_committed_sum(one), _committed_sum(before.groups.get(name))),
        } for name, one in now.groups.items()
    ]  # fmt: skip
    return {
        "records_per_s": sum(one["records_per_s"] for one in topics),
        "bytes_per_s": sum(one["bytes_per_s"] for one in topics) if has_sizes else None,
        "removed_per_s": offset_rate(sum(now.starts.values()), sum(before.starts[name] for name in now.starts)),
        **(_compare_stats(before.stats, now.stats, seconds) if before.stats and now.stats else {}),
        "topics": sorted(topics, key=lambda one: (-one["records_per_s"], -(one["bytes"] or 0), one["topic"])),
        "groups": sorted(groups, key=lambda one: (-one["lag"], one["group"])),
    }


def _compare_stats(before: kafkalite.Stats, now: kafkalite.Stats, seconds: float) -> dict[str, Any]:
    flushes = now.flushes - before.flushes
    flush_seconds = now.flush_seconds - before.flush_seconds
    return {
        "commits_per_s": round((now.commits - before.commits) / seconds, 1),
        "flushes_per_s": round(flushes / seconds, 1),
        "flush_ms": round(flush_seconds / flushes * 1000, 3) if flushes else None,
        "cleaning": now.is_cleaning,
        "journal_bytes": now.journal_bytes,
        "index_bytes": now.index_bytes,
        "segments": now.segments,
        "unpublished_bytes": now.unpublished_bytes,
    }


def _committed_sum(group: kafkalite.GroupInfo | None) -> int:
    return sum(one.committed or 0 for one in group.partitions) if group else 0

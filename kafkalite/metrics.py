"""Prometheus metrics of a store, under the names that Kafka dashboards use.

    import kafkalite
    import prometheus_client
    from kafkalite.metrics import StoreCollector

    prometheus_client.REGISTRY.register(StoreCollector(kafkalite.connect("shop.klite")))

Topic and group metrics are named as in kafka_exporter. Broker metrics follow the Kafka rules of Prometheus' JMX
exporter. Metrics that are specific to kafkalite start with `kafkalite_`.

Each scrape reads the store, so the values cover all processes, and nothing runs between scrapes. What a
backend does not report has no sample: Apache Kafka has only offsets and groups.

`kafkalite metrics STORE` serves them. This module needs the extra `metrics`.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from kafkalite import GroupInfo, GroupPartition, Store
from kafkalite.errors import StorePermissionError, UnknownTopicError, UnsupportedError
from kafkalite.runtime import mutex
from kafkalite.runtime.extras import Extra
from kafkalite.stats import PartitionStats, Stats
from kafkalite.system import clock
from kafkalite.tasks import topics as task_topics
from kafkalite.tasks.counting import capped_failed_count

with Extra("kafkalite.metrics", "metrics", error=ModuleNotFoundError):
    from prometheus_client.metrics_core import Metric
    from prometheus_client.registry import Collector

__all__ = ["StoreCollector"]


FAMILIES: Final = {
    "kafka_topic_partitions": ("gauge", "Partitions of a topic."),
    "kafka_topic_partition_current_offset": ("gauge", "End offset: the offset of the next record."),
    "kafka_topic_partition_oldest_offset": ("gauge", "Log start offset."),
    "kafka_log_log_size": ("gauge", "Disk space of a partition's batches."),
    "kafka_server_brokertopicmetrics_messagesin_total": (
        "counter",
        'Records appended to a topic. The series with topic="" counts the whole store.',
    ),
    "kafka_server_brokertopicmetrics_bytesin_total": (
        "counter",
        'Bytes appended to a topic, after compression. The series with topic="" counts the whole store.',
    ),
    "kafka_consumergroup_members": ("gauge", "Members of a group."),
    "kafka_consumergroup_current_offset": ("gauge", "Committed offset: the next one to read; -1 for none."),
    "kafka_consumergroup_lag": (
        "gauge",
        "Offsets from the committed offset to the end of the partition; -1 if the group has committed none.",
    ),
    "kafka_consumergroup_current_offset_sum": ("gauge", "Sum of the committed offsets of a topic."),
    "kafka_consumergroup_lag_sum": ("gauge", "Sum of a group's lag in all partitions of a topic."),
    "kafkalite_consumergroup_oldest_record_age_seconds": ("gauge", "Age of a topic's oldest unprocessed record."),
    "kafkalite_consumergroup_stalled_seconds": ("gauge", "Time without progress if a group is stalled; otherwise 0."),
    "kafkalite_tasks_waiting": ("gauge", "Tasks that are due, and that no worker has taken."),
    "kafkalite_tasks_failed": ("gauge", "Failed tasks, among the newest 10,000 failures and retries."),
    "kafkalite_tasks_failed_capped": ("gauge", "1 if kafkalite_tasks_failed is only a lower bound."),
    "kafka_log_logflushstats_logflushrateandtimems": (
        "summary",
        "Number of flushes, and their duration in milliseconds.",
    ),
    "kafkalite_commits_total": ("counter", "Atomic commits."),
    "kafkalite_segments": ("gauge", "Segments of the journal."),
    "kafkalite_journal_bytes": ("gauge", "Disk space of the journal, including reserved and reclaimable space."),
    "kafkalite_index_bytes": ("gauge", "Disk space used by the index."),
    "kafkalite_disk_free_bytes": ("gauge", "Available space on the store's file system."),
    "kafkalite_disk_size_bytes": ("gauge", "Size of the store's file system."),
    "kafkalite_unpublished_bytes": ("gauge", "Bytes appended, and neither flushed nor visible to readers yet."),
    "kafkalite_era": ("gauge", "Number of index rebuilds after a power cut or damage."),
    "kafkalite_cleaning": ("gauge", "1 while a process cleans, checks or backs up the store."),
    "kafkalite_backup_lag_seconds": ("gauge", "Age of the oldest commit that the backup lacks."),
    "kafkalite_backup_lag_bytes": ("gauge", "Bytes of the journal that the backup lacks."),
}
"""The type and help text of each metric."""

_Sample = tuple[str, dict[str, str], float | None]
"""A name, its labels, and a value unless it is unknown. A summary has two samples: `_count` and `_sum`."""


class StoreCollector(Collector):
    """A prometheus-client collector for one store.

    Args:
        store: The store to read at each scrape. Scrapes fail once it is closed.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = mutex.Lock()

    def collect(self) -> Iterable[Metric]:
        """Read the store.

        Returns:
            The current metric families.

        Raises:
            ClosedError: The store is closed.
        """
        admin = self._store.admin
        with self._lock:
            partitions = admin.partition_stats()
            groups = admin.groups()
            stats = admin.stats()
            task_samples = list(_task_samples(self._store, partitions, groups))

        families = {}
        for name, (kind, help_text) in FAMILIES.items():
            # In prometheus-client, only a counter's samples have the suffix, and not its family.
            families[name] = Metric(name.removesuffix("_total"), help_text, kind)

        samples = (*_topic_samples(partitions), *_group_samples(groups), *task_samples, *_store_samples(stats))
        for name, labels, value in samples:
            if value is not None:
                families[_family_of(name)].add_sample(name, labels, value)
        return families.values()


def _family_of(sample_name: str) -> str:
    """Return a sample's key in `FAMILIES`: its own name, without the `_count` or `_sum` of a summary."""
    if sample_name in FAMILIES:
        return sample_name
    family_name, _, _ = sample_name.rpartition("_")
    return family_name


def _topic_samples(partitions: Sequence[PartitionStats]) -> Iterator[_Sample]:
    """Yield the samples of each partition, and then the totals of each topic."""
    partition_counts = Counter[str]()
    appended_records = Counter[str]()
    appended_bytes = Counter[str]()
    for stats in partitions:
        labels = {"topic": stats.topic, "partition": str(stats.partition)}
        yield "kafka_topic_partition_current_offset", labels, stats.end_offset
        yield "kafka_topic_partition_oldest_offset", labels, stats.start_offset
        yield "kafka_log_log_size", labels, stats.size_bytes

        partition_counts[stats.topic] += 1
        if stats.appended_records is not None and stats.appended_bytes is not None:
            appended_records[stats.topic] += stats.appended_records
            appended_bytes[stats.topic] += stats.appended_bytes

    for topic, count in partition_counts.items():
        yield "kafka_topic_partitions", {"topic": topic}, count
        # For a total that the backend does not report, `get` returns None where indexing would return 0.
        yield "kafka_server_brokertopicmetrics_messagesin_total", {"topic": topic}, appended_records.get(topic)
        yield "kafka_server_brokertopicmetrics_bytesin_total", {"topic": topic}, appended_bytes.get(topic)


def _group_samples(groups: Sequence[GroupInfo]) -> Iterator[_Sample]:
    """Yield each group's number of members, its progress in each partition, and its totals for each topic."""
    for group in groups:
        group_labels = {"consumergroup": group.group_id}
        yield "kafka_consumergroup_members", group_labels, len(group.members)
        yield from _delay_samples(group)

        offset_sums = Counter[str]()
        lag_sums = Counter[str]()
        for progress in group.partitions:
            labels = group_labels | {"topic": progress.topic, "partition": str(progress.partition)}
            offset = -1 if progress.committed is None else progress.committed
            lag = -1 if progress.lag is None else progress.lag
            yield "kafka_consumergroup_current_offset", labels, offset
            yield "kafka_consumergroup_lag", labels, lag

            offset_sums[progress.topic] += progress.committed or 0
            lag_sums[progress.topic] += progress.lag or 0

        for topic, offset_sum in offset_sums.items():
            yield "kafka_consumergroup_current_offset_sum", group_labels | {"topic": topic}, offset_sum
            yield "kafka_consumergroup_lag_sum", group_labels | {"topic": topic}, lag_sums[topic]


def _delay_samples(group: GroupInfo) -> Iterator[_Sample]:
    """Yield for how long a group has been stalled, and the age of its oldest unprocessed record in each topic."""
    now_ms = clock.now_ms()
    stalled_ms = 0
    ages_ms: dict[str, int] = {}
    for partition in group.partitions:
        if partition.stalled_since_ms is not None:
            stalled_ms = max(stalled_ms, now_ms - partition.stalled_since_ms)
        if partition.oldest_timestamp_ms is not None:
            ages_ms[partition.topic] = max(ages_ms.get(partition.topic, 0), now_ms - partition.oldest_timestamp_ms)

    labels = {"consumergroup": group.group_id}
    yield "kafkalite_consumergroup_stalled_seconds", labels, stalled_ms / 1000
    for topic, age_ms in ages_ms.items():
        yield "kafkalite_consumergroup_oldest_record_age_seconds", labels | {"topic": topic}, age_ms / 1000


def _task_samples(store: Store, partitions: Sequence[PartitionStats], groups: Sequence[GroupInfo]) -> Iterator[_Sample]:
    """Yield the waiting and the failed tasks of each application. Only the failed ones are read."""
    topic_names = {stats.topic for stats in partitions}
    for prefix in task_topics.prefixes(store):
        queues = task_topics.queue_topics(prefix, topic_names)
        # Until a worker has subscribed to a queue, the group does not know it, and all of its records are waiting.
        waiting = {
            (stats.topic, stats.partition): stats.end_offset - stats.start_offset
            for stats in partitions
            if stats.topic in queues
        }
        for group in groups:
            if group.group_id == prefix:
                waiting |= {
                    (progress.topic, progress.partition): _available_count(progress) for progress in group.partitions
                }
        yield "kafkalite_tasks_waiting", {"prefix": prefix}, sum(waiting.values())

        # A monitoring user may have the right to describe the topics, but not to read them. Apache Kafka cannot
        # hold tasks, but it can have a mirror's copies of their topics.
        with suppress(StorePermissionError, UnknownTopicError, UnsupportedError):
            topics = task_topics.TaskTopics(store, prefix, result_ttl=None)
            failed_count, is_capped = capped_failed_count(topics)
            yield "kafkalite_tasks_failed", {"prefix": prefix}, failed_count
            yield "kafkalite_tasks_failed_capped", {"prefix": prefix}, int(is_capped)


def _available_count(progress: GroupPartition) -> int:
    """Return how many records of a share partition a member could acquire now."""
    unavailable = (progress.in_flight or 0) + (progress.delayed or 0)
    return max(0, (progress.lag or 0) - unavailable)


def _store_samples(stats: Stats) -> Iterator[_Sample]:
    yield "kafka_server_brokertopicmetrics_messagesin_total", {"topic": ""}, stats.records
    yield "kafka_server_brokertopicmetrics_bytesin_total", {"topic": ""}, stats.appended_bytes
    if stats.flush_seconds is not None:
        yield "kafka_log_logflushstats_logflushrateandtimems_count", {}, stats.flushes
        yield "kafka_log_logflushstats_logflushrateandtimems_sum", {}, stats.flush_seconds * 1000

    yield "kafkalite_commits_total", {}, stats.commits
    yield "kafkalite_segments", {}, stats.segments
    yield "kafkalite_journal_bytes", {}, stats.journal_bytes
    yield "kafkalite_index_bytes", {}, stats.index_bytes
    yield "kafkalite_disk_free_bytes", {}, stats.disk_free_bytes
    yield "kafkalite_disk_size_bytes", {}, stats.disk_size_bytes
    yield "kafkalite_unpublished_bytes", {}, stats.unpublished_bytes
    yield "kafkalite_era", {}, stats.era
    yield "kafkalite_cleaning", {}, stats.is_cleaning
    yield "kafkalite_backup_lag_seconds", {}, stats.backup_lag_seconds
    yield "kafkalite_backup_lag_bytes", {}, stats.backup_lag_bytes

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

import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from kafkalite import GroupInfo, Store
from kafkalite.extras import Extra
from kafkalite.stats import PartitionStats, Stats

with Extra("kafkalite.metrics", "metrics", error=ModuleNotFoundError):
    from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric, SummaryMetricFamily
    from prometheus_client.registry import Collector

__all__ = ["StoreCollector"]


class _Family(NamedTuple):
    kind: Any
    description: str
    labels: str = ""


FAMILIES: Final = {
    "kafka_topic_partitions": _Family(GaugeMetricFamily, "Partitions of a topic.", "topic"),
    "kafka_topic_partition_current_offset": _Family(
        GaugeMetricFamily, "End offset: the offset of the next record.", "topic partition"
    ),
    "kafka_topic_partition_oldest_offset": _Family(GaugeMetricFamily, "Log start offset.", "topic partition"),
    "kafka_log_log_size": _Family(GaugeMetricFamily, "Bytes of the batches, compressed.", "topic partition"),
    "kafka_server_brokertopicmetrics_messagesin_total": _Family(
        CounterMetricFamily, 'Records appended; with topic="" to the whole store.', "topic"
    ),
    "kafka_server_brokertopicmetrics_bytesin_total": _Family(
        CounterMetricFamily, 'Bytes appended, compressed; with topic="" to the whole store.', "topic"
    ),
    "kafka_consumergroup_members": _Family(GaugeMetricFamily, "Members of a group.", "consumergroup"),
    "kafka_consumergroup_current_offset": _Family(
        GaugeMetricFamily, "Committed offset: the next one to read; -1 for none.", "consumergroup topic partition"
    ),
    "kafka_consumergroup_lag": _Family(
        GaugeMetricFamily, "Offsets from the committed one to the end; -1 for none.", "consumergroup topic partition"
    ),
    "kafka_consumergroup_current_offset_sum": _Family(
        GaugeMetricFamily, "Sum of the committed offsets of a topic.", "consumergroup topic"
    ),
    "kafka_consumergroup_lag_sum": _Family(GaugeMetricFamily, "Lag in a topic.", "consumergroup topic"),
    "kafka_log_logflushstats_logflushrateandtimems": _Family(
        SummaryMetricFamily, "Number of flushes, and their duration in milliseconds."
    ),
    "kafkalite_commits_total": _Family(CounterMetricFamily, "Atomic commits."),
    "kafkalite_segments": _Family(GaugeMetricFamily, "Segments of the journal."),
    "kafkalite_journal_bytes": _Family(GaugeMetricFamily, "Bytes of the journal's segments."),
    "kafkalite_index_bytes": _Family(GaugeMetricFamily, "Disk space used by the index."),
    "kafkalite_disk_free_bytes": _Family(GaugeMetricFamily, "Available space on the store's file system."),
    "kafkalite_disk_size_bytes": _Family(GaugeMetricFamily, "Size of the store's file system."),
    "kafkalite_unpublished_bytes": _Family(
        GaugeMetricFamily, "Bytes appended, and neither flushed nor visible to readers yet."
    ),
    "kafkalite_era": _Family(GaugeMetricFamily, "Number of index rebuilds after a power cut or damage."),
    "kafkalite_cleaning": _Family(GaugeMetricFamily, "1 while a process cleans, checks or backs up the store."),
    "kafkalite_backup_lag_seconds": _Family(GaugeMetricFamily, "Age of the oldest commit that the backup lacks."),
    "kafkalite_backup_lag_bytes": _Family(GaugeMetricFamily, "Bytes of the journal that the backup lacks."),
}
"""The type, help text and labels of each metric."""

_Sample = tuple[Any, ...]
"""A name, its label values, and a value. A summary has two values: count and sum."""


class StoreCollector(Collector):
    """A prometheus-client collector for one store.

    Args:
        store: The store to read at each scrape. Scrapes fail once it is closed.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._lock = threading.Lock()

    def collect(self) -> Iterable[Metric]:
        """Read the store.

        Returns:
            The current metric families.

        Raises:
            ClosedError: The store is closed.
        """
        with self._lock:
            partitions, groups, stats = (
                self._store.admin.partition_stats(),
                self._store.admin.groups(),
                self._store.admin.stats(),
            )
        families = {
            name: kind(name, description, labels=labels.split())
            for name, (kind, description, labels) in FAMILIES.items()
        }
        for name, labels, *values in (*_topic_samples(partitions), *_group_samples(groups), *_store_samples(stats)):
            if None not in values:
                families[name].add_metric(labels, *values)
        return families.values()


def _topic_samples(partitions: Sequence[PartitionStats]) -> Iterator[_Sample]:
    counts, records, appended = Counter[str](), Counter[str](), Counter[str]()
    for one in partitions:
        labels = one.topic, str(one.partition)
        yield "kafka_topic_partition_current_offset", labels, one.end_offset
        yield "kafka_topic_partition_oldest_offset", labels, one.start_offset
        yield "kafka_log_log_size", labels, one.size_bytes
        counts[one.topic] += 1
        if one.appended_records is not None and one.appended_bytes is not None:
            records[one.topic] += one.appended_records
            appended[one.topic] += one.appended_bytes
    for topic, count in counts.items():
        yield "kafka_topic_partitions", [topic], count
        yield "kafka_server_brokertopicmetrics_messagesin_total", [topic], records.get(topic)
        yield "kafka_server_brokertopicmetrics_bytesin_total", [topic], appended.get(topic)


def _group_samples(groups: Sequence[GroupInfo]) -> Iterator[_Sample]:
    for group in groups:
        name = group.group_id
        yield "kafka_consumergroup_members", [name], len(group.members)
        offsets, lags = Counter[str](), Counter[str]()
        for partition in group.partitions:
            labels = name, partition.topic, str(partition.partition)
            yield (
                "kafka_consumergroup_current_offset",
                labels,
                -1 if partition.committed is None else partition.committed,
            )
            yield "kafka_consumergroup_lag", labels, -1 if partition.lag is None else partition.lag
            offsets[partition.topic] += partition.committed or 0
            lags[partition.topic] += partition.lag or 0
        for topic, offset in offsets.items():
            yield "kafka_consumergroup_current_offset_sum", [name, topic], offset
            yield "kafka_consumergroup_lag_sum", [name, topic], lags[topic]


def _store_samples(stats: Stats) -> Iterator[_Sample]:
    yield "kafka_server_brokertopicmetrics_messagesin_total", [""], stats.records
    yield "kafka_server_brokertopicmetrics_bytesin_total", [""], stats.appended_bytes
    yield (
        "kafka_log_logflushstats_logflushrateandtimems",
        [],
        stats.flushes,
        stats.flush_seconds and stats.flush_seconds * 1000,
    )
    yield "kafkalite_commits_total", [], stats.commits
    yield "kafkalite_segments", [], stats.segments
    yield "kafkalite_journal_bytes", [], stats.journal_bytes
    yield "kafkalite_index_bytes", [], stats.index_bytes
    yield "kafkalite_disk_free_bytes", [], stats.disk_free_bytes
    yield "kafkalite_disk_size_bytes", [], stats.disk_size_bytes
    yield "kafkalite_unpublished_bytes", [], stats.unpublished_bytes
    yield "kafkalite_era", [], stats.era
    yield "kafkalite_cleaning", [], stats.is_cleaning
    yield "kafkalite_backup_lag_seconds", [], stats.backup_lag_seconds
    yield "kafkalite_backup_lag_bytes", [], stats.backup_lag_bytes

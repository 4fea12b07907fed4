"""Metrics of a store for Prometheus, under the names that dashboards for Kafka know.

    prometheus_client.REGISTRY.register(StoreCollector(store))

What concerns topics and groups is named as kafka_exporter names it. What a broker says of itself is named by the rules
that Prometheus' JMX exporter has for Kafka. What only kafkalite has begins with `kafkalite_`.

A scrape looks at the store. So the figures are those of all processes, and nothing is counted between two scrapes.

`kafkalite metrics STORE` serves them. This module needs the extra `metrics`.
"""

import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from kafkalite import GroupInfo, PartitionStats, Stats, Store
from kafkalite.errors import missing_extra

try:
    from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric, SummaryMetricFamily
    from prometheus_client.registry import Collector
except ModuleNotFoundError as error:
    raise ModuleNotFoundError(missing_extra("kafkalite.metrics", "metrics", error), name=error.name) from error


class _Family(NamedTuple):
    kind: Any
    meaning: str
    labels: str = ""


FAMILIES: Final = {
    "kafka_topic_partitions": _Family(GaugeMetricFamily, "Partitions of a topic.", "topic"),
    "kafka_topic_partition_current_offset": _Family(
        GaugeMetricFamily, "End offset: the one that the next record gets.", "topic partition"
    ),
    "kafka_topic_partition_oldest_offset": _Family(
        GaugeMetricFamily, "Offset of the first record that is kept.", "topic partition"
    ),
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
        GaugeMetricFamily, "Committed offsets of a topic, added up.", "consumergroup topic"
    ),
    "kafka_consumergroup_lag_sum": _Family(GaugeMetricFamily, "Lag in a topic.", "consumergroup topic"),
    "kafka_log_logflushstats_logflushrateandtimems": _Family(
        SummaryMetricFamily, "Flushes, and the milliseconds that they took."
    ),
    "kafkalite_commits_total": _Family(CounterMetricFamily, "Atomic commits."),
    "kafkalite_segments": _Family(GaugeMetricFamily, "Segments of the journal."),
    "kafkalite_journal_bytes": _Family(GaugeMetricFamily, "Bytes of the journal's segments."),
    "kafkalite_index_bytes": _Family(GaugeMetricFamily, "Disk space that the index takes."),
    "kafkalite_unpublished_bytes": _Family(
        GaugeMetricFamily, "Bytes appended, and neither flushed nor visible to readers yet."
    ),
    "kafkalite_era": _Family(GaugeMetricFamily, "How often the index was made anew, after a power cut or damage."),
    "kafkalite_cleaning": _Family(GaugeMetricFamily, "1 while a process cleans, checks or backs up the store."),
}
"""All metrics: what each is, what it means, its labels."""

_Sample = tuple[Any, ...]
"""A name, the values of its labels, a value; a summary has two, count and sum."""


class StoreCollector(Collector):
    """A collector of prometheus-client for one `kafkalite.Store`. Once the store is closed a scrape fails."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._one_at_a_time = threading.Lock()

    def collect(self) -> Iterable[Metric]:
        """The figures of this moment; raises `ClosedError`."""
        with self._one_at_a_time:
            partitions, groups, stats = self._store.partition_stats(), self._store.groups(), self._store.stats()
        found = {name: kind(name, meaning, labels=labels.split()) for name, (kind, meaning, labels) in FAMILIES.items()}
        for name, labels, *values in (*_of_topics(partitions), *_of_groups(groups), *_of_store(stats)):
            found[name].add_metric(labels, *values)
        return found.values()


def _of_topics(partitions: Sequence[PartitionStats]) -> Iterator[_Sample]:
    counts, records, appended = Counter[str](), Counter[str](), Counter[str]()
    for topic, partition, start, end, size, appended_bytes, skipped_offsets in partitions:
        place = topic, str(partition)
        yield "kafka_topic_partition_current_offset", place, end
        yield "kafka_topic_partition_oldest_offset", place, start
        yield "kafka_log_log_size", place, size
        counts[topic] += 1
        records[topic] += end - skipped_offsets
        appended[topic] += appended_bytes
    for topic, count in counts.items():
        yield "kafka_topic_partitions", [topic], count
        yield "kafka_server_brokertopicmetrics_messagesin_total", [topic], records[topic]
        yield "kafka_server_brokertopicmetrics_bytesin_total", [topic], appended[topic]


def _of_groups(groups: Sequence[GroupInfo]) -> Iterator[_Sample]:
    for group in groups:
        name = group.group_id
        yield "kafka_consumergroup_members", [name], len(group.members)
        offsets, lags = Counter[str](), Counter[str]()
        for one in group.partitions:
            place = name, one.topic, str(one.partition)
            yield "kafka_consumergroup_current_offset", place, -1 if one.committed is None else one.committed
            yield "kafka_consumergroup_lag", place, -1 if one.lag is None else one.lag
            offsets[one.topic] += one.committed or 0
            lags[one.topic] += one.lag or 0
        for topic, offset in offsets.items():
            yield "kafka_consumergroup_current_offset_sum", [name, topic], offset
            yield "kafka_consumergroup_lag_sum", [name, topic], lags[topic]


def _of_store(stats: Stats) -> Iterator[_Sample]:
    yield "kafka_server_brokertopicmetrics_messagesin_total", [""], stats.records
    yield "kafka_server_brokertopicmetrics_bytesin_total", [""], stats.appended_bytes
    yield "kafka_log_logflushstats_logflushrateandtimems", [], stats.flushes, stats.flush_seconds * 1000
    yield "kafkalite_commits_total", [], stats.commits
    yield "kafkalite_segments", [], stats.segments
    yield "kafkalite_journal_bytes", [], stats.journal_bytes
    yield "kafkalite_index_bytes", [], stats.index_bytes
    yield "kafkalite_unpublished_bytes", [], stats.unpublished_bytes
    yield "kafkalite_era", [], stats.era
    yield "kafkalite_cleaning", [], stats.is_cleaning

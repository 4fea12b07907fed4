"""The Prometheus metrics of a running broker, under the names that the JMX exporter and kafka_exporter use.

One broker leads all partitions, and is the controller. So a store's partitions are all under-replicated or offline
together, and a change of the in-sync replicas counts once. This module needs the extra `metrics`.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Iterator, Mapping
from itertools import accumulate
from typing import Final

from prometheus_client.metrics_core import Metric

from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.monitoring import BOUNDS, BrokerState, Counters
from kafkalite.system import clock

QUANTILES: Final = ("0.50", "0.75", "0.95", "0.98", "0.99", "0.999")
"""As the JMX exporter spells them."""
WINDOW_SECONDS: Final = 60.0
"""Quantiles cover the requests since the latest scrape that is at least this old."""
STEP_SECONDS: Final = 5.0
"""Of scrapes that are closer together, only the first can start a window. This limits the memory."""

LATENCY: Final = "kafka_network_requestmetrics_totaltimems"
ELECTIONS: Final = "kafka_controller_controllerstats_leaderelectionrateandtimems"
FAMILIES: Final = {
    "kafkalite_live": ("gauge", "1 if /healthz succeeds."),
    "kafkalite_ready": ("gauge", "1 if /readyz succeeds."),
    "kafkalite_connections": ("gauge", "Open connections of Kafka clients."),
    "kafkalite_event_loop_delay_seconds_total": ("counter", "How late the event loop ran a task due every second."),
    "kafka_controller_kafkacontroller_activecontrollercount": ("gauge", "1 on the leader."),
    "kafka_controller_kafkacontroller_offlinepartitionscount": ("gauge", "Partitions without a known leader."),
    ELECTIONS: ("summary", "Elections that this host won, and the milliseconds until it accepted appends."),
    "kafka_server_replicamanager_partitioncount": ("gauge", "Partitions on this host."),
    "kafka_server_replicamanager_leadercount": ("gauge", "Partitions that this host leads."),
    "kafka_server_replicamanager_underreplicatedpartitions": ("gauge", "Led partitions with a replica out of sync."),
    "kafka_server_replicamanager_underminisrpartitioncount": ("gauge", "Led partitions with too few in-sync replicas."),
    "kafka_server_replicamanager_isrshrinks_total": ("counter", "Times that this host removed in-sync replicas."),
    "kafka_server_replicamanager_isrexpands_total": ("counter", "Times that this host added in-sync replicas."),
    "kafka_brokers": ("gauge", "Brokers that are in sync. Only the leader reports it."),
    "kafka_topic_partition_replicas": ("gauge", "Replicas of a partition."),
    "kafka_topic_partition_in_sync_replica": ("gauge", "In-sync replicas of a partition."),
    "kafka_topic_partition_under_replicated_partition": ("gauge", "1 if a replica of a partition is out of sync."),
    "kafka_network_requestmetrics_requests_total": ("counter", "Requests, by API."),
    "kafka_network_requestmetrics_errors_total": ("counter", "Error codes in responses, by API and error."),
    LATENCY: ("summary", "Milliseconds from reading a request until its response is ready, by API."),
}
"""The type and help text of each metric."""

_ERROR_NAMES: Final = {code.value: code.name for code in ErrorCode}
_Sample = tuple[str, dict[str, str], float]
"""A name, labels and a value."""


class BrokerMetrics:
    """Turns the states of one broker into metrics. Only one thread at a time may use it."""

    def __init__(self) -> None:
        self._scrapes: deque[tuple[float, dict[int, list[int]]]] = deque([(-math.inf, {})])
        """The times of recent scrapes, with each API's latency buckets."""

    def collect(self, state: BrokerState, partitions: Mapping[str, int]) -> list[Metric]:
        """Return the metrics, given each topic's number of partitions.

        Without a store nobody can log in, so there are only metrics that reveal no more than the probes.
        """
        samples = list(_health_samples(state))
        if state.store is not None:
            samples += [*_broker_samples(state, partitions), *self._request_samples(state.counters)]

        families = {name: Metric(name.removesuffix("_total"), text, kind) for name, (kind, text) in FAMILIES.items()}
        for name, labels, value in samples:
            # The samples of a summary have the name of their family, with `_count` or `_sum` appended.
            family_name = name if name in families else name.rpartition("_")[0]
            families[family_name].add_sample(name, labels, value)
        return list(families.values())

    def _request_samples(self, counters: Counters) -> Iterator[_Sample]:
        """Yield each API's requests, errors and latencies. Only the quantiles are limited to the recent window.

        A bucket counts the requests whose latency is at most its entry in `BOUNDS`, and above the previous one.
        """
        apis = counters.apis.copy()
        buckets = {key: api.buckets.copy() for key, api in apis.items()}
        window_start = self._window_start(buckets)
        for key, api in sorted(apis.items()):
            labels = {"request": ENDPOINTS[key].api.request.__name__.removesuffix("Request")}
            yield "kafka_network_requestmetrics_requests_total", labels, sum(buckets[key])
            for code, count in dict(api.errors).items():
                error = {"error": _ERROR_NAMES.get(code, str(code))}
                yield "kafka_network_requestmetrics_errors_total", labels | error, count

            before = window_start.get(key, [0] * len(BOUNDS))
            cumulative = list(accumulate(now - then for now, then in zip(buckets[key], before, strict=True)))
            request_count = cumulative[-1]
            for quantile in QUANTILES:
                seconds = math.nan
                if request_count:
                    seconds = BOUNDS[bisect_left(cumulative, float(quantile) * request_count)]
                yield LATENCY, labels | {"quantile": quantile}, seconds * 1000
            yield f"{LATENCY}_count", labels, sum(buckets[key])
            yield f"{LATENCY}_sum", labels, api.seconds * 1000

    def _window_start(self, buckets: dict[int, list[int]]) -> dict[int, list[int]]:
        """Record a scrape, and return the buckets at the start of its window."""
        now = clock.monotonic()
        scrapes = self._scrapes
        if now - scrapes[-1][0] >= STEP_SECONDS:
            scrapes.append((now, buckets))
        while now - scrapes[1][0] >= WINDOW_SECONDS:
            scrapes.popleft()
        return scrapes[0][1]


def _health_samples(state: BrokerState) -> Iterator[_Sample]:
    yield "kafkalite_live", {}, not state.failure
    yield "kafkalite_ready", {}, not (state.failure or state.not_ready_reason)
    yield "kafka_controller_kafkacontroller_activecontrollercount", {}, state.is_leader


def _broker_samples(state: BrokerState, partitions: Mapping[str, int]) -> Iterator[_Sample]:
    counters = state.counters
    total = sum(partitions.values())
    led = total if state.is_leader else 0
    is_under_replicated = state.in_sync < state.replicas
    is_under_min_isr = state.in_sync < state.min_in_sync

    yield "kafkalite_connections", {}, state.connections
    yield "kafkalite_event_loop_delay_seconds_total", {}, counters.loop_delay_seconds
    yield "kafka_controller_kafkacontroller_offlinepartitionscount", {}, 0 if state.has_leader else total
    yield f"{ELECTIONS}_count", {}, counters.elections
    yield f"{ELECTIONS}_sum", {}, counters.election_seconds * 1000
    yield "kafka_server_replicamanager_partitioncount", {}, total
    yield "kafka_server_replicamanager_leadercount", {}, led
    yield "kafka_server_replicamanager_underreplicatedpartitions", {}, led if is_under_replicated else 0
    yield "kafka_server_replicamanager_underminisrpartitioncount", {}, led if is_under_min_isr else 0
    yield "kafka_server_replicamanager_isrshrinks_total", {}, counters.isr_shrinks
    yield "kafka_server_replicamanager_isrexpands_total", {}, counters.isr_expands
    if not state.is_leader:
        return

    yield "kafka_brokers", {}, state.in_sync
    for topic, count in partitions.items():
        for number in range(count):
            labels = {"topic": topic, "partition": str(number)}
            yield "kafka_topic_partition_replicas", labels, state.replicas
            yield "kafka_topic_partition_in_sync_replica", labels, state.in_sync
            yield "kafka_topic_partition_under_replicated_partition", labels, is_under_replicated

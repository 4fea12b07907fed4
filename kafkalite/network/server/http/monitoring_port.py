"""The `--http-port` of `kafkalite serve` and `kafkalite cluster run`: /healthz, /readyz and /metrics.

The port outlives the store and the server, so each request asks for the current `BrokerState`. The health probes need
no login. /metrics has the access rule of `metrics_server`, applied with the users of that state's store. This module
needs the extra `metrics`.
"""

import threading
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry, GCCollector, ProcessCollector
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from kafkalite.api.store import Store
from kafkalite.network.server.http.broker_metrics import BrokerMetrics
from kafkalite.network.server.http.gate import Gate, gate_of
from kafkalite.network.server.http.http_server import TEXT, HttpAccess, HttpError, HttpServer, Response
from kafkalite.network.server.http.metrics_server import MetricsHandler
from kafkalite.network.server.monitoring import BrokerState
from kafkalite.network.server.security.tls import TlsProvider

PROBES: Final = ("/healthz", "/readyz")


class _Watched(NamedTuple):
    store: Store
    gate: Gate | None
    collector: Collector


class MonitoringPort(HttpServer):
    """A running port. Raises `OSError` if the address is in use."""

    def __init__(
        self,
        address: tuple[str, int],
        tls: TlsProvider | None,
        state: Callable[[], BrokerState],
        store_collector: Callable[[Store], Collector],
        super_users: str = "",
    ) -> None:
        super().__init__(address, _Handler, HttpAccess(tls, insecure=True, gate=None))
        self.state = state
        self.scraping = threading.Lock()
        self.broker_metrics = BrokerMetrics()
        self.process_metrics = CollectorRegistry()
        ProcessCollector(registry=self.process_metrics)
        GCCollector(self.process_metrics)
        self._store_collector = store_collector
        self._super_users = super_users
        self._watched: _Watched | None = None
        self.start()

    def watched(self, store: Store) -> _Watched:
        """Return a store's gate and collector. A replica opens another store after it has received a copy."""
        watched = self._watched
        if watched is None or watched.store is not store:
            watched = _Watched(store, gate_of(store, self._super_users), self._store_collector(store))
            self._watched = watched
        return watched


class _Handler(MetricsHandler):
    server: MonitoringPort  # type: ignore[assignment]

    def respond(self) -> Response:
        """Answer a probe, or else authenticate a scrape."""
        path = self.path.partition("?")[0]
        if path != "/metrics":
            self.close_connection = True  # a body is not read
            if path not in PROBES:
                raise HttpError(404, "this port serves /healthz, /readyz and /metrics")

        self._state = state = self.server.state()
        if path in PROBES:
            problem = state.failure
            if not problem and path == "/readyz":
                problem = state.not_ready_reason
            if problem:
                return Response(503, TEXT, f"{problem}\n".encode())
            return Response(200, TEXT, b"ok\n")

        self._watched: _Watched | None = None
        self.gate = None
        if state.store is not None:
            self._watched = self.server.watched(state.store)
            self.gate = self._watched.gate
        return super().respond()

    def collect(self) -> Iterable[Metric]:
        """Return the metrics of the state whose users were applied."""
        if self._watched is None:
            return self.server.broker_metrics.collect(self._state, {})
        families = list(self._watched.collector.collect())
        topics = next(family.samples for family in families if family.name == "kafka_topic_partitions")
        partitions = {sample.labels["topic"]: int(sample.value) for sample in topics}
        broker = self.server.broker_metrics.collect(self._state, partitions)
        return [*families, *broker, *self.server.process_metrics.collect()]

"""The port of `kafkalite metrics`. Metrics name all topics and groups, as DescribeLogDirs and ListGroups do.

So a scrape needs what these need: a login, and DESCRIBE on the cluster. This module needs the extra `metrics`.
"""

import threading
from collections.abc import Iterable
from ipaddress import ip_address

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import Metric

from kafkalite.api.store import Store
from kafkalite.backend.acls import CLUSTER
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.network.server.http.gate import gate_of
from kafkalite.network.server.http.http_server import Handler, HttpAccess, HttpError, HttpServer, Response
from kafkalite.network.server.security.authorizer import ClientIdentity
from kafkalite.network.server.security.tls import StrPath, server_tls
from kafkalite.network.server.server import refuse_private


def serve_metrics(
    store: Store,
    registry: CollectorRegistry,
    address: tuple[str, int],
    tls_cert: StrPath | None = None,
    tls_key: StrPath | None = None,
    *,
    insecure: bool = False,
) -> HttpServer:
    """Serve the metrics in `registry` to the users of a store. Raises `ConfigError`, `OSError`."""
    tls = None if tls_cert is None else server_tls(tls_cert, tls_key)
    gate = gate_of(store)
    if gate is not None and not insecure and not gate.requires_login():
        refuse_private(store)
    server = _MetricsServer(address, MetricsHandler, HttpAccess(tls, insecure=True, gate=gate))
    if gate is None and not ip_address(server.host).is_loopback:
        server.close()
        raise ConfigError(
            f"the logins of {store.location} cannot be checked, so anyone who reaches {address[0]} could read its "
            "metrics: listen on 127.0.0.1"
        )
    server.registry = registry
    server.scraping = threading.Lock()
    server.start()
    return server


class _MetricsServer(HttpServer):
    registry: CollectorRegistry
    scraping: threading.Lock
    """Held for each scrape, which keeps all samples in memory."""


class MetricsHandler(Handler):
    """A connection that scrapes. It is the collector of its responses."""

    server: _MetricsServer

    def collect(self) -> Iterable[Metric]:
        """Return the current metrics."""
        return self.server.registry.collect()

    def answer(self, client: ClientIdentity, _body: bytes) -> Response:
        """Return the current metrics, at any path."""
        message = self.authorization_error(client, "DESCRIBE", "CLUSTER", CLUSTER)
        if message is not None:
            raise HttpError(403, message)
        encode, content_type = choose_encoder(self.headers.get("Accept", ""))
        try:
            with self.server.scraping:
                return Response(200, content_type, encode(self))
        except KafkaliteError as error:
            raise HttpError(500, str(error)) from error

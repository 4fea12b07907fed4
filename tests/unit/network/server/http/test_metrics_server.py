"""The HTTP server of `kafkalite metrics`."""

import base64
import contextlib
import http.client

import pytest
from prometheus_client import CollectorRegistry

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.metrics import StoreCollector
from kafkalite.network.server.http.metrics_server import serve_metrics


def test_metrics_need_a_login_and_describe_on_the_cluster(store: kafkalite.Store) -> None:
    def scrape(login: bytes = b"") -> tuple[int, bool]:
        with contextlib.closing(http.client.HTTPConnection(server.host, server.port, timeout=60)) as connection:
            connection.request("GET", "/metrics", headers={"Authorization": b"Basic " + base64.b64encode(login)})
            response = connection.getresponse()
            return response.status, b"payroll" in response.read()

    store.topic("payroll")
    registry = CollectorRegistry()
    registry.register(StoreCollector(store))
    with contextlib.closing(serve_metrics(store, registry, ("127.0.0.1", 0))) as server:
        assert scrape() == (200, True)
        store.admin.add_user("alice", "secret")
        assert scrape() == (401, False)
        assert scrape(b"alice:secret") == (200, True)
        store.admin.add_acls(kafkalite.Acl("User:alice", "READ", "TOPIC", "orders"))
        assert scrape(b"alice:secret") == (403, False)
        store.admin.add_acls(kafkalite.Acl("User:alice", "DESCRIBE", "CLUSTER", "kafka-cluster"))
        assert scrape(b"alice:secret") == (200, True)
    with pytest.raises(ConfigError, match="in plain text"):
        serve_metrics(store, registry, ("0.0.0.0", 0))

"""The probes and metrics of a running server."""

import contextlib
import math
import random
import threading
from collections.abc import Callable, Iterator

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.config import resolved
from kafkalite.errors import StoreFailedError
from kafkalite.metrics import StoreCollector
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from kafkalite.network.server.http import broker_metrics, server_watch
from kafkalite.network.server.http.monitoring_port import MonitoringPort
from kafkalite.network.server.http.server_watch import ServerWatch
from kafkalite.network.server.monitoring import BrokerState, Counters
from kafkalite.runtime.log import log
from kafkalite.system import clock, health
from tests.kit.manual_clock import until
from tests.kit.probes import get, scrape
from tests.kit.wire_client import WireClient
from tests.unit.storage.kit import BadDisk, held_by_thread

OK = (200, "ok")


@contextlib.contextmanager
def monitored(state: Callable[[], BrokerState], host: str = "127.0.0.1") -> Iterator[int]:
    with contextlib.closing(MonitoringPort((host, 0), None, state, StoreCollector)) as running:
        yield running.port


def serve(store: kafkalite.Store, watch: ServerWatch) -> kafkalite.Server:
    settings = resolved("server", {"auto_create_topics_enable": False})
    return kafkalite.Server(store, "127.0.0.1", 0, settings, None, insecure=False, on_start=watch.attach)


@pytest.fixture
def watch() -> ServerWatch:
    return ServerWatch()


@pytest.fixture
def served(store: kafkalite.Store, watch: ServerWatch) -> Iterator[kafkalite.Server]:
    store.topic("payroll", partitions=3)
    with serve(store, watch) as running:
        yield running


@pytest.fixture
def port(served: kafkalite.Server, watch: ServerWatch) -> Iterator[int]:
    with monitored(watch.state) as monitoring_port:
        yield monitoring_port


def test_probes_need_no_login_and_metrics_do(store: kafkalite.Store, watch: ServerWatch, port: int) -> None:
    store.admin.add_user("alice", "secret")
    assert get(port, "/healthz") == get(port, "/readyz?verbose") == OK
    assert [get(port, path)[0] for path in ("/metrics", "/healthz/../metrics", "/")] == [401, 404, 404]
    assert "payroll" in get(port, "/metrics", "alice:secret")[1]
    store.admin.add_acls(kafkalite.Acl("User:alice", "READ", "TOPIC", "orders"))
    assert get(port, "/metrics", "alice:secret")[0] == 403
    with monitored(watch.state, "0.0.0.0") as exposed:
        assert get(exposed, "/readyz") == OK
        status, text = get(exposed, "/metrics", "alice:secret")
        assert status == 403
        assert "no TLS" in text


def test_a_stopped_server_is_live_and_not_ready_and_reveals_no_more(
    store: kafkalite.Store, served: kafkalite.Server, port: int
) -> None:
    store.admin.add_user("alice", "secret")
    served.close()
    assert get(port, "/healthz") == OK
    assert get(port, "/readyz") == (503, "the server is stopping")
    leads = "kafka_controller_kafkacontroller_activecontrollercount"
    assert scrape(port) == {"kafkalite_live": 1, "kafkalite_ready": 0, leads: 0}


def test_a_stuck_event_loop_fails_liveness(
    served: kafkalite.Server, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    release = threading.Event()
    served._loop.call_soon_threadsafe(release.wait)
    try:
        with monkeypatch.context() as patch:
            patch.setattr(server_watch, "STUCK_SECONDS", 0.2)
            until(lambda: get(port, "/healthz")[0] == 503)
            assert "event loop" in get(port, "/readyz")[1]
            assert scrape(port)["kafkalite_live"] == 0
    finally:
        release.set()
    until(lambda: scrape(port)["kafkalite_event_loop_delay_seconds_total"] >= 0.2)
    assert get(port, "/healthz") == OK


def test_a_failed_flush_fails_liveness_until_one_succeeds(
    open_store: Callable[..., kafkalite.Store], path: object, watch: ServerWatch, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = open_store(path)
    topic = store.topic("t")
    disk = BadDisk(monkeypatch)
    monkeypatch.setattr(server_watch, "INDEX_WAIT_SECONDS", 60)  # on a busy machine, the server's own reads are slow
    with serve(store, watch), monitored(watch.state) as port:
        disk.broken = True
        with pytest.raises(StoreFailedError):
            topic.append(b"a")
        liveness, reason = get(port, "/healthz")
        assert liveness == 503
        assert "not be flushed" in reason
        disk.broken = False
        topic.append(b"b")
        assert get(port, "/healthz") == OK


@pytest.mark.parametrize(("is_broken", "status"), [(False, 200), (True, 503)])
def test_probes_keep_their_result_while_another_thread_holds_the_index(
    open_store: Callable[..., kafkalite.Store],
    path: object,
    watch: ServerWatch,
    monkeypatch: pytest.MonkeyPatch,
    is_broken: bool,
    status: int,
) -> None:
    store = open_store(path)
    topic = store.topic("t")
    disk = BadDisk(monkeypatch)
    with serve(store, watch), monitored(watch.state) as port:
        disk.broken = is_broken
        with contextlib.suppress(StoreFailedError):
            topic.append(b"a")
        until(lambda: get(port, "/healthz")[0] == status)

        monkeypatch.setattr(server_watch, "INDEX_WAIT_SECONDS", 0)
        with held_by_thread(engine_of(store).reading):
            liveness, _ = get(port, "/healthz")
            readiness, _ = get(port, "/readyz")
        disk.broken = False
        topic.append(b"b")

    assert liveness == status
    assert readiness == status


def test_requests_and_their_errors_are_counted_by_api(served: kafkalite.Server, port: int) -> None:
    topics = [MetadataRequestTopic(name=name) for name in ("payroll", "missing", "absent")]
    with WireClient(served.host, served.port) as client:
        for _ in range(3):
            client.call(METADATA, MetadataRequest(topics=topics))
        samples = scrape(port)
    assert samples["kafka_network_requestmetrics_requests_total Metadata"] == 3
    errors = {name: value for name, value in samples.items() if "errors_total" in name}
    assert errors == {"kafka_network_requestmetrics_errors_total UNKNOWN_TOPIC_OR_PARTITION Metadata": 6}
    assert samples["kafka_network_requestmetrics_totaltimems 0.99 Metadata"] > 0
    assert samples["kafkalite_connections"] == samples["kafka_brokers"] == 1
    assert samples["kafka_server_replicamanager_leadercount"] == 3
    assert samples["kafka_server_replicamanager_underreplicatedpartitions"] == 0
    assert 0 < samples["kafkalite_disk_free_bytes"] <= samples["kafkalite_disk_size_bytes"]


def test_quantiles_are_those_of_the_recent_requests(
    store: kafkalite.Store, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    def quantiles(now: float) -> dict[float, float]:
        with monkeypatch.context() as patch:
            patch.setattr(clock, "monotonic", lambda: now)
            samples = [sample for family in metrics.collect(state, {}) for sample in family.samples]
        return {float(sample.labels["quantile"]): sample.value for sample in samples if "quantile" in sample.labels}

    rng = random.Random(seed)
    metrics = broker_metrics.BrokerMetrics()
    state = BrokerState(Counters(), store)
    for now, scale in ((0, 1.0), (60, 0.001)):
        durations = sorted(scale * rng.lognormvariate(0, 1) for _ in range(2000))
        for seconds in durations:
            state.counters.apis[METADATA.key].record(seconds, None, 0)
        by_quantile = quantiles(now)
        assert len(by_quantile) == 6
        for quantile, value_ms in by_quantile.items():
            assert 1 <= value_ms / 1000 / durations[math.ceil(quantile * 2000) - 1] <= 1.091
    assert all(map(math.isnan, quantiles(120).values()))


def test_a_service_that_has_died_fails_both_probes(port: int, caplog: pytest.LogCaptureFixture) -> None:
    """Its thread ends with an exception, or says that it stops for good."""
    for name, work in [("sql-payroll", lambda: 1 / 0), ("backup", lambda: log().critical("stopped"))]:
        with health.watching():
            assert get(port, "/healthz") == OK
            thread = threading.Thread(target=work, name=f"kafkalite-{name}")
            thread.start()
            thread.join()
            status, reason = get(port, "/healthz")
            assert (status, reason) == get(port, "/readyz")
            assert status == 503
            assert f"has died ({name.removesuffix('-payroll')})" in reason
    assert "ZeroDivisionError" in caplog.text

"""The probes and metrics of a replicated store, through a copy, a failover and the loss of its peers."""

import contextlib
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.metrics import StoreCollector
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.server.http.monitoring_port import MonitoringPort
from kafkalite.tasks.task_store import TaskStore
from tests.integration.network.replication.kit import Hosts, create_topic, needs_etcd
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports
from tests.kit.probes import get, scrape
from tests.kit.procs import Child

pytestmark = needs_etcd

OK = (200, "ok")
LEADS = "kafka_controller_kafkacontroller_activecontrollercount"
OFFLINE = "kafka_controller_kafkacontroller_offlinepartitionscount"
ELECTIONS = "kafka_controller_controllerstats_leaderelectionrateandtimems_count"
MANAGER = "kafka_server_replicamanager_"
REQUESTS = "kafka_network_requestmetrics_requests_total Metadata"


@pytest.fixture
def start(hosts: Hosts) -> Iterator[Callable[[str], int]]:
    """Start a host, and return its HTTP port."""
    with contextlib.ExitStack() as stack:

        def start_host(name: str) -> int:
            hosts.start(name)
            port = MonitoringPort(("127.0.0.1", 0), None, hosts._running[name][0].state, StoreCollector)
            return int(stack.enter_context(contextlib.closing(port)).port)

        yield start_host


def until_reported(port: int, expected: dict[str, float]) -> None:
    until(lambda: expected.items() <= scrape(port).items(), f"the metrics include {expected}")


def test_probes_and_counters_through_a_failover(hosts: Hosts, start: Callable[[str], int]) -> None:
    ports = {"b": start("b")}
    until(lambda: get(ports["b"], "/readyz") == (503, "this host waits for a copy"))
    assert get(ports["b"], "/healthz") == OK
    assert scrape(ports["b"]) == {"kafkalite_live": 1, "kafkalite_ready": 0, LEADS: 0}
    ports |= {name: start(name) for name in "ac"}
    until(lambda: all(get(port, "/readyz") == OK for port in ports.values()))
    with hosts.leader("a") as client:
        create_topic(client, "t")
    until_reported(ports["a"], {LEADS: 1, ELECTIONS: 1, "kafka_brokers": 3, f"{MANAGER}underreplicatedpartitions": 0})
    assert scrape(ports["a"])[f"{MANAGER}isrexpands_total"] >= 1
    for name in "bc":
        with hosts.client(name) as client:
            client.call(METADATA, MetadataRequest(topics=None))
        until_reported(ports[name], {LEADS: 0, OFFLINE: 0, REQUESTS: 1, "kafkalite_ready": 1})

    hosts.stop("a")
    until(lambda: any(scrape(ports[name])[LEADS] for name in "bc"))
    leader, follower = "bc" if hosts.node("b").leader else "cb"
    after = {REQUESTS: 1, ELECTIONS: 1, f"{MANAGER}isrshrinks_total": 1, f"{MANAGER}underreplicatedpartitions": 1}
    until_reported(ports[leader], after | {"kafkalite_ready": 1, f"{MANAGER}underminisrpartitioncount": 0})

    hosts.stop(follower)
    until_reported(ports[leader], {f"{MANAGER}underminisrpartitioncount": 1, "kafka_brokers": 1})
    readiness, reason = get(ports[leader], "/readyz")
    assert readiness == 503
    assert "too few in-sync" in reason
    assert get(ports[leader], "/healthz") == OK


@pytest.mark.gate
def test_followers_report_the_tasks_too(hosts: Hosts, start: Callable[[str], int]) -> None:
    ports = [start(name) for name in "abc"]
    until(lambda: all(get(port, "/readyz") == OK for port in ports))

    with kafkalite.connect(f"kafka://127.0.0.1:{hosts.ports['a']}") as store:
        TaskStore(store)

    for port in ports:
        until_reported(port, {"kafkalite_tasks_failed tasks": 0, "kafkalite_tasks_waiting tasks": 0})


@pytest.mark.full
def test_a_rolling_restart_can_wait_for_readiness_and_liveness_needs_no_etcd(tmp_path: Path) -> None:
    """Real processes with their own etcd, configured by one file and a few variables."""
    ports = {name: reserve_host_ports() for name in "abc"}
    kafka = {name: reserve_host_ports() for name in "abc"}
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in kafka.items())
    (tmp_path / "k.toml").write_text(f'log-format = "json"\n[cluster.run]\npeers = "{peers}"')
    with contextlib.ExitStack() as stack:

        def run(name: str) -> Child:
            variables = {"STORE": f"{name}/", "CLUSTER_RUN_NAME": name, "CLUSTER_RUN_HTTP_PORT": str(ports[name])}
            command = [sys.executable, "-m", "kafkalite", "cluster", "run", "--config-file", "k.toml"]
            child = Child(command, env={f"KAFKALITE_{key}": text for key, text in variables.items()}, cwd=tmp_path)
            stack.enter_context(child)
            stack.callback(stop, child)  # a kill would leave its etcd running
            return child

        def stop(child: Child) -> None:
            child.process.terminate()
            child.succeed()

        children = {name: run(name) for name in "abc"}
        until(lambda: all(get(port, "/readyz") == OK for port in ports.values()))
        with kafkalite.connect("kafka://" + ",".join(f"127.0.0.1:{port}" for port in kafka.values())) as store:
            topic = store.topic("t")
            for name in "abc":
                stop(children[name])
                assert all(json.loads(line)["message"] for line in children[name].complaints)
                topic.append(name.encode())
                children[name] = run(name)
                until(lambda name=name: get(ports[name], "/readyz") == OK)
                with kafkalite.connect(tmp_path / name, read_only=True) as replica:
                    until(lambda name=name: name.encode() in [record.value for record in replica.topic("t").read()])
        leader = next(name for name in "abc" if scrape(ports[name])[LEADS])
        follower, last = (name for name in "abc" if name != leader)
        stop(children[follower])
        stop(children[leader])
        until_reported(ports[last], {"kafkalite_live": 1, "kafkalite_ready": 0, LEADS: 0, OFFLINE: 1})
        assert get(ports[last], "/healthz") == OK

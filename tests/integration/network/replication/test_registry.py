"""The schema registry on a replicated store."""

import contextlib
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

import kafkalite
from kafkalite.network.replication.secret import make_secret
from kafkalite.registry import Registry
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_host_ports

pytestmark = needs_etcd


def schema(number: int) -> Schema:
    return Schema(f'{{"type":"fixed","name":"f","size":{number + 1}}}', "AVRO")


def test_registries_never_assign_an_id_twice_while_the_leader_changes(hosts: Hosts) -> None:
    hosts.start("abc")
    until(lambda: not hosts.problems())
    (leader,) = (name for name, role in hosts.roles().items() if role == "leader")
    url = "kafka://" + ",".join(f"127.0.0.1:{port}" for port in hosts.ports.values())
    with contextlib.ExitStack() as stack:
        urls = [
            stack.enter_context(Registry(stack.enter_context(kafkalite.connect(url)), port=0)).url for _ in range(3)
        ]

        def register(number: int) -> int:
            if number == 12:
                hosts.stop(leader)
            with SchemaRegistryClient({"url": urls[number % 3], "timeout": 60, "max.retries": 0}) as client:
                return client.register_schema(f"s{number}", schema(number))

        with ThreadPoolExecutor(6) as pool:
            ids = list(pool.map(register, range(30)))
        assert sorted(ids) == list(range(1, 31))
        for registry_url in urls:
            with SchemaRegistryClient({"url": registry_url}) as client:
                assert [client.get_schema(id_).schema_str for id_ in ids] == [schema(n).schema_str for n in range(30)]


@pytest.mark.full
def test_cluster_run_serves_a_registry_with_tls_and_logins(tmp_path: Path, etcd: str) -> None:
    ports, registries = ({name: reserve_host_ports() for name in "abc"} for _ in range(2))
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
    certificate = make_secret(tmp_path / "cluster.pem", ["127.0.0.1"])
    with kafkalite.connect(tmp_path / "a") as store:
        store.admin.add_user("alice", "secret")
    (tmp_path / "login").write_text("sasl.mechanism=SCRAM-SHA-256\nsasl.username=alice\nsasl.password=secret\n")

    command = [sys.executable, "-m", "kafkalite", "cluster", "run", "--peers", peers, "--etcd", etcd]
    command += ["--secret", str(tmp_path / "cluster.pem"), "--command-config", str(tmp_path / "login")]
    hosts = [
        subprocess.Popen(
            [*command, str(tmp_path / name), "--name", name, "--registry-port", str(port)],
            stderr=subprocess.PIPE,
            text=True,
        )
        for name, port in registries.items()
    ]

    try:
        for number, (host, port) in enumerate(zip(hosts, registries.values(), strict=True)):
            log = ""
            while "registry is at https://" not in log:
                assert host.stderr is not None
                line = host.stderr.readline()
                assert line, log
                log += line

            config = {"url": f"https://127.0.0.1:{port}", "basic.auth.user.info": "alice:secret"}
            with SchemaRegistryClient(config | {"ssl.ca.location": str(certificate)}) as client:
                schema_id = client.register_schema(f"s{number}", schema(number))
                assert schema_id == number + 1
    finally:
        for host in hosts:
            host.terminate()
        for host in hosts:
            host.communicate(timeout=60)

    assert [host.returncode for host in hosts] == [0, 0, 0]

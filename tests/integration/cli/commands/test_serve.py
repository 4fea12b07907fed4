"""Starting and stopping `kafkalite serve` as a user does."""

import json
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
import trustme

import kafkalite
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest, MetadataRequestTopic
from tests.kit.manual_clock import until
from tests.kit.probes import get
from tests.kit.procs import Child
from tests.kit.wire_client import WireClient

pytest.importorskip("crc32c", reason="CRC-32C needs the wire extra")


def environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(Path(kafkalite.__file__).parent.parent)}


@pytest.mark.parametrize("ending", [signal.SIGTERM, signal.SIGINT])
def test_it_serves_until_a_signal_comes(path: Path, ending: signal.Signals) -> None:
    command = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", "0", "-c", "num.partitions=2"]
    command += ["--registry-port", "0", "-c", "super.users=User:ANONYMOUS"]
    with kafkalite.connect(path) as store:
        store.admin.add_acls(kafkalite.Acl("User:bob", "READ", "TOPIC", "orders"))
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as process:
        assert process.stderr is not None
        registry = re.search(r"registry is at (http://127\.0\.0\.1:\d+)", process.stderr.readline())
        assert registry
        with urllib.request.urlopen(f"{registry[1]}/subjects") as answer:
            assert answer.read() == b"[]"
        announcement = re.search(r"is served at 127\.0\.0\.1:(\d+)", process.stderr.readline())
        assert announcement
        with WireClient("127.0.0.1", int(announcement[1])) as client:
            client.call(METADATA, MetadataRequest(topics=[MetadataRequestTopic(name="orders")]))
            process.send_signal(ending)
            process.communicate(timeout=60)
    assert process.returncode == 0
    with kafkalite.connect(path, create=False) as store:
        assert store.topic("orders").partition_count == 2


@pytest.mark.gate
@pytest.mark.parametrize("ending", ["SIGTERM", "SIGINT", "SIGHUP"])
def test_a_store_in_memory_prints_its_addresses_and_leaves_nothing(tmp_path: Path, ending: str) -> None:
    command = [sys.executable, "-m", "kafkalite", "serve", ":memory:", "--port", "0", "--registry-port", "0"]
    command += ["--http-port", "0", "-c", "node.id=7", "-c", "log.retention.check.interval.ms=500"]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=environment(), cwd=tmp_path) as process:
        try:
            ready = json.loads(process.stdout.readline())
            for url, text in ((f"{ready['registry']}/subjects", b"[]"), (ready["metrics"], b"kafkalite_ready 1.0")):
                with urllib.request.urlopen(url) as answer:
                    assert text in answer.read()

            with WireClient("127.0.0.1", int(ready["bootstrap"].removeprefix("127.0.0.1:"))) as client:
                metadata = client.call(METADATA, MetadataRequest(topics=[MetadataRequestTopic(name="orders")]))
            assert metadata.controller_id == 7

            with kafkalite.connect(ready["path"], create=False) as store:
                assert store.topics() == ["_schemas", "orders"]
                assert store.settings["log_retention_check_interval_ms"] == 500
        finally:
            process.send_signal(signal.Signals[ending])
        output = process.communicate(timeout=60)[0]

    assert output == ""
    assert process.returncode == 0
    assert not Path(ready["path"]).exists()
    assert list(tmp_path.iterdir()) == []


def test_its_log_says_why_a_client_was_refused(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.admin.add_user("alice", "secret")
    command = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", "0"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as process:
        assert process.stderr is not None
        announcement = re.search(r"is served at 127\.0\.0\.1:(\d+)", process.stderr.readline())
        assert announcement
        with WireClient("127.0.0.1", int(announcement[1])) as client, pytest.raises(ConnectionError):
            client.call(METADATA, MetadataRequest(topics=None))
        assert "set sasl.username" in process.stderr.readline()
        with socket.create_connection(("127.0.0.1", int(announcement[1]))) as speaks_tls:
            speaks_tls.sendall(b"\x16\x03\x01\x02\x00\x01")
            assert "speaks TLS" in process.stderr.readline()
        process.terminate()
        process.communicate(timeout=60)
    assert process.returncode == 0


def test_a_port_in_use_is_an_error_that_says_what_to_do(path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = str(other.getsockname()[1])
        command = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", port]
        done = subprocess.run(command, capture_output=True, text=True, env=environment(), check=False, timeout=60)
    assert done.returncode == 1
    assert port in done.stderr
    assert "choose another port" in done.stderr


def test_the_http_port_uses_the_certificate_of_the_server(path: Path) -> None:
    authority = trustme.CA()
    pem = path.with_name("server.pem")
    context = ssl.create_default_context()
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    authority.configure_trust(context)
    command = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", "0", "--http-port", "0"]
    with Child([*command, "--tls-cert", str(pem)]) as server:
        until(lambda: any("is served at" in line for line in server.complaints))
        url = server.complaints[0].split()[-1]
        assert url.startswith("https://")
        for page, text in (("readyz", b"ok"), ("metrics", b"kafkalite_ready 1.0")):
            with urllib.request.urlopen(f"{url}/{page}", context=context) as answer:
                assert text in answer.read()


SERVE_WITH_A_LATE_REGISTRY = """
import sys

from kafkalite.__main__ import main
from kafkalite.cli.commands import serve

start_registry = serve.start_registry

def start_when_told(*args):
    print("the broker runs", flush=True)
    sys.stdin.readline()
    return start_registry(*args)

serve.start_registry = start_when_told
main()
"""


def test_it_is_ready_only_when_everything_has_started_and_then_stops_cleanly(path: Path) -> None:
    arguments = ["serve", str(path), "--port", "0", "--http-port", "0", "--registry-port", "0"]
    with Child([sys.executable, "-c", SERVE_WITH_A_LATE_REGISTRY, *arguments]) as server:
        server.wait_for("the broker runs")
        until(lambda: server.complaints)
        port = int(server.complaints[0].rpartition(":")[2])
        assert get(port, "/healthz") == (200, "ok")
        assert get(port, "/readyz") == (503, "the server is starting")

        server.say("continue")
        until(lambda: get(port, "/readyz") == (200, "ok"))
        server.signal(signal.SIGTERM)
        server.succeed()

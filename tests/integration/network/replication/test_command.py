"""`kafkalite cluster`: three hosts as their users start them, each with an etcd of its own."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import pytest

from tests.kit.ports import reserve_host_ports

pytestmark = [pytest.mark.full, pytest.mark.needs("etcd")]

COMMAND = [sys.executable, "-m", "kafkalite", "cluster"]


def roles(port: int, secret: str) -> list[str]:
    command = [*COMMAND, "status", f"127.0.0.1:{port}", "--json"]
    completed = subprocess.run([*command, "--secret", secret], capture_output=True, text=True, check=False)
    rows = [json.loads(line) for line in completed.stdout.splitlines()]
    return sorted(row["role"] for row in rows if row["in_sync"])


def thread_id(pid, name):
    """Return the id of the thread with this name, which Linux cuts to 15 characters."""
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # another thread has ended
            if (thread / "comm").read_text().strip() == name:
                return int(thread.name)
    raise LookupError(name)


class Cluster:
    def __init__(self, directory):
        self.directory = directory
        self.ports = {name: reserve_host_ports() for name in "abc"}
        self.peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in self.ports.items())
        self.secret = str(directory / "cluster.pem")
        self.hosts = {}
        subprocess.run([*COMMAND, "secret", self.secret, "--peers", self.peers], check=True)

    def start(self, names):
        for name in names:
            command = [*COMMAND, "run", f"{self.directory / name}/data/", "--name", name]
            command += ["--peers", self.peers, "--secret", self.secret]
            self.hosts[name] = subprocess.Popen(command, stderr=subprocess.DEVNULL)

    def until_all_are_in_sync(self):
        end = time.monotonic() + 60
        while roles(self.ports["a"], self.secret) != ["follower", "follower", "leader"]:
            assert time.monotonic() < end
            time.sleep(0.1)


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path)
    try:
        cluster.start("abc")
        cluster.until_all_are_in_sync()
        yield cluster
    finally:
        for host in cluster.hosts.values():
            host.terminate()
        assert [host.wait(60) for host in cluster.hosts.values()] == [0, 0, 0]


def test_hosts_recover_from_a_lost_disk_and_from_lost_etcd_data(tmp_path: Path, cluster: Cluster) -> None:
    cluster.hosts["c"].terminate()
    cluster.hosts["c"].wait()
    shutil.rmtree(tmp_path / "c")
    cluster.start("c")
    cluster.until_all_are_in_sync()
    assert (tmp_path / "c" / "data" / "superblock").exists()

    for host in cluster.hosts.values():
        host.terminate()
        host.wait()
    for name in cluster.hosts:
        shutil.rmtree(tmp_path / name / "data-etcd")
    cluster.start("abc")
    command = [*COMMAND, "recover", "--peers", cluster.peers, "--secret", cluster.secret]
    end = time.monotonic() + 60
    while subprocess.run(command, check=False).returncode:  # until they have started
        assert time.monotonic() < end
    cluster.until_all_are_in_sync()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux accepts the id of a thread in `kill`")
def test_a_signal_that_does_not_wake_the_main_thread_stops_a_host(cluster: Cluster) -> None:
    host = cluster.hosts["c"]

    os.kill(thread_id(host.pid, "kafkalite-scrub"), signal.SIGTERM)

    assert host.wait(30) == 0

"""`kafkalite cluster`: three hosts as their users start them, each with an etcd of its own."""

import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.kit.ports import reserve_host_ports

pytestmark = [pytest.mark.full, pytest.mark.needs("etcd")]


def roles(port: int, secret: str) -> list[str]:
    command = [sys.executable, "-m", "kafkalite", "cluster", "status", f"127.0.0.1:{port}", "--json"]
    completed = subprocess.run([*command, "--secret", secret], capture_output=True, text=True, check=False)
    rows = [json.loads(line) for line in completed.stdout.splitlines()]
    return sorted(row["role"] for row in rows if row["in_sync"])


def test_hosts_recover_from_a_lost_disk_and_from_lost_etcd_data(tmp_path: Path) -> None:
    ports = {name: reserve_host_ports() for name in "abc"}
    peers = ",".join(f"{name}=127.0.0.1:{port}" for name, port in ports.items())
    secret = str(tmp_path / "cluster.pem")
    subprocess.run([sys.executable, "-m", "kafkalite", "cluster", "secret", secret, "--peers", peers], check=True)

    def start(name: str) -> "subprocess.Popen[bytes]":
        command = [sys.executable, "-m", "kafkalite", "cluster", "run", f"{tmp_path / name}/data/"]
        return subprocess.Popen(
            [*command, "--name", name, "--peers", peers, "--secret", secret], stderr=subprocess.DEVNULL
        )

    def until_all_are_in_sync() -> None:
        end = time.monotonic() + 60
        while roles(ports["a"], secret) != ["follower", "follower", "leader"]:
            assert time.monotonic() < end
            time.sleep(0.1)

    hosts = {name: start(name) for name in ports}
    try:
        until_all_are_in_sync()
        hosts["c"].terminate()
        hosts["c"].wait()
        shutil.rmtree(tmp_path / "c")
        hosts["c"] = start("c")
        until_all_are_in_sync()
        assert (tmp_path / "c" / "data" / "superblock").exists()
        for host in hosts.values():
            host.terminate()
            host.wait()
        for name in ports:
            shutil.rmtree(tmp_path / name / "data-etcd")
        hosts = {name: start(name) for name in ports}
        command = [sys.executable, "-m", "kafkalite", "cluster", "recover", "--peers", peers, "--secret", secret]
        end = time.monotonic() + 60
        while subprocess.run(command, check=False).returncode:  # until they have started
            assert time.monotonic() < end
        until_all_are_in_sync()
    finally:
        for host in hosts.values():
            host.terminate()
        assert [host.wait(60) for host in hosts.values()] == [0, 0, 0]

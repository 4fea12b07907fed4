"""A replicated store on three hosts of this machine. Each host is a process, and starts its own etcd."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import kafkalite
from kafkalite.replication.member import parse_peers
from kafkalite.replication.status import ask_host, summarize
from kafkalite.system import disk
from tests.kit.cluster import free_ports

NAMES = "abc"
MAX_OUTAGE_S = 120


class Replicas:
    """The hosts, by name. `options` are passed to `kafkalite cluster run`."""

    def __init__(self, directory: Path, *options: str) -> None:
        self.directory = directory
        self._options = options
        self._peers = ",".join(f"{name}=127.0.0.1:{free_ports()}" for name in NAMES)
        self._members = parse_peers(self._peers)
        self.url = "kafka://" + ",".join(one.bootstrap for one in self._members.values())
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        """Start the hosts that are not running."""
        environment = os.environ | {"PYTHONPATH": str(Path(kafkalite.__file__).parent.parent)}
        for name in sorted(set(NAMES) - self._running.keys()):
            command = [sys.executable, "-m", "kafkalite", "cluster", "run", f"{self.directory / name}/"]
            with (self.directory / f"{name}.log").open("ab") as log:
                self._running[name] = subprocess.Popen(
                    [*command, "--name", name, "--peers", self._peers, *self._options],
                    stdout=log, stderr=log, env=environment, start_new_session=True,
                )  # fmt: skip

    def leader(self) -> str:
        """Wait until all hosts are in sync, and return the leader."""
        end = time.monotonic() + MAX_OUTAGE_S
        while True:
            for name, process in self._running.items():
                assert process.poll() is None, (self.directory / f"{name}.log").read_text()[-1000:]
            rows = summarize({name: ask_host(member) for name, member in self._members.items()})
            if not any(row.problem for row in rows):
                return next(row.host for row in rows if row.role == "leader")
            assert time.monotonic() < end, f"the store stays degraded: {rows}"
            time.sleep(0.1)

    def kill(self, name: str) -> None:
        """Kill a host. Its etcd survives."""
        process = self._running.pop(name)
        process.kill()
        process.wait()

    def restart(self) -> None:
        """Kill and start all hosts, once they are in sync."""
        self.leader()
        for name in NAMES:
            self.kill(name)
        self.start()
        self.leader()

    def stop(self) -> None:
        """Kill all hosts and their etcd processes."""
        for name in list(self._running):
            self.kill(name)
        for log in self.directory.glob("*/etcd.log"):
            for pid, _ in disk.processes_with(log):
                with contextlib.suppress(OSError):
                    os.kill(pid, signal.Signals["SIGKILL"])


@contextlib.contextmanager
def replicas(directory: Path, *options: str) -> Iterator[Replicas]:
    """Run a healthy replicated store."""
    hosts = Replicas(directory, *options)
    try:
        hosts.start()
        hosts.leader()
        yield hosts
    finally:
        hosts.stop()

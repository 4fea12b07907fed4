"""A replicated store on three hosts of this machine. Each host is a process, and starts its own etcd."""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import kafkalite
from kafkalite.network.replication.member import ClusterMember, parse_peers
from kafkalite.network.replication.secret import Secret
from kafkalite.network.replication.status import HostStatus, request_status, summarize
from kafkalite.system import disk
from tests.kit.ports import reserve_host_ports

NAMES = "abc"
MAX_OUTAGE_S = 120


class Replicas:
    """The hosts, by name. `options` are passed to `kafkalite cluster run`.

    A test may change `peers`, `secret` and `source`, the directory from which kafkalite is imported. A host uses the
    values that they have when it starts.
    """

    def __init__(self, directory: Path, *options: str) -> None:
        self.directory = directory
        self._options = options
        self.peers = ",".join(f"{name}=127.0.0.1:{reserve_host_ports()}" for name in NAMES)
        self.secret: Path | None = None
        self.source = Path(kafkalite.__file__).parent.parent
        self.program: Callable[[str], list[str]] = lambda _: ["-m", "kafkalite"]
        """Returns the arguments of Python that run the host with a given name."""
        self.url = "kafka://" + ",".join(member.bootstrap for member in parse_peers(self.peers).values())
        self._running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        """Start the hosts that are not running."""
        for name in sorted(set(NAMES) - self._running.keys()):
            self._running[name] = self.spawn(name, name, self.peers)

    def spawn(self, name: str, directory: str, peers: str) -> "subprocess.Popen[bytes]":
        """Start a host with its store in the subdirectory `directory`. The caller has to stop it."""
        command = [sys.executable, "-P", *self.program(name), "cluster", "run", f"{self.directory / directory}/"]
        command += ["--name", name, "--peers", peers]
        if self.secret is not None:
            command += ["--secret", str(self.secret)]
        command += self._options

        environment = os.environ | {"PYTHONPATH": str(self.source)}
        with (self.directory / f"{directory}.log").open("ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, env=environment, start_new_session=True)

    def members(self) -> dict[str, ClusterMember]:
        secret = None if self.secret is None else Secret(self.secret)
        return parse_peers(self.peers, secret)

    def status(self) -> list[HostStatus]:
        """Return the rows of `kafkalite cluster status`."""
        return summarize({name: request_status(member) for name, member in self.members().items()})

    def signal(self, name: str, number: int) -> None:
        self._running[name].send_signal(number)

    def leader(self) -> str:
        """Wait until all hosts are in sync, and return the leader."""
        deadline = time.monotonic() + MAX_OUTAGE_S
        while True:
            for name, process in self._running.items():
                assert process.poll() is None, (self.directory / f"{name}.log").read_text()[-1000:]

            rows = self.status()
            if not any(row.problem for row in rows):
                return next(row.host for row in rows if row.role == "leader")
            assert time.monotonic() < deadline, f"the store stays degraded: {rows}"
            time.sleep(0.1)

    def kill(self, name: str) -> None:
        """Kill a host. Its etcd survives."""
        process = self._running.pop(name)
        process.kill()
        process.wait()

    def wait(self, name: str, *, terminate: bool = False) -> int:
        """Return the exit status of a host that stops by itself, or after SIGTERM."""
        if terminate:
            self._running[name].terminate()
        status = self._running[name].wait(MAX_OUTAGE_S)
        del self._running[name]
        return status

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

        # An etcd outlives its host, and is found by the log file that it has open.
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

"""Three hosts of a cluster and three members of etcd, as processes of this machine, with a network that can fail.

Each host reaches the others, and each member of etcd, through a link of its own. Links are open, stalled or cut.
"""

import asyncio
import atexit
import contextlib
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Literal

from kafkalite.cluster.connection import STATUS, Message, connect
from kafkalite.cluster.secret import Secret, make_secret
from tests.kit.wire_client import WireClient

NAMES = "abc"
Link = tuple[str, str, str]
"""Of a host, to a "host" or to "etcd", of this name."""
Condition = Literal["open", "stalled", "cut"]
FIRST_PORT, LAST_PORT, PORTS = 10_000, 32_000, 5
"""Below those that the system chooses itself."""


def free_ports() -> int:
    """The first of four ports in a row that nobody uses. The fifth stays taken, so that no other test gets them."""
    begin = os.getpid() * 40 % (LAST_PORT - FIRST_PORT)
    for number in range(0, LAST_PORT - FIRST_PORT, PORTS):
        port = FIRST_PORT + (begin + number) % (LAST_PORT - FIRST_PORT) // PORTS * PORTS
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            guard = stack.enter_context(socket.create_server(("127.0.0.1", port + PORTS - 1)))
            for other in range(port, port + PORTS - 1):
                stack.enter_context(socket.create_server(("127.0.0.1", other)))
            atexit.register(guard.dup().close)
            return port
    raise AssertionError("no four ports in a row are free")


class Network:
    """The links, in a thread with an event loop."""

    def __init__(self, links: dict[Link, tuple[int, int]]) -> None:
        self._conditions: dict[Link, Condition] = dict.fromkeys(links, "open")
        self._streams: dict[Link, set[asyncio.StreamWriter]] = {link: set() for link in links}
        self._is_up = threading.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run(links)), daemon=True)
        self._thread.start()
        self._is_up.wait()

    async def _run(self, links: dict[Link, tuple[int, int]]) -> None:
        self._loop, self._ending = asyncio.get_running_loop(), asyncio.Event()
        self._links = links
        self._servers = {link: await self._listen(link) for link in links}
        self._is_up.set()
        await self._ending.wait()
        for server in self._servers.values():
            server.close()
        loop: Any = self._loop
        for transport in list(loop._transports.values()):  # also those that nobody took yet
            transport.abort()
        await asyncio.sleep(0.05)  # until they are closed

    async def _listen(self, link: Link) -> asyncio.Server:
        port, target = self._links[link]

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writers, streams = {writer}, self._streams[link]
            streams |= writers
            try:
                await self._until_flowing(link)
                if self._conditions[link] != "cut":
                    other_reader, other_writer = await asyncio.open_connection("127.0.0.1", target)
                    writers.add(other_writer)
                    streams.add(other_writer)
                    await asyncio.gather(self._pump(link, reader, other_writer), self._pump(link, other_reader, writer))
            except OSError:  # nobody listens there
                pass
            finally:
                for one in writers:
                    one.transport.abort()
                streams -= writers

        return await asyncio.start_server(accept, "127.0.0.1", port)

    async def _until_flowing(self, link: Link) -> None:
        while self._conditions[link] == "stalled":  # noqa: ASYNC110  (another thread sets it)
            await asyncio.sleep(0.02)

    async def _pump(self, link: Link, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError):
            while data := await reader.read(1 << 16):
                await self._until_flowing(link)
                writer.write(data)
                await writer.drain()
        writer.close()

    def set(self, links: Iterable[Link], condition: Condition) -> None:
        for link in links:
            self._conditions[link] = condition
            if condition == "cut":
                for writer in list(self._streams[link]):
                    self._loop.call_soon_threadsafe(writer.close)

    def set_refusing(self, host: str, *, is_refusing: bool) -> None:
        """Refuse connections to a host, as a machine does for a process that is gone."""
        asyncio.run_coroutine_threadsafe(self._set_refusing(host, is_refusing), self._loop).result()

    async def _set_refusing(self, host: str, is_refusing: bool) -> None:
        for link in [link for link in self._links if link[1:] == ("host", host)]:
            if is_refusing:
                self._servers[link].close()
            elif not self._servers[link].is_serving():
                self._servers[link] = await self._listen(link)

    def close(self) -> None:
        self._loop.call_soon_threadsafe(self._ending.set)
        self._thread.join()


class Cluster:
    """The processes. `hosts` and `etcd` have them by name."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._is_closed = False
        self._clients_trust = make_secret(str(directory / "cluster.pem"), ["127.0.0.1"])
        self._secret = Secret(directory / "cluster.pem")
        self.ports = {name: free_ports() for name in NAMES}
        self._etcd_ports = {name: free_ports() for name in NAMES}
        self._link_ports = {(name, other): free_ports() for name in NAMES for other in NAMES if other != name}
        links: dict[Link, tuple[int, int]] = {}
        for (name, other), port in self._link_ports.items():
            links[name, "host", other] = port + 1, self.ports[other] + 1
            links[name, "etcd", other] = port + 2, self._etcd_ports[other]
        for name in NAMES:
            links[name, "etcd", name] = self._etcd_ports[name] + 2, self._etcd_ports[name]
        self.links = list(links)
        self.network = Network(links)
        self.etcd = {name: self._start_etcd(name) for name in NAMES}
        self.hosts = {name: self._start_host(name) for name in NAMES}

    def store(self, name: str) -> Path:
        return self.directory / name / "data"

    def _start_etcd(self, name: str) -> "subprocess.Popen[bytes]":
        client, peer = (f"http://127.0.0.1:{self._etcd_ports[name] + number}" for number in (0, 1))
        peers = ",".join(f"{one}=http://127.0.0.1:{port + 1}" for one, port in self._etcd_ports.items())
        return self._start(
            name, "etcd", "--name", name, "--data-dir", str(self.directory / name / "etcd"), "--log-level", "error",
            "--pre-vote", "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-peer-urls", peer,
            "--initial-advertise-peer-urls", peer, "--initial-cluster", peers,
        )  # fmt: skip

    def _start_host(self, name: str) -> "subprocess.Popen[bytes]":
        ports = {one: port if one == name else self._link_ports[name, one] for one, port in self.ports.items()}
        peers = ",".join(f"{one}=127.0.0.1:{port}" for one, port in ports.items())
        etcd = [self._etcd_ports[name] + 2, *(self._link_ports[name, one] + 2 for one in NAMES if one != name)]
        urls = [argument for port in etcd for argument in ("--etcd", f"http://127.0.0.1:{port}")]
        return self._start(
            name, sys.executable, "-m", "kafkalite", "cluster", "run", f"{self.store(name)}/", "--name", name,
            "--peers", peers, "--secret", str(self._secret.path), *urls,
        )  # fmt: skip

    def _start(self, name: str, *command: str) -> "subprocess.Popen[bytes]":
        (self.directory / name).mkdir(exist_ok=True)
        with (self.directory / name / "log").open("ab") as output:
            return subprocess.Popen(command, stdout=output, stderr=output)

    # Faults

    def kill(self, names: Sequence[str], *, etcd: bool = False) -> None:
        """Kill hosts, and with `etcd` their members of etcd as well."""
        for processes in (self.hosts, self.etcd) if etcd else (self.hosts,):
            for name in names:
                _end(processes[name])
        for name in names:
            self.network.set_refusing(name, is_refusing=True)

    def start(self) -> None:
        """Start all that does not run."""
        for name in NAMES:
            if self.etcd[name].poll() is not None:
                self.etcd[name] = self._start_etcd(name)
            if self.hosts[name].poll() is not None:
                self.hosts[name] = self._start_host(name)
                self.network.set_refusing(name, is_refusing=False)

    @contextlib.contextmanager
    def stopped(self, processes: Sequence["subprocess.Popen[bytes]"]) -> Iterator[None]:
        """Processes do not run for the block: SIGSTOP and SIGCONT."""
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for process in processes:
                process.send_signal(signal.SIGCONT)

    # What they do

    def client(self, name: str, timeout: float = 20) -> WireClient:
        """A Kafka client of a host. Raises `OSError`."""
        client = WireClient("127.0.0.1", self.ports[name])
        client.socket.settimeout(timeout)
        client.socket = ssl.create_default_context(cafile=self._clients_trust).wrap_socket(
            client.socket, server_hostname="127.0.0.1"
        )
        return client

    def status(self) -> dict[str, dict[str, Any]]:
        """What the hosts say; see `kafkalite cluster status`."""
        found = {}
        for name, port in self.ports.items():
            try:
                with contextlib.closing(connect(("127.0.0.1", port + 1), 0.3, self._secret)) as asked:
                    asked.send(Message(STATUS))
                    found[name] = asked.receive().facts
            except OSError:
                found[name] = {}
        return found

    def leader(self) -> str:
        """The host that leads in the highest epoch; any if none does."""
        leading = [(one["epoch"], name) for name, one in self.status().items() if one.get("role") == "leader"]
        return max(leading)[1] if leading else "a"

    def settle(self, seconds: float) -> None:
        """Return when all hosts have published the same journal."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            now = self.status()
            ends = {(one.get("published"), one.get("chain")) for one in now.values()}
            if len(ends) == 1 and (None, None) not in ends and any(one["role"] == "leader" for one in now.values()):
                return
            time.sleep(0.1)
        raise AssertionError(f"the hosts do not agree: {now}")

    def close(self) -> None:
        """End the hosts as a user does, then all else. Idempotent."""
        if self._is_closed:
            return
        self._is_closed = True
        for process in self.hosts.values():
            process.terminate()
        for process in self.hosts.values():
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(10)
        for process in (*self.hosts.values(), *self.etcd.values()):
            _end(process)
        self.network.close()


def _end(process: "subprocess.Popen[bytes]") -> None:
    process.kill()
    process.wait()

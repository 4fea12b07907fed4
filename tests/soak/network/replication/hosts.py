"""Three hosts with a secret and their own etcd, as processes, and the faults that can hit them.

Each host runs in its own namespace of `network`. The working directory holds their stores and logs.
"""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import kafkalite
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.secret import Secret, make_secret
from kafkalite.network.replication.status import request_status, summarize
from kafkalite.storage.journal import segment
from tests.soak.network.replication import network, skewed_host
from tests.soak.network.replication.network import ADDRESSES, NAMES, REPLICATION_PORT

PEERS = ",".join(f"{name}={ADDRESSES[name]}" for name in NAMES)
BOOTSTRAP = ",".join(peer.bootstrap for peer in parse_peers(PEERS).values())
URL = f"kafka://{BOOTSTRAP}"
LOGIN = {
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": "cluster-certificate.pem",
    "sasl.mechanism": "SCRAM-SHA-512",
    "sasl.username": "alice",
    "sasl.password": "correct horse",
}
MAX_OUTAGE_S = 180
KAFKALITE = [sys.executable, "-m", "kafkalite"]


class Hosts:
    """The processes, by name. A host that has a clock rate runs as a `skewed_host`."""

    def __init__(self, clock_rates: Mapping[str, float] | None = None, *, round_trip_ms: int = 0) -> None:
        network.create(round_trip_ms)
        self.directory = Path.cwd()
        secret = self.directory / "cluster.pem"
        make_secret(str(secret), [ADDRESSES[name] for name in NAMES])
        self.members = parse_peers(PEERS, Secret(secret))
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self._options = ["--peers", PEERS, "--secret", str(secret), "--log-level", "info"]
        self._programs = dict.fromkeys(NAMES, KAFKALITE)
        for name, rate in (clock_rates or {}).items():
            self._programs[name] = [sys.executable, "-m", skewed_host.__name__, f"{name}.clock", str(rate)]
            self.set_clock(name, 0)

    def create_store(self, **settings: Any) -> kafkalite.Store:
        """Create the store that the first host starts with."""
        self.store("a").parent.mkdir(parents=True, exist_ok=True)
        store = kafkalite.connect(f"{self.store('a')}/", **settings)
        store.admin.add_user(LOGIN["sasl.username"], LOGIN["sasl.password"])
        return store

    def set_clock(self, name: str, offset_s: float) -> None:
        fd = os.open(self.directory / f"{name}.clock", os.O_WRONLY | os.O_CREAT)  # not truncated, since it is mapped
        os.write(fd, skewed_host.OFFSET_NS.pack(int(offset_s * 1e9)))
        os.close(fd)

    def store(self, name: str) -> Path:
        return self.directory / name / "data"

    def start(self, names: Iterable[str] = NAMES) -> None:
        """Start those that are not running. No host may have exited by itself."""
        for name, process in self.running.items():
            assert process.poll() is None, f"host {name} exited: {(self.directory / f'{name}.log').read_text()[-900:]}"
        for name in set(names) - self.running.keys():
            arguments = ["cluster", "run", f"{self.store(name)}/", "--name", name, *self._options]
            with (self.directory / f"{name}.log").open("ab") as log:
                command = [*network.inside(name), *self._programs[name], *arguments]
                self.running[name] = subprocess.Popen(command, stdout=log, stderr=log)

    def etcd(self, name: str) -> list[int]:
        """The process id of a host's etcd, which survives if only the host is killed."""
        pids = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if f"{self.store(name)}-etcd".encode() in path.read_bytes():
                    pids.append(int(path.parent.name))
        return pids

    def kill(self, names: Iterable[str], *, with_etcd: bool = True) -> None:
        for name in set(names) & self.running.keys():
            process = self.running.pop(name)
            process.kill()
            process.wait()
            while with_etcd and (pids := self.etcd(name)):
                send(pids, signal.SIGKILL)
                time.sleep(0.05)

    def statuses(self) -> dict[str, dict[str, Any]]:
        return {name: request_status(member) for name, member in self.members.items()}

    def leader(self) -> str:
        """Wait until the cluster is healthy, and return its leader."""
        return self.leader_and_status()[0]

    def leader_and_status(self) -> tuple[str, dict[str, Any]]:
        """Also return the leader's status of that moment. On a lossy link, another request could go unanswered."""
        end = time.monotonic() + MAX_OUTAGE_S
        while True:
            self.start(())
            rows = summarize(statuses := self.statuses())
            if not any(row.problem for row in rows):
                return next((row.host, statuses[row.host]) for row in rows if row.role == "leader")
            assert time.monotonic() < end, f"the cluster stays degraded: {rows}"
            time.sleep(0.3)

    def stop_in_sync(self) -> None:
        """Kill the hosts, once each has published everything that was acknowledged."""
        published = self.leader_and_status()[1]["published"]
        wait_until(
            lambda: all(status.get("published", 0) >= published for status in self.statuses().values()), "publishing"
        )
        self.kill(NAMES)

    def tracebacks(self) -> Iterator[str]:
        for name in NAMES:
            if count := (self.directory / f"{name}.log").read_text().count("Traceback (most recent call last)"):
                yield f"{name}.log has {count} tracebacks"

    def resources(self) -> Iterator[str]:
        """A line for each host."""
        for name, process in sorted(self.running.items()):
            proc = Path(f"/proc/{process.pid}")
            rss = int((proc / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
            descriptors, threads = (len(list((proc / part).iterdir())) for part in ("fd", "task"))
            store, etcd = (_disk_bytes(Path(f"{self.store(name)}{suffix}")) for suffix in ("", "-etcd"))
            yield (
                f"host {name}: RSS {rss >> 20} MiB, {descriptors} descriptors, {threads} threads, "
                f"store {store >> 10} KiB, etcd {etcd >> 20} MiB"
            )


def wait_until(is_done: Callable[[], object], what: str, seconds: float = MAX_OUTAGE_S) -> None:
    end = time.monotonic() + seconds
    while not is_done():
        assert time.monotonic() < end, f"waited {seconds} s for {what}"
        time.sleep(0.05)


def _disk_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def send(pids: Sequence[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Fault:
    """One fault in a healthy cluster. Each public method except `inject` is a kind."""

    def __init__(self, hosts: Hosts, draw: random.Random, leader: str) -> None:
        self._hosts = hosts
        self._draw = draw
        self._leader = leader
        self._followers = draw.sample([name for name in NAMES if name != leader], 2)
        self._victim = draw.choice([leader, self._followers[0]])

    def inject(self, kind: str) -> None:
        """Cause the fault, let it last, and then restore the network and restart all hosts."""
        getattr(self, kind)()
        time.sleep(self._draw.choice((0.2, 3, 7)))
        network.unblock()
        self._hosts.start()

    def kill_one(self) -> None:
        self._hosts.kill(self._victim, with_etcd=self._draw.random() < 0.5)

    def kill_follower_then_leader(self) -> None:
        self._hosts.kill(self._followers[0])
        time.sleep(self._draw.uniform(0, 4))
        self._hosts.kill(self._leader)

    def kill_followers(self) -> None:
        self._hosts.kill(self._followers, with_etcd=self._draw.random() < 0.5)
        time.sleep(self._draw.choice((0, 10)))

    def cut_power(self) -> None:
        """Derived and volatile files are not trusted afterwards."""
        names = self._draw.choice((self._victim, NAMES))
        self._hosts.kill(names)
        for store in map(self._hosts.store, names):
            shutil.rmtree(store / "run")
            (store / "index").unlink()

    def pause_host_or_etcd(self) -> None:
        pids = self._draw.choice(([self._hosts.running[self._victim].pid], self._hosts.etcd(self._victim)))
        send(pids, signal.SIGSTOP)
        time.sleep(self._draw.uniform(2, 8))
        send(pids, signal.SIGCONT)

    def wipe_disk(self) -> None:
        self._hosts.kill(self._victim)
        shutil.rmtree(self._hosts.directory / self._victim)

    def restore_snapshot(self) -> None:
        hosts = self._hosts
        store = self._hosts.store(self._victim)
        snapshot = self._hosts.directory / "snapshot"
        hosts.kill(self._victim)
        shutil.copytree(store, snapshot, ignore=shutil.ignore_patterns("run"))
        hosts.start()
        leader = hosts.leader()
        time.sleep(2)
        hosts.kill({self._victim, leader})
        shutil.rmtree(store)
        snapshot.rename(store)
        hosts.start(self._victim)

    def damage_segment(self) -> None:
        """Flip a bit of the oldest frame, and wait until the store was replaced, or the cleaner freed that frame."""
        at = segment.HEADER_SIZE
        for path in sorted(self._hosts.store(self._victim).glob("*.segment")):
            chunk = _read(path, at)
            if any(chunk):
                damaged = bytearray(chunk)
                damaged[10] ^= 1
                with path.open("r+b") as file:
                    os.pwrite(file.fileno(), damaged, at)
                end = time.monotonic() + MAX_OUTAGE_S
                while _read(path, at) == damaged:
                    assert time.monotonic() < end, f"{path} stays damaged"
                    time.sleep(0.2)
                return

    def block_replication(self) -> None:
        for target in self._followers[: self._draw.choice((1, 2))]:
            network.block([(self._leader, target)], REPLICATION_PORT)
        time.sleep(3)

    def isolate_host(self) -> None:
        network.block(network.both_ways(self._victim, NAMES))
        time.sleep(5)

    def block_random_links(self) -> None:
        for link in self._draw.sample([(source, two) for source in NAMES for two in NAMES if source != two], 3):
            network.block([link], self._draw.choice((REPLICATION_PORT, None)))
        time.sleep(3)


def _read(path: Path, at: int) -> bytes:
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        return os.pread(file.fileno(), 64, at)
    return b""


KINDS = [name for name in vars(Fault) if not name.startswith("_") and name != "inject"]

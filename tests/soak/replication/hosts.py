"""Three hosts with a secret and their own etcd, as processes, and the faults that can hit them.

Needs root and a network namespace. Each host runs in a group of its own, by which firewall rules recognize its packets.
"""

import contextlib
import os
import random
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from kafkalite.replication.member import parse_peers
from kafkalite.replication.secret import Secret, make_secret
from kafkalite.replication.status import request_status, summarize
from kafkalite.storage.journal import segment

NAMES = "abc"
PEERS = "a=127.0.0.11,b=127.0.0.12,c=127.0.0.13"
GROUPS = {"a": 4001, "b": 4002, "c": 4003}
REPLICATION_PORT, ALL_PEER_PORTS = "9093", "9093-9095"
MAX_OUTAGE_S = 180
KAFKALITE = [sys.executable, "-m", "kafkalite"]


def nft(command: str) -> None:
    subprocess.run(["nft", command], check=True)


class Hosts:
    """The processes, by name."""

    def __init__(self, directory: Path) -> None:
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        nft("add table ip faults; add chain ip faults output { type filter hook output priority 0; }")
        self.directory = directory
        self._secret = directory / "cluster.pem"
        certificate = make_secret(str(self._secret), [one.host for one in parse_peers(PEERS).values()])
        self.members = parse_peers(PEERS, Secret(self._secret))
        self.bootstrap = ",".join(one.bootstrap for one in self.members.values())
        self.tls = {"security.protocol": "SSL", "ssl.ca.location": str(certificate)}
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def store(self, name: str) -> Path:
        return self.directory / name / "data"

    def start(self, names: Iterable[str] = NAMES) -> None:
        """Start those that are not running. No host may have exited by itself."""
        for name, process in self.running.items():
            assert process.poll() is None, f"host {name} exited: {(self.directory / f'{name}.log').read_text()[-900:]}"
        for name in set(names) - self.running.keys():
            options = ["--name", name, "--peers", PEERS, "--secret", str(self._secret)]
            with (self.directory / f"{name}.log").open("ab") as log:
                command = [*KAFKALITE, "cluster", "run", f"{self.store(name)}/", *options]
                self.running[name] = subprocess.Popen(command, stdout=log, stderr=log, group=GROUPS[name])

    def etcd(self, name: str) -> list[int]:
        """The process id of a host's etcd, which survives if only the host is killed."""
        found = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with contextlib.suppress(OSError):
                if f"{self.store(name)}-etcd".encode() in path.read_bytes():
                    found.append(int(path.parent.name))
        return found

    def kill(self, names: Iterable[str], *, with_etcd: bool = True) -> None:
        for name in set(names) & self.running.keys():
            process = self.running.pop(name)
            process.kill()
            process.wait()
            while with_etcd and (pids := self.etcd(name)):
                send(pids, signal.SIGKILL)
                time.sleep(0.05)

    def leader(self) -> str:
        """Wait until the cluster is healthy, and return its leader."""
        end = time.monotonic() + MAX_OUTAGE_S
        while True:
            self.start(())
            rows = summarize({name: request_status(member) for name, member in self.members.items()})
            if not any(row.problem for row in rows):
                return next(row.host for row in rows if row.role == "leader")
            assert time.monotonic() < end, f"the cluster stays degraded: {rows}"
            time.sleep(0.3)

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
        self._hosts, self._draw, self._leader = hosts, draw, leader
        self._followers = draw.sample([name for name in NAMES if name != leader], 2)
        self._victim = draw.choice([leader, self._followers[0]])

    def inject(self, kind: str) -> None:
        """Cause the fault, let it last, and then restore the network and restart all hosts."""
        getattr(self, kind)()
        time.sleep(self._draw.choice((0.2, 3, 7)))
        nft("flush chain ip faults output")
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
        hosts, store, snapshot = self._hosts, self._hosts.store(self._victim), self._hosts.directory / "snapshot"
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
            found = _read(path, at)
            if any(found):
                damaged = bytearray(found)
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
            self._block(self._leader, target, REPLICATION_PORT)
        time.sleep(3)

    def isolate_host(self) -> None:
        for other in set(NAMES) - {self._victim}:
            self._block(self._victim, other, ALL_PEER_PORTS)
            self._block(other, self._victim, ALL_PEER_PORTS)
        time.sleep(5)

    def block_random_links(self) -> None:
        for source, target in self._draw.sample([(one, two) for one in NAMES for two in NAMES if one != two], 3):
            self._block(source, target, self._draw.choice((REPLICATION_PORT, ALL_PEER_PORTS)))
        time.sleep(3)

    def _block(self, source: str, target: str, ports: str) -> None:
        address = self._hosts.members[target].host
        nft(f"add rule ip faults output meta skgid {GROUPS[source]} ip daddr {address} tcp dport {ports} drop")


def _read(path: Path, at: int) -> bytes:
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        return os.pread(file.fileno(), 64, at)
    return b""


KINDS = [name for name in vars(Fault) if not name.startswith("_") and name != "inject"]

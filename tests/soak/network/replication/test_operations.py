"""A rolling restart and the replacement of hosts, under load: no write fails, is lost or is stored twice.

The hosts use a secret and run their own etcd.
"""

import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient

import kafkalite
from kafkalite.network.client.connection import METADATA_MAX_AGE
from kafkalite.network.replication.etcd_process import own_etcd
from kafkalite.network.replication.member import parse_peers
from kafkalite.network.replication.secret import Secret
from kafkalite.system import disk
from tests.kit.ports import reserve_host_ports
from tests.kit.replicas import MAX_OUTAGE_S, NAMES, Replicas

WRITES_PER_STEP = 100
FOLLOW_MOVED_HOSTS = {
    # By default, librdkafka learns of a follower's new address only after five minutes.
    "topic.metadata.refresh.interval.ms": int(METADATA_MAX_AGE * 1000 / 2),
    # By default, it keeps only the bootstrap addresses once it has lost its connections, as it may in a failover.
    "metadata.recovery.strategy": "none",
}
"""The settings that librdkafka needs to outlive all of its bootstrap addresses."""

pytestmark = [pytest.mark.needs("etcd", "openssl"), pytest.mark.timeout(600)]


class Load:
    """Two writers with default retries, each on its own topic. They know only the first addresses and certificate."""

    def __init__(self, hosts: Replicas, confluent_settings: Mapping[str, Any]) -> None:
        self._hosts = hosts
        self._confluent_settings = confluent_settings
        self.tls = {"security.protocol": "SSL", "ssl.ca.location": str(hosts.directory / "cluster-certificate.pem")}
        self._acknowledged: dict[str, list[tuple[int, bytes]]] = {"confluent": [], "own": []}
        self._times: dict[str, list[float]] = {"confluent": [], "own": []}
        self._failures: list[str] = []
        self._stop = threading.Event()
        with kafkalite.connect(hosts.url, config=self.tls) as store:
            for name in self._acknowledged:
                store.topic(name, partitions=1)
        self._threads = [threading.Thread(target=self._run, args=(work,)) for work in (self._confluent, self._own)]
        for thread in self._threads:
            thread.start()

    def _run(self, write: Callable[[], None]) -> None:
        try:
            write()
        except Exception as error:
            self._failures.append(f"{write.__name__}: {error!r}")

    def _record(self, topic: str, offset: int, value: bytes) -> None:
        self._acknowledged[topic].append((offset, value))
        self._times[topic].append(time.monotonic())

    def _confluent(self) -> None:
        def on_delivery(error: Any, message: Any) -> None:
            if error:
                self._failures.append(f"confluent-kafka: {error}")
            else:
                self._record("confluent", message.offset(), message.value())

        servers = self._hosts.url.removeprefix("kafka://")
        settings = {"bootstrap.servers": servers, "enable.idempotence": True, "log_level": 0}
        producer = Producer({**settings, **self.tls, **self._confluent_settings})
        for number in itertools.count():
            producer.produce("confluent", b"%d" % number, on_delivery=on_delivery)
            producer.poll(0)
            if self._stop.wait(0.002):
                break
        assert not producer.flush(MAX_OUTAGE_S), "records stay undelivered"

    def _own(self) -> None:
        with kafkalite.connect(self._hosts.url, config=self.tls) as store:
            topic = store.topic("own")
            for number in itertools.count():
                self._record("own", topic.append(b"%d" % number).offset, b"%d" % number)
                if self._stop.wait(0.002):
                    break

    def step(self, name: str) -> None:
        """Wait until both writers have made progress, and print the longest pause of each since the last step."""
        end = time.monotonic() + MAX_OUTAGE_S
        before = {topic: len(times) for topic, times in self._times.items()}
        while behind := [topic for topic, times in self._times.items() if len(times) < before[topic] + WRITES_PER_STEP]:
            assert not self._failures
            assert time.monotonic() < end, f"the writers {behind} are stuck after: {name}"
            time.sleep(0.05)
        pauses = []
        for topic, times in self._times.items():
            seen = times[:]
            pauses.append(f"{topic} {max(two - earlier for earlier, two in itertools.pairwise(seen)):.2f} s")
            del times[: len(seen) - 1]
        print(f"{name}: longest pause: {', '.join(pauses)}")

    def stop(self) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def verify(self) -> None:
        """Each replica has exactly the acknowledged records, in the order in which they were written."""
        self.stop()
        assert not self._failures
        while len({row.published for row in self._hosts.status()}) > 1:
            time.sleep(0.1)
        for name in NAMES:
            assert self._hosts.wait(name, terminate=True) == 0
        for topic, acknowledged in self._acknowledged.items():
            assert acknowledged == [(number, b"%d" % number) for number in range(len(acknowledged))]
            for name in NAMES:
                with kafkalite.connect(self._hosts.directory / name, create=False) as store:
                    assert [(record.offset, record.value) for record in store.topic(topic).read()] == acknowledged
                    assert store.check().ok
            print(f"{topic}: {len(acknowledged)} writes acknowledged, each once on all replicas; none failed")


def cluster(hosts: Replicas, *arguments: object) -> None:
    """Run `kafkalite cluster` from the hosts' source."""
    command = [sys.executable, "-P", "-m", "kafkalite", "cluster", *map(str, arguments), "--peers", hosts.peers]
    subprocess.run(command, env=os.environ | {"PYTHONPATH": str(hosts.source)}, check=True)


@contextlib.contextmanager
def loaded(directory: Path, confluent_settings: Mapping[str, Any] | None = None) -> Iterator[tuple[Replicas, Load]]:
    hosts = Replicas(directory)
    hosts.secret = directory / "cluster.pem"
    cluster(hosts, "secret", hosts.secret)
    with contextlib.ExitStack() as stack:
        stack.callback(hosts.stop)
        hosts.start()
        hosts.leader()
        load = Load(hosts, confluent_settings or {})
        stack.callback(load.stop)
        load.step("start")
        yield hosts, load
        load.verify()


def test_a_rolling_restart(tmp_path: Path) -> None:
    """The followers restart first, as in the documented upgrade."""
    with loaded(tmp_path) as (hosts, load):
        leader = hosts.leader()
        followers = sorted(set(NAMES) - {leader})
        for name in (*followers, leader):
            role = "leader" if name == hosts.leader() else "follower"
            exit_code = hosts.wait(name, terminate=True)
            assert exit_code == 0

            hosts.start()
            hosts.leader()
            load.step(f"restart of the {role} {name}")


def test_each_host_is_replaced_at_a_new_address(tmp_path: Path) -> None:
    """In the end, none of the addresses is left that the clients were given."""
    with loaded(tmp_path, FOLLOW_MOVED_HOSTS) as (hosts, load):
        first = hosts.peers
        left = set(NAMES)
        for number, (is_leader, is_dead) in enumerate([(True, False), (False, True), (True, True), (False, False)], 2):
            leader = hosts.leader()
            name = leader if is_leader else min(set(NAMES) - {leader}, key=lambda name: (name not in left, name))
            left.discard(name)
            replace(hosts, name, f"127.0.0.{number}", is_dead=is_dead)
            load.step(f"replacement of the {'dead' if is_dead else 'live'} {'leader' if is_leader else 'follower'}")

            if number == 2:
                stale = min(left)
                exit_code = hosts.wait(stale, terminate=True)
                assert exit_code == 0
                current = hosts.peers
                hosts.peers = first
                secret = hosts.secret
                hosts.secret = tmp_path / "cluster.pem"
                hosts.start()
                hosts.peers = current
                hosts.secret = secret
                hosts.leader()
                load.step("restart with the first --peers and secret")

        for number, name in enumerate(sorted(left), 6):
            replace(hosts, name, f"127.0.0.{number}", is_dead=False)
            load.step("replacement of the last of the first hosts")

        assert hosts.secret is not None
        members = list(parse_peers(hosts.peers, Secret(hosts.secret)).values())
        with contextlib.closing(own_etcd(members)) as etcd:
            listed = etcd.call("cluster/member/list", {})["members"]
        assert {member["name"]: member["peerURLs"] for member in listed} == {
            member.name: [member.etcd_peer] for member in members
        }

        for member in members:
            admin = AdminClient({"bootstrap.servers": member.bootstrap, **load.tls})
            brokers = {
                broker.id: (broker.host, broker.port) for broker in admin.list_topics(timeout=60).brokers.values()
            }
            assert brokers == {number: (member.host, member.port) for number, member in enumerate(members, 1)}


def replace(hosts: Replicas, name: str, address: str, *, is_dead: bool) -> None:
    """Follow the documented procedure. Then the old host comes back, and must stop."""
    directory = hosts.directory
    old_peers = hosts.peers
    old_secret = hosts.secret
    time.sleep(METADATA_MAX_AGE)  # until the clients know the host that came before

    if is_dead:
        hosts.kill(name)
        for pid, _ in disk.processes_with(directory / f"{name}-etcd" / "etcd.log"):
            os.kill(pid, signal.Signals["SIGKILL"])

    hosts.peers = old_peers.replace(parse_peers(old_peers)[name].bootstrap, f"{address}:{reserve_host_ports()}")
    hosts.secret = directory / f"{address}.pem"
    cluster(hosts, "secret", hosts.secret, "--from", old_secret)
    cluster(hosts, "replace", name, "--secret", hosts.secret)
    if not is_dead:
        assert hosts.wait(name) != 0
        assert f"host {name} was replaced" in (directory / f"{name}.log").read_text()

    old = f"before-{address}"
    for suffix in ("", "-etcd"):
        shutil.move(directory / f"{name}{suffix}", directory / f"{old}{suffix}")
    hosts.start()
    hosts.leader()

    # The old host comes back with its old store, peers and secret.
    new_secret = hosts.secret
    hosts.secret = old_secret
    returned = hosts.spawn(name, old, old_peers)
    hosts.secret = new_secret
    try:
        assert returned.wait(MAX_OUTAGE_S) != 0
    finally:
        returned.kill()
    assert f"host {name} was replaced" in (directory / f"{old}.log").read_text()

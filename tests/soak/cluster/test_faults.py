"""A cluster under random faults: hosts and members of etcd are killed and stopped, links and disks fail.

Kafka clients append all the while. In the end all hosts must have every acknowledged record once, at the offset that
was answered, in the same journal. A process on each host reads meanwhile: what it has seen must stay.

KAFKALITE_CLUSTER_ROUNDS sets the number of faults (20), KAFKALITE_SEED repeats them.
"""

import contextlib
import os
import random
import shutil
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import KafkaliteError
from kafkalite.schemas.apis.create_topics import CREATE_TOPICS, CreatableTopic, CreateTopicsRequest
from kafkalite.schemas.apis.produce import PRODUCE
from tests.default.server.kit import BY_NAME, produce_request, sent
from tests.kit.cluster import NAMES, Cluster

ROUNDS = int(os.environ.get("KAFKALITE_CLUSTER_ROUNDS", "20"))
LONGEST_OUTAGE_S = 60
WRITERS = 3
ALREADY_EXISTS = 36

pytestmark = [
    pytest.mark.needs("etcd"),
    pytest.mark.filterwarnings("ignore:unclosed:ResourceWarning"),  # asyncio's servers, when they close at an accept
    pytest.mark.filterwarnings("ignore:.*_SelectorTransport.__del__"),  # the same event on Python 3.13
]


class Writer:
    """A client that appends values of its own to partition 0, and notes those that are acknowledged."""

    def __init__(self, cluster: Cluster, number: int) -> None:
        self.acknowledged: dict[int, bytes] = {}
        self.last = 0.0
        self._cluster, self._number = cluster, number
        self._ending = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        count, draw = 0, random.Random(self._number)
        while not self._ending.is_set():
            name = draw.choice(NAMES)
            with contextlib.suppress(OSError, AssertionError), self._cluster.client(name, timeout=2) as client:
                while not self._ending.is_set():
                    count += 1
                    value = b"%d-%d " % (self._number, count) + bytes(draw.choice((10, 10, 10, 10, 50_000)))
                    request = produce_request("t", sent(value))
                    answer = client.call(PRODUCE, request, BY_NAME).responses[0].partition_responses[0]
                    if answer.error_code:
                        break
                    self.acknowledged[answer.base_offset] = value
                    self.last = time.monotonic()
                    time.sleep(0.002)
            time.sleep(0.02)

    def close(self) -> None:
        self._ending.set()
        self._thread.join()


class Reader:
    """A process on a host that reads its store directly."""

    def __init__(self, path: Path) -> None:
        self.seen: dict[int, bytes] = {}
        self._path = path

    def look(self) -> None:
        """Read what is new. A store that is being replaced cannot be read."""
        with contextlib.suppress(KafkaliteError, OSError), kafkalite.connect(self._path, create=False) as store:
            start = max(self.seen, default=-1) + 1
            self.seen |= {one.offset: one.value or b"" for one in store.topic("t").read(0, start=start)}


class Story:
    """The faults, each a method. Each returns once it is over; the hosts may still be busy with it."""

    def __init__(self, cluster: Cluster, draw: random.Random) -> None:
        self.cluster, self.draw = cluster, draw
        self.leader = "a"

    def begin(self) -> None:
        self.leader = self.cluster.leader()
        self.follower, self.other = self.draw.sample([name for name in NAMES if name != self.leader], 2)

    def pause(self) -> None:
        time.sleep(self.draw.choice((0, 0.1, 0.5)))

    def leader_is_killed(self) -> None:
        self.cluster.kill([self.leader], etcd=self.draw.random() < 0.5)
        self.pause()

    def follower_is_killed(self) -> None:
        self.cluster.kill([self.follower], etcd=self.draw.random() < 0.5)
        self.pause()

    def follower_then_leader_are_killed(self) -> None:
        self.cluster.kill([self.follower])
        self.pause()
        self.cluster.kill([self.leader])

    def followers_are_killed(self) -> None:
        self.cluster.kill([self.follower, self.other])
        self.pause()

    def hosts_are_killed(self) -> None:
        self.cluster.kill(NAMES, etcd=self.draw.random() < 0.5)

    def follower_loses_its_disk(self) -> None:
        self.cluster.kill([self.follower])
        if self.cluster.store(self.follower).exists():  # else it lost it before, and waits for a copy
            shutil.rmtree(self.cluster.store(self.follower))
        self.cluster.start()
        self.pause()
        self.cluster.kill([self.leader])

    def power_fails(self) -> None:
        """What is derived or volatile is not believed afterwards."""
        hit = self.draw.choice(([self.leader], [self.follower], NAMES))
        self.cluster.kill(hit, etcd=True)
        for name in hit:
            for path in (self.cluster.store(name) / part for part in ("index", "index-lock", "run")):
                shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)

    def leader_is_stopped(self) -> None:
        with self.cluster.stopped([self.cluster.hosts[self.leader]]):
            time.sleep(self.draw.choice((0.5, 3.5)))

    def follower_is_stopped_then_leader_is_killed(self) -> None:
        with self.cluster.stopped([self.cluster.hosts[self.follower]]):
            time.sleep(self.draw.uniform(1.9, 2.4))
            self.cluster.kill([self.leader])

    def etcd_is_stopped(self) -> None:
        with self.cluster.stopped([self.cluster.etcd[self.draw.choice(NAMES)]]):
            time.sleep(1)

    def network_fails(self) -> None:
        one, pair = self.draw.choice((self.leader, self.follower)), {self.leader, self.follower}
        links = self.draw.choice(
            (
                [link for link in self.cluster.links if one in (link[0], link[2])],
                [link for link in self.cluster.links if link[1] == "host" and {link[0], link[2]} == pair],
                [link for link in self.cluster.links if link[:2] == (self.leader, "etcd")],
            )
        )
        self.cluster.network.set(links, self.draw.choice(("cut", "stalled")))
        time.sleep(self.draw.choice((0.5, 4)))
        self.cluster.network.set(links, "open")


FAULTS = [name for name in vars(Story) if "_" in name and not name.startswith("_")]
"""Killing is quick, and comes more often."""
FREQUENT = [name for name in FAULTS if "killed" in name and "stopped" not in name]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    running = Cluster(tmp_path)
    try:
        running.settle(LONGEST_OUTAGE_S)
        yield running
    finally:
        running.close()


def create_topic(cluster: Cluster) -> None:
    """Create the topic `t`, whoever leads by the time that it is asked."""
    topic = CreatableTopic(name="t", num_partitions=1, replication_factor=3, assignments=(), configs=())
    ends, code = time.monotonic() + LONGEST_OUTAGE_S, -1
    while code not in (0, ALREADY_EXISTS):
        assert time.monotonic() < ends, f"the topic is refused with {code}"
        with contextlib.suppress(OSError), cluster.client(cluster.leader()) as client:
            code = client.call(CREATE_TOPICS, CreateTopicsRequest(topics=[topic])).topics[0].error_code


def test_acknowledged_records_are_on_all_hosts(cluster: Cluster) -> None:
    draw = random.Random(int(os.environ["KAFKALITE_SEED"]))
    create_topic(cluster)
    writers = [Writer(cluster, number) for number in range(WRITERS)]
    readers = [Reader(cluster.store(name)) for name in NAMES]
    story = Story(cluster, draw)
    for number in range(ROUNDS):
        fault = draw.choice(FAULTS + 2 * FREQUENT)
        story.begin()
        started = time.monotonic()
        getattr(story, fault)()
        cluster.start()
        healed = time.monotonic()
        while max(writer.last for writer in writers) <= healed:
            assert time.monotonic() - healed < LONGEST_OUTAGE_S, f"no commit after {fault}"
            time.sleep(0.02)
        now = time.monotonic()
        print(f"{number:3} {fault} ({story.leader} led): {healed - started:.1f} s, then {now - healed:.1f} s")
        time.sleep(draw.choice((0, 0.2)))
        draw.choice(readers).look()
    for writer in writers:
        writer.close()
    cluster.settle(LONGEST_OUTAGE_S)
    cluster.close()
    judge(cluster, writers, readers)


def judge(cluster: Cluster, writers: list[Writer], readers: list[Reader]) -> None:
    ends, contents = set(), []
    for name in NAMES:
        with kafkalite.connect(cluster.store(name), create=False) as store:
            assert store.check().ok
            positions = store._engine.index.positions()
            ends.add((positions.tail, positions.chain))  # the chain covers every byte before it
            contents.append({one.offset: one.value for one in store.topic("t").read(0)})
    assert len(ends) == 1, "the journals differ"
    assert contents[0] == contents[1] == contents[2]
    acknowledged = {offset: value for writer in writers for offset, value in writer.acknowledged.items()}
    assert len(acknowledged) == sum(len(writer.acknowledged) for writer in writers), "an offset was answered twice"
    assert {offset: contents[0].get(offset) for offset in acknowledged} == acknowledged, "a record was lost"
    assert max(Counter(contents[0].values()).values()) == 1, "a record is there twice"
    for reader in readers:
        assert reader.seen.items() <= contents[0].items(), "a record was seen that is gone"
    print(f"{len(acknowledged)} records acknowledged, {len(contents[0])} there")

"""Kafka clients and embedded members in one group (KIP-848): no record is missed, and none is read by two members."""

import random
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

import kafkalite
from kafkalite.system.clock import Deadline
from tests.integration.clients import workload
from tests.kit import budget
from tests.kit.ports import reserve_port
from tests.kit.procs import Child, function

pytest.importorskip("confluent_kafka")

PARTITIONS: Final = 6
PATIENCE_S: Final = 120
BUDGET_S: Final = 3
MIN_CHANGES: Final = 12


class Group:
    """The members of a group, each a process; what they read is a line each."""

    def __init__(self, store: kafkalite.Store, bootstrap: str) -> None:
        self.topic = store.topic(workload.EVENTS, partitions=PARTITIONS, value=str)
        self._store = store
        self._starts: dict[str, Callable[[], Child]] = {
            "client": lambda: function(f"{workload.__name__}:be_client", bootstrap),
            "embedded": lambda: function(f"{workload.__name__}:be_member", str(store.path)),
        }
        self.members: list[tuple[str, Child]] = []
        self.sent: set[str] = set()

    def start(self, kind: str) -> Child:
        child = self._starts[kind]()
        self.members.append((kind, child))
        return child

    def send(self) -> None:
        """One record to each partition."""
        for partition in range(PARTITIONS):
            value = f"value-{len(self.sent)}"
            self.topic.append(value, partition=partition)
            self.sent.add(value)

    def read(self) -> Counter[str]:
        """How often each record was read."""
        return Counter(line for _, child in self.members for line in child.lines if line != "ready")

    def wait_until(self, is_so: Callable[[], object]) -> None:
        """Send records until it is so."""
        deadline = Deadline(PATIENCE_S)
        while not is_so():
            assert not deadline.passed(), [(kind, child.lines[-3:], child.complaints) for kind, child in self.members]
            self.send()
            time.sleep(0.05)

    def drain(self) -> Counter[str]:
        """Wait until all that was sent is read."""
        deadline = Deadline(PATIENCE_S)
        while not self.sent <= self.read().keys():
            assert not deadline.passed(), (sorted(self.sent - self.read().keys())[:9], self._store.admin.groups())
            time.sleep(0.05)
        return self.read()

    def close(self) -> None:
        for _, child in self.members:
            child.close()


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        with kafkalite.serve(store, port=0, group_consumer_heartbeat_interval_ms=100) as server:
            running_group = Group(store, server.bootstrap)
            yield running_group
            running_group.close()
        assert store.check().ok


def test_a_client_takes_over_from_an_embedded_member_that_is_killed(group: Group) -> None:
    client = group.start("client")
    group.wait_until(lambda: len(client.lines) > 1)
    group.drain()  # if partitions move while librdkafka looks for their first offsets, it may begin them a second time
    embedded = group.start("embedded")
    group.wait_until(lambda: len(embedded.lines) > 1)
    embedded.process.kill()
    embedded.wait()
    group.send()
    assert sum(group.drain().values()) <= len(group.sent) + 1, "only the in-flight record is repeated"


@pytest.mark.full
def test_members_that_come_and_go_read_each_record_once(group: Group, seed: int) -> None:
    chance = random.Random(seed)
    for _ in budget.rounds(BUDGET_S, at_least=MIN_CHANGES):
        running = [child for _, child in group.members if child.is_running()]
        if len(running) > 1 and chance.random() < len(running) / 6:
            leaving = chance.choice(running)
            leaving.signal(signal.SIGTERM)
            leaving.wait()
        else:
            child = group.start(chance.choice(["client", "embedded"]))
            child.wait_for("ready")
        for _ in range(chance.randrange(20)):
            group.send()
            time.sleep(0.02)
    group.drain()
    for _, child in group.members:
        if child.is_running():
            child.signal(signal.SIGTERM)
            child.wait()
    assert not [value for value, count in group.read().items() if count > 1]


@pytest.mark.full
def test_kills_miss_no_record(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    port = reserve_port()
    settings = ["-c", "group.consumer.heartbeat.interval.ms=100", "-c", "group.consumer.session.timeout.ms=3000"]
    command = [sys.executable, "-m", "kafkalite", "serve", str(tmp_path / "s.klite"), "--port", str(port), *settings]

    with kafkalite.connect(tmp_path / "s.klite") as store:
        group = Group(store, f"127.0.0.1:{port}")
        server = Child(command)
        try:
            running = [group.start(kind) for kind in ("client", "client", "embedded", "embedded")]
            for _ in budget.rounds(BUDGET_S, at_least=MIN_CHANGES):
                for _ in range(chance.randrange(30)):
                    group.send()
                    time.sleep(0.02)

                # Kill and restart one of the members, or the server.
                at = chance.randrange(len(running) + 1)
                if at == len(running):
                    server.close()
                    server = Child(command)
                else:
                    running[at].close()
                    running[at] = group.start("client" if at < 2 else "embedded")
            group.drain()

            # Only the Kafka clients remain.
            for child in running[2:]:
                child.close()
            group.send()
            group.drain()
        finally:
            group.close()
            server.close()

        assert store.check().ok

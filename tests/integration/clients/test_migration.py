"""A group changes its protocol under load (KIP-848): a partition has one owner, and each record is read once."""

import random
import signal
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

import kafkalite
from kafkalite.system.clock import Deadline
from tests.integration.clients.migrating import GROUP, HEARTBEAT_MS
from tests.integration.clients.workload import EVENTS, PAUSE_S
from tests.kit import budget
from tests.kit.procs import Child, function

PARTITIONS: Final = 6
PATIENCE_S: Final = 45
BUDGET_S: Final = 3
MIN_CHANGES: Final = 12


class Group:
    """Members in processes of their own, and a thread that appends to all partitions."""

    def __init__(self, store: kafkalite.Store, bootstrap: str) -> None:
        self._store = store
        self._bootstrap = bootstrap
        self._topic = store.topic(EVENTS, partitions=PARTITIONS, value=str)
        self._members: list[Child] = []
        self.running: list[Child] = []
        self._sent: list[str] = []
        self._is_done = threading.Event()
        self._load = threading.Thread(target=self._send)
        self._load.start()

    def _send(self) -> None:
        while not self._is_done.wait(PAUSE_S):
            for partition in range(PARTITIONS):
                value = str(len(self._sent))
                self._topic.append(value, partition=partition)
                self._sent.append(value)

    def start(self, kind: str) -> Child:
        child = function("tests.integration.clients.migrating:be_member", kind, self._bootstrap, str(self._store.path))
        self._members.append(child)
        self.running.append(child)
        child.wait_for("ready")
        return child

    def stop(self, child: Child) -> None:
        child.signal(signal.SIGTERM)
        child.succeed()
        self.running.remove(child)

    def _events(self) -> list[tuple[int, str, int, int, list[str]]]:
        """Return what the members have printed, in order: time, event, member, partition, and a record's value."""
        lines = [(number, line.split()) for number, child in enumerate(self._members) for line in child.lines]
        timed = [(number, words) for number, words in lines if words[0] in ("gain", "lose", "read", "forfeit")]
        return sorted((int(words[1]), words[0], number, int(words[2]), words[3:]) for number, words in timed)

    def _wait(self, is_so: Callable[[], object]) -> None:
        deadline = Deadline(PATIENCE_S)
        while not is_so():
            assert not deadline.passed(), (
                [(member.lines[-3:], member.complaints) for member in self._members],
                self.info(),
            )
            threading.Event().wait(0.1)

    def info(self) -> kafkalite.GroupInfo | None:
        return next((description for description in self._store.admin.groups() if description.group_id == GROUP), None)

    def settle(self, kind: str) -> None:
        """Wait until the group has this type, and each member and each partition has had a new record."""
        first = len(self._sent)
        running = {self._members.index(child) for child in self.running}

        def is_settled() -> bool:
            new = [event for event in self._events() if event[1] == "read" and int(event[4][0]) >= first]
            is_read = {event[2] for event in new} >= running and len({event[3] for event in new}) == PARTITIONS
            info = self.info()
            return is_read and info is not None and (info.type, info.state) == (kind, "Stable")

        self._wait(is_settled)

    def check(self) -> None:
        """Stop the load and the members. Require one owner for a partition at a time, and one read for a record."""
        self._is_done.set()
        self._load.join()
        self._wait(lambda: {*self._sent} <= {event[4][0] for event in self._events() if event[1] == "read"})
        for child in list(self.running):
            self.stop(child)
        owners: dict[int, int] = {}
        reads: Counter[str] = Counter()
        uncommitted: dict[int, list[str]] = {}
        for _, event, member, partition, values in self._events():
            assert owners.get(partition, member) == member, (event, member, partition, owners)
            owners[partition] = member
            uncommitted.setdefault(partition, []).extend(values)
            if event == "forfeit":
                uncommitted[partition].clear()
            elif event == "lose":
                del owners[partition]
                reads.update(uncommitted.pop(partition))
        assert not owners
        assert [value for value, count in reads.items() if count > 1] == []

    def close(self) -> None:
        self._is_done.set()
        self._load.join()
        for child in self._members:
            child.close()


@pytest.fixture
def group(tmp_path: Path) -> Iterator[Group]:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        with kafkalite.serve(store, port=0, group_consumer_heartbeat_interval_ms=HEARTBEAT_MS) as server:
            running_group = Group(store, server.bootstrap)
            yield running_group
            running_group.close()
        assert store.check().ok


@pytest.mark.timeout(180)
@pytest.mark.parametrize(
    ("old", "new"),
    [
        (("eager", "kafka-python"), ("consumer", "local")),
        (("cooperative", "cooperative"), ("local", "consumer")),
    ],
    ids=["eager", "cooperative"],
)
def test_a_rolling_migration_and_its_rollback(group: Group, old: tuple[str, ...], new: tuple[str, ...]) -> None:
    for kind in old:
        group.start(kind)
        group.settle("Classic")
    for kinds, last_type in ((new, "Consumer"), (old, "Classic")):
        for number, kind in enumerate(kinds, 1):
            group.start(kind)
            group.settle("Consumer")
            group.stop(group.running[0])
            group.settle(last_type if number == len(kinds) else "Consumer")
    group.check()


@pytest.mark.parametrize("kind", ["eager", "kafka-python"])
def test_a_classic_member_that_was_replaced_cannot_commit(group: Group, kind: str) -> None:
    stale = group.start(kind)
    group.settle("Classic")
    group.start("local")
    group.settle("Consumer")
    group.settle("Consumer")  # now it has read after the rebalance too, and so has something to commit
    stale.signal(signal.SIGUSR1)
    stale.wait_stopped()
    group.running.remove(stale)
    group.settle("Consumer")
    stale.resume()
    assert stale.wait_for("stale").startswith("stale refused"), stale.lines[-10:]


@pytest.mark.full
@pytest.mark.timeout(300 + budget.seconds(BUDGET_S))
@pytest.mark.parametrize("classic", [("eager", "kafka-python"), ("cooperative",)], ids=["eager", "cooperative"])
def test_members_that_come_and_go_during_rebalances(group: Group, classic: tuple[str, ...], seed: int) -> None:
    chance = random.Random(seed)
    for _ in budget.rounds(BUDGET_S, at_least=MIN_CHANGES):
        if len(group.running) > 1 and chance.random() < len(group.running) / 5:
            group.stop(chance.choice(group.running))
        else:
            group.start(chance.choice([*classic, *classic, "consumer", "local"]))
        threading.Event().wait(chance.random() / 2)
    group.check()

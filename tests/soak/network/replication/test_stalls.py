"""Disks, hosts and the bucket stall for longer than the timeouts, while clients append and look up one key.

Writers append 1, 2, 3 …, each only if it follows the previous one. So the register is linearizable if a read
returns at least what was acknowledged or read before it began, and at most what was sent when it ended.
"""

import contextlib
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.backup import restore
from kafkalite.errors import NotEnoughReplicasError
from kafkalite.network.replication.status import request_status
from tests.kit import budget
from tests.kit.manual_clock import until
from tests.kit.replicas import NAMES, Replicas

BUDGET_S = 20
KINDS = ("leader's disk", "follower's disk", "paused leader", "paused follower", "bucket", "bucket and leader")
PROGRAM = ("-m", "tests.soak.network.replication.stalling_host")
KEY = "key"
Step = Callable[[kafkalite.Store, Any], int]


class Register:
    """The clients, and what they know."""

    def __init__(self, url: str) -> None:
        self.sent = self.known = 0
        self.counts = Counter[str]()
        self.problems: list[str] = []
        self._url = url
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        with kafkalite.connect(url) as store:
            store.topic("t", key=str, value=int, key_index=True).append(0, key=KEY)
        steps = (self.append, self.get, self.get, self.get_in_transaction, self.read_key)
        self._threads = [threading.Thread(target=self._run, args=(step,), daemon=True) for step in steps]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _run(self, step: Step) -> None:
        with kafkalite.connect(self._url) as store:
            topic = store.topic("t", key=str, value=int)
            while not self._stopping.wait(0.02):
                self.call(step, store, topic)

    def call(self, step: Step, store: kafkalite.Store, topic: Any) -> None:
        before = self.known
        try:
            observed = step(store, topic)
        except kafkalite.OutcomeUnknownError, kafkalite.KafkaTimeoutError, NotEnoughReplicasError:
            self.counts[f"{step.__name__} timed out"] += 1
            return
        except Exception as error:
            self.problems.append(f"{step.__name__} failed: {error!r}")
            raise
        with self._lock:
            self.counts[step.__name__] += 1
            self.known = max(self.known, observed)
        if not before <= observed <= self.sent:
            self.problems.append(f"{step.__name__} returned {observed}, after {before} was known")

    def append(self, store: kafkalite.Store, topic: Any) -> int:
        """A conflict means that the number is stored already, by another writer or by an attempt that timed out."""
        with self._lock:
            number = self.known + 1
            self.sent = max(self.sent, number)
        with contextlib.suppress(kafkalite.OffsetConflictError):
            topic.append(number, key=KEY, expected_end_offset=number)
        return number

    def get(self, store: kafkalite.Store, topic: Any) -> int:
        return int(topic.get(KEY).value)

    def get_in_transaction(self, store: kafkalite.Store, topic: Any) -> int:
        with store.transaction() as transaction:
            record = transaction.get(topic, KEY)
            transaction.abort()
        assert record is not None
        return int(record.value)

    def read_key(self, store: kafkalite.Store, topic: Any) -> int:
        return int(list(topic.read(0, key=KEY, start=max(0, self.known - 50)))[-1].value)


def stall(hosts: Replicas, kind: str, draw: random.Random, register: Register) -> None:
    """Stall until the others have continued without the victim: only a timeout makes them do that."""
    leader = hosts.leader()
    victim = draw.choice(sorted(set(NAMES) - {leader})) if "follower" in kind else leader
    with contextlib.ExitStack() as stack:
        idle = stack.enter_context(kafkalite.connect(hosts.url))  # it will not know that its leader was replaced
        late = threading.Thread(target=register.call, args=(register.get, idle, idle.topic("t", key=str, value=int)))
        stack.callback(lambda: late.ident and late.join())

        for part in ("bucket", "disk"):
            if part in kind:
                (flag := hosts.directory / f"{victim}.{part}").touch()
                stack.callback(flag.unlink)
        if "bucket" in kind:
            time.sleep(1)  # several times `PUT_TIMEOUT_S`
        if "paused" in kind or kind == "bucket and leader":
            hosts.signal(victim, signal.SIGSTOP)
            stack.callback(hosts.signal, victim, signal.SIGCONT)

        if kind != "bucket":
            others = [member for name, member in hosts.members().items() if name != victim]
            until(
                lambda: any(_leads_without(request_status(member), victim) for member in others),
                f"{victim} is left out",
            )
            with kafkalite.connect("kafka://" + ",".join(member.bootstrap for member in others)) as store:
                topic = store.topic("t", key=str, value=int)
                for _ in range(2):  # the first number may have been stored before the stall
                    register.call(register.append, store, topic)

        late.start()
        time.sleep(draw.uniform(0.05, 0.4))


def _leads_without(status: dict[str, Any], victim: str) -> bool:
    return status.get("role") == "leader" and victim not in status["in_sync"]


def values(path: Path) -> list[int | None]:
    with kafkalite.connect(path, create=False) as store:
        return [record.value for record in store.topic("t", key=str, value=int).read()]


@pytest.mark.needs("etcd")
@pytest.mark.timeout(600 + budget.seconds(BUDGET_S))
def test_lookups_are_linearizable(tmp_path: Path, seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    url = (tmp_path / "bucket").as_uri()
    draw = random.Random(seed)
    stalls = Counter[str]()
    first_kinds = draw.sample(KINDS, len(KINDS))
    hosts = Replicas(tmp_path, "--backup", url, "--backup-interval", "200ms", "--log-level", "info")
    hosts.program = lambda name: [*PROGRAM, str(tmp_path / name)]

    try:
        hosts.start()
        hosts.leader()
        register = Register(hosts.url)
        for _ in budget.rounds(BUDGET_S, at_least=len(KINDS)):
            kind = first_kinds.pop() if first_kinds else draw.choice(KINDS)
            stall(hosts, kind, draw, register)
            stalls[kind] += 1
            if register.problems:
                break
        leader = hosts.leader()
        register.stop()
        exit_codes = [hosts.wait(name, terminate=True) for name in sorted(NAMES, key=leader.__ne__)]
        assert exit_codes == [0, 0, 0]
    finally:
        hosts.stop()

    with capfd.disabled():
        print(f"\nstalls injected: {stalls.total()} {dict(stalls)}; calls: {dict(register.counts)}")

    assert not register.problems
    stored = values(tmp_path / leader)
    assert stored == list(range(len(stored)))
    assert register.known < len(stored) <= register.sent + 1
    assert values(restore(url, tmp_path / "restored").path) == stored

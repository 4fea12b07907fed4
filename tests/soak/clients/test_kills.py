"""Jepsen's rules for Kafka hold while a server, Kafka clients and embedded processes are killed, one after another.

No acknowledged record is lost, no record is duplicated, no reader sees an aborted record, transactions are atomic,
offsets only increase, and a copy has each record exactly once. The counts are printed.
"""

import random
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

import pytest

import kafkalite
from tests.integration.clients import workload
from tests.integration.clients.workload import COPIES, EVENTS, PARTITIONS, PARTS
from tests.kit import budget
from tests.kit.ports import reserve_port
from tests.kit.procs import Child, function

pytest.importorskip("confluent_kafka")

BUDGET_S: Final = 20
PATIENCE_S: Final = 120
MOMENT_S: Final = 0.5

Place = tuple[int, int]


class Processes:
    """Keeps one process for each role, and what all of them printed."""

    def __init__(self, path: Path) -> None:
        port = reserve_port()
        bootstrap = f"127.0.0.1:{port}"
        serve = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", str(port)]

        def role(work: Callable[..., None], target: object, *more: str) -> Callable[[str], Child]:
            return lambda name: function(f"{workload.__name__}:{work.__name__}", target, name, *more)

        self._roles: dict[str, Callable[[str], Child]] = {
            "server": lambda _: Child(serve),
            "producer": role(workload.produce, bootstrap),
            "transactor": role(workload.transact, bootstrap, "transactor"),
            "other-transactor": role(workload.transact, bootstrap, "other-transactor"),
            "embedded": role(workload.embed, path),
            "copier": role(workload.copy, bootstrap, "copier"),
            "consumer": role(workload.consume, bootstrap),
            "follower": role(workload.follow, path),
        }
        self._running: dict[str, Child] = {}
        self.said: list[tuple[str, list[str]]] = []
        """What each process printed, with its role."""
        self.complaints: Counter[str] = Counter()
        self._count = 0

    def start_absent(self) -> None:
        """Start what does not run: it was killed, or ended with an error."""
        for role, start in self._roles.items():
            if role in self._running and not self._running[role].is_running():
                self.kill(role)
            if role not in self._running:
                self._count += 1
                self._running[role] = start(f"{role}{self._count}")

    def kill(self, role: str) -> None:
        child = self._running.pop(role)
        child.close()
        self.said.append((role, child.lines))
        self.complaints.update(line for line in child.complaints if "Error" in line)

    def victims(self, chance: random.Random) -> Iterator[str]:
        """Yield each role once, and then random ones until the budget is spent: most often the server."""
        roles = list(self._roles)
        weights = [3 if role == "server" else 1 for role in roles]
        first_roles = chance.sample(roles, len(roles))
        for _ in budget.rounds(BUDGET_S, at_least=len(roles)):
            yield first_roles.pop() if first_roles else chance.choices(roles, weights)[0]

    def kill_at_work(self, role: str, chance: random.Random) -> None:
        """Kill a process a moment after it has begun to work."""
        ends = time.monotonic() + PATIENCE_S
        while not (self._running[role].lines or (role == "server" and self._running[role].complaints)):
            assert time.monotonic() < ends, f"{role} does nothing: {self._running[role].complaints[-20:]}"
            self.start_absent()
            time.sleep(0.01)
        time.sleep(chance.uniform(0, MOMENT_S))
        self.kill(role)

    def keep(self, *roles: str) -> None:
        """Kill all others, for good."""
        for role in set(self._roles) - set(roles):
            self.kill(role)
            del self._roles[role]

    def close(self) -> None:
        self.keep()


class Log:
    """The records of a topic, by partition and offset."""

    def __init__(self, store: kafkalite.Store, name: str) -> None:
        stored = store.topic(name, value=str).read()
        self.records = {(record.partition, record.offset): record.value for record in stored}
        self.counts = Counter(self.records.values())

    def __len__(self) -> int:
        return len(self.records)


def places(lines: list[str], kind: str) -> Iterator[tuple[Place, str]]:
    for line in lines:
        word, *rest = line.split(" ", 3)
        if word == kind:
            partition, offset, value = rest
            yield (int(partition), int(offset)), value


def judge(events: Log, copies: Log, said: list[tuple[str, list[str]]]) -> tuple[Counter[str], list[str]]:
    """Count what was looked at, and list what breaks a rule."""
    counts = Counter(records=len(events), copies=len(copies))
    problems = [f"{value} is there {count} times" for value, count in events.counts.items() if count > 1]
    if copies.counts != events.counts:
        problems += [f"copied too often: {copies.counts - events.counts}", f"lost: {events.counts - copies.counts}"]

    outcomes: dict[str, str] = {}
    for role, lines in said:
        for place, value in places(lines, "acked"):
            counts["acknowledged"] += 1
            if events.records.get(place) != value:
                problems.append(f"{role}: {value} was acknowledged at {place}, where {events.records.get(place)} is")

        last = defaultdict[int, int](lambda: -1)
        for (partition, offset), value in places(lines, "read"):
            counts["read"] += 1
            if events.records.get((partition, offset)) != value:
                problems.append(f"{role} read {value} at {partition}, {offset}, which was never committed")
            if offset <= last[partition]:
                problems.append(f"{role} read {partition}, {offset} after {last[partition]}")
            last[partition] = offset

        for line in lines:
            word, _, name = line.partition(" ")
            if word in ("begun", "committed", "aborted"):
                outcomes[name] = word

    for name, outcome in outcomes.items():
        counts[f"transactions {outcome}"] += 1
        parts = sum(events.counts[f"{name}.{part}"] for part in range(PARTS))
        if parts not in {"committed": {PARTS}, "aborted": {0}, "begun": {0, PARTS}}[outcome]:
            problems.append(f"transaction {name} was {outcome}, and {parts} of its records are there")
    return counts, problems


def test_kills_break_no_rule(tmp_path: Path, seed: int) -> None:
    path = tmp_path / "s.klite"
    chance = random.Random(seed)
    begin = time.monotonic()
    kills = 0
    with kafkalite.connect(path) as store:
        for name in (EVENTS, COPIES):
            store.topic(name, partitions=PARTITIONS)

        processes = Processes(path)
        try:
            for role in processes.victims(chance):
                processes.start_absent()
                processes.kill_at_work(role, chance)
                kills += 1

            processes.start_absent()
            time.sleep(1)
            processes.keep("server", "copier")
            for name in ("transactor", "other-transactor"):  # the new claim aborts what they left
                with store.producer(transactional_id=name) as producer, producer.transaction() as transaction:
                    transaction.send(EVENTS, f"end of {name}".encode())

            events = Log(store, EVENTS)
            ends = time.monotonic() + PATIENCE_S
            while len(Log(store, COPIES)) < len(events) and time.monotonic() < ends:
                processes.start_absent()
                time.sleep(0.5)
        finally:
            processes.close()

        counts, problems = judge(events, Log(store, COPIES), processes.said)
        assert store.check().ok

    shown = ", ".join(f"{count:,} {what}" for what, count in counts.items())
    print(f"{kills} kills in {time.monotonic() - begin:.0f} s: {shown}; {len(problems)} problems")
    print(*processes.complaints.most_common(10), sep="\n")
    assert not problems, "\n".join(problems[:50])
    assert counts["acknowledged"] > 0
    assert counts["read"] > 0

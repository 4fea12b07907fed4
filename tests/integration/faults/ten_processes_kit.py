"""Ten processes that share a store while they are killed and stopped."""

import random
import signal
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import kafkalite
from tests.integration.faults.client import TOPICS, Client, live
from tests.kit.forks import PATIENCE_S, Board, Forked
from tests.kit.history import Name, load, log_name, name_of
from tests.kit.ledger import LEDGER
from tests.kit.serial import Verdict, judge

CLIENTS: Final = 10
TICK_S: Final = 0.02
MAX_STOP_S: Final = 0.4
MIN_SIGNALS: Final = 50


@dataclass
class Statistics:
    """What a run did; what came of it says the verdict."""

    processes: int = 0
    kills: int = 0
    stops: int = 0
    ended: int = 0
    dead: int = 0
    operations: int = 0
    own: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        return (
            f"{self.processes} processes, {self.kills} killed from outside, {self.own['SIGKILL']} at a step, "
            f"{self.stops} stopped from outside, {self.own['SIGSTOP']} at a step, {self.ended} ended by themselves, "
            f"{self.operations} operations"
        )


class Crowd:
    """Keeps ten clients alive, and kills, stops and continues them."""

    def __init__(self, kind: type[Client], path: Path, histories: Path, seed: int, pause_s: float) -> None:
        self._kind = kind
        self._path = path
        self._histories = histories
        self._seed = seed
        self._pause_s = pause_s
        self._random = random.Random(seed)
        self._board = Board()
        self._stopped: dict[int, float] = {}
        self._children: dict[int, Forked] = {}
        self._progress = (0, time.monotonic())
        self.statistics = Statistics()

    def run(self, seconds: float, min_signals: int) -> None:
        """Run for so long, and until it has sent `min_signals` kills and as many stops. Then kill all clients."""
        end = time.monotonic() + seconds
        try:
            while time.monotonic() < end or min(self.statistics.kills, self.statistics.stops) < min_signals:
                for cell in range(CLIENTS):
                    self._tend(cell)
                self._disturb()
                self._watch()
                time.sleep(TICK_S)
        finally:
            self.statistics.operations = sum(self._board[cell] for cell in range(CLIENTS))
            for child in self._children.values():
                child.close()

    def _tend(self, cell: int) -> None:
        """See to it that somebody lives there, and does not stand still for too long."""
        child = self._children.get(cell)
        if child is not None and child.is_running():
            if self._stopped.get(cell, 0.0) < time.monotonic():
                child.resume()  # who stopped at a step as well
            return

        if child is not None:
            self._bury(child)

        self.statistics.processes += 1
        born = self.statistics.processes
        self._children[cell] = Forked(
            live,
            self._kind,
            self._path,
            self._histories / f"client-{born}",
            born,
            self._seed << 32 | born,
            self._board,
            cell,
            self._pause_s,
        )

    def _bury(self, child: Forked) -> None:
        if child.status == 0:
            self.statistics.ended += 1
        elif child.status == 1:
            child.result()  # raises what it raised
        elif child.status != -signal.SIGKILL:
            self.statistics.dead += 1
            print(f"process {child.pid} ended with status {child.status}")
        child.close()

    def _disturb(self) -> None:
        """Kill one in six ticks, stop another in six, whoever it is."""
        cell = self._random.randrange(CLIENTS)
        what = self._random.random()
        child = self._children[cell]
        if not child.is_running():
            return
        if what < 1 / 6:
            self.statistics.kills += 1
            LEDGER.fault("any", f"{self._seed} {self.statistics.kills}", "SIGKILL")
            child.signal(signal.SIGKILL)
        elif what < 1 / 3:
            self.statistics.stops += 1
            LEDGER.fault("any", f"{self._seed} {self.statistics.stops}", "SIGSTOP")
            child.signal(signal.SIGSTOP)
            self._stopped[cell] = time.monotonic() + self._random.uniform(0, MAX_STOP_S)

    def _watch(self) -> None:
        operations = sum(self._board[cell] for cell in range(CLIENTS))
        seen, since = self._progress
        if operations != seen:
            self._progress = (operations, time.monotonic())
        else:
            assert time.monotonic() - since < PATIENCE_S, f"{operations} operations, and no more: they stall"


def create(path: Path, **settings: Any) -> None:
    with kafkalite.connect(path, segment_bytes=512 * 1024, **settings) as store:
        for name, partitions in TOPICS.items():
            store.topic(name, partitions=partitions)


def proof(path: Path, histories: Path) -> tuple[Verdict, list[str], list[Mapping[str, Any]]]:
    """In a process of its own: the verdict, what the check complains of, and the faults that clients noted."""
    final: dict[str, list[Name]] = {}
    with kafkalite.connect(path, create=False) as store:
        problems = store.check().problems
        for name in store.topics():
            topic = store.topic(name)
            for partition in range(topic.partition_count):
                records = list(topic.read(partition))
                assert [record.offset for record in records] == list(range(len(records)))
                final[log_name(name, partition)] = [name_of(record.value) for record in records]
    faults: list[Mapping[str, Any]] = []

    def operations() -> Iterator[Any]:
        for history in sorted(histories.iterdir()):
            for entry in load(history):
                if hasattr(entry, "details"):
                    faults.append(entry.details)
                else:
                    yield entry

    return judge(final, operations()), problems, faults


def run(
    kind: type[Client], path: Path, scratch: Path, seed: int, seconds: float, pause_s: float, min_signals: int = 0
) -> tuple[Statistics, Verdict, list[str]]:
    """Let the crowd live for so long; returns statistics, verdict and what the store's check complains of."""
    histories = scratch / "histories"
    histories.mkdir()
    crowd = Crowd(kind, path, histories, seed, pause_s)
    crowd.run(seconds, min_signals)
    judging = Forked(proof, path, histories)
    try:
        verdict, problems, faults = judging.result(10 * (PATIENCE_S + seconds))
    finally:
        judging.close()
    for fault in faults:
        LEDGER.fault(fault["doing"], fault["step"], fault["kind"])
        crowd.statistics.own[fault["kind"]] += 1
    print(f"seed {seed}: {crowd.statistics}; {verdict}")
    return crowd.statistics, verdict, problems


def hold(path: Path, scratch: Path, seed: int, seconds: float, *, pause_s: float = 0.01) -> tuple[Statistics, Verdict]:
    """Run the crowd, and hold the store to what it told everybody."""
    statistics, verdict, problems = run(Client, path, scratch, seed, seconds, pause_s, MIN_SIGNALS)
    LEDGER.acknowledged(verdict.acknowledged)
    LEDGER.lost(verdict.counts["lost"])
    LEDGER.torn(verdict.counts["torn"])
    LEDGER.wrong(verdict.counts["wrong"] + len(problems))
    LEDGER.dead(statistics.dead)
    assert problems == []
    assert verdict.ok, str(verdict)
    assert statistics.dead == 0
    return statistics, verdict

"""The host and three containers use one store under kills and pauses: nothing is lost, repeated or stale."""

import contextlib
import os
import random
import re
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from kafkalite.system.clock import Deadline
from tests.kit import budget, containers, procs
from tests.soak.containers import model, steps

pytestmark = pytest.mark.needs(*containers.NEEDS)

MAX_CANARY_FAULTS: Final = 200
"""The canary has no budget of time, because it must find the defect. It stops as soon as it has."""
MAX_CANARY_RUNS: Final = 4
CONTAINERS: Final[list[dict[str, Any]]] = [
    {"host": "web", "user": 1001},
    {"host": "worker", "user": 1002, "time_offset_s": 86_400},
    {"host": "cron", "user": 1001},
]
ACTIVITIES: Final = ("count", "look_up", "copy", "order", "fill", "clean", "read_long", "back_up")
DAMAGED_SNAPSHOT: Final = re.compile(r"a snapshot has changed|MDB_[A-Z_]+|Fatal Python error")
DRAIN_SECONDS: Final = 180


class Node:
    """A container, or a process of the host, that is restarted after each kill."""

    def __init__(self, number: int, path: Path, chance: random.Random, *, has_step_2: bool) -> None:
        self._number = number
        self._path = path
        self._chance = chance
        self._has_step_2 = has_step_2
        self.lines: Counter[str] = Counter()
        self.start()

    def start(self) -> None:
        env = {"STORE": self._path.name, "PYTHONFAULTHANDLER": "1"}
        seed = self._chance.getrandbits(62)
        code = f"from tests.soak.containers.node import main; main({self._number}, {seed}, {self._has_step_2})"
        self.child: procs.Child
        if self._number < len(CONTAINERS):
            self.child = containers.python(code, volume=self._path.parent, env=env, **CONTAINERS[self._number])
        else:
            self.child = procs.python(code, cwd=self._path.parent, env=env)

    def assert_is_running(self) -> None:
        if not self.child.is_running():
            self.child.wait()
        complaints = "\n".join(self.child.complaints)
        assert self.child.is_running(), f"node {self._number} has exited:\n{complaints}"
        # A pool survives the crash of its worker.
        assert not DAMAGED_SNAPSHOT.search(complaints), complaints

    def close(self) -> None:
        self.child.close()
        if not isinstance(self.child, containers.Container):
            # The pool of a process that has failed is still running.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.child.pid, procs.KILL)
        self.lines.update(self.child.lines)

    def inject_fault(self) -> str:
        """Kill or pause the node, and return a description of that."""
        if self._chance.random() < 0.9:
            # On a slow machine, most faults would otherwise hit a Python that is still starting.
            self.child.wait_for("did count")

        moment = "anywhere"
        if self._chance.random() < 0.7:
            moment = self._chance.choice(steps.NAMES)
            self.child.say(f"trap {moment}")
            self.child.wait_for("trapped")

        self.assert_is_running()
        if self._chance.random() < 0.5:
            self.close()
            self.start()
            return f"kill {moment}"

        self.child.stop()
        # The longest pause outlasts a session of the group.
        time.sleep(self._chance.choice([0.05, 0.1, 0.3, 1.5]))
        self.child.resume()
        self.child.say("release")
        return f"pause {moment}"


def wait_until_drained(path: Path, nodes: list[Node]) -> None:
    for node in nodes:
        node.child.say("drain")
    for node in nodes:
        node.child.wait_for("draining")

    deadline = Deadline(DRAIN_SECONDS)
    with kafkalite.connect(path) as store:
        while not model.is_drained(store):
            assert not deadline.passed(), "a record was never copied, or a task never ran"
            time.sleep(0.5)
    for node in nodes:
        node.assert_is_running()


def run(path: Path, seed: int, fault_rounds: Iterable[int], *, has_step_2: bool) -> None:
    model.create(path)
    containers.share_with_group(path.parent)
    chance = random.Random(seed)
    faults: Counter[str] = Counter()

    with contextlib.ExitStack() as stack:
        nodes = [
            stack.enter_context(contextlib.closing(Node(number, path, chance, has_step_2=has_step_2)))
            for number in range(model.MAX_NODES)
        ]
        for node in nodes:
            node.child.wait_for("ready")

        start_time = time.monotonic()
        for _ in fault_rounds:
            time.sleep(chance.uniform(0.2, 1))
            for node in nodes:
                node.assert_is_running()
            faults[chance.choice(nodes).inject_fault()] += 1

        with kafkalite.connect(path) as store:
            task_count = len(model.numbers(store, "shipped"))
        print(f"{task_count} tasks ran during {time.monotonic() - start_time:.0f} s of faults")
        wait_until_drained(path, nodes)

    with kafkalite.connect(path) as store:
        model.Acknowledged(path.parent).verify(store)
        assert model.is_drained(store)

    rounds = {activity: sum(node.lines[f"did {activity}"] for node in nodes) for activity in ACTIVITIES}
    print(f"faults: {dict(faults)}\nrounds: {rounds}")
    assert all(rounds.values())


@pytest.fixture
def store_path(tmp_path: Path, seed: int) -> Path:
    """A path for the store, whose layout depends on the seed."""
    return tmp_path / random.Random(seed).choice(["store", "store.klite"])


def test_nothing_is_lost_repeated_or_stale(store_path: Path, seed: int) -> None:
    run(store_path, seed, budget.rounds(40, at_least=30), has_step_2=True)


def test_canary_it_fails_if_writers_ignore_the_snapshots_of_other_containers(store_path: Path, seed: int) -> None:
    # A reader whose pages are overwritten can fail in any way, for example on a missing row, before the check of the
    # snapshots notices. Such a failure does not show its cause. So every run must fail, until one names the damage.
    other_failures = []
    for number in range(MAX_CANARY_RUNS):
        volume = store_path.parent / f"run-{number}"
        volume.mkdir()
        with pytest.raises(AssertionError) as failure:
            run(volume / store_path.name, seed + number, range(MAX_CANARY_FAULTS), has_step_2=False)

        if DAMAGED_SNAPSHOT.search(str(failure.value)):
            return
        other_failures.append(str(failure.value))

    pytest.fail("\n\n".join(["no run named a damaged snapshot:", *other_failures]))

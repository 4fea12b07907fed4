"""Thousands of tasks in chains of steps, with cron, unique keys and cancels, under kills, deploys and a server restart.

One pool opens the file, and another one connects to a server. A deploy reaches the application first, then one pool,
and then the other one.
"""

import bisect
import contextlib
import json
import math
import os
import random
import re
import runpy
import signal
import time
from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import kafkalite
from kafkalite.tasks import Tasks, TaskState
from tests.integration.tasks.kit import KAFKALITE, check_counts, was_canceled_while_running
from tests.kit import budget, procs
from tests.kit.forks import until
from tests.kit.ports import reserve_port

KILLS = budget.size(25, release=50)
CHAINS_PER_KILL = budget.size(60, release=110)
MIN_TASKS = budget.size(5000, release=20_000)
APPLICATION_DEPLOYS = budget.size((5, 15), release=(10, 30))
"""The rounds in which the application gets the next version."""
DEPLOYS = budget.size({6: 0, 9: 1, 17: 1, 20: 0}, release={12: 0, 17: 1, 32: 1, 37: 0})
"""The pool that gets the next version, by round."""
RESTART = KILLS // 2
COMMIT_SECONDS = 1.0
"""How long after a due time a pool must still be up, and how long before it the previous run must have ended."""


class Pool:
    """A worker command, and the periods in which it was up."""

    def __init__(self, stack: contextlib.ExitStack, target: str) -> None:
        self._stack = stack
        self._target = target
        self.version = 0
        self.periods: list[list[float]] = []
        self.commands: list[procs.Child] = []
        self.start()

    def start(self) -> None:
        env = {"BANK_STORE": self._target, "BANK_VERSION": str(self.version)}
        command = procs.Child([*KAFKALITE, "tasks", "run", "bank:app", "-w", "2"], env=env, cwd=Path(__file__).parent)
        self.commands.append(self._stack.enter_context(command))
        self._stack.push(lambda kind, *_: kind and print(self._target, *command.complaints[-10:], sep="\n"))
        until(self.workers, "a worker")
        self.periods.append([time.time(), math.inf])

    def workers(self) -> list[int]:
        pids = re.findall(r"is running \(process (\d+)", "".join(self.commands[-1].complaints))
        return list(filter(procs.is_running, map(int, pids)))

    def end_period(self) -> None:
        self.periods[-1][1] = min(self.periods[-1][1], time.time())

    def kill(self, victim: str, number: signal.Signals = signal.SIGKILL) -> None:
        until(self.workers, "a worker")
        if victim == "worker":
            return os.kill(self.workers()[0], number)
        self.end_period()
        os.kill(self.commands[-1].pid * (-1 if victim == "all" else 1), number)
        return self.start()


def cancel_some_running(app: Tasks, rng: random.Random) -> set[str]:
    """Cancel about half of the running tasks, and return their ids. Some belong to workers that were killed."""
    chosen = [state.id for state in app.find("RUNNING") if state.name not in ("tick", "index") and rng.random() < 0.5]
    return {task_id for task_id in chosen if app.get_result(task_id).cancel()}


def check_steps(bank: Any, states: dict[str, TaskState], firsts: list[str], canceled: set[str]) -> None:
    store = bank.app.store
    finals = Counter(record.key.decode() for record in store.read(["tasks.successful", "tasks.failed"]))
    assert finals == Counter(list(states))
    ledger = list(store.topic("ledger", key=str, value=str).read())
    assert Counter(record.key for record in ledger) == Counter(
        state.id for state in states.values() if state.status == "SUCCESSFUL"
    )

    # A chain ends before its step that fails or is canceled.
    failing_chains = set(range(2, len(firsts), 50))
    lengths = [2 if chain in failing_chains else bank.STEPS for chain in range(len(firsts))]
    for task_id in canceled:
        if states[task_id].name.startswith("step"):
            arguments = json.loads(bank.app.task_store.arguments(states[task_id]))[1]
            lengths[arguments["chain"]] = arguments["number"]
            failing_chains.discard(arguments["chain"])

    expected = Counter(f"step {chain} {number}" for chain, length in enumerate(lengths) for number in range(length))
    assert Counter(record.value for record in ledger if record.value.startswith("step")) == expected
    totals = {int(record.key): int(record.value) for record in store.topic("totals").items()}
    assert totals == Counter(chain % bank.KEYS for chain, length in enumerate(lengths) if length == bank.STEPS)
    assert {state.id for state in states.values() if state.is_canceled} == canceled
    assert sum(state.status == "FAILED" for state in states.values()) == len(canceled) + len(failing_chains)


def check_unique(app: Any, indexed: list[tuple[int, str]]) -> None:
    """By the order of commits: a key's runs do not overlap, and the one that `enqueue` returned started later."""
    starts: dict[str, int] = {}
    running: dict[str, str] = {}
    for record in app.store.topic("tasks.unfinished", key=str, value=kafkalite.optional(dict)).read():
        if record.value is None:
            running = {key: task_id for key, task_id in running.items() if task_id != record.key}
        elif "unique" in record.value and record.value.get("status") == "RUNNING":
            starts.setdefault(record.key, record.offset)
            assert running.setdefault(record.value["unique"], record.key) == record.key
    assert all(starts[task_id] >= end for end, task_id in indexed)


def checked_due_times(runs: list[Any], periods: list[list[float]]) -> int:
    assert len({cron_run.run_after for cron_run in runs}) == len(runs) > 10
    for before, run in pairwise(sorted(runs, key=lambda cron_run: cron_run.run_after)):
        assert before.finished_at <= run.enqueued_at >= run.run_after
        free = before.finished_at.timestamp() + COMMIT_SECONDS
        for skipped in range(2 * math.ceil(free / 2), round(run.run_after.timestamp()), 2):
            assert not any(start < skipped < end - COMMIT_SECONDS for start, end in periods), (before, run)
    for run in runs:  # a missed due time would also show as a late run
        due = run.run_after.timestamp()
        assert run.enqueued_at.timestamp() < due + 2 or not any(start < due < end - 2 for start, end in periods), run
    return len(runs)


@pytest.fixture
def bank(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    monkeypatch.setenv("BANK_STORE", str(tmp_path / "bank.klite"))
    monkeypatch.setenv("BANK_VERSION", "2")
    application = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("bank.py"))))
    with contextlib.closing(application.app):
        application.app.store.topic("ledger")
        application.app.store.topic("totals", key_index=True)
        # The checks read the history of the states.
        application.app.task_store.topics.states.alter(cleanup_policy="delete", retention_ms=-1)
        yield application
        assert application.app.store.check().ok


@pytest.mark.needs("signals")
def test_each_step_happens_once(bank: Any, seed: int) -> None:
    rng = random.Random(seed)
    app = bank.app
    firsts = list[str]()
    indexed = list[tuple[int, str]]()
    canceled = set[str]()
    port = reserve_port()
    serve = [*KAFKALITE, "serve", app.store.location, "--port", str(port)]

    def backlog() -> list[TaskState]:
        return [state for state in app.find("READY", "RUNNING") if state.name != "tick"]

    with contextlib.ExitStack() as stack:
        server = stack.enter_context(procs.Child(serve))
        pools = [Pool(stack, app.store.location), Pool(stack, f"kafka://127.0.0.1:{port}")]
        for number in range(KILLS):
            version = bisect.bisect_right(APPLICATION_DEPLOYS, number)
            rng.choice([bank.audit, bank.download]).enqueue()
            for _ in range(CHAINS_PER_KILL):
                task = bank.steps[version].using(run_after=rng.choice([None, None, timedelta(0, 2)]))
                firsts.append(task.enqueue(len(firsts), 0, "x" * rng.choice([0, 0, 1000])).id)
                if rng.random() < 0.1 and app.get_result(chosen := rng.choice(firsts[-3:])).cancel():
                    canceled.add(chosen)
                if rng.random() < 0.3:
                    end = app.task_store.topics.states.end_offsets()[0]
                    indexed.append((end, bank.index.using(unique=str(rng.randrange(3))).enqueue().id))
            canceled |= cancel_some_running(app, rng)
            if number == RESTART:
                pools[1].end_period()
                server.kill()
                time.sleep(3)
                stack.enter_context(procs.Child(serve))
            pool = pools[0] if RESTART <= number < RESTART + 4 else rng.choice(pools)  # the other one must reconnect
            pool.kill(rng.choice(["worker", "worker", "supervisor", "all"]))
            if number in DEPLOYS:
                pools[DEPLOYS[number]].version += 1
                pools[DEPLOYS[number]].kill("supervisor", signal.SIGTERM)
            canceled |= cancel_some_running(app, rng)
            time.sleep(rng.uniform(0, 2))
        until(lambda: time.sleep(1) or not backlog(), "the last task", timeout=600)  # type: ignore[func-returns-value]
        for pool in pools:
            pool.end_period()
            pool.commands[-1].signal(signal.SIGTERM)
            pool.commands[-1].succeed()

    states = {state.id: state for state in app.find("SUCCESSFUL", "FAILED")}
    check_steps(bank, states, firsts, canceled)
    check_unique(app, indexed)
    check_counts(app.task_store)
    ticks = checked_due_times(list(app.find("SUCCESSFUL", name="tick")), pools[0].periods + pools[1].periods)
    lost = sum(state.lost_workers for state in states.values())
    blocked = len(
        {record.key for record in app.task_store.topics.states.read() if b"has no task" in (record.value or b"")}
    )
    print(f"{app.counts()}: {len(canceled)} canceled, {lost} lost workers, {blocked} met old code, {ticks} cron runs")
    stopped = Counter(state.name.rstrip("012") for state in states.values() if was_canceled_while_running(state))
    print(f"canceled while running: {dict(stopped)}")
    assert stopped.keys() == {"step", "audit", "download"}
    assert len(states) >= MIN_TASKS
    assert min(lost, blocked, len(canceled)) > 0

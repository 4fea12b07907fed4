"""Django tasks with delays, priorities, failures and cancellations, while workers and the pool are killed."""

import contextlib
import os
import random
import signal
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.integration.tasks.kit import check_counts, was_canceled_while_running
from tests.kit import budget, procs
from tests.kit.forks import until
from tests.unit.contrib.django_kit import configured, errors_of, tasks_setting, write_project

# isort: split
from kafkalite import RetryAfter
from kafkalite.contrib.django import TaskCanceledError, WorkerLostError
from tests.integration.contrib.django_actions import act

BUDGET_S = 15
VICTIMS = {"worker": 2, "supervisor": 1, "all": 1}
"""With their weights."""
TASKS_PER_KILL = 400
ACTIONS = {"return": 8000, "fail": 1000, "slow": 400, "retry": 300, "defer": 300, "long": 10, "crash once": 2}
"""With their weights."""
BYTES_BETWEEN_KILLS = 3000
"""About 100 starts. Killing at the first start would always hit the same redelivered task, until it has failed."""


class Pool:
    """The worker command, which is restarted whenever it was killed."""

    def __init__(self, directory: Path, starts: procs.AckFile) -> None:
        self._directory = directory
        self._starts = starts
        self._size_at_kill = 0
        self.commands: list[procs.Child] = []
        self.start()

    def start(self, *options: str) -> None:
        command = [sys.executable, "manage.py", "kafkalite_worker", "--workers", "3", "-v", "0", *options]
        self.commands.append(procs.Child(command, cwd=self._directory))

    def last_worker(self) -> int | None:
        """Return the process that started the most recent task, if it is in the current pool and a kill is due."""
        with contextlib.suppress(OSError, IndexError), self._starts.path.open("rb") as file:
            if file.seek(-200, os.SEEK_END) < self._size_at_kill + BYTES_BETWEEN_KILLS:
                return None
            pid = next(procs.whole_lines(file.read().rpartition(b"\n")[2]), ())[2]
            return pid if os.getpgid(pid) == self.commands[-1].pid else None
        return None

    def kill(self, victim: str) -> bool:
        """Kill a worker, the supervisor, or all of them. Return False if it is too early."""
        if (pid := self.last_worker()) is None:
            return False
        supervisor = self.commands[-1].pid
        try:
            os.kill({"worker": pid, "supervisor": supervisor, "all": -supervisor}[victim], signal.SIGKILL)
        except ProcessLookupError:  # a task has just killed it
            return False
        self._size_at_kill = self._starts.path.stat().st_size
        if victim != "worker":
            self.start()
        return True


def checked_outcomes(
    backend: Any, enqueued: list[Any], canceled: dict[str, datetime], starts: procs.AckFile
) -> Counter[str]:
    """Compare each result with what its task was told to do, and with the starts that the task recorded."""
    runs = defaultdict(list)
    for number, time_ns, _ in starts.read():
        runs[number].append(datetime.fromtimestamp(time_ns / 1e9, UTC))
    finals = Counter(
        record.key.decode() for topic in backend.task_store.topics.results.values() for record in topic.read()
    )
    assert finals == Counter(task_result.id for task_result in enqueued)

    outcomes: Counter[str] = Counter()
    for number, result in enumerate(enqueued):
        result.refresh()
        action = result.args[0]
        errors = errors_of(result)
        times = runs[number]
        own = [error for error in errors if error not in (WorkerLostError, RetryAfter)]
        reruns = backend.task_store.get(result.id).reruns

        if result.id in canceled:
            assert result.status == "FAILED"
            assert own == [TaskCanceledError]
            # A task that was RUNNING may reach its first line after the cancellation, but never after it is FAILED.
            assert all(time < result.finished_at for time in times)
            assert not times or result.last_attempted_at < canceled[result.id]
            if was_canceled_while_running(backend.task_store.get(result.id)):
                outcomes["canceled while running"] += 1
            else:
                assert not times or action in ("retry", "defer") or result.errors[:-1] or reruns
        elif action == "fail":
            assert result.status == "FAILED"
            assert own == [ValueError]
            assert times
        else:
            assert result.return_value == number
            assert own == []
            assert times

        assert len(times) <= result.attempts + reruns, "it ran again without a recorded reason"
        assert all(time >= (result.task.run_after or time) - timedelta(milliseconds=1) for time in times)
        outcomes.update(["canceled" if result.id in canceled else result.status.value])
        outcomes.update(["lost attempts"] * errors.count(WorkerLostError))
    return outcomes


def has_lost_and_canceled_attempts(backend: Any) -> bool:
    """Return whether a finished task has lost a worker, and whether one was canceled while it ran."""
    states = list(backend.task_store.find("SUCCESSFUL", "FAILED"))
    if not any(map(was_canceled_while_running, states)):
        return False
    return any(WorkerLostError in errors_of(backend.get_result(state.id)) for state in states)


def choose_victims(backend: Any, rng: random.Random) -> Iterator[str]:
    """Yield each kind of victim once, and then random ones until the budget is spent and each rare case is met."""
    first_victims = rng.sample(list(VICTIMS), len(VICTIMS))

    def choose() -> str:
        return rng.choices(list(VICTIMS), list(VICTIMS.values()))[0]

    for _ in budget.rounds(BUDGET_S, at_least=len(VICTIMS)):
        yield first_victims.pop() if first_victims else choose()
    while not has_lost_and_canceled_attempts(backend):
        yield choose()


@pytest.mark.needs("signals")
def test_each_task_ends_in_exactly_one_final_status(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    starts = procs.AckFile(tmp_path / "starts")
    write_project(tmp_path, setting := tasks_setting(tmp_path / "tasks.klite", MAX_LOST_WORKERS=10))
    enqueued: list[Any] = []
    canceled: dict[str, datetime] = {}
    refused = 0
    kills = Counter[str]()

    def enqueue(action: str, delay: float | None) -> None:
        task = act.using(
            priority=rng.choice([-100, -1, 0, 0, 1, 100]), queue_name=rng.choice(["default", "mail"]),
            run_after=None if delay is None else datetime.now(UTC) + timedelta(seconds=delay),
        )  # fmt: skip
        enqueued.append(task.enqueue(action, len(enqueued), str(starts.path)))

    with configured(setting) as backend:
        pool = Pool(tmp_path, starts)
        store = backend.task_store.store
        try:
            for victim in choose_victims(backend, rng):
                kills[victim] += 1
                for action in rng.choices(list(ACTIONS), list(ACTIONS.values()), k=TASKS_PER_KILL):
                    enqueue(action, rng.uniform(0, 3) if rng.random() < 0.3 else None)
                    if rng.random() < 0.15:  # often the newest task, which a worker is about to start
                        chosen = rng.choice(enqueued[-rng.choice([1, 1, 10, 1000]) :])
                        if backend.cancel(chosen.id):
                            assert chosen.id not in canceled
                            canceled[chosen.id] = datetime.now(UTC)
                        else:
                            refused += 1
                    if rng.random() < 0.01:
                        for state in backend.task_store.find("RUNNING"):
                            if rng.random() < 0.5 and backend.cancel(state.id):
                                canceled[state.id] = datetime.now(UTC)
                while not pool.kill(victim):
                    for _ in range(10):
                        enqueue("slow", None)
                    with contextlib.suppress(AssertionError):
                        until(pool.last_worker, "a worker", timeout=0.2)
            queues = [store.topic(name) for name in store.topics() if ".queue." in name]
            until(lambda: not any(queue.scheduled_count() for queue in queues), "the last delay")
            pool.commands[-1].signal(signal.SIGTERM)
            pool.start("--burst")
            pool.commands[-1].succeed(timeout=600)
        finally:
            for command in pool.commands:
                command.close()

        outcomes = checked_outcomes(backend, enqueued, canceled, starts)
        check_counts(backend.task_store)
        store.compact()
        assert len(queues) == 6
        assert [queue.beginning_offsets() for queue in queues] == [queue.end_offsets() for queue in queues]
        sizes = {
            partition.topic: partition.size_bytes
            for partition in store.admin.partition_stats()
            if ".queue." in partition.topic
        }
        assert sizes == {queue.name: 0 for queue in queues}
        assert not list(store.topic("django.default.unfinished").items())
        assert store.check().ok
    print(f"{len(enqueued)} tasks: {dict(outcomes)}, {refused} cancellations refused; killed: {dict(kills)}")
    assert min(outcomes["canceled"], outcomes["canceled while running"], outcomes["lost attempts"], refused) > 0

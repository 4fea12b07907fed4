"""The counts and the list of running tasks are right, and a pool does not read the backlog."""

import json
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from kafkalite import Topic
from kafkalite.tasks import Tasks, pool
from kafkalite.tasks.state import canceled, encode, new_state, succeeded
from kafkalite.tasks.task_store import TaskStore
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import LARGE_TEXT, declare, deliver, lose_worker
from tests.unit.tasks.workload import Workload


def test_counts_follow_a_model(app: Tasks, manual_clock: ManualClock, seed: int) -> None:
    Workload(app, manual_clock, seed).run(400)


def test_foreign_writes_are_counted(app: Tasks) -> None:
    topics = app.task_store.topics
    task = declare(app, lambda: 1)
    ready, running = (task.enqueue() for _ in range(2))
    lose_worker(app, running)
    foreign = new_state("job", b"[[],{}]")
    topics.states.append(encode(foreign), key=foreign.id.encode())
    for result in (ready, running):
        topics.states.append(None, key=result.id.encode())
    assert list(app.find("RUNNING")) == []

    assert app.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": 0}


@pytest.mark.parametrize("name", ["running", "keys", "successful", "failed", "unfinished"])
def test_counts_survive_the_deletion_of_a_topic(app: Tasks, manual_clock: ManualClock, seed: int, name: str) -> None:
    Workload(app, manual_clock, seed).run(40)

    app.store.delete_topic(f"tasks.{name}")
    tasks = TaskStore(app.store)

    assert Counter(tasks.counts()) == Counter(state.status for state in tasks.find())


def test_a_task_that_is_stored_as_finished_is_counted(app: Tasks) -> None:
    declare(app, lambda: 1).enqueue()

    app.task_store.add_finished(succeeded(new_state("job", b"[[],{}]"), b"1"))

    assert app.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 1, "FAILED": 0}


def test_a_stored_state_with_an_unknown_field_is_valid(app: Tasks) -> None:
    state = canceled(new_state("job", b"[[],{}]"))
    value = encode(json.loads(encode(state)) | {"marker_id": "a"})
    app.task_store.topics.results["FAILED"].append(value, key=state.id.encode())

    assert list(app.find("FAILED")) == [state]


def records_read(operation: Callable[[Tasks], object], app: Tasks) -> int:
    """Count the lookups of an operation, and the records that it iterates over."""
    records = []
    get = Topic.get

    def counted_get(*arguments: Any, **options: Any) -> Any:
        record = get(*arguments, **options)
        records.append(record)
        return record

    def counted(method: Any) -> Any:
        def iterate(*arguments: Any, **options: Any) -> Iterator[Any]:
            for record in method(*arguments, **options):
                records.append(record)
                yield record

        return iterate

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Topic, "get", counted_get)
        for name in ("read", "items", "scheduled"):
            patch.setattr(Topic, name, counted(getattr(Topic, name)))
        operation(app)
    return len(records)


def find_running(app: Tasks) -> None:
    assert len(list(app.find("RUNNING"))) == 1


def start_pool(app: Tasks) -> None:
    """Run a pool without workers, whose monitor performs each duty once."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("kafkalite.tasks.pool.run_pool", lambda *_, **__: None)
        patch.setattr("kafkalite.tasks.monitor.Monitor._repeat", lambda _self, _purpose, _seconds, duty, **_: duty())
        pool.run(
            TaskStore(app.store),
            lambda: app._runner().handle,
            ["default"],
            finds_queues=True,
            names=["job"],
            max_crashes=5,
        )


@pytest.mark.parametrize("operation", [find_running, start_pool])
def test_the_cost_does_not_depend_on_backlog_or_history(tmp_path: Path, operation: Callable[[Tasks], object]) -> None:
    costs = []
    for size in (2, 40):
        with closing(Tasks(tmp_path / f"{size}.klite")) as app:
            task = declare(app, lambda _text: 1)
            start_pool(app)  # Only a store's first pool checks all stored arguments against `result_ttl`.
            lose_worker(app, task.enqueue(""))
            for number in range(size):
                task.using(unique=str(number)).enqueue("")
                task.enqueue(LARGE_TEXT).cancel()
                deliver(app, task.enqueue(LARGE_TEXT))

            costs.append(records_read(operation, app))

    assert costs[0] > 0
    assert costs[1] == costs[0]

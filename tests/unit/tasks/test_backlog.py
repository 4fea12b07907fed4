"""A backlog of tasks drains, and its disk space is reclaimed."""

import os
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from kafkalite import StoreFullError
from kafkalite.tasks import Task, TaskContext, TaskResult, Tasks
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import declare, deliver, random_text

TTL = timedelta(seconds=1)


def mail(body: str) -> None:
    """Do nothing."""


def enqueue_until_full(task: Task[[str], Any], new_text: Callable[[], str]) -> list[TaskResult[Any]]:
    results = []
    with suppress(StoreFullError):
        while True:
            results.append(task.enqueue(new_text()))
    return results


@pytest.mark.parametrize("size", [240, 15_000])
def test_a_full_backlog_drains_repeatedly(tmp_path: Path, manual_clock: ManualClock, size: int) -> None:
    config: dict[str, Any] = {"max_store_bytes": 8 << 20, "durability": "none"}
    backlog_sizes = []

    with closing(Tasks(tmp_path / "jobs.klite", config=config, result_ttl=TTL)) as app:
        task = app.task(mail)
        for _ in range(2):
            results = enqueue_until_full(task, lambda: os.urandom(size).hex())
            assert app.run_due() == len(results)
            backlog_sizes.append(len(results))

            # In a pool, the acknowledgements delete these records.
            queue = app.task_store.topics.queue("default", "normal")
            queue.delete_records(before=queue.end_offsets())
            manual_clock.advance(2)

    assert backlog_sizes[1] > 0.9 * backlog_sizes[0] > 0


def test_the_tasks_of_a_full_backlog_can_enqueue_others(app: Tasks) -> None:
    app.store.alter(max_store_bytes=16 << 20)
    child = declare(app, lambda: 1, "child")

    @app.task(takes_context=True)
    def parent(context: TaskContext, text: str) -> None:
        child.using(transaction=context.transaction).enqueue()
        child.enqueue()

    results = enqueue_until_full(parent, lambda: random_text(30_000))
    assert results.pop().cancel()
    assert len(results) > 50

    for result in results:
        assert deliver(app, result) is None
        assert result.status == "SUCCESSFUL"
    assert app.run_due() == 2 * len(results)


def test_only_the_transaction_of_a_task_is_exempt_from_back_pressure(app: Tasks) -> None:
    app.store.alter(max_store_bytes=16 << 20)
    child = declare(app, lambda: 1, "child")

    @app.task(takes_context=True)
    def parent(context: TaskContext) -> None:
        child.using(transaction=context.transaction).enqueue()

    parent.enqueue()
    app.task_store.free_space = 0.99999

    with pytest.raises(StoreFullError), app.store.transaction() as tx:
        child.using(transaction=tx).enqueue()
    assert app.run_due() == 2
    assert app.counts()["SUCCESSFUL"] == 2


def test_expired_arguments_leave_an_unbounded_store(tmp_path: Path, manual_clock: ManualClock) -> None:
    with closing(Tasks(tmp_path / "jobs.klite", result_ttl=TTL)) as app:
        app.task(mail).enqueue(random_text(15_000))
        app.store.compact()

        app.run_due()
        manual_clock.advance(60)

        assert list(app.store.topic("tasks.arguments").read()) == []

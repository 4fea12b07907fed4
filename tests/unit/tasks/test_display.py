"""A `get` that has timed out, and `tasks show`, say what a task is waiting for."""

import re
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest

from kafkalite import Defer, RetryAfter
from kafkalite.tasks import TaskResult, Tasks, display
from kafkalite.tasks.queues import Subscription
from tests.unit.tasks.kit import declare, deliver, lose_worker, redeployed, throw


def waiting_for(app: Tasks, result: TaskResult[Any]) -> str:
    cause: str = display.describe_fully(app.task_store, result.state)["waiting_for"]
    with pytest.raises(TimeoutError) as timeout:
        result.get(0)
    assert str(timeout.value).endswith(f"is waiting for {cause}")
    return cause


@pytest.fixture
def worker(app: Tasks) -> Iterator[None]:
    """A member of the tasks' group, which reads only the default queue."""
    with Subscription(app.task_store.topics, ["default"], finds_queues=False).group() as group:
        group.poll(0)
        yield


def test_a_task_waits_for_a_worker(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    assert re.match(r"a worker .*queue 'default'", waiting_for(app, result))

    lose_worker(app, result)
    assert f"{result.state.worker_ids[0]} has died" in waiting_for(app, result)


@pytest.mark.usefixtures("worker")
def test_a_task_waits_for_its_turn_only_if_its_queue_has_workers(app: Tasks) -> None:
    task = declare(app, lambda: 1)

    assert re.match(r"its turn .*queue 'default'", waiting_for(app, task.enqueue()))
    assert re.match(r"a worker .*queue 'mail'", waiting_for(app, task.using(queue_name="mail").enqueue()))


@pytest.mark.usefixtures("worker")
def test_a_running_task_waits_for_its_code(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()

    lose_worker(app, result)
    cause = waiting_for(app, result)
    assert "code to return" in cause
    assert f"worker {result.state.worker_ids[0]}" in cause

    result.cancel()
    assert waiting_for(app, result).startswith("its code to stop")


def test_a_task_waits_for_its_time(app: Tasks) -> None:
    result = declare(app, lambda: 1).using(run_after=timedelta(days=1)).enqueue()

    assert waiting_for(app, result) == f"its run_after time, {result.state.run_after:%Y-%m-%d %H:%M:%S} UTC"


@pytest.mark.parametrize("error", [RetryAfter(60), Defer(60)])
def test_a_task_waits_for_its_retry(app: Tasks, error: Exception) -> None:
    result = declare(app, lambda: throw(error)).enqueue()

    deliver(app, result)

    assert f"{result.state.retry_at:%H:%M:%S} UTC, after {type(error).__name__}" in waiting_for(app, result)


def test_a_task_waits_for_code_that_can_run_it(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()

    deliver(redeployed(app), result)

    assert re.match(r"a worker .*LookupError.*no task 'job'", waiting_for(app, result))


def test_a_task_that_has_started_since_is_no_longer_blocked(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    deliver(redeployed(app), result)

    lose_worker(app, result)
    assert result.state.reason == ""

    deliver(app, result)
    assert result.state.reason.startswith("WorkerLostError")
    assert re.match(r"a worker .*queue 'default'", waiting_for(app, result))


def test_a_task_waits_for_its_unique_key(app: Tasks) -> None:
    task = declare(app, lambda: 1).using(unique="a")
    holder = task.enqueue()
    lose_worker(app, holder)

    cause = waiting_for(app, task.enqueue())

    assert re.match(rf"task job {holder.id}.*unique key 'a'.*RUNNING", cause)

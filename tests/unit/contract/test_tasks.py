"""Tasks on a file, a server and a replicated store."""

import asyncio
import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.tasks import TaskContext, TaskFailedError, TaskNotFoundError, Tasks
from tests.unit.contract.kit import only
from tests.unit.tasks.kit import declare, errors_of

pytestmark = [only("file", "served", "replicated"), pytest.mark.slow, pytest.mark.real_time]


@pytest.fixture
def app(target: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tasks]:
    monkeypatch.setattr("kafkalite.tasks.app.RECHECK_SECONDS", 3600)  # so only a commit can end a wait
    with contextlib.closing(Tasks(target)) as found:
        yield found


def test_an_event_and_its_task_commit_together(app: Tasks, kafkalite_store: kafkalite.Store) -> None:
    orders, charge = app.store.topic("orders", value=int), declare(app, lambda order: order)
    results = []
    for order in range(2):
        with contextlib.suppress(ZeroDivisionError), app.store.transaction() as tx:
            tx.send(orders, order)
            results += [charge.using(transaction=tx, unique="a").enqueue(order) for _ in range(2)]
            assert (app.run_due(), 1 / order) == (0, 1)
    assert (app.run_due(), results[2].get(), results[3].get(), [one.value for one in orders.read()]) == (1, 1, 1, [1])
    with pytest.raises(TaskNotFoundError):
        results[0].get()
    with kafkalite_store.transaction() as tx, pytest.raises(ConfigError):
        charge.using(transaction=tx).enqueue(2)


def test_a_step_commits_once_after_a_failure_and_a_conflict(app: Tasks) -> None:
    totals, attempts = app.store.topic("totals", key=str, value=int, key_index=True), []
    ship = declare(app, lambda: None)

    @app.task(takes_context=True, retries=1, backoff=0)
    async def add(context: TaskContext) -> None:
        attempts.append(context.attempt)
        before = context.transaction.get(totals, "a")
        context.transaction.send(totals, before.value + 1 if before else 1, key="a")
        await ship.using(transaction=context.transaction).aenqueue()
        assert len(attempts) > 1
        if len(attempts) == 2:
            totals.append(10, key="a")

    result = add.enqueue()
    app.run_due()
    assert (attempts, errors_of(result), [one.value for one in totals.read()]) == (
        [1, 2, 2],
        ["AssertionError"],
        [10, 11],
    )
    assert [one.status for one in app.task_store.find(name="job")] == ["SUCCESSFUL"]


def test_priorities_cancel_and_retry(app: Tasks) -> None:
    calls: list[int] = []
    task = declare(app, lambda number, padding="": calls.append(number))
    for priority in (-1, 0, 1, 2):
        task.using(priority=priority).enqueue(priority)
    later = task.using(run_after=timedelta(days=1)).enqueue(9, "x" * 1000)
    assert (app.run_due(), calls, later.cancel()) == (4, [1, 2, 0, -1], True)
    with pytest.raises(TaskFailedError, match="canceled"):
        later.get()
    assert app.task_store.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 4, "FAILED": 1}
    assert (app.task_store.retry(later.id), app.run_due(), calls[-1], later.cancel()) == (later.id, 1, 9, False)


def test_a_commit_wakes_those_who_wait(app: Tasks) -> None:
    task = declare(app, lambda number: number)

    async def wait() -> list[int]:
        async with app.astore.transaction() as tx:
            results = [await task.using(transaction=tx).aenqueue(number) for number in range(40)]
        waiting = asyncio.gather(*(one.aget() for one in results))
        with pytest.raises(TimeoutError, match="is a worker running"):
            await results[0].aget(0.05)
        assert await (await task.aenqueue(0)).acancel()
        await asyncio.to_thread(app.run_due)
        return await waiting

    with ThreadPoolExecutor() as threads:
        blocked = threads.submit(task.enqueue(7).get)
        for _ in range(2):  # Flask has an event loop for each request
            assert asyncio.run(wait()) == list(range(40))
        assert blocked.result() == 7

"""Tasks on a file, a server and a replicated store."""

import asyncio
import contextlib
import contextvars
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.tasks import TaskContext, TaskFailedError, TaskNotFoundError, Tasks, unique_keys
from tests.unit.contract.kit import only
from tests.unit.tasks.kit import declare, deliver, errors_of

pytestmark = [only("file", "served", "replicated"), pytest.mark.real_time]


@pytest.fixture
def app(target: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Tasks]:
    monkeypatch.setattr("kafkalite.tasks.result.RECHECK_SECONDS", 3600)  # so only a commit can end a wait
    with contextlib.closing(Tasks(target)) as app:
        yield app


def test_an_event_and_its_task_commit_together(app: Tasks, kafkalite_store: kafkalite.Store) -> None:
    orders = app.store.topic("orders", value=int)
    charge = declare(app, lambda order: order)

    # Each transaction enqueues the same unique task twice. That of order 0 is aborted, and that of order 1 commits.
    results_by_order = {}
    for order in range(2):
        with contextlib.suppress(ZeroDivisionError), app.store.transaction() as tx, app.store.autocommit():
            tx.send(orders, order)
            results_by_order[order] = [charge.using(transaction=tx, unique="a").enqueue(order) for _ in range(2)]
            assert app.run_due() == 0
            if order == 0:
                raise ZeroDivisionError

    run_count = app.run_due()

    assert run_count == 1
    assert [result.get() for result in results_by_order[1]] == [1, 1]
    assert [record.value for record in orders.read()] == [1]
    with pytest.raises(TaskNotFoundError):
        results_by_order[0][0].get()

    # A transaction of another store cannot enqueue the task.
    with kafkalite_store.transaction() as tx, pytest.raises(ConfigError):
        charge.using(transaction=tx).enqueue(2)


def test_a_step_commits_once_after_a_failure_and_a_conflict(app: Tasks) -> None:
    totals = app.store.topic("totals", key=str, value=int, key_index=True)
    attempts = []
    ship = declare(app, lambda: None)

    @app.task(takes_context=True, retries=1, backoff=0)
    async def add(context: TaskContext) -> None:
        attempts.append(context.attempt)
        previous = context.transaction.get(totals, "a")
        total = previous.value + 1 if previous else 1
        context.transaction.send(totals, total, key="a")
        await ship.using(transaction=context.transaction).aenqueue()

        assert len(attempts) > 1  # the first call fails on purpose
        if len(attempts) == 2:
            # Outside the task's context, this is another writer, so the second call's commit has a conflict.
            contextvars.Context().run(totals.append, 10, key="a")

    result = add.enqueue()
    app.run_due()

    assert attempts == [1, 2, 2]  # a conflict uses no attempt
    assert errors_of(result) == ["AssertionError"]
    assert [record.value for record in totals.read()] == [10, 11]
    assert [state.status for state in app.task_store.find(name="job")] == ["SUCCESSFUL"]  # `ship` was enqueued once


def test_priorities_cancel_and_retry(app: Tasks) -> None:
    calls: list[int] = []
    task = declare(app, lambda number, padding="": calls.append(number))
    for priority in (-1, 0, 1, 2):
        task.using(priority=priority).enqueue(priority)
    later = task.using(run_after=timedelta(days=1)).enqueue(9, "x" * 1000)

    run_count = app.run_due()
    assert run_count == 4
    assert calls == [1, 2, 0, -1]  # only the sign of a priority counts

    assert later.cancel() is True
    with pytest.raises(TaskFailedError, match="canceled"):
        later.get()
    assert app.task_store.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 4, "FAILED": 1}

    retried_id = app.task_store.retry(later.id)
    run_count = app.run_due()
    assert retried_id == later.id
    assert run_count == 1
    assert calls[-1] == 9
    assert later.cancel() is False  # the task has finished


def test_a_commit_wakes_those_who_wait(app: Tasks) -> None:
    task = declare(app, lambda number: number)

    async def wait() -> list[int]:
        async with app.astore.transaction() as tx:
            results = [await task.using(transaction=tx).aenqueue(number) for number in range(40)]
        all_values = asyncio.gather(*(result.aget() for result in results))

        with pytest.raises(TimeoutError, match="is a worker running"):
            await results[0].aget(0.05)

        extra_result = await task.aenqueue(0)
        assert await extra_result.acancel()

        await asyncio.to_thread(app.run_due)
        return await all_values

    with ThreadPoolExecutor() as threads:
        blocking_get = threads.submit(task.enqueue(7).get)
        for _ in range(2):  # Flask has an event loop for each request
            assert asyncio.run(wait()) == list(range(40))
        assert blocking_get.result() == 7


@pytest.mark.parametrize("does_other_finish", [False, True])
def test_others_may_use_a_unique_key_that_a_running_task_has_enqueued(app: Tasks, does_other_finish: bool) -> None:
    index = declare(app, lambda source: source, "index").using(unique="a")
    run_ids = []

    @app.task(takes_context=True)
    def edit(context: TaskContext) -> str:
        run_ids.append(context.id)
        own = index.using(transaction=context.transaction).enqueue("own")
        other = index.enqueue("other")
        if does_other_finish:
            deliver(app, other)
        return own.id

    result = edit.enqueue()
    app.run_due()

    assert run_ids == [result.id]
    assert index.get_result(result.get(0)).get(0) == ("own" if does_other_finish else "other")
    assert app.counts()["READY"] == 0


def test_a_holder_that_runs_just_before_the_commit_does_not_stand_in(
    app: Tasks, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = declare(app, lambda number: number).using(unique="a")
    holder = task.enqueue(1)
    claim = unique_keys.claim

    def claim_and_run_holder(*arguments: Any) -> Any:
        substitute = claim(*arguments)
        deliver(app, holder)
        return substitute

    monkeypatch.setattr(unique_keys, "claim", claim_and_run_holder)
    with app.store.transaction() as tx:
        result = task.using(transaction=tx).enqueue(2)
        early_id = result.id

    assert result.id == early_id
    assert app.run_due() == 1
    assert result.get(0) == 2


def test_an_asyncio_transaction_resolves_a_unique_key_at_its_commit(app: Tasks) -> None:
    task = declare(app, lambda number: number).using(unique="a")

    async def enqueue_and_wait() -> None:
        async with app.astore.transaction() as tx:
            result = await task.using(transaction=tx).aenqueue(1)
            alias = app.get_result(result.id)
            with app.astore.autocommit():
                holder = await task.aenqueue(2)

        assert result.id == holder.id
        with pytest.raises(TimeoutError, match=holder.id):
            await alias.aget(0)

        value, run_count = await asyncio.gather(alias.aget(), asyncio.to_thread(app.run_due))
        assert value == 2
        assert run_count == 1

    asyncio.run(enqueue_and_wait())


def test_a_task_that_is_canceled_while_it_runs_commits_nothing(app: Tasks) -> None:
    ledger = app.store.topic("ledger")
    ship = declare(app, lambda: None)

    @app.task(takes_context=True)
    def book(context: TaskContext) -> None:
        context.transaction.send(ledger, b"booked")
        ship.using(transaction=context.transaction, unique="a").enqueue()
        (running,) = app.find("RUNNING")
        app.get_result(running.id).cancel()

    result = book.enqueue()
    app.run_due()

    assert errors_of(result) == ["TaskCanceledError"]
    assert list(ledger.read()) == []
    assert app.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": 1}

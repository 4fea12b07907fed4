"""Unique keys, expiration, listing, and what they cost."""

import base64
import contextlib
import os
from datetime import timedelta
from typing import Any

import pytest

from kafkalite import StoreFullError
from kafkalite.tasks import TaskContext, TaskNotFoundError, Tasks, task_store
from kafkalite.tasks.state import decode, now
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import declare, deliver, lose_worker

DAY = 86400


def test_a_unique_task_waits_for_the_one_that_has_started(app: Tasks) -> None:
    task = declare(app, lambda: 1).using(unique="a")
    first = task.enqueue()
    others = task.using(unique="").enqueue(), declare(app, lambda: 1, "other").using(unique="a").enqueue()
    assert task.enqueue().id == first.id not in [one.id for one in others]
    lose_worker(app, first)
    assert (canceled := task.enqueue()).cancel()
    second = task.enqueue()
    assert len({first.id, canceled.id, second.id}) == 3
    assert task.enqueue().id == app.task_store.retry(canceled.id) == second.id
    for _ in range(2):  # while the first one is RUNNING, and READY again
        assert deliver(app, second)
        deliver(app, first)
    lose_worker(app, second)
    assert app.task_store.retry(canceled.id) == canceled.id
    assert deliver(app, canceled, generation=1)
    deliver(app, second)
    assert app.run_due() == 4
    assert not list(app.task_store.topics.keys.items())


def test_only_finished_tasks_expire_and_their_arguments_with_them(app: Tasks, manual_clock: ManualClock) -> None:
    task, tasks = declare(app, lambda text: len(text)), app.task_store  # noqa: PLW0108
    done, failed, retried, waiting = (task.enqueue("x" * 1000) for _ in range(4))
    assert (deliver(app, done), failed.cancel(), retried.cancel()) == (None, True, True)
    manual_clock.suspend(6 * DAY)
    assert (tasks.retry(retried.id), done.get(), tasks.retry(done.id)) == (retried.id, 1000, None)
    manual_clock.suspend(2 * DAY)
    manual_clock.advance(10)
    for result in (done, failed):
        with pytest.raises(TaskNotFoundError):
            result.get()
    assert (tasks.retry(failed.id), tasks.counts()) == (None, {"READY": 2, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": 0})
    app.store.compact()
    assert {one.key for one in tasks.topics.arguments.read() if one.value} == {retried.id.encode(), waiting.id.encode()}
    assert (app.run_due(), retried.get(), waiting.get()) == (2, 1000, 1000)


def test_arguments_are_written_once(app: Tasks) -> None:
    result = declare(app, lambda text: None).enqueue("x" * 1000)
    result.cancel()
    app.task_store.retry(result.id)
    app.run_due()
    assert sum(b"xxxx" in (one.value or b"") for one in app.store.read(app.store.topics())) == 1


def test_listing_filters_and_reads_no_more_than_it_needs(
    app: Tasks, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_store, "PAGE_RECORDS", 3)
    kinds, tasks = [declare(app, lambda n: 1 / n, name) for name in ("shop.size", "shop.resize")], app.task_store
    ids, times, decoded = [], [], []
    for number in range(20):
        times.append(now())
        ids.append(kinds[number % 2].enqueue(number % 5).id)
        app.run_due()
        manual_clock.advance(1)
    assert [one.id for one in tasks.find()] == ids[::-1]
    assert [one.id for one in tasks.find(name="size", since=times[4], until=times[10])] == ids[8:3:-2]
    tasks.retry(ids[0])
    app.run_due()
    tasks.retry(ids[5])

    def counted(*arguments: Any) -> Any:
        decoded.append(state := decode(*arguments))
        return state

    monkeypatch.setattr(task_store, "decode", counted)
    assert [one.id for one in tasks.find("FAILED")] == [ids[0], ids[15], ids[10]]
    assert tasks.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 16, "FAILED": 3}
    assert next(tasks.find("SUCCESSFUL")).id == ids[19]
    assert [one.status for one in decoded].count("SUCCESSFUL") == 1


@pytest.mark.slow
def test_a_backlog_that_fills_the_store_drains(app: Tasks) -> None:
    def large(context: TaskContext, text: str) -> None:
        small.using(transaction=context.transaction).enqueue()
        small.enqueue()

    app.store.alter(max_store_bytes=16 << 20)
    small, task, results = declare(app, lambda: 1, "small"), declare(app, large, takes_context=True), []
    with contextlib.suppress(StoreFullError):
        while True:
            results.append(task.enqueue(base64.b64encode(os.urandom(30_000)).decode()))
    assert results.pop().cancel()
    assert {(deliver(app, one), one.status) for one in results} == {(None, "SUCCESSFUL")}
    assert app.run_due() == 2 * len(results) > 100


def test_canceling_removes_a_task_from_the_schedule(app: Tasks) -> None:
    result = declare(app, lambda: 1).using(run_after=timedelta(days=99), queue_name="mail", priority=-3).enqueue()
    queue = app.store.topic("tasks.queue.mail.low", create=False)
    assert (queue.scheduled_count(), result.cancel(), result.cancel(), queue.scheduled_count()) == (1, True, False, 0)


def test_a_pool_applies_its_ttl_and_compacts_early_only_in_a_bounded_store(app: Tasks) -> None:
    tasks = task_store.TaskStore(app.store, result_ttl=timedelta(seconds=5))
    for bound, lag_ms in ((-1, 60_000), (16 << 20, 0)):
        app.store.alter(max_store_bytes=bound)
        tasks.apply_settings()
        assert tasks.topics.states.settings["min_compaction_lag_ms"] == lag_ms
    assert task_store.TaskStore(app.store).result_ttl == timedelta(seconds=5)


def test_only_a_step_is_exempt_from_back_pressure(app: Tasks) -> None:
    app.store.alter(max_store_bytes=16 << 20)
    child = declare(app, lambda: 1, "child")
    declare(app, lambda it: child.using(transaction=it.transaction).enqueue().id, takes_context=True).enqueue()
    app.task_store.free_space = 0.99999
    with pytest.raises(StoreFullError), app.store.transaction() as tx:
        child.using(transaction=tx).enqueue()
    assert (app.run_due(), app.counts()["SUCCESSFUL"]) == (2, 2)


@pytest.mark.parametrize(("days", "kept"), [(1, 0), (30, 2)])
def test_arguments_expire_by_the_current_ttl(app: Tasks, manual_clock: ManualClock, days: int, kept: int) -> None:
    task = declare(app, lambda text: len(text))  # noqa: PLW0108
    retried, *others = (task.enqueue("x" * 1000) for _ in range(3))
    assert all(one.cancel() for one in (retried, *others))
    (tasks := task_store.TaskStore(app.store, result_ttl=timedelta(days))).apply_settings()
    assert tasks.retry(retried.id) == retried.id
    # An older timestamp would make each tombstone overdue for compaction.
    assert [one.timestamp_ms - one.deliver_at_ms for one in tasks.topics.arguments.scheduled()] == [0, 0]
    for waited, count in ((4 if days < 7 else 8, kept), (30, 0)):
        manual_clock.suspend(waited * DAY)
        manual_clock.advance(10)
        assert len(list(tasks.topics.arguments.items())) == 1 + count
    assert (app.run_due(), retried.get()) == (1, 1000)


def test_a_running_task_cannot_be_canceled(app: Tasks) -> None:
    was_canceled = []
    result = declare(app, lambda: was_canceled.append(result.cancel())).enqueue()

    deliver(app, result)

    assert was_canceled == [False]
    assert result.status == "SUCCESSFUL"

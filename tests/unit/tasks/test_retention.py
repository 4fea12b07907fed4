"""Successful tasks expire after `result_ttl`, and make room earlier in a full store. Failed ones stay."""

import os
from collections.abc import Iterator
from contextlib import closing, suppress
from datetime import timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from kafkalite import StoreFullError
from kafkalite.errors import StorePermissionError
from kafkalite.runtime.noop import always
from kafkalite.tasks import TaskContext, TaskNotFoundError, Tasks, retention
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import id_of
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import DAY, LARGE_TEXT, declare, deliver, lose_worker, random_text


def pass_days(clock: ManualClock, days: int) -> None:
    clock.suspend(days * DAY)
    clock.advance(10)


def apply_ttl(app: Tasks, name: str, days: int) -> TaskStore:
    """Do what the pool of an application with one task does when it starts."""
    tasks = TaskStore(app.store, result_ttl=timedelta(days))
    tasks.apply_settings([name])
    tasks.reschedule_arguments()
    return tasks


def ids_with_arguments(app: Tasks) -> set[str]:
    return set(map(id_of, app.task_store.topics.arguments.items()))


def test_only_successful_tasks_expire_and_their_arguments_with_them(app: Tasks, manual_clock: ManualClock) -> None:
    tasks = app.task_store
    task = declare(app, lambda text: text.count("x"))
    done, failed, waiting = (task.enqueue(LARGE_TEXT) for _ in range(3))
    assert deliver(app, done) is None
    assert failed.cancel()
    apply_ttl(app, "job", days=7)

    manual_clock.suspend(6 * DAY)
    assert done.get() == 1000
    assert tasks.retry(done.id) is None

    pass_days(manual_clock, 2)
    with pytest.raises(TaskNotFoundError):
        done.get()

    pass_days(manual_clock, 400)
    app.store.compact()
    assert tasks.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": 1}
    assert [state.id for state in tasks.find("FAILED")] == [failed.id]
    assert ids_with_arguments(app) == {failed.id, waiting.id}

    assert tasks.retry(failed.id) == failed.id
    assert app.run_due() == 2
    assert failed.get() == waiting.get() == 1000


def test_failed_tasks_expire_with_their_arguments_if_the_user_asks(app: Tasks, manual_clock: ManualClock) -> None:
    task = declare(app, lambda _text: 1)
    old, retried, recent, done = (task.enqueue(LARGE_TEXT) for _ in range(4))
    old.cancel()
    retried.cancel()
    retried.retry()
    app.store.topic("tasks.failed").alter(retention_ms=30 * DAY * 1000)
    apply_ttl(app, "job", days=7)

    pass_days(manual_clock, 31)
    recent.cancel()
    deliver(app, done)
    app.store.compact()
    app.task_store.delete_orphaned_arguments()

    assert [state.id for state in app.find("FAILED")] == [recent.id]
    assert ids_with_arguments(app) == {retried.id, recent.id, done.id}


def test_orphans_are_searched_only_after_a_removal(app: Tasks) -> None:
    declare(app, lambda _text: 1).enqueue(LARGE_TEXT).cancel()
    topics = app.task_store.topics
    topics.results["FAILED"].delete_records(before={0: 1})
    app.task_store.delete_orphaned_arguments()
    assert ids_with_arguments(app) == set()

    with patch.object(type(topics.arguments), "items") as items:
        app.task_store.delete_orphaned_arguments()

    items.assert_not_called()


def test_a_task_that_is_retried_during_the_search_for_orphans_keeps_its_arguments(app: Tasks) -> None:
    task = declare(app, lambda _text: 1)
    removed, retried = (task.enqueue(LARGE_TEXT) for _ in range(2))
    removed.cancel()
    retried.cancel()
    topics = app.task_store.topics
    topics.results["FAILED"].delete_records(before={0: 1})
    get = topics.get

    def retry_between_lookups(topic: Any, key: bytes, tx: Any = None) -> Any:
        record = get(topic, key, tx)
        if topic is topics.states and key == retried.id.encode() and tx is not None and record is None:
            with app.store.autocommit():
                retried.retry()
        return record

    with patch.object(topics, "get", retry_between_lookups):
        retention._delete_orphans(topics, [removed.id.encode(), retried.id.encode()])

    assert retried.status == "READY"
    assert ids_with_arguments(app) == {retried.id}


@pytest.mark.parametrize(("ttl_days", "waited_days", "kept_count"), [(1, 4, 0), (30, 8, 2)])
def test_arguments_expire_by_the_current_ttl(
    app: Tasks, manual_clock: ManualClock, ttl_days: int, waited_days: int, kept_count: int
) -> None:
    task = declare(app, lambda text: text.count("x"))
    for _ in range(2):
        task.enqueue(LARGE_TEXT)
    app.run_due()

    arguments = apply_ttl(app, "job", ttl_days).topics.arguments
    # An older timestamp would make each tombstone overdue for compaction.
    assert [deletion.timestamp_ms - deletion.deliver_at_ms for deletion in arguments.scheduled()] == [0, 0]

    pass_days(manual_clock, waited_days)
    assert len(ids_with_arguments(app)) == kept_count

    pass_days(manual_clock, 30)
    assert ids_with_arguments(app) == set()


def argument_ttl_days(app: Tasks) -> list[float]:
    return [
        (deletion.deliver_at_ms - int(dict(deletion.headers)["finished_ms"] or b"")) / 1000 / DAY
        for deletion in app.task_store.topics.arguments.scheduled()
    ]


@pytest.mark.parametrize("final_days", [3, 7])
def test_a_new_ttl_applies_at_once_and_the_arguments_follow_in_resumable_steps(
    app: Tasks, monkeypatch: pytest.MonkeyPatch, final_days: int
) -> None:
    task = declare(app, lambda _text: 1, "job")
    for _ in range(3):
        task.enqueue(LARGE_TEXT)
    app.run_due()
    tasks = TaskStore(app.store, result_ttl=timedelta(3))

    tasks.apply_settings(["job"])
    assert tasks.topics.retention() == timedelta(3)
    assert argument_ttl_days(app) == [7, 7, 7]

    monkeypatch.setattr(retention, "DELETIONS_PER_COMMIT", 2)
    tasks.reschedule_arguments(should_stop=always)
    assert argument_ttl_days(app) == [3, 3, 7]

    apply_ttl(app, "job", final_days)
    assert argument_ttl_days(app) == [final_days] * 3


def test_a_deletion_that_is_gone_during_a_change_of_the_ttl_is_not_scheduled_again(app: Tasks) -> None:
    task = declare(app, lambda _text: 1)
    for _ in range(2):
        task.enqueue(LARGE_TEXT)
    app.run_due()
    arguments = app.task_store.topics.arguments
    deletions = list(arguments.scheduled())
    arguments.cancel(deletions[0].schedule_id)

    with patch.object(type(arguments), "scheduled", return_value=iter(deletions)):
        apply_ttl(app, "job", days=3)

    assert argument_ttl_days(app) == [3]


def test_a_shorter_ttl_does_not_delete_the_results_of_another_application(
    app: Tasks, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    result = declare(app, lambda _text: 1, "invoice").enqueue(LARGE_TEXT)
    app.run_due()

    apply_ttl(app, "thumbnail", days=1)
    pass_days(manual_clock, 6)
    app.store.compact()

    assert result.get() == 1
    assert app.task_store.arguments(result.state) is not None
    assert "because invoice" in caplog.text


def test_a_task_keeps_its_arguments_if_another_application_cancels_it(app: Tasks, manual_clock: ManualClock) -> None:
    result = declare(app, lambda _text: 1).enqueue(LARGE_TEXT)

    TaskStore(app.store, result_ttl=timedelta(days=1)).cancel(result.id)
    pass_days(manual_clock, 2)

    assert result.retry() is not None


def test_a_longer_ttl_lapses_with_its_last_result(app: Tasks, manual_clock: ManualClock) -> None:
    apply_ttl(app, "invoice", days=30)

    manual_clock.suspend(30 * DAY)
    assert apply_ttl(app, "thumbnail", days=1).topics.retention() == timedelta(30)

    manual_clock.suspend(DAY)
    assert apply_ttl(app, "thumbnail", days=1).topics.retention() == timedelta(1)


def test_an_application_shortens_its_own_ttl_with_a_warning(app: Tasks, caplog: pytest.LogCaptureFixture) -> None:
    apply_ttl(app, "invoice", days=30)

    apply_ttl(app, "invoice", days=1)

    assert TaskStore(app.store).topics.result_ttl == timedelta(1)
    assert "result_ttl has changed" in caplog.text


# A full store

MAX_DELETED_PER_WRITE = 24
"""Eight of these tests' results are deleted at a time, and the store holds about 70."""


def largest_drop(counts: list[int]) -> int:
    return max(before - after for before, after in pairwise(counts))


@pytest.fixture
def bounded(layout: Path | str) -> Iterator[Tasks]:
    with closing(Tasks(layout, config={"max_store_bytes": 16 << 20, "durability": "none"})) as app:
        yield app


def fill(app: Tasks) -> None:
    """Use the remaining space for a topic that has nothing to do with tasks."""
    filler = app.store.topic("filler")
    for size in (100_000, 3000, 100):
        with suppress(StoreFullError):
            while True:
                filler.append(os.urandom(size))


@pytest.mark.parametrize("uses_transaction", [False, True])
def test_the_oldest_results_make_room_for_new_ones(
    bounded: Tasks, caplog: pytest.LogCaptureFixture, uses_transaction: bool
) -> None:
    ledger = bounded.store.topic("ledger")
    run_ids = []

    def render(context: TaskContext) -> str:
        run_ids.append(context.id)
        if uses_transaction:
            context.transaction.send(ledger, b"rendered")
        return random_text(100_000)

    task = declare(bounded, render, takes_context=True)
    failed, *results = (task.enqueue() for _ in range(90))
    failed.cancel()

    kept_counts = []
    for result in results:
        assert deliver(bounded, result) is None
        kept_counts.append(bounded.counts()["SUCCESSFUL"])

    assert run_ids == [result.id for result in results]
    assert 0 < largest_drop(kept_counts) < MAX_DELETED_PER_WRITE
    assert results[-1].get()
    assert failed.status == "FAILED"
    assert "oldest successful results" in caplog.text
    with pytest.raises(TaskNotFoundError, match=r"result is gone.*full store"):
        results[0].get()


@pytest.mark.parametrize(("argument_bytes", "result_bytes"), [(0, 100_000), (100_000, 0)])
@pytest.mark.parametrize("is_like_large_store", [False, True])
def test_the_oldest_results_make_room_for_new_tasks(
    bounded: Tasks, monkeypatch: pytest.MonkeyPatch, argument_bytes: int, result_bytes: int, is_like_large_store: bool
) -> None:
    if is_like_large_store:
        monkeypatch.setattr("kafkalite.storage.cleaner.cleaner.MAX_INLINE_BOUND", 0)
        monkeypatch.setattr("kafkalite.storage.cleaner.cleaner.MAX_INLINE_ROWS", 0)
    task = declare(bounded, lambda _text: random_text(result_bytes))

    kept_counts = []
    for _ in range(100):
        assert deliver(bounded, task.enqueue(random_text(argument_bytes))) is None
        kept_counts.append(bounded.counts()["SUCCESSFUL"])

    assert 0 < largest_drop(kept_counts) < MAX_DELETED_PER_WRITE


def test_a_client_that_may_not_clean_does_not_delete_all_results(bounded: Tasks) -> None:
    task = declare(bounded, lambda _text: 1)

    with patch.object(type(bounded.store), "compact", side_effect=StorePermissionError), suppress(StoreFullError):
        for _ in range(100):
            deliver(bounded, task.enqueue(random_text(100_000)))

    assert bounded.counts()["SUCCESSFUL"] > 40


def test_large_arguments_make_room_for_a_result(bounded: Tasks) -> None:
    result = declare(bounded, lambda: random_text(100_000), "render").enqueue()
    task = declare(bounded, lambda _text: 1)
    for _ in range(36):
        deliver(bounded, task.enqueue(random_text(100_000)))
    fill(bounded)

    assert deliver(bounded, result) is None

    assert 36 - MAX_DELETED_PER_WRITE < bounded.counts()["SUCCESSFUL"] < 36


def test_tasks_can_be_canceled_in_a_full_store_without_results(bounded: Tasks) -> None:
    task = declare(bounded, lambda: 1)
    ready, running = (task.enqueue() for _ in range(2))
    lose_worker(bounded, running)
    fill(bounded)

    assert ready.cancel()
    assert running.cancel()

    assert deliver(bounded, running) is None
    assert bounded.counts()["FAILED"] == 2


def test_small_results_are_not_deleted_for_a_backlog(bounded: Tasks) -> None:
    task = declare(bounded, lambda _text: 1)
    result = task.enqueue("")
    deliver(bounded, result)

    with suppress(StoreFullError):
        while True:
            task.enqueue(random_text(100_000))

    assert result.get() == 1


def test_a_stopping_pool_does_not_wait_for_space(
    bounded: Tasks, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def render() -> str:
        fill(bounded)
        return random_text(1_000_000)

    monkeypatch.setattr("kafkalite.tasks.runner.is_pool_stopping", lambda: True)
    result = declare(bounded, render).enqueue()

    assert deliver(bounded, result)
    assert not result.state.is_finished
    assert "is dropped" in caplog.text


def test_a_task_that_cannot_fit_deletes_no_results(tmp_path: Path) -> None:
    with closing(Tasks(tmp_path / "jobs.klite", config={"max_store_bytes": 8 << 20})) as app:
        task = declare(app, lambda _text: random_text(100_000))
        for _ in range(10):
            task.enqueue("")
        app.run_due()

        with pytest.raises(StoreFullError):
            task.enqueue(random_text(3_000_000))

        assert app.counts()["SUCCESSFUL"] == 10

"""Listing and canceling tasks, and what is stored for them."""

from datetime import timedelta
from typing import Any

import pytest

from kafkalite.tasks import Tasks, TaskState, topics
from kafkalite.tasks.state import decode, now
from kafkalite.tasks.task_store import TaskStore
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import LARGE_TEXT, declare, deliver, lose_worker


@pytest.mark.parametrize("first_text", ["small", LARGE_TEXT], ids=["small", "large"])
@pytest.mark.parametrize("second_text", ["other", LARGE_TEXT], ids=["small", "large"])
def test_a_task_stands_in_for_another_of_its_own_transaction(app: Tasks, first_text: str, second_text: str) -> None:
    task = declare(app, lambda text: None)

    with app.store.transaction() as tx:
        first = task.using(transaction=tx, unique="key").enqueue(first_text)
        second = task.using(transaction=tx, unique="key").enqueue(second_text)

    assert second.id == first.id
    assert app.counts()["READY"] == 1


def test_arguments_are_written_once(app: Tasks) -> None:
    result = declare(app, lambda text: None).enqueue(LARGE_TEXT)

    result.cancel()
    result.retry()
    app.run_due()

    copies = [record for record in app.store.read(app.store.topics()) if b"xxxx" in (record.value or b"")]
    assert len(copies) == 1


@pytest.mark.quick
def test_listing_filters_and_reads_no_more_than_it_needs(
    app: Tasks, manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topics, "PAGE_RECORDS", 3)
    tasks = [declare(app, lambda divisor: 1 / divisor, name) for name in ("shop.size", "shop.resize")]
    ids = []
    times = []
    for number in range(20):
        times.append(now())
        ids.append(tasks[number % 2].enqueue(number % 5).id)
        app.run_due()
        manual_clock.advance(1)

    assert [state.id for state in app.find()] == ids[::-1]
    assert [state.id for state in app.find(name="size", since=times[4], until=times[10])] == [ids[8], ids[6], ids[4]]

    # Every fifth task has failed. One of those fails again, and one becomes READY.
    app.task_store.retry(ids[0])
    app.run_due()
    app.task_store.retry(ids[5])
    decoded_statuses = []

    def recording_decode(*arguments: Any) -> TaskState:
        state = decode(*arguments)
        decoded_statuses.append(state.status)
        return state

    monkeypatch.setattr(topics, "decode", recording_decode)
    assert [state.id for state in app.find("FAILED")] == [ids[0], ids[15], ids[10]]
    assert app.counts() == {"READY": 1, "RUNNING": 0, "SUCCESSFUL": 16, "FAILED": 3}
    assert next(app.find("SUCCESSFUL")).id == ids[19]
    assert decoded_statuses.count("SUCCESSFUL") == 1


def test_canceling_removes_a_task_from_the_schedule(app: Tasks) -> None:
    result = declare(app, lambda: 1).using(run_after=timedelta(days=99), queue_name="mail", priority=-3).enqueue()
    queue = app.store.topic("tasks.queue.mail.low", create=False)
    assert queue.scheduled_count() == 1

    assert result.cancel()

    assert queue.scheduled_count() == 0
    assert not result.cancel()


def test_a_canceled_task_is_running_until_its_code_has_stopped(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    lose_worker(app, result)
    assert not app.task_store.cancel(result.id, if_running=False)

    assert result.cancel()

    assert result.status == "RUNNING"
    assert result.state.is_canceled
    assert not result.cancel()
    assert result.retry() is None

    deliver(app, result)
    assert result.retry()
    assert app.run_due() == 1
    assert result.get(0) == 1


def test_a_pool_applies_its_ttl_and_compacts_early_only_in_a_bounded_store(app: Tasks) -> None:
    tasks = TaskStore(app.store, result_ttl=timedelta(seconds=5))

    for max_store_bytes, lag_ms in ((-1, 60_000), (16 << 20, 0)):
        app.store.alter(max_store_bytes=max_store_bytes)
        tasks.apply_settings(["job"])
        assert tasks.topics.states.settings["min_compaction_lag_ms"] == lag_ms

    assert TaskStore(app.store).topics.result_ttl == timedelta(seconds=5)


def test_a_plain_task_needs_no_transaction(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    job = declare(app, lambda: 7)
    deliver(app, job.enqueue())  # This opens the topics.
    monkeypatch.setattr("kafkalite.Transaction.__init__", None)

    result = job.enqueue()
    deliver(app, result)

    assert result.get(0) == 7

"""Unique keys: when an existing task absorbs a new one, and when the new one must wait.

`contract/test_tasks.py` covers transactions.
"""

import pytest

from kafkalite import OffsetConflictError
from kafkalite.tasks import Tasks
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import DAY, LARGE_TEXT, declare, deliver, entries, lose_worker, redeployed


def test_a_waiting_task_stands_in_for_those_with_its_name_and_key(app: Tasks) -> None:
    task = declare(app, lambda: 1).using(unique="a")

    first = task.enqueue()

    assert task.using(unique="").enqueue().id != first.id
    assert declare(app, lambda: 1, "other").using(unique="a").enqueue().id != first.id
    assert task.enqueue().id == first.id


def test_a_unique_task_waits_for_the_one_that_has_started(app: Tasks) -> None:
    task = declare(app, lambda: 1).using(unique="a")
    first = task.enqueue()
    lose_worker(app, first)
    canceled = task.enqueue()
    assert canceled.cancel()

    second = task.enqueue()
    assert len({first.id, canceled.id, second.id}) == 3
    assert task.enqueue().id == second.id
    assert app.task_store.retry(canceled.id) == second.id

    for status in ("RUNNING", "READY"):
        assert first.status == status
        assert deliver(app, second)
        deliver(app, first)

    lose_worker(app, second)
    assert app.task_store.retry(canceled.id) == canceled.id
    assert deliver(app, canceled, generation=1)

    deliver(app, second)
    assert app.run_due() == 2
    assert entries(app, "unique") == []


@pytest.mark.parametrize("text", ["small", LARGE_TEXT], ids=["small", "large"])
def test_a_task_with_outdated_arguments_does_not_stand_in(app: Tasks, text: str) -> None:
    outdated = declare(redeployed(app), lambda old_name: 1).using(unique="a").enqueue(text)
    task = declare(app, lambda new_name: 2).using(unique="a")

    result = task.enqueue(text)

    assert result.id != outdated.id
    assert task.enqueue(text).id == result.id
    assert deliver(app, result) is None
    assert outdated.status == "READY"


def test_a_task_in_a_removed_queue_does_not_stand_in(app: Tasks) -> None:
    outdated = declare(redeployed(app), lambda: 1, queue_name="old").using(unique="a").enqueue()

    result = declare(app, lambda: 1).using(unique="a").enqueue()

    assert result.id != outdated.id


@pytest.mark.parametrize("text", ["small", LARGE_TEXT], ids=["small", "large"])
def test_a_blocked_task_stands_in_only_for_the_same_call(app: Tasks, text: str) -> None:
    task = declare(app, lambda _text: 1).using(unique="a")
    blocked = task.enqueue(text)

    deliver(redeployed(app), blocked)

    assert task.enqueue(text).id == blocked.id
    assert task.enqueue(text.upper()).id != blocked.id


def test_a_blocked_task_does_not_delay_its_successor(app: Tasks) -> None:
    task = declare(app, lambda: 1).using(unique="a")
    first = task.enqueue()
    lose_worker(app, first)
    second = task.enqueue()

    for _ in range(2):
        deliver(redeployed(app), first)

    assert first.state.is_blocked
    assert deliver(app, second) is None


@pytest.mark.parametrize("does_replaced_start", [False, True])
def test_a_replaced_task_never_runs_beside_its_replacement(app: Tasks, does_replaced_start: bool) -> None:
    task = declare(app, lambda number: number).using(unique="a")
    replaced = task.enqueue(1)
    deliver(redeployed(app), replaced)
    replacement = task.enqueue(2)
    running, waiting = (replaced, replacement) if does_replaced_start else (replacement, replaced)

    lose_worker(app, running)

    assert deliver(app, waiting)
    with pytest.raises(OffsetConflictError):
        lose_worker(app, waiting)  # This worker had checked the key before the other task started.

    deliver(app, running)
    assert app.run_due() == 2


def test_only_an_id_that_was_read_before_the_commit_becomes_an_alias(app: Tasks, manual_clock: ManualClock) -> None:
    task = declare(app, lambda: 1).using(unique="a")
    holder = task.enqueue()

    with app.store.transaction() as tx:
        unread = task.using(transaction=tx).enqueue()
        alias = app.get_result(task.using(transaction=tx).enqueue().id)

    assert unread.id == holder.id
    assert len(entries(app, "alias")) == 1
    assert alias.cancel()
    assert holder.state.is_canceled
    assert alias.retry()

    manual_clock.suspend(15 * DAY)
    manual_clock.advance(10)
    assert entries(app, "alias") == []

"""What follows from each outcome of an attempt."""

import asyncio
import json
import os
from datetime import timedelta
from typing import Any

import pytest

from kafkalite import Backoff, Defer, DoNotRetry, KafkaTimeoutError, OutcomeUnknownError, RetryAfter, StoreFullError
from kafkalite.errors import TransactionStateError
from kafkalite.tasks import TaskContext, Tasks, pool
from kafkalite.tasks.runner import RECONNECT_SECONDS
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import declare, deliver, errors_of, lose_worker, redeployed, throw


def test_retries_follow_the_backoff_and_keep_each_traceback(
    app: Tasks, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    options = {"retries": 2, "backoff": Backoff(2, 3, jitter=0), "takes_context": True}
    result = declare(app, lambda context: throw(KeyError(context.attempt)), "job", **options).enqueue()
    for seconds in (2, 6):
        assert [deliver(app, result), deliver(app, result)] == pytest.approx([seconds] * 2, abs=0.01)  # not early
        manual_clock.advance(seconds + 0.01)
    assert (deliver(app, result), result.status) == (None, "FAILED")
    assert [one.traceback.splitlines()[-1] for one in result.state.errors] == [f"KeyError: {n}" for n in (1, 2, 3)]
    assert f"task job {result.id} failed, attempt 2 of 3" in caplog.text


@pytest.mark.parametrize(
    ("error", "retries", "seconds", "failures"),
    [
        (RetryAfter(7), 1, 7, 1), (RetryAfter(7), 0, None, 1), (Defer(7), 0, 7, 0), (DoNotRetry(), 3, None, 1),
        (ExceptionGroup("", [RetryAfter(1), RetryAfter(9)]), 1, 9, 1), (SystemExit(1), 0, None, 1),
        (KeyboardInterrupt(), 0, None, 1), (ValueError("\ud800" * 99_999), 0, None, 1),
        (KafkaTimeoutError(), 0, 0.5, 0), (ExceptionGroup("", [KafkaTimeoutError()]), 0, 0.5, 0),
        (ExceptionGroup("", [KafkaTimeoutError(), KeyError()]), 0, None, 1),
    ],
)  # fmt: skip
@pytest.mark.parametrize("is_async", [False, True])
def test_exceptions_mean_what_they_mean_in_a_pool(
    app: Tasks, error: BaseException, retries: int, seconds: float | None, failures: int, is_async: bool
) -> None:
    async def fail() -> None:
        raise error

    result = declare(app, fail if is_async else lambda: throw(error), retries=retries).enqueue()
    assert deliver(app, result) == pytest.approx(seconds, abs=0.01)
    state = result.state
    assert state.status == ("READY" if seconds else "FAILED")
    assert state.failures == len(state.errors) == len(state.worker_ids) == failures


def test_lost_workers_have_their_own_limit(app: Tasks) -> None:
    task = declare(app, lambda context: context.attempt, takes_context=True)
    for count, status in ((4, "SUCCESSFUL"), (5, "FAILED")):
        result = task.enqueue()
        for _ in range(count):
            lose_worker(app, result)
            deliver(app, result)
        assert (deliver(app, result), result.status, errors_of(result)) == (None, status, ["WorkerLostError"] * count)
        assert result.state.failures == 0


def test_a_start_whose_response_was_lost_counts_for_nothing(app: Tasks) -> None:
    runner = lose_worker(app, result := declare(app, lambda: 1).enqueue())
    assert (deliver(runner, result), deliver(runner, result)) == (0, None)
    assert (result.get(), errors_of(result), len(result.state.worker_ids)) == (1, [], 1)


def test_a_timeout_uses_up_an_attempt(app: Tasks, manual_clock: ManualClock) -> None:
    async def wait() -> None:
        manual_clock.jump(1)
        await asyncio.Event().wait()

    killed = declare(app, lambda: 1, timeout=1, retries=1, backoff=0).enqueue()
    for pid in (os.getpid(), os.getpid() + 1, os.getpid()):
        lose_worker(app, killed)
        pool._mark_timed_out(app.task_store, f"task job {killed.id}", pid, "the stack")
        deliver(app, killed)
    assert (killed.status, errors_of(killed)) == ("FAILED", ["TaskTimeoutError", "WorkerLostError", "TaskTimeoutError"])
    deliver(app, canceled := declare(app, wait, "wait", timeout=0.001).enqueue())
    assert errors_of(canceled) == ["TaskTimeoutError"]
    assert "Event().wait()" in canceled.state.errors[0].traceback


@pytest.mark.parametrize("count", [1, 2])
def test_a_task_that_a_worker_cannot_run_stays_ready(app: Tasks, manual_clock: ManualClock, count: int) -> None:
    def typed(value: str) -> None: ...

    task, old = declare(app, lambda value: value), [redeployed(app, max_blocked_time=timedelta(0, 9)) for _ in range(3)]
    declare(old[1], lambda other: None)
    declare(old[2], typed)
    for worker, reason in zip(old, ("no task 'job'", "unexpected keyword", "does not match"), strict=True):
        saved, abandoned = task.enqueue(1), task.enqueue(2)
        for result in (saved, abandoned) * 7:
            assert deliver(worker, result, count=count)
        assert (saved.status, saved.state.started_at, reason in saved.state.reason) == ("READY", None, True)
        manual_clock.advance(10)
        assert (deliver(app, saved), saved.get(), errors_of(saved), saved.state.reason) == (None, 1, [], "")
        assert (deliver(worker, abandoned), abandoned.status) == (None, "FAILED")


def test_a_malformed_state_fails_only_its_task(app: Tasks) -> None:
    task = declare(app, lambda: 1)
    changes: list[Any] = [
        b"\xff", b"[" * 100_000, {"status": "RUNNING"}, {"status": "SUCCESSFUL"}, {"id": "a"}, {"failures": -1},
        {"run_after": "2013-01-01T00:00:00"}, {"schedule_id": "a"}, {"finished_at": "2013-01-01T00:00:00Z"},
    ]  # fmt: skip
    for change in changes:
        result = task.enqueue()
        record = app.task_store.topics.states.get(result.id.encode())
        assert record
        data = change if isinstance(change, bytes) else json.dumps(json.loads(record.value) | change).encode()
        app.task_store.topics.states.append(data, key=record.key)
        assert (result.status, deliver(app, result), errors_of(result)) == ("FAILED", None, ["ValueError"])
    assert app.task_store.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": len(changes)}


@pytest.mark.parametrize("is_other_finished", [False, True])
@pytest.mark.parametrize("outcome", ["step", "plain", "error"])
def test_only_the_current_attempt_can_commit(app: Tasks, outcome: str, is_other_finished: bool) -> None:
    ledger = app.store.topic("ledger", value=int)

    def book(context: TaskContext) -> int:
        number = len(context.state.worker_ids)
        if outcome == "step" or number == 2:
            context.transaction.send(ledger, number)
        if number == 1:  # this worker is paused, and others get its record
            deliver(app, result)
            (deliver if is_other_finished else lose_worker)(app, result)
            assert outcome != "error"
        return number

    result = declare(app, book, takes_context=True).enqueue()
    assert deliver(app, result) is not None
    assert [one.value for one in ledger.read()] == [2] * is_other_finished
    assert (result.status, errors_of(result)) == ("SUCCESSFUL" if is_other_finished else "RUNNING", ["WorkerLostError"])


@pytest.mark.parametrize("is_step", [False, True])
@pytest.mark.parametrize("fault", ["full", "lost request", "lost response"])
def test_an_outcome_survives_a_failed_commit(
    app: Tasks, monkeypatch: pytest.MonkeyPatch, fault: str, is_step: bool
) -> None:
    ledger, calls, left = app.store.topic("ledger"), [], [1, 2]
    real = type(app.store._handle.writer).commit_transaction

    def book(context: TaskContext) -> None:
        calls.append(is_step and context.transaction.send(ledger, b"booked"))

    def commit(*arguments: Any) -> None:
        if not left or fault == "lost response":
            real(*arguments)
        if left and left.pop():
            raise StoreFullError if fault == "full" else OutcomeUnknownError

    result = declare(app, book, takes_context=True).enqueue()
    monkeypatch.setattr(type(app.store._handle.writer), "commit_transaction", commit)
    deliver(app, result)
    assert (result.status, errors_of(result), len(list(ledger.read()))) == ("SUCCESSFUL", [], is_step)
    assert len(calls) == (3 if is_step and fault == "lost request" else 1)


def test_a_conflict_that_never_ends_does_not_occupy_the_worker(app: Tasks) -> None:
    ledger = app.store.topic("ledger")
    task = declare(app, lambda it: not it.transaction.send(ledger, b"", expected_end_offset=7), takes_context=True)
    assert deliver(app, result := task.enqueue())
    assert (result.status, result.state.reason.partition(":")[0]) == ("READY", "OffsetConflictError")


def test_a_step_cannot_be_used_after_its_task(app: Tasks) -> None:
    kept: list[TaskContext] = []
    deliver(app, declare(app, lambda it: kept.append(it), takes_context=True).enqueue())  # noqa: PLW0108
    with pytest.raises(TransactionStateError):
        _ = kept[0].transaction


def test_the_record_of_a_canceled_task_does_not_run_its_retry(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    assert result.cancel()
    assert (repr(result.retry()), result.retry()) == (repr(result), None)
    assert (deliver(app, result, generation=0), result.status) == (None, "READY")
    assert (deliver(app, result, generation=1), result.get(0)) == (None, 1)


def test_many_unknown_tasks_leave_a_worker_time_for_the_others(app: Tasks, manual_clock: ManualClock) -> None:
    task, old, ends = declare(app, lambda: 1), redeployed(app)._runner(), []
    results = [task.enqueue() for _ in range(200)]
    for _ in range(3):
        assert sum((deliver(old, one) or 0) < 3 for one in results) <= 150
        ends.append(app.task_store.topics.states.end_offsets())
        manual_clock.advance(4)
    assert ends[1] == ends[2]


def test_a_timeout_in_an_outage_uses_no_attempt(
    app: Tasks, monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock
) -> None:
    async def wait() -> None:
        manual_clock.jump(1)
        await asyncio.Event().wait()

    killed, canceled = map(declare(app, lambda _: wait(), timeout=0.001).enqueue, range(2))
    monkeypatch.setattr("kafkalite.tasks.task_store.RESPONSE_SECONDS", 0)
    lose_worker(app, killed)
    pool._mark_timed_out(app.task_store, killed.id, os.getpid(), "the stack")
    for result in (killed, canceled):
        deliver(app, result)
        assert (result.status, result.state.failures) == ("READY", 0)


def test_a_worker_whose_store_was_closed_exits(app: Tasks) -> None:
    with pytest.raises(SystemExit):
        deliver(app, declare(app, app.store.close).enqueue())


@pytest.mark.parametrize(("changes", "status"), [(1, "SUCCESSFUL"), (0, "FAILED")])
def test_an_error_after_an_outdated_read_uses_no_attempt(app: Tasks, changes: int, status: str) -> None:
    accounts, left = app.store.topic("accounts", key=str, value=int, key_index=True), [0] * changes
    accounts.append_many([10, 1 - changes], keys=["a", "b"])

    def audit(context: TaskContext) -> None:
        first = context.transaction.get(accounts, "a")
        if left:
            accounts.append_many([left.pop(), 10], keys=["a", "b"])
        second = context.transaction.get(accounts, "b")
        assert sum(one.value for one in (first, second) if one) == 10

    deliver(app, result := declare(app, audit, takes_context=True).enqueue())
    assert (result.status, result.state.failures) == (status, 1 - changes)


@pytest.mark.parametrize(("error", "runs"), [(ValueError(), 4), (DoNotRetry(), 1)])
def test_a_task_that_outdates_its_own_reads_still_fails(app: Tasks, error: Exception, runs: int) -> None:
    orders = app.store.topic("orders", key_index=True)

    def decline(context: TaskContext) -> None:
        context.transaction.get(orders, b"7")
        orders.append(b"declined", key=b"7")
        raise error

    deliver(app, result := declare(app, decline, takes_context=True).enqueue())
    assert (errors_of(result), result.status, orders.end_offsets()) == ([type(error).__name__], "FAILED", {0: runs})


def test_the_kill_for_a_timeout_does_not_count_against_other_tasks(app: Tasks, manual_clock: ManualClock) -> None:
    late, other = declare(app, lambda: 1, timeout=1).enqueue(), declare(app, lambda: 1, "other").enqueue()
    found = app.task_store.unfinished(other.id)
    assert found
    lose_worker(app, late)._start(found)
    pool._mark_timed_out(app.task_store, late.id, os.getpid(), "the stack")
    for result in (late, other, other):
        deliver(app, result)
    assert (errors_of(late), errors_of(other), other.status) == (["TaskTimeoutError"], [], "SUCCESSFUL")
    manual_clock.suspend(2 * 86400)
    manual_clock.advance(10)
    assert not list(app.task_store.topics.keys.items())


@pytest.mark.parametrize("does_send_fail", [False, True])
def test_a_task_succeeds_only_once_its_sends_are_stored(app: Tasks, does_send_fail: bool) -> None:
    output = app.store.topic("out")
    deliveries = []

    def send() -> None:
        deliveries.append(producer.send(output, b"x"))
        if does_send_fail:
            app.store.delete_topic("out")

    with app.store.producer(linger_ms=3_600_000) as producer:
        result = declare(app, send).enqueue()
        deliver(app, result)

        assert deliveries[0].done()
        assert (deliveries[0].exception() is not None) == does_send_fail
        assert result.status == ("READY" if does_send_fail else "SUCCESSFUL")


def test_a_worker_defers_the_redelivery_of_a_task_that_it_is_running(app: Tasks) -> None:
    worker = app._runner()
    attempts = []
    deferrals = []

    def receive_own_record(context: TaskContext) -> None:
        attempts.append(context.attempt)
        if len(attempts) == 1:
            # The second redelivery shows that the first has not made the worker forget the task.
            deferrals.extend(deliver(worker, result, count=count) for count in (2, 3))

    result = declare(app, receive_own_record, takes_context=True).enqueue()

    first_deferral = deliver(worker, result)

    assert first_deferral is None
    assert deferrals == [RECONNECT_SECONDS, RECONNECT_SECONDS]
    assert attempts == [1]
    assert errors_of(result) == []
    assert result.status == "SUCCESSFUL"

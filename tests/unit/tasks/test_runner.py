"""How the task runner handles each outcome of an attempt."""

import asyncio
import json
import logging
from contextvars import Context
from datetime import timedelta
from typing import Any

import pytest

from kafkalite import Backoff, Defer, DoNotRetry, KafkaTimeoutError, OutcomeUnknownError, RetryAfter, StoreFullError
from kafkalite.errors import (
    DeliveryError,
    RecordTooLargeError,
    StorePermissionError,
    TransactionStateError,
    UnknownTopicError,
)
from kafkalite.tasks import TaskContext, Tasks
from kafkalite.tasks.runner import MAX_RERUNS, PAUSE_SECONDS
from kafkalite.workers.failures import PoolFailure
from tests.kit.manual_clock import ManualClock
from tests.unit.tasks.kit import (
    DAY,
    declare,
    deliver,
    entries,
    errors_of,
    lose_worker,
    mark_timed_out,
    redeployed,
    throw,
)


async def hang(clock: ManualClock) -> None:
    clock.jump(1)
    await asyncio.Event().wait()


# Exceptions


def test_retries_follow_the_backoff_and_keep_each_traceback(
    app: Tasks, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(context: TaskContext) -> None:
        raise KeyError(context.attempt)

    result = declare(app, fail, retries=2, backoff=Backoff(2, 3, jitter=0), takes_context=True).enqueue()

    for seconds in (2, 6):
        assert deliver(app, result) == pytest.approx(seconds, abs=0.01)
        # An early delivery does not run the task.
        assert deliver(app, result) == pytest.approx(seconds, abs=0.01)
        manual_clock.advance(seconds + 0.01)
    assert deliver(app, result) is None

    last_lines = [error.traceback.splitlines()[-1] for error in result.state.errors]
    assert result.status == "FAILED"
    assert last_lines == ["KeyError: 1", "KeyError: 2", "KeyError: 3"]
    assert f"task job {result.id} failed, attempt 2 of 3" in caplog.text


@pytest.mark.parametrize(
    ("error", "retries", "seconds", "failures"),
    [
        (RetryAfter(7), 1, 7, 1),
        (RetryAfter(7), 0, None, 1),
        (Defer(7), 0, 7, 0),
        (DoNotRetry(), 3, None, 1),
        (ExceptionGroup("", [RetryAfter(1), RetryAfter(9)]), 1, 9, 1),
        (SystemExit(1), 0, None, 1),
        (KeyboardInterrupt(), 0, None, 1),
        (ValueError("\ud800" * 99_999), 0, None, 1),
        (KafkaTimeoutError(), 0, 0.5, 0),
        (ExceptionGroup("", [KafkaTimeoutError()]), 0, 0.5, 0),
        (ExceptionGroup("", [KafkaTimeoutError(), KeyError()]), 0, None, 1),
        (DeliveryError("", ((None, KafkaTimeoutError()), (None, StoreFullError()))), 0, 0.5, 0),
    ],
)
@pytest.mark.parametrize("is_async", [False, True])
def test_exceptions_mean_what_they_mean_in_a_pool(
    app: Tasks, error: BaseException, retries: int, seconds: float | None, failures: int, is_async: bool
) -> None:
    async def fail() -> None:
        raise error

    result = declare(app, fail if is_async else lambda: throw(error), retries=retries).enqueue()

    deferral = deliver(app, result)

    state = result.state
    assert deferral == pytest.approx(seconds, abs=0.01)
    assert state.status == ("READY" if seconds else "FAILED")
    assert state.failures == failures
    assert len(state.errors) == failures
    assert len(state.worker_ids) == failures


@pytest.mark.parametrize(("error", "attempt_count"), [(RetryAfter(0), 5), (ValueError(), 1)])
def test_only_retry_after_retries_by_default(app: Tasks, error: Exception, attempt_count: int) -> None:
    result = declare(app, lambda: throw(error)).enqueue()

    assert app.run_due() == attempt_count
    assert result.status == "FAILED"


@pytest.mark.parametrize("error", [Defer(0), KafkaTimeoutError()])
def test_a_run_that_uses_no_attempt_is_in_the_state_and_the_log(
    app: Tasks, caplog: pytest.LogCaptureFixture, error: Exception
) -> None:
    caplog.set_level(logging.INFO, "kafkalite.tasks")
    result = declare(app, lambda: throw(error)).enqueue()

    for _ in range(3):
        deliver(app, result)

    assert result.state.reruns == 3
    assert result.state.rerun_reason.startswith(type(error).__name__)
    assert caplog.text.count("runs again") == 3


@pytest.mark.parametrize("kind", [StorePermissionError, UnknownTopicError, RecordTooLargeError])
def test_a_permanent_error_is_not_an_outage(app: Tasks, kind: type[Exception]) -> None:
    errors = [kind("refused"), DeliveryError("", ((None, KafkaTimeoutError()), (None, kind("refused"))))]
    task = declare(app, lambda index: throw(errors[index]))

    for index in range(2):
        result = task.enqueue(index)
        assert deliver(app, result) is None
        assert result.status == "FAILED"


def test_a_worker_that_may_not_store_states_stops_its_pool(app: Tasks, monkeypatch: pytest.MonkeyPatch) -> None:
    result = declare(app, lambda: 1).enqueue()
    monkeypatch.setattr(app.task_store, "save", lambda *_: throw(StorePermissionError("no right to write")))

    with pytest.raises(PoolFailure, match="no right to write"):
        deliver(app, result)


def test_a_worker_whose_store_was_closed_exits(app: Tasks) -> None:
    result = declare(app, app.store.close).enqueue()

    with pytest.raises(SystemExit):
        deliver(app, result)


# Lost workers and timeouts


@pytest.mark.parametrize(("lost_count", "status"), [(4, "SUCCESSFUL"), (5, "FAILED")])
def test_lost_workers_have_their_own_limit(app: Tasks, lost_count: int, status: str) -> None:
    result = declare(app, lambda: 1).enqueue()

    for _ in range(lost_count):
        lose_worker(app, result)
        deliver(app, result)

    assert deliver(app, result) is None
    assert result.status == status
    assert errors_of(result) == ["WorkerLostError"] * lost_count
    assert result.state.failures == 0


def test_a_start_whose_response_was_lost_uses_no_attempt(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    worker = lose_worker(app, result)

    assert deliver(worker, result) == 0
    assert deliver(worker, result) is None

    assert result.get() == 1
    assert errors_of(result) == []
    assert len(result.state.worker_ids) == 1


def test_a_kill_for_a_timeout_uses_up_an_attempt(app: Tasks) -> None:
    result = declare(app, lambda: 1, timeout=1, retries=1, backoff=0).enqueue()

    for in_other_worker in (False, True, False):
        lose_worker(app, result)
        mark_timed_out(app, result, in_other_worker=in_other_worker)
        deliver(app, result)

    assert result.status == "FAILED"
    assert errors_of(result) == ["TaskTimeoutError", "WorkerLostError", "TaskTimeoutError"]
    assert "the stack" in result.state.errors[0].traceback


def test_the_timeout_of_an_async_task_shows_where_it_hung(app: Tasks, manual_clock: ManualClock) -> None:
    async def wait() -> None:
        await hang(manual_clock)

    result = declare(app, wait, timeout=0.001).enqueue()

    deliver(app, result)

    assert errors_of(result) == ["TaskTimeoutError"]
    assert "Event().wait()" in result.state.errors[0].traceback


def test_a_timeout_in_an_outage_uses_no_attempt(
    app: Tasks, monkeypatch: pytest.MonkeyPatch, manual_clock: ManualClock
) -> None:
    task = declare(app, lambda: hang(manual_clock), timeout=0.001)
    killed, interrupted = (task.enqueue() for _ in range(2))
    monkeypatch.setattr("kafkalite.tasks.task_store.RESPONSE_SECONDS", 0)
    lose_worker(app, killed)
    mark_timed_out(app, killed)

    for result in (killed, interrupted):
        deliver(app, result)
        assert result.status == "READY"
        assert result.state.failures == 0


def test_the_kill_for_a_timeout_does_not_count_against_other_tasks(
    app: Tasks, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    late = declare(app, lambda: 1, timeout=1).enqueue()
    other = declare(app, lambda: 1, "other").enqueue()
    worker = lose_worker(app, late)
    lose_worker(app, other, worker)

    mark_timed_out(app, late)
    for result in (late, other, other):
        deliver(app, result)

    assert errors_of(late) == ["TaskTimeoutError"]
    assert errors_of(other) == []
    assert other.status == "SUCCESSFUL"
    assert other.state.reruns == 1
    assert f"{other.id} runs again" in caplog.text

    manual_clock.suspend(2 * DAY)
    manual_clock.advance(10)
    assert entries(app, "killed") == []
    assert entries(app, "stack") == []


# Tasks that a worker cannot run


def takes_text(value: str) -> None: ...


@pytest.mark.parametrize("delivery_count", [1, 2])
@pytest.mark.parametrize(
    ("old_function", "reason"),
    [(None, "no task 'job'"), (lambda other: None, "unexpected keyword"), (takes_text, "does not match")],
)
def test_a_task_that_a_worker_cannot_run_stays_ready(
    app: Tasks, manual_clock: ManualClock, old_function: Any, reason: str, delivery_count: int
) -> None:
    old_code = redeployed(app, max_blocked_time=timedelta(seconds=9))
    if old_function is not None:
        declare(old_code, old_function)
    task = declare(app, lambda value: value)
    saved = task.enqueue(1)
    abandoned = task.enqueue(2)

    for result in (saved, abandoned) * 7:
        assert deliver(old_code, result, count=delivery_count)
    assert saved.status == "READY"
    assert saved.state.started_at is None
    assert reason in saved.state.reason

    manual_clock.advance(10)
    assert deliver(app, saved) is None
    assert saved.get() == 1
    assert errors_of(saved) == []
    assert saved.state.reason == ""

    assert deliver(old_code, abandoned) is None
    assert abandoned.status == "FAILED"


def test_many_unknown_tasks_leave_a_worker_time_for_the_others(app: Tasks, manual_clock: ManualClock) -> None:
    task = declare(app, lambda: 1)
    results = [task.enqueue() for _ in range(200)]
    old_worker = redeployed(app)._runner()

    end_offsets = []
    for _ in range(3):
        deferrals = [deliver(old_worker, result) or 0 for result in results]
        assert len([seconds for seconds in deferrals if seconds < 3]) <= 150
        end_offsets.append(app.task_store.topics.states.end_offsets())
        manual_clock.advance(4)

    assert end_offsets[1] == end_offsets[2]


def test_a_malformed_state_fails_only_its_task(app: Tasks) -> None:
    task = declare(app, lambda: 1)
    states = app.task_store.topics.states
    changes: list[Any] = [
        b"\xff",
        b"[" * 100_000,
        {"status": "RUNNING"},
        {"status": "SUCCESSFUL"},
        {"id": "a"},
        {"failures": -1},
        {"run_after": "2013-01-01T00:00:00"},
        {"schedule_id": "a"},
        {"finished_at": "2013-01-01T00:00:00Z"},
    ]

    for change in changes:
        result = task.enqueue()
        record = states.get(result.id.encode())
        assert record
        value = change if isinstance(change, bytes) else json.dumps(json.loads(record.value) | change).encode()
        states.append(value, key=record.key)

        assert result.status == "FAILED"
        assert deliver(app, result) is None
        assert errors_of(result) == ["ValueError"]

    assert app.counts() == {"READY": 0, "RUNNING": 0, "SUCCESSFUL": 0, "FAILED": len(changes)}


# Cancellation


@pytest.mark.parametrize("error", [None, ValueError(), DoNotRetry(), Defer(0), KafkaTimeoutError()])
def test_a_cancellation_replaces_any_outcome(
    app: Tasks, caplog: pytest.LogCaptureFixture, error: Exception | None
) -> None:
    caplog.set_level(logging.INFO, "kafkalite.tasks")
    ledger = app.store.topic("ledger")
    statuses: list[str] = []

    def book(context: TaskContext) -> None:
        context.transaction.send(ledger, b"booked")
        result.cancel()
        statuses.append(result.status)
        if error is not None:
            raise error

    result = declare(app, book, takes_context=True, retries=3).enqueue()

    assert deliver(app, result) is None
    assert statuses == ["RUNNING"]
    assert result.status == "FAILED"
    assert errors_of(result) == ["TaskCanceledError"]
    assert list(ledger.read()) == []
    assert caplog.record_tuples == [("kafkalite.tasks", logging.INFO, f"task job {result.id} was canceled")]


def test_a_canceled_task_of_a_lost_worker_does_not_run_again(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    lose_worker(app, result)
    result.cancel()

    assert deliver(app, result) is None
    assert errors_of(result) == ["TaskCanceledError"]


def test_the_record_of_a_canceled_task_does_not_run_its_retry(app: Tasks) -> None:
    result = declare(app, lambda: 1).enqueue()
    assert result.cancel()
    assert repr(result.retry()) == repr(result)
    assert result.retry() is None

    assert deliver(app, result, generation=0) is None
    assert result.status == "READY"

    assert deliver(app, result, generation=1) is None
    assert result.get(0) == 1


# Storing the outcome


@pytest.mark.parametrize("is_other_finished", [False, True])
@pytest.mark.parametrize("outcome", ["transaction", "plain", "error"])
def test_only_the_current_attempt_can_commit(app: Tasks, outcome: str, is_other_finished: bool) -> None:
    ledger = app.store.topic("ledger", value=int)
    take_over = deliver if is_other_finished else lose_worker

    def book(context: TaskContext) -> int:
        worker_number = len(context.state.worker_ids)
        if outcome == "transaction" or worker_number == 2:
            context.transaction.send(ledger, worker_number)

        if worker_number == 1:
            # This worker is paused, and others get its record.
            deliver(app, result)
            take_over(app, result)
            if outcome == "error":
                raise ValueError
        return worker_number

    result = declare(app, book, takes_context=True).enqueue()

    assert deliver(app, result) is not None
    assert [record.value for record in ledger.read()] == ([2] if is_other_finished else [])
    assert result.status == ("SUCCESSFUL" if is_other_finished else "RUNNING")
    assert errors_of(result) == ["WorkerLostError"]


@pytest.mark.parametrize("uses_transaction", [False, True])
@pytest.mark.parametrize("fault", ["full", "lost request", "lost response"])
def test_an_outcome_survives_a_failed_commit(
    app: Tasks, monkeypatch: pytest.MonkeyPatch, fault: str, uses_transaction: bool
) -> None:
    ledger = app.store.topic("ledger")
    writer_class = type(app.store._handle.writer)
    real_commit = writer_class.commit_transaction
    errors = [StoreFullError if fault == "full" else OutcomeUnknownError] * 2
    attempts = []

    def book(context: TaskContext) -> None:
        attempts.append(context.attempt)
        if uses_transaction:
            context.transaction.send(ledger, b"booked")

    def commit(*arguments: Any) -> None:
        fails = bool(attempts and errors)  # The task's start is stored normally.
        if not fails or fault == "lost response":
            real_commit(*arguments)
        if fails:
            raise errors.pop()

    result = declare(app, book, takes_context=True).enqueue()
    monkeypatch.setattr(writer_class, "commit_transaction", commit)

    worker = app._runner()
    while deliver(worker, result) is not None:
        pass

    rerun_count = 1 if uses_transaction and fault == "lost request" else 0
    assert result.status == "SUCCESSFUL"
    assert errors_of(result) == []
    assert len(list(ledger.read())) == (1 if uses_transaction else 0)
    assert len(attempts) == 1 + rerun_count
    assert result.state.reruns == rerun_count


def test_a_conflict_that_never_ends_does_not_occupy_the_worker(app: Tasks, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "kafkalite.tasks")
    ledger = app.store.topic("ledger", key_index=True)

    def book(context: TaskContext) -> None:
        context.transaction.get(ledger, b"key")
        Context().run(ledger.append, b"changed", key=b"key")  # This stands for another writer.

    result = declare(app, book, takes_context=True).enqueue()

    assert deliver(app, result)

    run_count = ledger.end_offsets()[0]
    assert run_count == MAX_RERUNS + 1
    assert result.status == "READY"
    assert result.state.reason.startswith("OffsetConflictError")
    assert result.state.reruns == run_count
    assert caplog.text.count("runs again") == run_count
    assert [record.levelname for record in caplog.records if "runs again" in record.message].count("WARNING") == 1


@pytest.mark.parametrize("is_topic_busy", [False, True])
def test_a_task_that_expects_a_wrong_offset_does_not_succeed(app: Tasks, is_topic_busy: bool) -> None:
    ledger = app.store.topic("ledger")

    def book(context: TaskContext) -> None:
        context.transaction.send(ledger, b"", expected_end_offset=99)
        if is_topic_busy:
            ledger.append(b"")

    result = declare(app, book, takes_context=True).enqueue()

    deliver(app, result)

    # Only a conflict with the same offsets as before is known to be permanent.
    assert result.status == ("READY" if is_topic_busy else "FAILED")
    assert result.state.reason.startswith("OffsetConflictError")


def test_a_transaction_cannot_be_used_after_its_task(app: Tasks) -> None:
    contexts = []

    def keep(context: TaskContext) -> None:
        contexts.append(context)

    deliver(app, declare(app, keep, takes_context=True).enqueue())

    with pytest.raises(TransactionStateError):
        _ = contexts[0].transaction


@pytest.mark.parametrize(("is_outdated", "status", "failures"), [(True, "SUCCESSFUL", 0), (False, "FAILED", 1)])
def test_an_error_after_an_outdated_read_uses_no_attempt(
    app: Tasks, is_outdated: bool, status: str, failures: int
) -> None:
    accounts = app.store.topic("accounts", key=str, value=int, key_index=True)
    accounts.append_many([10, 0 if is_outdated else 1], keys=["a", "b"])

    def audit(context: TaskContext) -> None:
        first = context.transaction.get(accounts, "a")
        if is_outdated and context.state.reruns == 0:
            Context().run(accounts.append_many, [0, 10], keys=["a", "b"])  # This stands for another writer.
        second = context.transaction.get(accounts, "b")
        assert sum(record.value for record in (first, second) if record) == 10

    result = declare(app, audit, takes_context=True).enqueue()

    deliver(app, result)

    assert result.status == status
    assert result.state.failures == failures
    assert ("had read has changed" in result.state.rerun_reason) == is_outdated


@pytest.mark.parametrize(("error", "run_count"), [(ValueError(), 4), (DoNotRetry(), 1)])
def test_a_task_whose_reads_are_always_outdated_still_fails(app: Tasks, error: Exception, run_count: int) -> None:
    orders = app.store.topic("orders", key_index=True)

    def decline(context: TaskContext) -> None:
        context.transaction.get(orders, b"7")
        Context().run(orders.append, b"declined", key=b"7")  # This stands for another writer.
        raise error

    result = declare(app, decline, takes_context=True).enqueue()

    deliver(app, result)

    assert result.status == "FAILED"
    assert errors_of(result) == [type(error).__name__]
    assert orders.end_offsets() == {0: run_count}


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
        assert result.status == ("FAILED" if does_send_fail else "SUCCESSFUL")


def test_a_worker_defers_the_redelivery_of_a_task_that_it_is_running(app: Tasks) -> None:
    worker = app._runner()
    attempts = []
    deferrals: list[float | None] = []

    def receive_own_record(context: TaskContext) -> None:
        attempts.append(context.attempt)
        if len(attempts) == 1:
            # The second redelivery shows that the first has not made the worker forget the task.
            deferrals.extend(deliver(worker, result, count=count) for count in (2, 3))

    result = declare(app, receive_own_record, takes_context=True).enqueue()

    first_deferral = deliver(worker, result)

    assert first_deferral is None
    assert deferrals == [PAUSE_SECONDS, PAUSE_SECONDS]
    assert attempts == [1]
    assert errors_of(result) == []
    assert result.status == "SUCCESSFUL"


def test_frequent_checks_of_an_unknown_task_are_not_all_logged(
    app: Tasks, manual_clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    result = declare(app, lambda: 1).enqueue()
    old_worker = redeployed(app)._runner()
    caplog.set_level(logging.DEBUG, "kafkalite.tasks")  # This includes the lines over the rate limit.

    for _ in range(10):
        deliver(old_worker, result)
        manual_clock.advance(1)
    assert caplog.text.count("cannot run here now") == 2

    manual_clock.advance(60)
    deliver(old_worker, result)
    assert caplog.text.count("cannot run here now") == 3

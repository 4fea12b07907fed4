"""One attempt at a task, and what follows from its outcome. Workers and tests both run tasks through a `Runner`.

    outcome                                       the task              counts toward
    it returns                                    SUCCESSFUL
    it raises, or exceeds its timeout             READY, or FAILED      its `retries`
    it is canceled                                FAILED
    it raises `Defer`                             READY                 nothing
    it raises after an outdated read              runs again            nothing, until `MAX_ERROR_RERUNS`
    its transaction has a conflict                runs again            nothing; after `MAX_RERUNS`, it is blocked
    it has the same conflict twice                READY, or FAILED      its `retries`
    its worker is killed for another task         READY                 nothing
    its worker is killed after SIGTERM            READY                 nothing
    it is found RUNNING: its worker was lost      READY, or FAILED      `max_lost_workers`
    it is blocked: unknown, or in an outage       READY, or FAILED      `max_blocked_time`

Each rerun is recorded in the task's state, and is logged.

`handle` returns only when the task is finished. Otherwise it raises `Defer`, so the share group keeps the record. All
counts are in the task's state, and not in the group: a record that the group discarded would strand its task.
"""

import logging
import os
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from kafkalite import Backoff, Defer, KafkaliteError, OffsetConflictError, ShareRecord, Transaction, errors
from kafkalite.api import interception
from kafkalite.api.framework import finish_task_reads, refuse_inside_transaction
from kafkalite.api.interception import AttemptInfo, Interception
from kafkalite.system import clock
from kafkalite.system.clock import Deadline
from kafkalite.tasks import unique_keys, worker_notes
from kafkalite.tasks.call import Call, refuse_returned_work
from kafkalite.tasks.context import TaskContext
from kafkalite.tasks.decorators import NotCalledError
from kafkalite.tasks.leases import MAX_START_SECONDS
from kafkalite.tasks.logs import logger, rarely
from kafkalite.tasks.options import Limits
from kafkalite.tasks.state import (
    TaskState,
    canceled,
    error_of,
    failed,
    now,
    released,
    seconds_until_due,
    succeeded,
    unblocked,
    unstarted,
    with_error,
    with_rerun,
)
from kafkalite.tasks.task_store import TaskStore
from kafkalite.tasks.topics import LEVELS, Unfinished, id_of, level_of
from kafkalite.workers.framework import (
    Overdue,
    PoolFailure,
    failure_of,
    is_crash_excused,
    is_pool_stopping,
    temporary_barrier,
)

OUTAGES: Final = (
    errors.IndeterminateError,
    errors.StoreBusyError,
    errors.NotEnoughReplicasError,
    errors.NotLeaderError,
)
WORKER_FREE_SPACE: Final = 0.25
"""Less than the application must leave, so that the tasks of a full backlog can still enqueue others."""
MAX_RERUNS: Final = 10
"""How often in a row a task runs again after a conflict."""
MAX_ERROR_RERUNS: Final = 3
"""The same after an exception with outdated reads, which the task itself may have changed."""
RERUN_BACKOFF: Final = Backoff(initial=0.002, factor=2, maximum=1, jitter=1)
PAUSE_SECONDS: Final = 0.5
"""Between two tries of a write that the store does not accept."""
MAX_WAIT_SECONDS: Final = 15.0
"""Between two checks of a task that is blocked, or waits for its unique key."""
FREQUENT_CHECKS_TIME: Final = timedelta(minutes=1)
"""For this long, a task that no worker can run is checked so often that only the stored checks are logged."""
CHECK_SECONDS: Final = 0.02
"""The least time between the checks of two such tasks."""
MAX_DEFERRAL_SECONDS: Final = 86400


class Runner:
    """Runs tasks in this process, one in each thread that calls it.

    `prepare` gets a task and its arguments. A `ConfigError` from it fails the task, and any other exception blocks it.
    `on_finished` gets each final state that this runner has stored, with the exception if the task failed. It is not
    called for a canceled task.
    """

    def __init__(
        self,
        tasks: TaskStore,
        limits: Limits,
        prepare: Callable[[TaskState, bytes], Call],
        on_finished: Callable[[TaskState, BaseException | None], object] | None = None,
    ) -> None:
        self.tasks = tasks
        self._limits = limits
        self._prepare = prepare
        self._on_finished = on_finished or _log_finished

        self._pid = os.getpid()
        self._id = worker_notes.own_id()
        self._has_leases = tasks.is_remote and worker_notes.is_in_pool()
        self._began = now()
        self._last_check_time = 0.0
        """When the last of the waiting tasks is checked again, by the monotonic clock."""
        self._records_by_id: dict[str, object] = {}
        """The queue's record of each task that a thread is handling, by task id."""
        self._fatal_errors: tuple[type[BaseException], ...] = (Overdue,)
        """These propagate, instead of failing the task. `Overdue` means that the worker will be killed."""

    def handle(self, record: ShareRecord[Any, Any]) -> None:
        """Run the task of a queue's record, unless it is finished. Raises `Defer` if it is unfinished afterward."""
        task_id = id_of(record)
        self.tasks.free_space = WORKER_FREE_SPACE
        if self._records_by_id.setdefault(task_id, record) is not record:
            # After an outage, the server has delivered a record again that another thread still has.
            raise self._check_later(timedelta(0))

        try:
            self._handle(task_id, record)
        except OffsetConflictError:
            raise Defer(0) from None  # The next delivery finds out what has changed.
        except errors.ClosedError as error:
            raise SystemExit(f"a task has closed the worker's store: {error}") from None
        except (errors.StoreFullError, *OUTAGES) as error:
            rarely.warning("task %s waits for the store: %s", task_id, error)
            raise Defer(PAUSE_SECONDS) from None
        except (errors.StorePermissionError, errors.UnknownTopicError) as error:
            # Waiting would not help, and each try could run the task again.
            raise PoolFailure(f"the state of task {task_id} cannot be read or stored: {error}") from None
        except KafkaliteError as error:
            rarely.error("the state of task %s cannot be read or stored: %s", task_id, error, exc_info=error)
            raise Defer(MAX_WAIT_SECONDS) from None
        finally:
            del self._records_by_id[task_id]

    def _handle(self, task_id: str, record: ShareRecord[Any, Any]) -> None:
        """Take the next step for a task, by its stored state. Returning lets the queue drop the record."""
        task = self.tasks.unfinished(task_id)
        if task is None:
            return

        state = task.state
        if state.is_finished:
            # `unfinished` returns a task whose stored state is invalid as FAILED. Store that outcome.
            self._finish(task, state, None)
        elif state.generation and not (record.value or b"").startswith(b"%d " % state.generation):
            return  # The task was canceled and retried, so it has a newer record.
        elif state.status == "RUNNING":
            self._recover(task)
        elif seconds_until_due(state) > 0:
            raise _defer_until_due(state)
        elif unique_keys.awaited_task(self.tasks.topics, state) is not None:
            raise self._check_later(now() - (state.run_after or state.enqueued_at))
        else:
            if is_crash_excused():
                worker_notes.excuse_crash(self.tasks, state, self._id)
            self._attempt(task, is_suspect=record.delivery_count > 1)

    def run_due(self, *, skip_delays: bool = False) -> int:
        """Run the tasks that are due, and those that they enqueue, without a queue. Return the number of attempts."""
        refuse_inside_transaction(self.tasks.store, "run_due()")
        self._fatal_errors = (Overdue, KeyboardInterrupt)
        attempts: set[tuple[str, int]] = set()

        while True:
            count_before = len(attempts)
            oldest_first = reversed(list(self.tasks.find("READY")))
            for state in sorted(oldest_first, key=lambda state: LEVELS.index(level_of(state))):
                task = self.tasks.unfinished(state.id)
                if task is None or task.state != state or (state.id, state.failures) in attempts:
                    continue
                is_due = skip_delays or seconds_until_due(state) <= 0
                if is_due and unique_keys.awaited_task(self.tasks.topics, state) is None:
                    attempts.add((state.id, state.failures))
                    with suppress(Defer, OffsetConflictError):
                        self._attempt(task, is_suspect=False)

            if len(attempts) == count_before:
                return count_before
            skip_delays = False

    # An attempt without an outcome

    def _recover(self, task: Unfinished) -> None:
        """End the attempt of a task that was found RUNNING, unless its code may still be."""
        state = task.state
        worker_id = state.worker_ids[-1]
        if state.has_lease and worker_id != self._id:
            raise self._check_later(timedelta(0))

        if state.is_canceled:
            self._finish_canceled(task)
        elif state.is_timed_out:
            self._recover_from_timeout(task)
        elif worker_id == self._id:
            self._requeue(task, "its worker could not store its start or its outcome")
        elif worker_notes.is_excused(self.tasks, state):
            self._requeue(
                task, f"worker {worker_id} was stopped because of another task, or by the shutdown of its pool"
            )
        elif worker_notes.has_excused_crash(self.tasks, state):
            self._requeue(task, f"worker {worker_id} crashed while its pool searched several tasks for the cause")
        else:
            self._count_lost_worker(task)

    def _requeue(self, task: Unfinished, reason: str) -> None:
        self._save(task, with_rerun(unstarted(task.state), reason), interrupts_worker=True)
        logger.warning("%s runs again: %s", task.state, reason)
        raise Defer(0)

    def _recover_from_timeout(self, task: Unfinished) -> None:
        """Count a timeout as a failure of the task. Its pool has recorded the timeout, and killed its worker."""
        try:
            call = self._call_of(task.state)
        except BaseException:  # noqa: BLE001  (an import runs any code)
            # Only the task's code knows how many retries it has.
            self._count_lost_worker(task)
            return

        timeout = errors.TaskTimeoutError(f"worker {task.state.worker_ids[-1]} was killed: {call.timeout_text()}")
        timeout.add_note(worker_notes.stack_at_timeout(self.tasks, task.state))
        self._fail(task, call, timeout)

    def _count_lost_worker(self, task: Unfinished) -> None:
        """Make a task READY and raise `Defer`, or fail it if it has reached `max_lost_workers`."""
        state = replace(released(task.state), lost_workers=task.state.lost_workers + 1)
        limit = self._limits.max_lost_workers
        error = errors.WorkerLostError(
            f"worker {state.worker_ids[-1]} crashed, was killed or lost its connection (lost worker "
            f"{state.lost_workers} of {limit} for this task)"
        )

        # The worker may only be suspended, so its pool is told to check on it.
        if state.lost_workers >= limit:
            final = self._save(task, failed(state, error), interrupts_worker=True)
            self._report_finished(final.state, error)
            return
        self._save(task, with_error(state, error), interrupts_worker=True)
        logger.warning("%s runs again: %s", state, error)
        raise Defer(0)

    # Running a task

    def _attempt(self, task: Unfinished, *, is_suspect: bool) -> None:
        """Run a READY task."""
        try:
            self._prepare_and_run(task, is_suspect=is_suspect)
        except OffsetConflictError:
            # A cancellation changes the task's state, so it makes every outcome fail in this way.
            current = self.tasks.unfinished(task.state.id)
            if current is None or not current.state.is_canceled or current.state.worker_ids[-1] != self._id:
                raise
            self._finish_canceled(current)

    def _prepare_and_run(self, task: Unfinished, *, is_suspect: bool) -> None:
        """Load a task's code, store it as RUNNING, and run it. It `is_suspect` if its record was delivered before."""
        ready_state = task.state
        if is_suspect:
            # Importing the task's code may have killed a worker. That counts only if the task is RUNNING.
            task = self._start(task)

        try:
            call = self._call_of(ready_state)
        except errors.ConfigError as error:
            self._finish(task, failed(ready_state, error), error)
            return
        except BaseException as error:  # noqa: BLE001  (an import runs any code)
            self._reraise_if_fatal(error)
            self._block(task, ready_state, error)
            return

        if not is_suspect:
            task = self._start(task)
        elif self._has_leases:
            task = self._save_running(task, task.state)  # The import may have outlasted the lease.
        self._run_until_stored(task, call)

    def _call_of(self, state: TaskState) -> Call:
        arguments = self.tasks.arguments(state)
        if arguments is None:
            raise errors.ConfigError("the task's arguments were deleted: enqueue it again")
        return self._prepare(state, arguments)

    def _start(self, task: Unfinished) -> Unfinished:
        """Store a task as RUNNING in this worker, and return it with its new state."""
        time = now()
        state = replace(
            task.state,
            status="RUNNING",
            started_at=task.state.started_at or time,
            last_attempted_at=time,
            retry_at=None,
            # `blocked_since` remains, because `max_blocked_time` also limits runs that each end in an outage.
            blocked_by=None,
            blocked_at=None,
            worker_ids=[*task.state.worker_ids, self._id],
            has_lease=self._has_leases,
        )
        return self._save_running(task, state)

    def _save_running(self, task: Unfinished, state: TaskState) -> Unfinished:
        """Store the state with which the task's function is called next."""
        while True:
            deadline = Deadline(MAX_START_SECONDS)
            task = self.tasks.save(task, state)
            if not state.has_lease or not deadline.passed():
                return task
            rarely.warning(
                "%s cannot start yet, because the store takes more than %g s for a commit", state, MAX_START_SECONDS
            )
            if is_pool_stopping():
                self.tasks.save(task, unstarted(state))
                raise Defer(0)

    def _run_until_stored(self, task: Unfinished, call: Call) -> None:
        """Run a task, and again after each conflict or outdated read, until it has an outcome or is blocked."""
        rerun_count = 0
        previous_conflict = ""

        while (error := self._run(task, call, rerun_count)) is not None:
            # A conflict's text has the offsets. If those are the same again, the task itself expects a wrong one.
            is_conflict = isinstance(error, errors.ConflictError) and not isinstance(error, OUTAGES)
            if is_conflict and str(error) == previous_conflict:
                self._fail(task, call, error)
                return
            previous_conflict = str(error)

            rerun_count += 1
            if rerun_count > MAX_RERUNS:
                self._block_after_run(task, error)
                return

            clock.sleep(RERUN_BACKOFF.delay(rerun_count))
            reason = error_of(error).message
            task = self._save_running(task, with_rerun(task.state, reason))
            # Conflicts are normal when tasks share a key.
            level = logging.INFO if is_conflict else logging.WARNING
            logger.log(level, "%s runs again: %s", task.state, reason)

    def _run(self, task: Unfinished, call: Call, rerun_count: int) -> Exception | None:
        """Call a task, and store its outcome. If it must run again at once instead, return the reason."""
        context = TaskContext(self.tasks, task.state)
        blocks = Interception(_attempt_info(task.state, context.attempt))
        try:
            # A finished task never runs again, so what it has sent with a producer must be stored before its result.
            with blocks, temporary_barrier(f"task {context.id}") as sends:
                value = call.run(context)
                sends.flush()
        except BaseException as error:  # noqa: BLE001  (as in Django, `sys.exit()` fails only the task)
            self._reraise_if_fatal(error)
            return blocks.follow_up(self._handle_error, task, call, context, error, rerun_count)
        else:
            return blocks.follow_up(self._succeed, task, call, value, context._transaction)
        finally:
            context._close()

    def _handle_error(
        self, task: Unfinished, call: Call, context: TaskContext, error: BaseException, rerun_count: int
    ) -> Exception | None:
        """Store the outcome of a run that has raised. If the task must run again at once instead, return the reason."""
        is_timeout = isinstance(error, errors.TaskTimeoutError)
        may_rerun = rerun_count < MAX_ERROR_RERUNS and not is_timeout and not failure_of(error).is_final

        if isinstance(error, NotCalledError):
            self._block(task, unstarted(task.state), error)
        elif _is_outage(error) or (is_timeout and not self.tasks.is_responsive()):
            self._block_after_run(task, error)
        elif may_rerun and context._has_outdated_reads():
            return OutdatedReadError(f"a key that the task had read has changed, and it raised {error!r:.200}")
        else:
            self._fail(task, call, error)
        return None

    def _reraise_if_fatal(self, error: BaseException) -> None:
        """Raise an exception again if it ends an overdue attempt, a test, or a child that the task has forked."""
        if isinstance(error, self._fatal_errors) or os.getpid() != self._pid:
            raise error

    # Outcomes

    def _succeed(self, task: Unfinished, call: Call, value: object, tx: Transaction | None) -> Exception | None:
        """Store a task's result with its transaction. If it must run again instead, return the reason."""
        try:
            refuse_returned_work(value)
            final = succeeded(task.state, call.encode(value))
            if tx is None:
                self._save(task, final)
            else:
                finish_task_reads(tx)
                self.tasks.save_in(tx, task, final)
                _retry_during_outage(final, tx.commit, (errors.TransientError,))
                self.tasks.clean_up_after(final)
        except (errors.ConflictError, *OUTAGES) as conflict:
            return conflict
        except errors.StoreFullError:
            raise  # The pool is stopping.
        except Exception as error:  # noqa: BLE001  (the task's work is done, so a retry would only repeat it)
            self._finish(task, failed(task.state, error), error)
        else:
            self._report_finished(final, None)
        return None

    def _fail(self, task: Unfinished, call: Call, error: BaseException) -> None:
        """Store a task's own error. Raises `Defer` if it has another attempt."""
        state = unblocked(task.state)
        failure = failure_of(error)
        attempt = state.failures + 1
        max_attempts = call.max_attempts(failure)

        seconds = failure.next_delay(attempt, max_attempts, call.backoff or Backoff())
        if seconds is None:
            self._finish(task, failed(replace(state, failures=attempt), error), error)
            return

        state = replace(state, retry_at=now() + timedelta(seconds=seconds))
        seconds = round(seconds, 2)
        if failure.is_deferred:
            self._save(task, with_rerun(unstarted(state), error_of(error).message))
            logger.info("%s was deferred, and runs again in %g s", state, seconds)
        else:
            self._save(task, replace(with_error(released(state), error), failures=attempt))
            what = f"{state} failed, attempt {attempt} of {max_attempts}"
            exc_info = error if failure.lines else None  # A plain `RetryAfter` has no traceback worth showing.
            logger.warning("%s: %s; retrying in %g s", what, failure.text, seconds, exc_info=exc_info)
        raise _defer_until_due(state)

    def _block_after_run(self, task: Unfinished, error: BaseException) -> None:
        self._block(task, with_rerun(unstarted(task.state), error_of(error).message), error)

    def _block(self, task: Unfinished, ready_state: TaskState, error: BaseException) -> None:
        """Leave a task READY after an error of its environment, and raise `Defer`, unless that has lasted too long."""
        time = now()
        since = ready_state.blocked_since or time
        if time - since >= self._limits.max_blocked_time:
            self._finish(task, failed(ready_state, error), error)
            return

        # Not every check is stored. A `Burst` needs to see the first two, and the first one of each pool.
        blocked_at = ready_state.blocked_at
        is_news = blocked_at is None or blocked_at <= max(since, self._began)
        state = replace(ready_state, blocked_by=error_of(error), blocked_since=since, blocked_at=time)
        if task.state.status == "RUNNING":
            self._save(task, state)
        elif is_news:
            self.tasks.save(task, state)

        if state.reruns > task.state.reruns:
            logger.warning("%s stays READY, and runs again later: %s", state, state.reason, exc_info=error)
        elif is_news or time - since >= FREQUENT_CHECKS_TIME:
            rarely.warning("%s cannot run here now, and stays READY: %s", state, state.reason, exc_info=error)
        raise self._check_later(time - since)

    def _check_later(self, waited: timedelta) -> Defer:
        """Space out the checks of waiting tasks. A group delivers them first, so they could starve the others."""
        time = clock.monotonic()
        self._last_check_time = max(self._last_check_time, time) + CHECK_SECONDS
        seconds = min(max(PAUSE_SECONDS, waited.total_seconds() / 4), MAX_WAIT_SECONDS)
        return Defer(max(seconds, self._last_check_time - time))

    def _finish(self, task: Unfinished, final: TaskState, error: BaseException | None) -> None:
        self._save(task, final)
        self._report_finished(final, error)

    def _report_finished(self, final: TaskState, error: BaseException | None) -> None:
        if final.status == "FAILED":
            # A task whose stored state is invalid has failed without an exception.
            cause = error or errors.TaskFailedError(f"{final} failed: {final.reason}")
            interception.report_failure(_attempt_info(final, max(1, final.failures)), cause)
        self._on_finished(final, error)

    def _finish_canceled(self, task: Unfinished) -> None:
        self._save(task, canceled(task.state))
        logger.info("%s was canceled", task.state)

    def _save(self, task: Unfinished, state: TaskState, *, interrupts_worker: bool = False) -> Unfinished:
        save = partial(self.tasks.save, task, state, interrupts_worker=interrupts_worker)
        return _retry_during_outage(state, save, (errors.StoreFullError, *OUTAGES))


class OutdatedReadError(Exception):
    """The reason of a rerun: the task's exception may be due to keys that it has read at different times."""


def _attempt_info(state: TaskState, number: int) -> AttemptInfo:
    return AttemptInfo(state.queue_name, number, task_name=state.name, task_id=state.id, task_headers=state.headers)


def _is_outage(error: BaseException) -> bool:
    """Return whether an exception of a task only says that a store is unavailable for now."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(_is_outage, error.exceptions))
    if isinstance(error, errors.DeliveryError):
        return all(_is_outage(cause) or isinstance(cause, errors.StoreFullError) for _, cause in error.failures)
    return isinstance(error, OUTAGES)


def _retry_during_outage[T](state: TaskState, write: Callable[[], T], passing: tuple[type[Exception], ...]) -> T:
    """Keep a task's outcome until the store accepts it. The write is conditional, so it cannot succeed twice."""
    while True:
        try:
            return write()
        except passing as error:
            if isinstance(error, errors.StoreFullError) and is_pool_stopping():
                logger.warning("the outcome of %s is dropped, because the store is full: it will run again", state)
                raise
            rarely.warning("the outcome of %s waits for the store: %s", state, error)
            clock.sleep(PAUSE_SECONDS)


def _defer_until_due(state: TaskState) -> Defer:
    return Defer(min(max(0, seconds_until_due(state)), MAX_DEFERRAL_SECONDS))


def _log_finished(state: TaskState, error: BaseException | None) -> None:
    if state.status == "FAILED":
        logger.error("%s failed: %s", state, state.reason, exc_info=error)
    else:
        logger.info("%s succeeded", state)

"""One attempt at a task, and what follows from its outcome. Workers and tests both run tasks through a `Runner`.

    outcome                                       the task              counts toward
    it returns                                    SUCCESSFUL
    it raises, or exceeds its timeout             READY, or FAILED      its `retries`
    it raises `Defer`                             READY                 nothing
    it raises after an outdated read              runs again            nothing, until `MAX_ERROR_RERUNS`
    its step has a conflict                       runs again            nothing; after `MAX_RERUNS`, it is blocked
    its worker is killed for another's timeout    READY                 nothing
    its worker is killed after SIGTERM            READY                 nothing
    it is found RUNNING: its worker was lost      READY, or FAILED      `max_lost_workers`
    it is *blocked*: unknown, or in an outage     READY, or FAILED      `max_blocked_time`

`handle` returns only when the task is finished. Otherwise it raises `Defer`, so the share group keeps the record. All
counts are in the task's state, and not in the group: a record that the group discarded would strand its task.
"""

import asyncio
import os
import secrets
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final, NamedTuple
from weakref import WeakSet

from msgspec.structs import replace

from kafkalite import Backoff, Defer, KafkaliteError, OffsetConflictError, ShareRecord, Transaction, errors
from kafkalite.common.unstored_sends import temporary_barrier
from kafkalite.log import RepeatedLog, log
from kafkalite.system import clock, descriptors, processes
from kafkalite.tasks.state import TaskState, error_of, failed, limited, now, seconds_until_due, unblocked, with_error
from kafkalite.tasks.task_store import TaskStore, Unfinished, id_of
from kafkalite.workers import failure_of, time_limit
from kafkalite.workers.time_limits import CANCEL_SECONDS, Overdue, await_in_loop

LOGGER: Final = "kafkalite.tasks"
rarely: Final = RepeatedLog(LOGGER)
OUTAGES: Final = (
    errors.IndeterminateError,
    errors.StoreBusyError,
    errors.NotEnoughReplicasError,
    errors.NotLeaderError,
)
WORKER_FREE_SPACE: Final = 0.25
"""Less than the application must leave, so that the tasks of a full backlog can still enqueue others."""
MAX_RERUNS, MAX_ERROR_RERUNS = 10, 3
"""After a conflict; and after an exception with outdated reads, which the task itself may have changed."""
RERUN_BACKOFF: Final = Backoff(initial=0.002, factor=2, maximum=1, jitter=1)
PAUSE_SECONDS: Final = 0.5
"""Between two tries of a write that the store does not accept."""
MAX_WAIT_SECONDS, CHECK_SECONDS = 15.0, 0.02
"""Between two checks of a task that is blocked or waits for its unique key; and at least, for each such task."""
MAX_DEFERRAL: Final = 86400
RECONNECT_SECONDS: Final = 3.0
"""A server redelivers all records after an outage. Their workers have this long to store their outcomes."""

steps: Final["WeakSet[Transaction]"] = WeakSet()
"""The transactions of running tasks, which are exempt from back pressure."""


class NotCalledError(Exception):
    """Raised by an adapter if a task's function has refused its arguments, and so has not started."""


class TaskContext:
    """The first argument of a task that has `takes_context=True`.

    Attributes:
        id: The task's id. It is the same in every attempt, so it can serve as an idempotency key.
        attempt: The number of this attempt, counted from 1. A run that used up no attempt does not increase it.
        state: The task's `TaskState` at the start of this attempt.
    """

    def __init__(self, tasks: TaskStore, state: TaskState) -> None:
        self.id = state.id
        self.attempt = state.failures + 1
        self.state = state
        self._tasks = tasks
        self._lock = threading.Lock()
        self._step: Transaction | None = None
        self._has_ended = False

    @property
    def transaction(self) -> Transaction:
        """The task's step: an open transaction that commits with its result, and is dropped if the attempt fails.

        Do not commit it yourself. If a key that it has read changes, the task runs again without using up an attempt.
        """
        with self._lock:
            if self._has_ended:
                raise errors.TransactionStateError(f"{self.state} has ended: use its transaction before it returns")
            if self._step is None:
                self._step = self._tasks.store.transaction().__enter__()
                steps.add(self._step)
            return self._step

    def _may_be_due_to_reads(self, error: BaseException) -> bool:
        with suppress(KafkaliteError):
            return self._step is not None and self._step.has_outdated_reads() and not failure_of(error).is_final
        return False

    def _close(self) -> None:
        self._has_ended = True
        if self._step is not None:
            self._step.close()


class Call(NamedTuple):
    """How the current code runs a task."""

    function: Callable[[TaskContext], object]
    encode: Callable[[Any], bytes]
    """Converts the return value to JSON."""
    retries: int
    backoff: Backoff | None
    """With None, only `RetryAfter` causes a retry."""
    timeout: float | None


class Limits(NamedTuple):
    """When a task fails for reasons other than its own errors."""

    max_lost_workers: int = 5
    max_blocked_time: timedelta = timedelta(days=7)


class Runner:
    """Runs tasks in this process, one in each thread that calls it.

    `prepare` gets a task and its arguments. Whatever it raises blocks the task. `on_finished` gets each final state
    that this runner has stored, with the exception if the task failed.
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
        self._id = process_name(self._pid) + secrets.token_hex(3)  # a restarted container has the same name
        self._began, self._checks_end = now(), 0.0
        self._running: dict[str, object] = {}
        self._interruptions: tuple[type[BaseException], ...] = (Overdue,)

    def handle(self, record: ShareRecord[Any, Any]) -> None:
        """Run the task of a queue's record, unless it is finished. Raises `Defer` if it is unfinished afterward."""
        task_id = id_of(record)
        self.tasks.free_space = WORKER_FREE_SPACE
        if self._running.setdefault(task_id, record) is not record:  # redelivered to another thread after an outage
            raise Defer(RECONNECT_SECONDS)
        try:
            self._handle(task_id, record)
        except OffsetConflictError:  # canceled, or taken over; the next delivery finds out
            raise Defer(0) from None
        except errors.ClosedError as error:
            raise SystemExit(f"a task has closed the worker's store: {error}") from None
        except KafkaliteError as error:
            rarely.warning("task %s waits for the store: %s", task_id, error)
            raise Defer(PAUSE_SECONDS) from None
        finally:
            del self._running[task_id]

    def run_due(self, *, skip_delays: bool = False) -> int:
        """Run the tasks that are due, and those that they enqueue, without a queue. Return the number of runs."""
        self._interruptions = (Overdue, KeyboardInterrupt)
        tried: set[tuple[str, int]] = set()
        while True:
            before = len(tried)
            for one in reversed(sorted(self.tasks.find("READY"), key=lambda it: (it.priority > 0) - (it.priority < 0))):  # noqa: C413
                found = self.tasks.unfinished(one.id)
                if not found or found.state != one or (one.id, one.failures) in tried:
                    continue
                if (seconds_until_due(one) <= 0 or skip_delays) and not self.tasks.is_waiting_for_key(one):
                    tried.add((one.id, one.failures))
                    with suppress(Defer, OffsetConflictError):
                        self._attempt(found, is_suspect=False)
            if len(tried) == before:
                return before
            skip_delays = False

    def _handle(self, task_id: str, record: ShareRecord[Any, Any]) -> None:
        if (found := self.tasks.unfinished(task_id)) is None:
            return
        state = found.state
        if state.is_finished:  # it is not valid
            self._save(state, found.offset)
        elif state.generation and not (record.value or b"").startswith(b"%d " % state.generation):
            return
        elif state.status == "RUNNING":
            self._recover(found)
        elif (seconds := seconds_until_due(state)) > 0:
            raise Defer(min(seconds, MAX_DEFERRAL))
        elif self.tasks.is_waiting_for_key(state):
            raise self._check_later(now() - (state.run_after or state.enqueued_at))
        else:
            self._attempt(found, is_suspect=record.delivery_count > 1)

    def _recover(self, found: Unfinished) -> None:
        """End an attempt that has no outcome."""
        state, offset = found
        worker, limit = state.worker_ids[-1], self._limits.max_lost_workers
        # Either the response to its start was lost, or its worker was killed for a reason other than this task.
        if worker == self._id or (not state.is_timed_out and self.tasks.is_excused(worker)):
            return self._save(_unstarted(state), offset)
        if state.is_timed_out:
            call = None
            with suppress(BaseException):  # without its code, this counts as a lost worker
                call = self._call_of(state)
            if call:
                timeout = errors.TaskTimeoutError(f"worker {worker} was killed: {_late(call)}")
                timeout.add_note(self.tasks.stack_at_timeout(state))
                return self._fail(found, call, timeout)
        elif self.tasks.store.location.startswith("kafka://"):
            self.tasks.wait(found, RECONNECT_SECONDS)
        state = replace(state, status="READY", lost_workers=state.lost_workers + 1, is_timed_out=False)
        error = errors.WorkerLostError(
            f"worker {worker} crashed, was killed or lost its connection, {state.lost_workers} of {limit}"
        )
        return self._save((with_error if state.lost_workers < limit else failed)(state, error), offset, error)

    def _call_of(self, state: TaskState) -> Call:
        if (arguments := self.tasks.arguments(state)) is None:
            raise LookupError("the task's arguments were deleted")
        return self._prepare(state, arguments)

    def _attempt(self, found: Unfinished, *, is_suspect: bool) -> None:
        """Run a READY task. Importing its code may have killed a worker, so a suspect is marked as started first."""
        started = self._start(found) if is_suspect else None
        try:
            call = self._call_of(found.state)
        except BaseException as error:  # noqa: BLE001  (an import runs any code)
            self._check_caught(error)
            return self._block(found.state, (started or found).offset, error, is_running=is_suspect)
        started = started or self._start(found)
        runs = 0
        while conflict := self._run(started, call, runs):
            if (runs := runs + 1) > MAX_RERUNS:
                return self._block(_unstarted(started.state), started.offset, conflict)
            clock.sleep(RERUN_BACKOFF.delay(runs))
            if self.tasks.unfinished(found.state.id) != started:
                raise Defer(0)
        return None

    def _start(self, found: Unfinished) -> Unfinished:
        state, time = found.state, now()
        state = replace(
            state, status="RUNNING", started_at=state.started_at or time, last_attempted_at=time, retry_at=None,
            worker_ids=[*state.worker_ids, self._id],
        )  # fmt: skip
        return Unfinished(state, self.tasks.save(state, found.offset))

    def _run(self, started: Unfinished, call: Call, reruns: int) -> KafkaliteError | None:
        """Call a task, and store its outcome. If its step could not commit, return the reason."""
        context = TaskContext(self.tasks, started.state)
        try:
            # A finished task never runs again, so what it has sent with a producer must be stored before its result.
            with temporary_barrier(f"task {context.id}") as sends:
                value = _called(call, context)
                sends.flush()
        except BaseException as error:  # noqa: BLE001  (as in Django, `sys.exit()` fails only the task)
            self._check_caught(error)
            is_late = isinstance(error, errors.TaskTimeoutError)
            _, own_errors = BaseExceptionGroup("", [error]).split((*OUTAGES, NotCalledError))  # also in a `TaskGroup`
            if own_errors is None or (is_late and not self.tasks.is_responsive()):
                self._block(_unstarted(started.state), started.offset, error)
            elif reruns < MAX_ERROR_RERUNS and not is_late and context._may_be_due_to_reads(error):
                return OffsetConflictError(f"a key that the task had read has changed, and it raised {error!r:.200}")
            else:
                self._fail(started, call, error)
        else:
            return self._succeed(started, call, value, context._step)
        finally:
            context._close()
        return None

    def _check_caught(self, error: BaseException) -> None:
        """Raise an exception again if it ends an overdue attempt, a test, or a child that the task has forked."""
        if isinstance(error, self._interruptions) or os.getpid() != self._pid:
            raise error

    def _succeed(
        self, started: Unfinished, call: Call, value: object, step: Transaction | None
    ) -> KafkaliteError | None:
        state, offset = started
        try:
            data = limited(call.encode(value), "the return value")
            final = replace(unblocked(state), status="SUCCESSFUL", finished_at=now(), return_value=data)
            if step is None:
                _persistently(state, lambda: self.tasks.save(final, offset))
            else:
                self.tasks.finish(step, final, offset)
                _persistently(state, step.commit, (errors.TransientError,))
        except (errors.ConflictError, *OUTAGES) as conflict:
            return conflict
        except Exception as error:  # noqa: BLE001  (the task's work is done, so a retry would only repeat it)
            self._save(failed(state, error), offset, error)
        else:
            self._finished(final, None)
        return None

    def _fail(self, started: Unfinished, call: Call, error: BaseException) -> None:
        state, failure = replace(unblocked(started.state), is_timed_out=False), failure_of(error)
        attempt, limit = state.failures + 1, call.retries + 1 if call.backoff or failure.delay is not None else 1
        seconds = failure.next_delay(attempt, limit, call.backoff or Backoff())
        if seconds is None:
            return self._save(failed(replace(state, failures=attempt), error), started.offset, error)
        if failure.is_deferred:
            state = _unstarted(state)
        else:
            state = replace(with_error(state, error), status="READY", failures=attempt)
            log(LOGGER).warning(
                "%s failed, attempt %d of %d: %s; retrying in %g s", state, attempt, limit, failure.text,
                round(seconds, 2),
            )  # fmt: skip
        return self._save(replace(state, retry_at=now() + timedelta(seconds=seconds)), started.offset)

    def _block(self, state: TaskState, offset: int, error: BaseException, *, is_running: bool = True) -> None:
        """Leave a task READY after an error of its environment, unless that has lasted too long."""
        time, described = now(), error_of(error)
        since = state.blocked_since or time
        if time - since >= self._limits.max_blocked_time:
            return self._save(failed(state, error), offset, error)
        rarely.warning("%s cannot run here now, and stays READY: %s", state, described.message)
        if is_running or not state.blocked_at or state.blocked_at <= max(since, self._began):  # see `pool._Burst`
            self.tasks.save(replace(state, blocked_by=described, blocked_since=since, blocked_at=time), offset)
        raise self._check_later(time - since)

    def _check_later(self, waited: timedelta) -> Defer:
        """Space out the checks of waiting tasks. A group delivers them first, so they could starve the others."""
        time = clock.monotonic()
        self._checks_end = max(self._checks_end, time) + CHECK_SECONDS
        seconds = min(max(PAUSE_SECONDS, waited.total_seconds() / 4), MAX_WAIT_SECONDS)
        return Defer(max(seconds, self._checks_end - time))

    def _save(self, state: TaskState, offset: int, error: BaseException | None = None) -> None:
        """Store an outcome. Raises `Defer` unless it is final."""
        _persistently(state, lambda: self.tasks.save(state, offset))
        if not state.is_finished:
            raise Defer(min(seconds_until_due(state), MAX_DEFERRAL))
        self._finished(state, error)

    def _finished(self, state: TaskState, error: BaseException | None) -> None:
        self.tasks.release_key(state)
        self._on_finished(state, error)


def process_name(pid: int) -> str:
    """Return how the worker ids of a process in this container begin. Others may have the same host name and pid."""
    process = processes.with_pid(pid)
    return f"{process.host[:40]}-{pid}-{process.namespace:08x}"


def _unstarted(state: TaskState) -> TaskState:
    return replace(state, status="READY", worker_ids=state.worker_ids[:-1], is_timed_out=False)


def _late(call: Call) -> str:
    return f"the task exceeded its timeout{f' of {call.timeout:g} s' if call.timeout else ''}"


def _log_finished(state: TaskState, _: BaseException | None) -> None:
    if state.status == "FAILED":
        log(LOGGER).error("%s failed: %s", state, state.errors[-1].traceback.rstrip())
    else:
        log(LOGGER).info("%s succeeded", state)


def _persistently(
    state: TaskState,
    write: Callable[[], object],
    passing: tuple[type[Exception], ...] = (errors.StoreFullError, *OUTAGES),
) -> None:
    """Keep a task's outcome until the store accepts it. The write is conditional, so it cannot succeed twice."""
    while True:
        try:
            write()
        except passing as error:
            rarely.warning("the outcome of %s waits for the store: %s", state, error)
            clock.sleep(PAUSE_SECONDS)
        else:
            return


def _called(call: Call, context: TaskContext) -> object:
    with time_limit(call.timeout):
        value = call.function(context)
    if value is None or not isinstance(value, Awaitable):
        return value

    # The timeout cancels an async task. Its worker is replaced only if that has no effect.
    with time_limit(None if call.timeout is None else call.timeout + CANCEL_SECONDS):
        value, error, is_timed_out = await_in_loop(call.timeout, value, _event_loop(os.getpid()))

    if is_timed_out:
        # The cause of asyncio's `TimeoutError` is the cancellation, whose traceback shows where the task hung.
        cause = None if error is None else error.__cause__ or error
        raise errors.TaskTimeoutError(_late(call)) from cause
    if error is not None:
        raise error
    return value


_loops: Final[dict[int, asyncio.AbstractEventLoop]] = {}


def _event_loop(pid: int) -> asyncio.AbstractEventLoop:
    """Return the loop that all async tasks of a process share, so that they can share clients."""

    def run() -> None:
        while True:
            with suppress(SystemExit, KeyboardInterrupt):  # of an `asyncio.Task` that a task has created
                loop.run_forever()

    if pid not in _loops:
        descriptors.fill_standard()
        if _loops.setdefault(pid, loop := asyncio.new_event_loop()) is loop:
            threading.Thread(target=run, name="kafkalite-tasks-loop", daemon=True).start()
        else:
            loop.close()
    return _loops[pid]

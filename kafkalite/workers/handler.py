"""Calls the user's handler for the records of an attempt, and turns its result into the attempt's outcome.

Each call runs in a copy of the context that the lifespan has left, so no call sees the context variables of another.
"""

import asyncio
import contextvars
import threading
from collections.abc import Iterator
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from kafkalite.api import interception
from kafkalite.api.interception import Interception
from kafkalite.api.writing.send_owners import context_owner
from kafkalite.model import Record
from kafkalite.system import clock
from kafkalite.workers import recall
from kafkalite.workers.attempt import AnyOutcome, Attempt, Outcome
from kafkalite.workers.failures import AttemptFailure
from kafkalite.workers.messages import Job
from kafkalite.workers.returned_work import discard_returned_work
from kafkalite.workers.supervisor_link import SupervisorLink
from kafkalite.workers.time_limits import Overdue, await_within, current_attempt, make_overdue

TRANSACTION_MS: Final = 100
"""After this long, a transaction takes no more records, so that slow ones delay neither readers nor rebalances."""
_ENDED_TRANSACTION: Final = AttemptFailure(
    "a call of tx.commit() or tx.abort(): return from the handler to commit, and raise an exception to abort",
    is_final=True,
)


class Handler:
    """The user's function, with the lifespan's value and context. Create it right after the lifespan's startup."""

    def __init__(self, job: Job, state: tuple[object, ...], link: SupervisorLink) -> None:
        self.ended: SimpleQueue[Attempt] = SimpleQueue()
        """The attempts that have an outcome, for the member's thread."""
        self.is_abandoning = False
        """Whether the worker has canceled its tasks, whose failures then say nothing about their records."""
        self._job = job
        self._handling = job.handling
        self._state = state
        """The handler's arguments after the record."""
        self._link = link
        self._lifespan_context = contextvars.copy_context()
        self._call_count = 0

    def has_reached_max_jobs(self) -> bool:
        """Return whether the worker is due for its replacement."""
        max_jobs = self._handling.max_jobs
        return max_jobs is not None and self._call_count >= max_jobs

    def publish_call(self, attempt: Attempt, record: Record[Any, Any], now_ms: int) -> None:
        """Count an attempt's next call, and show it to the supervisor."""
        self._call_count += 1
        seat = attempt.seat
        seat.began_ms = now_ms
        seat.offset = record.offset
        if self._handling.framework is not None:
            seat.name = self._handling.name(record).encode()

    def new_context(self, attempt: Attempt) -> contextvars.Context:
        """Return the context in which an attempt starts."""
        context = self._lifespan_context.copy()
        context.run(current_attempt.set, attempt)
        if attempt.transaction is not None:
            context.run(attempt.transaction.enclose)
        context.run(context_owner.set, attempt.send_owner)
        return context

    def run(self, attempt: Attempt) -> None:
        """Run an attempt with a blocking handler."""
        if not self._claim(attempt):
            return
        function = self._function(attempt)
        context = self.new_context(attempt)

        outcome: AnyOutcome = Outcome.HANDLED
        try:
            for argument in self._arguments(attempt):
                if interception.installed and self._handling.framework is None:
                    result = context.copy().run(self._call_intercepted, attempt, function, argument)
                else:
                    result = context.copy().run(function, argument, *self._state)
                if result is not None and (work := discard_returned_work(result)):
                    outcome = work
                    break
        except (Exception, Overdue) as error:  # noqa: BLE001  (a handler may raise anything)
            outcome = attempt.failure_of(error)
        except BaseException as error:
            attempt.exit_error = error
            self.end(attempt, Outcome.ABANDONED)
            raise
        self.end(attempt, outcome)

    def _call_intercepted(self, attempt: Attempt, function: Any, argument: object) -> object:
        blocks = self._interception_of(attempt, argument)
        try:
            with blocks:
                return function(argument, *self._state)
        finally:
            attempt.context = blocks.context

    def _interception_of(self, attempt: Attempt, argument: Any) -> Interception:
        """Return the interceptors' blocks for the call that gets this record or batch."""
        records = (argument,) if self._handling.batch_size is None else argument
        # In a transaction, the records after the first have had no attempt yet.
        number = 1 if attempt.handled_count else attempt.number
        return Interception(self._job.attempt_info(records[0][:3], number, records))

    async def run_async(self, attempt: Attempt) -> None:
        """Run an attempt with an `async def` handler, in a task whose context is from `new_context`."""
        if not self._claim(attempt):
            return
        function = self._function(attempt)

        outcome: AnyOutcome = Outcome.HANDLED
        for argument in self._arguments(attempt):
            call = self._call_async(attempt, function, argument)
            if attempt.transaction is None:
                outcome = await call
            else:
                # There may be several calls, and a coroutine gets a context of its own only as a task.
                outcome = await asyncio.create_task(call)
            if outcome is not Outcome.HANDLED:
                break

        if self.is_abandoning and isinstance(outcome, AttemptFailure):
            outcome = Outcome.ABANDONED
        self.end(attempt, outcome)

    async def _call_async(self, attempt: Attempt, function: Any, argument: object) -> AnyOutcome:
        """Await one call within `job_timeout`, and return its outcome. Only an exit like `SystemExit` is raised."""
        blocks = None
        if interception.installed and self._handling.framework is None:
            blocks = self._interception_of(attempt, argument)
            blocks.begin()

        timeout = self._handling.timeout
        result, error, is_timed_out = await await_within(timeout, partial(function, argument, *self._state))
        if error is None and not is_timed_out and attempt.transaction is not None:
            # The handler need not have awaited its sends.
            error = await attempt.transaction.for_handler._finish_writes()

        if blocks is not None:
            # A coroutine that has suppressed its cancellation has no exception, but has failed all the same.
            blocks.end(TimeoutError() if is_timed_out and error is None else error)
            attempt.context = blocks.context

        if not isinstance(error, Exception | asyncio.CancelledError | Overdue | None):
            attempt.exit_error = error
            raise error

        if is_timed_out:
            make_overdue(attempt)
            return Outcome.ABANDONED  # `end` ignores this. The supervisor counts the timeout when it kills the worker.
        if error is not None:
            return attempt.failure_of(error)
        if result is not None and (work := discard_returned_work(result)):
            return work
        return Outcome.HANDLED

    def _claim(self, attempt: Attempt) -> bool:
        """Return whether to call the handler. Otherwise the attempt has ended."""
        attempt.seat.thread_id = threading.get_ident()
        # The claim fails if the supervisor may have returned the record to its share group since it was acquired.
        if recall.claim(self._link.header, attempt.seat, attempt.recalls):
            return True
        self.end(attempt, Outcome.RECALLED)
        return False

    def _function(self, attempt: Attempt) -> Any:
        if attempt.transaction is None:
            return self._handling.handler
        return partial(self._handling.handler, tx=attempt.transaction.for_handler)

    def _arguments(self, attempt: Attempt) -> Iterator[object]:
        """Yield the first argument of each call. Asking for the next one means that the previous call has succeeded."""
        if self._handling.batch_size is not None:
            yield attempt.records
            attempt.handled_count = attempt.seat.record_count
            return

        yield attempt.first_record
        attempt.handled_count = 1
        transaction = attempt.transaction
        if transaction is None:
            return

        commit_ms = attempt.seat.began_ms + TRANSACTION_MS
        later_records = iter(attempt.records)
        next(later_records)
        for record in later_records:
            now_ms = clock.awake_ms()
            # If the lookups counted, a slow connection would leave one record in each transaction.
            is_time_up = now_ms >= commit_ms and now_ms - commit_ms >= transaction.lookup_ms()
            if is_time_up or not transaction.has_room():
                return
            if self._link.is_stopping or self.has_reached_max_jobs() or attempt.is_overdue():
                return
            self.publish_call(attempt, record, now_ms)
            yield record
            attempt.handled_count += 1

    def end(self, attempt: Attempt, outcome: AnyOutcome) -> None:
        """Pass an attempt's outcome to the member's thread, unless it is overdue or has ended already."""
        if attempt.outcome is not None:
            return
        if outcome is not Outcome.RECALLED and attempt.is_overdue():
            return

        if outcome is Outcome.HANDLED and attempt.transaction is not None and not attempt.transaction.is_open():
            # The last call has ended the transaction, so its records are not handled.
            last_call_size = attempt.seat.record_count
            attempt.handled_count -= last_call_size
            outcome = _ENDED_TRANSACTION

        stores_own_sends = self._handling.framework is not None
        attempt.send_owner.end(covers_failures=outcome is not Outcome.HANDLED or stores_own_sends)
        attempt.outcome = outcome
        attempt.task = None  # The task's context refers to the attempt, and the cycle would keep its records in memory.
        # An abandoned attempt keeps its seat, so that the supervisor counts a crash. Any other leaves it at once,
        # because the next attempt may kill the process.
        if outcome is not Outcome.ABANDONED:
            attempt.seat.is_held = False
        self.ended.put(attempt)

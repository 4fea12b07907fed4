"""A worker's loop, which runs in the member's thread. It is the same for all groups and handlers.

take an attempt from the `Work` -> publish it in a seat -> have the `Executor` run it -> apply its outcome
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from queue import Empty
from typing import Final

from kafkalite.api.store import Store
from kafkalite.config import MIB
from kafkalite.errors import DeliveryError, OffsetOutOfRangeError
from kafkalite.runtime.noop import always
from kafkalite.system import clock, forking
from kafkalite.workers.attempt import Attempt, Outcome
from kafkalite.workers.executors import Executor
from kafkalite.workers.failures import AttemptFailure, PoolFailure
from kafkalite.workers.handler import Handler
from kafkalite.workers.messages import Ended, Job, MaxJobsReached, Ready, TurnEnded
from kafkalite.workers.reporting import fail_pool, stand_in
from kafkalite.workers.returned_work import ReturnedWork
from kafkalite.workers.supervisor_link import SupervisorLink
from kafkalite.workers.time_limits import describe_hang
from kafkalite.workers.work import POLL_SECONDS, Work

MAX_RUNNING_BYTES: Final = 32 * MIB
"""While the in-flight records are this large, no more attempts start, whatever the concurrency."""


class Dispatcher:
    """The attempts of one worker. `work.RunningAttempts` documents the methods that its `Work` calls."""

    _handler: Handler
    _executor: Executor

    def __init__(self, store: Store, job: Job, link: SupervisorLink) -> None:
        self._job = job
        self._link = link
        self._free_seats = list(link.seats)
        self._running: set[Attempt] = set()
        self._running_bytes = 0
        self._needs_save = True
        """Whether attempts have started or ended since the last save."""
        self._exit_error: BaseException | None = None
        """The exception with which a handler has asked the worker to exit."""
        self._forks = forking.forks
        """`forking.forks` differs from this only in a forked child."""
        self.work: Work = job.make_work(store, self, job, link)
        link.on_hang_request = self._report_hang
        link.on_cancel_request = self._cancel

    def run(self, handler: Handler, executor: Executor) -> None:
        """Process records until the worker is stopped, or reaches `max_jobs` or the end."""
        self._handler = handler
        self._executor = executor
        link = self._link
        if not link.may_start():
            return

        try:
            with self.work.joined():
                if self._job.handling.framework is not None:  # Its handler waits for its own sends.
                    self.work.sends.disable()
                link.send(Ready())
                self._process()
        except (DeliveryError, OffsetOutOfRangeError) as error:
            # A new worker would fail in the same way, and use up the attempts of its records.
            fail_pool(link, str(error), error)
            raise

        link.report_handled()
        if link.is_stopping:
            return
        if handler.has_reached_max_jobs():
            link.send(MaxJobsReached())
        else:
            link.send(Ended())

    def _process(self) -> None:
        """Start attempts until the worker has to stop, and then wait for those that are still running."""
        link = self._link
        try:
            has_work = True
            while has_work and not link.is_stopping and not self._handler.has_reached_max_jobs():
                has_work = self._dispatch_once()

            # The replacement of a retired worker gets partitions only if this one takes part in the rebalance.
            while link.is_retired and self._running:
                self._apply_outcomes(POLL_SECONDS)
                self.work.maintain()
            self.wait_for(always)
        except BaseException:
            # A child that the handler has forked also exits through here, and must not touch the parent's records.
            if self._forks == forking.forks:
                self.abandon_all()
            raise

        self._executor.close()
        if self._exit_error is not None:
            raise self._exit_error

    def _dispatch_once(self) -> bool:
        """Start one attempt, or wait briefly for the running ones. Return False if there is nothing left to do."""
        is_idle = not self._running
        attempt = None
        if self._has_room():
            attempt = self.work.take(len(self._free_seats), may_wait=is_idle)
        else:
            self.work.maintain()

        if attempt is None:
            self._apply_outcomes(POLL_SECONDS)
            return not is_idle
        if not self._link.may_start():
            self.work.put_back(attempt)
            return False

        self._start(attempt)
        self._apply_outcomes(0)
        return True

    def _has_room(self) -> bool:
        if len(self._running) == 1:
            (only_attempt,) = self._running
            if only_attempt.is_alone:
                return False
        return bool(self._free_seats) and self._running_bytes < MAX_RUNNING_BYTES

    def _start(self, attempt: Attempt) -> None:
        """Publish an attempt in a free seat, and pass it to the executor."""
        seat = self._free_seats.pop()
        attempt.seat = seat
        attempt.max_call_seconds = self._job.max_call_seconds
        attempt.may_continue = self._link.may_start

        takes_batches = self._job.handling.batch_size is not None
        seat.record_count = len(attempt.records) if takes_batches else 1
        seat.log_id = attempt.log_id
        seat.attempt = attempt.number
        seat.limit_end_ms = 0
        self._handler.publish_call(attempt, attempt.first_record, clock.awake_ms())
        seat.is_held = True  # This comes last, because the supervisor reads the other fields from now on.

        self._link.header.started += 1
        self._running.add(attempt)
        self._running_bytes += attempt.size_bytes
        self._needs_save = True
        try:
            self._executor.start(attempt)
        except Exception:
            # The process cannot start another thread, for example. `abandon_all` must not wait for this attempt.
            self._handler.end(attempt, Outcome.ABANDONED)
            raise

    # Waiting for attempts

    def is_idle(self) -> bool:
        return not self._running

    def wait_for(self, is_awaited: Callable[[Attempt], bool]) -> None:
        while any(map(is_awaited, self._running)):
            self._apply_outcomes(POLL_SECONDS)

    @contextmanager
    def paused(self) -> Iterator[None]:
        if not self._running:
            yield
            return

        with self._executor.paused(lambda: self._apply_outcomes(0)):
            # A record that the supervisor has recalled must be put back before it can be acquired again.
            self.wait_for(self._may_be_recalled)
            yield

    def _may_be_recalled(self, attempt: Attempt) -> bool:
        """Return whether the supervisor has taken an attempt's record back, or may have, before its call began."""
        if attempt.seat.is_claimed:
            return attempt.outcome is Outcome.RECALLED
        return bool(attempt.recalls != self._link.header.recalls)

    # Outcomes

    def _apply_outcomes(self, seconds: float) -> None:
        """Apply the outcomes of the attempts that have ended. Wait at most this long for the first."""
        ended = self._handler.ended
        if self._running and seconds:
            with suppress(Empty):
                self._apply_outcome(ended.get(timeout=seconds))
        while not ended.empty():
            self._apply_outcome(ended.get())

        if self._link.is_stopping and self._running and self._needs_save:
            self._needs_save = False
            self.work.save_progress()
            self._link.header.running_at_save = len(self._running)

    def _apply_outcome(self, attempt: Attempt) -> None:
        self._running.remove(attempt)
        self._running_bytes -= attempt.size_bytes
        self._needs_save = True
        # With interceptors, the outcome is applied in the context variables that the last call has left.
        if attempt.context is None:
            self._act_on_outcome(attempt)
        else:
            attempt.context.run(self._act_on_outcome, attempt)

        # Both refer to the attempt, and the cycles would keep its records and the handler's objects in memory.
        attempt.error = None
        attempt.context = None

    def _act_on_outcome(self, attempt: Attempt) -> None:
        """Pass an attempt's outcome to the `Work`, and free its seat. An abandoned attempt keeps its seat."""
        outcome = attempt.outcome
        if outcome is Outcome.ABANDONED:
            self._abandon(attempt)
            return

        if outcome is Outcome.HANDLED:
            self.work.accept(attempt)
        elif isinstance(outcome, AttemptFailure):
            self.work.fail(attempt, outcome)
        else:
            self.work.put_back(attempt)

        if isinstance(outcome, ReturnedWork):
            text = (
                f"the handler returned {outcome.kind} for {self._job.handling.name(attempt.first_record)}, so its work "
                f"was not done: {outcome.advice}. If there is nothing left to do, return None"
            )
            fail_pool(self._link, text, stand_in(text))

        attempt.seat.is_claimed = False
        self._free_seats.append(attempt.seat)
        # A turn is the supervisor's permission to repeat a record that may have crashed a worker.
        if attempt.turn is not None:
            self._link.send(TurnEnded(attempt.log_id, attempt.first_record.offset))

    def _abandon(self, attempt: Attempt) -> None:
        """Abort the worker. If this attempt has raised `SystemExit` or the like, keep that for `_process` to raise."""
        self._link.abort()
        if isinstance(attempt.exit_error, PoolFailure):
            fail_pool(self._link, str(attempt.exit_error), attempt.exit_error)
        if attempt.exit_error is not None:
            self._exit_error = attempt.exit_error
            self.work.abandon(attempt, attempt.failure_of(attempt.exit_error))

    def abandon_all(self) -> None:
        self._link.abort()
        self._executor.close()
        while self._running:
            attempt = self._handler.ended.get()
            self._running.remove(attempt)
            self._abandon(attempt)

    def _report_hang(self, seat_index: int) -> None:
        """Respond to a `HangRequest`, in the listening thread."""
        seat = self._link.seats[seat_index]
        for attempt in self._running.copy():
            if attempt.seat is seat:
                self._link.send(describe_hang(attempt, seat_index))

    def _cancel(self, seat_index: int) -> None:
        """Act on a `CancelRequest`, in the listening thread."""
        seat = self._link.seats[seat_index]
        for attempt in self._running.copy():
            if attempt.seat is seat:
                attempt.cancel_coroutine()

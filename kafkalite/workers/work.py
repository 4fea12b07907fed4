"""The interface between a worker's loop (`dispatcher`) and its group (`consumer_work` or `share_work`)."""

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final, Protocol

from kafkalite.api.retries import EXPIRES, expires_within
from kafkalite.api.writing.unstored_sends import SendBarrier
from kafkalite.workers.attempt import Attempt
from kafkalite.workers.failures import AttemptFailure
from kafkalite.workers.messages import Job
from kafkalite.workers.reporting import log_failure
from kafkalite.workers.supervisor_link import SupervisorLink

POLL_SECONDS: Final = 0.02
"""How often a worker looks for new records and rebalances while attempts are running. An idle worker does not poll."""


class RunningAttempts(Protocol):
    """What a `Work` needs of the loop."""

    def is_idle(self) -> bool:
        """Return whether no attempt is running."""

    def wait_for(self, is_awaited: Callable[[Attempt], bool]) -> None:
        """Wait for some of the running attempts, and apply the outcomes of all that end meanwhile."""

    def abandon_all(self) -> None:
        """End the running attempts after an error, before the worker leaves and others get their records."""

    def paused(self) -> AbstractContextManager[None]:
        """Return the block in which to acquire records."""


class Work(Protocol):
    """A worker's side of a group: which records are next, and what their outcome does. It is not thread-safe."""

    sends: SendBarrier
    has_dead_letter: bool

    def joined(self) -> AbstractContextManager[None]:
        """Return a block in which the worker is a member of the group."""

    def maintain(self) -> None:
        """Do what is due regardless of new records. The loop calls this while it has no room for any."""

    def take(self, free_seats: int, *, may_wait: bool) -> Attempt | None:
        """Return the next attempt. Returns None at the end, when stopping, or if there is none and it may not wait."""

    def save_progress(self) -> None:
        """Store the progress so far, if that is possible, because the worker is stopping and may be killed."""

    def accept(self, attempt: Attempt) -> None:
        """Finish the records that the handler has returned for."""

    def fail(self, attempt: Attempt, failure: AttemptFailure) -> None:
        """Deal with a failure. If it is the first record's own, that is done by `retry_or_discard`."""

    def retry(self, attempt: Attempt, seconds: float, *, is_counted: bool) -> None:
        """Deliver the records again after a delay."""

    def discard(self, attempt: Attempt, failure: AttemptFailure) -> None:
        """Give up on the first record, which has failed permanently."""

    def put_back(self, attempt: Attempt) -> None:
        """Deliver the records again, without counting the attempt."""

    def abandon(self, attempt: Attempt, cause: AttemptFailure) -> None:
        """Prepare for the worker's exit, which this attempt has caused."""


def retry_or_discard(work: Work, attempt: Attempt, failure: AttemptFailure, job: Job, link: SupervisorLink) -> None:
    """Apply the pool's rules for retries to the first record of a failed attempt."""
    record = attempt.first_record
    seconds = failure.next_delay(attempt.number, job.max_attempts, job.handling.backoff)
    if seconds is None:
        work.discard(attempt, failure)
        return
    if work.has_dead_letter and expires_within(seconds, record, attempt.retention_ms):
        work.discard(attempt, failure._replace(text=f"{failure.text}; {EXPIRES}"))
        return

    work.retry(attempt, seconds, is_counted=not failure.is_deferred)
    if failure.is_deferred:
        return

    link.header.retried += 1
    what = f"{job.handling.name(record)} failed, {job.attempt_text(attempt.number)}"
    log_retry(link, what, attempt, failure, seconds)


def log_retry(link: SupervisorLink, what: str, attempt: Attempt, failure: AttemptFailure, seconds: float) -> None:
    """Log a failure that is followed by another attempt. A plain `RetryAfter` has no traceback worth showing."""
    error = attempt.error if failure.lines else None
    log_failure(link, logging.WARNING, f"{what}: {failure.text}; retrying in {round(seconds, 2):g} s", error, lines="")

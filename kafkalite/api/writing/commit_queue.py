"""A producer's commit queue: sealed batches in order, and one thread at a time that commits them.

The committing thread takes all queued batches, up to `COMMIT_BYTES`. Each batch is a commit of its own; together they
share a flush or a request (`Writer.commit_all`). A batch leaves the queue when its outcome is known, so an
interrupt loses none. After a retriable failure the batches stay until `delivery_timeout_ms` is over. Committing them
again is safe: a `Commit` is appended once.

A local store is written by the threads that send or wait. A remote one is written by a thread of the queue, so that
senders fill the next batches during a round trip, and timeouts hold while a broker does not answer.

A batch is completed first and removed afterward, so other threads can see a queued batch whose delivery is done. Only
`PendingBatch.has_outcome` tells whether a record is still pending; being in the queue does not.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from kafkalite.api.writing.callbacks import Callbacks
from kafkalite.api.writing.failures import FailureLog
from kafkalite.api.writing.pending_batch import PendingBatch
from kafkalite.api.writing.unstored_sends import RETRY_SECONDS, STUCK_SECONDS, unstored_sends
from kafkalite.backend import calls
from kafkalite.backend.protocols import Commit, Writer
from kafkalite.errors import (
    InterruptedCallError,
    KafkaliteError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    StoreBusyError,
    StoreFullError,
)
from kafkalite.runtime import mutex
from kafkalite.runtime.log import Outage, plural
from kafkalite.system import clock, lifecycle
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import ProcessLock

COMMIT_BYTES: Final = 16 * 1024 * 1024
"""The maximum size of the batches that are passed to the writer together."""


class CommitQueue:
    """The sealed batches of one producer that are waiting to be committed.

    `lock` guards the producer's open batches and the tail of the queue. The committing thread never takes it.
    """

    def __init__(self, writer: Writer, settings: Mapping[str, Any], *, is_remote: bool = False) -> None:
        self._writer = writer
        self.waits_for_acks = str(settings["acks"]) != "0"
        self._max_block: float = settings["max_block_ms"] / 1000

        self.lock = mutex.RLock()
        self._batches: deque[PendingBatch] = deque()
        # Senders and the committing thread share no lock, so each side has a counter of its own.
        self._bytes_added = 0
        self._bytes_completed = 0
        self.failures = FailureLog()

        self._thread = BackgroundThread("kafkalite-sender") if is_remote else None
        self._is_scheduled = False
        """Whether a call of `_commit_next` is waiting to start in `_thread`."""
        self._error: KafkaliteError | None = None
        """Why the last commit in `_thread` left batches in the queue."""
        self._committing = ProcessLock("producer's commit")
        """Held by the thread that commits to a local store."""

        self.callbacks = Callbacks()
        self._outage = Outage("committing a producer's records")
        """Logs failed commits at a limited rate (`fail`), and the first success after them (`end`)."""

        # A `close()` from a finalizer or a signal handler is deferred while its thread holds one of these locks.
        lifecycle.register_lock(self.lock)
        lifecycle.register_lock(self._committing.threads)

    def add(self, batches: Iterable[PendingBatch]) -> None:
        """Add sealed batches to the end of the queue. The caller must hold `lock`."""
        for batch in batches:
            batch.queued_size = batch.size
            self._bytes_added += batch.queued_size
            self._batches.append(batch)

    @property
    def bytes(self) -> int:
        """The total size of the batches whose outcome is not known."""
        return self._bytes_added - self._bytes_completed

    def waiting(self) -> list[PendingBatch]:
        """Return a copy of the queue. Its first batches may already be completed."""
        return list(self._batches)

    def commit_all(self, deadline: Deadline) -> KafkaliteError | None:
        """Commit the queued batches. Return the retriable error that keeps some of them queued, if there is one.

        On a remote store, this waits for just the next commit of the queue's thread, so batches may remain in any case.
        """
        if self._thread is not None:
            self.start()
            if self._error is not None:
                # The thread is pausing after that error, whose cause may be gone by now.
                self._thread.after(0, self._retry_now)
            self._thread.finish(deadline.timeout())
            return self._error

        try:
            # `holding` calls the function under the lock, and raises `StoreBusyError` if it cannot get the lock in
            # time.
            return self._committing.holding(deadline.timeout(), self._commit_queued)
        except StoreBusyError:
            return KafkaTimeoutError("another thread is still committing this producer's batches: allow more time")

    def start(self) -> bool:
        """Start a commit in the queue's own thread, without waiting. Return False if it has no thread."""
        if self._thread is None:
            return False

        if not self._is_scheduled:
            self._is_scheduled = True
            self._thread.after(0, self._commit_next)
        return True

    def _commit_next(self) -> None:
        """Make one commit in the queue's thread, and schedule the next. A loop would keep `commit_all` waiting."""
        assert self._thread is not None
        self._is_scheduled = False

        delay = RETRY_SECONDS
        try:
            self._error = self._commit(self._next_batches())
            if self._error is None:
                delay = 0
        finally:
            if self._batches and not self._is_scheduled:
                self._is_scheduled = True
                self._thread.after(delay, self._commit_next)

    def _retry_now(self) -> None:
        if self._error is not None:
            self._error = self._commit(self._next_batches())

    def commit_until(self, is_done: Callable[[], bool], deadline: Deadline) -> KafkaliteError | None:
        """Commit, with retries, until `is_done()` or the deadline. Return the last retriable error."""
        error: KafkaliteError | None = None
        while not is_done():
            error = self.commit_all(deadline)
            if is_done() or deadline.passed():
                break
            if error is not None:
                clock.sleep(min(RETRY_SECONDS, deadline.left()))
        return error

    def flush(self, deadline: Deadline) -> None:
        """Commit the batches queued so far, and wait for their callbacks. Raises `KafkaTimeoutError`."""
        batches = set(self.waiting())
        error = self.commit_until(lambda: batches.isdisjoint(self.waiting()), deadline)

        # A batch that is still queued at the deadline is not late if another thread has already set its outcome.
        queued_batches = batches.intersection(self.waiting())
        pending_count = sum(batch.count for batch in queued_batches if not batch.has_outcome)
        if pending_count:
            advice = "check why the store is slow" if error is None else f"fix the cause ({error})"
            raise KafkaTimeoutError(
                f"{plural(pending_count, 'record was', 'records were')} not committed in the time allowed, and may "
                f"still be: allow more time, or {advice}"
            ) from error

        self.callbacks.wait(deadline, has_unsubmitted=any(batch.has_callbacks for batch in queued_batches))

    def _commit_queued(self) -> KafkaliteError | None:
        """Commit until the queue is empty, or return the first retriable error. The caller must hold `_committing`."""
        while batches := self._next_batches():
            error = self._commit(batches)
            if error is not None:
                return error
        return None

    def _next_batches(self) -> list[PendingBatch]:
        """Return as many batches from the head of the queue as fit in `COMMIT_BYTES`. The first one always fits."""
        batches: list[PendingBatch] = []
        size = 0
        for batch in self.waiting():
            if batches and size + batch.queued_size > COMMIT_BYTES:
                break
            batches.append(batch)
            size += batch.queued_size
        return batches

    def _commit(self, batches: Sequence[PendingBatch]) -> KafkaliteError | None:
        """Commit batches, each with its own outcome. Return the retriable error that keeps some of them queued."""
        operations = [batch.operation or self._create_operation(batch) for batch in batches]
        operations = [operation for operation in operations if operation.error is None]

        try:
            if operations:
                # The allowance is the time that the enclosing call, such as a group's poll, has left for a request.
                timeout = min(self._max_block, calls.allowance())
                self._writer.commit_all(operations, timeout)
        except InterruptedCallError:
            # A finalizer or a signal handler made this call during another one. The batches have not failed.
            raise
        except KafkaliteError as error:
            processed_batches = _processed_by_writer(batches)
            if not processed_batches or len(processed_batches) == len(batches):
                return self._complete(batches, error)

            # The error belongs to the batches that the writer did not get to. The others may still lack their flush, so
            # they are committed again, which does not append them twice.
            flush_error = self._commit(processed_batches)
            other_batches = [batch for batch in batches if batch not in processed_batches]
            return self._complete(other_batches, error) or flush_error
        except BaseException as interrupt:
            # After Ctrl-C, the batches that the writer did not get to stay queued. If it cannot vouch for the others,
            # it says so through the interrupt's cause.
            cause = interrupt.__cause__
            shared_error = cause if isinstance(cause, OutcomeUnknownError) else None
            self._complete(_processed_by_writer(batches), shared_error)
            raise

        return self._complete(batches, None)

    def _create_operation(self, batch: PendingBatch) -> Commit:
        """Encode a batch, and set and return its `operation`. Retries reuse that, so that it is appended only once."""
        operation = Commit()
        # A producer's batch need not be atomic, which saves a transaction on Apache Kafka.
        operation.is_atomic = False
        try:
            operation.appends = [batch.to_append(self._writer.codec)]
        except KafkaliteError as error:
            operation.error = error
            operation.is_done = True

        batch.operation = operation
        return operation

    def _complete(self, batches: Sequence[PendingBatch], shared_error: BaseException | None) -> KafkaliteError | None:
        """Set the outcomes of batches after a commit, and remove them from the queue, unless they are to be retried.

        Args:
            batches: The batches of the commit.
            shared_error: What the writer raised. It applies to each batch without an error of its own.

        Returns:
            `shared_error` if some batches stay queued for a retry, and otherwise None.
        """
        retriable_error: KafkaliteError | None = None
        outcomes: list[tuple[PendingBatch, Sequence[int], BaseException | None]] = []
        now = clock.monotonic()
        for batch in batches:
            operation = batch.operation
            assert operation is not None
            error = operation.error or shared_error
            if error is None:
                offsets = operation.offsets_of(0) if self.waits_for_acks else ()
                outcomes.append((batch, offsets, None))
                batch.append = operation.appends[0]  # The writer may have replaced it, to add the broker's timestamp.
            elif (
                error is shared_error and isinstance(error, KafkaliteError) and error.retriable and now < batch.expires
            ):
                retriable_error = error
                _record_refusal(batch, error, now)
            else:
                outcomes.append((batch, (), error))

        # If this loop is interrupted, its batches stay queued, and are completed a second time.
        for batch, offsets, error in outcomes:
            # Release the memory first: a caller who sees the outcome may send again immediately. This is one statement,
            # so that an interrupt cannot cause the bytes to be released twice.
            self._bytes_completed, batch.queued_size = self._bytes_completed + batch.queued_size, 0
            if error is not None and batch.failure is None:
                failure = batch.failed_records(error)
                self.failures.add(failure)
                batch.failure = failure
            batch.set_outcome(offsets)

        # Remove the batches only now, because `flush` returns as soon as they have left the queue.
        for batch, _, _ in outcomes:
            self._batches.remove(batch)

        if retriable_error is not None:
            self._outage.fail(retriable_error)
            if any(batch.is_stuck for batch in batches):
                unstored_sends.alert_held_members()
        elif outcomes and shared_error is None:
            self._outage.end()
        return retriable_error

    def has_callbacks(self) -> bool:
        """Return whether a user's callback is still to return."""
        # A batch submits its callbacks before it leaves the queue, so in this order none is missed.
        return any(batch.has_callbacks for batch in self.waiting()) or self.callbacks.are_pending()


def _processed_by_writer(batches: Sequence[PendingBatch]) -> list[PendingBatch]:
    """Return the batches whose operations were appended or refused."""
    return [batch for batch in batches if batch.operation and batch.operation.is_done]


def _record_refusal(batch: PendingBatch, error: KafkaliteError, now: float) -> None:
    """Track for how long a full store has refused a batch."""
    if not isinstance(error, StoreFullError):
        batch.refused_since = None
    elif batch.refused_since is None:
        batch.refused_since = now
    batch.is_stuck = batch.refused_since is not None and now - batch.refused_since >= STUCK_SECONDS

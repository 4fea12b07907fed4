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

import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from kafkalite.api.writing.callbacks import Callbacks
from kafkalite.api.writing.delivery import PendingBatch
from kafkalite.backend import Commit, Writer
from kafkalite.common import calls
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import (
    InterruptedCallError,
    KafkaliteError,
    KafkaTimeoutError,
    OutcomeUnknownError,
    StoreBusyError,
)
from kafkalite.log import Outage
from kafkalite.system import clock, lifecycle
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import ProcessLock

COMMIT_BYTES: Final = 16 * 1024 * 1024
RETRY_SECONDS: Final = 0.1
MIN_PRUNE_THRESHOLD: Final = 16


class CommitQueue:
    """The sealed batches of one producer that are waiting to be committed.

    `lock` guards the producer's open batches and the tail of the queue. The committing thread never takes it.
    """

    def __init__(
        self,
        writer: Writer,
        settings: Mapping[str, Any],
        encoder_of: Callable[[TopicState], TopicEncoder[Any, Any]],
        *,
        is_remote: bool = False,
    ) -> None:
        self.lock = threading.RLock()
        self._bytes_added = self._bytes_completed = 0
        self.failed: list[PendingBatch] = []
        self._prune_threshold = MIN_PRUNE_THRESHOLD
        self._writer = writer
        self._thread = BackgroundThread("kafkalite-sender") if is_remote else None
        self._is_scheduled = False
        self._error: KafkaliteError | None = None
        """Why the last attempt of that thread left batches in the queue."""
        self._encoder_of = encoder_of
        self._waits_for_acks = str(settings["acks"]) != "0"
        self._max_block: float = settings["max_block_ms"] / 1000
        self._batches: deque[PendingBatch] = deque()
        self._committing = ProcessLock("producer's commit")
        self._callbacks = Callbacks()
        self._outage = Outage("committing a producer's records")
        lifecycle.register_lock(self.lock)
        lifecycle.register_lock(self._committing.threads)

    def add(self, batches: Iterable[PendingBatch]) -> None:
        """Add sealed batches to the end of the queue; under `lock`."""
        for batch in batches:
            batch.queued_size = batch.size
            self._bytes_added += batch.queued_size
            self._batches.append(batch)

    @property
    def bytes(self) -> int:
        """Size of the batches whose outcome is not known."""
        return self._bytes_added - self._bytes_completed

    def waiting(self) -> list[PendingBatch]:
        """The queued batches, in order. The first ones may be completed already."""
        return list(self._batches)

    def commit_all(self, deadline: Deadline) -> KafkaliteError | None:
        """Commit the queue; return the retriable error that keeps some batches in it."""
        if self._thread is not None:
            self.start()
            self._thread.finish(deadline.timeout())
            return self._error
        try:
            return self._committing.holding(deadline.timeout(), self._commit_queued)
        except StoreBusyError:
            return KafkaTimeoutError("another thread is still committing this producer's batches: allow more time")

    def start(self) -> bool:
        """Start a commit in the queue's own thread, without waiting. Return False if it has no thread."""
        if self._thread is not None and not self._is_scheduled:
            self._is_scheduled = True
            self._thread.after(0, self._commit_next)
        return self._thread is not None

    def _commit_next(self) -> None:
        """The task of the queue's thread. It makes one commit, so that `commit_all` does not wait for later ones."""
        assert self._thread is not None
        self._is_scheduled = False
        delay = RETRY_SECONDS
        try:
            self._error = self._commit(self._next())
            delay = 0 if self._error is None else RETRY_SECONDS
        finally:
            if self._batches and not self._is_scheduled:
                self._is_scheduled = True
                self._thread.after(delay, self._commit_next)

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
        """Commit the batches queued so far, and wait for their callbacks; raises `KafkaTimeoutError`."""
        batches = set(self.waiting())
        error = self.commit_until(lambda: batches.isdisjoint(self.waiting()), deadline)
        queued = batches.intersection(self.waiting())
        pending = sum(batch.count for batch in queued if not batch.has_outcome)
        if pending:
            raise KafkaTimeoutError(
                f"{pending} records were not committed in the time allowed, and may still be: allow more time, or fix "
                f"the cause ({error})"
            ) from error
        self._callbacks.wait(deadline, queued)

    def _commit_queued(self) -> KafkaliteError | None:
        while batches := self._next():
            error = self._commit(batches)
            if error is not None:
                return error
        return None

    def _next(self) -> list[PendingBatch]:
        """Return as many batches from the head of the queue as fit in one commit."""
        chosen: list[PendingBatch] = []
        size = 0
        for batch in self.waiting():
            if chosen and size + batch.queued_size > COMMIT_BYTES:
                break
            chosen.append(batch)
            size += batch.queued_size
        return chosen

    def _commit(self, batches: Sequence[PendingBatch]) -> KafkaliteError | None:
        """Commit batches, each with its own outcome; returns the error that keeps some of them in the queue."""
        operations = [batch.operation or self._sealed(batch) for batch in batches]
        operations = [operation for operation in operations if operation.error is None]
        try:
            if operations:
                self._writer.commit_all(operations, min(self._max_block, calls.allowance()))
        except InterruptedCallError:
            raise
        except KafkaliteError as error:
            appended = [batch for batch in batches if batch.operation and batch.operation.is_done]
            if not 0 < len(appended) < len(batches):
                return self._complete(batches, error)
            unflushed = self._commit(appended)  # the error is that of the others
            return self._complete([batch for batch in batches if batch not in appended], error) or unflushed
        except BaseException as interrupt:
            unknown = interrupt.__cause__ if isinstance(interrupt.__cause__, OutcomeUnknownError) else None
            self._complete([batch for batch in batches if batch.operation and batch.operation.is_done], unknown)
            raise
        return self._complete(batches, None)

    def _sealed(self, batch: PendingBatch) -> Commit:
        """Return the batch as an operation. Retries reuse it, so that it is appended only once."""
        operation = Commit()
        operation.is_atomic = False
        try:
            operation.appends = [batch.to_append(self._encoder_of(batch.topic), self._writer.codec)]
        except KafkaliteError as error:
            operation.error, operation.is_done = error, True
        batch.operation = operation
        return operation

    def _complete(self, batches: Sequence[PendingBatch], failure: BaseException | None) -> KafkaliteError | None:
        """Complete the deliveries whose outcome is known. Return the error of the first batch that stays queued."""
        kept: KafkaliteError | None = None
        known: list[tuple[PendingBatch, Sequence[int], BaseException | None]] = []
        now = clock.monotonic()
        for batch in batches:
            operation = batch.operation
            assert operation is not None
            error = operation.error or failure
            if error is failure and isinstance(error, KafkaliteError) and error.retriable and now < batch.expires:
                kept = kept or error
            else:
                known.append((batch, operation.offsets_of(0) if error is None and self._waits_for_acks else (), error))
                batch.append = operation.appends[0] if error is None else batch.append  # with the broker's timestamp
        for batch, offsets, error in known:
            # Release the memory first: a caller who sees the outcome may send again immediately.
            self._bytes_completed, batch.queued_size = self._bytes_completed + batch.queued_size, 0
            if error is not None and batch not in self.failed:  # an interrupted batch is completed twice
                self._keep_failed(batch)
            batch.set_outcome(offsets, error)
        for batch, _, _ in known:  # last: `flush` returns when they are gone
            self._batches.remove(batch)
        if kept is not None:
            self._outage.fail(kept)
        elif known and failure is None:
            self._outage.end()
        return kept

    def _keep_failed(self, batch: PendingBatch) -> None:
        """Keep a failed batch for `close`, and periodically prune those that were already reported."""
        if len(self.failed) >= self._prune_threshold:
            self.failed = [one for one in self.failed if not one.is_reported()]
            self._prune_threshold = max(MIN_PRUNE_THRESHOLD, 2 * len(self.failed))
        self.failed.append(batch)

    # Callbacks

    def call_back(self, call: Callable[[], object]) -> None:
        """Run a user's callback soon, in the thread for callbacks."""
        self._callbacks.submit(call)

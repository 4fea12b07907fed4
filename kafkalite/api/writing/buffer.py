"""A producer's buffer: its batches from the first record until they are in its commit queue.

A batch is sealed when it is full, when its linger time is over, or when its outcome is asked for:

    open, by (topic, partition)  --seal-->  queue  --commit-->  done

The sender itself commits a full batch, which slows down a sender that is too fast. The background thread commits
lingering batches. An event loop must not wait, so asyncio's `LoopCommits` does both.

`BatchBuilder.add` adds to an open batch without a lock (see `PendingBatch`). Opening and sealing a batch require
`lock`. A signal handler must not enter kafkalite while that is held, which `@lifecycle.call` prevents. `send` is too
hot for that guard, and `send_many` may run indefinitely. So the methods that they call here are guarded instead.
"""

import sys
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

from kafkalite.api.handle import Handle
from kafkalite.api.writing.builder import BatchBuilder
from kafkalite.api.writing.commit_queue import CommitQueue
from kafkalite.api.writing.pacing import MAX_PAUSE_SECONDS, Pacer
from kafkalite.api.writing.pending_batch import NOT_QUEUED, PendingBatch
from kafkalite.api.writing.producer_order import route_of
from kafkalite.api.writing.send_owners import current_owner
from kafkalite.api.writing.unstored_sends import RETRY_SECONDS, unstored_sends
from kafkalite.backend import calls
from kafkalite.backend.encoder import RawColumns, TopicEncoder
from kafkalite.backend.protocols import Writer
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import SMALL_BATCH_BYTES
from kafkalite.errors import ClosedError, ForkedError, InterruptedCallError, KafkaliteError, KafkaTimeoutError
from kafkalite.formats.records.envelope import MAX_BATCH_RECORDS
from kafkalite.runtime.recent import Recent
from kafkalite.system import background, clock, forking, lifecycle
from kafkalite.system.background import BackgroundThread
from kafkalite.system.clock import Deadline

RECORD_OVERHEAD: Final = 8
"""The bytes that `send` counts for each record, in addition to its key, value and headers."""
MAX_TOPICS: Final = 10_000
"""The size of a producer's caches of topics and their handles."""
LAZY_COMMIT_BYTES: Final = 1024 * 1024
"""How many bytes of full batches share a flush while `send_many` reads a lazy iterable."""
CHECKED_BYTES: Final = 2048
"""How much a sender adds between two checks for overdue batches."""
UNEXPECTED_RETRY_SECONDS: Final = 1.0
"""How long the background thread pauses after a commit has raised an unexpected error."""


class LoopCommits(Protocol):
    """Commits the batches of an asyncio producer in a thread."""

    def commit_later(self) -> None:
        """Arrange a commit for when the linger time is over."""

    def commit_soon(self) -> None:
        """Request a commit of everything sent so far."""


class SendBuffer:
    """The batches of one producer in one process. It is the `Buffer` of its builders, and owns their batches."""

    record_overhead = RECORD_OVERHEAD
    header_overhead = 0

    def __init__(
        self, producer: object, handle: Handle, writer: Writer, settings: Mapping[str, Any], loop: LoopCommits | None
    ) -> None:
        self._producer = producer
        """Each pending batch keeps the producer alive, so that closing the store finds it."""
        self._handle = handle
        self.backend = handle.backend
        self.writer = writer
        self._settings = settings
        self._loop = loop
        self.max_block: float = settings["max_block_ms"] / 1000
        self.delivery_timeout: float = settings["delivery_timeout_ms"] / 1000
        self.token = object()
        """Identifies the producer in `api.writing.producer_order`."""
        self.is_closed = False
        self.lazy_send_threads: set[int] = set()
        """The threads in which `send_many` is reading a lazy iterable."""

        self.late_sends: dict[Any, None] = {}
        self.late_thread = BackgroundThread("kafkalite-late-sends")
        """The asyncio sends that an event loop could not make, and the thread that does (`aio.late_sends`)."""

        self.queue = CommitQueue(writer, settings, is_remote=self.backend.is_remote)
        self.lock = self.queue.lock
        self.bytes = 0
        """An upper bound on the size of the open batches: each send adds to it, but sealing subtracts nothing."""
        self.safe_bytes = CHECKED_BYTES if loop is None and not self.backend.is_remote else sys.maxsize
        """When `bytes` exceeds this, `send` calls `check_room`."""
        self._pacer = Pacer()

        self._builders: Recent[TopicState, BatchBuilder] = Recent(MAX_TOPICS)
        """The only builder of each topic. It stays here at least while an open batch or a target refers to it."""
        self._open_batches: dict[PendingBatch, BatchBuilder] = {}
        """The open batches of all builders, oldest first. There may be far more builders than open batches."""
        self._is_commit_scheduled = False
        self._forks = forking.forks

    def check_open(self) -> None:
        """Raise `ClosedError` if the producer or its store is closed."""
        if self.is_closed or not self.backend.is_open:
            raise ClosedError("the producer is closed: create a new one with store.producer()")

    # Opening batches

    def builder(self, encoder: TopicEncoder[Any, Any]) -> BatchBuilder:
        """Return the only builder of the encoder's topic. The caller holds `lock`."""
        topic = encoder.state
        builder = self._builders.get(topic)
        if builder is None:
            route = route_of(self.backend, topic.name)
            builder = self._builders.add(topic, BatchBuilder(encoder, self._full_bytes_for(topic), self, route))
        return builder

    def _full_bytes_for(self, topic: TopicState) -> int:
        """Return the size at which a batch of this topic is full."""
        # `buffer_memory` is checked only when a batch opens or fills, so the open batches need room to grow.
        bytes_per_partition = max(self._settings["buffer_memory"] // 2 // topic.partition_count, SMALL_BATCH_BYTES)
        # The last limit saves `send` from also counting the records.
        full_bytes = min(self._settings["batch_size"], bytes_per_partition, MAX_BATCH_RECORDS * RECORD_OVERHEAD)
        return topic.limit_batch_bytes(max(1, full_bytes))

    def refresh(self, topic: TopicState) -> None:
        """Update a topic's state in place, within `max_block_ms`. A remote backend does so only periodically."""
        topics = self.backend.topics
        if not topics.is_recent(topic):
            self._handle.before_lookup()
            calls.within(Deadline(self.max_block), topics.current, topic)

    @lifecycle.call
    def open_batch(self, builder: BatchBuilder, partition: int, is_scheduled: bool) -> None:
        """Open a new batch for a partition, unless another thread has just done so."""
        batches = builder.scheduled if is_scheduled else builder.open
        partition_count = builder.topic.partition_count
        self.refresh(builder.topic)
        if builder.topic.partition_count != partition_count:
            return  # The record may now belong to another partition.

        self._wait_for_memory()
        with self.lock:
            self.check_open()
            if partition in batches:
                return

            # Arrange the commit first, so that an interrupt cannot leave an open batch that nobody commits.
            if self._loop is None:
                self.commit_after_linger()
            else:
                self._loop.commit_later()

            # The topic may have been altered since its last batch.
            builder.full_bytes = self._full_bytes_for(builder.topic)
            batch = self._new_batch(builder, partition, is_scheduled=is_scheduled)
            self._open_batches[batch] = builder
            unstored_sends.add(batch)

            # This comes last, because other threads can then add records to the batch without the lock.
            batches[partition] = batch

    def _new_batch(self, builder: BatchBuilder, partition: int, *, is_scheduled: bool) -> PendingBatch:
        batch = PendingBatch(self, builder.encoder, partition)
        batch.is_scheduled = is_scheduled
        batch.expires = clock.monotonic() + self.delivery_timeout
        # With `acks=0`, the batch's deliveries are done at once, although it has yet to be committed.
        batch.is_done = not self.queue.waits_for_acks
        batch.holds_back_groups = self.holds_back_groups
        batch.producer_token = self.token
        # If the batch fails, a group in the sender's thread raises an ignored error at once, while other groups
        # first allow time to handle it. The tasks of an event loop share a thread, so they name no sender.
        if self._loop is None:
            batch.sender = threading.current_thread()
        if owner := current_owner():
            batch.send_owners = {None: owner}
        return batch

    @property
    def holds_back_groups(self) -> bool:
        """Whether the groups of this process wait for the producer's sends."""
        return self.queue.waits_for_acks and bool(self._settings["holds_progress"])

    def add_columns(
        self, builder: BatchBuilder, by_partition: Sequence[tuple[int, RawColumns]], *, is_scheduled: bool
    ) -> list[PendingBatch]:
        """Queue each partition's columns as sealed batches, and return these."""
        batches: list[PendingBatch] = []
        with self.lock:
            self.check_open()
            open_batches = builder.scheduled if is_scheduled else builder.open
            for partition, columns in by_partition:
                # Queue the records of earlier `send` calls first, to keep the partition's order.
                if earlier_batch := open_batches.get(partition):
                    self._seal_locked(earlier_batch)

                for batch_columns in columns.split(self._full_bytes_for(builder.topic)):
                    batch = self._new_batch(builder, partition, is_scheduled=is_scheduled)
                    batch.seal(batch_columns)
                    batch.size = batch_columns.size
                    batches.append(batch)

            try:
                for batch in batches:
                    unstored_sends.add(batch)
                self.queue.add(batches)
            except BaseException:
                # After Ctrl-C, a batch that was not queued never gets an outcome, and would hold back the groups.
                for batch in batches:
                    if batch.queued_size == NOT_QUEUED:
                        unstored_sends.finish(batch)
                raise
        return batches

    # Sealing

    @lifecycle.call
    def seal(self, batch: PendingBatch) -> None:
        """Close a batch for new records, and queue it."""
        with self.lock:
            self._seal_locked(batch)

    def seal_all(self) -> None:
        """Queue all open batches."""
        with self.lock:
            for batch in list(self._open_batches):
                self._seal_locked(batch)

    def _seal_locked(self, batch: PendingBatch) -> None:
        if batch.is_sealed:
            return
        try:
            self._move_to_queue(batch)
        except BaseException:
            # After Ctrl-C, the batch may be neither open nor queued, and nobody would commit it. Finish the move.
            if batch.queued_size == NOT_QUEUED:
                self._move_to_queue(batch)
            raise

    def _move_to_queue(self, batch: PendingBatch) -> None:
        """Seal and queue an open batch, under `lock`. This can be repeated until the batch is queued."""
        if builder := self._open_batches.get(batch):
            builder.close_batch(batch)
            del self._open_batches[batch]
        batch.seal()

        if batch.count:
            self.queue.add([batch])
        else:
            batch.set_outcome()  # The thread that opened the batch has not added its record, so there is no commit.

    @lifecycle.call
    def was_counted(self, batch: PendingBatch, token: object) -> bool:
        """Return whether a record that was added while another thread sealed the batch is part of that batch."""
        # The sealing thread holds the lock until it has counted the rows.
        with self.lock:
            return batch.was_counted(token)

    # Committing

    def finish_batch(self, batch: PendingBatch) -> None:
        """Seal and commit a batch that is full."""
        self.seal(batch)
        self.commit_sealed()

    @lifecycle.call
    def commit_sealed(self) -> None:
        """Commit the sealed batches, or have another thread do it. Then wait while `buffer_memory` is full."""
        if self._loop is not None:
            self._loop.commit_soon()
        elif threading.get_ident() in self.lazy_send_threads and self.queue.bytes < LAZY_COMMIT_BYTES:
            # More batches are about to follow, and a flush for each would limit the lazy send to the disk's latency.
            self.commit_after_linger()
        else:
            # A finalizer may send while its thread is committing. The interrupted commit then takes the new batch too.
            with suppress(InterruptedCallError):
                if not self.queue.start():
                    self.commit(Deadline(None))
        self._wait_for_memory()

    def commit(self, deadline: Deadline) -> KafkaliteError | None:
        """Commit the sealed batches. If a retriable error leaves some queued, schedule a retry and return the error."""
        error = self.queue.commit_all(deadline)
        if error is not None:
            self.commit_after_linger(RETRY_SECONDS)
        return error

    def deliver(self, batch: PendingBatch, deadline: Deadline, *, retries: bool) -> KafkaliteError | None:
        """Commit a batch now, because a caller is waiting for it."""
        if self._forks != forking.forks:
            raise ForkedError("this delivery belongs to the parent process, which commits it: send again in the child")
        self.seal(batch)
        if retries:
            return self.queue.commit_until(lambda: batch.has_outcome, deadline)
        return self.commit(deadline)

    def flush(self, deadline: Deadline) -> None:
        """Commit all batches so far, and wait for their callbacks. Raises `KafkaTimeoutError`."""
        self.finish_late_sends(deadline)
        self.seal_all()
        self.queue.flush(deadline)

    def finish_late_sends(self, deadline: Deadline) -> None:
        """Wait until the asyncio sends that were called so far are in batches, or have failed."""
        if self.late_sends and not self.late_thread.finish(deadline.timeout()):
            raise KafkaTimeoutError(
                "a send was not committed in the time allowed, and may still be: allow more time, or check why the "
                "store is slow"
            )

    def commit_after_linger(self, seconds: float | None = None) -> None:
        """Schedule a background commit after `seconds`, or else the linger time, unless one is already scheduled."""
        if self._is_commit_scheduled:
            return

        delay = self._settings["linger_ms"] / 1000 if seconds is None else seconds
        self._is_commit_scheduled = True
        try:
            background.after(delay, self._on_linger_expired)
        except BaseException:
            # After Ctrl-C, the task may not exist. A second task is harmless, but without one, batches linger forever.
            self._is_commit_scheduled = False
            raise

    def _on_linger_expired(self) -> None:
        """Commit all batches, in the background thread."""
        # Clear the flag before sealing, so that a batch that is opened afterward schedules another commit.
        self._is_commit_scheduled = False
        if not self.backend.is_open:
            return

        try:
            self.seal_all()
            # Only the queue of a remote store has a thread of its own to start.
            if not self.queue.start():
                self.commit(Deadline(None))
        except Exception:
            self.commit_after_linger(UNEXPECTED_RETRY_SECONDS)
            raise

    def check_room(self, added_bytes: int) -> None:
        """Commit overdue batches, if the sender is busy. A producer checks its memory when a batch opens or fills."""
        self.safe_bytes = self.bytes + added_bytes + CHECKED_BYTES
        if self._pacer.is_due():
            self._commit_overdue()

    @lifecycle.call
    def _commit_overdue(self) -> None:
        with self.lock:
            queued = self.queue.waiting()
            batches = queued or list(self._open_batches)
        if not batches:
            return

        lingers_until = batches[0].expires - self.delivery_timeout + self._settings["linger_ms"] / 1000
        if self._pacer.needs_sender(lingers_until, len(batches)):
            if not queued:
                self.seal_all()
            deadline = Deadline(MAX_PAUSE_SECONDS)
            with self._pacer.pausing(), suppress(InterruptedCallError):
                calls.within(deadline, self.commit, deadline)

    # Memory

    def has_memory(self) -> bool:
        """Return whether the queued and the open batches fit in `buffer_memory`. Failed records make room for them."""
        failures = self.queue.failures
        available_bytes: int = self._settings["buffer_memory"] - self.queue.bytes
        # There may be thousands of open batches, so their sizes are added up only if the upper bound does not fit.
        if self.bytes + failures.bytes > available_bytes:
            with self.lock:
                # Other threads may send meanwhile, so assigning the sum could lose their bytes.
                excess_bytes = self.bytes - sum(batch.size for batch in self._open_batches)
                self.bytes -= excess_bytes
                self.safe_bytes -= excess_bytes
            failures.shrink(available_bytes - self.bytes)
        return self.bytes <= available_bytes

    def _wait_for_memory(self) -> None:
        """Commit until the queued batches fit in `buffer_memory`. Raises `KafkaTimeoutError` after `max_block_ms`."""
        if self.has_memory():
            return
        if self._loop is not None:
            self._loop.commit_soon()  # Awaiting the send does the waiting.
            return

        limit: int = self._settings["buffer_memory"]
        self.seal_all()
        error = self.queue.commit_until(lambda: self.queue.bytes <= limit, Deadline(self.max_block))

        if self.queue.bytes > limit:
            raise KafkaTimeoutError(
                f"{self.queue.bytes} bytes, more than buffer_memory={limit}, still wait to be committed after "
                f"max_block_ms={self._settings['max_block_ms']}: {error}"
            ) from error

    # Callbacks

    def has_callbacks(self) -> bool:
        """Return whether a user's callback is still to return."""
        return any(batch.has_callbacks for batch in list(self._open_batches)) or self.queue.has_callbacks()

    def call_back(self, call: Callable[[], object]) -> None:
        """Run a user's callback soon, in the thread for callbacks."""
        self.queue.callbacks.submit(call)

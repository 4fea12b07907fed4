"""The records of a transaction until its commit, and the limit on their size.

`MAX_OVERHEAD` is the most bytes that the journal adds to a batch.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final, NoReturn

from kafkalite.api.writing.builder import BatchBuilder
from kafkalite.api.writing.failures import FailedRecords
from kafkalite.api.writing.pending_batch import ROW, PendingBatch
from kafkalite.api.writing.topic_view import TopicView
from kafkalite.backend.encoder import RawColumns, TopicEncoder
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Backend, Commit, Writer
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import MIB
from kafkalite.errors import ForkedError, RecordTooLargeError, TransactionStateError
from kafkalite.formats.records.envelope import MAX_BATCH_RECORDS
from kafkalite.storage.journal.frame import MAX_OVERHEAD
from kafkalite.system import forking, lifecycle
from kafkalite.system.clock import Deadline

RECORD_OVERHEAD: Final = 24
"""The maximum size of a record in bytes, excluding its key, value and headers."""
HEADER_OVERHEAD: Final = 16
"""The bytes that are counted for each header, in addition to its name and value."""


class TransactionBatches:
    """The records of a transaction, in batches by topic and partition, in order. It is its builders' `Buffer`."""

    record_overhead = RECORD_OVERHEAD
    header_overhead = HEADER_OVERHEAD

    def __init__(self, backend: Backend, writer: Writer, batch_size: int, max_block: float) -> None:
        self.backend = backend
        self.writer = writer
        self.max_block = max_block
        self._has_ended = False
        self.all: list[tuple[PendingBatch, int | None]] = []
        """Each batch, with the offset that its first record is expected to get, if any."""
        self.bytes = 0
        """An upper bound of the commit's size."""
        self.safe_bytes = MIB - MAX_OVERHEAD
        """The limit of `bytes`, which leaves room for a new batch. No local store has a lower one than this."""
        self.next_expected_offset: int | None = None
        """During a `send` with `expected_end_offset`: the offset for the batch that it opens."""
        self.batch_size = batch_size
        self.forks = forking.forks
        self._builders: dict[TopicState, BatchBuilder] = {}
        self._first_log_ids: dict[TopicState, Sequence[int]] = {}
        """Each topic's partitions at its first send, from which a later `get` notices that they have changed."""

    def look_up_limit(self) -> None:
        """Ask the writer for `max_commit_bytes`. On a connection, this may block."""
        self.safe_bytes = self.writer.max_commit_bytes() - MAX_OVERHEAD

    def check_room(self, added_bytes: int, batch_count: int = 1) -> None:
        """Raise `RecordTooLargeError` unless there is room for this many more bytes, in new batches."""
        added_bytes += (batch_count - 1) * MAX_OVERHEAD
        if self.bytes + added_bytes > self.safe_bytes and not self.backend.is_remote:
            self.look_up_limit()
        if self.bytes + added_bytes > self.safe_bytes:
            raise RecordTooLargeError(
                f"the transaction has {self.bytes} bytes, and {added_bytes + MAX_OVERHEAD} more would exceed "
                f"{self.writer.describe_commit_limit()}"
            )

    def builder(self, encoder: TopicEncoder[Any, Any]) -> BatchBuilder:
        """Return the only builder of the encoder's topic. Call this before choosing a record's partition."""
        topic = encoder.state
        if topic not in self._builders:
            # The upper limit saves `send` from also counting the records.
            full_bytes = min(topic.limit_batch_bytes(self.batch_size), MAX_BATCH_RECORDS * RECORD_OVERHEAD)
            self._first_log_ids.setdefault(topic, topic.log_ids)
            self._builders[topic] = BatchBuilder(encoder, full_bytes, self)
        return self._builders[topic]

    @lifecycle.call
    def open_batch(self, builder: BatchBuilder, partition: int, is_scheduled: bool) -> None:
        """Give a builder an open batch for a partition."""
        if self._has_ended:  # Another thread or a signal handler has ended the transaction during a send.
            raise TransactionStateError("this transaction has ended: begin another with `with`")
        batch = self._new_batch(builder.encoder, partition, self.next_expected_offset)
        batch.is_scheduled = is_scheduled
        batches = builder.scheduled if is_scheduled else builder.open
        batches[partition] = batch

    def seal(self, batch: PendingBatch) -> None:
        """Make the next record of a batch's partition begin a new one."""
        if builder := self._builders.get(batch.topic):
            builder.close_batch(batch)

    finish_batch = seal

    def was_counted(self, batch: PendingBatch, token: object) -> bool:
        """Return whether a record was added before a signal handler ended the transaction."""
        return batch.was_counted(token)

    def add_columns(
        self,
        encoder: TopicEncoder[Any, Any],
        by_partition: Sequence[tuple[int, RawColumns]],
        log_ids: Sequence[int],
        expected_offset: int | None,
        size: int,
        due_ms: int | None,
    ) -> list[PendingBatch]:
        """Add each partition's columns as new batches, after its existing ones. Return the new batches."""
        batches: list[PendingBatch] = []
        for partition, columns in by_partition:
            self._first_log_ids.setdefault(encoder.state, log_ids)
            if builder := self._builders.get(encoder.state):
                builder.close_partition(partition)
            for batch_columns in columns.split(encoder.state.limit_batch_bytes(self.batch_size)):
                batch = self._new_batch(encoder, partition, expected_offset)
                batch.is_scheduled = bool(due_ms)
                batch.columns = batch_columns
                batch.count = len(batch_columns.values)
                batches.append(batch)

                # Scheduled records get no offsets yet, so they do not move the end of the partition.
                if expected_offset is not None and not due_ms:
                    expected_offset += batch.count

        self.bytes += size
        return batches

    def _new_batch(self, encoder: TopicEncoder[Any, Any], partition: int, expected_offset: int | None) -> PendingBatch:
        batch = PendingBatch(self, encoder, partition)
        self.all.append((batch, expected_offset))
        self.bytes += MAX_OVERHEAD
        return batch

    def record_count(self, log_id: int, encoder: TopicEncoder[Any, Any]) -> int:
        """Return how many records the batches so far will append to a partition."""
        batches = [batch for batch, _ in self.all if batch.topic is encoder.state and batch.log_id == log_id]
        # A batch from `send` has no count until it is sealed, only `ROW` entries for each record.
        return sum(batch.count or len(batch.rows) // ROW for batch in batches if not batch.is_scheduled)

    def appends_to(self, topic: TopicState) -> bool:
        """Return whether the commit will append a record to a topic."""
        return any(
            batch.topic is topic and not batch.is_scheduled and (batch.count or batch.rows) for batch, _ in self.all
        )

    def view(self, topic: TopicState) -> TopicView:
        """Return a new view of a topic, with the records that were sent to it so far."""
        batches = [batch for batch, _ in self.all if batch.topic is topic]
        return TopicView(self.backend, topic, self._first_log_ids.get(topic, topic.log_ids), batches)

    def appends(self, codec: int) -> list[Append]:
        """Seal all batches and return their appends. A repeated call includes what was sent since."""
        self.close_all()

        for batch, expected_offset in self.all:
            if not batch.is_sealed:
                batch.seal(batch.columns)
                if batch.count:
                    # This encodes the records, and keeps the result in `batch.append`.
                    batch.to_append(codec, expected_offset)
        return [batch.append for batch, _ in self.all if batch.append is not None]

    def close_all(self) -> None:
        """Make every later record open a new batch, which fails once the transaction has ended."""
        for builder in self._builders.values():
            builder.open.clear()
            builder.scheduled.clear()

    def drop_builders(self) -> None:
        """Take no more records. The builders refer to this object, so keeping them would leave a cycle."""
        self._has_ended = True
        self.close_all()
        self._builders.clear()

    def deliver(self, batch: PendingBatch, deadline: Deadline, *, retries: bool) -> NoReturn:  # noqa: ARG002
        """Refuse to wait for a record's outcome while the transaction is open."""
        self.refuse_forked()
        raise TransactionStateError(
            "the transaction is open, so its records have no outcome yet: ask for the result of a delivery after the "
            "transaction's `with` block has ended"
        )

    def refuse_forked(self) -> None:
        """Raise `ForkedError` in a child of the process that has created the transaction."""
        if self.forks != forking.forks:
            raise ForkedError("this transaction belongs to the parent process: begin one in the child")

    def call_back(self, call: Callable[[], object]) -> None:
        """Run a user's callback in the thread that ends the transaction."""
        call()

    def complete(self, commit: Commit | None, error: BaseException | None) -> None:
        """Complete all deliveries with their offsets in the commit, or with an error."""
        # Each batch refers to this object. Dropping them leaves no cycle for the garbage collector.
        batches, self.all = self.all, []
        self.drop_builders()

        # Only the deliveries report the error, so the failure needs no records.
        failure = None if error is None else FailedRecords(error, (), 0, "", {})
        append_index = 0
        for batch, _ in batches:
            if not batch.is_sealed:
                batch.seal(batch.columns)
            if commit is None or not batch.count:
                batch.failure = failure
                batch.set_outcome()
            else:
                # Each batch that has records has one append. The commit's version of it has the broker's timestamp.
                batch.append = commit.appends[append_index]
                batch.set_outcome(commit.offsets_of(append_index))
                append_index += 1

"""A commit group: the operations that one LMDB transaction appends. `storage.commit` decides when that happens.

1. Read the tail, unless this process has made the previous transaction, and so knows it.
2. For each operation, check preconditions and sequences, assign offsets, and build frames.
3. Put the index rows, and write all frames with one `pwritev`.
4. Put the new tail.

All operations are validated before the first put. Only a group's first operation may fail, or begin a segment. If a
later one would, the group is built again without it. An operation's `decide` is a function that computes its batches
from the index. It gets a group of its own, because it must see the rows of all earlier operations.

Visibility is a position, not a flag: a batch is visible once it lies before `published`, which is atomic across any
number of logs. Preconditions and sequences count all appended batches, published or not.

py-lmdb releases the GIL on every put, which costs a switch interval if another thread is busy, so this code makes as
few of these calls as possible.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

import lmdb

from kafkalite.backend.operation import Append, Operation
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    KafkaliteError,
    RecordTooLargeError,
    SequenceError,
    StoreFailedError,
)
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.formats.records.envelope import SealedBatch, parse, to_bytes
from kafkalite.runtime import interrupts
from kafkalite.storage import append_rules, catalog, free_space, internal_logs
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.index import checkpoint, deletions, index, key_index, ledger, secondary, zones
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import BatchRow, ProducerState
from kafkalite.storage.index.producers import duplicate_offset, next_state
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.operations import (
    NeedsReclaiming,
    NeedsSpace,
    NeedsSpaceOnFollowers,
    Relocation,
    Rewrite,
)
from kafkalite.storage.preconditions import check_in, conflict
from kafkalite.storage.prepared import stored_batches
from kafkalite.storage.replica.leadership import Leadership
from kafkalite.storage.snapshot import Change, WritableSnapshot
from kafkalite.storage.tail import NO_TRANSACTION, Tail
from kafkalite.system import disk
from kafkalite.system.shared_page import SharedPage

_ALIGNMENT_MASK: Final = frame.ALIGNMENT - 1

_pack_batch_key = index.BATCH_KEY.pack
_pack_batch_row = index.BATCH_ROW.pack

_Placed = tuple[int, SealedBatch, int, int, int]
"""A batch that has its offsets: its log id, the batch, its first and last offset, and its log's maximum timestamp."""


class StoreFiles(NamedTuple):
    """What a commit writes to."""

    environment: Index
    journal: Journal
    page: SharedPage


class CommitGroup:
    """Builds and writes one group, under WRITE. `leadership` is None unless the store is replicated."""

    def __init__(self, files: StoreFiles, tail: Tail, leadership: Leadership | None) -> None:
        self._files = files
        self._tail = tail
        self._leadership = leadership

        self.operations: list[Operation] = []
        """Those whose outcome the transaction decides."""
        self.buffers: list[bytes | memoryview] = []
        """The frames, which go to the positions from `start` to `end`."""
        self.start = self.end = 0
        self.is_confirmed = False
        """Whether the replicas have the frames."""

        self.rows: dict[bytes, bytes] = {}
        self.changes: list[Change] = []
        """What writes the rows that depend on others: those of keys, and of the records of internal logs."""
        self.written: list[Change] = []
        """What `decide` and copies have already written into the transaction, in case it must be repeated."""
        self.catalog = 0
        """The catalog's new version, if the group changes it."""

    def write(self, transaction: lmdb.Transaction, operations: Sequence[Operation]) -> int:
        """Write as many of the first operations as may share a transaction, and return that transaction's id."""
        tail = self._tail
        transaction_id = transaction.id()
        is_tail_known = transaction_id == tail.next_transaction_id
        tail.next_transaction_id = NO_TRANSACTION
        if not is_tail_known:
            tail.read(transaction)
        # A successful flush is recorded only in the shared page. This commit carries it over into the index.
        if self._files.page.flush_count[0] != tail.flushes:
            tail.merge_flushed()
        self.start = tail.position

        added = self.operations
        for operation in operations:
            if operation.is_done:
                continue
            # `decide` and preconditions must see the rows of all earlier operations.
            if added and (operation.decide is not None or operation.expectations):
                break

            operation.error = None
            operation.end = tail.position
            try:
                if operation.decide is not None:
                    self._add_decided(transaction, operation)
                    added.append(operation)
                    break
                for expectation in operation.expectations:
                    check_in(transaction, tail.catalog, expectation)
                self._add(transaction, operation)
            except (KafkaliteError, NeedsSpace) as error:
                if added:
                    return self._start_again(transaction)
                if isinstance(error, NeedsSpace) or error.retriable:
                    raise  # The operation is not at fault, and nothing of it was appended.
                operation.error = error
                added.append(operation)
                return transaction_id
            added.append(operation)

        if self.buffers:
            self._put(transaction)
        return transaction_id

    def _start_again(self, transaction: lmdb.Transaction) -> int:
        """Build the group again, without the operation that has just failed. Nothing is in the transaction yet."""
        operations = self.operations
        self.operations = []
        self.buffers.clear()
        self.rows.clear()
        self.changes.clear()
        self.catalog = 0
        return self.write(transaction, operations)

    def _add(self, transaction: lmdb.Transaction, operation: Operation, end_flag: int = frame.COMMIT) -> None:  # noqa: C901  (each feature is one `if`)
        """Check an operation, assign its offsets, and add its frames and rows to the group.

        The last frame gets `end_flag`, which is 0 if more frames of the same commit will follow.
        """
        tail = self._tail
        if operation.min_free or self._files.page.is_full[0]:
            self._check_space(transaction, operation)

        offsets = []
        frames: list[_Placed] = []
        size = frame.HEADER_SIZE  # The segment must keep room for the END frame, which is only a header.
        for append in operation.appends:
            log_id = append.log_id
            batch = append.batch
            topic = append.topic
            offset, max_timestamp = tail.logs.get(log_id) or self._begin_log(transaction, log_id)
            parts = stored_batches(append) if append.prepared else (batch,)

            if topic is not None and topic.catalog_version != tail.catalog:
                # The catalog has changed since the topic was read. Update it in place, or raise if it was deleted.
                catalog.revalidate(transaction, topic, tail.catalog)
            # A duplicate is recognized first, because its original has already moved the log's end.
            if batch.producer_id >= 0:
                original_offset = self._check_sequence(transaction, operation, log_id, parts[0], offset)
                if original_offset is not None:
                    offsets.append(original_offset)
                    continue
            if append.expected_end is not None and append.expected_end != offset:
                raise conflict(topic, log_id, append.expected_end, offset)

            if log_id < FIRST_USER_LOG:
                self._add_internal_rows(append, offset)
            elif topic is not None:
                # `delayed.schedule` must have diverted scheduled records from their topic to an internal log.
                assert not append.schedule_ids
                if topic.has_append_rules:
                    self._apply_rules(operation, topic, append, offset)
                if topic.settings["key_index"]:
                    entries = key_index.entries_of(log_id, batch, offset, append.prepared)
                    self.changes.append(partial(key_index.add, entries=entries))
                    tail.work += batch.count

            offsets.append(offset)
            for part in parts:
                if part.max_timestamp > max_timestamp:  # noqa: PLR1730  (max() is a call, on the hot path)
                    max_timestamp = part.max_timestamp
                if part.min_timestamp is None or part.min_timestamp < max_timestamp - zones.MAX_LAG_MS:
                    self._add_zones(log_id, part, offset)
                last_offset = offset + part.last_offset_delta
                frames.append((log_id, part, offset, last_offset, max_timestamp))
                size += frame.MAX_OVERHEAD + len(part.payload)
                offset = last_offset + 1
            tail.logs[log_id] = (offset, max_timestamp)
            tail.records += batch.count

        operation.offsets = offsets
        if frames:
            if tail.position + size > tail.room_end:
                self._roll(size, operation)
            self._add_frames(frames, end_flag)
            operation.end = tail.position

    def _add_frames(self, frames: Sequence[_Placed], end_flag: int) -> None:
        """Make each batch of one commit a frame in the journal, and a row in the index."""
        tail = self._tail
        for entry in frames:
            log_id, batch, offset, last_offset, max_timestamp = entry
            flags = end_flag if entry is frames[-1] else 0
            position = tail.position
            head, tail.chain = frame.encode_batch(
                batch, log_id, offset, tail.era, flags, tail.durable, tail.chain, position
            )

            payload = batch.payload
            length = BATCH_HEADER_SIZE + len(payload)
            padding = frame.PADDING[length & _ALIGNMENT_MASK]
            self.buffers += (head, payload, padding)
            key = _pack_batch_key(index.BATCH, log_id, last_offset)
            self.rows[key] = _pack_batch_row(position, length, max_timestamp)

            tail.position = position + (frame.HEADER_SIZE + length + len(padding))
            tail.batches += 1
            tail.work += checkpoint.BATCH_WORK
        tail.commits += 1

    def _put(self, transaction: lmdb.Transaction) -> None:
        """Put the rows. Write the frames and wait for any replicas, unless that is done. Then put the tail."""
        tail = self._tail
        # Rows come first: the index may have no room for them, and neither a recovery nor a replica should find the
        # frames of a commit that is refused for that.
        for key, value in self.rows.items():
            transaction.put(key, value)
        for change in self.changes:
            change(transaction)

        if not self.is_confirmed:
            journal = self._files.journal
            end = self.end = tail.position
            size = end - self.start
            try:
                journal.write(self.start, self.buffers, size)
                # A write to a deleted file succeeds. Each flush checks for that, so few commits have to.
                if tail.is_never_flushed or journal.may_be_unlinked:
                    journal.check_linked(segment.number_of(end))
            except OSError as error:
                interrupts.reraise()
                if isinstance(error, FileNotFoundError):
                    # If the segment was deleted, this raises the more precise `StoreGoneError`.
                    journal.check_linked(segment.number_of(end))
                raise _append_failed(error) from error

            tail.bytes += size
            if tail.publishes_at_once:
                tail.published = end
            if self._leadership is not None:
                # This returns once all in-sync replicas have the frames on disk, so no separate flush follows.
                self._leadership.confirm(end, tail.chain)
                self.is_confirmed = True
                tail.durable = tail.published = end
                self._files.page.set_flushed(end, 0)

        if self.catalog:
            self._files.page.catalog_version[0] = tail.catalog = self.catalog
        transaction.put(index.POSITIONS, tail.row())
        if disk.on_fault_point is not None:
            disk.fault_point("index commit")

    def write_again(self, transaction: lmdb.Transaction) -> None:
        """Repeat the transaction of a group whose frames the replicas have confirmed."""
        for change in self.written:
            change(transaction)
        self._put(transaction)

    # What only some operations need

    def _begin_log(self, transaction: lmdb.Transaction, log_id: int) -> tuple[int, int]:
        """Return the next offset and the maximum timestamp of a log that the tail does not have.

        It also adds the row that marks the log as changed, so that the cleaner visits it.
        """
        self.rows.update(ledger.mark(transaction, log_id))
        return index.log_end(transaction, log_id)

    def _add_zones(self, log_id: int, batch: SealedBatch, offset: int) -> None:
        """Lower the minimums of the zones of a batch that may have late records."""
        if log_id < FIRST_USER_LOG:
            return  # Internal logs are not read by time.

        minimums: zones.Minimums = {}
        if batch.min_timestamp is None or batch.count <= batch.last_offset_delta:
            data = to_bytes(batch, offset)
            zones.gather_stored(minimums, log_id, parse(data), data)
        else:
            zones.gather(minimums, log_id, range(offset, offset + batch.count), batch.min_timestamp)
        self.changes.append(partial(zones.put, minimums=minimums))

    def _check_sequence(
        self, transaction: lmdb.Transaction, operation: Operation, log_id: int, batch: SealedBatch, offset: int
    ) -> int | None:
        """Check the sequence number of an idempotent producer's batch, which would be appended at `offset`.

        For a duplicate, returns the offset of its original. Otherwise adds the producer's new state to the group, and
        returns None.
        """
        key = index.PRODUCER_KEY.pack(index.PRODUCER, log_id, batch.producer_id)
        row = self.rows.get(key) or index.get(transaction, key)
        state = None if row is None else ProducerState.decode(row)
        if state is None and not operation.may_start_sequence:
            raise SequenceError(
                f"producer {batch.producer_id} sent sequence {batch.base_sequence}, but an earlier batch is missing: "
                "send that batch again first"
            )

        # The marker that ends a transaction has no sequence.
        if batch.base_sequence >= 0:
            # This raises `SequenceError` for a gap in the sequence, and refuses a producer that was fenced.
            original_offset = duplicate_offset(state, batch)
            if original_offset is not None:
                return original_offset

        # The new state is None only if the producer is unknown, and this batch has no sequence to remember.
        new_state = next_state(state, batch, offset)
        if new_state is not None:
            self.rows[key] = new_state.encode()
        return None

    def _add_decided(self, transaction: lmdb.Transaction, operation: Operation) -> None:
        """Let an operation compute its appends, and add them."""
        assert operation.decide is not None
        snapshot = WritableSnapshot(transaction, self._files.environment.visible_positions(transaction), self.written)
        operation.appends = operation.decide(snapshot)
        if snapshot.priority is not None:
            operation.priority = snapshot.priority

        if isinstance(operation, Relocation):
            self._add_copies(transaction, operation)
            return
        if isinstance(operation, Rewrite) and operation.rolls:
            # The size is nominal: the purpose is a new segment, however much room this one has.
            self._roll(segment.UNIT, operation)
        self._add(transaction, operation)

    def _check_space(self, transaction: lmdb.Transaction, operation: Operation) -> None:
        """Raise if an operation would leave less of a bounded store free than its `min_free`, or the store is full."""
        tail = self._tail
        if not operation.appends:
            return
        if operation.min_free and self._files.environment.bound:
            refusal = free_space.refusal(transaction, tail.settings, operation, tail.position - self.start)
            if refusal:
                raise refusal if operation.has_reclaimed else NeedsReclaiming(0, operation)
        if operation.priority < self._files.page.is_full[0]:
            raise NeedsSpace(0, operation)

    def _roll(self, needed: int, operation: Operation) -> None:
        """End the current segment, and move the tail and the empty group to the start of the prepared one.

        Raises `NeedsSpace` if none is prepared, or if it has no room for `needed` bytes. `max_commit_bytes` applies if
        the operation `is_limited`.
        """
        tail = self._tail
        journal = self._files.journal
        max_bytes = tail.settings["max_commit_bytes"]
        if operation.is_limited and needed > max_bytes:
            raise RecordTooLargeError(
                f"a commit of {needed} bytes exceeds the store's max_commit_bytes={max_bytes}: split it"
            )
        if self.operations or tail.spare_size < segment.HEADER_SIZE + needed:
            raise NeedsSpace(needed, operation)

        size = tail.spare_size
        if self._leadership is not None:
            acceptable_sizes = [size]
            if operation.priority:
                # An operation that may free space accepts a smaller segment on the followers, as it does on this disk.
                acceptable_sizes.append(segment.min_size_for(needed))
            size = self._leadership.request_segment(acceptable_sizes)
            if not size:
                raise NeedsSpaceOnFollowers(needed, operation)

        try:
            # A write to a deleted file would succeed, so first check that the segment still exists.
            journal.check_linked(segment.number_of(tail.position))
            end_frame, chain = frame.encode_end(tail.durable, tail.chain, tail.position)
            journal.write(tail.position, [end_frame], len(end_frame))
            header = journal.next_header(size, tail.era, tail.position + frame.HEADER_SIZE, chain)
            journal.begin_segment(header)
        except FileNotFoundError:
            # The prepared segment was deleted or damaged. Asking for a larger one has it replaced.
            raise NeedsSpace(tail.spare_size, operation) from None
        except OSError as error:
            interrupts.reraise()
            raise _append_failed(error) from error

        self.start = tail.position = header.start
        tail.chain = header.checksum
        tail.set_segment(size, 0)
        self.rows.update([segment_row(header)])

    def _apply_rules(self, operation: Operation, topic: TopicState, append: Append, offset: int) -> None:
        """Apply a topic's `append_rules` to a batch. A server has checked those of its clients; copies are exempt."""
        if operation.is_local_producer:
            # Without replication there is one replica. None skips the check of `min_insync_replicas` here.
            replica_count = 1 if self._leadership is None else None
            append_rules.check_native(topic, append, replica_count)
        if append_rules.needs_flush(topic, offset, append.batch.count, self._tail.settings):
            # A flush always reaches the tail, so any position after the present one will do.
            self._tail.flush_end = self._tail.position + 1

    def _add_internal_rows(self, append: Append, offset: int) -> None:
        """Add the rows that the records of an internal log set."""
        batch = append.batch
        if append.prepared:
            rows = list(append.prepared.rows)
        else:
            stored_batch = batch.prefix(offset, self._tail.era) + batch.fields + batch.payload
            rows = internal_logs.rows(append.log_id, stored_batch)
        # Mark the logs whose topic or start changes, for the cleaner. That needs the old rows, so it comes first.
        self.changes.append(lambda transaction: ledger.mark_affected(transaction, rows))
        # This puts the rows themselves, and updates the secondary indexes and totals that depend on them.
        self.changes.append(lambda transaction: secondary.write(transaction, rows))

        # A new version makes all processes read their topics again. New log start offsets do not need one.
        if append.log_id == CATALOG_LOG and not catalog.only_trims(rows):
            self.catalog = offset + batch.last_offset_delta + 1

    def _add_copies(self, transaction: lmdb.Transaction, operation: Relocation) -> None:
        """Add a `Relocation` to the group, and replace the rows of the copied batches."""
        tail = self._tail
        journal = self._files.journal
        self._check_space(transaction, operation)
        size = frame.HEADER_SIZE + sum(frame.MAX_OVERHEAD + len(append.batch.payload) for append in operation.appends)
        if tail.position + size > tail.room_end:
            self._roll(size, operation)

        # The appends of `also` precede those that stand for the copies, and get new offsets as usual.
        copies = operation.copies
        others = Operation(operation.appends[: len(operation.appends) - len(copies)], priority=operation.priority)
        self._add(transaction, others, 0 if copies else frame.COMMIT)

        rows_by_log: dict[int, list[tuple[int, BatchRow]]] = {}
        for copy in copies:
            log_id, batch, base_offset, leader_epoch, _, _ = copy
            flags = frame.RELOCATED
            if copy is copies[-1]:
                flags |= frame.COMMIT
            head, tail.chain = frame.encode_batch(
                batch, log_id, base_offset, leader_epoch, flags, tail.durable, tail.chain, tail.position
            )
            size = batch.size
            self.buffers += (head, batch.payload, frame.PADDING[size & _ALIGNMENT_MASK])

            last_offset = base_offset + batch.last_offset_delta
            row = BatchRow(last_offset, tail.position, size, batch.max_timestamp, is_copy=True)
            rows_by_log.setdefault(log_id, []).append((base_offset, row))
            tail.position += frame.padded_size(size)
        end = tail.position

        def replace_rows(transaction: lmdb.Transaction) -> int:
            """Return the work that this adds to a recovery."""
            work = 0
            # The key index comes first, because it may need the old rows to find the records that a copy omits.
            for copy in copies:
                dropped_count = key_index.remove_dropped(
                    transaction, journal, copy.log_id, copy.batch, copy.base_offset, copy.dropped
                )
                work += checkpoint.work_of_copy(len(copy.replaced), dropped_count)
            for log_id, rows in rows_by_log.items():
                ledger.replace_batches(transaction, log_id, rows)
                if deleted_offsets := operation.deleted_offsets.get(log_id):
                    deletions.add(transaction, log_id, [(deleted_offsets[-1], end)])
            return work

        self.written.append(replace_rows)
        tail.work += replace_rows(transaction)
        operation.end = tail.position


def _append_failed(error: OSError) -> Exception:
    """Return the error to raise when the journal could not be written."""
    translated_error = disk.translate_error(error, "cannot append to the journal, and nothing was committed")
    if isinstance(translated_error, KafkaliteError):
        return translated_error
    return StoreFailedError(f"cannot append to the journal: {error}; nothing was committed: check the disk, then retry")


def segment_row(header: segment.Header) -> tuple[bytes, bytes]:
    """Return the key and the value of a segment's row in the index."""
    key = index.SEGMENT_KEY.pack(index.SEGMENT, header.number)
    value = index.SEGMENT_ROW.pack(header.size, header.era)
    return key, value

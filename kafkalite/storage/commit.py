"""Append: the only way to write into a store.

An `Operation` is one atomic commit: batches for any number of logs. Threads queue their operations. The thread that
gets WRITE appends all that are queued, in one LMDB transaction:

1. read where the journal ends; 2. for each operation check preconditions and sequences, assign offsets and build
frames; 3. write all frames with one `pwritev`; 4. put the index rows and the new tail, and commit. An operation exists
when that transaction commits. After a kill before that, the next append overwrites its frames.

An operation that fails does not affect the others. An interrupt loses none: what was not appended stays in the queue,
and the threads that wait for it append it themselves. The tail shows whether it was appended.

The index is derived, but its transaction is still the commit point. All operations are validated before the first put.
An operation with `decide` gets its own transaction, because it must see the rows of earlier ones. py-lmdb releases the
GIL on every put, which costs a switch interval if another thread is busy, so code under WRITE makes as few calls as
possible.

Visibility is a position, not a flag: a batch is visible once it lies before `published`, which is atomic across any
number of logs. Preconditions and sequences count all appended batches, published or not.

If the index outgrows its map, the map is enlarged and the operations are appended again. But frames that the replicas
have confirmed are final: then only the LMDB transaction is repeated.

Ctrl-C is raised only once it is known whether the transaction committed. An operation is marked as done before it
leaves the queue, so committing it again after an error appends it only once.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite import accelerator, config
from kafkalite.common.operation import Append, Operation, Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import KafkaliteError, OutcomeUnknownError, RecordTooLargeError, SequenceError, StoreFailedError
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.formats.records.native import SMALL_BYTES
from kafkalite.storage import append_rules, batch_reads, catalog, free_space, internal_logs
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.index import checkpoint, index, key_index, ledger, secondary
from kafkalite.storage.index.index import BatchRow, Positions, ProducerState
from kafkalite.storage.index.producers import duplicate_offset, next_state
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import BYTE_MASK
from kafkalite.storage.preconditions import check_expectation, conflict
from kafkalite.storage.replica.leadership import Leadership
from kafkalite.storage.snapshot import Change, Snapshot, WritableSnapshot
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import Locks, is_free_within
from kafkalite.system.shared_page import Flushed, SharedPage

CACHED_LOGS: Final = 100_000
WITHDRAW_TIMEOUT: Final = 1.0
FAILED_PERMANENTLY: Final = 2
NEVER: Final = -1

_min_free = attrgetter("min_free")
_pack_positions = index.POSITIONS_ROW.pack
_pack_batch_key = index.BATCH_KEY.pack
_pack_batch_row = index.BATCH_ROW.pack
_pack_producer_key = index.PRODUCER_KEY.pack


class Copy(NamedTuple):
    """The cleaner's copy of consecutive batches of a log. It replaces them and keeps their offsets."""

    log_id: int
    batch: SealedBatch
    base_offset: int
    leader_epoch: int
    replaced: Sequence[BatchRow]
    dropped: key_index.Dropped | None = None
    """The keys' offsets that it lacks. If these are not known yet, they are decoded under WRITE."""

    def with_dropped(self, journal: Journal) -> "Copy":
        """Return the copy with `dropped`. Raises `CorruptRecordError` if a replaced batch has moved."""
        views = [batch_reads.read(journal, self.log_id, row) for row in self.replaced]
        return self._replace(dropped=key_index.dropped_from(views, self.log_id, self.batch, self.base_offset))


Decide = Callable[[WritableSnapshot], Sequence[Append]]


class InternalWrite(Operation):
    """An operation on records that the store has already accepted. It must fit even if a limit was lowered since."""

    __slots__ = ()

    is_limited = False


class Relocation(InternalWrite):
    """Copies that replace batches, all in one transaction. In the journal they come after the batches that they
    replace. Their priority is FREEING only if there is room to empty their whole segment.

    `also` returns appends for the same commit, under WRITE. It may still change the list of copies.
    """

    __slots__ = ("copies",)

    def __init__(self, copies: Sequence[Copy], priority: Priority, also: Decide = lambda _: ()) -> None:
        super().__init__((), lambda now: [*also(now), *[Append(one.log_id, one.batch) for one in copies]], priority)
        self.copies = copies


class Rewrite(InternalWrite):
    """The cleaner's records of an internal log, which let it free segments. With `rolls`, they begin a new segment."""

    __slots__ = ("rolls",)

    def __init__(self, decide: Decide, *, rolls: bool = False) -> None:
        super().__init__(decide=decide, priority=Priority.FREEING)
        self.rolls = rolls


class NeedsSpace(Exception):  # noqa: N818  (a signal between append and prepare, not an error)
    """The next operation needs a segment for `needed` bytes, or with 0 room in a full store. Nothing was appended."""

    def __init__(self, needed: int, operation: Operation) -> None:
        super().__init__(needed)
        self.needed = needed
        self.operation = operation


class NeedsReclaiming(NeedsSpace):
    """The next operation would leave less than its `min_free`, unless a cleaning frees more."""


class NeedsSpaceOnFollowers(NeedsSpace):
    """No follower has room for the next segment. Only the leader can move the batches that keep theirs in use."""


class Trim(Operation):
    """Raises log start offsets. That concerns no reader that waits, so it wakes none."""

    __slots__ = ()


class Barrier(Operation):
    """An empty operation, which is done only after all that were queued before it."""

    __slots__ = ()


class _Group:
    """What one LMDB transaction will append: the frames from `tail` to `position`, the rows, and the new positions."""

    def __init__(self, before: tuple[int, ...]) -> None:
        (
            self.position, self.chain, self.durable, self.published, self.failed, self.era,
            self.catalog, self.segment_size, self.spare_size, self.commits, self.batches, self.records, self.bytes,
            self.flushes, self.flush_us,
        ) = before  # fmt: skip
        self.tail = self.start = self.position
        self.buffers: list[bytes | memoryview] = []
        self.rows: list[tuple[bytes, bytes | None]] = []
        self.internal_rows: list[tuple[bytes, bytes | None]] = []
        """The rows that records of the internal logs set."""
        self.keys: list[key_index.Entries] = []
        self.producers: dict[tuple[int, int], ProducerState] = {}
        self.changes: list[Change] = []
        """What was written into the transaction already: by `decide`, and for copies."""

    def merge_flushed(self, flushed: Flushed) -> None:
        """Copy the flushed position from the shared page, unless it is beyond the tail."""
        end, self.flushes, self.flush_us = flushed
        if end <= self.tail:
            self.durable, self.published = max(self.durable, end), max(self.published, end)


NO_GROUP: Final = _Group((0,) * len(Positions._fields))

_Progress = tuple[int, int, int, int, int, int]
"""A transaction's number, `Positions.batches` before and after it, and then the tail, `segment_size`, `spare_size`."""


class Committer:
    """Appends operations under WRITE. Each process has one for a store, shared by its threads.

    It remembers where logs end. LMDB numbers its transactions, so it notices when another one came in between, and
    then forgets that. `accelerator/commit.c` uses the same cache, and other private attributes.
    """

    def __init__(self, environment: index.Index, journal: Journal, locks: Locks, page: SharedPage) -> None:
        self._index = environment
        self._journal = journal
        self._write = locks.write
        self._page = page
        self._is_full = page.is_full
        self._queue: deque[Operation] = deque()
        self._next = NEVER
        self._ends: dict[int, tuple[int, int]] = {}
        self._settings_epoch = -1
        self.settings: dict[str, Any] = config.defaults("store")
        self.publishes_at_once = False
        self.wants_segment = self.wants_checkpoint = False
        self.flush_end = 0
        """The journal must be flushed up to here before a commit returns, whatever the store's durability."""
        self._stopped_reader: index.ReadTransaction | None = None
        self.leadership: Leadership | None = None
        """In a replicated store: decides who appends, and waits for the other hosts."""
        reading = environment.reading
        self.fixed = (
            locks.write.parts(), locks.flush.parts(), *map(attrgetter("_is_owned"), (locks.flush.threads, reading)),
            reading.acquire, reading.release, environment, self._ends, self._queue, page.is_full, page.flush_words,
            page.segment_changes, journal, journal.segments.is_single_file, clock, disk, disk.PLAIN_WRITE,
            index.READER_CHECK_INTERVAL, checkpoint.CHECK_BATCHES,
        )  # fmt: skip
        """What the accelerator needs, in the order of `accelerator/commit.h`."""

    def submit(self, operations: Sequence[Operation], timeout: float | None) -> None:
        """Return when each operation was appended, or failed (`Operation.error`). The last one must not be done yet.

        Raises errors that prevent all of them from being attempted: `NeedsSpace`, `StoreBusyError`, `StoreFullError`,
        `StoreFailedError`. After an interrupt it returns only when it is known which operations were appended
        (`Operation.is_done`).
        """
        if self._stopped_reader is not None:
            deadline = Deadline(timeout)
            self._index.wait_for_reader(self._stopped_reader, timeout)
            self._stopped_reader, timeout = None, deadline.timeout()
        last = operations[-1]  # they are appended in order: when it is done, all are
        write = self._write
        try:
            if write.is_held:
                self._enqueue(operations)  # the thread that holds WRITE appends these as well
                if not is_free_within(write.threads, timeout):
                    raise OutcomeUnknownError(
                        "another thread of this process is appending, and has not finished within the timeout: it "
                        "may still append this as well"
                    )
                if last.is_done:
                    return
            write.holding(timeout, self._append, operations)
        except OutcomeUnknownError:
            raise
        except BaseException as error:
            self._withdraw(operations, error)
            if isinstance(error, Exception) and last.is_done:
                return  # another thread was faster
            raise

    @property
    def has_queued(self) -> bool:
        """Whether an operation waits for another thread to append it. Its own thread may have timed out."""
        return bool(self._queue)

    def _enqueue(self, operations: Sequence[Operation]) -> None:
        """Queue operations, except those that are done or still queued from an earlier try."""
        queued = set(map(id, list(self._queue)))  # read the queue first: an operation leaves it after it is marked done
        self._queue.extend([one for one in operations if id(one) not in queued and not one.is_done])

    def _append(self, operations: Sequence[Operation]) -> None:
        """Holding WRITE: append these operations, and those that other threads have queued."""
        queue, last = self._queue, operations[-1]
        if last.is_done:  # another thread appended them while this one waited for WRITE
            return
        if queue:
            self._enqueue(operations)
        elif operations[0] is last:
            self._append_some(operations)
        while not last.is_done:
            try:
                self._append_some([one for one in list(queue) or operations if not one.is_done])
            except NeedsSpace as need:
                if need.operation in operations or last.decide is None or isinstance(last, Barrier):
                    raise
                # Another thread's operation needs the space, and these may be the ones that free it.
                self._append_some([one for one in operations if not one.is_done])

    def _withdraw(self, operations: Sequence[Operation], error: BaseException) -> None:
        """Remove unappended operations from the queue. Wait a limited time for a thread that is appending them."""
        queued = [operation for operation in operations if operation in self._queue]
        if not queued:
            return
        threads = self._write.threads
        if not is_free_within(threads, WITHDRAW_TIMEOUT):
            error.__cause__ = OutcomeUnknownError(
                "another thread has the operation in flight: it may or may not be appended"
            )
            return
        with threads:
            for operation in queued:
                with contextlib.suppress(ValueError):
                    self._queue.remove(operation)

    def _append_some(self, operations: Sequence[Operation]) -> None:
        """Append the first of these operations, as many as fit into one transaction, or else enlarge the index's map.

        An operation leaves the queue only after it is marked done, so an interrupt in between loses none.
        """
        first = operations[0]
        is_small = first.decide is None and first.appends and len(first.appends[0].batch.payload) <= SMALL_BYTES
        if self._index.bound and any(map(_min_free, operations)):
            is_small = False
        try:  # C copies payloads, which makes large ones slower
            if not (accelerator.is_enabled and is_small and accelerator.c.append(self, operations)):
                self._append_in_python(operations)
            if self._queue:
                self._dequeue()
        except BaseException as error:
            self._dequeue()
            if not isinstance(error, lmdb.Error):
                raise
            self._index.enlarge_or_raise(error)  # `_append` tries again

    def _dequeue(self) -> None:
        while self._queue and self._queue[0].is_done:
            self._queue.popleft()

    def _plan_maintenance(self, progress: _Progress) -> None:
        """After a transaction, still under WRITE."""
        number, batches_before, batches, tail, segment_size, spare_size = progress
        if not number % index.READER_CHECK_INTERVAL:
            self._stopped_reader = self._index.check_readers(number)
        if batches // checkpoint.CHECK_BATCHES != batches_before // checkpoint.CHECK_BATCHES:
            self.wants_checkpoint = True
        if not spare_size:
            self.wants_segment = (tail & BYTE_MASK) > segment_size >> 1

    def _append_in_python(self, operations: Sequence[Operation]) -> None:
        """Make one transaction. After an interrupt, the index shows whether its operations are to be marked as done."""
        group, count = NO_GROUP, 0
        try:
            if self.leadership is not None:
                self.leadership.check()
            try:
                # A write transaction: committed at the block's end, aborted by an exception.
                with self._index.begin(None, None, True) as transaction:
                    number = transaction.id()
                    group = self._begin(transaction, number)
                    before = group.batches
                    count = self._build(transaction, group, operations)
                    if group.buffers:
                        self._put(transaction, group)
            except lmdb.MapFullError as full:
                if not self._is_confirmed(group):
                    raise
                self._index.enlarge_or_raise(full)
                self._index.write(self._put_again, group)
            _mark_done(operations[:count])
        except BaseException as error:
            if self._is_appended(group):
                _mark_done(operations[:count])
            elif self.leadership is not None and self._is_confirmed(group):
                error = self.leadership.fail(error)
            if not isinstance(error, OutcomeUnknownError):
                raise
            for operation in operations[:count]:  # other replicas may publish them: they must never be appended again
                operation.error, operation.end, operation.is_done = error, 0, True
            return
        if group.buffers and group.catalog == self._settings_epoch:
            self._next = number + 1
        self._plan_maintenance((number, before, group.batches, group.position, group.segment_size, group.spare_size))

    def _is_confirmed(self, group: _Group) -> bool:
        """Return whether the replicas have confirmed the group's frames."""
        return self.leadership is not None and group.tail < group.position == group.published

    def _is_appended(self, group: _Group) -> bool:
        """After an interrupt, still under WRITE: whether the group's transaction was committed."""
        if group.position == group.tail or self._index.map.failure:
            return False
        return self._index.positions().tail == group.position

    def _begin(self, transaction: lmdb.Transaction, number: int) -> _Group:
        """Read where the journal ends, and what others have changed. The cache is invalid until the commit."""
        if number != self._next or len(self._ends) >= CACHED_LOGS:
            self._ends.clear()  # even if nothing was appended: the cleaner removes the marks of changed logs
        self._next = NEVER
        positions = index.read_positions(transaction)
        if positions.flush_failed:
            raise flush_failed(positions)
        if positions.catalog != self._settings_epoch:
            self.settings = config.defaults("store") | (index.fact(transaction, "store") or {})
            self.publishes_at_once = self.settings["durability"] != "commit"
            self._settings_epoch = positions.catalog
            if (bound := max(0, self.settings["max_store_bytes"])) != self._index.bound:
                self._index.bound = bound
                raise lmdb.MapResizedError("the map may be larger than the bound allows")
        group = _Group(positions)
        if self._page.flush_count[0] != group.flushes:
            group.merge_flushed(self._page.flushed())
        return group

    def _build(self, transaction: lmdb.Transaction, group: _Group, operations: Sequence[Operation]) -> int:
        """Put the first operations that fit together into the group; return their number.

        One with `decide` or preconditions, and one that fails, begins a group: it must see what the earlier ones put.
        """
        for count, operation in enumerate(operations):
            if count and (operation.decide is not None or operation.expectations):
                return count
            operation.error = None
            operation.end = group.position
            add: Callable[[lmdb.Transaction, _Group, Operation], None] = self._add
            try:
                if operation.decide is not None:
                    snapshot = WritableSnapshot(transaction, self._index.visible_positions(transaction), group.changes)
                    operation.appends = operation.decide(snapshot)
                    if snapshot.priority is not None:
                        operation.priority = snapshot.priority
                    if isinstance(operation, Relocation):
                        add = self._add_copies
                    elif isinstance(operation, Rewrite) and operation.rolls:
                        self._roll(group, segment.UNIT, operation)
                else:
                    for expectation in operation.expectations:
                        check_expectation(Snapshot(transaction, index.read_positions(transaction)), expectation)
                if operation.min_free and self._lacks_free_space(transaction, group, operation, is_first=not count):
                    return count or 1
                if self._is_full[0] and operation.appends and operation.priority < self._is_full[0]:
                    if count:
                        return count
                    raise NeedsSpace(0, operation)
                size = frame.HEADER_SIZE  # of an END frame
                for append in operation.appends:
                    size += frame.MAX_OVERHEAD + len(append.batch.payload)
                if size > group.segment_size - (group.position & BYTE_MASK):
                    if count:
                        return count
                    self._roll(group, size, operation)
                add(transaction, group, operation)
            except KafkaliteError as error:
                self._ends.clear()  # it may have offsets of an append that failed
                if count:
                    return count
                if error.retriable:  # the operation is not at fault, and nothing of it was appended
                    raise
                operation.error = error
                return 1
            if operation.decide is not None:  # it may have been set only now, to withdraw the operation
                return count + 1
        return len(operations)

    def _lacks_free_space(self, transaction: lmdb.Transaction, group: _Group, one: Operation, is_first: bool) -> bool:
        """Check `min_free`. Only a group's first operation is refused, and only after `NeedsReclaiming`."""
        if not (self._index.bound and one.appends):
            return False
        error = free_space.refusal(transaction, self.settings, one, group.position - group.start)
        if error and is_first:
            if not one.has_reclaimed:
                raise NeedsReclaiming(0, one)
            one.error = error
        return error is not None

    def _roll(self, group: _Group, needed: int, operation: Operation) -> None:
        """Continue in the prepared segment; raises `NeedsSpace` if there is none, or it is too small.

        `max_commit_bytes` applies if the operation `is_limited`.
        """
        max_bytes = self.settings["max_commit_bytes"]
        if operation.is_limited and needed > max_bytes:
            raise RecordTooLargeError(
                f"a commit of {needed} bytes exceeds the store's max_commit_bytes={max_bytes}: split it"
            )
        if group.spare_size < segment.HEADER_SIZE + needed:
            raise NeedsSpace(needed, operation)
        size = group.spare_size
        if self.leadership is not None:  # as on this disk, an operation that may free space makes do with less
            size = self.leadership.request_segment(
                [size, segment.min_size_for(needed)] if operation.priority else [size]
            )
            if not size:
                raise NeedsSpaceOnFollowers(needed, operation)
        try:
            self._journal.check_linked(segment.number_of(group.tail))
            end, chain = frame.encode_end(group.durable, group.chain, group.tail)
            self._journal.write(group.tail, [end], len(end))
            header = self._journal.next_header(size, group.era, group.tail + frame.HEADER_SIZE, chain)
            self._journal.begin_segment(header)
        except FileNotFoundError:  # the prepared segment was deleted or damaged: ask for a larger one instead
            raise NeedsSpace(group.spare_size, operation) from None
        except OSError as error:
            raise _append_failed(error) from error
        group.start = group.position = header.start
        group.chain = header.checksum
        group.segment_size, group.spare_size = size, 0
        group.rows.append(segment_row(header))

    def _apply_rules(self, operation: Operation, topic: TopicState, append: Append, offset: int, position: int) -> None:
        """Apply a topic's `append_rules` to a batch. A server has checked those of its clients; copies are exempt."""
        if operation.is_local_producer:
            append_rules.check_native(topic, append, 1 if self.leadership is None else None)
        if append_rules.needs_flush(topic, offset, append.batch.count, self.settings):
            self.flush_end = position + 1

    def _add(  # noqa: PLR0915  (hot)
        self, transaction: lmdb.Transaction, group: _Group, operation: Operation, end_flag: int = frame.COMMIT
    ) -> None:
        """Check an operation, and add its frames and rows to the group; if it fails, add nothing."""
        ends, offsets = self._ends, []
        buffers: list[bytes | memoryview] = []
        rows: ledger.Rows = []
        internal_rows: ledger.Rows = []
        keys: list[key_index.Entries] = []
        position, chain, durable, era = group.position, group.chain, group.durable, group.era
        flags, left, records, catalog_end = 0, len(operation.appends), 0, group.catalog
        placed: tuple[SealedBatch, int, int, int, int] | None = None
        for append in operation.appends:
            log_id, batch, topic, expected_end, schedule_ids, prepared = append
            assert not schedule_ids or topic is None
            left -= 1
            if topic is not None and topic.epoch != group.catalog:
                catalog.revalidate(transaction, topic, group.catalog)
            _, _, _, payload, _, count, last_delta, max_timestamp, producer_id, _, _ = batch
            offset, latest = ends.get(log_id) or _begin_log(transaction, log_id, rows)
            if producer_id >= 0:
                repeated = self._check_sequence(
                    transaction, group, log_id, batch, offset, rows, operation.may_start_sequence
                )
                if repeated is not None:
                    offsets.append(repeated)
                    continue
            if expected_end is not None and expected_end != offset:
                raise conflict(topic, log_id, expected_end, offset)
            if topic is not None and topic.has_append_rules:
                self._apply_rules(operation, topic, append, offset, position)
            if max_timestamp > latest:  # noqa: PLR1730  (max() is a call, on the hot path)
                latest = max_timestamp
            if not left:
                flags = end_flag
            placed = batch, log_id, offset, chain, position
            head, chain = frame.encode_batch(batch, log_id, offset, era, flags, durable, chain, position)
            length = BATCH_HEADER_SIZE + len(payload)
            buffers += (head, payload, frame.PADDING[length & 7])
            last_offset = offset + last_delta
            rows.append((_pack_batch_key(index.BATCH, log_id, last_offset), _pack_batch_row(position, length, latest)))
            if log_id < FIRST_USER_LOG:
                facts = prepared.rows if prepared else internal_logs.rows(log_id, head[frame.HEADER_SIZE :] + payload)
                internal_rows += facts
                if log_id == CATALOG_LOG and not catalog.only_trims(facts):
                    catalog_end = last_offset + 1
            elif topic is not None and topic.settings["key_index"]:
                keys.append(key_index.entries_of(log_id, batch, offset, prepared))
            offsets.append(offset)
            ends[log_id] = (last_offset + 1, latest)
            records += count
            position += frame.HEADER_SIZE + length + (-length & 7)
        operation.offsets = offsets
        if not buffers:
            return
        if (
            flags != end_flag and placed is not None
        ):  # the last batch was a duplicate: the one before it ends the operation
            batch, log_id, offset, before, at = placed
            buffers[-3], chain = frame.encode_batch(batch, log_id, offset, era, frame.COMMIT, durable, before, at)
        group.buffers += buffers
        group.rows += rows
        group.internal_rows += internal_rows
        group.keys += keys
        operation.end = group.position = position
        group.chain, group.catalog = chain, catalog_end
        group.commits += 1
        group.batches += len(buffers) // 3
        group.records += records

    def _add_copies(self, transaction: lmdb.Transaction, group: _Group, operation: Operation) -> None:
        """Add copies to the group, and replace the rows of the copied batches."""
        assert isinstance(operation, Relocation)
        copies, by_log = operation.copies, dict[int, list[tuple[int, BatchRow]]]()
        others = Operation(operation.appends[: len(operation.appends) - len(copies)])
        self._add(transaction, group, others, 0 if copies else frame.COMMIT)
        for copy in copies:
            log_id, batch, base_offset, era, replaced, _ = copy
            flags = frame.RELOCATED | (frame.COMMIT if copy is copies[-1] else 0)
            head, group.chain = frame.encode_batch(
                batch, log_id, base_offset, era, flags, group.durable, group.chain, group.position
            )
            size = batch.size
            group.buffers += (head, batch.payload, frame.PADDING[size & 7])
            row = replaced[-1]._replace(position=group.position, length=size, is_copy=True)
            by_log.setdefault(log_id, []).append((base_offset, row))
            group.position += frame.padded_size(size)

        def replace(transaction: lmdb.Transaction) -> None:
            for one in copies:
                key_index.remove_dropped(
                    transaction, self._journal, one.log_id, one.batch, one.base_offset, one.dropped
                )
            for log_id, rows in by_log.items():
                ledger.replace_batches(transaction, log_id, rows)

        group.changes.append(replace)
        replace(transaction)
        operation.end = group.position

    def _check_sequence(
        self,
        transaction: lmdb.Transaction,
        group: _Group,
        log_id: int,
        batch: SealedBatch,
        offset: int,
        rows: ledger.Rows,
        may_start: bool,
    ) -> int | None:
        """Check a batch's sequence: return the offset of a duplicate batch, or remember a new one."""
        producer = (log_id, batch.producer_id)
        state = group.producers.get(producer) or index.producer_state(transaction, *producer)
        if state is None and not may_start:
            raise SequenceError(
                f"producer {batch.producer_id} sent sequence {batch.base_sequence}, but an earlier batch is missing: "
                "send that batch again first"
            )
        repeated = duplicate_offset(state, batch) if batch.base_sequence >= 0 else None  # a marker has no sequence
        if repeated is None and (state := next_state(state, batch, offset)) is not None:
            group.producers[producer] = state
            rows.append((_pack_producer_key(index.PRODUCER, *producer), state.encode()))
        return repeated

    def _write_frames(self, start: int, buffers: Sequence[bytes | memoryview], end: int, is_last: bool = False) -> None:
        """Write frames to the journal. `is_last` says that the transaction's commit is the next step."""
        try:
            self._journal.write(start, buffers, end - start)
            if self.publishes_at_once:  # otherwise the flush checks
                self._journal.check_linked(end >> segment.NUMBER_SHIFT)
        except OSError as error:
            if isinstance(error, FileNotFoundError):
                self._journal.check_linked(segment.number_of(end))
            raise _append_failed(error) from error
        if is_last and disk.on_fault_point is not None:
            disk.fault_point("index commit")

    def _put(self, transaction: lmdb.Transaction, group: _Group) -> None:
        """Write the group's frames, unless that is done, then its rows and the new positions."""
        end = group.position
        if group.buffers:
            self._write_frames(group.start, group.buffers, end)
            group.bytes += end - group.start
            if self.leadership is not None:
                self.leadership.confirm(end, group.chain)
                group.durable = group.published = end
                self._page.set_flushed(end, 0)
        index.put_rows(transaction, group.rows)
        for entries in group.keys:
            key_index.add(transaction, entries)
        if group.internal_rows:
            ledger.mark_affected(transaction, group.internal_rows)
            secondary.write(transaction, group.internal_rows)
        if self.publishes_at_once:
            group.published = end
        transaction.put(
            index.POSITIONS,
            _pack_positions(
                end, group.chain, group.durable, group.published, group.failed, group.era,
                group.catalog, group.segment_size, group.spare_size, group.commits, group.batches, group.records,
                group.bytes, group.flushes, group.flush_us,
            ),
        )  # fmt: skip
        if disk.on_fault_point is not None:
            disk.fault_point("index commit")

    def _put_again(self, transaction: lmdb.Transaction, group: _Group) -> None:
        """Repeat the transaction of a group whose frames are confirmed."""
        group.buffers.clear()
        for change in group.changes:
            change(transaction)
        self._put(transaction, group)


def _mark_done(operations: Sequence[Operation]) -> None:
    for operation in operations:
        operation.is_done = True


def _begin_log(transaction: lmdb.Transaction, log_id: int, rows: ledger.Rows) -> tuple[int, int]:
    """Return the end of a log that the committer does not remember, and add the row that marks it as changed."""
    rows += ledger.mark(transaction, log_id)
    return index.log_end(transaction, log_id)


def _append_failed(error: OSError) -> Exception:
    ours = disk.translate_error(error, "cannot append to the journal, and nothing was committed")
    if isinstance(ours, KafkaliteError):
        return ours
    return StoreFailedError(f"cannot append to the journal: {error}; nothing was committed: check the disk, then retry")


def segment_row(header: segment.Header) -> tuple[bytes, bytes]:
    """Return the index's row of a segment."""
    return index.SEGMENT_KEY.pack(index.SEGMENT, header.number), index.SEGMENT_ROW.pack(header.size, header.era)


def flush_failed(positions: Positions) -> StoreFailedError:
    if positions.flush_failed == FAILED_PERMANENTLY:
        return StoreFailedError(
            "the store failed: its unflushed frames no longer verify after a failed flush; close it in all processes "
            "and reopen it, which recovers all acknowledged records"
        )
    return StoreFailedError(
        "the store's last flush failed, and appends are rejected until one succeeds: check the disk and try again"
    )

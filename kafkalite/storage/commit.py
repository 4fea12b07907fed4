"""Append: the only way to write into a store.

Threads queue their operations. The thread that gets WRITE appends all that are queued as a *commit group*, in one LMDB
transaction:

1. Read the tail.
2. For each operation, check preconditions and sequences, assign offsets, and build frames.
3. Write all frames with one `pwritev`.
4. Put the index rows and the new tail, and commit.

An operation exists when that transaction commits. After a kill before that, the next append overwrites its frames.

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

An operation's `decide` is a function that computes its batches from the index, under WRITE.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Sequence
from operator import attrgetter
from types import ModuleType
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite import accelerator, config
from kafkalite.backend.operation import Append, Operation, Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import (
    KafkaliteError,
    OutcomeUnknownError,
    RecordTooLargeError,
    SequenceError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
)
from kafkalite.formats.records.envelope import HEADER_SIZE as BATCH_HEADER_SIZE
from kafkalite.formats.records.envelope import SealedBatch
from kafkalite.formats.records.native import SMALL_BYTES
from kafkalite.runtime import interrupts
from kafkalite.storage import append_rules, batch_reads, catalog, free_space, internal_logs, tombstones
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.index import checkpoint, index, key_index, ledger, secondary
from kafkalite.storage.index.index import BatchRow, Positions, ProducerState
from kafkalite.storage.index.producers import duplicate_offset, next_state
from kafkalite.storage.index.reader_tables import ReadTransaction
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import BYTE_MASK
from kafkalite.storage.preconditions import check_expectation, conflict
from kafkalite.storage.prepared import stored_batches
from kafkalite.storage.replica.leadership import Leadership
from kafkalite.storage.snapshot import Change, Snapshot, WritableSnapshot
from kafkalite.system import clock, disk
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import Locks, is_free_within
from kafkalite.system.shared_page import Flushed, SharedPage

CACHED_LOGS: Final = 100_000
"""The cache of log ends is cleared when it has this many logs."""
WITHDRAW_TIMEOUT: Final = 1.0
"""Seconds that a failed call waits for another thread that may be appending its operations."""
FAILED_PERMANENTLY: Final = 2
"""The value of `Positions.flush_failed` when a failed flush cannot be repaired."""
NO_TRANSACTION: Final = -1
"""An id that no LMDB transaction has."""

_BUFFERS_PER_FRAME: Final = 3
"""A frame is written as its headers, its payload and its padding."""
_ALIGNMENT_MASK: Final = frame.ALIGNMENT - 1

_min_free = attrgetter("min_free")
_pack_positions = index.POSITIONS_ROW.pack
_pack_batch_key = index.BATCH_KEY.pack
_pack_batch_row = index.BATCH_ROW.pack
_pack_producer_key = index.PRODUCER_KEY.pack


class Copy(NamedTuple):
    """The cleaner's copy of consecutive batches of a log. It replaces them and keeps their offsets.

    Several copies in one commit may also split a batch. Only the last of them has it in `replaced`.
    """

    log_id: int
    batch: SealedBatch
    base_offset: int
    leader_epoch: int
    replaced: Sequence[BatchRow]
    dropped: key_index.Dropped | None = None
    """The offsets, by key, of the records that the copy omits. If this is None, they are decoded under WRITE."""

    def with_dropped(self, journal: Journal) -> "Copy":
        """Return the copy with `dropped`. Raises `CorruptRecordError` if a replaced batch has moved."""
        views = [batch_reads.read(journal, self.log_id, row) for row in self.replaced]
        return self._replace(dropped=key_index.dropped_from(views, self.log_id, self.batch, self.base_offset))


Decide = Callable[[WritableSnapshot], Sequence[Append]]
"""Computes an operation's appends from the current state of the index, under WRITE."""


class InternalWrite(Operation):
    """An operation on records that the store has already accepted. It must fit even if a limit was lowered since."""

    __slots__ = ()

    is_limited = False


class Relocation(InternalWrite):
    """Copies that replace batches, all in one transaction.

    In the journal, the copies come after the batches that they replace. Their priority is FREEING only if there is room
    to empty their whole segment.

    `also` returns appends for the same commit, under WRITE. It may still change the list of copies.
    """

    __slots__ = ("copies",)

    def __init__(self, copies: Sequence[Copy], priority: Priority, also: Decide = lambda _: ()) -> None:
        def decide(snapshot: WritableSnapshot) -> list[Append]:
            other_appends = list(also(snapshot))
            return other_appends + [Append(copy.log_id, copy.batch) for copy in copies]

        super().__init__((), decide, priority)
        self.copies = copies


class SplittableRelocation(Relocation):
    """Copies that remove many keys from a key index. They get an `error` if a full store's index lacks the room."""

    __slots__ = ()


class Rewrite(InternalWrite):
    """The cleaner's records of an internal log, which let it free segments. With `rolls`, they begin a new segment."""

    __slots__ = ("rolls",)

    def __init__(self, decide: Decide, *, rolls: bool = False) -> None:
        super().__init__(decide=decide, priority=Priority.FREEING)
        self.rolls = rolls


class NeedsSpace(Exception):  # noqa: N818  (a signal between append and prepare, not an error)
    """The next operation was not appended, because it needs a new segment with room for `needed` bytes.

    If `needed` is 0, the store is full, and the operation needs space to be freed.
    """

    def __init__(self, needed: int, operation: Operation) -> None:
        super().__init__(needed)
        self.needed = needed
        self.operation = operation


class NeedsReclaiming(NeedsSpace):
    """The next operation would leave less than its `min_free`, or overfill the index, unless a cleaning frees more."""


class NeedsSpaceOnFollowers(NeedsSpace):
    """No follower has room for the next segment. Only the leader can move the batches that keep theirs in use."""


class Trim(Operation):
    """An operation that raises log start offsets. It wakes no reader, because it adds nothing to read."""

    __slots__ = ()


class Barrier(Operation):
    """An empty operation, which is done only after all that were queued before it."""

    __slots__ = ()


class _Group:
    """What one LMDB transaction will append: the frames, the rows, and the new positions.

    It begins with the fields of `Positions`, which change as operations are added. `position` is the future tail,
    `catalog` the version of the topics and settings, and `spare_size` the size of the prepared next segment, or 0.
    """

    def __init__(self, positions: tuple[int, ...]) -> None:
        (
            self.position,
            self.chain,
            self.durable,
            self.published,
            self.flush_failed,
            self.era,
            self.catalog,
            self.segment_size,
            self.spare_size,
            self.commits,
            self.batches,
            self.records,
            self.bytes,
            self.flushes,
            self.flush_us,
            self.work,
        ) = positions
        self.tail = self.position
        """Where the journal ended before the transaction."""
        self.start = self.position
        """Where `buffers` will be written: at `tail`, or at the start of a new segment."""

        self.buffers: list[bytes | memoryview] = []
        self.rows: list[tuple[bytes, bytes | None]] = []
        self.internal_rows: list[tuple[bytes, bytes | None]] = []
        """The rows that records of the internal logs set."""
        self.key_entries: list[key_index.Entries] = []
        self.producers: dict[tuple[int, int], ProducerState] = {}
        """The states that are not in the index yet, by log id and producer id."""
        self.changes: list[Change] = []
        """What `decide` and copies have already written into the transaction, in case it must be repeated."""

    def merge_flushed(self, flushed: Flushed) -> None:
        """Copy the flushed position from the shared page, unless it is beyond the tail."""
        end, self.flushes, self.flush_us = flushed
        if end <= self.tail:
            self.durable = max(self.durable, end)
            self.published = max(self.published, end)


NO_GROUP: Final = _Group((0,) * len(Positions._fields))
"""An empty group, which stands in until a transaction has begun."""

_Progress = tuple[int, int, int, int, int, int]
"""A transaction's id, `Positions.work` before and after it, and then `tail`, `segment_size` and `spare_size`.

It is a plain tuple because C builds it too.
"""


class FixedObjects(NamedTuple):
    """The objects that the accelerator needs, and that are never replaced.

    C reads them by index, because looking them up by name would cost a tenth of a commit. So their order must match
    `accelerator/python_objects.h`.
    """

    write_lock: tuple[object, ...] | None
    """The `ProcessLock.parts` of WRITE."""
    flush_lock: tuple[object, ...] | None
    """The `ProcessLock.parts` of FLUSH."""
    is_flushing: Callable[[], bool]
    """Returns whether the calling thread holds FLUSH."""
    is_reading: Callable[[], bool]
    """Returns whether the calling thread holds `Index.reading`, which the next two functions acquire and release."""
    start_reading: Callable[[bool], bool]
    end_reading: Callable[[], None]
    environment: index.Index
    log_ends: dict[int, tuple[int, int]]
    queue: deque[Operation]
    is_full: memoryview
    """This and the next two fields are views of the shared page."""
    flush_words: memoryview
    segment_changes: memoryview
    journal: Journal
    is_single_file: bool
    clock: ModuleType
    """This and `disk` are whole modules, because tests replace their functions."""
    disk: ModuleType
    plain_write: tuple[object, ...] | None
    reader_check_interval: int
    check_work: int
    table_words: memoryview


class _NeedsEndOfCopy(Exception):  # noqa: N818  (not an error, like `NeedsSpace`)
    """The index's map is too small, and another thread's copy of the index prevents resizing it."""


class Committer:
    """Appends operations under WRITE. Each process has one for a store, shared by its threads.

    It caches where logs end. LMDB numbers its transactions, so the committer notices when another one came between two
    of its own, and then clears the cache. `accelerator/commit.c` uses the same cache, and the private attributes that
    `accelerator/python_objects.h` lists.
    """

    def __init__(self, environment: index.Index, journal: Journal, locks: Locks, page: SharedPage) -> None:
        self._index = environment
        self._journal = journal
        self._write_lock = locks.write
        self._page = page
        self._is_full = page.is_full
        """One shared word: the lowest `Priority` that may append. It is 0 unless the store is full."""
        self._queue: deque[Operation] = deque()
        """The operations that wait for WRITE. Any thread may add to it, without a lock."""
        self.leadership: Leadership | None = None
        """In a replicated store: decides who appends, and waits for the other hosts."""

        self._log_ends: dict[int, tuple[int, int]] = {}
        """The cache: each log's next offset and maximum timestamp, by log id."""
        self._next_transaction_id = NO_TRANSACTION
        """The only transaction for which the cache is valid."""
        self._page_freeing_id = NO_TRANSACTION
        """The last transaction of `_free_last_pages`."""

        self._settings_version = -1
        """The value of `Positions.catalog` when `settings` were read, or -1 before that."""
        self.settings: dict[str, Any] = config.defaults("store")
        self.publishes_at_once = False
        """Whether readers see a commit before it is flushed."""

        # A commit leaves these requests, which are handled after WRITE is released.
        self.wants_segment = False
        self.wants_checkpoint = False
        self.flush_end = 0
        """The journal must be flushed up to here before a commit returns, whatever the store's durability."""
        self._stopped_reader: ReadTransaction | None = None
        """A stopped process's transaction that pins too much of the index. The next commit waits for it."""

        # An `RLock` has no public method that tells whether the calling thread holds it.
        ownership_test_of = attrgetter("_is_owned")
        self.fixed = FixedObjects(
            write_lock=locks.write.parts(),
            flush_lock=locks.flush.parts(),
            is_flushing=ownership_test_of(locks.flush.threads),
            is_reading=ownership_test_of(environment.reading),
            start_reading=environment.reading.acquire,
            end_reading=environment.reading.release,
            environment=environment,
            log_ends=self._log_ends,
            queue=self._queue,
            is_full=page.is_full,
            flush_words=page.flush_words,
            segment_changes=page.segment_changes,
            journal=journal,
            is_single_file=journal.segments.is_single_file,
            clock=clock,
            disk=disk,
            plain_write=disk.PLAIN_WRITE,
            reader_check_interval=index.READER_CHECK_INTERVAL,
            check_work=checkpoint.CHECK_WORK,
            table_words=page.table_words,
        )

    def submit(self, operations: Sequence[Operation], timeout: float | None) -> None:
        """Return when each operation was appended, or failed (`Operation.error`). The last one must not be done yet.

        Raises errors that prevent all of them from being attempted: `NeedsSpace`, `StoreBusyError`, `StoreFullError`,
        `StoreFailedError`. After an interrupt it returns only when it is known which operations were appended
        (`Operation.is_done`).
        """
        if self._stopped_reader is not None:
            deadline = Deadline(timeout)
            self._index.wait_for_reader(self._stopped_reader, timeout)
            timeout = deadline.timeout()
            self._stopped_reader = None

        # Operations are appended in order, so when the last one is done, all are.
        last_operation = operations[-1]
        write_lock = self._write_lock
        try:
            if write_lock.is_held:
                # The next thread that gets WRITE appends all queued operations together.
                self._enqueue(operations)
                if not is_free_within(write_lock.threads, timeout):
                    raise OutcomeUnknownError(
                        "another thread of this process is appending, and has not finished within the timeout: it "
                        "may still append this as well"
                    )
                if last_operation.is_done:
                    return
            write_lock.holding(timeout, self._append, operations)
        except OutcomeUnknownError:
            raise
        except BaseException as error:
            self._withdraw(operations, error)
            if isinstance(error, Exception) and last_operation.is_done and not interrupts.is_interrupt(error):
                # The operations are done, probably by another thread, so only an interrupt still matters.
                return
            if not isinstance(error, _NeedsEndOfCopy):
                raise
            self._submit_after_copy(operations, Deadline(timeout), error.__cause__)

    def _submit_after_copy(
        self, operations: Sequence[Operation], deadline: Deadline, doubt: BaseException | None
    ) -> None:
        """Wait for a copy without WRITE, so that other processes continue. `doubt` is the error from `_withdraw`."""
        if not is_free_within(self._index.copying, deadline.timeout()):
            raise doubt or StoreBusyError(
                "the index cannot grow until this process has copied it for a backup, a check or a checkpoint: allow "
                "more time, or run backups and checks in another process"
            )
        self.submit(operations, deadline.timeout())

    @property
    def has_committed(self) -> bool:
        """Whether this process has begun a commit."""
        return self._settings_version >= 0

    @property
    def has_queued(self) -> bool:
        """Whether an operation waits for another thread to append it. Its own thread may have timed out."""
        return bool(self._queue)

    def _enqueue(self, operations: Sequence[Operation]) -> None:
        """Queue operations, except those that are done or still queued from an earlier try."""
        # Read the queue before `is_done`. Another thread marks an operation as done and then removes it, so in the
        # opposite order an operation could seem neither done nor queued.
        queued_ids = set(map(id, list(self._queue)))
        new_operations = [
            operation for operation in operations if id(operation) not in queued_ids and not operation.is_done
        ]
        self._queue.extend(new_operations)

    def _append(self, operations: Sequence[Operation]) -> None:
        """Append these operations, and those that other threads have queued. The caller holds WRITE."""
        queue = self._queue
        last_operation = operations[-1]
        if last_operation.is_done:
            # Another thread appended the operations while this one waited for WRITE.
            return

        if queue:
            self._enqueue(operations)
        elif operations[0] is last_operation:
            # The common case of a single operation needs none of the lists below.
            self._append_group(operations)

        while not last_operation.is_done:
            try:
                # The queue is copied, because other threads may add to it.
                candidates: Sequence[Operation] = list(queue)
                if not candidates:
                    candidates = operations
                self._append_group([operation for operation in candidates if not operation.is_done])
            except NeedsSpace as need:
                # Only an operation with `decide` may overtake the queue, and never a barrier, which waits for it.
                if need.operation in operations or last_operation.decide is None or isinstance(last_operation, Barrier):
                    raise
                # Another thread's operation needs the space. These may be the ones that free it, so they go first.
                self._append_group([operation for operation in operations if not operation.is_done])

    def _withdraw(self, operations: Sequence[Operation], error: BaseException) -> None:
        """Remove operations from the queue, so that no other thread appends them after their call has failed.

        If another thread holds WRITE for too long, they stay, and `error` gets `OutcomeUnknownError` as its cause.
        """
        queued_operations = [operation for operation in operations if operation in self._queue]
        if not queued_operations:
            return

        thread_lock = self._write_lock.threads
        if not is_free_within(thread_lock, WITHDRAW_TIMEOUT):
            error.__cause__ = OutcomeUnknownError(
                "another thread has the operation in flight: it may or may not be appended"
            )
            return

        with thread_lock:
            for operation in queued_operations:
                # The lock's last holder may have appended the operation, and removed it.
                with contextlib.suppress(ValueError):
                    self._queue.remove(operation)

    def _append_group(self, operations: Sequence[Operation]) -> None:
        """Append the first of these operations, as many as fit into one transaction, or else enlarge the index's map.

        An operation leaves the queue only after it is marked done, so an interrupt in between loses none.
        """
        # C copies payloads, which makes large ones slower, and it does not check `min_free`.
        first_operation = operations[0]
        suits_c = (
            first_operation.decide is None
            and first_operation.appends
            and len(first_operation.appends[0].batch.payload) <= SMALL_BYTES
        )
        if self._index.bound and any(map(_min_free, operations)):
            suits_c = False

        try:
            is_appended = None
            if accelerator.is_enabled and suits_c:
                # C does the work of `_append_in_python`, or declines and returns None.
                is_appended = accelerator.c.append(self, operations)
            if not is_appended:
                self._append_in_python(operations)
            if self._queue:
                self._dequeue()
        except BaseException as error:
            self._dequeue()
            if not isinstance(error, lmdb.Error):
                raise
            if self._index.needs_end_of_copy(error):
                raise _NeedsEndOfCopy from None
            # If the map was too small, the loop in `_append` tries again.
            if isinstance(error, lmdb.MapFullError) and self._index.bound and any(map(_can_split, operations)):
                self._enlarge_or_refuse(error, operations)
            else:
                self._index.enlarge_or_raise(error)

    def _enlarge_or_refuse(self, error: lmdb.MapFullError, operations: Sequence[Operation]) -> None:
        """Find pages for a group that deletes keys, or refuse the operation that needs too many.

        LMDB copies the page of each key, so one commit could double the index, and leave no room for the cleaner.
        """
        operation = operations[0]
        if len(operations) > 1:
            self._append_group([operation])
            return

        try:
            self._index.enlarge_or_raise(error, can_split=True)
        except StoreFullError as refusal:
            if self._index.write(self._free_last_pages):
                return
            if operation.is_limited and not operation.has_reclaimed:
                raise NeedsReclaiming(0, operation) from None

            # A new error has no traceback, which would keep the store's files open.
            operation.error = StoreFullError(str(refusal))
            operation.end = self._index.positions().tail
            operation.is_done = True
            self._dequeue()

    def _free_last_pages(self, transaction: lmdb.Transaction) -> bool:
        """Let LMDB reuse the pages that the last commit has replaced, which it does only after one more commit.

        Returns False if that has just been done.
        """
        if transaction.id() == self._page_freeing_id + 1:
            return False
        index.write_positions(transaction, index.read_positions(transaction))
        self._page_freeing_id = transaction.id()
        return True

    def _dequeue(self) -> None:
        """Remove the operations that are done from the front of the queue."""
        while self._queue and self._queue[0].is_done:
            self._queue.popleft()

    def _plan_maintenance(self, progress: _Progress) -> None:
        """Check the index's readers, and request a checkpoint and the next segment, each if it is due.

        This follows a transaction, still under WRITE. `accelerator/commit.c` repeats the conditions, to avoid the call.
        """
        transaction_id, work_before, work, tail, segment_size, spare_size = progress

        if not transaction_id % index.READER_CHECK_INTERVAL:
            # LMDB cannot reuse pages that a reader may see. This removes dead readers, and finds a stopped one.
            self._stopped_reader = self._index.check_readers(transaction_id)
        if checkpoint.needs_check(work_before, work):
            self.wants_checkpoint = True
        if not spare_size:
            # The next segment is prepared once the current one is half full. A small store grows only when it must.
            self.wants_segment = (tail & BYTE_MASK) > segment_size // 2 and not segment.is_small(segment_size)

    def _append_in_python(self, operations: Sequence[Operation]) -> None:  # noqa: C901  (the hot path, under WRITE)
        """Append one group in one transaction, and mark its operations as done."""
        transaction_id = NO_TRANSACTION
        group = NO_GROUP
        work_before = 0
        count = 0

        def fill(transaction: lmdb.Transaction) -> None:
            # The code below needs these values after an error too.
            nonlocal group, count, transaction_id, work_before
            transaction_id = transaction.id()
            group = self._begin(transaction, transaction_id)
            work_before = group.work
            count = self._build(transaction, group, operations)
            if group.buffers:
                self._put(transaction, group)

        try:
            if self.leadership is not None:
                self.leadership.check()
            if self._settings_version < 0:
                # This is the first commit of this process. C declines until `_begin` has read the settings.
                self._index.before_write()

            try:
                self._index.write_once(fill)
            except lmdb.MapFullError as map_error:
                if not self._is_confirmed(group):
                    raise
                # Frames that the replicas have confirmed are final, so only the transaction is repeated.
                self._index.enlarge_or_raise(map_error)
                self._index.write(self._put_again, group)

            _mark_done(operations[:count])
        except BaseException as error:
            # An interrupt can come right after the commit, so only the index can tell whether that has happened.
            if self._is_appended(group):
                _mark_done(operations[:count])
            elif self.leadership is not None and self._is_confirmed(group):
                error = self.leadership.fail(error)
            if not isinstance(error, OutcomeUnknownError):
                raise

            # Other replicas may publish these operations, so they must never be appended again.
            for operation in operations[:count]:
                operation.error = error
                operation.end = 0
                operation.is_done = True
            return

        # The cache is valid for the next transaction if this one has appended, and has not changed the catalog.
        if group.buffers and group.catalog == self._settings_version:
            self._next_transaction_id = transaction_id + 1
        progress = (transaction_id, work_before, group.work, group.position, group.segment_size, group.spare_size)
        self._plan_maintenance(progress)

    def _is_confirmed(self, group: _Group) -> bool:
        """Return whether the replicas have confirmed the group's frames, which `_put` records in `published`."""
        return self.leadership is not None and group.tail < group.position == group.published

    def _is_appended(self, group: _Group) -> bool:
        """Return whether the group's transaction was committed. WRITE is still held, so no other has moved the tail."""
        if group.position == group.tail or self._index.map.failure:
            return False
        return self._index.positions().tail == group.position

    def _begin(self, transaction: lmdb.Transaction, transaction_id: int) -> _Group:
        """Catch up with what other transactions have changed, and return an empty group at the journal's tail."""
        # Any other transaction invalidates the cache, even if it has appended nothing: a log is marked as changed only
        # when it enters the cache, and the cleaner removes these marks.
        if transaction_id != self._next_transaction_id or len(self._log_ends) >= CACHED_LOGS:
            self._log_ends.clear()
        # The cache will now get ends that are not committed yet, so it is invalid until the commit.
        self._next_transaction_id = NO_TRANSACTION

        positions = index.read_positions(transaction)
        if positions.flush_failed:
            raise flush_failed(positions)

        if positions.catalog != self._settings_version:
            self.settings = config.defaults("store") | (index.fact(transaction, "store") or {})
            self.publishes_at_once = self.settings["durability"] != "commit"
            self._settings_version = positions.catalog
            bound = max(0, self.settings["max_store_bytes"])
            if bound != self._index.bound:
                # The map cannot be resized within a transaction. `_append_group` does that when it gets this error.
                self._index.bound = bound
                raise lmdb.MapResizedError("the map may be larger than the bound allows")

        group = _Group(positions)
        # A successful flush is recorded only in the shared page. This commit carries it over into the index.
        if self._page.flush_count[0] != group.flushes:
            group.merge_flushed(self._page.flushed())
        return group

    def _build(  # noqa: C901  (it runs for every operation under WRITE, so its checks are inlined)
        self, transaction: lmdb.Transaction, group: _Group, operations: Sequence[Operation]
    ) -> int:
        """Add the first operations that fit together to the group, and return their number.

        Only a group's first operation may fail, begin a new segment, or have `decide` or preconditions, which must see
        the rows of all earlier operations. So if such an operation is not the first (`count` is not 0), it is left for
        the next group. One that fails gets its `error`, and is counted.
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
                        # The size is nominal: the purpose is a new segment, however much room this one has.
                        self._roll(group, segment.UNIT, operation)
                else:
                    for expectation in operation.expectations:
                        check_expectation(Snapshot(transaction, index.read_positions(transaction)), expectation)

                if operation.min_free and self._lacks_free_space(transaction, group, operation, is_first=not count):
                    # A first operation was refused, and is counted. A later one is left for the next group.
                    return max(count, 1)
                if self._is_full[0] and operation.appends and operation.priority < self._is_full[0]:
                    if count:
                        return count
                    raise NeedsSpace(0, operation)

                # The segment must keep room for the END frame, which is only a header.
                size = frame.HEADER_SIZE
                for append in operation.appends:
                    for batch in stored_batches(append) if append.prepared else (append.batch,):
                        size += frame.MAX_OVERHEAD + len(batch.payload)
                if size > group.segment_size - (group.position & BYTE_MASK):
                    if count:
                        return count
                    self._roll(group, size, operation)

                add(transaction, group, operation)
            except KafkaliteError as error:
                # The cache may have ends that include the batches of the failed operation.
                self._log_ends.clear()
                if count:
                    return count
                if error.retriable:
                    # The operation is not at fault, and nothing of it was appended.
                    raise
                operation.error = error
                return 1

            # An operation with `decide` ends its group. It need not be the first: another thread may have set `decide`
            # only now, to withdraw the operation.
            if operation.decide is not None:
                return count + 1
        return len(operations)

    def _lacks_free_space(
        self, transaction: lmdb.Transaction, group: _Group, operation: Operation, is_first: bool
    ) -> bool:
        """Return whether the operation would leave less of a bounded store free than its `min_free`.

        If so, a group's first operation raises `NeedsReclaiming`, or gets its `error` if the cleaner has already tried.
        """
        if not (self._index.bound and operation.appends):
            return False

        group_bytes = group.position - group.start
        error = free_space.refusal(transaction, self.settings, operation, group_bytes)
        if error and is_first:
            if not operation.has_reclaimed:
                raise NeedsReclaiming(0, operation)
            operation.error = error
        return error is not None

    def _roll(self, group: _Group, needed: int, operation: Operation) -> None:
        """End the current segment, and move the empty group to the start of the prepared one.

        Raises `NeedsSpace` if none is prepared, or if it has no room for `needed` bytes. `max_commit_bytes` applies if
        the operation `is_limited`.
        """
        max_bytes = self.settings["max_commit_bytes"]
        if operation.is_limited and needed > max_bytes:
            raise RecordTooLargeError(
                f"a commit of {needed} bytes exceeds the store's max_commit_bytes={max_bytes}: split it"
            )
        if group.spare_size < segment.HEADER_SIZE + needed:
            raise NeedsSpace(needed, operation)

        size = group.spare_size
        if self.leadership is not None:
            acceptable_sizes = [size]
            if operation.priority:
                # An operation that may free space accepts a smaller segment on the followers, as it does on this disk.
                acceptable_sizes.append(segment.min_size_for(needed))
            size = self.leadership.request_segment(acceptable_sizes)
            if not size:
                raise NeedsSpaceOnFollowers(needed, operation)

        try:
            # A write to a deleted file would succeed, so first check that the segment still exists.
            self._journal.check_linked(segment.number_of(group.tail))
            end_frame, chain = frame.encode_end(group.durable, group.chain, group.tail)
            self._journal.write(group.tail, [end_frame], len(end_frame))
            header = self._journal.next_header(size, group.era, group.tail + frame.HEADER_SIZE, chain)
            self._journal.begin_segment(header)
        except FileNotFoundError:
            # The prepared segment was deleted or damaged. Asking for a larger one has it replaced.
            raise NeedsSpace(group.spare_size, operation) from None
        except OSError as error:
            interrupts.reraise()
            raise _append_failed(error) from error

        group.start = header.start
        group.position = header.start
        group.chain = header.checksum
        group.segment_size = size
        group.spare_size = 0
        group.rows.append(segment_row(header))

    def _apply_rules(self, operation: Operation, topic: TopicState, append: Append, offset: int, position: int) -> None:
        """Apply a topic's `append_rules` to a batch. A server has checked those of its clients; copies are exempt."""
        if operation.is_local_producer:
            # Without replication there is one replica. None skips the check of `min_insync_replicas` here.
            replica_count = 1 if self.leadership is None else None
            append_rules.check_native(topic, append, replica_count)
        if append_rules.needs_flush(topic, offset, append.batch.count, self.settings):
            # A flush always reaches the tail, so any position inside the batch's frame will do.
            self.flush_end = position + 1

    def _add(  # noqa: C901, PLR0915  (it runs for every batch under WRITE, so its phases are inlined)
        self, transaction: lmdb.Transaction, group: _Group, operation: Operation, end_flag: int = frame.COMMIT
    ) -> None:
        """Check an operation, assign its offsets, and add its frames and rows to the group.

        The last frame gets `end_flag`, which is 0 if more frames of the same commit will follow.
        """
        # The results are collected in local variables, so that an operation that fails adds no frame and no row.
        offsets: list[int] = []
        buffers: list[bytes | memoryview] = []
        rows: ledger.Rows = []
        internal_rows: ledger.Rows = []
        key_entries: list[key_index.Entries] = []
        record_count = 0
        indexed_count = 0
        position = group.position
        chain = group.chain
        catalog_end = group.catalog

        log_ends = self._log_ends
        durable = group.durable
        era = group.era
        flags = 0
        remaining_appends = len(operation.appends)
        # The last frame's batch, log id, base offset, previous chain and position, in case it must be encoded again.
        last_frame: tuple[SealedBatch, int, int, int, int] | None = None

        for append in operation.appends:
            log_id, batch, topic, expected_end, schedule_ids, prepared = append
            # `delayed.schedule` must have diverted scheduled records from their topic to an internal log.
            assert not schedule_ids or topic is None
            remaining_appends -= 1
            if topic is not None and topic.catalog_version != group.catalog:
                # The catalog has changed since the topic was read. Update it in place, or raise if it was deleted.
                catalog.revalidate(transaction, topic, group.catalog)

            log_end = log_ends.get(log_id)
            if log_end is None:
                log_end = _begin_log(transaction, log_id, rows)
            base_offset, log_max_timestamp = log_end
            parts = stored_batches(append) if prepared else (batch,)

            # Check the batch. A duplicate is recognized first, because its original has already moved the log's end.
            if batch.producer_id >= 0:
                original_offset = self._check_sequence(
                    transaction, group, log_id, parts[0], base_offset, rows, operation.may_start_sequence
                )
                if original_offset is not None:
                    offsets.append(original_offset)
                    continue
            if expected_end is not None and expected_end != base_offset:
                raise conflict(topic, log_id, expected_end, base_offset)
            if topic is not None and topic.has_append_rules:
                self._apply_rules(operation, topic, append, base_offset, position)

            # Each part becomes a frame in the journal, and a row in the index.
            offset = base_offset
            for part in parts:
                # Unpacking the batch is cheaper than reading four attributes.
                _, _, _, payload, _, count, last_offset_delta, max_timestamp, _, _, _ = part
                if not remaining_appends and part is parts[-1]:
                    flags = end_flag
                last_frame = (part, log_id, offset, chain, position)
                head, chain = frame.encode_batch(part, log_id, offset, era, flags, durable, chain, position)
                length = BATCH_HEADER_SIZE + len(payload)
                buffers += (head, payload, frame.PADDING[length & _ALIGNMENT_MASK])

                if max_timestamp > log_max_timestamp:  # noqa: PLR1730  (max() is a call, on the hot path)
                    log_max_timestamp = max_timestamp
                last_offset = offset + last_offset_delta
                row_key = _pack_batch_key(index.BATCH, log_id, last_offset)
                rows.append((row_key, _pack_batch_row(position, length, log_max_timestamp)))

                offset = last_offset + 1
                record_count += count
                padding_size = -length & _ALIGNMENT_MASK
                position += frame.HEADER_SIZE + length + padding_size

            # Build the rows that the records set. A batch of an internal log has only one part.
            if log_id < FIRST_USER_LOG:
                if prepared:
                    record_rows = prepared.rows
                else:
                    record_rows = internal_logs.rows(log_id, head[frame.HEADER_SIZE :] + payload)
                internal_rows += record_rows
                # A new version makes all processes read their topics again. New log start offsets do not need one.
                if log_id == CATALOG_LOG and not catalog.only_trims(record_rows):
                    catalog_end = offset
            elif topic is not None and topic.settings["key_index"]:
                key_entries.append(key_index.entries_of(log_id, batch, base_offset, prepared))
                indexed_count += batch.count

            offsets.append(base_offset)
            log_ends[log_id] = (offset, log_max_timestamp)

        operation.offsets = offsets
        if not buffers:
            return

        if flags != end_flag and last_frame is not None:
            # The last batch was a duplicate and has no frame, so an earlier frame must end the commit.
            batch, log_id, offset, previous_chain, frame_position = last_frame
            head, chain = frame.encode_batch(
                batch, log_id, offset, era, frame.COMMIT, durable, previous_chain, frame_position
            )
            buffers[-_BUFFERS_PER_FRAME] = head

        group.buffers += buffers
        group.rows += rows
        group.internal_rows += internal_rows
        group.key_entries += key_entries

        operation.end = position
        group.position = position
        group.chain = chain
        group.catalog = catalog_end
        group.commits += 1
        frame_count = len(buffers) // _BUFFERS_PER_FRAME
        group.batches += frame_count
        group.records += record_count
        group.work += checkpoint.BATCH_WORK * frame_count + indexed_count

    def _add_copies(self, transaction: lmdb.Transaction, group: _Group, operation: Operation) -> None:
        """Add a `Relocation` to the group, and replace the rows of the copied batches."""
        assert isinstance(operation, Relocation)
        copies = operation.copies

        # The appends of `also` precede those that stand for the copies, and get new offsets as usual.
        other_count = len(operation.appends) - len(copies)
        end_flag = 0 if copies else frame.COMMIT
        self._add(transaction, group, Operation(operation.appends[:other_count]), end_flag)

        rows_by_log: dict[int, list[tuple[int, BatchRow]]] = {}
        for copy in copies:
            log_id, batch, base_offset, leader_epoch, _, _ = copy
            flags = frame.RELOCATED
            if copy is copies[-1]:
                flags |= frame.COMMIT
            head, group.chain = frame.encode_batch(
                batch, log_id, base_offset, leader_epoch, flags, group.durable, group.chain, group.position
            )
            size = batch.size
            group.buffers += (head, batch.payload, frame.PADDING[size & _ALIGNMENT_MASK])

            last_offset = base_offset + batch.last_offset_delta
            row = BatchRow(last_offset, group.position, size, batch.max_timestamp, is_copy=True)
            rows_by_log.setdefault(log_id, []).append((base_offset, row))
            group.position += frame.padded_size(size)

        def replace_rows(transaction: lmdb.Transaction) -> int:
            """Return the work that this adds to a recovery."""
            work = 0
            # The key index comes first, because it may need the old rows to find the records that a copy omits.
            for copy in copies:
                dropped_count = key_index.remove_dropped(
                    transaction, self._journal, copy.log_id, copy.batch, copy.base_offset, copy.dropped
                )
                work += checkpoint.work_of_copy(len(copy.replaced), dropped_count)
            for log_id, rows in rows_by_log.items():
                ledger.replace_batches(transaction, log_id, rows)
            return work

        group.changes.append(replace_rows)
        group.work += replace_rows(transaction)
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
        """Check the sequence number of an idempotent producer's batch, which would be appended at `offset`.

        For a duplicate, returns the offset of its original. Otherwise adds the producer's new state to the group and to
        `rows`, and returns None. `may_start` says whether the batch may be its producer's first in the log.
        """
        producer = (log_id, batch.producer_id)
        state = group.producers.get(producer)
        if state is None:
            state = index.producer_state(transaction, *producer)
        if state is None and not may_start:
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
            group.producers[producer] = new_state
            rows.append((_pack_producer_key(index.PRODUCER, *producer), new_state.encode()))
        return None

    def _write_frames(self, start: int, buffers: Sequence[bytes | memoryview], end: int, is_last: bool = False) -> None:
        """Write frames to the positions [start, end) of the journal.

        The accelerator sets `is_last`, because it has already put its rows, and commits right after this call.
        """
        try:
            self._journal.write(start, buffers, end - start)
            # A write to a deleted file succeeds. If the commit waits for a flush, that flush checks for this.
            if self.publishes_at_once:
                self._journal.check_linked(end >> segment.NUMBER_SHIFT)
        except OSError as error:
            interrupts.reraise()
            if isinstance(error, FileNotFoundError):
                # If the segment was deleted, this raises the more precise `StoreGoneError`.
                self._journal.check_linked(segment.number_of(end))
            raise _append_failed(error) from error

        if is_last and disk.on_fault_point is not None:
            disk.fault_point("index commit")

    def _put(self, transaction: lmdb.Transaction, group: _Group) -> None:
        """Write the group's frames and wait for any replicas, unless that is done. Then put its rows and positions."""
        # Keys come first: the index may have no room for them, and neither a recovery nor a replica should find the
        # frames of a commit that is refused for that.
        for entries in group.key_entries:
            key_index.add(transaction, entries)

        end = group.position
        if group.buffers:
            self._write_frames(group.start, group.buffers, end)
            group.bytes += end - group.start
            if self.leadership is not None:
                # This returns once all in-sync replicas have the frames on disk, so no separate flush follows.
                self.leadership.confirm(end, group.chain)
                group.durable = end
                group.published = end
                self._page.set_flushed(end, 0)

        index.put_rows(transaction, group.rows)
        if group.internal_rows:
            # Mark the logs whose topic or start changes, for the cleaner. That needs the old rows, so it comes first.
            ledger.mark_affected(transaction, group.internal_rows)
            # This puts the rows themselves, and updates the secondary indexes and totals that depend on them.
            secondary.write(transaction, group.internal_rows)

        if self.publishes_at_once:
            group.published = end
        positions_row = _pack_positions(
            end,
            group.chain,
            group.durable,
            group.published,
            group.flush_failed,
            group.era,
            group.catalog,
            group.segment_size,
            group.spare_size,
            group.commits,
            group.batches,
            group.records,
            group.bytes,
            group.flushes,
            group.flush_us,
            group.work,
        )
        transaction.put(index.POSITIONS, positions_row)

        if disk.on_fault_point is not None:
            disk.fault_point("index commit")

    def _put_again(self, transaction: lmdb.Transaction, group: _Group) -> None:
        """Repeat the transaction of a group whose frames the replicas have confirmed, without writing these again."""
        group.buffers.clear()
        for change in group.changes:
            change(transaction)
        self._put(transaction, group)


def _can_split(operation: Operation) -> bool:
    """Return whether an operation deletes keys of a key index, which several smaller ones could do as well."""
    return isinstance(operation, SplittableRelocation) or tombstones.changes_key_index(operation)


def _mark_done(operations: Sequence[Operation]) -> None:
    for operation in operations:
        operation.is_done = True


def _begin_log(transaction: lmdb.Transaction, log_id: int, rows: ledger.Rows) -> tuple[int, int]:
    """Return the next offset and the maximum timestamp of a log that is not in the cache.

    It also adds the row that marks the log as changed, so that the cleaner visits it.
    """
    rows += ledger.mark(transaction, log_id)
    return index.log_end(transaction, log_id)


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


def flush_failed(positions: Positions) -> StoreFailedError:
    """Return the error to raise while `positions.flush_failed` is set."""
    if positions.flush_failed == FAILED_PERMANENTLY:
        return StoreFailedError(
            "the store failed: its unflushed frames no longer verify after a failed flush; close it in all processes "
            "and reopen it, which recovers all acknowledged records"
        )
    return StoreFailedError(
        "the store's last flush failed, and appends are rejected until one succeeds: check the disk and try again"
    )

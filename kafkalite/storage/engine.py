"""The engine: one open store in one process, shared by all its handles.

It passes commits to `commit` and `flush`, hands out snapshots, and takes checkpoints in the background. `allocator`
prepares segments and makes room. The cleaner and the delay timer attach to it through `Hooks`.

Any number of threads may call `commit` at once; readers take snapshots. A forked child inherits the parent's engine. At
its next use the child closes what it inherited, without unlocking anything, and opens the store again.
"""

import contextlib
import os
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple, TypeVar, TypeVarTuple

import lmdb

from kafkalite import accelerator, config
from kafkalite.common.operation import Append, Operation, Priority
from kafkalite.common.topic_state import MAX_CACHED_TOPICS, TopicState, TopicStates
from kafkalite.errors import (
    ClosedError,
    CorruptRecordError,
    KafkaliteError,
    NotAStoreError,
    OutcomeUnknownError,
    StoreBusyError,
    StoreFailedError,
    StoreFullError,
    StoreGoneError,
    StorePermissionError,
    StoreSettingsError,
    UnknownTopicError,
)
from kafkalite.formats.records.budget import current_budget
from kafkalite.formats.records.compression import zstd_decompress_function
from kafkalite.log import Outage, rarely
from kafkalite.model import Record
from kafkalite.noop import do_nothing
from kafkalite.storage import catalog, opening, space
from kafkalite.storage.allocator import Allocator, Effort
from kafkalite.storage.commit import (
    Barrier,
    Committer,
    Decide,
    NeedsReclaiming,
    NeedsSpace,
    NeedsSpaceOnFollowers,
    Trim,
)
from kafkalite.storage.flush import Flusher
from kafkalite.storage.index import checkpoint, index, key_index
from kafkalite.storage.index.index import Positions
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import Place, resolve
from kafkalite.storage.journal.replacement import locate
from kafkalite.storage.replica.leadership import NotLeader
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.space import Space
from kafkalite.system import background, disk, greenlets, lifecycle
from kafkalite.system.clock import Deadline
from kafkalite.system.locks import FIRST_BYTE, SERVER, is_free_within
from kafkalite.system.member_file import MemberFiles
from kafkalite.system.shared_page import ARMED_MASK
from kafkalite.system.wakeup import Wakeup

T = TypeVar("T")
Args = TypeVarTuple("Args")

DEFAULT_TIMEOUT: Final = 60.0
LEFTOVERS_TIMEOUT: Final = 1.0
RETRY_SECONDS: Final = 1.0
WATCH_SECONDS: Final = 1.0

_engines: dict[tuple[int, int], "Engine"] = {}
_registry = greenlets.late_lock()


class ReplicaIdentity(NamedTuple):
    """A replica's id, and the highest leader epoch that it knows."""

    id: int
    epoch: int


class Hooks:
    """What an engine calls when something happens that background work depends on. By default they do nothing."""

    def __init__(self) -> None:
        self.on_reopen: Callable[[], object] = do_nothing
        """A forked child has opened the store again."""
        self.on_delayed_change: Callable[[], object] = do_nothing
        """A process has scheduled a record before all others of its topic. It must take no lock."""
        self.reclaim: Callable[[float], object] = do_nothing
        """A commit lacks the free space that it requires, and may wait this many seconds for a cleaning in progress."""
        self.before_close: Callable[[], object] = do_nothing
        """The last handle is about to close."""


class Engine:
    """An open store."""

    def __init__(self, place: Place, opened: opening.Opened) -> None:
        self.place = place
        self.users = 0
        self.is_open = True
        self._topics = TopicStates()
        self._recent_topics: dict[str, TopicState] = {}
        """States that were looked up at the catalog version `_recent_epoch`."""
        self._recent_epoch = -1
        self.hooks = Hooks()
        self.allocator = Allocator(self)
        self._attach(opened)

    def _attach(self, opened: opening.Opened) -> None:
        self._opened = opened
        self.is_read_only = opened.is_read_only
        self.locks = opened.locks
        self.index = opened.environment
        self.journal = opened.journal
        self.wakeup = Wakeup(opened.run, opened.page)
        self.member_files = MemberFiles(opened.fd, opened.run)
        self._flush_is_due = False
        self._flushed_end = 0
        self._publish_is_due = False
        self._flush_guard = Outage(f"flushing {self.place.path}")
        self.allocator.is_preparing, self.allocator.cleaning_thread = False, 0
        self._needs_flush = False
        self._armed = opened.page.armed
        self._schedule_changes = opened.page.schedule_changes
        self._known_schedule_changes = self._schedule_changes[0]
        self._checkpoints = background.BackgroundThread("kafkalite-checkpoint")
        self._taking_checkpoint = threading.RLock()
        lifecycle.register_lock(self._taking_checkpoint)
        if not opened.is_read_only:
            settings = partial(_settings_in, self.index)  # `self.settings` would start to reopen the store again
            self.space = Space(self.current_location, settings, self.journal.segments, self.index, opened.page)
            self.committer = Committer(self.index, self.journal, self.locks, opened.page)
            self.flusher = Flusher(
                self.index, self.journal, self.locks, opened.page,
                lambda: opening.mark_failed(self.place, self._opened.fd), self.committer.fixed,
            )  # fmt: skip
        # Only now: the other threads of a forked child read these without a lock.
        self._needs_reopening, self._is_ready = False, not opened.is_read_only
        if opened.superblock.copy and not opened.is_read_only:
            self.follow()
        self._identity = disk.identity(opened.fd)
        self.journal.segments.root.explain = self.index.refuse_retired
        self.index.on_retired = partial(background.after, 0, self._task(Engine.release_retired))
        if opened.superblock.copy:
            self.later(WATCH_SECONDS, Engine._watch_replica)

    # Committing

    def append(self, appends: Sequence[Append], timeout: float | None = DEFAULT_TIMEOUT) -> Operation:
        """Commit batches together; see `commit`."""
        return self.commit(Operation(appends), timeout)

    def decide(
        self,
        decide: Decide,
        timeout: float | None = DEFAULT_TIMEOUT,
        *,
        waits: bool = True,
        priority: Priority = Priority.BOOKKEEPING,
    ) -> Operation:
        """Commit what `decide` returns. It is called under WRITE with a current snapshot, perhaps more than once. If
        it raises, nothing is written. The default priority is for the internal logs only.
        """
        return self.commit(Operation((), decide, priority), timeout, waits=waits)

    def commit(self, operation: Operation, timeout: float | None = DEFAULT_TIMEOUT, *, waits: bool = True) -> Operation:
        """Make one atomic commit, as `commit_all`; also raises the operation's own error."""
        self.commit_all((operation,), timeout, waits)
        if operation.error is not None:
            raise operation.error
        return operation

    def commit_all(
        self, operations: Sequence[Operation], timeout: float | None = DEFAULT_TIMEOUT, waits: bool = True
    ) -> None:
        """Make several atomic commits that share a transaction and a flush. Each has its own outcome,
        `Operation.error`.

        Return when they are appended, as durable as the store promises, and visible. With `waits=False` they are
        flushed with the next commit that waits, or after `flush_interval_ms`: use it for records that a power cut may
        lose.

        An operation may be committed again after an error: it is appended once.

        Raises errors that prevent all of them from being appended or flushed: `StoreBusyError`, `StoreFullError`,
        `StoreFailedError`, `OutcomeUnknownError`, `ClosedError`, `StorePermissionError`, `InterruptedCallError`.
        """
        if not self._is_ready:
            self._make_writable()
        committer, flush = self.committer, self.locks.flush
        if (flush.is_held and lifecycle.is_own(flush.threads)) or lifecycle.is_own(self.index.reading):
            raise lifecycle.interrupted_call()  # the flush would wait for this thread
        try:
            if not operations[-1].is_done:
                try:
                    committer.submit(operations, timeout)
                except (NeedsSpace, StoreFailedError) as error:
                    self._submit_again(operations, error, Deadline(timeout))
            if committer.flush_end > self._flushed_end:
                self._flush_for_topics(operations, Deadline(timeout))
            grown = [append.log_id for one in operations if type(one) is not Trim for append in one.appends]
            self._finish(operations[-1].end, grown, timeout, waits)
        except BaseException as failure:
            if isinstance(failure, KafkaliteError):
                disk.release_files(failure)  # deliveries store the error, and can outlive the store
            if operations[0].is_done:
                self._publish_later(max(one.end for one in operations))
            raise

    def _finish(self, end: int, log_ids: Sequence[int], timeout: float | None, waits: bool = True) -> None:
        """After an append up to position `end`, also by `accelerator/record.c`: flush, and wake the logs' readers."""
        committer = self.committer
        if committer.publishes_at_once or not waits:
            self._needs_flush = True
            if not self._flush_is_due and committer.settings["durability"] != "none":
                self._flush_later()
        else:
            self.flusher.wait(end, Deadline(timeout))
        if committer.wants_segment:
            self.allocator.prepare_later()
        if committer.wants_checkpoint:
            self.checkpoint_later()
        try:
            if self._schedule_changes[0] != self._known_schedule_changes:
                self._on_schedule_change()
            for log_id in log_ids:
                if self._armed[log_id & ARMED_MASK]:  # a reader may wait
                    self.wakeup.notify(log_ids)
                    return
        except ValueError:  # closed meanwhile: no reader of this process waits anymore
            pass

    def _on_schedule_change(self) -> None:
        changes = self._schedule_changes[0]
        self.hooks.on_delayed_change()
        self._known_schedule_changes = changes

    def _flush_for_topics(self, operations: Sequence[Operation], deadline: Deadline) -> None:
        """Flush for a topic's `flush_messages` or `flush_ms`. Appends to other topics do not wait for that."""
        if any(one.topic and one.topic.has_append_rules for operation in operations for one in operation.appends):
            end = self.index.positions().tail
            self.flusher.wait(end, deadline)
            self._flushed_end = end

    def _make_writable(self) -> None:
        self.check_open()
        if self.is_read_only:
            raise StorePermissionError(f"{self.place.path} was opened read-only: this user may not write to its files")

    def _submit_again(self, operations: Sequence[Operation], error: Exception, deadline: Deadline) -> None:
        """Make room, or repair an earlier failed flush; then submit the operations again."""
        has_retried, efforts = False, iter(Effort)
        while True:
            if isinstance(error, NeedsReclaiming):
                self.hooks.reclaim(deadline.left())
                error.operation.has_reclaimed = True
            elif isinstance(error, NeedsSpaceOnFollowers):
                self.allocator.clean_for_followers(next(efforts, None), error.needed, deadline)
            elif isinstance(error, NeedsSpace):
                self.allocator.make_room(error.needed, error.operation.priority, deadline)
            elif has_retried or not self._retry_failed_flush(deadline):
                raise error
            else:
                has_retried = True
            try:
                return self.committer.submit(operations, deadline.timeout())
            except (NeedsSpace, StoreFailedError) as again:
                error = again

    def _retry_failed_flush(self, deadline: Deadline) -> bool:
        """After a failed flush, rewrite the unflushed frames and flush them; return False if no flush had failed."""
        positions = self.index.positions()
        if not positions.flush_failed:
            return False
        self.flusher.wait(positions.tail, deadline)
        return True

    def flush(self, timeout: float | None = DEFAULT_TIMEOUT) -> None:
        """Return when everything appended so far is on disk and visible."""
        self.check_open()
        if not self.is_read_only:
            self._flush(Deadline(timeout))

    def _flush(self, deadline: Deadline) -> None:
        self._needs_flush = False
        try:
            self.flusher.wait(self.index.positions().tail, deadline)
        except BaseException:
            self._needs_flush = True
            raise

    def flush_leftovers(self) -> None:
        """At opening: flush and publish what a killed process had appended and not flushed."""
        positions = self.index.positions()
        if not self.is_read_only and positions.durable < positions.tail:
            with contextlib.suppress(StoreFailedError, StoreBusyError, OutcomeUnknownError):
                self.flusher.wait(positions.tail, Deadline(LEFTOVERS_TIMEOUT))

    def resolve_in_doubt(self, timeout: float | None) -> None:
        """Return when every operation that this process has submitted is visible, or has failed."""
        deadline = Deadline(timeout)
        self.check_open()
        if not self.is_read_only and self.committer.has_queued:
            self.commit(Barrier(decide=lambda _: []), timeout, waits=False)
        positions = self.positions()
        if positions.published < positions.tail:
            self.flush(deadline.timeout())

    def _publish_later(self, end: int) -> None:
        """Make sure that position `end` is published soon. Its writer may have given up on the flush, or died."""
        if not self._publish_is_due and self._is_ready and self.committer.leadership is None:
            self.later(RETRY_SECONDS, partial(Engine._publish_now, end=end))
            self._publish_is_due = True

    def _publish_now(self, end: int) -> None:
        self._publish_is_due = False
        with self._flush_guard, contextlib.suppress(ClosedError, OutcomeUnknownError):
            if self.positions().published < end:
                self.flusher.wait(end, Deadline(RETRY_SECONDS))
        with contextlib.suppress(ClosedError):
            self.read(do_nothing)  # tries again if something is still unpublished

    def _flush_later(self) -> None:
        self._flush_is_due = True
        try:
            self.later(self.committer.settings["flush_interval_ms"] / 1000, Engine._flush_now)
        except BaseException:  # Ctrl-C: perhaps there is no task
            self._flush_is_due = False
            raise

    def _flush_now(self) -> None:
        self._flush_is_due = False
        with self._flush_guard, contextlib.suppress(ClosedError):
            self.flush()
        if self._needs_flush and self.is_open and not self._flush_is_due:
            self._flush_later()

    def later(self, seconds: float, task: Callable[["Engine"], None]) -> None:
        """Call `task` with this engine in the background thread, unless it is closed by then."""
        background.after(seconds, self._task(task))

    def _task(self, method: Callable[["Engine"], None]) -> Callable[[], None]:
        """Return a method as a task, which does nothing once the engine is closed or deleted."""
        reference = weakref.ref(self)

        def task() -> None:
            engine = reference()
            if engine is not None and engine.is_active:
                method(engine)

        return task

    # Replication

    @property
    def replica(self) -> ReplicaIdentity:
        """This replica's id and epoch; zeros if the store is not replicated."""
        return ReplicaIdentity(self._opened.superblock.copy, self._opened.superblock.epoch)

    def set_replica(self, copy: int, epoch: int) -> None:
        """Change `replica`, durably. From then on only the leader appends."""
        opening.write_replica(self.place, self._opened.fd, copy, epoch)
        self._opened = self._opened._replace(superblock=self._opened.superblock._replace(copy=copy, epoch=epoch))
        if self.committer.leadership is None:
            self.locks.write.holding(DEFAULT_TIMEOUT, self.follow)

    @property
    def run_directory(self) -> Path | None:
        """The directory for volatile files; None if the store was opened without the permission to write."""
        return self._opened.run

    @property
    def is_following(self) -> bool:
        """Whether this process may not append, since another one leads the replicated store."""
        return not self.is_read_only and isinstance(self.committer.leadership, NotLeader)

    def follow(self) -> None:
        """Refuse appends from now on: another process leads the replicated store, or none does."""
        self.committer.leadership = NotLeader(self.place.path, self._opened.run)

    def _watch_replica(self) -> None:
        """Release a replica that was retired or has left its path. Its host keeps it, wherever it was moved."""
        is_gone = False
        with contextlib.suppress(OSError):
            is_gone = disk.path_identity(self.place.file) != self._identity
        if self.index.is_retired() or (is_gone and (self.is_read_only or not self.locks.server.is_held)):
            self.release_retired()
        else:
            self.later(WATCH_SECONDS, Engine._watch_replica)

    def release_retired(self) -> None:
        """Close the index and the journal, without writing to them. The handles stay open, and their calls raise."""
        with _registry():
            if self.is_active and not self.index.is_closed:
                self._is_ready = False
                with contextlib.nullcontext() if self.is_read_only else self._pause_writers():
                    self.index.retire()
                    self.journal.close()
                    self.locks.open.release()

    def last_transaction(self) -> int:
        """Return the number of the index's last write transaction, in any process."""
        with self.reading, self.snapshot() as transaction:
            return transaction.id()

    def check_disk(self, timeout: float, *, writes: bool = True) -> None:
        """Do what a commit needs, without appending: prepare a segment, write, and flush. Raises as `commit_all`.

        Without `writes`, only take the locks, and prepare the next segment if it is missing.
        """
        self.allocator.prepare(0, Deadline(timeout))
        if not writes:
            return
        self.locks.write.holding(timeout, self.index.write, self._write_unchanged)
        fd, _, _held = self.journal.segments.open(segment.number_of(self.positions().tail), write=True)
        disk.flush(fd)  # not on the journal's descriptor, where this would consume the error that a commit must get

    def _write_unchanged(self, transaction: lmdb.Transaction) -> None:
        """Write a byte of the journal and a row of the index over themselves."""
        now = index.read_positions(transaction)
        is_empty = segment.byte_of(now.tail) == segment.HEADER_SIZE  # the cleaner may write the header's last byte
        at = now.tail - (segment.HEADER_SIZE if is_empty else 1)
        with disk.translated("cannot write to the journal"):
            self.journal.copy_over(at, at + 1)
        if not self.index.old_readers(transaction.id()):  # with one, the index of an idle store would grow forever
            index.write_positions(transaction, now)
        disk.fault_point("index commit")

    # Copies of the index

    def checkpoint_later(self, *, renews: bool = False) -> None:
        """Have a checkpoint taken in the background, if one is due; if it `renews`, also if there is an old one."""
        self.committer.wants_checkpoint = False
        self.later(0, partial(Engine.check_checkpoint, renews=renews))

    def check_checkpoint(self, *, renews: bool = False) -> None:
        with contextlib.suppress(KafkaliteError, OSError):
            is_wanted = self.settings()["durability"] != "none" and is_free_within(self._taking_checkpoint, 0)
            place = self.current_location()
            if is_wanted and ((renews and place.checkpoint.exists()) or checkpoint.is_due(self.index, place)):
                self._checkpoints.after(0, self._task(Engine._take_checkpoint))

    def _take_checkpoint(self) -> None:
        """Copy the index for a later recovery; a failure is retried at the next check."""
        try:
            with self._taking_checkpoint:
                if self.is_open:
                    batches = checkpoint.take(
                        self.index,
                        self.current_location(),
                        lambda tail: self.flusher.wait(tail, Deadline(DEFAULT_TIMEOUT)),
                        self._room_for_checkpoint,
                    )
                    self.write_index(checkpoint.set_covered, batches)
        except (KafkaliteError, OSError) as error:
            rarely.info("%s has no new checkpoint: %s", self.place.path, str(error))

    @contextlib.contextmanager
    def _room_for_checkpoint(self) -> Iterator[None]:
        if not self.locks.write.holding(DEFAULT_TIMEOUT, self.space.claim_checkpoint):
            raise StoreFullError("there is not enough room for one")
        try:
            yield
        finally:
            self.space.end_claim(space.CHECKPOINT)

    def compact_index(self) -> None:
        """Replace the index by a compact copy, unless another process has the store open."""
        with _registry():  # neither a fork nor the last close comes in between
            self.check_open()
            if self.users:  # otherwise this is a repartition, which holds RECOVER
                self._opened = self.locks.recover.holding(
                    DEFAULT_TIMEOUT, opening.shrink_index, self.current_location(), self._opened, self._room_for_copy
                )

    @contextlib.contextmanager
    def _room_for_copy(self) -> Iterator[None]:
        """Pause the writers, and release space of the reserve for a compact copy of the index."""
        with self._pause_writers():
            self.space.release(self.index.map.length() - self.index.unused_bytes())
            yield

    # Reading

    def check_open(self) -> None:
        """Raise `ClosedError` when closed; in a forked child open the store again first."""
        if not self.is_open:
            raise ClosedError(f"the store {self.place.path} is closed: open it again with kafkalite.connect()")
        self.index.refuse_retired()
        if self._needs_reopening:
            with _registry():
                if self._needs_reopening:
                    self._refuse_moved()
                    opened = opening.open_store(self.place, create=False, read_only=self.is_read_only)
                    self._topics, self._recent_epoch = TopicStates(), -1
                    try:
                        self._attach(opened)
                    except BaseException:
                        self._needs_reopening = True
                        opening.close_unused(opened)
                        raise
                    self._known_schedule_changes = -1  # a child has not inherited its parent's timer
                    self.hooks.on_reopen()

    def _refuse_moved(self) -> None:
        """In a forked child, before it opens the store by its path: refuse a path that now refers to another store."""
        identity = disk.path_identity(self.place.file)
        if identity is None or _engines.get(identity) is not self:
            raise StoreGoneError(
                f"the store {self.place.path} was moved or deleted after this process was forked: open it at its new "
                "path"
            )

    def current_location(self) -> Place:
        """Return the store's current location: it may have been moved since it was opened. Raises `StoreGoneError`."""
        return resolve(self.journal.segments.root.current_path())

    def refuse_replaced(self) -> None:
        """Raise `StoreGoneError` if the store's path has other contents now, as after a restore."""
        self.check_open()
        with contextlib.suppress(CorruptRecordError, NotAStoreError):  # it is being overwritten
            is_in_place = self.current_location() == self.place
            now = superblock.read(self._opened.fd, str(self.place.path)) if is_in_place else None
            if now is not None and now.index_inode == self._opened.superblock.index_inode:
                return
        raise StoreGoneError(f"the store {self.place.path} was moved or replaced while it was open: open it again")

    def is_served(self) -> bool:
        """Return whether a server serves the store to Kafka clients, in this process or another."""
        is_ours = not self.is_read_only and self.locks.server.is_held
        return is_ours or disk.is_locked(self._opened.fd, FIRST_BYTE + SERVER)

    def read(self, function: Callable[[Snapshot, *Args], T], *args: *Args) -> T:
        """Return `function(snapshot, *args)`. The snapshot is valid only during that call. Raises `ClosedError`."""
        if self._needs_reopening or not self.is_open:
            self.check_open()
        opened = self.index
        with opened.reading, opened.snapshot() as transaction:  # a lock in a `with` is released even after Ctrl-C
            if self._schedule_changes[0] != self._known_schedule_changes:
                self._on_schedule_change()
            positions = opened.visible_positions(transaction)
            if positions.published < positions.tail:
                self._publish_later(positions.tail)
            return function(Snapshot(transaction, positions), *args)

    def try_lookup(
        self, topic: TopicState, epoch: int, partition: int, key: bytes, page: tuple[Any, ...] = ()
    ) -> tuple[Any, ...] | None:
        """A short form of `read`, for the accelerator's `get_record`, or with the arguments of a `page`, `find_key`.

        Read the topic's `epoch` before you choose the partition. Returns None if the lookup is left to Python.
        """
        is_usable = accelerator.is_enabled and self.is_open and not self._needs_reopening
        if not (is_usable and topic.settings["key_index"] and 0 <= partition < len(topic.log_ids)):
            return None
        opened, flushes, log_id = self.index, self._opened.page.flush_words, topic.log_ids[partition]
        token = key if len(key) <= key_index.MAX_KEY_BYTES else key_index.long_token(key)
        with opened.reading, opened.snapshot() as transaction:
            if self._schedule_changes[0] != self._known_schedule_changes:
                self._on_schedule_change()
            try:
                if page:
                    found: Any = accelerator.c.find_key(transaction, flushes, epoch, log_id, token, *page)
                elif current_budget() is not None:  # only a page is charged to it
                    return None
                else:
                    found = accelerator.c.get_record(
                        transaction, flushes, epoch, log_id, token, self.journal, zstd_decompress_function, Record,
                        topic.name, partition,
                    )  # fmt: skip
            except CorruptRecordError:  # perhaps the batch has moved
                return None
            if found and found[-1]:
                self._publish_later(found[-1])
        return found  # type: ignore[no-any-return]

    def positions(self) -> Positions:
        """Return the journal's current positions; raises `ClosedError`."""
        return self.index.positions()

    def can_read_now(self) -> bool:
        """Return whether `read` would start without waiting, for another thread or to reopen the store after a fork."""
        return not self._needs_reopening and is_free_within(self.index.reading, 0)

    def wait_until_readable(self) -> None:
        """Block for as long as `read` would have to wait."""
        if self._needs_reopening:
            self.check_open()
        is_free_within(self.index.reading, None)

    @property
    def is_active(self) -> bool:
        """Whether this process has the store open. A forked child does not, until it first uses the engine."""
        return self.is_open and not self._needs_reopening

    @property
    def reading(self) -> threading.RLock:
        """For `storage` only, to read raw rows: `with engine.reading, engine.snapshot() as transaction`."""
        if self._needs_reopening or not self.is_open:
            self.check_open()
        return self.index.reading

    def snapshot(self) -> lmdb.Transaction:
        """Return a short read transaction on the index, under `reading`; raises `ClosedError`."""
        return self.index.snapshot()

    def read_index(self, function: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """For `storage` only: return `function(transaction, *args)`, called in a short read transaction."""
        with self.reading, self.snapshot() as transaction:
            return function(transaction, *args)

    def write_index(self, change: Callable[[lmdb.Transaction, *Args], T], *args: *Args) -> T:
        """For `storage` only: `Index.write` under WRITE, for changes that append nothing to the journal."""
        result: T = self.locks.write.holding(DEFAULT_TIMEOUT, self.index.write, change, *args)
        return result

    # The catalog

    def topic(self, name: str) -> TopicState:
        """Return a topic's current state; raises `UnknownTopicError`."""
        with self.reading, self.snapshot() as transaction:
            epoch, recent = index.read_positions(transaction).catalog, self._recent_topics
            if epoch != self._recent_epoch or len(recent) > MAX_CACHED_TOPICS:
                recent.clear()
                self._recent_epoch = epoch
            known = recent.get(name)
            if known is not None and known.epoch == epoch:
                return known
            found = catalog.read_topic(transaction, name, epoch)
            if found is not None:
                known = recent[name] = self._topics.keep(found)
                return known
        raise UnknownTopicError(
            f"there is no topic {name!r} in {self.place.path}: create it with store.topic({name!r})"
        )

    def topic_names(self, first: str = "", limit: int | None = None) -> list[str]:
        """Return the names of the topics, in order from `first` on."""
        return self.read_index(catalog.topic_names, first, limit)

    def current(self, topic: TopicState) -> TopicState:
        """Return the topic's current state; raises `UnknownTopicError` if it was deleted, even if a new topic has its
        name.
        """
        with self.reading, self.index.snapshot() as transaction:
            if topic.epoch != (epoch := index.catalog_epoch(transaction)):
                catalog.revalidate(transaction, topic, epoch)
        return topic

    def settings(self) -> dict[str, Any]:
        """Return the store's current settings."""
        self.check_open()
        return _settings_in(self.index)

    # Closing

    def close(self) -> None:
        """Close one handle. The last one flushes, and closes the engine. Raises what that flush raised."""
        try:
            if self.users == 1 and self.is_open and not self.index.is_retired():
                self.hooks.before_close()
        finally:
            self._release_handle()

    def _release_handle(self) -> None:
        with _registry():
            self.users -= 1
            if self.users > 0 or not self.is_open:
                return
            self.is_open = self._is_ready = False
            for key in [key for key, engine in _engines.items() if engine is self]:
                del _engines[key]
            if not self._needs_reopening:
                self._close_resources()

    def _close_resources(self) -> None:
        try:
            # Wait for a checkpoint, but not for its thread: that may need a lock of `logging` that this thread holds.
            is_free_within(self._taking_checkpoint, None)
            if self._needs_flush and not self.index.is_retired():
                self._flush(Deadline(DEFAULT_TIMEOUT))
        finally:
            self.wakeup.close()
            self.member_files.close()
            if self.index.is_retired():
                opening.close_unused(self._opened)
            else:
                opening.close_store(self._opened, self._final_flush, self._pause_writers)

    def _final_flush(self) -> None:
        deadline = Deadline(DEFAULT_TIMEOUT)
        self.locks.write.holding(deadline.timeout(), do_nothing)  # let another thread's commit finish first
        self._flush(deadline)
        with contextlib.suppress(StoreFullError):  # then it is not sealed: the next opener reads the page
            self.flusher.copy_position_to_index(deadline)

    @contextlib.contextmanager
    def _pause_writers(self) -> Iterator[None]:
        """Provide a block in which no thread of this process appends, flushes or prepares a segment."""
        with self.locks.flush.threads, self.locks.spare.threads, self.locks.write.threads:
            yield

    # Forking

    def before_fork(self) -> None:
        """Wait until this process has no transaction and no flush in progress, and prevent new ones."""
        if not self.is_read_only:
            for lock in (self.locks.flush, self.locks.spare, self.locks.write):
                lifecycle.hold_for_fork(lock.threads, lock)
        lifecycle.hold_for_fork(self.index.reading)
        lifecycle.hold_for_fork(self.index.copying)

    def after_fork_in_child(self) -> None:
        """Close what was inherited, without unlocking: the locks are the parent's too."""
        self._needs_reopening = True
        self._is_ready = False
        locks = [self.index.reading, self.index.copying, *(() if self.is_read_only else [self.locks.write.threads])]
        was_in_use = any(lifecycle.is_own(one) or not is_free_within(one, 0) for one in locks)
        self.index.abandon(is_in_use=was_in_use and lifecycle.was_fork_unprepared)
        with contextlib.suppress(StoreGoneError):
            self.place = self.current_location()
        self.journal.close()
        self.wakeup.close()
        self.member_files.close()
        disk.close(self._opened.fd)


def open_engine(
    target: str | os.PathLike[str], *, create: bool = False, read_only: bool = False, **settings: Any
) -> Engine:
    """Return this process's engine of the store at `target`, opened if necessary. The caller counts as one user.

    Raises `StoreSettingsError` when the store has other settings than the ones given.
    """
    lifecycle.notice_fork()
    place = locate(target)
    with _registry():
        engine = _find_open_engine(place)
        if engine is None:
            opened = opening.open_store(place, create=create, read_only=read_only, settings=settings)
            try:
                engine = Engine(place, opened)
            except BaseException:
                opening.close_unused(opened)
                raise
            _engines[disk.identity(opened.fd)] = engine
        engine.users += 1
    try:
        engine.flush_leftovers()
        if not engine.is_read_only and engine.wakeup.page.is_full[0]:
            engine.allocator.restore_reserve()
        _compare_settings(engine, settings)
    except BaseException:
        engine.close()
        raise
    return engine


def _find_open_engine(place: Place) -> Engine | None:
    try:
        identity = disk.path_identity(place.file)
    except PermissionError:  # opening the store says which permission is missing
        return None
    engine = _engines.get(identity) if identity else None
    if engine is not None and engine.index.is_retired():  # its directory was kept, and is opened again
        engine.release_retired()
        return None
    if engine is not None:
        engine.check_open()
    return engine


def _compare_settings(engine: Engine, wanted: Mapping[str, Any]) -> None:
    has = engine.settings()
    for name, value in wanted.items():
        if has[name] != value:
            raise StoreSettingsError(
                f"{name}={value!r} was passed, but the store {engine.place.path} has {has[name]!r}: omit it, or "
                f"change it for all processes with store.alter({name}={value!r})"
            )


def _settings_in(environment: index.Index) -> dict[str, Any]:
    with environment.reading, environment.snapshot() as transaction:
        return config.defaults("store") | (index.fact(transaction, "store") or {})


def _before_fork() -> None:
    lifecycle.hold_for_fork(_registry())
    for engine in _open_engines():
        engine.before_fork()


def _after_fork_in_child() -> None:
    global _registry  # noqa: PLW0603  (a thread of the parent may have held it)
    _registry = greenlets.late_lock()
    for engine in _open_engines():
        engine.after_fork_in_child()


def _open_engines() -> list[Engine]:
    return [engine for engine in _engines.values() if engine.is_active]


lifecycle.at_fork(before=_before_fork, in_child=_after_fork_in_child)

"""The cleaner: removes records that topics need not keep, and frees disk space.

A cleaning has five phases. It can be stopped after any write; the next cleaning continues.

    1  changes     for each log that has changed, deletes the index rows of removed batches, counts the new ones, and
                   records when phases 2 and 3 are due (`changed_logs`). It is repeated after each of the next phases
    2  retention   raises the start offsets of logs by records of the catalog; earlier records can no longer be read
                   (`retention`, and `Groups` for `delete_finished`). Removes the groups that have been unused for
                   `offsets_retention_minutes`, and the transactional ids after `transactional_id_expiration_ms`
    3  compaction  replaces batches by copies with only the latest record of each key (`compaction`)
    4  segments    moves live batches out of segments that are mostly dead, and frees the dead ones (`segment_space`)
    5  producers   forgets producers of Kafka clients that have been idle for `producer_id_expiration_ms`
                   (`producer_expiration`)

Small batches are merged after a cleaning in the cleaner's own thread, a second at a time, and before phase 4 of one
that the user asks for (`merging`). In a full store they are merged after phase 4, a segment at a time. At the same
times, the large batches of topics with a key index are split, unless the store is full (`splitting`).

A cleaning costs what has changed or expired since the last one, and in an idle store it writes nothing. Only a sweep
reads a whole table: all groups, offsets, producers or transactional ids. A large table is swept `SWEEPS` times in its
expiration period, so a row is read about that often after its last use, and expires that much late at most.

`storage.cleaner.scheduler` decides when a regular cleaning is due. A failure is logged, and affects neither other
partitions nor later cleanings.

In a replicated store the leader's cleaner appends. The followers receive its records, and free their own space.

A cleaning that a user asks for may also erase the removed records from the files (`purge`).

A cleaning holds CLEANER throughout, and WRITE only for small transactions.

A cleaning has an `Effort`. A THOROUGH one also compacts, merges and moves batches for a small gain, and deletes the
checkpoint. An EVICTING one also evicts.

With the topic setting `delete_finished`, records are removed once all groups of the topic have finished them.
"""

import contextlib
import math
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain
from typing import Final, Protocol, TypeVar

import lmdb
import msgpack

from kafkalite.backend.operation import Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import MIB
from kafkalite.errors import (
    ClosedError,
    CorruptRecordError,
    KafkaliteError,
    RecordTooLargeError,
    StoreBusyError,
    StoreFullError,
    UnsupportedError,
)
from kafkalite.formats.codec.internal_records import OffsetCommit, decode
from kafkalite.model import Progress
from kafkalite.reports import CompactReport
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import ERROR, WARNING, Outage, rarely
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage import delayed, free_space, internal_logs, old_defaults
from kafkalite.storage.allocator import Effort
from kafkalite.storage.catalog import CATALOG_LOG, NO_VERSION
from kafkalite.storage.cleaner import changed_logs, compaction, merging, published, purge, splitting
from kafkalite.storage.cleaner.lagging_groups import LaggingGroups, OvertakenGroups
from kafkalite.storage.cleaner.producer_expiration import expire_producers, expire_transactional_ids
from kafkalite.storage.cleaner.retention import apply_retention, limits, raise_starts
from kafkalite.storage.cleaner.segment_space import end_drained_segment, free_segments, merge_segments, squeeze_segments
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import checkpoint, index, ledger
from kafkalite.storage.journal.segment import FIRST_SIZE
from kafkalite.storage.operations import InternalWrite
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.space import CHECKPOINT
from kafkalite.system import background, clock, forking
from kafkalite.system.locks import CLEANER, TaskLock

T = TypeVar("T")

THREAD: Final = "kafkalite-cleaner"
RETRY_SECONDS: Final = 10.0
"""Seconds until a requested cleaning is tried again."""
MAX_INLINE_ROWS: Final = 100_000
"""Maximum number of index rows to process while a caller waits: a few tenths of a second."""
MAX_INLINE_BOUND: Final = 128 * MIB
"""The largest store in which a commit waits for `reclaim`."""
RECLAIM_TIMEOUT: Final = 5.0
"""Seconds that `reclaim` waits for another cleaning."""
RECLAIM_PAUSE_FACTOR: Final = 10
"""After a cleaning, `reclaim` pauses this many times as long as the cleaning took."""
MIN_RECLAIM_PAUSE_MS: Final = 100
RECLAIMS_PER_BOUND: Final = 16
"""The pause of `reclaim` ends early when the journal has grown by the bound divided by this."""
FORCED_RECLAIM: Final = ledger.MEMOS + b"forced"
REGULAR_RECLAIM: Final = ledger.MEMOS + b"regular"
"""The keys of a row for each kind of cleaning by `reclaim`: when it last ended, its pause, and `Positions.bytes`."""
MERGE_SECONDS: Final = 1.0
"""Seconds for which background merging holds CLEANER at a time."""
MERGE_PAUSE: Final = 0.25
"""Seconds for which background merging then leaves CLEANER to others."""
SWEEPS: Final = 16
"""How often a large table is swept in its expiration period."""
SMALL_TABLE_ROWS: Final = 100
"""A table with at most this many rows is swept in every cleaning."""
WARNING_PERIOD_MS: Final = 86_400_000
"""The period for the sweeps that find groups whose unread records were removed."""
NOT_COMPACTED: Final = "topic {!r}, partition {} is not compacted further"
KEEPS_TOMBSTONES: Final = (
    "topic {!r} keeps expired tombstones, because group {!r} has not read them: to remove them, let that group catch "
    "up, delete it, or purge the store"
)
SWEPT: Final = ledger.MEMOS + b"swept"
"""The key of the row that says when any process last swept each large table."""
MINUTE_MS: Final = 60_000


class Groups(Protocol):
    """What the cleaner needs to know about groups, which `storage` does not have."""

    def delete_unused(self, engine: Engine, oldest_ms: int) -> int:
        """Delete the groups that were last used before a time. Return the number of rows read."""

    def finished(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
        """Return the offset before which all groups have finished, for partitions that have such records."""

    def unfinished_offsets(self, engine: Engine, topic: TopicState, partition: int) -> dict[str, int]:
        """Return the first offset of a partition that each of the topic's groups has not finished."""

    def forget_retries(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> None:
        """Remove the pending retries of records that no longer exist.

        A retry is a record that a share group has released with a delay. It has a row in the log of delayed records.
        """


class Cleaner:
    """Cleans one store. One per engine: see `scheduler.cleaner_of`."""

    def __init__(self, engine: Engine, groups: Callable[[], Groups | None]) -> None:
        self._engine = weakref.ref(engine)
        self._groups = groups
        self.has_deferred = False
        """Whether a cleaning was ever deferred. If so, closing the store calls `catch_up`."""
        self._outage = Outage("cleaning")
        self._warned: set[tuple[str, str]] = set()
        """The warnings that were logged already, as (topic, group id) or (subject, "")."""

        self.cleaned_ms = 0
        """When this process last began a cleaning that it completed."""
        self._swept_ms: dict[str, int] = {}
        """When each large table was last swept."""
        self._raised_starts: dict[str, dict[int, int]] = {}
        """By topic and partition, the starts that retention has set since the offsets were last swept."""
        self._was_blocked = False
        """Whether another process's memory map kept the last attempt from freeing a segment."""
        self._can_evict = False
        """Whether evicting retained segments may free more space."""
        self._exhausted_tail = 0
        """The journal's end after the last thorough cleaning that left nothing more to try."""

        self._reset()
        forking.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Start without tasks and a thread. A forked child does not have its parent's."""
        self._thread = background.BackgroundThread(THREAD)
        self._is_pending = False
        """Whether the space of removed records is still to be freed."""
        self._is_merging = False
        self._is_closing = False

    # Scheduling

    def start(self, then: Callable[[], object], *, is_regular: bool = True) -> None:
        """Start a cleaning in the cleaner's own thread, and call `then` there afterward.

        Unless `is_regular`, only the topics with their own compaction settings are compacted.
        """
        if is_regular:
            self._thread.after(0, self._run_once)
            self._thread.after(0, self._start_merging)
        else:
            self._thread.after(0, self._compact_early)
        self._thread.after(0, then)

    def _compact_early(self) -> None:
        """Compact the topics that have their own compaction settings. The next cleaning frees the space."""
        engine = self._engine()
        if engine is None or not engine.is_open or engine.is_following:
            return

        with self._logging_errors(engine), self.locked(engine, 0):
            changed_logs.update(engine)
            for topic, due_logs in _due_logs(engine):
                if not topic.tunes_compaction:
                    continue
                for partition in due_logs:
                    with self._isolated(NOT_COMPACTED.format(topic.name, partition), problems=[]):
                        self._compact_partition(engine, topic, partition, force=False)
            changed_logs.update(engine)

    def _compact_partition(
        self,
        engine: Engine,
        topic: TopicState,
        partition: int,
        *,
        force: bool,
        overtaken: OvertakenGroups | None = None,
    ) -> int:
        """Compact a partition if that is due, or with `force`; return how many records were removed."""
        groups = self._groups()

        def read_offsets() -> dict[str, int]:
            return groups.unfinished_offsets(engine, topic, partition) if groups else {}

        lagging = LaggingGroups(read_offsets, overtakes=overtaken is not None)
        try:
            removed_count = compaction.compact(engine, topic.log_id(partition), topic.settings, lagging, force=force)
        finally:  # A compaction that fails may have removed tombstones too.
            if overtaken is not None:
                for group_id in lagging.group_ids():
                    overtaken.add(group_id, topic.name, partition)

        if force and overtaken is None:  # The store is full, or a user expects the tombstones to go.
            for group_id in lagging.group_ids():
                self._warn_once(KEEPS_TOMBSTONES.format(topic.name, group_id))
        if removed_count and groups:
            groups.forget_retries(engine, topic, [partition])
        return removed_count

    def _start_merging(self) -> None:
        if not self._is_merging:
            self._continue_merging()

    def _continue_merging(self) -> None:
        """Merge for a while, and schedule the next turn if there is more to merge, or if a lock was busy."""
        engine = self._engine()
        self._is_merging = False
        if engine is None or not engine.is_open or engine.is_following or self._is_closing:
            return

        with self._logging_errors(engine):
            try:
                self._is_merging = self._merge_due_logs(engine)
            except StoreBusyError:
                self._is_merging = True
        if self._is_merging:
            self._thread.after(MERGE_PAUSE, self._continue_merging)

    def _merge_due_logs(self, engine: Engine) -> bool:
        """Merge and split for about `MERGE_SECONDS`, and return whether there is more. If not, free the space."""
        logs_to_merge: list[tuple[TopicState, int]] = []
        logs_to_split: list[tuple[TopicState, int]] = []
        for topic, due_logs in _due_logs(engine):
            for log_id in due_logs.values():
                if engine.read_index(merging.is_due, log_id, topic):
                    logs_to_merge.append((topic, log_id))
                if engine.read_index(splitting.is_due, log_id, topic):
                    logs_to_split.append((topic, log_id))
        if not logs_to_merge and not logs_to_split:
            return False

        deadline = clock.Deadline(MERGE_SECONDS)

        def should_stop() -> bool:
            return self._is_closing or deadline.passed()

        with self.locked(engine, 0):
            for topic, log_id in logs_to_merge:
                _, has_more = merging.merge(engine, log_id, topic, should_stop=should_stop)
                if has_more:
                    return True
            for topic, log_id in logs_to_split:
                has_more = splitting.split(engine, log_id, topic, should_stop)
                if has_more:
                    return True
            self._free(engine)
        return False

    def clean_for_space(self) -> None:
        """Clean early, because the journal needs another segment."""
        self._thread.after(0, self._clean_if_worthwhile)

    def _clean_if_worthwhile(self) -> None:
        """Clean only if records may have expired; otherwise the gain does not justify slowing down appends."""
        engine = self._engine()
        if engine is None:
            return

        with contextlib.suppress(ClosedError, StoreBusyError):
            # The check holds WRITE: beside a fast writer, even a short snapshot makes the index grow by megabytes.
            if engine.locks.write.holding(DEFAULT_TIMEOUT, _may_have_work, engine):
                self._run_once()

    def free_space(self) -> None:
        """Free the space of records that were just removed.

        The space is freed later if another process cleans, the disk is full, or there are many batches to process. At
        the latest, closing the store waits for it: no other process may ever clean this store.
        """
        engine = self._engine()
        if engine is None:
            return
        if engine.index.row_count() > MAX_INLINE_ROWS:
            self._defer(0)
            return

        try:
            with self.locked(engine, 0):
                self._free(engine)
        except KafkaliteError, OSError:
            interrupts.reraise()
            # The caller's records are already removed, so its call must not fail.
            self._defer(RETRY_SECONDS)

    def make_room(self, effort: Effort, needed: int, timeout: float) -> None:
        """Clean in this thread, because a commit of `needed` bytes would be refused.

        A thorough cleaning is not repeated until the journal changes, unless it has merged batches, which it does only
        as far as necessary. Raises `StoreBusyError` if CLEANER is not free within the timeout.
        """
        engine = self._engine()
        if engine is None:
            return
        if effort is Effort.THOROUGH and engine.positions().tail == self._exhausted_tail:
            return
        if effort is Effort.EVICTING and not self._can_evict:
            return

        merged_count = 0
        with contextlib.suppress(StoreFullError), self.locked(engine, timeout):
            merged_count = self._clean(engine, effort, needed).merged
        if effort >= Effort.THOROUGH and not merged_count:
            self._exhausted_tail = engine.positions().tail

    def reclaim(self, engine: Engine, timeout: float) -> None:
        """Clean, because a commit would leave less free space than it requires (`storage.free_space`).

        A small store is cleaned in this thread, and a large one in the background.

        A transaction sets that requirement with `require_free_space`. It is checked against the live bytes that the
        last cleaning recorded, plus all appends since. So removed records count as free only after a cleaning.
        """
        if engine.index.bound <= MAX_INLINE_BOUND:
            self._reclaim(min(timeout, RECLAIM_TIMEOUT))
        elif engine.read(_due_reclaiming, engine.index.bound):
            self.has_deferred = True
            self._thread.after(0, partial(self._reclaim, 0))

    def _reclaim(self, timeout: float) -> None:
        """Clean if a pause is over, and store the next pause in the index, so that all processes observe it."""
        engine = self._engine()
        if engine is None:
            return

        with self._logging_errors(engine), self.locked(engine, timeout):
            kind = engine.read(_due_reclaiming, engine.index.bound)
            if kind is None:
                return

            start_time = clock.monotonic()
            with contextlib.suppress(StoreFullError):
                self._clean(engine, Effort.REGULAR, 0, force=kind == FORCED_RECLAIM)
            elapsed_seconds = clock.monotonic() - start_time

            pause_ms = max(MIN_RECLAIM_PAUSE_MS, 1000 * RECLAIM_PAUSE_FACTOR * elapsed_seconds)
            memo = msgpack.packb((clock.now_ms(), pause_ms, engine.positions().bytes))
            engine.write_index(index.put_rows, [(kind, memo)])

    def replace_batches(self, engine: Engine, commit: Callable[[], T], needed: int) -> T:
        """Call a function that replaces batches by copies of `needed` bytes, under CLEANER.

        If it finds the store full, clean with increasing effort, and call it again. An ordinary commit does that by
        itself, but not in a thread that holds CLEANER.
        """
        with self.locked(engine, DEFAULT_TIMEOUT):
            for effort in Effort:
                with contextlib.suppress(StoreFullError):
                    return commit()
                with contextlib.suppress(StoreFullError):
                    self._clean(engine, effort, needed)
            return commit()

    def clean_now(self) -> None:
        """Clean in this thread, after a cleaning in progress. Errors are logged."""
        self._is_pending = True
        self.catch_up()

    def _defer(self, seconds: float) -> None:
        """Clean later, or before the store is closed."""
        self._is_pending = True
        self.has_deferred = True
        self._thread.after(seconds, self._run_once)

    def catch_up(self) -> None:
        """Wait for a cleaning in progress, and run a deferred one. Merging stops."""
        try:
            self._is_closing = True
            self._thread.finish(None)
        finally:
            self._is_closing = False

        if self._is_pending:
            self._run_once()

    def _run_once(self) -> None:
        """Clean, unless another process does. No caller waits for it, so errors are logged."""
        engine = self._engine()
        if engine is not None and engine.is_open:
            with self._logging_errors(engine):
                self.clean(timeout=0)

    @contextlib.contextmanager
    def _logging_errors(self, engine: Engine) -> Iterator[None]:
        """Log an error of the block instead of raising it. A busy or closed store is not worth a message."""
        try:
            yield
            self._outage.end()
        except StoreBusyError, ClosedError:
            pass
        except (KafkaliteError, OSError) as error:
            interrupts.reraise()
            self._outage.record(WARNING, f"{engine.place.path} could not be cleaned: {error}")
        except Exception as error:  # noqa: BLE001  (a bug, which must not keep the store from being closed or cleaned)
            # Closing the store releases the shared page during a cleaning in progress. That error is not a bug.
            if engine.is_open:
                self._outage.record(ERROR, f"{engine.place.path} could not be cleaned", error)

    # The phases

    def clean(
        self,
        timeout: float = DEFAULT_TIMEOUT,
        *,
        force: bool = False,
        purges: bool = False,
        overtaken: OvertakenGroups | None = None,
        progress: Progress | None = None,
    ) -> CompactReport:
        """Remove records that topics need not keep, and free their space; forget idle producers.

        With `force`, also compact logs with few new records, and merge. If it `purges`, also erase the bytes of removed
        records (`purge`). With `overtaken`, tombstones do not wait for groups, and those groups are added to it.

        Raises `StoreBusyError` if CLEANER is not free within the timeout.
        """
        engine = self._engine()
        if engine is None:
            return CompactReport()
        engine.check_open()

        with self.locked(engine, timeout):
            report = self._clean(
                engine, Effort.REGULAR, math.inf, force=force, purges=purges, overtaken=overtaken, progress=progress
            )
        if not purges:
            return report

        # A purge acquires CLEANER for one part at a time, so that appends can make room in between.
        purger = purge.Purge(engine, partial(self._free, engine))
        purger.run(partial(self.locked, engine, timeout), progress)
        engine.checkpoint_later(renews=True)
        return _with_purge(report, purger)

    def _clean(
        self,
        engine: Engine,
        effort: Effort,
        needed: float,
        *,
        force: bool = False,
        purges: bool = False,
        overtaken: OvertakenGroups | None = None,
        progress: Progress | None = None,
    ) -> CompactReport:
        """Run all phases of a cleaning. The caller holds CLEANER.

        In a full store, merging stops once there is room for `needed` bytes. `purges` says that the caller will purge.
        """
        is_short_of_space = effort >= Effort.THOROUGH
        evicts = effort is Effort.EVICTING
        self._is_pending = False
        started_ms = clock.now_ms()
        last_cleaned_tail = engine.read_index(self._load_last_cleaning)

        if is_short_of_space:  # The checkpoint takes space, and only makes recovery faster.
            checkpoint.remove(engine.current_location())
            # Also release the space that was set aside for a checkpoint that is not written yet.
            engine.space.end_grant(CHECKPOINT)

        report = CompactReport()
        freed_bytes = 0
        while not engine.is_following:  # A follower cannot append. It receives the leader's removals instead.
            try:
                report = self._remove_records(
                    engine, force or is_short_of_space, progress or do_nothing, merges=force, overtaken=overtaken
                )
                break
            except StoreFullError:
                # Free what was removed so far, and try again if that has made room.
                room_before = engine.space.room(Priority.FREEING)
                gain = self._free(engine, is_short_of_space=True, evicts=evicts)
                freed_bytes += gain
                if not gain or engine.space.room(Priority.FREEING) <= room_before:
                    raise

        # The room is measured before freeing, to learn whether the merging above had to stop for lack of it.
        is_too_full_to_merge = force and engine.space.room(Priority.APPEND) < merging.MIN_ROOM
        freed_bytes += self._free(engine, is_short_of_space=is_short_of_space, evicts=evicts)
        report = report._replace(freed_bytes=freed_bytes)
        if (is_short_of_space or is_too_full_to_merge) and not engine.is_following:
            report = self._merge_for_room(engine, report, needed, evicts=evicts, purges=purges)

        # A replica does its part of a purge that the leader has requested, unless the caller is about to purge anyway.
        follows_purge = not purges and purge.is_pending(engine)
        if follows_purge:
            purger = purge.Purge(engine, partial(self._free, engine))
            purger.follow()
            report = _with_purge(report, purger)

        self._sweep_if_due(engine, "producers", engine.settings()["producer_id_expiration_ms"], expire_producers)

        self.cleaned_ms = started_ms
        if engine.positions().tail != last_cleaned_tail:  # Cleaning an idle store writes nothing.
            with contextlib.suppress(StoreFullError):  # Without the row, the next cleaning merely comes early.
                engine.write_index(self._save_last_cleaning)
        if report.freed_bytes or follows_purge:
            # The checkpoint may have been removed to make room, or be much larger than the index is now.
            engine.checkpoint_later(renews=follows_purge)
        return report

    def _merge_for_room(
        self, engine: Engine, report: CompactReport, needed: float, *, evicts: bool, purges: bool
    ) -> CompactReport:
        """Merge and free one segment at a time, until there is room for `needed` bytes and two more segments.

        Return `report` with the results added.
        """
        target_room = needed + 2 * engine.space.segment_limit()
        problems: list[str] = []
        with contextlib.suppress(StoreFullError):
            for merged_count in merge_segments(engine, target_room, problems):
                report = report._replace(merged=report.merged + merged_count)
                gain = self._free(engine, evicts=evicts)
                if not gain:
                    gain = self._free(engine, is_short_of_space=True)
                if not gain:
                    break  # The emptied segment is retained, so more merging would only use up space.
                report = report._replace(freed_bytes=report.freed_bytes + gain)

        if purges:  # A problem would say that the purge is incomplete, but unmerged batches do not affect it.
            return report
        return report._replace(problems=(*report.problems, *problems))

    def compact(self, purges: bool, progress: Progress | None = None) -> CompactReport:
        """Clean because a user has asked for it. A purge then waits for the other replicas."""
        if not purges:
            return self.clean(force=True, progress=progress)

        overtaken = OvertakenGroups()
        try:
            report = self.clean(force=True, purges=True, overtaken=overtaken, progress=progress)
        except BaseException:
            # The tombstones are gone, so the next purge could not report these groups.
            for note in overtaken.notes():
                rarely.warning("%s", note)
            raise
        engine = self._engine()
        if engine is None:
            return report

        warnings = purge.warnings_about_originals(engine.current_location())
        report = report._replace(problems=(*report.problems, *warnings))
        locked = partial(self.locked, engine, DEFAULT_TIMEOUT)
        key_notes = purge.notes_on_remaining_keys(engine, _all_topics(engine), locked)
        report = report._replace(notes=(*overtaken.notes(), *key_notes))

        # Only a replicated store has a `leadership`, through which it learns how far the other replicas have purged.
        leadership = engine.committer.leadership
        if not leadership:
            return report
        last_purge, _ = purge.progress_of(engine)
        replica_problems = leadership.wait_for_purge(last_purge)
        return report._replace(problems=(*report.problems, *replica_problems))

    @contextlib.contextmanager
    def locked(self, engine: Engine, timeout: float) -> Iterator[None]:
        """Hold CLEANER. Raises `StoreBusyError` after the timeout, or at once if this thread holds it."""
        if engine.allocator.cleaning_thread == threading.get_ident():
            raise StoreBusyError("this thread is already cleaning the store: try again after that call has returned")
        with TaskLock(engine.current_location().file, CLEANER, timeout=timeout):
            try:
                # This keeps a commit of this thread from starting a second cleaning if it finds the store full.
                engine.allocator.cleaning_thread = threading.get_ident()
                yield
            finally:
                engine.allocator.cleaning_thread = 0

    def _load_last_cleaning(self, transaction: lmdb.Transaction) -> int:
        """Learn when other processes last swept each table. Return the journal's end after the last cleaning."""
        stored_sweeps = ledger.memo(transaction, SWEPT) or {}
        for name, swept_ms in stored_sweeps.items():
            self._swept_ms[name] = max(swept_ms, self._swept_ms.get(name, 0))
        # For the catalog's log, this row describes the whole store's last cleaning, and `end` is a journal position.
        return index.cleaned(transaction, CATALOG_LOG).end

    def _save_last_cleaning(self, transaction: lmdb.Transaction) -> None:
        """Record the last cleaning for other processes."""
        tail = index.read_positions(transaction).tail
        index.set_cleaned(transaction, CATALOG_LOG, index.Cleaned(tail, self.cleaned_ms))
        transaction.put(SWEPT, msgpack.packb(self._swept_ms))

    def _sweep_if_due(self, engine: Engine, name: str, period_ms: int, sweep: Callable[[Engine, int], int]) -> None:
        """Sweep a table whose rows expire after `period_ms`, or never if that is negative.

        `sweep` gets the time one period ago, and returns how many rows it has read.
        """
        now_ms = clock.now_ms()
        if period_ms < 0:
            return
        elapsed_ms = now_ms - self._swept_ms.get(name, -period_ms)
        if 0 <= elapsed_ms < period_ms // SWEEPS:  # A negative time means that the clock was set back.
            return

        row_count = sweep(engine, now_ms - period_ms)
        if row_count > SMALL_TABLE_ROWS:
            self._swept_ms[name] = now_ms

    def _free(self, engine: Engine, *, is_short_of_space: bool = False, evicts: bool = False) -> int:
        """Free the rows and segments of removed records; return the freed bytes. The caller holds CLEANER."""
        if is_short_of_space:
            space = squeeze_segments(engine, evicts=evicts)
            self._can_evict = space.can_evict
        else:
            space = free_segments(engine, evicts=evicts)
            if space.can_evict:  # This attempt considers fewer segments, so it cannot rule out a gain from evicting.
                self._can_evict = True

        counted_position = changed_logs.update(engine, finishes_sweeps=True)
        # `Transaction.require_free_space` is checked against this count, because file sizes include dead batches.
        if engine.index.bound:
            with contextlib.suppress(StoreFullError):
                engine.write_index(free_space.record_live_bytes, counted_position)
        if space.freed:  # Restore the reserve that the store keeps for operations that free space.
            with contextlib.suppress(StoreFullError):
                engine.locks.write.holding(DEFAULT_TIMEOUT, engine.space.refill)

        if space.blocked:
            self._defer(RETRY_SECONDS)
            if self._was_blocked:
                path = engine.place.path
                self._warn_once(f"{path} is mapped by another process, so its disk space is freed only after that ends")
        self._was_blocked = bool(space.blocked)
        return space.freed

    def _warn_once(self, subject: str, details: str = "", *, exc_info: bool = False) -> None:
        if (subject, "") not in self._warned:
            self._warned.add((subject, ""))
            rarely.warning("%s", subject + details, exc_info=exc_info)

    def _remove_records(
        self, engine: Engine, force: bool, progress: Progress, *, merges: bool, overtaken: OvertakenGroups | None
    ) -> CompactReport:
        """Apply retention, expire groups and transactional ids, and compact. All of that appends to the journal.

        With `force`, logs that are not due are compacted too. If `merges` is also set, the other logs are merged,
        and large batches are split.
        """
        changed_logs.update(engine)
        problems: list[str] = []
        groups = self._groups()
        expired_count = self._expire_records(engine, groups, problems, force=force)
        with self._isolated("unused groups and transactional ids are not removed", problems):
            self._expire_unused_ids(engine, groups)

        if force:
            _discard_orphaned_scheduled_records(engine)
            topics = _all_topics(engine)
            indexed_logs = (topic.log_ids for topic in topics if topic.settings["key_index"])
            changed_logs.sweep_keys(engine, chain.from_iterable(indexed_logs))
            partitions = _rewritable_partitions(topics, merges=merges)
        else:
            changed_logs.update(engine)
            partitions = _due_compacted_partitions(engine)

        superseded_count = 0
        merged_count = 0
        for number, (topic, partition, log_id) in enumerate(partitions):
            progress(number, len(partitions))
            with self._isolated(NOT_COMPACTED.format(topic.name, partition), problems):
                if topic.is_compacted:
                    superseded_count += self._compact_partition(
                        engine, topic, partition, force=force, overtaken=overtaken
                    )
                else:
                    batch_count, _ = merging.merge(engine, log_id, topic, force=True)
                    merged_count += batch_count
                if merges:
                    splitting.split(engine, log_id, topic)
        progress(len(partitions), len(partitions))

        return CompactReport(
            superseded=superseded_count, problems=tuple(problems), expired=expired_count, merged=merged_count
        )

    def _expire_records(self, engine: Engine, groups: Groups | None, problems: list[str], *, force: bool) -> int:
        """Apply `delete_finished` and retention to the logs that are due; return how many records were removed."""
        old_defaults.lift(engine)

        finished_count = 0
        expired_count = 0
        for topic, due_logs in _due_logs(engine):
            with self._isolated(f"topic {topic.name!r} keeps its old records", problems):
                if groups and topic.settings["delete_finished"]:
                    finished_count += raise_starts(engine, due_logs, groups.finished(engine, topic, due_logs))
                starts, count = apply_retention(engine, topic, due_logs)
                expired_count += count
                if count:
                    self._raised_starts.setdefault(topic.name, {}).update(starts)

        if finished_count:
            # A drained queue leaves the last segment almost dead, but only a segment that has ended can be freed.
            with contextlib.suppress(StoreFullError):
                end_drained_segment(engine, force=force)
        if self._raised_starts:
            self._sweep_if_due(engine, "offsets", WARNING_PERIOD_MS, self._warn_of_unread_records)
        return expired_count + finished_count

    def _expire_unused_ids(self, engine: Engine, groups: Groups | None) -> None:
        """Remove the groups and transactional ids that have been unused for too long."""
        settings = engine.settings()
        if groups:
            retention_ms = MINUTE_MS * settings["offsets_retention_minutes"]
            self._sweep_if_due(engine, "groups", retention_ms, groups.delete_unused)
        self._sweep_if_due(engine, "transactions", settings["transactional_id_expiration_ms"], expire_transactional_ids)

    @contextlib.contextmanager
    def _isolated(self, consequence: str, problems: list[str]) -> Iterator[None]:
        """Add a failure of the block to `problems`, and log it once. Failures of the whole store are raised."""
        try:
            yield
        except Exception as error:
            interrupts.reraise()
            is_bug = not isinstance(error, (KafkaliteError, OSError))
            is_caused_by_records = isinstance(error, (CorruptRecordError, UnsupportedError, RecordTooLargeError))
            if not is_bug and not is_caused_by_records:
                raise
            problems.append(f"{consequence}: {error}")
            self._warn_once(consequence, f": {error}", exc_info=is_bug)

    def _warn_of_unread_records(self, engine: Engine, _oldest_ms: int) -> int:
        """Log the groups that had not read removed records; return the number of committed offsets."""
        log_prefix = internal_logs.state_key(internal_logs.OFFSETS_LOG, b"")
        raised_starts = self._raised_starts
        self._raised_starts = {}

        row_count = 0
        for key, value in published.table(engine, log_prefix + OffsetCommit.KIND.to_bytes(2)):
            row_count += 1
            commit = decode(internal_logs.OFFSETS_LOG, key.removeprefix(log_prefix), value)
            if not isinstance(commit, OffsetCommit) or (commit.topic, commit.group_id) in self._warned:
                continue

            start = raised_starts.get(commit.topic, {}).get(commit.partition, 0)
            if 0 <= commit.offset < start:
                self._warned.add((commit.topic, commit.group_id))
                rarely.warning(
                    "group %r had not read all records that retention removed from topic %r (partition %d, offsets "
                    "%d to %d): it continues according to auto_offset_reset; increase retention_ms or retention_bytes",
                    commit.group_id,
                    commit.topic,
                    commit.partition,
                    commit.offset,
                    start - 1,
                )
        return row_count


def _with_purge(report: CompactReport, purger: purge.Purge) -> CompactReport:
    """Return a report with the results of a purge added."""
    return report._replace(freed_bytes=report.freed_bytes + purger.freed, problems=(*report.problems, *purger.problems))


def _discard_orphaned_scheduled_records(engine: Engine) -> None:
    """Discard the scheduled records of deleted topics now, which the delay timer would do only seconds later.

    Their queues are due at time 0, and delivering such a queue discards it.
    """
    now_ms = 0
    max_queues = 1
    while queues := engine.read(delayed.due_queues, now_ms, max_queues):
        deliver = partial(delayed.deliver, journal=engine.journal, queue=queues[0], now_ms=now_ms)
        engine.commit(InternalWrite(decide=deliver, priority=Priority.FREEING), waits=False)


def _all_topics(engine: Engine) -> list[TopicState]:
    topics = []
    for key, value in published.table(engine, index.TOPICS):
        name = key.removeprefix(index.TOPICS).decode()
        topics.append(TopicState(name, msgpack.unpackb(value), NO_VERSION))
    return topics


def _rewritable_partitions(topics: Iterable[TopicState], *, merges: bool) -> list[tuple[TopicState, int, int]]:
    """Return (topic, partition, log id) for all compacted partitions; with `merges`, also for those to resize."""
    partitions = []
    for topic in topics:
        may_resize = merging.max_bytes(topic) or topic.settings["key_index"]
        if topic.is_compacted or (merges and may_resize):
            partitions += [(topic, partition, log_id) for partition, log_id in enumerate(topic.log_ids)]
    return partitions


def _due_compacted_partitions(engine: Engine) -> list[tuple[TopicState, int, int]]:
    """Return (topic, partition, log id) for the compacted partitions in which the cleaner has work."""
    partitions = []
    for topic, due_logs in _due_logs(engine):
        if topic.is_compacted:
            partitions += [(topic, partition, log_id) for partition, log_id in due_logs.items()]
    return partitions


def _due_logs(engine: Engine) -> list[tuple[TopicState, dict[int, int]]]:
    """Return the topics in which the cleaner has work, each with the ids of those logs by partition."""
    by_topic_id: dict[bytes, tuple[TopicState, dict[int, int]]] = {}
    for topic, log_id in published.owned(engine, sorted(published.due(engine))):
        _, due_logs = by_topic_id.setdefault(topic.topic_id, (topic, {}))
        partition = bisect_left(topic.log_ids, log_id)  # A topic's logs have ascending ids.
        due_logs[partition] = log_id
    return list(by_topic_id.values())


def _due_reclaiming(snapshot: Snapshot, bound: int) -> bytes | None:
    """Return the key of the most thorough kind of cleaning whose pause is over; None if both are pausing."""
    for kind in (FORCED_RECLAIM, REGULAR_RECLAIM):
        ended_ms, pause_ms, bytes_at_end = ledger.memo(snapshot.lmdb_transaction, kind) or (0, 0, 0)
        growth = index.read_positions(snapshot.lmdb_transaction).bytes - bytes_at_end
        is_pausing = 0 <= clock.now_ms() - ended_ms < pause_ms
        if not is_pausing or growth > bound // RECLAIMS_PER_BOUND:
            return kind
    return None


def _may_have_work(engine: Engine) -> bool:
    """Return whether space is short, a log is due, or a log with retention or compaction may have changed."""
    if engine.space.room(Priority.APPEND) < FIRST_SIZE:
        return True
    with engine.reading, engine.snapshot() as transaction:
        return _is_any_log_due(transaction) or _may_changed_logs_expire(transaction)


def _is_any_log_due(transaction: lmdb.Transaction) -> bool:
    # The keys of `ledger.DUE` sort by the time at which the cleaner has work in their log.
    earliest_key, _ = next(index.rows(transaction, ledger.DUE), (None, b""))
    if earliest_key is None:
        return False
    _, due_ms, _ = ledger.DUE_KEY.unpack(earliest_key)
    return bool(due_ms <= clock.now_ms())


def _may_changed_logs_expire(transaction: lmdb.Transaction) -> bool:
    """Return whether a changed log may have records to remove. If too many topics have changed, assume so."""
    next_log = 0
    for _ in range(SMALL_TABLE_ROWS + 1):
        log_id = index.next_log(transaction, ledger.CHANGED, next_log)
        if log_id is None:
            return False

        topic = ledger.owner(transaction, log_id)
        if topic is None:
            next_log = log_id + 1
        elif _may_expire(transaction, topic, log_id):
            return True
        else:
            # Skip the topic's other partitions in this range of log ids.
            log_range_ends = (first_log + count for first_log, count in topic.log_ranges)
            next_log = min(end for end in log_range_ends if end > log_id)
    return True


def _may_expire(transaction: lmdb.Transaction, topic: TopicState, log_id: int) -> bool:
    """Return whether a topic, one of whose logs has changed, may have records to remove.

    Usually its settings decide. With many partitions, `retention_ms` counts only if this log has an expired batch:
    cleaning them all at each new segment would halve the rate of appends.
    """
    retention_ms, retention_bytes = limits(topic)
    oldest_row = None
    if topic.partition_count > SMALL_TABLE_ROWS:
        oldest_row = index.batch_at(transaction, log_id, 0)

    if retention_ms >= 0 and (oldest_row is None or oldest_row.max_timestamp < clock.now_ms() - retention_ms):
        return True
    return retention_bytes >= 0 or topic.is_compacted or bool(topic.settings["delete_finished"])

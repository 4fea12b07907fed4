"""The cleaner: removes records that topics need not keep, and frees disk space.

A cleaning has five steps. It can be stopped after any write; the next cleaning continues.

    1  changes     for each log that has changed, deletes the index rows of removed batches, counts the new ones, and
                   records when steps 2 and 3 are due (`changed_logs`). It is repeated after each of the next steps
    2  retention   raises the start offsets of logs by records of log 0; earlier records can no longer be read
                   (`retention`, and `Groups` for `delete_finished`). Removes the groups that have been unused for
                   `offsets_retention_minutes`
    3  compaction  replaces batches by copies with only the latest record of each key (`compaction`)
    4  segments    moves live batches out of segments that are mostly dead, and frees the dead ones (`segment_space`)
    5  producers   forgets producers of Kafka clients that have been idle for `producer_id_expiration_ms`, and
                   transactional ids that have been for `transactional_id_expiration_ms` (`producer_expiration`)

Small batches are merged after a cleaning in the cleaner's own thread, a second at a time, and before step 4 of one that
the user asks for (`merging`). In a full store they are merged after step 4, a segment at a time.

A cleaning costs what has changed or expired since the last one, and in an idle store it writes nothing. Only a *sweep*
reads a whole table: all groups, offsets, producers or transactional ids. A large table is swept `SWEEPS` times in its
expiration period, so a row is read about that often after its last use, and expires that much late at most.

`storage.cleaner.scheduler` decides when a regular cleaning is due. A failure is logged, and affects neither other
partitions nor later cleanings.

In a replicated store the leader's cleaner appends. The followers receive its records, and free their own space.

A cleaning that a user asks for may also erase the removed records from the files (`purge`).

CLEANER allows one cleaning at a time. WRITE is held for one small transaction at a time.
"""

import contextlib
import math
import threading
import weakref
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, Protocol, TypeVar

import lmdb
import msgpack

from kafkalite.common.operation import Priority
from kafkalite.common.topic_state import TopicState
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
from kafkalite.log import ERROR, WARNING, Outage, rarely
from kafkalite.model import Progress
from kafkalite.noop import do_nothing
from kafkalite.reports import CompactReport
from kafkalite.storage import delayed, free_space, internal_logs
from kafkalite.storage.allocator import Effort
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.cleaner import changed_logs, compaction, merging, published, purge
from kafkalite.storage.cleaner.producer_expiration import expire_producers, expire_transactional_ids
from kafkalite.storage.cleaner.retention import apply_retention, limits, raise_starts
from kafkalite.storage.cleaner.segment_space import end_drained_segment, free_segments, merge_segments, squeeze_segments
from kafkalite.storage.commit import InternalWrite
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import checkpoint, index, ledger
from kafkalite.storage.journal.segment import FIRST_SIZE
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.space import CHECKPOINT
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.locks import CLEANER, TaskLock

T = TypeVar("T")

THREAD: Final = "kafkalite-cleaner"
RETRY_SECONDS: Final = 10.0
"""Seconds until a requested cleaning is tried again."""
MAX_INLINE_ROWS: Final = 100_000
"""Maximum number of index rows to process while a caller waits: a few tenths of a second."""
MAX_INLINE_BOUND, RECLAIM_TIMEOUT = 128 * MIB, 5.0
"""The largest store in which a commit waits for `reclaim`, and the seconds that it waits for another cleaning."""
RECLAIM_PAUSE_FACTOR, MIN_RECLAIM_PAUSE_MS, RECLAIMS_PER_BOUND = 10, 100, 16
"""`reclaim` pauses this many times as long as it took, or until the journal has grown by this part of the bound."""
FORCED, REGULAR = ledger.MEMOS + b"forced", ledger.MEMOS + b"regular"
"""When each kind of cleaning by `reclaim` last ended, its pause, and `Positions.bytes` then."""
MERGE_SECONDS: Final = 1.0
MERGE_PAUSE: Final = 0.25
"""Seconds for which merging holds CLEANER, and for which it then leaves that to others."""
SWEEPS: Final = 16
SMALL_TABLE_ROWS: Final = 100
"""A table with at most this many rows is swept in every cleaning."""
WARNING_PERIOD_MS: Final = 86_400_000
"""The period for the sweeps that find groups whose unread records were removed."""
NOT_COMPACTED: Final = "topic {!r}, partition {} is not compacted further"
SWEPT: Final = ledger.MEMOS + b"swept"


class Groups(Protocol):
    """What the cleaner needs to know about groups, which `storage` does not have."""

    def delete_unused(self, engine: Engine, oldest_ms: int) -> int:
        """Delete the groups that were last used before a time. Return the number of rows read."""

    def finished(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
        """Return the offset before which all groups have finished, for partitions that have such records."""

    def forget_retries(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> None:
        """Remove the pending retries of records that no longer exist."""


class Cleaner:
    """Cleans one store. One per engine: see `scheduler.cleaner_of`."""

    def __init__(self, engine: Engine, groups: Callable[[], Groups | None]) -> None:
        self._engine = weakref.ref(engine)
        self._groups = groups
        self.has_deferred = False
        """Whether a cleaning was ever deferred. If so, closing the store calls `catch_up`."""
        self._outage = Outage("cleaning")
        self._warned: set[tuple[str, str]] = set()
        self.cleaned_ms = 0
        """When this process last began a cleaning that it completed."""
        self._swept: dict[str, int] = {}
        """When each large table was last swept."""
        self._removed: dict[str, dict[int, int]] = {}
        """By topic and partition, the starts that retention has set since the offsets were last swept."""
        self._was_blocked = self._can_evict = False
        self._exhausted_at = 0
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Start without tasks and a thread. A forked child does not have its parent's."""
        self._thread = background.BackgroundThread(THREAD)
        self._is_pending = False
        """Whether the space of removed records is still to be freed."""
        self._is_merging = self._is_closing = False

    # Scheduling

    def start(self, then: Callable[[], object], *, is_regular: bool = True) -> None:
        """Clean in the cleaner's own thread, or only compact early, then call `then` there."""
        for task in (self._run_once, self._start_merging, then) if is_regular else (self._compact_early, then):
            self._thread.after(0, task)

    def _compact_early(self) -> None:
        """Compact the topics that tune their compaction. The next cleaning frees the space."""
        engine = self._engine()
        if engine is not None and engine.is_open and not engine.is_following:
            with self._logged(engine), self.locked(engine, 0):
                changed_logs.update(engine)
                for topic, due in _due_logs(engine):
                    for number in due if topic.tunes_compaction else ():
                        with self._isolated(NOT_COMPACTED.format(topic.name, number), []):
                            self._compact(engine, topic, number, force=False)
                changed_logs.update(engine)

    def _compact(self, engine: Engine, topic: TopicState, partition: int, *, force: bool) -> int:
        removed = compaction.compact(engine, topic.log_id(partition), topic.settings, force=force)
        if removed and (groups := self._groups()):
            groups.forget_retries(engine, topic, [partition])
        return removed

    def _start_merging(self) -> None:
        if not self._is_merging:
            self._continue_merging()

    def _continue_merging(self) -> None:
        engine, self._is_merging = self._engine(), False
        if engine is None or not engine.is_open or engine.is_following or self._is_closing:
            return
        with self._logged(engine):
            try:
                self._is_merging = self._merge_some(engine)
            except StoreBusyError:
                self._is_merging = True
        if self._is_merging:
            self._thread.after(MERGE_PAUSE, self._continue_merging)

    def _merge_some(self, engine: Engine) -> bool:
        """Merge for a while, and return whether there is more. At the end, free the space."""
        due = [(topic, log_id) for topic, logs in _due_logs(engine) for log_id in logs.values()]
        if not (due := [(topic, log_id) for topic, log_id in due if engine.read_index(merging.is_due, log_id, topic)]):
            return False
        deadline = clock.Deadline(MERGE_SECONDS)
        with self.locked(engine, 0):
            merge = partial(merging.merge, engine, stops=lambda: self._is_closing or deadline.passed())
            if not (has_more := any(merge(log_id, topic)[1] for topic, log_id in due)):
                self._free(engine)
        engine.checkpoint_later()
        return has_more

    def clean_for_space(self) -> None:
        """Clean early, because the journal needs another segment."""
        self._thread.after(0, self._run_if_any_expires)

    def _run_if_any_expires(self) -> None:
        """Clean only if records may have expired; otherwise the gain does not justify slowing down appends."""
        engine = self._engine()
        with contextlib.suppress(ClosedError, StoreBusyError):
            # Under WRITE: beside a fast writer, even a short snapshot makes the index grow by megabytes.
            if engine is not None and engine.locks.write.holding(DEFAULT_TIMEOUT, _may_have_work, engine):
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
        except (KafkaliteError, OSError):  # the caller's records are removed in any case
            self._defer(RETRY_SECONDS)

    def make_room(self, effort: Effort, needed: int, timeout: float) -> None:
        """Clean in this thread, because a commit of `needed` bytes would be refused. Raises as `locked`.

        A thorough cleaning is not repeated until the journal changes, unless it has merged batches, which it does only
        as far as necessary.
        """
        engine, merged = self._engine(), 0
        if engine is None or (effort is Effort.THOROUGH and engine.positions().tail == self._exhausted_at):
            return
        if effort is not Effort.EVICTING or self._can_evict:
            with contextlib.suppress(StoreFullError), self.locked(engine, timeout):
                merged = self._clean(engine, effort, needed).merged
            if effort and not merged:
                self._exhausted_at = engine.positions().tail

    def reclaim(self, engine: Engine, timeout: float) -> None:
        """Clean, because a commit would leave too little free (`free_space`). All processes share the pauses."""
        if engine.index.bound <= MAX_INLINE_BOUND:
            self._reclaim(min(timeout, RECLAIM_TIMEOUT))
        elif engine.read(_due_reclaiming, engine.index.bound):
            self.has_deferred = True
            self._thread.after(0, partial(self._reclaim, 0))

    def _reclaim(self, timeout: float) -> None:
        if (engine := self._engine()) is None:
            return
        with self._logged(engine), self.locked(engine, timeout):
            if kind := engine.read(_due_reclaiming, engine.index.bound):
                started = clock.monotonic()
                with contextlib.suppress(StoreFullError):
                    self._clean(engine, Effort.REGULAR, 0, force=kind == FORCED)
                pause_ms = max(MIN_RECLAIM_PAUSE_MS, 1000 * RECLAIM_PAUSE_FACTOR * (clock.monotonic() - started))
                memo = msgpack.packb((clock.now_ms(), pause_ms, engine.positions().bytes))
                engine.write_index(index.put_rows, [(kind, memo)])

    def replace_batches(self, engine: Engine, commit: Callable[[], T], needed: int) -> T:
        """Call a function that replaces batches, under CLEANER. If it finds the store full, clean and call it again."""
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
            with self._logged(engine):
                self.clean(timeout=0)

    @contextlib.contextmanager
    def _logged(self, engine: Engine) -> Iterator[None]:
        try:
            yield
            self._outage.end()
        except (StoreBusyError, ClosedError):
            pass
        except (KafkaliteError, OSError) as error:
            self._outage.record(WARNING, f"{engine.place.path} could not be cleaned: {error}")
        except Exception as error:  # noqa: BLE001  (a bug, which must not keep the store from being closed or cleaned)
            if engine.is_open:  # closing releases the shared page under a cleaning in progress
                self._outage.record(ERROR, f"{engine.place.path} could not be cleaned", error)

    # The steps

    def clean(
        self,
        timeout: float = DEFAULT_TIMEOUT,
        *,
        force: bool = False,
        purges: bool = False,
        progress: Progress | None = None,
    ) -> CompactReport:
        """Remove records that topics need not keep, and free their space; forget idle producers.

        With `force`, also compact logs with few new records, and merge. If it `purges`, also erase the bytes of removed
        records (`purge`). Raises as `locked`.
        """
        engine = self._engine()
        if engine is None:
            return CompactReport()
        engine.check_open()
        with self.locked(engine, timeout):
            report = self._clean(engine, Effort.REGULAR, math.inf, force=force, purges=purges, progress=progress)
        if not purges:
            return report
        work = purge.Purge(engine, partial(self._free, engine))
        work.run(partial(self.locked, engine, timeout), progress)
        engine.checkpoint_later(renews=True)
        return report._replace(freed_bytes=report.freed_bytes + work.freed, problems=(*report.problems, *work.problems))

    def _clean(
        self,
        engine: Engine,
        effort: Effort,
        needed: float,
        *,
        force: bool = False,
        purges: bool = False,
        progress: Progress | None = None,
    ) -> CompactReport:
        """Clean under CLEANER. In a full store, merging stops once there is room for `needed` bytes."""
        is_short, evicts = effort >= Effort.THOROUGH, effort is Effort.EVICTING
        self._is_pending = False
        started_ms, report = clock.now_ms(), CompactReport()
        with engine.reading, engine.snapshot() as transaction:
            for name, swept_ms in (ledger.memo(transaction, SWEPT) or {}).items():
                self._swept[name] = max(swept_ms, self._swept.get(name, 0))
            last_tail = index.cleaned(transaction, CATALOG_LOG).end
        if is_short:
            checkpoint.remove(engine.current_location())
            engine.space.end_claim(CHECKPOINT)
        freed = 0
        while not engine.is_following:
            try:
                report = self._remove(engine, force or is_short, progress or do_nothing, merges=force)
                break
            except StoreFullError:  # free what was removed so far, which may make room for the rest
                room = engine.space.room(Priority.FREEING)
                freed += (gain := self._free(engine, is_short=True, evicts=evicts))
                if not gain or engine.space.room(Priority.FREEING) <= room:
                    raise
        is_too_full_to_merge = force and engine.space.room(Priority.APPEND) < merging.MIN_ROOM
        freed += self._free(engine, is_short=is_short, evicts=evicts)
        if (is_short or is_too_full_to_merge) and not engine.is_following:
            wanted, problems = needed + 2 * engine.space.segment_limit(), list[str]()
            with contextlib.suppress(StoreFullError):
                for merged in merge_segments(engine, wanted, [] if purges else problems):
                    report = report._replace(merged=report.merged + merged)
                    freed += (gain := self._free(engine, evicts=evicts) or self._free(engine, is_short=True))
                    if not gain:  # a copy retains the segment
                        break
            report = report._replace(problems=(*report.problems, *problems))
        if is_purged := not purges and purge.is_pending(engine):
            work = purge.Purge(engine, partial(self._free, engine))
            work.follow()
            freed, report = freed + work.freed, report._replace(problems=(*report.problems, *work.problems))
        self._sweep(engine, "producers", engine.settings()["producer_id_expiration_ms"], expire_producers)
        self.cleaned_ms = started_ms
        if engine.positions().tail != last_tail:
            with contextlib.suppress(StoreFullError):  # then the next cleaning comes early
                engine.write_index(self._record)
        if report.merged or is_purged:  # a purge has probably freed the segment in which the checkpoint ends
            engine.checkpoint_later(renews=is_purged)
        return report._replace(freed_bytes=freed)

    def compact(self, purges: bool, progress: Progress | None = None) -> CompactReport:
        """Clean because a user has asked for it. A purge then waits for the other replicas."""
        report = self.clean(force=True, purges=purges, progress=progress)
        if purges and (engine := self._engine()) and (leadership := engine.committer.leadership):
            others = leadership.wait_for_purge(purge.progress_of(engine)[0])
            return report._replace(problems=(*report.problems, *others))
        return report

    @contextlib.contextmanager
    def locked(self, engine: Engine, timeout: float) -> Iterator[None]:
        """Hold CLEANER. Raises `StoreBusyError` after the timeout, or at once if this thread holds it."""
        if engine.allocator.cleaning_thread == threading.get_ident():
            raise StoreBusyError("this thread is already cleaning the store: try again after that call has returned")
        with TaskLock(engine.current_location().file, CLEANER, timeout=timeout):
            try:
                engine.allocator.cleaning_thread = threading.get_ident()
                yield
            finally:
                engine.allocator.cleaning_thread = 0

    def _record(self, transaction: lmdb.Transaction) -> None:
        """Record the last cleaning for other processes."""
        index.set_cleaned(
            transaction, CATALOG_LOG, index.Cleaned(index.read_positions(transaction).tail, self.cleaned_ms)
        )
        transaction.put(SWEPT, msgpack.packb(self._swept))

    def _sweep(self, engine: Engine, name: str, period_ms: int, sweep: Callable[[Engine, int], int]) -> None:
        """Call `sweep` with the time a period ago, if that is due. It returns the number of rows that it has read."""
        now_ms = clock.now_ms()
        is_due = period_ms >= 0 and not 0 <= now_ms - self._swept.get(name, -period_ms) < period_ms // SWEEPS
        if is_due and sweep(engine, now_ms - period_ms) > SMALL_TABLE_ROWS:
            self._swept[name] = now_ms

    def _free(self, engine: Engine, *, is_short: bool = False, evicts: bool = False) -> int:
        """Free the rows and segments of removed records; return the freed bytes."""
        space, path = (squeeze_segments if is_short else free_segments)(engine, evicts=evicts), engine.place.path
        self._can_evict = space.can_evict or (self._can_evict and not is_short)
        counted = changed_logs.update(engine, finishes_sweeps=True)
        if engine.index.bound:
            with contextlib.suppress(StoreFullError):
                engine.write_index(free_space.record_live_bytes, counted)
        if space.freed:
            with contextlib.suppress(StoreFullError):
                engine.locks.write.holding(DEFAULT_TIMEOUT, engine.space.refill)
        if space.blocked:
            self._defer(RETRY_SECONDS)
            if self._was_blocked:
                self._warn_once(f"{path} is mapped by another process, so its disk space is freed only after that ends")
        self._was_blocked = bool(space.blocked)
        return space.freed

    def _warn_once(self, subject: str, details: str = "", *, exc_info: bool = False) -> None:
        if (subject, "") not in self._warned:
            self._warned.add((subject, ""))
            rarely.warning("%s", subject + details, exc_info=exc_info)

    def _remove(self, engine: Engine, force: bool, progress: Progress, *, merges: bool) -> CompactReport:
        """Run the steps that append to the journal."""
        changed_logs.update(engine)
        problems, old, superseded, merged = list[str](), 0, 0, 0
        groups, finished = self._groups(), 0
        for topic, due in _due_logs(engine):
            with self._isolated(f"topic {topic.name!r} keeps its old records", problems):
                if groups and topic.settings["delete_finished"]:
                    finished += raise_starts(engine, due, groups.finished(engine, topic, due))
                starts, count = apply_retention(engine, topic, due)
                old += count
                if count:
                    self._removed.setdefault(topic.name, {}).update(starts)
        if finished:
            with contextlib.suppress(StoreFullError):
                end_drained_segment(engine, force=force)
        if self._removed:
            self._sweep(engine, "offsets", WARNING_PERIOD_MS, self._warn)
        with self._isolated("unused groups and transactional ids are not removed", problems):
            settings = engine.settings()
            if groups:
                self._sweep(engine, "groups", 60_000 * settings["offsets_retention_minutes"], groups.delete_unused)
            self._sweep(engine, "transactions", settings["transactional_id_expiration_ms"], expire_transactional_ids)
        if force:
            while queues := engine.read(delayed.due_queues, 0, 1):  # of deleted topics: the timer would take seconds
                deliver = partial(delayed.deliver, journal=engine.journal, queue=queues[0], now_ms=0)
                engine.commit(InternalWrite(decide=deliver, priority=Priority.FREEING), waits=False)
            rows = published.table(engine, index.TOPICS)
            topics = [TopicState(key[1:].decode(), msgpack.unpackb(value), -1) for key, value in rows]
            changed_logs.sweep_keys(
                engine, (one for topic in topics if topic.settings["key_index"] for one in topic.log_ids)
            )
            topics = [topic for topic in topics if topic.is_compacted or (merges and merging.max_bytes(topic))]
            logs = [(topic, *one) for topic in topics for one in enumerate(topic.log_ids)]
        else:
            changed_logs.update(engine)
            logs = [(topic, *one) for topic, due in _due_logs(engine) if topic.is_compacted for one in due.items()]
        for done, (topic, number, log_id) in enumerate(logs):
            progress(done, len(logs))
            with self._isolated(NOT_COMPACTED.format(topic.name, number), problems):
                if topic.is_compacted:
                    superseded += self._compact(engine, topic, number, force=force)
                else:
                    merged += merging.merge(engine, log_id, topic, force=True)[0]
        progress(len(logs), len(logs))
        return CompactReport(superseded, 0, tuple(problems), old + finished, merged)

    @contextlib.contextmanager
    def _isolated(self, consequence: str, problems: list[str]) -> Iterator[None]:
        """Report the failure of one part of a cleaning, and log it once. Failures of the whole store are raised."""
        try:
            yield
        except Exception as error:
            is_bug = not isinstance(error, (KafkaliteError, OSError))
            if not is_bug and not isinstance(error, (CorruptRecordError, UnsupportedError, RecordTooLargeError)):
                raise
            problems.append(f"{consequence}: {error}")
            self._warn_once(consequence, f": {error}", exc_info=is_bug)

    def _warn(self, engine: Engine, _oldest_ms: int) -> int:
        """Log the groups that had not read removed records; return the number of committed offsets."""
        prefix = internal_logs.state_key(internal_logs.OFFSETS_LOG, OffsetCommit.KIND.to_bytes(2))
        removed, self._removed, count = self._removed, {}, 0
        for key, value in published.table(engine, prefix):
            count += 1
            found = decode(internal_logs.OFFSETS_LOG, key[2:], value)
            if not isinstance(found, OffsetCommit) or (found.topic, found.group_id) in self._warned:
                continue
            start = removed.get(found.topic, {}).get(found.partition, 0)
            if 0 <= found.offset < start:
                self._warned.add((found.topic, found.group_id))
                rarely.warning(
                    "group %r had not read all records that retention removed from topic %r (partition %d, offsets "
                    "%d to %d): it continues according to auto_offset_reset; increase retention_ms or retention_bytes",
                    found.group_id, found.topic, found.partition, found.offset, start - 1,
                )  # fmt: skip
        return count


def _due_logs(engine: Engine) -> list[tuple[TopicState, dict[int, int]]]:
    """Return the topics in which the cleaner has work, each with those logs by partition."""
    found = dict[bytes, tuple[TopicState, dict[int, int]]]()
    for topic, log_id in published.owned(engine, sorted(published.due(engine))):  # a topic's logs have ascending ids
        found.setdefault(topic.topic_id, (topic, {}))[1][bisect_left(topic.log_ids, log_id)] = log_id
    return list(found.values())


def _due_reclaiming(snapshot: Snapshot, bound: int) -> bytes | None:
    """Return the most thorough kind of cleaning whose pause is over."""
    for kind in (FORCED, REGULAR):
        ended_ms, pause_ms, written = ledger.memo(snapshot.lmdb_transaction, kind) or (0, 0, 0)
        grown = index.read_positions(snapshot.lmdb_transaction).bytes - written
        if not 0 <= clock.now_ms() - ended_ms < pause_ms or grown > bound // RECLAIMS_PER_BOUND:
            return kind
    return None


def _may_have_work(engine: Engine) -> bool:
    """Return whether space is short, a log is due, or one with a retention or compaction may have changed."""
    if engine.space.room(Priority.APPEND) < FIRST_SIZE:
        return True
    with engine.reading, engine.snapshot() as transaction:
        first, _ = next(index.rows(transaction, ledger.DUE), (None, b""))
        if first and ledger.DUE_KEY.unpack(first)[1] <= clock.now_ms():
            return True
        log_id = -1
        for _ in range(SMALL_TABLE_ROWS + 1):
            if (changed := index.next_log(transaction, ledger.CHANGED, log_id + 1)) is None:
                return False
            if topic := ledger.owner(transaction, log_id := changed):
                if _may_expire(transaction, topic, changed):
                    break
                log_id = min(end for end in map(sum, topic.extents) if end > changed) - 1  # skip its other partitions
        return True


def _may_expire(transaction: lmdb.Transaction, topic: TopicState, log_id: int) -> bool:
    """Of many partitions, one stands for all: cleaning them at each new segment would halve the rate of appends."""
    retention_ms, retention_bytes = limits(topic)
    oldest = index.batch_at(transaction, log_id, 0) if topic.partition_count > SMALL_TABLE_ROWS else None
    is_old = retention_ms >= 0 and (oldest is None or oldest.max_timestamp < clock.now_ms() - retention_ms)
    return is_old or retention_bytes >= 0 or topic.is_compacted or bool(topic.settings["delete_finished"])

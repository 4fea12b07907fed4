"""The cleaner: removes records that topics need not keep, and frees disk space.

A cleaning has five steps. It can be stopped after any write; the next cleaning continues.

    1  retention   raises the start offsets of logs by records of log 0; earlier records can no longer be read.
                   Removes the groups that have been unused for `offsets_retention_minutes`
    2  compaction  replaces batches by copies with only the latest record of each key (`compaction`)
    3  rows        deletes the index rows of removed batches, a few in each transaction
    4  segments    moves live batches out of segments that are mostly dead, and frees the dead ones (`segment_space`)
    5  producers   forgets producers of Kafka clients that have been idle for `producer_id_expiration_ms`, and
                   transactional ids that have been for `transactional_id_expiration_ms`

`storage.schedule` decides when a regular cleaning is due. A failure is logged, and affects neither other partitions
nor later cleanings.

In a replicated store the leader's cleaner appends. The followers receive its records, and free their own space.

CLEANER allows one cleaning at a time, and none while a process reads the whole journal (`check`, `backup`). WRITE is
held for one small transaction at a time.

Two functions over index rows decide what retention removes: `expired` and `exceeding`.
"""

import contextlib
import weakref
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any, Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.operation import Append
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import (
    ClosedError,
    CorruptRecordError,
    KafkaliteError,
    RecordTooLargeError,
    StoreBusyError,
    StoreFullError,
    UnsupportedError,
)
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import parse
from kafkalite.formats.records.native import Columns
from kafkalite.formats.schemas.internal_records import NO_TIMESTAMP, OffsetCommit, TransactionLog, decode
from kafkalite.log import log
from kafkalite.model import Progress
from kafkalite.storage import index, internal, segment
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import BatchRow, ProducerState
from kafkalite.storage.maintenance import compaction, published
from kafkalite.storage.maintenance.log_start import remove_before
from kafkalite.storage.maintenance.segment_space import delete_rows, free_segments
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import background, clock, lifecycle
from kafkalite.system.locks import CleanerLock

THREAD: Final = "kafkalite-cleaner"
LATER_SECONDS: Final = 10.0
"""Seconds until a requested cleaning is tried again."""
REST: Final = 9
"""A cleaning that is not yet due waits at least this many times the duration of the last one."""
MAX_INLINE_ROWS: Final = 100_000
"""Maximum number of index rows to process while a caller waits: a few tenths of a second."""
LOGS_PER_STEP: Final = 100
ROWS_PER_STEP: Final = 500
LOOKAHEAD_ROWS: Final = 10
"""How many later rows to inspect to determine a batch's age."""

# What retention removes


def expired(
    rows: Iterable[BatchRow],
    oldest_ms: int,
    timestamp_of: Callable[[BatchRow], int],
    records_of: Callable[[BatchRow], Columns | None] = lambda _: None,
) -> int | None:
    """Return the end offset of a log's leading records that are all older than `oldest_ms`; None if there are none.

    The maximum timestamp of a batch decides. A row has the maximum timestamp of its log so far, which may come from
    an earlier batch. Then `timestamp_of` returns the batch's own. Compaction joins old and new records, so a batch that
    is not old enough still loses its first records if `records_of` returns them.
    """
    end = None
    for row in rows:
        if row.max_timestamp < oldest_ms or timestamp_of(row) < oldest_ms:
            end = row.last_offset + 1
            continue
        records = records_of(row)
        if records is None:
            return end
        for offset, timestamp_ms in zip(records.offsets, records.timestamps_ms, strict=True):
            if not 0 <= timestamp_ms < oldest_ms:
                return end
            end = offset + 1
    return end


def exceeding(rows: Iterable[BatchRow], max_bytes: int) -> int | None:
    """Return the end of the batches that can be removed so that `max_bytes` are left; `rows` begin with the last
    batch.

    None if no batch can be removed.
    """
    kept = 0
    for row in rows:
        if kept >= max_bytes:
            return row.last_offset + 1
        kept += row.length
    return None


# A store


class _Cleanable(NamedTuple):
    """A topic with a retention or compaction."""

    name: str
    log_ids: Sequence[int]
    settings: Mapping[str, Any]

    @property
    def is_compacted(self) -> bool:
        return "compact" in self.settings["cleanup_policy"]

    @property
    def retention(self) -> tuple[int, int]:
        """Milliseconds and bytes; -1 for no limit."""
        if "delete" not in self.settings["cleanup_policy"]:
            return -1, -1
        return self.settings["retention_ms"], self.settings["retention_bytes"]


class CompactReport(NamedTuple):
    """The result of a cleaning.

    Attributes:
        superseded: The number of records removed by compaction.
        freed_bytes: The total size in bytes of the freed segments.
        problems: The partitions that were not cleaned completely, for example because a batch was unreadable.
        expired: The number of records removed by retention.
    """

    superseded: int = 0
    freed_bytes: int = 0
    problems: Sequence[str] = ()
    expired: int = 0


class Cleaner:
    """Cleans one store. One per engine: see `schedule.cleaner_of`."""

    def __init__(self, engine: Engine, expire_groups: Callable[[Engine], object]) -> None:
        self._engine = weakref.ref(engine)
        self._expire_groups = expire_groups
        self.has_deferred = False
        """Whether a cleaning was ever deferred. If so, closing the store calls `catch_up`."""
        self._warned: set[tuple[str, str]] = set()
        self._was_blocked = False
        self._rests_until = 0.0
        self._reset()
        lifecycle.reset_in_child(self._reset)

    def _reset(self) -> None:
        """Start without tasks and a thread. A forked child does not have its parent's."""
        self._thread = background.BackgroundThread(THREAD)
        self._is_owed = False
        """Whether the space of removed records is still to be freed."""

    # Scheduling

    def start(self, then: Callable[[], object]) -> None:
        """Clean in the cleaner's own thread, then call `then` there."""
        self._thread.after(0, self._run_once)
        self._thread.after(0, then)

    def clean_for_space(self) -> None:
        """Clean early, because the journal needs another segment. This takes at most a tenth of all time."""
        if clock.monotonic() >= self._rests_until:
            self._thread.after(0, self._run_if_any_expires)

    def _run_if_any_expires(self) -> None:
        """Clean only if some topic expires records; otherwise the gain does not justify slowing down appends."""
        engine = self._engine()
        with contextlib.suppress(ClosedError, StoreBusyError):
            # Under WRITE: beside a fast writer, even a short snapshot makes the index grow by megabytes.
            if engine is not None and engine.locks.write.holding(DEFAULT_TIMEOUT, lambda: any(_cleanable(engine))):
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
            with CleanerLock(engine.here().file, shared=False, timeout=0):
                self._free(engine)
        except (KafkaliteError, OSError):  # the caller's records are removed in any case
            self._defer(LATER_SECONDS)

    def clean_now(self) -> None:
        """Clean in this thread, after a cleaning in progress. Errors are logged."""
        self._is_owed = True
        self.catch_up()

    def _defer(self, seconds: float) -> None:
        """Clean later, or before the store is closed."""
        self._is_owed = True
        self.has_deferred = True
        self._thread.after(seconds, self._run_once)

    def catch_up(self) -> None:
        """Wait for a cleaning in progress, and run a deferred one."""
        self._thread.finish(None)
        if self._is_owed:
            self._run_once()

    def _run_once(self) -> None:
        """Clean, unless another process does. No caller waits for it, so errors are logged."""
        engine = self._engine()
        if engine is None or not engine.is_open:
            return
        started = clock.monotonic()
        try:
            self.clean(timeout=0)
        except (StoreBusyError, ClosedError):
            pass
        except (KafkaliteError, OSError) as error:
            log().warning("%s could not be cleaned: %s", engine.place.path, str(error))
        except Exception:  # noqa: BLE001  (a bug, which must not keep the store from being closed or cleaned again)
            log().exception("%s could not be cleaned", engine.place.path)
        finally:
            ended = clock.monotonic()
            self._rests_until = ended + REST * (ended - started)

    # The steps

    def clean(
        self, timeout: float = DEFAULT_TIMEOUT, *, is_asked: bool = False, progress: Progress | None = None
    ) -> CompactReport:
        """Remove records that topics need not keep, and free their space; forget idle producers.

        With `is_asked`, also compact logs with few new records. Raises `StoreBusyError` if another process cleans, or
        reads the whole journal, until the timeout.
        """
        engine = self._engine()
        if engine is None:
            return CompactReport()
        engine.use()
        with CleanerLock(engine.here().file, shared=False, timeout=timeout):
            self._is_owed = False
            started_ms, report = clock.now_ms(), CompactReport()
            try:
                if not engine.is_following:
                    report = self._remove(engine, is_asked, progress)
            except StoreFullError:  # free what was removed so far, which may make room for the rest
                self._free(engine)
                raise
            freed = self._free(engine)
            _forget_producers(engine)
            with contextlib.suppress(StoreFullError):  # then the next cleaning comes early
                engine.locks.write.holding(DEFAULT_TIMEOUT, _record_cleaning, engine, started_ms)
        return report._replace(freed_bytes=freed)

    def _free(self, engine: Engine) -> int:
        """Free the rows and segments of removed records; return the freed bytes."""
        delete_rows(engine)
        space, path = free_segments(engine), engine.place.path
        if space.blocked:
            self._defer(LATER_SECONDS)
            if self._was_blocked:
                self._warn_once(f"{path} is mapped by another process, so its disk space is freed only after that ends")
        self._was_blocked = bool(space.blocked)
        if space.kept:
            self._warn_once(
                f"the file system of {path} cannot punch holes, so removed records stay in the file, and retention "
                "does not bound its disk use: use a directory store, or close the store and run `kafkalite vacuum`"
            )
        return space.freed

    def _warn_once(self, text: str) -> None:
        if (text, "") not in self._warned:
            self._warned.add((text, ""))
            log().warning("%s", text)

    def _remove(self, engine: Engine, is_asked: bool, progress: Progress | None) -> CompactReport:
        """Run the steps that append to the journal."""
        topics, problems = list(_cleanable(engine)), list[str]()
        removed, old, superseded = dict[str, Mapping[int, int]](), 0, 0
        for topic in topics:
            with self._isolated(f"topic {topic.name!r} keeps its old records", problems):
                removed[topic.name], count = _retain(engine, topic)
                old += count
        if old:
            self._warn(engine, removed)
        with self._isolated("unused groups and transactional ids are not removed", problems):
            self._expire_groups(engine)
            _forget_transactional_ids(engine)
        logs = [(topic, *one) for topic in topics if topic.is_compacted for one in enumerate(topic.log_ids)]
        for done, (topic, number, log_id) in enumerate(logs):
            if progress is not None:
                progress(done, len(logs))
            with self._isolated(f"topic {topic.name!r}, partition {number} is not compacted further", problems):
                superseded += compaction.compact(engine, log_id, topic.settings, is_asked=is_asked)
        if progress is not None:
            progress(len(logs), len(logs))
        return CompactReport(superseded, 0, tuple(problems), old)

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
            if (consequence, "") not in self._warned:
                self._warned.add((consequence, ""))
                log().warning("%s", problems[-1], exc_info=is_bug)

    def _warn(self, engine: Engine, removed: Mapping[str, Mapping[int, int]]) -> None:
        """Log the groups that had not read removed records. `removed` has the partitions' new starts by topic."""
        prefix = internal.state_key(internal.OFFSETS_LOG, OffsetCommit.KIND.to_bytes(2))
        for key, value in published.table(engine, prefix):
            found = decode(internal.OFFSETS_LOG, key[2:], value)
            if not isinstance(found, OffsetCommit) or (found.topic, found.group_id) in self._warned:
                continue
            start = removed.get(found.topic, {}).get(found.partition, 0)
            if 0 <= found.offset < start:
                self._warned.add((found.topic, found.group_id))
                log().warning(
                    "group %r had not read all records that retention removed from topic %r (partition %d, offsets "
                    "%d to %d): it continues according to auto_offset_reset; increase retention_ms or retention_bytes",
                    found.group_id, found.topic, found.partition, found.offset, start - 1,
                )  # fmt: skip


def _record_cleaning(engine: Engine, time_ms: int) -> None:
    engine.index.write(index.set_cleaned, CATALOG_LOG, index.Cleaned(time_ms=time_ms))


def _retain(engine: Engine, topic: _Cleanable) -> tuple[dict[int, int], int]:
    """Remove a topic's expired records; return the new log start offsets and the number of records removed."""
    starts: dict[int, int] = {}
    retention_ms, retention_bytes = topic.retention
    if retention_ms < 0 and retention_bytes < 0:
        return starts, 0
    for partition, log_id in enumerate(topic.log_ids):
        ends: list[int | None] = []
        if retention_ms >= 0:
            oldest_ms = clock.now_ms() - retention_ms
            rows, timestamp_of = published.forward(engine, log_id), partial(_timestamp_of, engine, log_id)
            ends.append(expired(rows, oldest_ms, timestamp_of, partial(_records_of, engine, log_id, topic)))
        if retention_bytes >= 0:
            ends.append(exceeding(published.backward(engine, log_id), retention_bytes))
        end = max((end for end in ends if end is not None), default=None)
        if end is not None:
            starts[partition] = end
    by_log = [(topic.log_ids[partition], start) for partition, start in starts.items()]
    parts = range(0, len(by_log), LOGS_PER_STEP)
    return starts, sum(remove_before(engine, dict(by_log[first : first + LOGS_PER_STEP])) for first in parts)


def _cleanable(engine: Engine) -> Iterator[_Cleanable]:
    """Yield the topics that do not keep everything."""
    for key, value in published.table(engine, index.TOPICS):
        topic = TopicState(key[1:].decode(), msgpack.unpackb(value), -1)
        found = _Cleanable(topic.name, topic.log_ids, topic.settings)
        if found.is_compacted or max(found.retention) >= 0:
            yield found


def _timestamp_of(engine: Engine, log_id: int, row: BatchRow) -> int:
    """Return a batch's own maximum timestamp. For a damaged batch, the one in its row."""
    try:
        return parse(published.read(engine, log_id, row)).max_timestamp
    except CorruptRecordError:
        return row.max_timestamp


def _records_of(engine: Engine, log_id: int, topic: _Cleanable, row: BatchRow) -> Columns | None:
    """Return the records of a batch that compaction has joined, or could join; None for any other batch."""
    if not (topic.is_compacted or row.is_copy):
        return None
    try:
        envelope, columns = batch.decode(published.read(engine, log_id, row))
    except (CorruptRecordError, UnsupportedError):
        return None
    return None if envelope.is_control else columns


# Producers


def _forget_producers(engine: Engine) -> None:
    """Delete the rows of producers that have been idle for `producer_id_expiration_ms`.

    Segments provide the timing: a batch in a segment that ended that long ago was appended before.
    """
    if next(published.table(engine, index.PRODUCERS), None) is None:
        return
    oldest_ms = clock.now_ms() - engine.settings()["producer_id_expiration_ms"]
    numbers = [index.SEGMENT_KEY.unpack(key)[1] for key, _ in published.table(engine, index.SEGMENTS)]
    begun = bisect_right(numbers, oldest_ms, key=lambda number: engine.journal.header(number).created_ms)
    if not begun:
        return
    end = segment.position_of(numbers[begun - 1], 0)

    def forget_some(transaction: lmdb.Transaction, first: bytes) -> bytes:
        """Delete the rows under WRITE, so that none of these producers can append concurrently."""
        rows = list(islice(index.rows(transaction, index.PRODUCERS, first), ROWS_PER_STEP))
        idle = [key for key, value in rows if _is_idle(transaction, key, value, end, oldest_ms)]
        for key in idle:
            transaction.delete(key)
        return rows[-1][0] + b"\0" if len(rows) == ROWS_PER_STEP else b""

    next_key = index.PRODUCERS
    while next_key:
        next_key = engine.locks.write.holding(DEFAULT_TIMEOUT, engine.index.write, forget_some, next_key)


def _is_idle(transaction: lmdb.Transaction, key: bytes, value: bytes, end: int, oldest_ms: int) -> bool:
    """Return whether the producer's last batch was appended before a position.

    That is true if the batch lies there, or if a later batch of the log does: the producer's own batch may have been
    removed, or copied to the journal's end. If no batch of the log is left, their timestamps decide.
    """
    _, log_id, _ = index.PRODUCER_KEY.unpack(key)
    last_offset = ProducerState.decode(value).last_offset
    rows = list(islice(index.batches(transaction, log_id, last_offset), LOOKAHEAD_ROWS))
    if not rows:
        return index.log_end(transaction, log_id)[1] < oldest_ms
    return any(row.position < end for row in rows)


def _transactional_ids(engine: Engine) -> Iterator[tuple[bytes, bytes]]:
    """Yield keys and values of the records of all transactional ids."""
    prefix = internal.state_key(internal.TRANSACTION_LOG, b"")
    return ((key[len(prefix) :], value) for key, value in published.table(engine, prefix))


def _forget_transactional_ids(engine: Engine) -> None:
    """Remove the ids that no producer has used for `transactional_id_expiration_ms`. One with an open transaction
    stays.
    """
    oldest_ms = clock.now_ms() - engine.settings()["transactional_id_expiration_ms"]

    def is_idle(key: bytes, value: bytes | None) -> bool:
        found = decode(internal.TRANSACTION_LOG, key, value) if value is not None else None
        return (
            isinstance(found, TransactionLog)
            and found.start_timestamp_ms == NO_TIMESTAMP
            and found.last_update_timestamp_ms < oldest_ms
        )

    def forget(keys: Sequence[bytes], snapshot: Snapshot) -> Sequence[Append]:
        """Return the tombstones. Runs under WRITE, so that none of the ids can be claimed concurrently."""
        idle = [
            key
            for key in keys
            if is_idle(key, internal.state(snapshot.lmdb_transaction, internal.TRANSACTION_LOG, key))
        ]
        records = internal.batch_of([(key, None) for key in idle])
        return [Append(internal.TRANSACTION_LOG, records)] if idle else []

    found = [key for key, value in _transactional_ids(engine) if is_idle(key, value)]
    for first in range(0, len(found), ROWS_PER_STEP):
        engine.decide(partial(forget, found[first : first + ROWS_PER_STEP]), waits=False)

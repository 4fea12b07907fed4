"""Merging: joins consecutive small batches of a log into one copy, compressed with zstd.

Readers get the same offsets, timestamps, keys, values, headers and leader epochs from the copy. A log with a key index
gets smaller copies than others, because a lookup decompresses a whole batch for one record. `LogTotals.merged` says
where to continue, and a copy is never merged again. These batches stay as they are:

- those of compacted topics, which compaction joins;
- those in Kafka's format, which a fetch sends without converting them;
- transactional ones, markers, and the last batches of each producer;
- those with LogAppendTime, or with a record that has no timestamp: retention could not tell its age in a copy;
- damaged ones.

Unless it is forced, merging also leaves the newest batches, and those that retention will remove soon. It runs under
CLEANER.

A log's totals have the offset up to which the cleaner has counted the batches (`end`), and how many small ones it has
counted since the last merging (`small`).
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import groupby, takewhile
from operator import attrgetter, itemgetter
from typing import Final

import lmdb

from kafkalite.backend.operation import Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import KIB
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import compression, native
from kafkalite.formats.records.envelope import CODEC_BITS, DELETE_HORIZON, HEADER_SIZE, MAGIC_NATIVE, parse
from kafkalite.runtime.noop import never
from kafkalite.storage.cleaner import published, retention
from kafkalite.storage.cleaner.compaction import (
    LOOKUP_BYTES,
    LOOKUP_RECORDS,
    MIN_LOOKUP_RECORDS,
    Merge,
    RetainedBatch,
    size_of,
)
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.operations import Copy, Relocation
from kafkalite.system import clock

SMALL_BYTES: Final = 4 * KIB
"""A batch of less than this is small."""
INDEXED_BYTES: Final = 8 * KIB
PLAIN_BYTES: Final = 128 * KIB
"""The maximum uncompressed size of a copy, with a key index and without."""
COPIES_PER_RETENTION: Final = 16
"""`retention_bytes` removes whole batches, so a copy is at most that setting divided by this."""
DUE_BATCHES: Final = 500
"""Merging is due when a log has this many new small batches."""
NEWEST_OFFSETS: Final = 100
"""Unless it is forced, merging leaves this many offsets at the end of a log."""
MIN_LIFETIME_MS: Final = 3_600_000
"""Unless it is forced, merging leaves the batches that retention will remove within this time."""
ROWS_PER_PAUSE: Final = 16
PAUSE_SECONDS: Final = 0.001
"""While another thread commits, merging sleeps this long after every `ROWS_PER_PAUSE` batches."""
ROWS_PER_ROOM_CHECK: Final = 256
"""The free space is measured again after this many batches have been replaced."""
MIN_ROOM: Final = 2 * ROWS_PER_ROOM_CHECK * SMALL_BYTES
"""With less room, batches are merged only to free their segment (`segment_space.merge_segments`)."""
ROWS_PER_COMMIT: Final = 128
"""A commit replaces about this many batches, so that it blocks appends for less than a millisecond."""


def max_bytes(topic: TopicState) -> int:
    """Return the uncompressed size of a topic's copies; 0 if it is not merged."""
    settings = topic.settings
    _, retention_bytes = retention.limits(topic)
    # With `delete_finished`, a topic is a queue: its records are removed once all groups have finished them.
    if not settings["merge_batches"] or settings["delete_finished"] or topic.is_compacted:
        return 0

    size = INDEXED_BYTES if settings["key_index"] else PLAIN_BYTES
    size = min(size, settings["max_message_bytes"])
    if retention_bytes >= 0:
        size = min(size, retention_bytes // COPIES_PER_RETENTION)
    return size


def count_small(topic: TopicState | None, batches: Iterable[tuple[int, BatchRow]]) -> int:
    """Return how many batches, each given with its base offset, are small enough to be merged."""
    has_index = topic is not None and topic.settings["key_index"]
    return sum(1 for base_offset, row in batches if _is_small(row.last_offset + 1 - base_offset, row.length, has_index))


def _is_small(record_count: int, size: int, has_index: bool) -> bool:
    if size >= SMALL_BYTES:
        return False
    if not has_index:
        return True

    # A copy for lookups could take no other batch beside the parts in which a commit stores a large one.
    fills_copy = record_count >= MIN_LOOKUP_RECORDS and size >= LOOKUP_BYTES
    return record_count < LOOKUP_RECORDS and not fills_copy


def is_due(transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> bool:
    """Return whether a log has enough new small batches, and keeps them long enough to make merging worthwhile."""
    retention_ms, _ = retention.limits(topic)
    is_short_lived = 0 <= retention_ms <= MIN_LIFETIME_MS
    return ledger.totals(transaction, log_id).small >= DUE_BATCHES and max_bytes(topic) > 0 and not is_short_lived


def merge(
    engine: Engine, log_id: int, topic: TopicState, *, force: bool = False, should_stop: Callable[[], bool] = never
) -> tuple[int, bool]:
    """Merge a log's batches, as far as the cleaner has counted them, until `should_stop()` or until space is short.

    The caller holds CLEANER. Return how many batches were replaced, and whether `should_stop` ended the merging.
    """
    with engine.reading, engine.snapshot() as transaction:
        totals = ledger.totals(transaction, log_id)
        if totals.merged >= totals.end or not max_bytes(topic) or ledger.owner(transaction, log_id) is None:
            return 0, False
        remembered = index.remembered_batches(transaction, log_id)

    retention_ms, _ = retention.limits(topic)
    end = totals.end
    oldest_ms = 0
    if not force:
        end -= NEWEST_OFFSETS
        if retention_ms >= 0:
            oldest_ms = clock.now_ms() - retention_ms + MIN_LIFETIME_MS
    rows = takewhile(lambda row: row.last_offset < end, published.forward(engine, log_id, totals.merged))
    paced_rows = _pausing_for_commits(engine, rows)
    candidates = ((row, _read_if_mergeable(engine, topic, log_id, row, remembered, oldest_ms)) for row in paced_rows)

    merged_end = totals.merged
    replaced_count = 0
    next_room_check = 0
    is_stopped = False
    for copies, commit_end in _plan_commits(candidates, log_id, topic, is_final=force):
        if copies:
            if replaced_count >= next_room_check:
                if engine.space.room(Priority.APPEND) < MIN_ROOM:
                    break
                next_room_check = replaced_count + ROWS_PER_ROOM_CHECK
            engine.commit(Relocation(copies, Priority.BOOKKEEPING), waits=False)
            replaced_count += sum(len(copy.replaced) for copy in copies)
        merged_end = max(merged_end, commit_end)
        is_stopped = should_stop()
        if is_stopped:
            break

    def save_progress(transaction: lmdb.Transaction) -> None:
        small_count = totals.small if is_stopped else 0  # With its old count, an unfinished log stays due.
        ledger.set_totals(transaction, log_id, merged=merged_end, small=small_count)
        # Marking the log as changed makes the cleaner compute again when it is due.
        index.put_rows(transaction, ledger.mark(transaction, log_id))

    if merged_end > totals.merged or totals.small:
        engine.write_index(save_progress)
    return replaced_count, is_stopped


def copies_of(engine: Engine, batches: Iterable[tuple[int, BatchRow]]) -> Iterator[Copy]:
    """Yield the copies that would merge these batches, which are grouped by their log id. The caller holds CLEANER."""
    for log_id, log_batches in groupby(batches, itemgetter(0)):
        with engine.reading, engine.snapshot() as transaction:
            topic = ledger.owner(transaction, log_id)
            remembered = index.remembered_batches(transaction, log_id)
        if topic is None or not max_bytes(topic):
            continue

        rows = sorted((row for _, row in log_batches), key=attrgetter("last_offset"))
        candidates = ((row, _read_if_mergeable(engine, topic, log_id, row, remembered, oldest_ms=0)) for row in rows)
        for copies, _ in _plan_commits(candidates, log_id, topic, is_final=True):
            yield from copies


def _pausing_for_commits(engine: Engine, rows: Iterator[BatchRow]) -> Iterator[BatchRow]:
    """Yield rows, and pause while another thread commits: it would wait for the GIL after each of its system calls."""
    write_lock = engine.locks.write
    flush_lock = engine.locks.flush
    for number, row in enumerate(rows):
        if number % ROWS_PER_PAUSE == 0 and (write_lock.is_held or flush_lock.is_held):
            clock.sleep(PAUSE_SECONDS)
        yield row


def _read_if_mergeable(
    engine: Engine, topic: TopicState, log_id: int, row: BatchRow, remembered: Collection[int], oldest_ms: int
) -> RetainedBatch | None:
    """Return a batch with its records, or None if it must stay as it is.

    `remembered` has the base offsets of the producers' last batches. Batches from before `oldest_ms` expire soon.
    """
    expires_soon = index.NO_TIMESTAMP < row.max_timestamp < oldest_ms
    if row.length >= SMALL_BYTES or expires_soon:
        return None

    try:
        view = published.read(engine, log_id, row)
        envelope = parse(view)
        # An empty batch without `DELETE_HORIZON` marks lost records, which a copy would hide.
        plain_attributes = 0 if envelope.count else DELETE_HORIZON
        is_plain = envelope.magic == MAGIC_NATIVE and (envelope.attributes & ~CODEC_BITS) == plain_attributes
        is_already_merged = row.is_copy and envelope.codec and envelope.count > 1
        if not is_plain or is_already_merged or envelope.base_offset in remembered:
            return None
        if not _is_small(envelope.count, row.length, topic.settings["key_index"]):
            return None
        columns = native.checked(envelope, native.decode(envelope, view[HEADER_SIZE:]))
    except CorruptRecordError:
        return None

    if min(columns.timestamps_ms, default=0) < 0:
        return None  # In a copy, retention could not determine the age of a record without a timestamp.
    size = size_of(columns)
    return RetainedBatch(row, envelope, columns, is_changed=False, horizon_ms=None, is_separate=False, size=size)


def _plan_commits(
    candidates: Iterator[tuple[BatchRow, RetainedBatch | None]], log_id: int, topic: TopicState, *, is_final: bool
) -> Iterator[tuple[list[Copy], int]]:
    """Yield the copies for each commit, and the offset up to which the log is merged after it.

    `candidates` has each row with its records, or with None if it must stay as it is. The batches of an incomplete
    last copy are left for a later merging, unless this one `is_final`.
    """
    new_merge = partial(
        Merge, log_id, max_bytes(topic), codec=compression.ZSTD, is_for_lookups=topic.settings["key_index"]
    )
    open_merge = new_merge()
    copies: list[Copy] = []
    row_count = 0
    merged_end = 0

    for row, candidate in candidates:
        if candidate is None or not open_merge.accepts(candidate):
            copies += open_merge.copies()
            row_count += len(open_merge.batches)
            open_merge = new_merge()
            if candidate is None:
                row_count += 1  # Skipped batches count too, so that the caller regularly gets a chance to stop.
                merged_end = row.last_offset + 1
            else:
                merged_end = candidate.envelope.base_offset

            if row_count >= ROWS_PER_COMMIT:
                yield copies, merged_end
                copies = []
                row_count = 0
        if candidate is not None:
            open_merge.add(candidate)

    if is_final and len(open_merge.batches) > 1:
        copies += open_merge.copies()
        merged_end = open_merge.batches[-1].row.last_offset + 1
    yield copies, merged_end

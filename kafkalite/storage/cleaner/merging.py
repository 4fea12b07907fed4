"""Merging: joins consecutive small batches of a log into one copy, compressed with zstd.

Readers get the same offsets, timestamps, keys, values, headers and leader epochs from the copy. A log with a key index
gets smaller copies than others, because a lookup decompresses a whole batch for one record. `LogTotals.merged` says
where to continue, and a copy is never merged again. These batches stay as they are:

- those of compacted topics, which compaction joins;
- those in Kafka's format, which a fetch sends without converting them;
- transactional ones, markers, and the last batches of each producer;
- those with LogAppendTime, or with a record that has no timestamp: retention could not tell its age in a copy;
- damaged ones.

Unless it is forced, merging also leaves the newest batches, and those that retention will remove soon.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import partial
from itertools import groupby, takewhile
from operator import attrgetter, itemgetter
from typing import Final

import lmdb

from kafkalite.common.operation import Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.config import KIB
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import compression, native
from kafkalite.formats.records.envelope import CODEC_BITS, DELETE_HORIZON, HEADER_SIZE, MAGIC_NATIVE, parse
from kafkalite.noop import never
from kafkalite.storage.cleaner import published, retention
from kafkalite.storage.cleaner.compaction import Merge, RetainedBatch, size_of
from kafkalite.storage.commit import Copy, Relocation
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import checkpoint, index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

SMALL_BYTES: Final = 4 * KIB
"""A batch of less than this is small."""
INDEXED_BYTES: Final = 8 * KIB
PLAIN_BYTES: Final = 128 * KIB
"""The maximum uncompressed size of a copy, with a key index and without."""
COPIES_PER_RETENTION: Final = 16
"""`retention_bytes` removes whole batches, so it limits their size to this part of it."""
DUE_BATCHES: Final = 500
"""Merging is due when a log has this many new small batches."""
NEWEST_OFFSETS: Final = 100
MIN_LIFETIME_MS: Final = 3_600_000
ROWS_PER_PAUSE: Final = 16
PAUSE_SECONDS: Final = 0.001
ROWS_PER_ROOM_CHECK: Final = 256
MIN_ROOM: Final = 2 * ROWS_PER_ROOM_CHECK * SMALL_BYTES
"""With less room, batches are merged only to free their segment (`segment_space.merge_segments`)."""
ROWS_PER_COMMIT: Final = 128
"""A commit replaces about this many batches, so that it blocks appends for less than a millisecond."""


def max_bytes(topic: TopicState) -> int:
    """Return the uncompressed size of a topic's copies; 0 if it is not merged."""
    settings, (_, retention_bytes) = topic.settings, retention.limits(topic)
    if not settings["merge_batches"] or settings["delete_finished"] or topic.is_compacted:
        return 0
    size: int = min(INDEXED_BYTES if settings["key_index"] else PLAIN_BYTES, settings["max_message_bytes"])
    return size if retention_bytes < 0 else min(size, retention_bytes // COPIES_PER_RETENTION)


def is_due(transaction: lmdb.Transaction, log_id: int, topic: TopicState) -> bool:
    """Return whether a log has enough new small batches."""
    is_short_lived = 0 <= retention.limits(topic)[0] <= MIN_LIFETIME_MS
    return ledger.totals(transaction, log_id).small >= DUE_BATCHES and max_bytes(topic) > 0 and not is_short_lived


def merge(
    engine: Engine, log_id: int, topic: TopicState, *, force: bool = False, stops: Callable[[], bool] = never
) -> tuple[int, bool]:
    """Merge the counted batches of a log, until it `stops` or space is short. Under CLEANER.

    Return how many batches were replaced, and whether it has stopped early.
    """
    with engine.reading, engine.snapshot() as transaction:
        totals = ledger.totals(transaction, log_id)
        if totals.merged >= totals.end or not max_bytes(topic) or ledger.owner(transaction, log_id) is None:
            return 0, False
        remembered = index.remembered_batches(transaction, log_id)
    end, retention_ms = totals.end - (0 if force else NEWEST_OFFSETS), retention.limits(topic)[0]
    oldest_ms = 0 if force or retention_ms < 0 else clock.now_ms() - retention_ms + MIN_LIFETIME_MS
    rows = takewhile(lambda row: row.last_offset < end, published.forward(engine, log_id, totals.merged))
    rests = ((row, _small_batch(engine, log_id, row, remembered, oldest_ms)) for row in _yielding(engine, rows))
    merged, count, is_stopped, next_room_check = totals.merged, 0, False, 0
    for copies, reached in _commits(rests, log_id, topic, is_final=force):
        if copies:
            if count >= next_room_check:
                if engine.space.room(Priority.APPEND) < MIN_ROOM:
                    break
                next_room_check = count + ROWS_PER_ROOM_CHECK
            engine.commit(Relocation(copies, Priority.BOOKKEEPING), waits=False)
            count += sum(len(copy.replaced) for copy in copies)
        merged = max(merged, reached)
        if is_stopped := stops():
            break

    def save(transaction: lmdb.Transaction) -> None:
        ledger.set_totals(transaction, log_id, merged=merged, small=totals.small if is_stopped else 0)
        index.put_rows(transaction, ledger.mark(transaction, log_id))
        checkpoint.add_replaced(transaction, count)

    if merged > totals.merged or totals.small:
        engine.write_index(save)
    return count, is_stopped


def copies_of(engine: Engine, batches: Iterable[tuple[int, BatchRow]]) -> Iterator[Copy]:
    """Yield the copies that would merge these batches, which are grouped by their log. Under CLEANER."""
    for log_id, found in groupby(batches, itemgetter(0)):
        with engine.reading, engine.snapshot() as transaction:
            topic, remembered = ledger.owner(transaction, log_id), index.remembered_batches(transaction, log_id)
        if topic is not None and max_bytes(topic):
            rows = sorted((row for _, row in found), key=attrgetter("last_offset"))
            rests = ((row, _small_batch(engine, log_id, row, remembered, 0)) for row in rows)
            for copies, _ in _commits(rests, log_id, topic, is_final=True):
                yield from copies


def _yielding(engine: Engine, rows: Iterator[BatchRow]) -> Iterator[BatchRow]:
    """Yield rows, and pause while another thread commits: it would wait for the GIL after each of its system calls."""
    write, flush = engine.locks.write, engine.locks.flush
    for number, row in enumerate(rows):
        if not number % ROWS_PER_PAUSE and (write.is_held or flush.is_held):
            clock.sleep(PAUSE_SECONDS)
        yield row


def _small_batch(
    engine: Engine, log_id: int, row: BatchRow, remembered: Collection[int], oldest_ms: int
) -> RetainedBatch | None:
    """Return a batch with its records, or None if it must stay as it is."""
    if row.length >= SMALL_BYTES or index.NO_TIMESTAMP < row.max_timestamp < oldest_ms:
        return None
    try:
        view = published.read(engine, log_id, row)
        envelope = parse(view)
        attributes = envelope.attributes & ~CODEC_BITS
        is_plain = attributes == (0 if envelope.count else DELETE_HORIZON)  # otherwise an empty one marks lost records
        is_merged = row.is_copy and envelope.codec and envelope.count > 1
        if envelope.magic != MAGIC_NATIVE or not is_plain or is_merged or envelope.base_offset in remembered:
            return None
        columns = native.checked(envelope, native.decode(envelope, view[HEADER_SIZE:]))
    except CorruptRecordError:
        return None
    if min(columns.timestamps_ms, default=0) < 0:
        return None
    return RetainedBatch(row, envelope, columns, False, None, False, size_of(columns))


def _commits(
    rests: Iterator[tuple[BatchRow, RetainedBatch | None]], log_id: int, topic: TopicState, *, is_final: bool
) -> Iterator[tuple[list[Copy], int]]:
    """Yield the copies for each commit, and the offset up to which the log is merged. The batches of an incomplete
    last copy wait for more, unless this `is_final`.
    """
    new_run = partial(
        Merge, log_id, max_bytes(topic), codec=compression.ZSTD, is_for_lookups=topic.settings["key_index"]
    )
    copies, run, reached, count = list[Copy](), new_run(), 0, 0
    for row, rest in rests:
        if rest is None or not run.accepts(rest):
            copies += run.copies()
            count += len(run.rests) + (rest is None)
            reached = row.last_offset + 1 if rest is None else rest.envelope.base_offset
            run = new_run()
            if count >= ROWS_PER_COMMIT:
                yield copies, reached
                copies, count = [], 0
        if rest is not None:
            run.add(rest)
    if is_final and len(run.rests) > 1:
        copies, reached = [*copies, *run.copies()], run.rests[-1].row.last_offset + 1
    yield copies, reached

"""Returns the disk space of removed records, by emptying and freeing segments.

Retention, compaction and deletions only make batches unreachable. Their bytes stay in the journal, which can be freed
only a whole segment at a time. All logs share the segments, so one small batch that is kept forever would keep a large
segment. This module copies such batches to the journal's end, and then frees their segments.

For example, with segments of 64 MiB, of which the last one is still being written:

    segment    1    2    3    4
    live MiB   0    2   60   10    before
    live MiB   -    -   60   12    after: 1 was dead, 2 was worth moving, and 3 was not

`free_segments` has four phases:

1. Read each segment's live bytes from the ledger (`usage_before`).
2. Choose the emptiest segments (`worth_moving`), and copy their live batches, which keep their offsets (`relocate`).
3. If only an internal log keeps segments alive (`worth_rewriting`), append its state rows again, and raise its log
   start offset past the old records (`rewrite`). If another process writes in between, the later record wins. Recovery
   ignores the old records even if their segment still exists, because the segment with a newer one may be gone.
4. Free the dead segments that are not retained, and that lie wholly before the durable and published positions.

The order within phase 4 makes a crash harmless. It flushes the copies. Then it writes a durable link into the header of
the next segment that stays, so that the journal path skips the dead ones (`segment.Header.link`). Then it frees their
space, and last it deletes their rows in the index. If another process's memory map prevents freeing a segment, its row
stays, and the next cleaning tries again.

Once nothing is left to free, all phases are skipped until a segment ends, the catalog changes, or batches are copied.
A full store tries harder, with `squeeze_segments` and `merge_segments`.

In the ledger, `SHARES` has the bytes of each log in each segment, and `LIVE` their sum by segment, without the internal
logs. They reflect appends and removals only after `changed_logs.update`.

A commit calls its `decide` function under WRITE, perhaps more than once, and appends what that returns.
`Priority.FREEING` lets it use the reserve of a full store. With `waits=False`, it does not wait for a flush.
"""

import contextlib
import math
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, islice, pairwise, takewhile
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import CorruptRecordError, StoreFullError
from kafkalite.formats.records import envelope
from kafkalite.storage import catalog, internal_logs
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.cleaner import changed_logs, merging, published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.copy.retained import freeing
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, ledger, secondary
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import Header
from kafkalite.storage.operations import Copy, Relocation, Rewrite
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk
from kafkalite.system.locks import give_way

ROWS_PER_CHUNK: Final = 500
SMALL_STATE_ROWS: Final = 100
"""An internal log with at most this many keys is measured every time."""
KEYS_PER_NEW_RECORD: Final = 8
"""A larger state is measured again when its log has grown by one record for this many keys."""
BYTES_PER_COMMIT: Final = segment.FIRST_SIZE // 8
"""Bytes that one commit copies or rewrites. A commit that does not fit leaves the rest of its segment unused."""
NEGLIGIBLE_RATIO: Final = 1 / 16
"""A segment with a smaller live fraction is always worth moving."""
KEYS_PER_COMMIT: Final = 50
RECORD_OVERHEAD: Final = 8
"""Approximate bytes of an internal record, in addition to its key and value."""
SQUEEZED_LIVE_RATIO: Final = 0.85
"""A full store empties the segments with a smaller live fraction."""
MIN_GAIN_FACTOR: Final = 4
"""Internal records are rewritten if that frees this many times their size."""


class SegmentUsage(NamedTuple):
    """The segments that could be freed, and their live data."""

    sizes: Mapping[int, int]
    live: Mapping[int, int]
    """Live bytes of users' batches, frames included, by segment; segments without any are left out."""
    internal: Mapping[int, Collection[int]]
    """For each internal log, the segments with batches of it, among those that are not in `live`."""

    def dead(self) -> set[int]:
        """Return the segments without a live batch."""
        return self.sizes.keys() - self.live.keys() - self.segments_of(self.internal)

    def segments_of(self, internal_log_ids: Iterable[int]) -> set[int]:
        """Return the segments that have batches of these internal logs, but no live batch of a user."""
        numbers: set[int] = set()
        for log_id in internal_log_ids:
            numbers.update(self.internal[log_id])
        return numbers & (self.sizes.keys() - self.live.keys())


class FreedSpace(NamedTuple):
    """What became of the space of the segments without live batches, in bytes."""

    freed: int = 0
    blocked: int = 0
    """Not freed yet, because another process has it mapped."""
    can_evict: bool = False
    """Whether more could be freed, by evicting retained segments."""


# Decisions


def worth_moving(
    sizes: Mapping[int, int], live: Mapping[int, int], min_live_ratio: float, *, is_short_of_space: bool = False
) -> set[int]:
    """Return the segments whose live batches should be copied, so that they can be freed.

    The emptiest are chosen until `min_live_ratio` of the remaining space is live, and always those that are almost
    empty. One segment of waste is tolerated, because retention soon frees a topic's oldest segment without any copying.
    With `is_short_of_space`, every segment below the ratio is chosen.
    """
    used_bytes = sum(sizes[number] for number in live)
    tolerated_bytes: float = used_bytes
    if min_live_ratio:
        tolerated_bytes = sum(live.values()) / min_live_ratio + max(sizes.values(), default=0)

    segments_to_move = set()
    for number in sorted(live, key=lambda number: live[number] / sizes[number]):
        live_ratio = live[number] / sizes[number]
        if live_ratio >= min_live_ratio:
            break
        is_tolerable = used_bytes <= tolerated_bytes and live_ratio > NEGLIGIBLE_RATIO
        if is_tolerable and not is_short_of_space:
            break
        segments_to_move.add(number)
        used_bytes -= sizes[number] - live[number]
    return segments_to_move


def worth_rewriting(usage: SegmentUsage, states: Mapping[int, int]) -> set[int]:
    """Return the internal logs to rewrite, so that segments become free that only they keep in use.

    `states` has the size of each log after a rewrite. The gain must be worth it: see `MIN_GAIN_FACTOR`.
    """
    log_ids = {log_id for log_id in usage.internal if usage.segments_of([log_id])}
    while log_ids:
        other_logs = usage.internal.keys() - log_ids
        freed_segments = usage.segments_of(log_ids) - usage.segments_of(other_logs)
        gain = sum(usage.sizes[number] for number in freed_segments)
        cost = sum(states[log_id] for log_id in log_ids)
        if gain >= MIN_GAIN_FACTOR * cost:
            break

        # Try again without the largest log, which must not keep the others from being rewritten.
        log_ids.remove(max(log_ids, key=lambda log_id: states[log_id]))
    return log_ids


# Segments


def squeeze_segments(engine: Engine, *, evicts: bool = False) -> FreedSpace:
    """Free as much as possible in a full store, by repeating `free_segments` as long as that gains room.

    It also ends the last segment so that it can be freed, moves batches for a smaller gain, and trims a large internal
    log one segment at a time.
    """
    with contextlib.suppress(StoreFullError):
        _end_segment_if_worthwhile(engine)

    freed_bytes = 0
    while True:
        room_before = engine.space.room(Priority.FREEING)
        space = free_segments(engine, is_short_of_space=True, evicts=evicts)
        freed_bytes += space.freed
        if not space.freed or engine.space.room(Priority.FREEING) <= room_before:
            break
    if engine.is_following:  # Trimming appends records, which only the leader can do.
        return space._replace(freed=freed_bytes)

    for log_id in range(CATALOG_LOG + 1, FIRST_USER_LOG):
        totals = _totals(engine, log_id)
        if totals.size <= segment.FIRST_SIZE:
            continue
        max_bytes = sum(record_sizes(engine, log_id)) + segment.FIRST_SIZE // 2
        with contextlib.suppress(StoreFullError, CorruptRecordError):
            while _totals(engine, log_id).size > max_bytes:
                # Stopping at the original end keeps this loop from trimming the records that it has appended.
                if not _trim_oldest_segment(engine, log_id, totals.end):
                    break
                space = free_segments(engine, is_short_of_space=True, evicts=evicts)
                freed_bytes += space.freed
    return space._replace(freed=freed_bytes)


def roll(engine: Engine) -> int:
    """Begin a segment of the smallest size, with a record that changes nothing; return its number."""

    def decide(snapshot: Snapshot) -> list[Append]:
        # The catalog's record "next_log" has the next unused log id. It is written again with the same value.
        next_log = index.fact(snapshot.lmdb_transaction, "next_log") or FIRST_USER_LOG
        return catalog.appends_of([(("next_log",), next_log)])

    engine.allocator.prepare_smallest()
    end_position = engine.commit(Rewrite(decide, rolls=True)).end
    engine.flush()
    return segment.number_of(end_position)


def _last_segment(engine: Engine) -> tuple[index.Positions, int]:
    """Return where the journal ends, and the live bytes in its last segment."""
    changed_logs.update(engine)
    with engine.reading, engine.snapshot() as transaction:
        positions = index.read_positions(transaction)
        live_row = index.get(transaction, ledger.key_of(ledger.LIVE, segment.number_of(positions.tail)))
        return positions, int.from_bytes(live_row or b"")


def end_drained_segment(engine: Engine, *, force: bool) -> None:
    """Begin a new segment if almost nothing in the last one is live, so that an empty queue takes little space.

    Without `force`, a segment that has only just begun stays: a busy queue would never reach large segments.
    """
    positions, live_bytes = _last_segment(engine)
    used_bytes = positions.segment_size if force else segment.byte_of(positions.tail)
    if used_bytes > segment.FIRST_SIZE and live_bytes <= used_bytes * NEGLIGIBLE_RATIO:
        roll(engine)


def _end_segment_if_worthwhile(engine: Engine) -> None:
    """Begin a new segment, so that the last one can be freed.

    That is worthwhile if it is half written or oversized, less than half live, and there is room to copy that part.
    """
    positions, live_bytes = _last_segment(engine)
    half_size = positions.segment_size // 2
    is_movable = live_bytes < min(half_size, _room_to_copy(engine))
    is_half_written = segment.byte_of(positions.tail) > half_size
    is_worth_ending = is_half_written or positions.segment_size > 2 * engine.space.segment_limit()

    if is_movable and is_worth_ending and not engine.is_following:
        # A segment begins with a commit. This one repeats records of the catalog, which changes nothing.
        chunk = _RewriteChunk(engine.journal, CATALOG_LOG, index.CATALOG, b"")
        engine.commit(Rewrite(chunk.decide, rolls=True))


def free_segments(engine: Engine, *, is_short_of_space: bool = False, evicts: bool = False) -> FreedSpace:
    """Empty the segments that are mostly dead, and free all dead ones.

    With `is_short_of_space`, batches are moved for a smaller gain. With `evicts`, retained segments are freed too.
    """
    end = _flush_finished_segments(engine)
    changed_logs.update(engine)  # After this, the ledger has counted all batches in the segments before `end`.
    with engine.reading, engine.snapshot() as transaction:
        if not is_short_of_space and _has_nothing_to_free(engine, transaction, end):
            return FreedSpace()

    usage = usage_before(engine, end)
    had_room = True
    postponed_segments: set[int] = set()
    if not engine.is_following:  # A follower cannot append. It receives the leader's copies instead.
        min_live_ratio = engine.settings()["cleaner_min_live_ratio"]
        if is_short_of_space:
            min_live_ratio = max(min_live_ratio, SQUEEZED_LIVE_RATIO)
        segments_to_move = worth_moving(usage.sizes, usage.live, min_live_ratio, is_short_of_space=is_short_of_space)
        if not evicts:
            # A retained segment cannot be freed, so moving its batches would only take more space.
            postponed_segments = engine.locks.retained(segments_to_move)
        usage, had_room = _empty_segments(engine, usage, segments_to_move - postponed_segments, end)

    space = _free_dead_segments(engine, usage, evicts=evicts)
    if postponed_segments:
        space = space._replace(can_evict=True)
    if had_room and not space.can_evict and not space.blocked:
        with contextlib.suppress(StoreFullError):
            engine.write_index(lambda transaction: _record_nothing_to_free(engine, transaction, end))
    return space


def _flush_finished_segments(engine: Engine) -> int:
    """Flush the segments before the last, if needed. Return the number before which all are durable and published."""
    positions = engine.index.positions()
    end = segment.number_of(positions.tail)
    if segment.number_of(min(positions.durable, positions.published)) < end:
        engine.flush()
        end = min(end, segment.number_of(engine.index.positions().published))
    return end


def _empty_segments(
    engine: Engine, usage: SegmentUsage, segments_to_move: Collection[int], end: int
) -> tuple[SegmentUsage, bool]:
    """Move the users' batches out of these segments, and then rewrite the internal logs that are worth it.

    Return the new usage of the segments before `end`, and whether there was room for everything.
    """
    had_room = True
    if segments_to_move:
        had_room = relocate(engine, {number: usage.live[number] for number in segments_to_move})
        usage = usage_before(engine, end)

    state_sizes = {log_id: _state_size(engine, log_id) for log_id in usage.internal}
    logs_to_rewrite = worth_rewriting(usage, state_sizes)
    for log_id in logs_to_rewrite:
        with contextlib.suppress(CorruptRecordError):  # A damaged scheduled record stays where a repair may find it.
            if not rewrite(engine, log_id, state_sizes[log_id]):
                had_room = False

    if segments_to_move or logs_to_rewrite:
        changed_logs.update(engine)
        usage = usage_before(engine, end)
    return usage, had_room


def _has_nothing_to_free(engine: Engine, transaction: lmdb.Transaction, end: int) -> bool:
    return index.get(transaction, ledger.NOTHING_TO_FREE) == _journal_fingerprint(engine, transaction, end)


def _record_nothing_to_free(engine: Engine, transaction: lmdb.Transaction, end: int) -> None:
    """Let later cleanings skip `free_segments`, unless a log has changed: then the usage may be outdated already."""
    if index.next_log(transaction, ledger.CHANGED, 0) is None:
        transaction.put(ledger.NOTHING_TO_FREE, _journal_fingerprint(engine, transaction, end))


def _journal_fingerprint(engine: Engine, transaction: lmdb.Transaction, end: int) -> bytes:
    """Return a value that changes when there may be more to free: a segment ends, or the catalog or role changes."""
    catalog_end, _ = index.log_end(transaction, CATALOG_LOG)
    return b"%d %d %d" % (end, catalog_end, engine.is_following)


def usage_before(engine: Engine, end: int) -> SegmentUsage:
    """Return the usage of the segments before `end`, by the batches that the ledger has counted."""
    sizes = {number: size for number, size in published.segment_sizes(engine).items() if number < end}

    live_bytes = {}
    for key, value in published.table(engine, ledger.LIVE):
        number = int.from_bytes(key.removeprefix(ledger.LIVE))
        if number in sizes:
            live_bytes[number] = int.from_bytes(value)

    # Whatever is left in a segment without users' batches belongs to an internal log.
    segments_by_log: dict[int, set[int]] = {}
    for number in sizes.keys() - live_bytes.keys():
        for key, _ in published.table(engine, ledger.key_of(ledger.SHARES, number)):
            _, _, log_id, _ = ledger.SHARE_KEY.unpack(key)
            segments_by_log.setdefault(log_id, set()).add(number)
    return SegmentUsage(sizes, live_bytes, segments_by_log)


def _delete_rows(engine: Engine, keys: Sequence[bytes]) -> None:
    """Delete rows of the index, in small transactions."""

    def delete_chunk(transaction: lmdb.Transaction, start: int) -> None:
        index.put_rows(transaction, [(key, None) for key in keys[start : start + ROWS_PER_CHUNK]])
        # Tests inject faults here. Otherwise the call does nothing.
        disk.fault_point("index commit")

    for start in range(0, len(keys), ROWS_PER_CHUNK):
        engine.write_index(delete_chunk, start)


# Relocation


def unused_bytes(engine: Engine) -> int:
    """Return how many bytes the last segment and the prepared one can still take."""
    positions = engine.positions()
    return positions.spare_size + positions.segment_size - segment.byte_of(positions.tail)


def _room_to_copy(engine: Engine) -> int:
    """Return how many bytes may be copied. One small segment is left for a deletion, in case copying frees nothing."""
    return engine.space.room(Priority.FREEING) + unused_bytes(engine) - segment.FIRST_SIZE


def merge_segments(engine: Engine, target_room: float, problems: list[str]) -> Iterator[int]:
    """Empty the segments whose data shrinks enough by merging small batches, until appends have `target_room` bytes.

    After each segment, yield how many batches were merged, so that the caller frees it. Merging one log after another
    would need room for all copies first, because the logs share their segments.

    If a segment's copies do not fit, add a message to `problems`, and stop.
    """
    engine.flush()
    end = segment.number_of(engine.positions().published)
    changed_logs.update(engine)

    # No segment is examined twice for an append. A cleaning that a user asks for has no target, and examines them all.
    last_skipped = 0
    with engine.reading, engine.snapshot() as transaction:
        if target_room < math.inf:
            last_skipped = ledger.memo(transaction, ledger.MERGED) or 0

    last_examined = last_skipped
    usage = usage_before(engine, end)
    for number in sorted(usage.live):
        if number <= last_skipped:
            continue
        if engine.space.room(Priority.APPEND) >= target_room:
            break

        copies = list(merging.copies_of(engine, _live_batches(engine, number)))
        size = usage.live[number] - sum(_saved_bytes(copy) for copy in copies)
        if copies and size < SQUEEZED_LIVE_RATIO * usage.sizes[number]:
            if size > _room_to_copy(engine):
                problems.append(
                    f"the small batches of segment {number} were not merged, because there is no room for {size} bytes "
                    "of copies: delete records, or run `kafkalite vacuum`"
                )
                break
            _commit_copies(engine, copies)
            _copy_live_batches(engine, [number])
            yield sum(len(copy.replaced) for copy in copies)
        last_examined = number

    if last_examined > last_skipped:
        engine.write_index(index.put_rows, [(ledger.MERGED, msgpack.packb(last_examined))])


def _saved_bytes(copy: Copy) -> int:
    """Return how much less of the journal a copy takes than the batches that it replaces."""
    return sum(padded_size(row.length) for row in copy.replaced) - padded_size(copy.batch.size)


def relocate(engine: Engine, live: Mapping[int, int]) -> bool:
    """Move batches out of segments, given with their live bytes; return False if there is no room for all of them."""
    # Moving part of a segment frees nothing. So take as many whole segments as fit, the emptiest first.
    numbers = sorted(live, key=lambda number: live[number])
    cumulative_bytes = list(accumulate(live[number] for number in numbers))
    count = bisect_right(cumulative_bytes, _room_to_copy(engine))

    with contextlib.suppress(StoreFullError):
        _copy_live_batches(engine, numbers[:count])
        return count == len(numbers)
    return False


def _copy_live_batches(engine: Engine, segments: Collection[int]) -> None:
    """Copy the live batches of segments to the journal's end."""
    _commit_copies(engine, _unchanged_copies(engine, segments))


def _unchanged_copies(engine: Engine, segments: Collection[int]) -> Iterator[Copy]:
    """Yield an exact copy of each live batch in these segments."""
    for number in sorted(segments):
        for log_id, row in _live_batches(engine, number):
            try:
                batch = published.read(engine, log_id, row)
            except CorruptRecordError:
                continue  # A damaged batch stays where it is, so that a repair may find it.
            header = envelope.parse(batch)
            # `sealed` wraps the stored bytes for a commit, without encoding the records again.
            yield Copy(log_id, envelope.sealed(header, batch), header.base_offset, header.leader_epoch, [row])


def _commit_copies(engine: Engine, copies: Iterable[Copy]) -> None:
    """Append copies that empty their segments, in small commits."""
    pending_copies: list[Copy] = []
    pending_bytes = 0
    pending_rows = 0
    for copy in copies:
        is_commit_full = pending_rows >= ROWS_PER_CHUNK or pending_bytes + copy.batch.size > BYTES_PER_COMMIT
        if pending_copies and is_commit_full:
            engine.commit(Relocation(pending_copies, Priority.FREEING), waits=False)
            pending_copies = []
            pending_bytes = 0
            pending_rows = 0
        pending_copies.append(copy)
        pending_bytes += copy.batch.size
        pending_rows += len(copy.replaced)

    if pending_copies:
        engine.commit(Relocation(pending_copies, Priority.FREEING), waits=False)


def _live_batches(engine: Engine, number: int) -> Iterator[tuple[int, BatchRow]]:
    """Yield the users' batches that the ledger has counted in a segment, with their log ids.

    The index cannot list batches by segment. But the ledger has each log's share of the segment, which says from
    which offset to search the log, and how many bytes there are to find.
    """
    shares = list(published.table(engine, ledger.key_of(ledger.SHARES, number)))
    for key, value in shares:
        _, _, log_id, is_copy = ledger.SHARE_KEY.unpack(key)
        remaining_bytes, lowest_offset = ledger.SHARE_ROW.unpack(value)
        if log_id < FIRST_USER_LOG:
            continue

        for row in published.stored(engine, log_id, lowest_offset):
            if segment.number_of(row.position) == number and row.is_copy == is_copy:
                yield log_id, row
                remaining_bytes -= padded_size(row.length)
                if remaining_bytes <= 0:
                    break


# Internal logs


def _state_tables(log_id: int) -> Sequence[bytes]:
    """Return the index's tables with the state of an internal log."""
    if log_id == CATALOG_LOG:
        return index.TOPICS, index.CATALOG, index.LOGS
    return (internal_logs.state_key(log_id, b""),)


def _totals(engine: Engine, log_id: int) -> ledger.LogTotals:
    return engine.read_index(ledger.totals, log_id)


def record_sizes(engine: Engine, log_id: int) -> list[int]:
    """Return the size of each record that a rewrite of an internal log would append."""
    sizes = []
    for table in _state_tables(log_id):
        sizes += [secondary.state_size(key, value) + RECORD_OVERHEAD for key, value in published.table(engine, table)]
    return sizes


def _trim_oldest_segment(engine: Engine, log_id: int, end: int) -> bool:
    """Append an internal log's current records in its oldest segment again, and raise its start past that segment.

    This needs less room than a rewrite. Return False if even that is missing, or if there is nothing to trim before
    offset `end`.
    """
    batch_rows = _batches_in_oldest_segment(engine, log_id, end)
    if not batch_rows:
        return False

    # These are the index rows that the batches have set. One is still current if the index has the same value.
    old_state: dict[bytes, bytes | None] = {}
    for batch_row in batch_rows:
        old_state.update(internal_logs.rows(log_id, bytes(published.read(engine, log_id, batch_row))))

    def current_records(snapshot: Snapshot, keys: Sequence[bytes]) -> list[tuple[bytes, bytes | None]]:
        """Return the records of those keys whose values in the index are still the ones in `old_state`."""
        transaction = snapshot.lmdb_transaction
        current_rows = []
        for key in keys:
            value = old_state[key]
            if value is not None and value == index.get(transaction, key):
                current_rows.append((key, value))
        # `records_of` turns rows back into records. Only the journal has the values of scheduled records.
        return list(internal_logs.records_of(transaction, engine.journal, current_rows))

    def decide(keys: Sequence[bytes], snapshot: Snapshot) -> list[Append]:
        # The keys are compared again within the commit, so that an old value never overwrites a concurrent change.
        return _appends_of(log_id, current_records(snapshot, keys))

    keys = list(old_state)
    needed_bytes = sum(len(key) + len(value or b"") for key, value in engine.read(current_records, keys))
    if needed_bytes > _room_to_copy(engine):
        return False

    for start in range(0, len(keys), KEYS_PER_COMMIT):
        chunk_keys = keys[start : start + KEYS_PER_COMMIT]
        engine.commit(Rewrite(partial(decide, chunk_keys)), waits=False)
    remove_before(engine, {log_id: batch_rows[-1].last_offset + 1})
    return True


def _batches_in_oldest_segment(engine: Engine, log_id: int, end: int) -> list[BatchRow]:
    """Return a log's batches in its oldest segment; none if that is still written, or if the log starts at `end`."""
    rows = published.forward(engine, log_id)
    first_row = next(rows, None)
    if first_row is None or first_row.last_offset >= end:
        return []

    number = segment.number_of(first_row.position)
    if number == segment.number_of(engine.positions().tail):
        return []
    return [first_row, *takewhile(lambda row: segment.number_of(row.position) == number, rows)]


def _appends_of(log_id: int, records: Sequence[tuple[bytes, bytes | None]]) -> list[Append]:
    if not records:
        return []
    return [Append(log_id, internal_logs.batch_of(records))]


def _state_size(engine: Engine, log_id: int) -> int:
    """Return the bytes of an internal log's state. Measuring reads all its rows, so a large state's size is cached."""
    totals = _totals(engine, log_id)
    cached_size, cache_end = totals.state
    if totals.end < cache_end:
        return cached_size

    sizes = record_sizes(engine, log_id)
    size = sum(sizes)
    if len(sizes) > SMALL_STATE_ROWS:
        cache_end = totals.end + len(sizes) // KEYS_PER_NEW_RECORD
        engine.write_index(partial(ledger.set_totals, log_id=log_id, state=(size, cache_end)))
    return size


def rewrite(engine: Engine, log_id: int, size: int) -> bool:
    """Rewrite an internal log whose state has `size` bytes; return False if there is no room for that.

    It requires room for twice the size: a rewrite that stops early frees nothing, and large records may fill only half
    of each segment. A state that fits into one commit is always tried.
    """
    with contextlib.suppress(StoreFullError):
        if size < max(BYTES_PER_COMMIT, _room_to_copy(engine) // 2):
            _append_state(engine, log_id)
            return True
    return False


def _append_state(engine: Engine, log_id: int) -> None:
    """Append the last record of each key of an internal log again, then raise the log's start to the first of these.

    Other processes may change keys meanwhile. Each commit appends the values that are current at that time, and later
    records win.
    """
    start: int | None = None
    for table in _state_tables(log_id):
        next_key = b""
        while True:
            chunk = _RewriteChunk(engine.journal, log_id, table, next_key)
            engine.commit(Rewrite(chunk.decide), waits=False)
            if start is None:
                start = chunk.base_offset
            if chunk.last_key is None:
                break
            next_key = chunk.last_key + b"\0"
            if chunk.is_full:
                give_way()

    assert start is not None, "every internal log has a table"
    remove_before(engine, {log_id: start})


class _RewriteChunk:
    """One commit of a rewrite: the rows of an index table from the key `start`, as records of their internal log."""

    def __init__(self, journal: Journal, log_id: int, table: bytes, start: bytes) -> None:
        self._journal = journal
        self._log_id = log_id
        self._table = table
        self._start = start
        self.base_offset = 0
        """The log's end offset before this chunk."""
        self.last_key: bytes | None = None
        """The key of the chunk's last row; None if there was no row."""
        self.is_full = False
        """Whether the chunk has reached a limit, so that more rows may follow."""

    def decide(self, snapshot: Snapshot) -> Sequence[Append]:
        """Read the chunk's rows within its commit, and return what to append. Set `base_offset` and `last_key`."""
        transaction = snapshot.lmdb_transaction
        self.base_offset, _ = index.log_end(transaction, self._log_id)
        self.last_key = None

        rows = []
        size = 0
        for key, value in islice(index.rows(transaction, self._table, self._start), ROWS_PER_CHUNK):
            rows.append((key, value))
            self.last_key = key
            size += secondary.state_size(key, value)
            if size >= BYTES_PER_COMMIT:
                break
        self.is_full = size >= BYTES_PER_COMMIT or len(rows) == ROWS_PER_CHUNK

        if self._log_id == CATALOG_LOG:
            records = [catalog.record_of(key, value) for key, value in rows]
        else:
            records = list(internal_logs.records_of(transaction, self._journal, rows))
        return _appends_of(self._log_id, records)


# Freeing


def _free_dead_segments(engine: Engine, usage: SegmentUsage, *, evicts: bool) -> FreedSpace:
    """Free the dead segments that are not retained; with `evicts`, the retained ones too."""
    space = FreedSpace()
    sizes = {number: usage.sizes[number] for number in usage.dead()}
    if not sizes:
        return space

    engine.flush()  # The copies must be durable before their originals are gone.
    # `freeing` locks the segments, so that no reader begins to retain them, and provides those that must stay.
    with freeing(engine.current_location(), engine.journal.store_id, sizes, evicts=evicts) as retained:
        unretained_sizes = {number: sizes[number] for number in sorted(sizes) if number not in retained}
        if unretained_sizes:
            space = _remove_segments(engine, unretained_sizes, retained)
    return space._replace(can_evict=bool(retained))


def _remove_segments(engine: Engine, dead: Mapping[int, int], retained: Collection[int]) -> FreedSpace:
    """Remove dead segments, given with their sizes. The `retained` ones are dead too, but stay."""
    engine.prepare_to_write()

    # The segments leave the path first, so that recovery never looks for a missing one. After an interrupted cleaning,
    # a dead segment may be off the path already. So each walk along the path starts at a live one.
    journal = engine.journal
    all_dead = {*dead, *retained}
    for previous_number, number in pairwise(published.segment_sizes(engine)):
        if previous_number in all_dead and number not in all_dead:
            _unlink_before(journal, journal.header(number), dead, retained)

    # A segment's row goes last: as long as it exists, the next cleaning tries again.
    mapped_segments = engine.locks.spare.holding(DEFAULT_TIMEOUT, journal.remove, dead)
    removed_segments = [number for number in dead if number not in mapped_segments]
    _delete_rows(engine, [index.SEGMENT_KEY.pack(index.SEGMENT, number) for number in removed_segments])

    blocked_bytes = sum(dead[number] for number in mapped_segments)
    return FreedSpace(freed=sum(dead.values()) - blocked_bytes, blocked=blocked_bytes)


def _unlink_before(journal: Journal, header: Header, dead: Collection[int], retained: Collection[int]) -> None:
    """Take the dead segments between a live segment's `header` and the previous live segment off the journal path."""
    while True:
        previous_end = header.previous
        number = segment.number_of(previous_end.position)
        while number in dead:
            previous_end = journal.header(number).previous
            number = segment.number_of(previous_end.position)

        # An existing link is written again, because an interrupted cleaning may not have flushed it.
        if previous_end != header.previous or header.link:
            journal.link(header, previous_end)

        # A retained segment stays on the path, but more dead ones may precede it.
        if number not in retained:
            return
        header = journal.header(number)

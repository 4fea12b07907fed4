"""Returns the disk space of removed records, by emptying and freeing segments.

Retention, compaction and deletions only make batches unreachable. Their bytes stay in the journal, which can be freed
only a whole segment at a time. All logs share the segments, so one small batch that is kept forever would keep a large
segment. This module copies such batches to the journal's end, and then frees their segments.

    live       A batch is live while readers can reach it. The *ledger* counts each segment's live bytes.
    dead       A segment is dead when it has no live batch.
    retained   A segment that a backup, a check or a replica still has to read (`storage.copy.retained`). To *evict* it
               is to free it anyway, as the last resort of a full store. That reader then restarts.
    state      The last record of each key of an internal log, such as a group's current offsets.
    path       The chain of segments that recovery follows: each header says where the previous segment ends.

For example, with segments of 64 MiB, of which the last one is still being written:

    segment    1    2    3    4
    live MiB   0    2   60   10    before
    live MiB   -    -   60   12    after: 1 was dead, 2 was worth moving, and 3 was not

`free_segments` has four steps:

1. Read each segment's live bytes from the ledger (`usage_before`).
2. Choose the emptiest segments (`worth_moving`), and copy their live batches, which keep their offsets (`relocate`).
3. If only an internal log keeps segments alive (`worth_rewriting`), append its state again, and raise its log start
   offset past the old records (`rewrite`). If another process writes in between, the later record wins. Recovery
   ignores the old records even if their segment still exists, because the segment with a newer one may be gone.
4. Free the dead segments that are not retained, and that lie wholly before the durable and published positions.

The order within step 4 makes a crash harmless. It flushes the copies. Then it writes a durable *link* into the header
of the next segment that stays, so that the path skips the dead ones (`segment.Header.link`). Then it frees their space,
and last it deletes their rows in the index. If another process's memory map prevents freeing a segment, its row stays,
and the next cleaning tries again.

Once nothing is left to free, all steps are skipped until a segment ends, the catalog changes, or batches are copied.
A full store tries harder, with `squeeze_segments` and `merge_segments`.
"""

import contextlib
import math
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import accumulate, islice, pairwise, starmap, takewhile
from typing import Final, NamedTuple

import lmdb
import msgpack

from kafkalite.common.operation import Append, Priority
from kafkalite.errors import CorruptRecordError, StoreFullError
from kafkalite.formats.records import envelope
from kafkalite.storage import catalog, internal_logs
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.cleaner import changed_logs, merging, published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.commit import Copy, Relocation, Rewrite
from kafkalite.storage.copy.retained import freeing
from kafkalite.storage.engine import DEFAULT_TIMEOUT, Engine
from kafkalite.storage.index import index, ledger, secondary
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import padded_size
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import Header
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system import disk

ROWS_PER_STEP: Final = 500
SMALL_STATE_ROWS: Final = 100
"""An internal log with at most this many keys is measured every time."""
BYTES_PER_COMMIT: Final = segment.FIRST_SIZE // 8
"""Bytes that one commit copies or rewrites. A commit that does not fit leaves the rest of its segment unused."""
NEGLIGIBLE_RATIO: Final = 1 / 16
"""A segment with a smaller live fraction is always worth moving."""
KEYS_PER_COMMIT: Final = 50
RECORD_OVERHEAD: Final = 8
SQUEEZED_LIVE_RATIO: Final = 0.85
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
        return self.sizes.keys() - self.live.keys() - set[int]().union(*self.internal.values())


class FreedSpace(NamedTuple):
    """What became of the space of the segments without live batches, in bytes."""

    freed: int = 0
    blocked: int = 0
    """Not freed yet, because another process has it mapped."""
    can_evict: bool = False
    """Whether more could be freed, by evicting retained segments."""


# Decisions


def worth_moving(
    sizes: Mapping[int, int], live: Mapping[int, int], min_live_ratio: float, *, is_short: bool = False
) -> set[int]:
    """Return the segments whose live batches should be copied, so that they can be freed.

    The emptiest are chosen until `min_live_ratio` of the remaining space is live, and always those that are almost
    empty. One segment of waste is tolerated, because retention soon frees a topic's oldest segment without any copying.
    If space `is_short`, every segment below the ratio is chosen.
    """
    used = sum(sizes[number] for number in live)
    slack = max(sizes.values(), default=0)
    max_bytes = sum(live.values()) / min_live_ratio + slack if min_live_ratio else used
    chosen = set()
    for number in sorted(live, key=lambda number: live[number] / sizes[number]):
        share = live[number] / sizes[number]
        if share >= min_live_ratio or (used <= max_bytes and share > NEGLIGIBLE_RATIO and not is_short):
            break
        chosen.add(number)
        used -= sizes[number] - live[number]
    return chosen


def worth_rewriting(usage: SegmentUsage, states: Mapping[int, int]) -> set[int]:
    """Return the internal logs to rewrite, so that segments become free that only they keep in use.

    `states` has the size of each log after a rewrite. The gain must be worth it: see `MIN_GAIN_FACTOR`.
    """
    kept_alive = {
        log_id: set(segments) & (usage.sizes.keys() - usage.live.keys()) for log_id, segments in usage.internal.items()
    }
    logs = {log_id for log_id, segments in kept_alive.items() if segments}
    while logs:  # a large one must not keep the others from being rewritten
        others = set[int]().union(*(segments for log_id, segments in kept_alive.items() if log_id not in logs))
        gain = sum(usage.sizes[number] for number in set[int]().union(*map(kept_alive.__getitem__, logs)) - others)
        if gain >= MIN_GAIN_FACTOR * sum(states[log_id] for log_id in logs):
            break
        logs.remove(max(logs, key=states.__getitem__))
    return logs


# Segments


def squeeze_segments(engine: Engine, *, evicts: bool = False) -> FreedSpace:
    """Free as much as possible in a full store, by repeating `free_segments` as long as that gains room.

    It also ends the last segment so that it can be freed, moves batches for a smaller gain, and trims a large internal
    log one segment at a time.
    """
    with contextlib.suppress(StoreFullError):
        _end_segment(engine)
    freed = 0
    while True:
        room = engine.space.room(Priority.FREEING)
        space = free_segments(engine, is_short=True, evicts=evicts)
        freed += space.freed
        if not space.freed or engine.space.room(Priority.FREEING) <= room:
            break
    for log_id in range(CATALOG_LOG + 1, FIRST_USER_LOG) if not engine.is_following else ():
        if (totals := _totals(engine, log_id)).size > segment.FIRST_SIZE:
            max_bytes = sum(record_sizes(engine, log_id)) + segment.FIRST_SIZE // 2
            with contextlib.suppress(StoreFullError, CorruptRecordError):
                while _totals(engine, log_id).size > max_bytes and _trim_oldest_segment(engine, log_id, totals.end):
                    freed += (space := free_segments(engine, is_short=True, evicts=evicts)).freed
    return space._replace(freed=freed)


def roll(engine: Engine) -> int:
    """Begin a segment of the smallest size, with a record that changes nothing; return its number."""

    def decide(snapshot: Snapshot) -> list[Append]:
        next_log = index.fact(snapshot.lmdb_transaction, "next_log") or FIRST_USER_LOG
        return catalog.appends_of([(("next_log",), next_log)])

    engine.allocator.prepare_smallest()
    end = segment.number_of(engine.commit(Rewrite(decide, rolls=True)).end)
    engine.flush()
    return end


def _last_segment(engine: Engine) -> tuple[index.Positions, int]:
    """Return where the journal ends, and the live bytes in its last segment."""
    changed_logs.update(engine)
    with engine.reading, engine.snapshot() as transaction:
        now = index.read_positions(transaction)
        live = index.get(transaction, ledger.key_of(ledger.LIVE, segment.number_of(now.tail)))
        return now, int.from_bytes(live or b"")


def end_drained_segment(engine: Engine, *, force: bool) -> None:
    """Begin a new segment if almost nothing in the last one is live, so that an empty queue takes little space.

    Without `force`, a segment that has only just begun stays: a busy queue would never reach large segments.
    """
    now, live = _last_segment(engine)
    used = now.segment_size if force else segment.byte_of(now.tail)
    if used > segment.FIRST_SIZE and live <= used * NEGLIGIBLE_RATIO:
        roll(engine)


def _end_segment(engine: Engine) -> None:
    """Begin a new segment, so that the last one can be freed.

    That is worthwhile if it is half written or oversized, less than half live, and there is room to copy that part.
    """
    now, live = _last_segment(engine)
    is_movable = live < min(now.segment_size // 2, _room_to_copy(engine))
    is_spent = segment.byte_of(now.tail) > now.segment_size // 2 or now.segment_size > 2 * engine.space.segment_limit()
    if is_movable and is_spent and not engine.is_following:
        engine.commit(Rewrite(_Chunk(engine.journal, CATALOG_LOG, index.CATALOG, b"").decide, rolls=True))


def free_segments(engine: Engine, *, is_short: bool = False, evicts: bool = False) -> FreedSpace:
    """Run the four steps that the module describes.

    If space `is_short`, batches are moved for a smaller gain. With `evicts`, retained segments are freed too.
    """
    positions = engine.index.positions()
    end = segment.number_of(positions.tail)
    if segment.number_of(min(positions.durable, positions.published)) < end:
        engine.flush()
        end = min(end, segment.number_of(engine.index.positions().published))
    changed_logs.update(engine)  # now all batches of the segments before `end` are counted
    with engine.reading, engine.snapshot() as transaction:
        if not is_short and index.get(transaction, ledger.NOTHING_TO_FREE) == _state(engine, transaction, end):
            return FreedSpace()
    usage, is_complete, postponed = usage_before(engine, end), True, set[int]()
    if not engine.is_following:
        ratio = max(SQUEEZED_LIVE_RATIO if is_short else 0, engine.settings()["cleaner_min_live_ratio"])
        moving = worth_moving(usage.sizes, usage.live, ratio, is_short=is_short)
        if not evicts:
            postponed = engine.locks.retained(moving)  # moving their batches would only take more space
        if moving := moving - postponed:
            is_complete = relocate(engine, {number: usage.live[number] for number in moving})
            usage = usage_before(engine, end)
        states = {log_id: _state_size(engine, log_id) for log_id in usage.internal}
        rewritten = worth_rewriting(usage, states)
        for log_id in rewritten:
            with contextlib.suppress(CorruptRecordError):  # a scheduled record stays where a repair may find it
                is_complete &= rewrite(engine, log_id, states[log_id])
        if moving or rewritten:
            changed_logs.update(engine)
            usage = usage_before(engine, end)
    dead = usage.dead()
    retained, space = set[int](), FreedSpace()
    if dead:
        sizes = {number: usage.sizes[number] for number in dead}
        engine.flush()  # makes the copies durable
        with freeing(engine.current_location(), engine.journal.store_id, sizes, evicts=evicts) as retained:
            if dead := dead - retained:
                space = _free(engine, {number: sizes[number] for number in sorted(dead)}, retained)

    def record_nothing_to_free(transaction: lmdb.Transaction) -> None:
        if index.next_log(transaction, ledger.CHANGED, 0) is None:  # else the usage may be outdated already
            transaction.put(ledger.NOTHING_TO_FREE, _state(engine, transaction, end))

    space = space._replace(can_evict=bool(retained or postponed))
    if is_complete and not space.can_evict and not space.blocked:
        with contextlib.suppress(StoreFullError):
            engine.write_index(record_nothing_to_free)
    return space


def _state(engine: Engine, transaction: lmdb.Transaction, end: int) -> bytes:
    """Return a value that changes when there may be more to free: a segment ends, or the catalog or role changes."""
    return b"%d %d %d" % (end, index.log_end(transaction, CATALOG_LOG)[0], engine.is_following)


def usage_before(engine: Engine, end: int) -> SegmentUsage:
    """Return the usage of the segments before `end`, by the batches that the ledger has counted."""
    sizes = {number: size for number, size in published.segment_sizes(engine).items() if number < end}
    counted = {int.from_bytes(key[1:]): int.from_bytes(value) for key, value in published.table(engine, ledger.LIVE)}
    live = {number: size for number, size in counted.items() if number in sizes}
    of_internal: dict[int, set[int]] = {}
    for number in sizes.keys() - live.keys():
        for key, _ in published.table(engine, ledger.key_of(ledger.SHARES, number)):
            of_internal.setdefault(ledger.SHARE_KEY.unpack(key)[2], set()).add(number)
    return SegmentUsage(sizes, live, of_internal)


def _delete(engine: Engine, keys: Sequence[bytes]) -> None:
    """Delete rows, in small transactions."""

    def delete_some(transaction: lmdb.Transaction, first: int) -> None:
        index.put_rows(transaction, [(key, None) for key in keys[first : first + ROWS_PER_STEP]])
        disk.fault_point("index commit")

    for first in range(0, len(keys), ROWS_PER_STEP):
        engine.write_index(delete_some, first)


# Relocation


def unused_bytes(engine: Engine) -> int:
    """Return how many bytes the last segment and the prepared one can still take."""
    now = engine.positions()
    return now.spare_size + now.segment_size - segment.byte_of(now.tail)


def _room_to_copy(engine: Engine) -> int:
    """Return how many bytes may be copied. One small segment is left for a deletion, in case copying frees nothing."""
    return engine.space.room(Priority.FREEING) + unused_bytes(engine) - segment.FIRST_SIZE


def merge_segments(engine: Engine, wanted: float, problems: list[str]) -> Iterator[int]:
    """While appends have less room than `wanted`, empty the segments that merging their small batches shrinks enough.

    After each, yield how many batches were merged, so that the caller frees it. Merging one log after another would
    need room for all copies first, because the logs share their segments. No segment is examined twice for an append.
    """
    engine.flush()
    end = segment.number_of(engine.positions().published)
    changed_logs.update(engine)
    with engine.reading, engine.snapshot() as transaction:
        examined = first = (ledger.memo(transaction, ledger.MERGED) or 0) if wanted < math.inf else 0
    usage = usage_before(engine, end)
    for number in sorted(filter(first.__lt__, usage.live)):
        if engine.space.room(Priority.APPEND) >= wanted:
            break
        copies = list(merging.copies_of(engine, _live_batches(engine, number)))
        replaced = [padded_size(row.length) for one in copies for row in one.replaced]
        size = usage.live[number] - sum(replaced) + sum(padded_size(one.batch.size) for one in copies)
        if copies and size < SQUEEZED_LIVE_RATIO * usage.sizes[number]:
            if size > _room_to_copy(engine):
                problems.append(
                    f"the small batches of segment {number} were not merged, because there is no room for {size} bytes "
                    "of copies: delete records, or run `kafkalite vacuum`"
                )
                break
            _commit_copies(engine, copies)
            _copy_live_batches(engine, [number])
            yield len(replaced)
        examined = number
    if examined > first:
        rows = [(ledger.MERGED, msgpack.packb(examined))]
        engine.write_index(index.put_rows, rows)


def relocate(engine: Engine, live: Mapping[int, int]) -> bool:
    """Move batches out of segments, given with their live bytes; return False if there is no room for all of them."""
    numbers = sorted(live, key=live.__getitem__)
    count = bisect_right([*accumulate(live[number] for number in numbers)], _room_to_copy(engine))
    with contextlib.suppress(StoreFullError):
        _copy_live_batches(engine, numbers[:count])
        return count == len(numbers)
    return False


def _copy_live_batches(engine: Engine, segments: Collection[int]) -> None:
    """Copy the live batches of segments to the journal's end."""
    _commit_copies(engine, _unchanged_copies(engine, segments))


def _unchanged_copies(engine: Engine, segments: Collection[int]) -> Iterator[Copy]:
    for log_id, row in (found for number in sorted(segments) for found in _live_batches(engine, number)):
        try:
            batch = published.read(engine, log_id, row)
        except CorruptRecordError:  # it stays where it is, so that a repair may find it
            continue
        found = envelope.parse(batch)
        yield Copy(log_id, envelope.sealed(found, batch), found.base_offset, found.leader_epoch, [row])


def _commit_copies(engine: Engine, copies: Iterable[Copy]) -> None:
    """Append copies that empty their segments, in small commits."""
    group, size, count = list[Copy](), 0, 0
    for copy in copies:
        group.append(copy)
        size, count = size + copy.batch.size, count + len(copy.replaced)
        if count >= ROWS_PER_STEP or size >= BYTES_PER_COMMIT:
            engine.commit(Relocation(group, Priority.FREEING), waits=False)
            group, size, count = [], 0, 0
    if group:
        engine.commit(Relocation(group, Priority.FREEING), waits=False)


def _live_batches(engine: Engine, number: int) -> Iterator[tuple[int, BatchRow]]:
    """Yield the users' batches that the ledger has counted in a segment, with their logs."""
    for key, value in list(published.table(engine, ledger.key_of(ledger.SHARES, number))):
        (_, _, log_id, is_copy), (left, first) = ledger.SHARE_KEY.unpack(key), ledger.SHARE_ROW.unpack(value)
        for row in published.stored(engine, log_id, first) if log_id >= FIRST_USER_LOG else ():
            if segment.number_of(row.position) == number and row.is_copy == is_copy:
                yield log_id, row
                left -= padded_size(row.length)
                if left <= 0:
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
    rows = (row for table in _state_tables(log_id) for row in published.table(engine, table))
    return [secondary.state_size(key, value) + RECORD_OVERHEAD for key, value in rows]


def _trim_oldest_segment(engine: Engine, log_id: int, end: int) -> bool:
    """Append an internal log's current records in its oldest segment again, and raise its start past that segment.

    This needs less room than a rewrite. Return False if even that is missing, or the log starts at offset `end`.
    """
    rows = published.forward(engine, log_id)
    first = next(rows, None)
    number = segment.number_of(first.position if first else engine.positions().tail)
    if first is None or first.last_offset >= end or number == segment.number_of(engine.positions().tail):
        return False
    oldest = [first, *takewhile(lambda row: segment.number_of(row.position) == number, rows)]
    records = dict(
        one for row in oldest for one in internal_logs.rows(log_id, bytes(published.read(engine, log_id, row)))
    )

    def current(snapshot: Snapshot, keys: Sequence[bytes]) -> list[tuple[bytes, bytes | None]]:
        transaction = snapshot.lmdb_transaction
        stored = (
            (key, row) for key in keys if (row := records[key]) is not None and row == index.get(transaction, key)
        )
        return list(internal_logs.records_of(transaction, engine.journal, stored))

    def decide(keys: Sequence[bytes], snapshot: Snapshot) -> list[Append]:
        found = current(snapshot, keys)
        return [Append(log_id, internal_logs.batch_of(found))] if found else []

    keys = list(records)
    if sum(len(key) + len(value or b"") for key, value in engine.read(current, keys)) > _room_to_copy(engine):
        return False
    for at in range(0, len(keys), KEYS_PER_COMMIT):
        engine.commit(Rewrite(partial(decide, keys[at : at + KEYS_PER_COMMIT])), waits=False)
    remove_before(engine, {log_id: oldest[-1].last_offset + 1})
    return True


def _state_size(engine: Engine, log_id: int) -> int:
    """Return the bytes of an internal log's state. A large state is measured again after one record per eight keys."""
    known = _totals(engine, log_id)
    if known.end < known.state[1]:
        return known.state[0]
    sizes = record_sizes(engine, log_id)
    if len(sizes) > SMALL_STATE_ROWS:
        save = partial(ledger.set_totals, log_id=log_id, state=(sum(sizes), known.end + len(sizes) // 8))
        engine.write_index(save)
    return sum(sizes)


def rewrite(engine: Engine, log_id: int, size: int) -> bool:
    """Rewrite an internal log whose state has `size` bytes; return False if there is no room for that.

    A rewrite that stops early frees nothing, and large records may fill only half of each segment.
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
            chunk = _Chunk(engine.journal, log_id, table, next_key)
            engine.commit(Rewrite(chunk.decide), waits=False)
            start = chunk.end if start is None else start
            if chunk.last is None:
                break
            next_key = chunk.last + b"\0"
    assert start is not None, "every internal log has a table"
    remove_before(engine, {log_id: start})


class _Chunk:
    """One commit of a rewrite: the rows of an index table from the key `start`, as records of their internal log."""

    def __init__(self, journal: Journal, log_id: int, table: bytes, start: bytes) -> None:
        self._journal = journal
        self._log_id = log_id
        self._table = table
        self._start = start
        self.end = 0
        """The log's end before this chunk."""
        self.last: bytes | None = None
        """The last key; None if there was no row."""

    def decide(self, snapshot: Snapshot) -> Sequence[Append]:
        transaction = snapshot.lmdb_transaction
        self.end, self.last = index.log_end(transaction, self._log_id)[0], None
        rows, size = [], 0
        for key, value in islice(index.rows(transaction, self._table, self._start), ROWS_PER_STEP):
            rows.append((key, value))
            self.last = key
            size += secondary.state_size(key, value)
            if size >= BYTES_PER_COMMIT:
                break
        of_state = internal_logs.records_of(transaction, self._journal, rows)
        records = list(starmap(catalog.record_of, rows) if self._log_id == CATALOG_LOG else of_state)
        return [Append(self._log_id, internal_logs.batch_of(records))] if records else []


# Freeing


def _free(engine: Engine, dead: Mapping[int, int], retained: Collection[int]) -> FreedSpace:
    """Free segments, given with their sizes; see the module. Those that are `retained` are dead, but stay.

    After an interrupted cleaning, a dead segment may be off the path already. So each walk starts at a live one.
    """
    journal = engine.journal
    for before, number in pairwise(published.segment_sizes(engine)):
        if (before in dead or before in retained) and number not in dead and number not in retained:
            _unlink_before(journal, journal.header(number), dead, retained)
    pinned = engine.locks.spare.holding(DEFAULT_TIMEOUT, journal.remove, dead)
    _delete(engine, [index.SEGMENT_KEY.pack(index.SEGMENT, number) for number in dead if number not in pinned])
    blocked = sum(dead[number] for number in pinned)
    return FreedSpace(sum(dead.values()) - blocked, blocked)


def _unlink_before(journal: Journal, kept: Header, dead: Collection[int], retained: Collection[int]) -> None:
    """Take the dead segments between `kept` and the live one before it off the journal's path."""
    while True:
        end = kept.previous
        while (number := segment.number_of(end.position)) in dead:
            end = journal.header(number).previous
        if end != kept.previous or kept.link:  # an interrupted cleaning may not have flushed it
            journal.link(kept, end)
        if number not in retained:
            return
        kept = journal.header(number)

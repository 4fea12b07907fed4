"""Recovery: read the journal from end to end, and derive the index from it.

`JournalScan` finds the valid frames; `Derivation` turns them into the index's rows. Both serve the rebuild after a
machine crash, and `check`, which compares the result with the index in use.

The rules:

- Segments form a path: each header names where its predecessor ends, by position and chain. The newest segment is the
  one with the highest number whose path is complete. If a header names an end that its predecessor does not have, its
  roll was never committed.
- If the cleaner removed a header's predecessor, the header's link names the end of an earlier segment instead, or says
  that the journal begins here.
- Within a segment, frames are followed by their chains to that end. Frames beyond it, which an earlier recovery cut
  off, do not count.
- Frames at the journal's end without a COMMIT frame are dropped.
- Where the chain breaks, recovery searches everything later for a valid frame whose `durable` lies beyond the break. If
  it finds one, acknowledged records are damaged: it raises `CorruptRecordError` and discards nothing. Otherwise nothing
  beyond the break was acknowledged as durable, or no later frame was written after the last flush.

A rebuild writes the accepted frames again, from the last known `durable` on, and flushes them. Then it begins a new
segment of the next era. The header of that segment is durable before anything is published.

The rewrite is needed because accepted frames may be only in the page cache, after a failed flush that no process
noticed. Starting a new segment makes recovery repeatable: nothing that it accepted is overwritten, the header is
durable before the new index is renamed into place, and segments are unlinked last.

A roll writes END and the next header before its transaction commits. After a kill in between, the next append
overwrites END, so the header names an end that its predecessor no longer has (`_ends_at`). If nothing is appended
before the store is closed, the header still connects, and only the seal shows that it does not count (`sealed_at`).
"""

import contextlib
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from operator import itemgetter
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records.envelope import HEADER_SIZE, Envelope, SealedBatch, sealed
from kafkalite.storage import internal_logs, validation
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG
from kafkalite.storage.commit import segment_row
from kafkalite.storage.index import checkpoint, index, key_index, ledger, replacements, secondary
from kafkalite.storage.index.index import BatchRow, Index, Positions, ProducerState
from kafkalite.storage.index.producers import next_state, state_with_copy
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import Extent, Header, JournalEnd
from kafkalite.storage.journal.superblock import Superblock, SuperblockState

ROWS_PER_TRANSACTION: Final = 20_000
BYTES_PER_TRANSACTION: Final = 16 << 20
_OFFSETS: Final = b"\xff"
"""A table that exists only while an index is derived: for each state row, the offset of its record."""
CATALOG_TABLES: Final = (index.TOPICS, index.CATALOG, index.LOGS)
"""The tables that records of log 0 set."""


class SegmentPath(NamedTuple):
    """The segments that make up a journal, oldest first, and the extents of those that do not belong to it: prepared
    segments, rolls that were never committed, and segments with a damaged header.
    """

    headers: Sequence[Header]
    unreachable: Sequence[Extent]


class JournalScan:
    """One pass over a journal. Iterate `frames()`; afterward `end`, `durable` and `entered` have the results."""

    def __init__(
        self, journal: Journal, path: SegmentPath, end: JournalEnd | None, start: JournalEnd | None = None
    ) -> None:
        self._journal = journal
        self._path = path.headers
        self._unreachable = path.unreachable
        self._must_end = end
        self._has_rolled = False
        self.entered: list[tuple[Header, int]] = []
        self.end = JournalEnd(self._path[0].start, self._path[0].checksum)
        self.durable = end.position if end else 0
        self.pending_start = start
        """Where the checkpoint was taken, until the scan reaches it. Earlier frames are skipped."""

    def frames(self) -> Iterator[Frame]:
        """Yield the frames of all complete commits, in order; raises `CorruptRecordError` for damage."""
        for number, header in enumerate(self._path):
            following = self._path[number + 1] if number + 1 < len(self._path) else None
            bound = following.previous if following else self._must_end
            if header.link:  # the cleaner removes only what is durable and published
                self.durable = max(self.durable, header.start)
            if self.pending_start and bound and header.number < segment.number_of(self.pending_start.position):
                self.end = bound
                self.entered.append((header, bound.position))
                continue
            self.end, self._has_rolled = JournalEnd(header.start, header.checksum), False
            yield from self._segment(bound)
            self.entered.append((header, self.end.position))
            if bound is not None and self.end != bound:
                self._search(self._path[number:])
                if self._must_end is not None:
                    raise CorruptRecordError(
                        f"the journal was closed at {self._must_end.position:#x}, and can be followed only "
                        f"to {self.end.position:#x}"
                    )
                if following is not None and (following.era > header.era or following.link):
                    raise CorruptRecordError(
                        f"the journal was durable up to {bound.position:#x}, and can be followed only to "
                        f"{self.end.position:#x}"
                    )
                return
        if self._must_end is None:
            self._search(self._path[-1:])
            if self._has_rolled and self._journal.segments.is_single_file:
                _check_has_no_gap(self._journal.segments.extents())

    def _segment(self, bound: JournalEnd | None) -> Iterator[Frame]:
        group: list[Frame] = []
        self._check_start()
        for found in self._journal.frames(*self.end):
            if bound == (found.position, found.previous):
                break
            group.append(found)
            if found.is_commit:
                self.end = JournalEnd(found.end, found.chain)
                self.durable, self._has_rolled = max(self.durable, found.durable), found.kind == frame.END
                if self.pending_start is None:
                    yield from (one for one in group if one.kind == frame.BATCH)
                self._check_start()
                group.clear()

    def _check_start(self) -> None:
        if self.end == self.pending_start:
            self.durable = max(self.durable, self.end.position)
            self.pending_start = None

    def _search(self, headers: Sequence[Header]) -> None:
        """Raise if a later frame says that the journal was durable beyond where its chain can be followed."""
        end = self.end.position
        later = [self._journal.search(max(end, header.start)) for header in headers]
        later += [self._journal.search_headless(extent) for extent in self._unreachable if extent.number > 0]
        witnesses = ((f"the frame at {found.position:#x}", found.durable) for found in chain.from_iterable(later))
        unnumbered = (
            (f"a frame after byte {extent.start} of the file", self._journal.claimed_durable(extent))
            for extent in self._unreachable
            if extent.number == segment.UNKNOWN
        )
        for witness, durable in chain(witnesses, unnumbered):
            if durable > end:
                raise CorruptRecordError(
                    f"segment {segment.number_of(end)} is damaged at byte {segment.byte_of(end)}, or the one after it "
                    f"is: {witness} proves that data beyond it was acknowledged. Nothing was "
                    "changed: restore a backup, or salvage the intact records with `kafkalite repair`"
                )


def find_path(journal: Journal, era_segment: int, sealed_at: JournalEnd | None = None) -> SegmentPath:
    """Find the segments that make up the journal.

    A segment newer than a sealed journal's tail comes from a roll that was never committed, even if it connects. Raises
    `CorruptRecordError` when the first segment of the current era is missing from the path.
    """
    extents = journal.segments.extents()
    last = segment.number_of(sealed_at.position) if sealed_at else None
    headers = {
        extent.number: extent.header for extent in extents if extent.header and (last is None or extent.number <= last)
    }
    for newest in sorted(headers, reverse=True):
        path = _path_from(journal, headers, newest)
        if path is None:
            continue
        is_linked = any(header.link for number, header in headers.items() if number > newest)
        if is_linked or not any(header.number == era_segment or header.skips(era_segment) for header in path):
            break  # a segment with a link was durable, so it must be on the path
        return SegmentPath(path, [one for one in extents if one.header is None or one.number > newest])
    raise CorruptRecordError(
        f"segment {era_segment}, with which the journal's era began, is missing or damaged, or one between it and the "
        "newest: restore it, or a backup, or salvage the intact records with `kafkalite repair`"
    )


def _check_has_no_gap(extents: Sequence[Extent]) -> None:
    """The newest segment of a single file has ended. Check that the next one is not missing because of damage."""
    last = max(extent.start for extent in extents)
    for gap in extents:
        if gap.number == segment.UNKNOWN and gap.start < last:
            raise CorruptRecordError(
                f"the {gap.size} bytes from byte {gap.start} of the file on have no segment header, and a segment "
                "follows them: the header was damaged or misplaced. Nothing was changed: restore a backup"
            )


def _path_from(journal: Journal, headers: dict[int, Header], newest: int) -> list[Header] | None:
    path = [headers[newest]]
    while (end := path[-1].previous).position:
        before = headers.get(segment.number_of(end.position))
        if before is None or before.number >= path[-1].number or not _ends_at(journal, before, end):
            return None
        path.append(before)
    return path[::-1]


def _ends_at(journal: Journal, header: Header, end: JournalEnd) -> bool:
    """Return whether a frame of the segment ends at `end`: the last one before a roll, or before a recovery's cut."""
    if end == (header.start, header.checksum):
        return True
    with contextlib.suppress(CorruptRecordError):
        return any(found.end == end.position and found.chain == end.chain for found in _last_frames(journal, end))
    return False


def _last_frames(journal: Journal, end: JournalEnd) -> Iterator[Frame]:
    """Yield candidates for the frame before `end`: the END frame just before it, then all frames of the segment."""
    at = end.position - frame.HEADER_SIZE
    data = journal.read(at, frame.HEADER_SIZE)
    found = frame.decode(data, 0, at)
    if found is not None:
        yield found
    yield from journal.search(segment.position_of(segment.number_of(at), segment.HEADER_SIZE))


def whole_path(journal: Journal, tail: int) -> SegmentPath:
    """Return the path of a journal whose tail is known."""
    headers, position = [], tail
    while number := segment.number_of(position):
        headers.append(journal.header(number))
        position = headers[-1].previous.position
    return SegmentPath(headers[::-1], ())


class Derivation:
    """Derives the index's tables from the journal's frames, and writes them into an empty index.

    With a checkpoint, it adds only the frames after `start`, where the checkpoint was taken.
    """

    def __init__(self, target: Index) -> None:
        self._target = target
        self._rows: dict[bytes, bytes | None] = {}
        self._latest: dict[int, int] = {}
        self._producers: dict[tuple[int, int], ProducerState] = {}
        self._catalog: list[tuple[int, Sequence[tuple[bytes, bytes | None]]]] = []
        """Rows that records of log 0 set, with the offset of their batch."""
        self._state_bytes = 0
        """The size of the gathered rows of internal logs, whose values may be large."""
        self._checkpoint_ends: dict[int, int] = {}
        self._missing: dict[int, list[tuple[int, int, int]]] = {}
        """For each log, the missing offsets in order: first, end, and the position of the batch that follows."""
        self.copied: set[int] = set()
        """Logs with batches that the cleaner copied."""
        self._replaced: list[tuple[int, int, int]] = []
        """The offsets that copies replace, since rows were last written: log id, first and last offset."""
        self.ends: dict[int, int] = {}
        self.indexed: dict[int, int] = {}
        """For each log whose key index in the checkpoint still counts, the offset up to which its keys are indexed."""
        self.frame_count = 0
        self.start: JournalEnd | None = None
        if target.read(index.get, index.POSITIONS) is not None:  # a checkpoint
            target.read(self._resume_from)
            target.write(_delete_changing_rows)

    def _resume_from(self, transaction: lmdb.Transaction) -> None:
        """Load a checkpoint's rows."""
        positions = index.read_positions(transaction)
        self.start = JournalEnd(positions.tail, positions.chain)
        for log_id in index.logs_in(transaction, index.BATCHES, index.LOGS):
            self.ends[log_id], self._latest[log_id] = index.log_end(transaction, log_id)
        for key, value in index.rows(transaction, index.PRODUCERS):
            _, log_id, producer_id = index.PRODUCER_KEY.unpack(key)
            self._producers[log_id, producer_id] = ProducerState.decode(value)
        self._checkpoint_ends = dict(self.ends)
        indexed = key_index.log_ids(transaction)
        self.indexed = {log_id: end for log_id, end in self.ends.items() if log_id in indexed}
        facts = [row for table in CATALOG_TABLES for row in index.rows(transaction, table)]
        self._catalog.append((self.ends.get(CATALOG_LOG, 0) - 1, facts))

    def add(self, found: Frame) -> Envelope:
        """Add one BATCH frame; returns its batch's envelope. Raises `CorruptRecordError` if it is not valid here."""
        envelope = validation.check_batch(found.log_id, found.batch, with_groups=False)
        self.frame_count += 1
        key = index.BATCH_KEY.pack(index.BATCH, found.log_id, envelope.last_offset)
        if found.flags & frame.RELOCATED:
            self._rows[key] = BatchRow(0, found.position, found.length, envelope.max_timestamp, is_copy=True).encode()
            self._replace(found.log_id, envelope, found.position)
            self._track_producer(found, envelope, state_with_copy)
        else:
            latest = max(self._latest.get(found.log_id, index.NO_TIMESTAMP), envelope.max_timestamp)
            self._rows[key] = index.BATCH_ROW.pack(found.position, found.length, latest)
            self._extend(found, envelope, latest)
        if len(self._rows) >= ROWS_PER_TRANSACTION or self._state_bytes >= BYTES_PER_TRANSACTION:
            self.write()
        return envelope

    def _extend(self, found: Frame, envelope: Envelope, latest: int) -> None:
        log_id = found.log_id
        end = self.ends.get(log_id, 0)
        if envelope.base_offset < end:
            raise _gap(log_id, end, envelope.base_offset, found.position)
        self._check_continues(log_id, end, envelope, found.position)
        self._latest[log_id] = latest
        self._track_producer(found, envelope, next_state)
        if log_id == CATALOG_LOG:
            self._catalog.append((envelope.base_offset, internal_logs.rows(CATALOG_LOG, found.batch)))
        elif log_id < FIRST_USER_LOG:  # in the log's order: a later record replaces an earlier one
            rows = internal_logs.rows(log_id, found.batch)
            self._rows.update(rows)
            offset = envelope.base_offset.to_bytes(8)
            self._rows.update((_OFFSETS + key[1:], None if value is None else offset) for key, value in rows)
            self._state_bytes += found.length

    def _track_producer(self, found: Frame, envelope: Envelope, advance: Callable[..., ProducerState | None]) -> None:
        if envelope.producer_id >= 0:
            key = found.log_id, envelope.producer_id
            if state := advance(self._producers.get(key), without_payload(envelope, found), envelope.base_offset):
                self._producers[key] = state

    def _check_continues(self, log_id: int, end: int, envelope: Envelope, position: int) -> None:
        if envelope.base_offset > end:
            self._missing.setdefault(log_id, []).append((end, envelope.base_offset, position))
        self.ends[log_id] = envelope.last_offset + 1

    def _replace(self, log_id: int, envelope: Envelope, position: int) -> None:
        """Replace batches by their copy. The journal may still have them or not."""
        first, end = envelope.base_offset, envelope.last_offset + 1
        self.copied.add(log_id)
        self._replaced.append((log_id, first, end - 1))
        if end > self.ends.get(log_id, 0):
            self._check_continues(log_id, self.ends.get(log_id, 0), envelope, position)
        _fill(self._missing.get(log_id, []), first, end)
        if envelope.count < end - first:  # without some records, perhaps a key's last one
            self.indexed.pop(log_id, None)

    def finish(self, headers: Sequence[Header]) -> None:
        """Write the tables that are complete only at the end: segments, producers, and the catalog in its log's
        order.

        Raises `CorruptRecordError` when batches are missing that were never removed.
        """
        self._rows.update(map(segment_row, headers))
        for (log_id, producer_id), state in self._producers.items():
            self._rows[index.PRODUCER_KEY.pack(index.PRODUCER, log_id, producer_id)] = state.encode()
        self._rows.update(self._catalog_rows())
        self.write()
        starts = self._target.write(self._apply_removals)
        next_key = index.STATE
        while next_key:
            next_key = self._target.write(self._delete_old_states, starts, next_key)
        secondary.rebuild(self._target)
        self._target.write(ledger.mark_all)
        self._target.write(replacements.rebuild)

    def _apply_removals(self, transaction: lmdb.Transaction) -> Mapping[int, int]:
        """Correct the rows for what was removed; return the log start offsets."""
        topics = ((key[1:].decode(), value) for key, value in index.rows(transaction, index.TOPICS))
        for _, problem in validation.conflicts(topics, index.fact(transaction, "next_log") or FIRST_USER_LOG):
            raise CorruptRecordError(problem)
        removed = StaleRows(transaction)
        for log_id, missing in self._missing.items():
            for first, end, position in missing:
                if end > removed.starts.get(log_id, 0) and not removed.is_deleted(log_id):
                    raise _gap(log_id, first, end, position)
        for (log_id, producer_id), state in self._producers.items():
            offset = state.batches[-1][2] if state.batches else state.last_offset
            if offset < removed.starts.get(log_id, 0):  # its later batches may be gone already
                transaction.delete(index.PRODUCER_KEY.pack(index.PRODUCER, log_id, producer_id))
        for log_id, start in removed.starts.items():
            if index.log_end(transaction, log_id)[0] < start:  # its last rows are gone, so no row has its end
                delete_batches(transaction, log_id, 0, start)
        for log_id in self.copied:
            index.raise_timestamps(transaction, log_id)
        return removed.starts

    def _delete_old_states(self, transaction: lmdb.Transaction, starts: Mapping[int, int], first: bytes) -> bytes:
        """Delete the state rows whose record lies before its log's start: it was rewritten later, or removed.

        Begins at the key `first`, and returns the key to continue with, which is empty at the end.
        """
        keys = [key for key, _ in islice(index.rows(transaction, index.STATE, first), ROWS_PER_TRANSACTION)]
        for key in keys:
            row = transaction.pop(_OFFSETS + key[1:])
            offset = self._checkpoint_ends[key[1]] - 1 if row is None else int.from_bytes(row)
            if offset < starts.get(key[1], 0):
                transaction.delete(key)
        return keys[-1] + b"\0" if len(keys) == ROWS_PER_TRANSACTION else b""

    def _catalog_rows(self) -> dict[bytes, bytes | None]:
        """Return the rows that the records of log 0 set, from the log's start on. Its last records determine that
        start.
        """
        batches = sorted(self._catalog, key=itemgetter(0))
        key = index.LOG_KEY.pack(index.LOG, CATALOG_LOG)
        row = dict(chain.from_iterable(rows for _, rows in batches)).get(key)
        start = index.LOG_ROW.unpack(row)[0] if row else 0
        return dict(chain.from_iterable(rows for offset, rows in batches if offset >= start))

    def begin(self, header: Header) -> None:
        """Begin the next segment."""
        self._rows.update([segment_row(header)])

    def positions(self, header: Header, end: JournalEnd) -> Positions:
        """Return the positions of a journal that ends at `end`, in the segment of `header`, all of it durable and
        visible.
        """
        return Positions(
            tail=end.position, chain=end.chain, durable=end.position, published=end.position,
            flush_failed=0, era=header.era, catalog=self.ends.get(CATALOG_LOG, 0), segment_size=header.size,
            spare_size=0,
        )  # fmt: skip

    def write(self, positions: Positions | None = None) -> None:
        """Write the gathered rows; with `positions`, also the row that makes this an index in use."""

        def write_rows(transaction: lmdb.Transaction) -> None:
            _put_all(transaction, self._rows)
            for log_id, first, last in self._replaced:
                delete_batches(transaction, log_id, first, last)
            if positions is not None:
                index.write_positions(transaction, positions)
                checkpoint.set_covered(transaction, -self.frame_count)

        self._target.write(write_rows)
        self._rows.clear()
        self._state_bytes = 0
        self._replaced.clear()


def _delete_changing_rows(transaction: lmdb.Transaction) -> None:
    """Delete from a checkpoint the rows that may still change."""
    for table in (*CATALOG_TABLES, *ledger.TABLES, index.SEGMENTS, index.LOCKS, index.MEMBERS, index.POSITIONS):
        for key, _ in list(index.rows(transaction, table)):
            transaction.delete(key)


def delete_batches(transaction: lmdb.Transaction, log_id: int, first: int, end: int) -> None:
    """Delete the rows of batches whose last offset is from `first` to before `end`."""
    for row in list(index.batches(transaction, log_id, first, end)):
        transaction.delete(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset))


def _gap(log_id: int, end: int, found: int, position: int) -> CorruptRecordError:
    return CorruptRecordError(f"log {log_id} continues at offset {found} instead of {end} (frame at {position:#x})")


def _fill(missing: list[tuple[int, int, int]], first: int, end: int) -> None:
    """Remove the offsets [first, end) from the missing ones."""
    low = bisect_right(missing, first, key=itemgetter(1))
    high = bisect_left(missing, end, low, key=itemgetter(0))
    parts = [part for start, stop, at in missing[low:high] for part in ((start, first, at), (end, stop, at))]
    missing[low:high] = [part for part in parts if part[0] < part[1]]


def _put_all(transaction: lmdb.Transaction, rows: Mapping[bytes, bytes | None]) -> None:
    """Put rows, and delete those whose value is None."""
    transaction.cursor().putmulti(sorted((key, value) for key, value in rows.items() if value is not None))
    for key in [key for key, value in rows.items() if value is None]:
        transaction.delete(key)


def without_payload(envelope: Envelope, found: Frame) -> SealedBatch:
    """Return what the producers table needs of a batch, without the cost of hashing its payload."""
    return sealed(envelope, found.batch[:HEADER_SIZE])


def sealed_end(found: Superblock) -> JournalEnd | None:
    """Return where the journal ends, if the store was closed cleanly."""
    return JournalEnd(found.tail, found.tail_chain) if found.state is SuperblockState.SEALED else None


def rebuild(journal: Journal, target: Path, found: Superblock) -> Superblock:
    """Build the index at `target` from the journal, and begin the next era. Return the superblock with that era.

    No other process has the store open. `target` is absent, or a checkpoint: then only the journal after it is read.

    A replica starts no new era, because only leader elections assign epochs. Its index ends where the frames say that
    the journal was published, and `storage.replica.follower` continues from there.

    Raises `CorruptRecordError` if acknowledged records are damaged, before it changes anything.
    """
    end = sealed_end(found)
    path = find_path(journal, found.era_segment, end)
    with contextlib.closing(Index(target, create=True)) as built:
        derivation = Derivation(built)
        if found.copy:
            end = end or _published_end(journal, path, derivation.start)
            path = SegmentPath([one for one in path.headers if one.number <= segment.number_of(end.position)], ())
        scan = JournalScan(journal, path, end, derivation.start)
        for one in scan.frames():
            derivation.add(one)
        if scan.pending_start:
            raise CorruptRecordError(f"the journal has no commit that ends at {scan.pending_start.position:#x}")
        derivation.finish([entered for entered, _ in scan.entered])
        key_index.derive(built, journal, derivation.indexed)
        header, end = path.headers[-1], scan.end
        if not found.copy:
            header = _begin_era(journal, scan, max(found.era, header.era) + 1)
            derivation.begin(header)
            end = JournalEnd(header.start, header.checksum)
        derivation.write(derivation.positions(header, end))
        built.sync()
    return found._replace(era=header.era, era_segment=found.era_segment if found.copy else header.number)


def _published_end(journal: Journal, path: SegmentPath, start: JournalEnd | None) -> JournalEnd:
    """Return the end of the last commit that a later frame of a replica proves to be published."""
    scan = JournalScan(journal, path, None, start)
    for _ in scan.frames():
        pass
    durable = scan.durable or path.headers[0].start  # a store that was never written to has no frames
    chain = journal.chain_at(durable, *scan.end)
    assert chain is not None, "every witnessed position is the end of a commit"
    return JournalEnd(durable, chain)


def derive_first(journal: Journal, target: Path, header: Header, end: JournalEnd) -> None:
    """Build the index of a new store at `target` (absent). Its only segment ends at `end`."""
    with contextlib.closing(Index(target, create=True)) as built:
        derivation = Derivation(built)
        for found in JournalScan(journal, SegmentPath([header], ()), end).frames():
            derivation.add(found)
        derivation.finish([header])
        derivation.write(derivation.positions(header, end))
        built.sync()


def _begin_era(journal: Journal, scan: JournalScan, era: int) -> Header:
    """Make the accepted frames durable, begin a new segment after them, then remove the segments that do not count."""
    for header, end in scan.entered:
        if end > scan.durable:
            journal.begin_segment(header)
            journal.copy_over(max(header.start, scan.durable), end)
            journal.flush(header.start, end)
    extents = journal.segments.extents()
    number = max(extent.number for extent in extents) + 1
    size = segment.FIRST_SIZE
    journal.segments.prepare(number, size, zeros=True)
    header = journal.next_header(size, era, *scan.end, number=number)
    journal.begin_segment(header)
    journal.flush(header.start, header.start)
    unused = {extent.number for extent in extents} - {known.number for known, _ in scan.entered}
    journal.remove([*unused, segment.FREE])  # a copy of a single file may have no holes
    return header

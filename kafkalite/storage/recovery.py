"""Recovery: read the journal from end to end, and derive the index from it.

`JournalScan` finds the valid frames; `Derivation` turns them into the index's rows. Both serve the rebuild after a
machine crash, and `check`, which compares the result with the index in use.

The last frame of a commit has the COMMIT flag. Each frame also records the position up to which the journal was
`durable` when it was written.

The rules:

- Segments form the journal path: each header names where its predecessor ends, by position and chain. The newest
  segment is the one with the highest number whose path is complete. If a header names an end that its predecessor does
  not have, its roll was never committed.
- If the cleaner removed a header's predecessor, the header's link names the end of an earlier segment instead, or says
  that the journal begins here.
- Within a segment, frames are followed by their chains to that end. Frames beyond it, which an earlier recovery cut
  off, do not count.
- Frames at the journal's end without a COMMIT frame are dropped.
- Where the chain breaks, recovery searches everything later for a valid frame whose `durable` lies beyond the break. If
  it finds one, acknowledged records are damaged: it raises `CorruptRecordError` and discards nothing. Otherwise nothing
  beyond the break was acknowledged as durable, or no later frame was written after the last flush.

A rebuild writes the accepted frames again, from the last known `durable` on, and flushes them. Then it begins a new
segment of the next era. The header of that segment is durable before anything is published. The rebuild of a closed
journal writes only the index, and leaves the new era to the first writer (`storage.first_write`).

The rewrite is needed because accepted frames may be only in the page cache, after a failed flush that no process
noticed. Starting a new segment makes recovery repeatable: nothing that it accepted is overwritten, the header is
durable before the new index is renamed into place, and segments are unlinked last.

A roll writes END and the next header before its transaction commits. After a kill in between, the next append
overwrites END, so the header names an end that its predecessor no longer has (`_ends_at`). If nothing is appended
before the store is closed, the header still connects, and only the clean end shows that it does not count
(`clean_end`).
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
from kafkalite.storage.commit_group import segment_row
from kafkalite.storage.index import (
    checkpoint,
    deletions,
    index,
    key_index,
    key_recovery,
    ledger,
    replacements,
    secondary,
    zones,
)
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import BatchRow, Positions, ProducerState
from kafkalite.storage.index.key_recovery import IndexedLog
from kafkalite.storage.index.producers import next_state, state_with_copy
from kafkalite.storage.index.stale_rows import StaleRows
from kafkalite.storage.journal import frame, segment
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import Header, JournalEnd, Region
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.rebuild_progress import RebuildProgress, Report

ROWS_PER_TRANSACTION: Final = 20_000
BYTES_PER_TRANSACTION: Final = 16 << 20
_OFFSETS: Final = b"\xff"
"""A table that exists only while an index is derived: for each state row, the offset of its record."""
CATALOG_TABLES: Final = (index.TOPICS, index.CATALOG, index.LOGS)
"""The tables that records of log 0 set."""

_Gap = tuple[int, int, int]
"""Offsets that a log lacks: the first one, their end, and the position of the batch that follows them."""


class SegmentPath(NamedTuple):
    """The segments that make up a journal."""

    headers: Sequence[Header]
    """The journal's segments, oldest first."""
    unreachable: Sequence[Region]
    """The other segments: prepared ones, rolls that were never committed, and those with a damaged header."""


class JournalScan:
    """One pass over a journal. Iterate `frames()`; afterward `end`, `durable` and `entered` have the results.

    Pass `end` if it is known where the journal must end, and a checkpoint's positions as `start` to continue there.
    """

    def __init__(
        self, journal: Journal, path: SegmentPath, end: JournalEnd | None, start: Positions | None = None
    ) -> None:
        self._journal = journal
        self._path = path.headers
        self._unreachable = path.unreachable
        self._required_end = end
        self._has_rolled = False
        """Whether the last commit that was read is the END frame of its segment."""

        self.entered: list[tuple[Header, int]] = []
        """The segments that the scan has reached, each with the position at which its commits end."""
        self.end = JournalEnd(self._path[0].start, self._path[0].checksum)
        """The end of the last complete commit so far."""
        self.durable = end.position if end else 0
        """The position up to which the journal is known to have been on disk."""
        self.pending_start = JournalEnd(start.tail, start.chain) if start else None
        """Where the checkpoint was taken, until the scan reaches it. Earlier frames are skipped."""
        self._start_era = start.era if start else None

    def frames(self) -> Iterator[Frame]:
        """Yield the frames of all complete commits, in order; raises `CorruptRecordError` for damage."""
        for path_index, header in enumerate(self._path):
            next_header = None
            expected_end = self._required_end
            if path_index + 1 < len(self._path):
                next_header = self._path[path_index + 1]
                expected_end = next_header.previous

            if header.link:
                # The cleaner has removed the predecessor, and it removes only what is durable and published.
                self.durable = max(self.durable, header.start)
                self._stop_skipping_at_link(header)

            if self.pending_start and expected_end and header.number < segment.number_of(self.pending_start.position):
                # The checkpoint covers this whole segment.
                self.end = expected_end
                self.entered.append((header, expected_end.position))
                continue

            self.end = JournalEnd(header.start, header.checksum)
            self._has_rolled = False
            yield from self._frames_of_segment(expected_end)
            self.entered.append((header, self.end.position))

            if expected_end is not None and self.end != expected_end:
                # The chain breaks in this segment. The journal ends here, unless that loses acknowledged records.
                self._check_nothing_acknowledged(self._path[path_index:])
                self._check_may_end_early(header, next_header)
                return

        if self._required_end is None:
            self._check_nothing_acknowledged(self._path[-1:])
            if self._has_rolled and self._journal.segments.is_single_file:
                _check_has_no_gap(self._journal.regions())

    def _frames_of_segment(self, expected_end: JournalEnd | None) -> Iterator[Frame]:
        """Yield the BATCH frames of the complete commits from `self.end` on, within its segment, and advance it."""
        commit_frames: list[Frame] = []
        self._stop_skipping_at_checkpoint()

        for next_frame in self._journal.frames(*self.end):
            if expected_end == (next_frame.position, next_frame.previous):
                # The frames from here on are valid, but do not count. An earlier recovery may have cut them off.
                break
            commit_frames.append(next_frame)
            if not next_frame.is_commit:
                continue

            self.end = JournalEnd(next_frame.end, next_frame.chain)
            self.durable = max(self.durable, next_frame.durable)
            self._has_rolled = next_frame.kind == frame.END
            if self.pending_start is None:
                for commit_frame in commit_frames:
                    if commit_frame.kind == frame.BATCH:
                        yield commit_frame
            self._stop_skipping_at_checkpoint()
            commit_frames.clear()

    def _stop_skipping_at_checkpoint(self) -> None:
        """Clear `pending_start` if the scan has reached it. The journal was flushed up to there for the checkpoint."""
        if self.end == self.pending_start:
            self.durable = max(self.durable, self.end.position)
            self.pending_start = None

    def _stop_skipping_at_link(self, header: Header) -> None:
        """Clear `pending_start` if the cleaner has freed its segment, which this one follows in the same era."""
        if self.pending_start is None or header.era != self._start_era:
            return
        if header.skips(segment.number_of(self.pending_start.position)):
            self.pending_start = None

    def remaining_bytes(self) -> int:
        """Return about how much of the journal is still to be read."""
        position = (self.pending_start or self.end).position
        sizes = (header.size for header in self._path if header.number >= segment.number_of(position))
        return sum(sizes) - segment.byte_of(position)

    def _check_may_end_early(self, header: Header, next_header: Header | None) -> None:
        """Raise if the segment of `header`, whose chain breaks at `self.end`, is known to have been durable."""
        if self._required_end is not None:
            raise CorruptRecordError(
                f"the journal was closed at {self._required_end.position:#x}, and can be followed only "
                f"to {self.end.position:#x}"
            )

        # A new era and a link are both written only after everything before them is durable.
        if next_header is not None and (next_header.era > header.era or next_header.link):
            raise CorruptRecordError(
                f"the journal was durable up to {next_header.previous.position:#x}, and can be followed only to "
                f"{self.end.position:#x}"
            )

    def _check_nothing_acknowledged(self, headers: Sequence[Header]) -> None:
        """Raise if a later frame says that the journal was durable beyond where its chain can be followed.

        This searches the segments of `headers` after `self.end`, and those that are not on the path.
        """
        end = self.end.position
        searches = [self._journal.search(max(end, header.start)) for header in headers]
        # Numbers up to 0 stand for ranges of a single file that are free, or whose segment is unknown.
        searches += [self._journal.search_headless(region) for region in self._unreachable if region.number > 0]
        for witness in chain.from_iterable(searches):
            if witness.durable > end:
                raise _damage_error(end, f"the frame at {witness.position:#x}")

        # In a single file, a segment that has lost its header has no number, so its frames have no position.
        for region in self._unreachable:
            if region.number == segment.UNKNOWN and self._journal.claimed_durable(region) > end:
                raise _damage_error(end, f"a frame after byte {region.start} of the file")


def _damage_error(end: int, witness: str) -> CorruptRecordError:
    """Return the error for a chain that breaks at position `end`. `witness` describes the frame that proves a loss."""
    return CorruptRecordError(
        f"segment {segment.number_of(end)} is damaged at byte {segment.byte_of(end)}, or the one after it "
        f"is: {witness} proves that data beyond it was acknowledged. Nothing was "
        "changed: restore a backup, or salvage the intact records with `kafkalite repair`"
    )


def find_path(journal: Journal, era_segment: int, clean_end: JournalEnd | None = None) -> SegmentPath:
    """Find the segments that make up the journal.

    A segment newer than a cleanly closed journal's tail comes from a roll that was never committed, even if it
    connects. Raises `CorruptRecordError` when the first segment of the current era is missing from the path.

    `era_segment` is the number of that segment. The cleaner may have removed it, and then a link must skip it.
    """
    regions = journal.regions()
    headers = {region.number: region.header for region in regions if region.header}
    if clean_end:
        last_number = segment.number_of(clean_end.position)
        headers = {number: header for number, header in headers.items() if number <= last_number}

    for newest in sorted(headers, reverse=True):
        path = _path_from(journal, headers, newest)
        if path is None:
            continue

        # A segment with a link was durable, so it must be on the path.
        omits_linked_segment = any(header.link for number, header in headers.items() if number > newest)
        covers_era_start = any(header.number == era_segment or header.skips(era_segment) for header in path)
        if omits_linked_segment or not covers_era_start:
            break

        unreachable = [region for region in regions if region.header is None or region.number > newest]
        return SegmentPath(path, unreachable)

    raise CorruptRecordError(
        f"segment {era_segment} of the journal, or a segment between it and the newest one, is missing or damaged: "
        "restore that segment or a backup, or salvage the intact records with `kafkalite repair`"
    )


def _check_has_no_gap(regions: Sequence[Region]) -> None:
    """The newest segment of a single file has ended. Check that the next one is not missing because of damage."""
    last_start = max(region.start for region in regions)
    for gap in regions:
        if gap.number == segment.UNKNOWN and gap.start < last_start:
            raise CorruptRecordError(
                f"the {gap.size} bytes from byte {gap.start} of the file on have no segment header, and a segment "
                "follows them: the header was damaged or misplaced. Nothing was changed: restore a backup"
            )


def _path_from(journal: Journal, headers: dict[int, Header], newest: int) -> list[Header] | None:
    """Follow the predecessors of segment `newest`. Return the path, oldest first, or None if it is incomplete."""
    header = headers[newest]
    path = [header]
    while header.previous.position:
        previous_end = header.previous
        predecessor = headers.get(segment.number_of(previous_end.position))
        if predecessor is None or predecessor.number >= header.number:
            return None
        if not _ends_at(journal, previous_end):
            return None

        path.append(predecessor)
        header = predecessor
    return path[::-1]


def _ends_at(journal: Journal, end: JournalEnd) -> bool:
    """Return whether a frame ends at `end`: the last one before a roll, or before a recovery's cut."""
    with contextlib.suppress(CorruptRecordError):
        return journal.has_end(end)
    return False


def whole_path(journal: Journal, tail: int) -> SegmentPath:
    """Return the path of a journal whose tail is known."""
    headers = []
    position = tail
    while number := segment.number_of(position):
        header = journal.header(number)
        headers.append(header)
        position = header.previous.position
    return SegmentPath(headers[::-1], ())


class Derivation:
    """Derives the index's tables from the journal's frames, and writes them into an empty index.

    With a checkpoint, it adds only the frames after `start`, where the checkpoint was taken.
    """

    def __init__(self, target: Index) -> None:
        self._target = target

        # What is gathered for the next `write`.
        self._rows: dict[bytes, bytes | None] = {}
        """The rows to put, or to delete where the value is None."""
        self._minimums: zones.Minimums = {}
        self._state_bytes = 0
        """The size of the gathered rows of internal logs, whose values may be large."""
        self._replaced: list[tuple[int, int, BatchRow]] = []
        """The copies: each one's log id, base offset and row."""

        # What is gathered over the whole journal.
        self._max_timestamps: dict[int, int] = {}
        """The maximum timestamp of each log so far."""
        self._producers: dict[tuple[int, int], ProducerState] = {}
        """The state of each idempotent producer, by log id and producer id."""
        self._catalog: list[tuple[int, Sequence[tuple[bytes, bytes | None]]]] = []
        """Rows that records of log 0 set, with the offset of their batch."""
        self._gaps: dict[int, list[_Gap]] = {}
        """The missing offsets of each log, in order. A later copy or removal must account for each gap."""
        self.copied: dict[int, list[int]] = {}
        """The last offsets of the cleaner's copies, by log id."""
        self._compacted_logs: set[int] = set()
        """The logs from which compaction may have removed records, whatever their cleanup policy is now."""
        self._deletions: dict[int, list[replacements.Hint]] = {}
        """The deletion hints of each log that has any."""
        self.ends: dict[int, int] = {}
        """The end offset of each log so far."""
        self.work = 0
        """What `Positions.work` is so far."""

        # What comes from a checkpoint.
        self._checkpoint_ends: dict[int, int] = {}
        """The end offset of each log when the checkpoint was taken."""
        self._indexed: dict[int, IndexedLog] = {}
        """The logs whose key index is in the checkpoint."""
        self.start: Positions | None = None

        is_checkpoint = target.read(index.get, index.POSITIONS) is not None
        if is_checkpoint:
            target.read(self._resume_from)
            target.write(_delete_changing_rows)

    def _resume_from(self, transaction: lmdb.Transaction) -> None:
        """Load from a checkpoint what a scan would have gathered up to there."""
        self.start = index.read_positions(transaction)
        self.work = self.start.work

        for log_id in index.logs_in(transaction, index.BATCHES, index.LOGS):
            self.ends[log_id], self._max_timestamps[log_id] = index.log_end(transaction, log_id)
            if ledger.totals(transaction, log_id).replacements:
                self._compacted_logs.add(log_id)
            if hints := deletions.hints_of(transaction, log_id):
                self._deletions[log_id] = hints
        self._checkpoint_ends = dict(self.ends)

        for key, value in index.rows(transaction, index.PRODUCERS):
            _, log_id, producer_id = index.PRODUCER_KEY.unpack(key)
            self._producers[log_id, producer_id] = ProducerState.decode(value)

        self._indexed = {log_id: IndexedLog(self.ends[log_id]) for log_id in key_index.log_ids(transaction)}

        # The checkpoint's catalog counts as one batch, at the last offset of log 0.
        catalog_rows = [row for table in CATALOG_TABLES for row in index.rows(transaction, table)]
        last_offset = self.ends.get(CATALOG_LOG, 0) - 1
        self._catalog.append((last_offset, catalog_rows))

    def add(self, batch_frame: Frame) -> Envelope:
        """Add one BATCH frame; returns its batch's envelope. Raises `CorruptRecordError` if it is not valid here."""
        log_id = batch_frame.log_id
        envelope = validation.check_batch(log_id, batch_frame.batch, with_groups=False)
        self.work += checkpoint.BATCH_WORK

        key = index.BATCH_KEY.pack(index.BATCH, log_id, envelope.last_offset)
        if batch_frame.flags & frame.RELOCATED:
            row = BatchRow(
                envelope.last_offset, batch_frame.position, batch_frame.length, envelope.max_timestamp, is_copy=True
            )
            self._rows[key] = row.encode()
            self._add_copy(batch_frame, envelope, row)
            self._track_producer(batch_frame, envelope, state_with_copy)
        else:
            # A row has its log's maximum timestamp so far. That never decreases, so a time can be found by bisection.
            max_timestamp = max(self._max_timestamps.get(log_id, index.NO_TIMESTAMP), envelope.max_timestamp)
            self._rows[key] = index.BATCH_ROW.pack(batch_frame.position, batch_frame.length, max_timestamp)
            self._extend_log(batch_frame, envelope, max_timestamp)

        if log_id >= FIRST_USER_LOG:
            zones.gather_stored(self._minimums, log_id, envelope, batch_frame.batch)

        if len(self._rows) + len(self._minimums) >= ROWS_PER_TRANSACTION or self._state_bytes >= BYTES_PER_TRANSACTION:
            self.write()
        return envelope

    def _extend_log(self, batch_frame: Frame, envelope: Envelope, max_timestamp: int) -> None:
        """Add a batch that is not a copy to the end of its log, with the rows that its records set."""
        log_id = batch_frame.log_id
        end = self.ends.get(log_id, 0)
        if envelope.base_offset < end:
            raise _offset_error(log_id, end, envelope.base_offset, batch_frame.position)

        self._advance_end(log_id, end, envelope, batch_frame.position)
        self._max_timestamps[log_id] = max_timestamp
        self._track_producer(batch_frame, envelope, next_state)

        if log_id == CATALOG_LOG:
            self._catalog.append((envelope.base_offset, internal_logs.rows(CATALOG_LOG, batch_frame.batch)))
        elif log_id < FIRST_USER_LOG:
            # Batches arrive in the log's order, so a later record replaces an earlier one.
            rows = internal_logs.rows(log_id, batch_frame.batch)
            self._rows.update(rows)
            # `_delete_old_states` compares these offsets with the log's start, which is known only at the end.
            offset = envelope.base_offset.to_bytes(8)
            for key, value in rows:
                self._rows[_OFFSETS + key[1:]] = None if value is None else offset
            self._state_bytes += batch_frame.length

    def _track_producer(
        self, batch_frame: Frame, envelope: Envelope, advance: Callable[..., ProducerState | None]
    ) -> None:
        """Update the state of the batch's producer, if it has one. `advance` returns the new state, or None."""
        if envelope.producer_id < 0:
            return

        key = (batch_frame.log_id, envelope.producer_id)
        state = advance(self._producers.get(key), without_payload(envelope, batch_frame), envelope.base_offset)
        if state:
            self._producers[key] = state

    def _advance_end(self, log_id: int, end: int, envelope: Envelope, position: int) -> None:
        """Move a log's `end` past a batch, and record the gap if the batch skips offsets."""
        if envelope.base_offset > end:
            self._gaps.setdefault(log_id, []).append((end, envelope.base_offset, position))
        self.ends[log_id] = envelope.last_offset + 1

    def _add_copy(self, copy_frame: Frame, envelope: Envelope, row: BatchRow) -> None:
        """Replace batches by their copy. The journal may or may not still have the originals."""
        log_id = copy_frame.log_id
        first = envelope.base_offset
        end = envelope.last_offset + 1
        self.copied.setdefault(log_id, []).append(envelope.last_offset)
        self._replaced.append((log_id, first, row))
        if replacements.may_be_compacted(envelope):
            self._compacted_logs.add(log_id)
            hints = [*self._deletions.get(log_id, ()), deletions.assumed_hint(row)]
            self._deletions[log_id] = replacements.reduced(hints)

        log_end = self.ends.get(log_id, 0)
        if end > log_end:
            self._advance_end(log_id, log_end, envelope, copy_frame.position)
        _fill_gaps(self._gaps.get(log_id, []), first, end)

        if log_id in self._indexed:
            self._indexed[log_id].add_copy(envelope, copy_frame.batch)

    def finish(self, headers: Sequence[Header]) -> None:
        """Write the tables that are complete only at the end: segments, producers, the catalog, and those they imply.

        Raises `CorruptRecordError` when batches are missing that were never removed.
        """
        self._rows.update(map(segment_row, headers))
        for (log_id, producer_id), state in self._producers.items():
            self._rows[index.PRODUCER_KEY.pack(index.PRODUCER, log_id, producer_id)] = state.encode()
        self._rows.update(self._catalog_rows())
        self.write()

        # The index now has the catalog, which says where each log starts.
        starts = self._target.write(self._apply_removals)
        next_key = index.STATE
        while next_key:
            next_key = self._target.write(self._delete_old_states, starts, next_key)

        secondary.rebuild(self._target)
        # The cleaner's own rows are not in the journal. Marking all logs as changed makes it count them again.
        self._target.write(ledger.mark_all)
        # It is also unknown which records superseded those that compaction removed. Assume each log's last record.
        self._target.write(replacements.rebuild, self._compacted_logs)
        self._target.write(deletions.rebuild, self._deletions)

    def index_keys(self, journal: Journal, report: Report) -> None:
        """Complete the key index, after `finish`."""
        self.work += key_recovery.derive(self._target, journal, self._indexed, report)

    def _apply_removals(self, transaction: lmdb.Transaction) -> Mapping[int, int]:
        """Validate the catalog, and correct the rows for the records that it removes. Return the log start offsets."""
        topics = ((key[1:].decode(), value) for key, value in index.rows(transaction, index.TOPICS))
        next_log = index.fact(transaction, "next_log") or FIRST_USER_LOG
        for _, problem in validation.conflicts(topics, next_log):
            raise CorruptRecordError(problem)

        # Offsets may be missing only before a log's start, or in a deleted topic.
        removed = StaleRows(transaction)
        for log_id, gaps in self._gaps.items():
            for first, end, position in gaps:
                if end > removed.starts.get(log_id, 0) and not removed.is_deleted(log_id):
                    raise _offset_error(log_id, first, end, position)

        # A producer's state from before the log's start may be outdated, because its later batches may be gone.
        for (log_id, producer_id), state in self._producers.items():
            if state.batches:
                _, _, offset = state.batches[-1]
            else:
                offset = state.last_offset
            if offset < removed.starts.get(log_id, 0):
                transaction.delete(index.PRODUCER_KEY.pack(index.PRODUCER, log_id, producer_id))

        # A log's end is read from its last batch. If the last batches are gone, earlier ones would give a wrong end.
        for log_id, start in removed.starts.items():
            log_end, _ = index.log_end(transaction, log_id)
            if log_end < start:
                delete_batches(transaction, log_id, 0, start)

        # The row of a copy has only its own maximum timestamp so far, but needs that of the log up to there.
        for log_id, last_offsets in self.copied.items():
            for last_offset in sorted(last_offsets):
                index.raise_timestamps(transaction, log_id, last_offset)
        return removed.starts

    def _delete_old_states(self, transaction: lmdb.Transaction, starts: Mapping[int, int], first: bytes) -> bytes:
        """Delete the state rows whose record lies before its log's start: it was rewritten later, or removed.

        Begins at the key `first`, and returns the key to continue with, which is empty at the end.
        """
        keys = [key for key, _ in islice(index.rows(transaction, index.STATE, first), ROWS_PER_TRANSACTION)]
        for key in keys:
            log_id = key[1]
            offset_row = transaction.pop(_OFFSETS + key[1:])
            # A state row without an offset comes from the checkpoint, and counts as the last record before it.
            offset = self._checkpoint_ends[log_id] - 1 if offset_row is None else int.from_bytes(offset_row)
            if offset < starts.get(log_id, 0):
                transaction.delete(key)

        if len(keys) < ROWS_PER_TRANSACTION:
            return b""
        return keys[-1] + b"\0"

    def _catalog_rows(self) -> dict[bytes, bytes | None]:
        """Return the rows that the records of log 0 set, from the log's start on.

        That start is itself a record of log 0, so a first pass over all records finds it.
        """
        batches = sorted(self._catalog, key=itemgetter(0))
        start_key = index.LOG_KEY.pack(index.LOG, CATALOG_LOG)
        start_row = dict(chain.from_iterable(rows for _, rows in batches)).get(start_key)
        start = 0
        if start_row:
            start, _, _ = index.LOG_ROW.unpack(start_row)

        live_rows: dict[bytes, bytes | None] = {}
        for offset, rows in batches:
            if offset >= start:
                live_rows.update(rows)
        return live_rows

    def begin(self, header: Header) -> None:
        """Add the row of a segment that was begun after `finish`."""
        key, value = segment_row(header)
        self._rows[key] = value

    def positions(self, header: Header, end: JournalEnd) -> Positions:
        """Return the positions of a durable and visible journal that ends at `end`, in the segment of `header`."""
        return Positions(
            tail=end.position,
            chain=end.chain,
            durable=end.position,
            published=end.position,
            flush_failed=0,
            era=header.era,
            catalog=self.ends.get(CATALOG_LOG, 0),
            segment_size=header.size,
            spare_size=0,
            work=self.work,
        )

    def write(self, positions: Positions | None = None) -> None:
        """Write the gathered rows; with `positions`, also the row that makes this an index in use."""

        def write_rows(transaction: lmdb.Transaction) -> None:
            _put_all(transaction, self._rows)
            zones.put(transaction, self._minimums)
            for log_id, base_offset, row in self._replaced:
                _delete_replaced(transaction, log_id, base_offset, row)
            if positions is not None:
                index.write_positions(transaction, positions)

        self._target.write(write_rows)
        self._rows.clear()
        self._minimums.clear()
        self._state_bytes = 0
        self._replaced.clear()


def _delete_changing_rows(transaction: lmdb.Transaction) -> None:
    """Delete from a checkpoint the rows that may still change.

    The catalog, the segments and the positions are written again at the end. The cleaner's tables (the ledger), and the
    locks and members of share groups, are not in the journal, so they cannot be brought up to date.
    """
    for table in (*CATALOG_TABLES, *ledger.TABLES, index.SEGMENTS, index.LOCKS, index.MEMBERS, index.POSITIONS):
        for key, _ in list(index.rows(transaction, table)):
            transaction.delete(key)


def _delete_replaced(transaction: lmdb.Transaction, log_id: int, base_offset: int, copy: BatchRow) -> None:
    """Delete the rows that a copy replaces. The index may already have those of later copies, which split it."""
    for row in list(index.batches(transaction, log_id, base_offset, copy.last_offset)):
        if row.position < copy.position:
            transaction.delete(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset))


def delete_batches(transaction: lmdb.Transaction, log_id: int, first: int, end: int) -> None:
    """Delete the rows of batches whose last offset is from `first` to before `end`."""
    for row in list(index.batches(transaction, log_id, first, end)):
        transaction.delete(index.BATCH_KEY.pack(index.BATCH, log_id, row.last_offset))


def _offset_error(log_id: int, expected: int, actual: int, position: int) -> CorruptRecordError:
    return CorruptRecordError(
        f"log {log_id} continues at offset {actual} instead of {expected} (frame at {position:#x})"
    )


def _fill_gaps(gaps: list[_Gap], first: int, end: int) -> None:
    """Remove the offsets [first, end) from a log's sorted gaps, in place."""
    # The gaps from `low` to before `high` end after `first`, and begin before `end`.
    low = bisect_right(gaps, first, key=itemgetter(1))
    high = bisect_left(gaps, end, low, key=itemgetter(0))

    remainders = []
    for gap_first, gap_end, position in gaps[low:high]:
        if gap_first < first:
            remainders.append((gap_first, first, position))
        if end < gap_end:
            remainders.append((end, gap_end, position))
    gaps[low:high] = remainders


def _put_all(transaction: lmdb.Transaction, rows: Mapping[bytes, bytes | None]) -> None:
    """Put rows, and delete those whose value is None."""
    rows_to_put = sorted((key, value) for key, value in rows.items() if value is not None)
    transaction.cursor().putmulti(rows_to_put)

    for key, value in rows.items():
        if value is None:
            transaction.delete(key)


def without_payload(envelope: Envelope, batch_frame: Frame) -> SealedBatch:
    """Return what the producers table needs of a batch, without the cost of hashing its payload.

    `sealed` converts a stored batch to the form in which producers pass it to a commit. Here it gets only the header.
    """
    return sealed(envelope, batch_frame.batch[:HEADER_SIZE])


def clean_end_of(superblock: Superblock) -> JournalEnd | None:
    """Return where the journal ends, if the store was closed cleanly."""
    if superblock.state is not SuperblockState.CLOSED_CLEANLY:
        return None
    return JournalEnd(superblock.tail, superblock.tail_chain)


def rebuild(
    journal: Journal,
    target: Path,
    superblock: Superblock,
    progress: RebuildProgress,
    *,
    is_copy: bool = False,
    read_only: bool = False,
) -> Superblock:
    """Build the index at `target` from the journal, and begin the next era. Return the superblock with that era.

    No other process has the store open. `target` is absent, or a checkpoint: then only the journal after it is read.

    With `is_copy`, the rest is verified too, because a copy that was made during writes may lack any part.

    A cleanly closed journal is not changed: its next era begins when the store is marked as open. With `read_only`, no
    journal is changed.

    A replica starts no new era, because only leader elections assign epochs. Its index ends where the frames say that
    the journal was published, and `storage.replica.follower` continues from there.

    Raises `CorruptRecordError` if acknowledged records are damaged, before it changes anything.
    """
    # `copy` is the replica's id here, and has nothing to do with the cleaner's copies.
    is_replica = superblock.copy != 0
    known_end = clean_end_of(superblock)
    path = find_path(journal, superblock.era_segment, known_end)

    with contextlib.closing(Index(target, create=True)) as new_index:
        new_index.before_write = progress.step
        derivation = Derivation(new_index)
        if is_replica:
            if known_end is None:
                known_end = _published_end(journal, path, derivation.start, progress.report)
            last_number = segment.number_of(known_end.position)
            path = SegmentPath([header for header in path.headers if header.number <= last_number], ())

        must_verify = is_copy and derivation.start is not None
        if must_verify:
            for _ in _reported_frames(JournalScan(journal, path, known_end), "verifying the journal", progress.report):
                pass  # Reading a frame verifies it.

        scan = JournalScan(journal, path, known_end, derivation.start)
        for batch_frame in _reported_frames(scan, "reading the journal", progress.report):
            derivation.add(batch_frame)
        if scan.pending_start:
            raise CorruptRecordError(f"the journal has no commit that ends at {scan.pending_start.position:#x}")

        headers = [header for header, _ in scan.entered]
        derivation.finish(headers)
        if must_verify and any(header.link for header in headers):
            new_index.read(_check_batches_exist, {header.number for header in headers})
        derivation.index_keys(journal, progress.report)

        # All checks have passed, so the journal may be changed from here on.
        last_header = headers[-1]
        end = scan.end
        era_segment = superblock.era_segment
        if not (is_replica or superblock.has_clean_end or read_only):
            next_era = max(superblock.era, path.headers[-1].era) + 1
            last_header = _begin_era(journal, scan, next_era)
            derivation.begin(last_header)
            end = JournalEnd(last_header.start, last_header.checksum)
            era_segment = last_header.number

        derivation.write(derivation.positions(last_header, end))
        new_index.sync()
    return superblock._replace(era=last_header.era, era_segment=era_segment)


def _check_batches_exist(transaction: lmdb.Transaction, segment_numbers: set[int]) -> None:
    """Raise `CorruptRecordError` if a checkpoint has left the row of a live batch whose segment was freed.

    A copy of a running store may show that the cleaner has freed a segment, but end before the batches that it moved.
    """
    removed = StaleRows(transaction)
    for log_id in index.logs_in(transaction, index.BATCHES):
        if removed.is_deleted(log_id):
            continue
        for row in index.batches(transaction, log_id, removed.starts.get(log_id, 0)):
            if segment.number_of(row.position) not in segment_numbers:
                raise CorruptRecordError(
                    f"log {log_id} lacks offset {row.last_offset}, which was being moved while the store was copied: "
                    "restore a backup, or salvage the intact records with `kafkalite repair`"
                )


def _reported_frames(scan: JournalScan, phase: str, report: Report) -> Iterator[Frame]:
    """Yield a scan's frames, and report its progress."""
    total_bytes = scan.remaining_bytes()
    read_bytes = 0
    for batch_frame in scan.frames():
        read_bytes += batch_frame.end - batch_frame.position
        report(phase, read_bytes, total_bytes)
        yield batch_frame


def _published_end(journal: Journal, path: SegmentPath, start: Positions | None, report: Report) -> JournalEnd:
    """Return the end of the last commit that a later frame of a replica proves to be published."""
    # The scan runs only for `durable` and `end`. A leader's durable position is also its published one.
    scan = JournalScan(journal, path, None, start)
    for _ in _reported_frames(scan, "finding the end of the journal", report):
        pass

    # A store that was never written to has no frames, so `scan.durable` is 0.
    durable = scan.durable or path.headers[0].start
    durable_chain = journal.chain_at(durable, *scan.end)
    assert durable_chain is not None, "every witnessed position is the end of a commit"
    return JournalEnd(durable, durable_chain)


def derive_first(journal: Journal, target: Path, header: Header, end: JournalEnd) -> None:
    """Create the index of a new store at `target`. Its only segment ends at `end`."""
    with contextlib.closing(Index(target, create=True)) as new_index:
        derivation = Derivation(new_index)
        scan = JournalScan(journal, SegmentPath([header], ()), end)
        for batch_frame in scan.frames():
            derivation.add(batch_frame)

        derivation.finish([header])
        derivation.write(derivation.positions(header, end))
        new_index.sync()


def _begin_era(journal: Journal, scan: JournalScan, era: int) -> Header:
    """Make the accepted frames durable, and begin a new segment after them."""
    # After a failed flush, frames may be only in the page cache, and another flush alone would not write them.
    for header, end in scan.entered:
        if end > scan.durable:
            journal.begin_segment(header)
            journal.copy_over(max(header.start, scan.durable), end)
            journal.flush(header.start, end)

    return add_era_segment(journal, [header for header, _ in scan.entered], scan.end, era)


def era_segment_size(last_header: Header) -> int:
    """Return the size of the segment that begins an era after this one. A small store stays small."""
    if segment.is_small(last_header.size):
        return segment.SMALL_ERA_SIZE
    return segment.FIRST_SIZE


def add_era_segment(journal: Journal, headers: Sequence[Header], end: JournalEnd, era: int) -> Header:
    """Begin an era after `end`, up to which the segments of `headers` are durable. Then remove all other segments."""
    regions = journal.segments.regions()
    number = max(region.number for region in regions) + 1
    size = era_segment_size(headers[-1])
    journal.segments.prepare(number, size, zeros=True)
    # An interrupted attempt may have had this number in another range of the file, which a process still remembers.
    journal.segments.changes[0] += 1
    new_header = journal.next_header(size, era, *end, number=number)
    journal.begin_segment(new_header)
    # A flush covers the whole segment that its positions are in, and so the header.
    journal.flush(new_header.start, new_header.start)

    # The FREE ranges are freed again, because a copy of a single file may have lost its holes.
    unused = {region.number for region in regions} - {header.number for header in headers}
    journal.remove([*unused, segment.FREE])
    return new_header

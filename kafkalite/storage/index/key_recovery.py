"""Completes the key index of a rebuilt index, whose other tables are complete, and which no other thread uses.

A checkpoint has each indexed log's entries up to some offset. Two things have changed since then:

- The cleaner's copies lack records. The keys of those are unknown, because the batches that had them may be gone. So
  their entries are found by offset, in one pass over the log's rows, in which no Python code runs for other entries.
- Records were appended. They are indexed in large chunks, sorted by key, so that a chunk changes each page only once.
"""

import contextlib
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate, compress, count, islice, repeat
from operator import itemgetter, rshift
from struct import unpack
from typing import Final

import lmdb

from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import Envelope
from kafkalite.storage import batch_reads
from kafkalite.storage.index import index, key_index, ledger
from kafkalite.storage.index.database import Index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.index.key_index import ENTRY
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.rebuild_progress import Report

KEYS_PER_CHUNK: Final = 500_000
RECORDS_PER_CHUNK: Final = 4_000_000
"""A chunk ends at either limit, where it takes about 100 MB of memory."""
ROWS_PER_TRANSACTION: Final = 10_000
"""LMDB keeps a transaction's changed pages in memory, so a chunk is written in several."""
FULL_BLOCKS: Final = 100_000
"""`_MissingEntries` chooses its blocks so large that the entries would fill at most this many."""

OffsetRange = tuple[int, int]
"""A first offset, and the exclusive end."""


class IndexedLog:
    """What a checkpoint has of a log's key index."""

    def __init__(self, end: int) -> None:
        self.end = end
        """The offset up to which it has the entries."""
        self.missing: list[OffsetRange] = []
        """The offsets that later copies lack, in any order."""

    def add_copy(self, envelope: Envelope, data: bytes) -> None:
        """Record the offsets that a copy lacks. Raises `CorruptRecordError` if it cannot be decoded."""
        has_every_offset = envelope.count > envelope.last_offset_delta
        if has_every_offset or envelope.base_offset >= self.end:
            return

        _, columns = batch.decode(data, with_headers=False)
        first = envelope.base_offset
        for offset in (*columns.offsets, envelope.last_offset + 1):
            if first < offset:
                self.missing.append((first, offset))
            first = offset + 1


def derive(target: Index, journal: Journal, indexed: Mapping[int, IndexedLog], report: Report) -> int:
    """Complete the key index, and return about how many records were added.

    `indexed` has the logs whose rows are valid. The rows of topics without a key index are left to the cleaner.
    """
    log_ids = sorted(target.read(key_index.log_ids))
    ranges: dict[int, OffsetRange] = {}
    for log_id in log_ids:
        start, _ = target.read(index.log_bounds, log_id)
        end, _ = target.read(index.log_end, log_id)
        if log_id in indexed:
            _remove_missing(target, log_id, indexed[log_id].missing, report)
            start = max(start, indexed[log_id].end)
        elif target.read(key_index.has_rows, log_id):
            target.write(key_index.delete_log_rows, log_id)
        if start < end:
            ranges[log_id] = (start, end)

    total = sum(end - start for start, end in ranges.values())
    done = 0
    for log_id, (start, end) in ranges.items():
        chunk = _Chunk(log_id)
        for row in _batches(target, log_id, start):
            chunk.add_batch(journal, row, start)
            if chunk.is_full():
                chunk.write(target)
                chunk = _Chunk(log_id)
            report("indexing keys", done + row.last_offset - start, total)
        chunk.write(target)
        done += end - start
    return total


# Adding entries


def _batches(target: Index, log_id: int, offset: int) -> Iterator[BatchRow]:
    """Yield a log's batches from an offset on. No snapshot is open while the caller has one, so it may write."""

    def read_rows(transaction: lmdb.Transaction, start: int) -> list[BatchRow]:
        return list(islice(index.batches(transaction, log_id, start), ROWS_PER_TRANSACTION))

    while rows := target.read(read_rows, offset):
        yield from rows
        offset = rows[-1].last_offset + 1


class _Chunk:
    """The entries of consecutive batches of a log."""

    def __init__(self, log_id: int) -> None:
        self._log_id = log_id
        # Unlike lists, byte arrays cost the garbage collector nothing.
        self._entries_by_key: defaultdict[bytes, bytearray] = defaultdict(bytearray)
        self._record_count = 0

    def add_batch(self, journal: Journal, row: BatchRow, start: int) -> None:
        """Add a batch's records from the offset `start` on, unless it is damaged. Reads and `check` report that."""
        entries_by_key = self._entries_by_key
        pack = ENTRY.pack
        with contextlib.suppress(CorruptRecordError):
            envelope, columns = batch.decode(batch_reads.read(journal, self._log_id, row), with_headers=False)
            key_index.refuse_transactions(envelope.attributes)
            for key, value, offset in zip(columns.keys, columns.values, columns.offsets, strict=True):
                if key is not None and offset >= start:
                    entries_by_key[key] += pack(offset if value is not None else -1 - offset)
            self._record_count += envelope.count

    def is_full(self) -> bool:
        return len(self._entries_by_key) >= KEYS_PER_CHUNK or self._record_count >= RECORDS_PER_CHUNK

    def write(self, target: Index) -> None:
        keys = sorted(self._entries_by_key)
        for first in range(0, len(keys), ROWS_PER_TRANSACTION):
            entries = {
                key_index.row_key(self._log_id, key): bytes(self._entries_by_key[key])
                for key in keys[first : first + ROWS_PER_TRANSACTION]
            }
            target.write(key_index.add, entries)


# Removing entries


def _remove_missing(target: Index, log_id: int, missing: Sequence[OffsetRange], report: Report) -> None:
    """Remove a log's entries whose offsets lie in these ranges."""
    if not missing:
        return

    missing_entries = _MissingEntries(missing)
    total = target.row_count()
    done = 0
    # `HISTORY` comes first, because a removal may move a row from there to `KEYS`.
    for table in (index.HISTORY, index.KEYS):
        prefix = ledger.key_of(table, log_id)
        start_key = prefix
        while rows := target.read(_read_rows, prefix, start_key):
            report("removing deleted keys", done, total)
            if dropped := _dropped_in(rows, missing_entries):
                target.write(key_index.remove, dropped)
            done += len(rows)
            last_key, _ = rows[-1]
            start_key = last_key + b"\0"


class _MissingEntries:
    """The entries whose offsets lie in some ranges.

    A search among a million ranges is slow. So a set of the blocks of entries that they touch excludes most first.
    """

    def __init__(self, ranges: Iterable[OffsetRange]) -> None:
        self._bounds = _entry_bounds(ranges)
        entry_ranges = list(zip(self._bounds[::2], self._bounds[1::2], strict=True))
        entry_count = sum(end - first for first, end in entry_ranges)
        self._block_bits = (entry_count // FULL_BLOCKS).bit_length()

        self._blocks: set[int] = set()
        for first, end in entry_ranges:
            first_block = first >> self._block_bits
            last_block = (end - 1) >> self._block_bits
            self._blocks.update(range(first_block, last_block + 1))

    def find_in(self, entries: Sequence[int]) -> list[int]:
        """Return the indexes of those entries that are missing."""
        # `map` keeps the loop over all entries in C.
        blocks = map(rshift, entries, repeat(self._block_bits))
        candidates = compress(count(), map(self._blocks.__contains__, blocks))
        return [number for number in candidates if bisect_right(self._bounds, entries[number]) % 2]


def _entry_bounds(ranges: Iterable[OffsetRange]) -> list[int]:
    """Return the entries at which the ranges alternately begin and end, in order.

    So an entry lies in a range if an odd number of these are at or below it. The offsets 5 to 7 give [-8, -5, 5, 8],
    because a tombstone's entry is -1 - offset.
    """
    bounds: list[int] = []
    for first, end in sorted(ranges):
        if bounds and first <= bounds[-1]:
            bounds[-1] = max(bounds[-1], end)
        else:
            bounds += (first, end)
    tombstone_bounds = [-bound for bound in reversed(bounds)]
    return tombstone_bounds + bounds


def _read_rows(transaction: lmdb.Transaction, prefix: bytes, start_key: bytes) -> list[tuple[bytes, bytes]]:
    """Return the next rows of a log in one table. Unlike `index.rows`, this runs no Python code per row."""
    cursor = transaction.cursor()
    if not cursor.set_range(start_key):
        return []

    rows: list[tuple[bytes, bytes]] = list(islice(cursor, ROWS_PER_TRANSACTION))  # type: ignore[arg-type]
    end = bisect_left(rows, True, key=lambda row: not row[0].startswith(prefix))
    return rows[:end]


def _dropped_in(rows: Sequence[tuple[bytes, bytes]], missing_entries: _MissingEntries) -> key_index.Dropped:
    """Return the missing entries that these rows have."""
    values = list(map(itemgetter(1), rows))
    row_ends = list(accumulate(map(len, values)))
    entries = unpack(f">{row_ends[-1] // ENTRY.size}q", b"".join(values))

    dropped: key_index.Dropped = {}
    for number in missing_entries.find_in(entries):
        key, _ = rows[bisect_right(row_ends, number * ENTRY.size)]
        entry = entries[number]
        offset = entry if entry >= 0 else -1 - entry
        dropped.setdefault(key_index.row_key_of(key), set()).add(offset)
    return dropped

"""Compaction: keep only the latest record of each key, at its offset.

A log is read twice. The first pass begins where the last compaction ended: `KeyOffsetMap` learns the offset of each
key's latest record. The second pass begins at the log's start. It drops superseded records, and joins what is left of
consecutive batches into one copy. The copy is appended at the journal's end, and replaces the batches that it was made
of, with their offsets (`storage.operations.Relocation`). So offsets have no gaps, the log's end stays, and a reader
finds either the batches or their copy. Copies are made in log order. So the latest record of each key exists wherever
the cleaner is stopped.

tombstones      A record with a null value says that its key was deleted. The first compaction that keeps it records
                in its batch when it may be removed: `delete_retention_ms` later (Kafka's delete horizon, KIP-534). By
                then all older records of its key are gone. Tombstones cause a compaction only `delete_retention_ms`
                after the last one, so with steady deletes each may stay up to twice that long. An expired tombstone
                also stays while a group has not passed it (`lagging_groups`).
transactions    Compaction ends before the first open transaction. Before that, committed records become plain
                ones. Aborted records and control batches are removed, except for a control batch at the very end:
                librdkafka's position passes that, but not an empty batch, and applications wait for it to reach the
                high watermark.
producers       The last batches of a Kafka client's producer stay separate batches, even if they are empty: from them
                the index knows what the producer sent last. They are called remembered batches.
sizes           Batches are joined up to a size that counts their records uncompressed, and that the topic's
                `max_message_bytes` limits. Retention looks inside them, so no record outlives it (`retention.expired`).
readers         Before records are removed, the index records where their replacements are (`index.replacements`).
null keys       Records without a key, from before the topic was compacted, stay.
undecodable     A batch stays as it is if its bytes are those that were appended, but not records.

`KeyOffsetMap` and `compacted` do not use the disk.

A copy has the maximum timestamp of its own records. An empty one keeps that of the batches that it replaces, which
says only when it expires. Because of copies, positions in a log do not always increase with its offsets.

A log's totals cover the batches before `totals.end`: `size` is their bytes, and `dirty` the bytes that were added since
the last compaction.
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress, repeat, takewhile
from operator import le
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite.backend.operation import Priority
from kafkalite.config import KIB, MIB
from kafkalite.errors import CorruptRecordError, KafkaliteError, StoreFullError, UnsupportedError
from kafkalite.formats.records import batch, compression, control, native
from kafkalite.formats.records.envelope import (
    CODEC_BITS,
    DELETE_HORIZON,
    HEADER_SIZE,
    LOG_APPEND_TIME,
    MAX_BATCH_RECORDS,
    NO_TIMESTAMPS,
    Envelope,
    SealedBatch,
    codec_of,
    parse,
    seal,
)
from kafkalite.formats.records.kafka_v2 import LATEST_TIMESTAMP
from kafkalite.formats.records.limits import total_size
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.split import LOOKUP_BATCH_BYTES
from kafkalite.storage.cleaner import published, retention
from kafkalite.storage.cleaner.lagging_groups import LaggingGroups
from kafkalite.storage.cleaner.timestamps import of_records
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger, replacements
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import segment
from kafkalite.storage.operations import Copy, Relocation, SplittableRelocation
from kafkalite.system import clock

KEYS_BYTES: Final = 128 * MIB
"""Approximate memory for the keys of one compaction. A log with more keys is compacted in several."""
KEY_OVERHEAD: Final = 130
"""Approximate memory that a key takes in a `KeyOffsetMap`, in addition to its bytes."""
COPY_BYTES: Final = 256 * KIB
"""The maximum uncompressed size of joined batches, and the approximate size of one commit of copies."""
RECORD_OVERHEAD: Final = 32
HEADER_OVERHEAD: Final = 11
"""The maximum overhead in bytes of a record, and of a header, in either batch format."""
ROWS_PER_COMMIT: Final = 1000
"""Maximum number of batches that one commit replaces: for each it deletes a row."""
INDEXED_RECORDS_PER_COMMIT: Final = 5000
"""About how many records one commit removes from a key index."""
MAX_UNSPLIT_KEYS: Final = 16
"""A commit that changes only this many keys of a key index is never split: it may use a full store's reserve."""
COMMITS_PER_SEGMENT: Final = 8
"""In a bounded store, at least this many commits of copies fit into a segment."""
LARGE_BYTES: Final = COPY_BYTES // 4
"""An unchanged batch of this size is not rewritten just to be joined to its neighbors."""
MIN_LOOKUP_RECORDS: Final = 5
LOOKUP_RECORDS: Final = 24
"""The maximum number of records in a copy that is made for lookups by key."""
LOOKUP_BYTES: Final = 2 * KIB
"""A copy for lookups exceeds this size only to reach `MIN_LOOKUP_RECORDS`: fewer records would hardly compress."""
MIN_RECHECK_MS: Final = 3_600_000
"""The minimum time until a log is read again only to see whether its groups have passed expired tombstones."""
NO_PRODUCER: Final = (-1, -1, -1)
"""The producer id, producer epoch and base sequence of a batch without a producer."""
MAX_OFFSET_DELTA: Final = 2**31 - 1
NO_COLUMNS: Final = Columns((), (), (), (), ())


class LogBatch(NamedTuple):
    """A batch of a log, and its position."""

    row: BatchRow
    envelope: Envelope
    payload: memoryview | bytes

    def columns(self, with_headers: bool = True) -> Columns:
        """Decode the records. Raises `CorruptRecordError`."""
        return native.checked(self.envelope, batch.columns(self.envelope, self.payload, with_headers))


class KeyOffsetMap:
    """The offset of each key's latest record. Batches are added in the order of their log."""

    def __init__(self) -> None:
        self.offsets: dict[bytes | None, int] = {}
        self.aborted: set[int] = set()
        """Base offsets of batches whose transaction was aborted."""
        self.size = 0
        """Approximate memory of the keys."""
        self._undecided: dict[int, list[tuple[int, Columns]]] = {}
        """By producer id, the base offset and records of each batch whose transaction has not ended yet."""

    def add(self, log_batch: LogBatch) -> None:
        """Add the next batch. The records of a transaction count only once its commit marker is added."""
        envelope = log_batch.envelope
        if envelope.is_control:
            self._end_transaction(envelope.producer_id, control.decode(envelope, log_batch.payload).type)
        elif envelope.is_transactional:
            # Only the keys and offsets have to stay in memory until the marker.
            columns = log_batch.columns(with_headers=False)._replace(timestamps_ms=(), values=(), headers=())
            self._undecided.setdefault(envelope.producer_id, []).append((envelope.base_offset, columns))
        elif envelope.count:
            with contextlib.suppress(CorruptRecordError):  # An undecodable batch supersedes nothing.
                self._set_latest(log_batch.columns(with_headers=False))

    def _set_latest(self, columns: Columns) -> None:
        """Make these records the latest ones of their keys."""
        old_key_count = len(self.offsets)
        self.offsets.update(zip(columns.keys, columns.offsets, strict=True))
        self.offsets.pop(None, None)  # Records without a key do not supersede each other.

        new_key_count = len(self.offsets) - old_key_count
        if new_key_count > 0:
            mean_key_bytes = total_size(columns.keys, (), ()) // len(columns.keys)
            self.size += new_key_count * (KEY_OVERHEAD + mean_key_bytes)

    def _end_transaction(self, producer_id: int, marker_type: int) -> None:
        """Apply a control batch: it commits or aborts what its producer sent before."""
        for base_offset, columns in self._undecided.pop(producer_id, ()):
            if marker_type == control.COMMIT:
                # Other producers may have written the same keys between this batch and its marker.
                records = zip(columns.keys, columns.offsets, strict=True)
                latest_mask = [self.offsets.get(key, -1) < offset for key, offset in records]
                self._set_latest(_select(columns, latest_mask))
            else:
                self.aborted.add(base_offset)

    def decide_as(self, longer_map: "KeyOffsetMap") -> None:
        """End the undecided transactions, using the outcomes in a map that has read on to their markers."""
        for producer_id, first_offset in self._transaction_starts().items():
            marker_type = control.ABORT if first_offset in longer_map.aborted else control.COMMIT
            self._end_transaction(producer_id, marker_type)

    def first_undecided(self) -> int | None:
        """Return the offset at which the first undecided transaction begins; None if there is none."""
        return min(self._transaction_starts().values(), default=None)

    def _transaction_starts(self) -> dict[int, int]:
        """Return the first offset of each undecided transaction, by producer id."""
        starts = {}
        for producer_id, batches in self._undecided.items():
            base_offset, _ = batches[0]
            starts[producer_id] = base_offset
        return starts


def _select(columns: Columns, mask: Sequence[bool]) -> Columns:
    """Return the records for which the mask is true. If that is all of them, return the same object."""
    if all(mask):
        return columns
    return Columns._make(list(compress(column, mask)) for column in columns)


class RetainedBatch(NamedTuple):
    """The part of a batch that survives compaction."""

    row: BatchRow
    envelope: Envelope
    columns: Columns
    is_changed: bool
    """Whether it has to be rewritten, even if it is not joined to others."""
    horizon_ms: int | None
    """When its tombstones may be removed; None if it has none."""
    is_separate: bool
    """Whether it is not joined to others: one of a producer's last batches, or one that cannot be decoded."""
    size: int = 0
    """An upper bound of the bytes of its records, uncompressed."""
    hints: Sequence[replacements.Hint] = ()
    """Where the replacements of its removed records are."""

    @property
    def append_time_ms(self) -> int | None:
        """The timestamp of all records, if the topic uses LogAppendTime."""
        if self.envelope.is_log_append_time and self.columns.values:
            return self.envelope.max_timestamp
        return None


def filter_batch(
    log_batch: LogBatch,
    latest: KeyOffsetMap,
    remembered: Collection[int],
    now_ms: int,
    delete_retention_ms: int,
    is_awaited: Callable[[int], bool],
) -> RetainedBatch:
    """Return the part of a batch that survives compaction.

    `remembered` has the base offsets of remembered batches. `is_awaited` is called with the offset of each expired
    tombstone, and returns whether it stays.
    """
    row, envelope, _ = log_batch
    is_separate = envelope.base_offset in remembered
    if not envelope.count or envelope.is_control or envelope.base_offset in latest.aborted:
        is_changed = bool(envelope.count)
        return RetainedBatch(row, envelope, NO_COLUMNS, is_changed, horizon_ms=None, is_separate=is_separate)
    try:
        columns = log_batch.columns()
    except CorruptRecordError:
        # A batch that is unchanged and separate gets no copy, so the undecodable bytes stay as they are.
        return RetainedBatch(row, envelope, NO_COLUMNS, is_changed=False, horizon_ms=None, is_separate=True)

    # A record stays unless its key has a later offset. `map` keeps these two loops over all records in C.
    latest_offsets = list(map(latest.offsets.get, columns.keys, repeat(-1)))
    keep_mask = list(map(le, latest_offsets, columns.offsets, strict=False))
    # A hint pairs a removed record's offset with the offset after the record that supersedes it. From the hints, a
    # reader that compaction overtakes learns how far it must read to miss no key.
    hints = replacements.of_batch(columns.offsets, latest_offsets)

    has_horizon = bool(envelope.attributes & DELETE_HORIZON)
    horizon_ms = None
    if None in columns.values:
        records = zip(columns.keys, columns.values, strict=True)
        tombstone_mask = [value is None and key is not None for key, value in records]
        new_horizon_ms = min(now_ms + delete_retention_ms, LATEST_TIMESTAMP)
        # A batch with `DELETE_HORIZON` stores the horizon in place of its base timestamp.
        horizon_ms = envelope.base_timestamp if has_horizon else new_horizon_ms
        if horizon_ms <= now_ms:
            for number in compress(range(len(keep_mask)), tombstone_mask):
                if keep_mask[number]:
                    keep_mask[number] = is_awaited(columns.offsets[number])
        keeps_tombstones = any(compress(keep_mask, tombstone_mask))
        if not keeps_tombstones:
            horizon_ms = None

    survivors = _select(columns, keep_mask)
    gains_horizon = horizon_ms is not None and not has_horizon
    is_changed = survivors is not columns or envelope.is_transactional or gains_horizon
    return RetainedBatch(row, envelope, survivors, is_changed, horizon_ms, is_separate, size_of(survivors), hints)


def size_of(columns: Columns) -> int:
    """Return an upper bound of the bytes of records, uncompressed."""
    content_bytes = total_size(columns.keys, columns.values, columns.headers, HEADER_OVERHEAD)
    return RECORD_OVERHEAD * len(columns.values) + content_bytes


@dataclass(slots=True)
class Merge:
    """Consecutive batches of a log, to be joined into one copy."""

    log_id: int
    max_bytes: int
    has_index: bool = False
    """Whether the log has a key index. That limits the replaced batches too: they are read again, and appends wait
    while the entries of their removed records are deleted.
    """
    codec: int = compression.NONE
    """The copy is also compressed if any of the batches is."""
    is_for_lookups: bool = False
    """Whether the copy must be small and quick to decompress: a lookup by key decompresses all of it for one record."""

    batches: list[RetainedBatch] = field(default_factory=list)
    count: int = 0
    size: int = 0
    """The number of surviving records, and an upper bound of their uncompressed bytes."""
    replaced_count: int = 0
    replaced_bytes: int = 0
    """The number of records and the stored bytes of the original batches."""
    latest_ms: int = index.NO_TIMESTAMP
    """The maximum timestamp of the original batches."""
    horizon_ms: int | None = None
    """When the copy's tombstones may be removed; None if it has none."""
    append_time_ms: int | None = None
    """The timestamp of all records, if the topic uses LogAppendTime."""

    def accepts(self, candidate: RetainedBatch) -> bool:
        """Return whether another batch can be merged with these."""
        if not self.batches:
            return True
        if not candidate.is_changed and candidate.size >= LARGE_BYTES:
            return False
        if candidate.is_separate or self.batches[0].is_separate:
            return False

        is_adjacent = candidate.envelope.base_offset == self.batches[-1].row.last_offset + 1
        return is_adjacent and self._can_share_header(candidate) and self._has_room_for(candidate)

    def _can_share_header(self, candidate: RetainedBatch) -> bool:
        """Return whether leader epochs, append times and delete horizons agree: a batch has only one of each."""
        first_envelope = self.batches[0].envelope
        envelope = candidate.envelope
        if first_envelope.leader_epoch != envelope.leader_epoch:
            return False
        if (first_envelope.attributes & NO_TIMESTAMPS) != (envelope.attributes & NO_TIMESTAMPS):
            return False

        if self.count and candidate.columns.values:
            if self.append_time_ms != candidate.append_time_ms:
                return False
            if self.horizon_ms != candidate.horizon_ms:
                return False

        # The append time is stored as the maximum timestamp, so not even an emptied batch may have a later one.
        append_time_ms = self.append_time_ms if self.count else candidate.append_time_ms
        return append_time_ms is None or append_time_ms == max(self.latest_ms, envelope.max_timestamp)

    def _has_room_for(self, candidate: RetainedBatch) -> bool:
        """Return whether the copy and its commit stay within their limits with another batch."""
        if self.has_index:
            if self.replaced_bytes + candidate.row.length > COPY_BYTES:
                return False
            if self.replaced_count + candidate.envelope.count > INDEXED_RECORDS_PER_COMMIT:
                return False

        new_size = self.size + candidate.size
        if self.size > 0 and HEADER_SIZE + new_size > self.max_bytes:
            return False
        if self.is_for_lookups and self.count >= MIN_LOOKUP_RECORDS and new_size > LOOKUP_BYTES:
            return False

        max_records = LOOKUP_RECORDS if self.is_for_lookups else MAX_BATCH_RECORDS
        if self.count + len(candidate.columns.values) > max_records:
            return False
        offset_delta = candidate.envelope.last_offset - self.batches[0].envelope.base_offset
        return len(self.batches) < ROWS_PER_COMMIT and offset_delta <= MAX_OFFSET_DELTA

    def add(self, retained_batch: RetainedBatch) -> None:
        """Add the next batch."""
        if retained_batch.columns.values and not self.count:  # The first batch with records sets these for the copy.
            self.horizon_ms = retained_batch.horizon_ms
            self.append_time_ms = retained_batch.append_time_ms

        self.batches.append(retained_batch)
        self.latest_ms = max(self.latest_ms, retained_batch.envelope.max_timestamp)
        self.count += len(retained_batch.columns.values)
        self.size += retained_batch.size
        self.replaced_bytes += retained_batch.row.length
        self.replaced_count += retained_batch.envelope.count

    def copies(self) -> Iterator[Copy]:
        """Yield the copy, unless there is nothing to join or to change."""
        if not self.batches:
            return
        if len(self.batches) == 1 and not self.batches[0].is_changed:
            return

        rows = [part.row for part in self.batches]
        first = self.batches[0].envelope
        last = self.batches[-1].envelope
        yield Copy(self.log_id, self._seal(first, last), first.base_offset, last.leader_epoch, rows)

    def _seal(self, first: Envelope, last: Envelope) -> SealedBatch:
        """Return the surviving records as one batch, which covers all offsets from `first` to `last`."""
        if self.size > compression.MAX_PAYLOAD_BYTES:
            raise UnsupportedError(f"the batch at offset {first.base_offset} is too large to be rewritten")
        columns = _concatenate([part.columns for part in self.batches])
        base_ms, latest_ms = self._header_timestamps(columns)
        payload, codec = self._encode(columns, first.base_offset, base_ms)

        attributes = (first.attributes & NO_TIMESTAMPS) | codec
        if self.append_time_ms is not None:
            attributes |= LOG_APPEND_TIME
        if self.horizon_ms is not None or not self.count:  # An empty batch without this flag marks lost records.
            attributes |= DELETE_HORIZON

        producer = NO_PRODUCER
        if self.batches[0].is_separate:
            producer = (first.producer_id, first.producer_epoch, first.base_sequence)
        last_offset_delta = last.last_offset - first.base_offset
        return seal(payload, self.count, base_ms, latest_ms, attributes, last_offset_delta, *producer)

    def _header_timestamps(self, columns: Columns) -> tuple[int, int]:
        """Return the base timestamp and the maximum timestamp of the copy, which has these records."""
        if not self.count:
            return self.latest_ms, self.latest_ms

        if self.horizon_ms is not None:
            base_ms = self.horizon_ms  # As in Kafka, the delete horizon is stored as the base timestamp.
        elif min(columns.timestamps_ms) < 0:
            base_ms = 0  # With another base, a record's delta could exceed 64 bits.
        else:
            base_ms = columns.timestamps_ms[0]
        latest_ms = max(of_records(part.envelope, part.columns) for part in self.batches)
        return base_ms, latest_ms

    def _encode(self, columns: Columns, base_offset: int, base_ms: int) -> tuple[bytes | memoryview, int]:
        """Return the payload of the copy, and its codec."""
        if self.is_for_lookups:
            payload, _ = _encode_payload(columns, base_offset, base_ms, compression.NONE)
            return compression.compress_for_lookups(payload), compression.ZSTD

        was_compressed = any(part.envelope.codec for part in self.batches)
        codec = compression.ZSTD if was_compressed else self.codec
        return _encode_payload(columns, base_offset, base_ms, codec)


def _concatenate(batches: Sequence[Columns]) -> Columns:
    """Return the records of several batches as those of one."""
    parts_by_column = zip(*batches, strict=True)
    return Columns._make(list(chain(*parts)) for parts in parts_by_column)


def _encode_payload(columns: Columns, base_offset: int, base_ms: int, codec: int) -> tuple[bytes | memoryview, int]:
    """Encode records in the native format. Return the payload, and the codec that the encoder has actually used."""
    offsets, timestamps, keys, values, headers = columns
    has_keys = any(key is not None for key in keys)
    timestamp_deltas = [timestamp - base_ms for timestamp in timestamps]
    is_dense = bool(offsets) and offsets[-1] - base_offset == len(offsets) - 1
    offset_deltas = None if is_dense else [offset - base_offset for offset in offsets]

    sealed = native.encode(
        values,
        keys=keys if has_keys else None,
        base_timestamp=base_ms,
        timestamp_deltas=timestamp_deltas or None,
        headers=headers if any(headers) else None,
        offset_deltas=offset_deltas,
        codec=codec,
    )
    return sealed.payload, codec_of(sealed)


def with_records(envelope: Envelope, columns: Columns) -> SealedBatch:
    """Return a batch that has only some of its records. Its offsets, producer and transaction stay the same."""
    codec = compression.ZSTD if envelope.codec else compression.NONE
    payload, codec = _encode_payload(columns, envelope.base_offset, envelope.base_timestamp, codec)

    attributes = (envelope.attributes & ~CODEC_BITS) | codec
    if columns.offsets:
        latest_ms = of_records(envelope, columns)
    else:
        latest_ms = envelope.max_timestamp
        attributes |= DELETE_HORIZON  # An empty batch without this flag marks lost records.

    return seal(
        payload,
        len(columns.offsets),
        envelope.base_timestamp,
        latest_ms,
        attributes,
        envelope.last_offset_delta,
        envelope.producer_id,
        envelope.producer_epoch,
        envelope.base_sequence,
    )


def compacted(
    log_id: int, retained_batches: Iterable[RetainedBatch], max_bytes: int = COPY_BYTES, *, has_index: bool = False
) -> Iterator[Copy]:
    """Yield copies for what is left of a log's batches, except for unchanged ones."""
    if has_index:
        max_bytes = min(max_bytes, LOOKUP_BATCH_BYTES)  # A lookup by key reads its record's whole batch.
    merge = Merge(log_id, max_bytes, has_index)
    for retained_batch in retained_batches:
        if not merge.accepts(retained_batch):
            yield from merge.copies()
            merge = Merge(log_id, max_bytes, has_index)
        merge.add(retained_batch)
    yield from merge.copies()


# In a store


def compact(
    engine: Engine, log_id: int, settings: Mapping[str, Any], groups: LaggingGroups, *, force: bool = False
) -> int:
    """Compact a log if that is worthwhile, or with `force`; return how many records were removed.

    Raises `CorruptRecordError` at a damaged batch, and `UnsupportedError` at one whose codec is not installed, after it
    has compacted all batches before.
    """
    compaction = _LogCompaction(engine, log_id, settings, groups)
    with engine.reading, engine.snapshot() as transaction:
        has_work = force or due_ms(engine, transaction, log_id, settings) <= clock.now_ms()

    while has_work:
        has_work = compaction.compact_chunk()
    return compaction.removed_count


def due_ms(engine: Engine, transaction: lmdb.Transaction, log_id: int, settings: Mapping[str, Any]) -> int:
    """Return when a log is worth compacting, unless it changes. Its dirty batches are those not compacted yet.

    That is when tombstones expire, when the first dirty batch has waited for `max_compaction_lag_ms`, or when enough
    dirty batches are past `min_compaction_lag_ms`, whichever comes first.
    """

    def eligible_ms(row: BatchRow) -> int:
        min_lag_ms: int = settings["min_compaction_lag_ms"]
        return row.max_timestamp + min_lag_ms if min_lag_ms else 0

    clean_end, horizon_ms = index.cleaned(transaction, log_id)
    tombstones_due_ms = horizon_ms or ledger.NEVER
    totals = ledger.totals(transaction, log_id)
    log_start, _ = index.log_bounds(transaction, log_id)
    dirty_start = max(clean_end, log_start)
    first_dirty_row = index.batch_at(transaction, log_id, dirty_start)
    if first_dirty_row is None or first_dirty_row.last_offset >= totals.end:
        return tombstones_due_ms

    due_times = [tombstones_due_ms]
    max_lag_ms = settings["max_compaction_lag_ms"]
    if max_lag_ms < ledger.NEVER:
        # A row has the maximum timestamp of its log so far, so the batch's own may be lower.
        first_ms = min(first_dirty_row.max_timestamp, retention.timestamp_of(engine, log_id, first_dirty_row))
        due_times.append(max(eligible_ms(first_dirty_row), first_ms + max_lag_ms + 1))

    dirty_bytes = max(first_dirty_row.length, min(totals.dirty, totals.size))
    ratio = settings["min_cleanable_dirty_ratio"]
    if dirty_bytes >= ratio * totals.size:
        # The oldest x dirty bytes are enough, where x / (clean bytes + x) = ratio. Estimate the offset at which they
        # end, as if all records had the same size.
        clean_bytes = totals.size - dirty_bytes
        needed_fraction = 0.0
        if ratio < 1:
            needed_fraction = ratio * clean_bytes / ((1 - ratio) * dirty_bytes)
        offset = min(dirty_start + int(needed_fraction * (totals.end - dirty_start)), totals.end - 1)
        last_needed_row = index.batch_at(transaction, log_id, offset) or first_dirty_row
        due_times.append(eligible_ms(last_needed_row))
    return min(due_times)


class _LogCompaction:
    """The compaction of one log, in one or more chunks. `_clean_end` is the offset up to which it is compacted."""

    def __init__(self, engine: Engine, log_id: int, settings: Mapping[str, Any], groups: LaggingGroups) -> None:
        self._engine = engine
        self._log_id = log_id
        self._settings = settings
        self._groups = groups
        self._now_ms = clock.now_ms()

        self.removed_count = 0
        self._unsaved_hints: list[replacements.Hint] = []
        """Where the replacements of removed records are, as far as the index does not have that yet."""
        self._read_error: KafkaliteError | None = None
        """The error that stopped the first pass, if a batch cannot be read."""
        self._clean_end, self._horizon_ms = engine.read_index(index.cleaned, log_id)

    def compact_chunk(self) -> bool:
        """Compact as far as the keys fit into memory; return whether there is more."""
        latest, end = self._map_keys(index.OFFSET_MAX)
        first_undecided = latest.first_undecided()
        if first_undecided is not None:
            # Compaction ends before an open transaction, so the keys are mapped again, only up to there. Other
            # transactions may span that offset, and the longer map knows their outcomes.
            longer_map = latest
            latest, end = self._map_keys(first_undecided)
            latest.decide_as(longer_map)
        is_memory_full = latest.size > KEYS_BYTES

        old_progress = (self._clean_end, self._horizon_ms)
        self._horizon_ms = 0  # `_retained_batches` sets it again if tombstones remain.
        self._rewrite(latest, end)
        self._clean_end = end
        if (self._clean_end, self._horizon_ms) != old_progress:
            self._save_progress()

        if self._read_error is not None and not is_memory_full:
            raise self._read_error
        return is_memory_full

    def _map_keys(self, limit: int) -> tuple[KeyOffsetMap, int]:
        """The first pass: map the keys of the uncompacted batches before `limit`. Also return where those end.

        When memory is full, it keeps reading for the markers of transactions that began before. Otherwise compaction
        would never get past a transaction that is longer than that.
        """
        latest = KeyOffsetMap()
        end = self._clean_end
        for row in self._eligible_rows():
            is_memory_full = latest.size > KEYS_BYTES
            if row.last_offset >= limit or (is_memory_full and latest.first_undecided() is None):
                break

            try:
                log_batch = self._read_batch(row)
                if not is_memory_full or log_batch.envelope.is_control:
                    latest.add(log_batch)
            except (CorruptRecordError, UnsupportedError) as error:
                self._read_error = error
                break
            if not is_memory_full:
                end = row.last_offset + 1
        return latest, end

    def _eligible_rows(self) -> Iterator[BatchRow]:
        """Yield the uncompacted batches that are past `min_compaction_lag_ms`."""
        lag_ms = self._settings["min_compaction_lag_ms"]
        # Without a lag, even timestamps in the future are eligible. `OFFSET_MAX` serves as the greatest timestamp.
        latest_ms = self._now_ms - lag_ms if lag_ms else index.OFFSET_MAX
        rows = published.forward(self._engine, self._log_id, self._clean_end)
        return takewhile(lambda row: row.max_timestamp <= latest_ms, rows)

    def _read_batch(self, row: BatchRow) -> LogBatch:
        view = published.read(self._engine, self._log_id, row)
        return LogBatch(row, parse(view), view[HEADER_SIZE:])

    def _rewrite(self, latest: KeyOffsetMap, end: int) -> None:
        """The second pass: replace the batches before offset `end` by their copies, in small commits."""
        commit_bytes = COPY_BYTES
        if self._engine.index.bound:
            # Larger copies would leave so much of each segment unused that a full store would keep moving them.
            commit_bytes = min(COPY_BYTES, self._engine.space.segment_limit() // COMMITS_PER_SEGMENT)
        max_bytes = min(commit_bytes, self._settings["max_message_bytes"])
        has_index = self._settings["key_index"]

        pending_copies: list[Copy] = []
        for plain_copy in compacted(self._log_id, self._retained_batches(latest, end), max_bytes, has_index=has_index):
            # Determine the dropped keys now. Otherwise the commit would decode them while it blocks appends.
            copy = plain_copy.with_dropped(self._engine.journal) if has_index else plain_copy
            if pending_copies and _exceeds_one_commit([*pending_copies, copy], commit_bytes):
                self._commit(pending_copies)
                pending_copies = []
            pending_copies.append(copy)
        if pending_copies:
            self._commit(pending_copies)

    def _retained_batches(self, latest: KeyOffsetMap, end: int) -> Iterator[RetainedBatch]:
        """Yield what survives of each batch before `end`. Update `removed_count`, the hints and the horizon."""
        remembered = self._engine.read_index(index.remembered_batches, self._log_id)
        delete_retention_ms = self._settings["delete_retention_ms"]
        recheck_ms = min(self._now_ms + max(delete_retention_ms, MIN_RECHECK_MS), LATEST_TIMESTAMP)
        horizons: set[int] = set()
        for row in published.forward(self._engine, self._log_id):
            if row.last_offset >= end:
                break
            log_batch = self._read_batch(row)
            if log_batch.envelope.is_control and row.last_offset + 1 == end:
                break  # A final marker stays, because librdkafka's position would not pass an empty batch there.

            retained_batch = filter_batch(
                log_batch, latest, remembered, self._now_ms, delete_retention_ms, self._groups.keep
            )
            if retained_batch.is_changed:
                self.removed_count += retained_batch.envelope.count - len(retained_batch.columns.values)
            self._unsaved_hints += retained_batch.hints
            if retained_batch.horizon_ms is not None:
                # The past horizon of a tombstone that a group keeps would make every cleaning read the whole log.
                has_expired = retained_batch.horizon_ms <= self._now_ms
                horizons.add(recheck_ms if has_expired else retained_batch.horizon_ms)
            yield retained_batch

        if horizons:
            # The next compaction for tombstones waits for the last horizon, so that it removes them all. It does not
            # wait for distant horizons from before `delete_retention_ms` was lowered, unless there are no others.
            near_horizons = [horizon for horizon in horizons if horizon <= self._now_ms + delete_retention_ms]
            self._horizon_ms = max(near_horizons, default=min(horizons))

    def _commit(self, copies: Sequence[Copy]) -> None:
        # The hints are stored first, because a reader that finds records missing looks up their replacements there.
        if hints := replacements.reduced(self._unsaved_hints):
            self._engine.write_index(lambda transaction: replacements.add(transaction, self._log_id, hints))
            self._unsaved_hints.clear()

        if not self._try_commit(copies):
            for copy in copies:
                self._commit_in_steps(copy)

    def _try_commit(self, copies: Sequence[Copy]) -> bool:
        """Commit copies, or return False if the index of a full store has no room to change all their keys at once."""
        key_count = sum(len(copy.dropped) for copy in copies if copy.dropped)
        can_split = key_count > MAX_UNSPLIT_KEYS
        kind = SplittableRelocation if can_split else Relocation
        relocation = kind(copies, Priority.BOOKKEEPING)
        try:
            self._engine.commit(relocation, waits=False)
        except StoreFullError:
            if not can_split or relocation.error is None:
                raise
            return False
        return True

    def _commit_in_steps(self, copy: Copy) -> None:
        """Remove the records that a copy omits from one batch after another, and then commit the copy."""
        assert copy.dropped is not None
        dropped_offsets = sorted(chain.from_iterable(copy.dropped.values()))
        start = copy.base_offset
        for row in copy.replaced:
            offsets = [offset for offset in dropped_offsets if start <= offset <= row.last_offset]
            # Each step copies the rest of its batch. For a larger one, a full store may have no segment.
            if offsets and row.length < segment.FIRST_SIZE - segment.UNIT:
                self._remove(offsets)
            start = row.last_offset + 1

        rows = [self._row_at(row.last_offset) for row in copy.replaced]
        final_copy = copy._replace(replaced=rows).with_dropped(self._engine.journal)
        self._engine.commit(Relocation([final_copy], Priority.BOOKKEEPING), waits=False)

    def _row_at(self, offset: int) -> BatchRow:
        row = self._engine.read_index(index.batch_at, self._log_id, offset)
        assert row is not None  # Only the holder of CLEANER deletes rows.
        return row

    def _remove(self, offsets: Sequence[int]) -> None:
        """Remove records of one batch, the oldest first, in as many commits as the index needs."""
        row = self._row_at(offsets[0])
        log_batch = self._read_batch(row)
        envelope = log_batch.envelope
        columns = log_batch.columns()
        removed_offsets = set(offsets)
        keep_mask = [offset not in removed_offsets for offset in columns.offsets]
        remainder = with_records(envelope, _select(columns, keep_mask))

        copy = Copy(self._log_id, remainder, envelope.base_offset, envelope.leader_epoch, [row])
        if not self._try_commit([copy.with_dropped(self._engine.journal)]):
            middle = len(offsets) // 2
            self._remove(offsets[:middle])
            self._remove(offsets[middle:])

    def _save_progress(self) -> None:
        """Store how far the log is compacted. Mark it as changed, so that its due time is computed again."""
        counted_end = self._engine.read_index(ledger.totals, self._log_id).end
        dirty_rows = published.forward(self._engine, self._log_id, self._clean_end)
        counted_rows = takewhile(lambda row: row.last_offset < counted_end, dirty_rows)
        dirty_bytes = sum(row.length for row in counted_rows)

        def save(transaction: lmdb.Transaction) -> None:
            index.set_cleaned(transaction, self._log_id, index.Cleaned(self._clean_end, self._horizon_ms))
            ledger.set_totals(transaction, self._log_id, dirty=dirty_bytes)
            index.put_rows(transaction, ledger.mark(transaction, self._log_id))

        self._engine.write_index(save)


def _exceeds_one_commit(copies: Sequence[Copy], max_bytes: int) -> bool:
    """Return whether copies have too many bytes, replaced batches or key index entries for one commit."""
    if sum(copy.batch.size for copy in copies) > max_bytes:
        return True
    if sum(len(copy.replaced) for copy in copies) > ROWS_PER_COMMIT:
        return True

    dropped_count = 0
    for copy in copies:
        if copy.dropped:
            dropped_count += sum(map(len, copy.dropped.values()))
    return dropped_count > INDEXED_RECORDS_PER_COMMIT

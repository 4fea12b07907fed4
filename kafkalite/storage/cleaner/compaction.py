"""Compaction: keep only the latest record of each key, at its offset.

A log is read twice. The first pass begins where the last compaction ended: `KeyOffsetMap` learns the offset of each
key's latest record. The second pass begins at the log's start. It drops superseded records, and joins what is left of
consecutive batches into one batch, the *copy*. The copy is appended at the journal's end, and replaces the batches that
it was made of, with their offsets (`storage.commit.Relocation`). So offsets have no gaps, the log's end stays, and a
reader finds either the batches or their copy. Copies are made in log order. So the latest record of each key exists
wherever the cleaner is stopped.

tombstones      A record with a null value says that its key was deleted. The first compaction that keeps it records
                in its batch when it may be removed: `delete_retention_ms` later (Kafka's delete horizon, KIP-534). By
                then all older records of its key are gone. Tombstones cause a compaction only `delete_retention_ms`
                after the last one, so with steady deletes each may stay up to twice that long.
transactions    Compaction ends before the first open transaction. Before that, committed records become plain
                ones. Aborted records and control batches are removed, except for a control batch at the very end:
                librdkafka's position passes that, but not an empty batch, and applications wait for it to reach the
                high watermark.
producers       The last batches of a Kafka client's producer stay separate batches, even if they are empty: from them
                the index knows what the producer sent last.
sizes           Batches are joined up to a size that counts their records uncompressed, and that the topic's
                `max_message_bytes` limits. Retention looks inside them, so no record outlives it (`retention.expired`).
readers         Before records are removed, the index notes where their replacements are (`index.replacements`).
null keys       Records without a key, from before the topic was compacted, stay.
undecodable     A batch stays as it is if its bytes are those that were appended, but not records.

`KeyOffsetMap` and `compacted` do not use the disk.

A copy has the maximum timestamp of its own records. An empty one keeps that of the batches that it replaces, which
says only when it expires. Because of copies, positions in a log do not always increase with its offsets.
"""

import contextlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain, compress, repeat, takewhile
from operator import le
from typing import Any, Final, NamedTuple

import lmdb

from kafkalite.common.operation import Priority
from kafkalite.config import KIB, MIB
from kafkalite.errors import CorruptRecordError, KafkaliteError, UnsupportedError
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
from kafkalite.formats.records.limits import record_size
from kafkalite.formats.records.native import Columns
from kafkalite.storage.cleaner import published, retention
from kafkalite.storage.cleaner.timestamps import of_records
from kafkalite.storage.commit import Copy, Relocation
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger, replacements
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

KEYS_BYTES: Final = 128 * MIB
"""Approximate memory for the keys of one compaction. A log with more keys is compacted in several."""
KEY_OVERHEAD: Final = 130
COPY_BYTES: Final = 256 * KIB
"""The maximum uncompressed size of joined batches, and the approximate size of one commit of copies."""
RECORD_OVERHEAD: Final = 32
HEADER_OVERHEAD: Final = 11
"""The maximum overhead in bytes of a record, and of a header, in either batch format."""
ROWS_PER_STEP: Final = 1000
"""Maximum number of batches that one commit replaces: for each it deletes a row."""
INDEXED_RECORDS_PER_STEP: Final = 5000
"""About how many records one commit removes from a key index."""
LARGE_BYTES: Final = COPY_BYTES // 4
"""An unchanged batch of this size is not rewritten just to be joined to its neighbors."""
MIN_LOOKUP_RECORDS, LOOKUP_RECORDS, LOOKUP_BYTES = 5, 24, 2 * KIB
"""A copy for lookups exceeds these bytes only to reach the minimum of records: fewer would hardly compress."""
NO_PRODUCER: Final = (-1, -1, -1)
MAX_SPAN: Final = 2**31 - 1
NO_COLUMNS: Final = Columns((), (), (), (), ())


class LogBatch(NamedTuple):
    """A batch of a log, and its position."""

    row: BatchRow
    envelope: Envelope
    payload: memoryview | bytes

    def columns(self, with_headers: bool = True) -> Columns:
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

    def add(self, one: LogBatch) -> None:
        envelope = one.envelope
        if envelope.is_control:
            self._decide(envelope.producer_id, control.decode(envelope, one.payload).type)
        elif envelope.is_transactional:
            keys = one.columns(with_headers=False)._replace(timestamps_ms=(), values=(), headers=())
            self._undecided.setdefault(envelope.producer_id, []).append((envelope.base_offset, keys))
        elif envelope.count:
            with contextlib.suppress(CorruptRecordError):
                self._take(one.columns(with_headers=False))

    def _take(self, columns: Columns) -> None:
        before = len(self.offsets)
        self.offsets.update(zip(columns.keys, columns.offsets, strict=True))
        self.offsets.pop(None, None)
        grown = len(self.offsets) - before
        if grown > 0:
            mean = sum(map(len, filter(None, columns.keys))) // len(columns.keys)
            self.size += grown * (KEY_OVERHEAD + mean)

    def _decide(self, producer_id: int, kind: int) -> None:
        """Apply a control batch: it commits or aborts what its producer sent before."""
        for base_offset, columns in self._undecided.pop(producer_id, ()):
            if kind == control.COMMIT:
                kept = [self.offsets.get(key, -1) < offset for key, offset in _keyed(columns)]
                self._take(_picked(columns, kept))
            else:
                self.aborted.add(base_offset)

    def decide_as(self, known: "KeyOffsetMap") -> None:
        """Resolve the batches whose markers come after the added batches, using the outcomes in `known`."""
        for producer_id, batches in list(self._undecided.items()):
            self._decide(producer_id, control.ABORT if batches[0][0] in known.aborted else control.COMMIT)

    def first_undecided(self) -> int | None:
        """Return the offset at which the first undecided transaction begins."""
        return min((batches[0][0] for batches in self._undecided.values()), default=None)


def _keyed(columns: Columns) -> Iterable[tuple[bytes | None, int]]:
    return zip(columns.keys, columns.offsets, strict=True)


def _picked(columns: Columns, kept: Sequence[bool]) -> Columns:
    return columns if all(kept) else Columns._make(list(compress(column, kept)) for column in columns)


class RetainedBatch(NamedTuple):
    """The part of a batch that survives compaction."""

    row: BatchRow
    envelope: Envelope
    columns: Columns
    is_changed: bool
    horizon_ms: int | None
    """When its tombstones may be removed; None if it has none."""
    is_separate: bool
    """Whether it is not joined to others: one of a producer's last batches, or one that cannot be decoded."""
    size: int = 0
    """An upper bound of the bytes of its records, uncompressed."""
    steps: Sequence[replacements.Step] = ()
    """Where the replacements of its removed records are."""

    @property
    def append_time_ms(self) -> int | None:
        """The timestamp of all records, if the topic uses LogAppendTime."""
        return self.envelope.max_timestamp if self.envelope.is_log_append_time and self.columns.values else None


def filter_batch(
    one: LogBatch, latest: KeyOffsetMap, remembered: Collection[int], now_ms: int, delete_retention_ms: int
) -> RetainedBatch:
    """Return the part of a batch that survives compaction."""
    row, envelope, _ = one
    is_separate = envelope.base_offset in remembered
    if not envelope.count or envelope.is_control or envelope.base_offset in latest.aborted:
        return RetainedBatch(row, envelope, NO_COLUMNS, bool(envelope.count), None, is_separate)
    try:
        columns, horizon_ms = one.columns(), None
    except CorruptRecordError:
        return RetainedBatch(row, envelope, NO_COLUMNS, is_changed=False, horizon_ms=None, is_separate=True)
    has_horizon = bool(envelope.attributes & DELETE_HORIZON)
    latest_offsets = list(map(latest.offsets.get, columns.keys, repeat(-1)))
    kept = list(map(le, latest_offsets, columns.offsets))
    steps = replacements.of_batch(columns.offsets, latest_offsets)

    if None in columns.values:
        tombstones = [
            value is None and key is not None for key, value in zip(columns.keys, columns.values, strict=True)
        ]
        horizon_ms = envelope.base_timestamp if has_horizon else min(now_ms + delete_retention_ms, LATEST_TIMESTAMP)
        if horizon_ms <= now_ms:
            kept = [is_kept and not gone for is_kept, gone in zip(kept, tombstones, strict=True)]
        if not any(compress(kept, tombstones)):
            horizon_ms = None
    left = _picked(columns, kept)
    is_changed = left is not columns or envelope.is_transactional or (horizon_ms is not None and not has_horizon)
    return RetainedBatch(row, envelope, left, is_changed, horizon_ms, is_separate, size_of(left), steps)


def size_of(columns: Columns) -> int:
    """Return an upper bound of the bytes of records, uncompressed."""
    contents = sum(map(len, filter(None, chain(columns.keys, columns.values))))
    named = record_size(None, None, chain.from_iterable(columns.headers), HEADER_OVERHEAD)
    return RECORD_OVERHEAD * len(columns.values) + contents + named


@dataclass(slots=True)
class Merge:
    """Consecutive batches of a log, to be joined into one copy."""

    log_id: int
    max_bytes: int
    has_index: bool = False
    """If so, the replaced batches are read again, and the removed records' entries are deleted under WRITE."""
    codec: int = compression.NONE
    """The copy is also compressed if any of the batches is."""
    is_for_lookups: bool = False
    """If so, the copy is small and decompresses quickly: a lookup decompresses all of it for one record."""
    rests: list[RetainedBatch] = field(default_factory=list)
    size: int = 0
    replaced_bytes: int = 0
    replaced_count: int = 0
    count: int = 0
    latest_ms: int = index.NO_TIMESTAMP
    horizon_ms: int | None = None
    append_time_ms: int | None = None
    """The timestamp of all records, if the topic uses LogAppendTime."""

    def accepts(self, rest: RetainedBatch) -> bool:
        """Return whether another batch can be merged with these."""
        if not self.rests:
            return True
        first = self.rests[0]
        is_large = not rest.is_changed and rest.size >= LARGE_BYTES
        return not (
            is_large
            or rest.is_separate
            or first.is_separate
            or rest.envelope.base_offset != self.rests[-1].row.last_offset + 1
            or self._differs(rest)
            or (self.has_index and self.replaced_bytes + rest.row.length > COPY_BYTES)
            or (self.has_index and self.replaced_count + rest.envelope.count > INDEXED_RECORDS_PER_STEP)
            or (self.size > 0 and HEADER_SIZE + self.size + rest.size > self.max_bytes)
            or self.count + len(rest.columns.values) > (LOOKUP_RECORDS if self.is_for_lookups else MAX_BATCH_RECORDS)
            or (self.is_for_lookups and self.count >= MIN_LOOKUP_RECORDS and self.size + rest.size > LOOKUP_BYTES)
            or len(self.rests) >= ROWS_PER_STEP
            or rest.envelope.last_offset - first.envelope.base_offset > MAX_SPAN
        )

    def _differs(self, rest: RetainedBatch) -> bool:
        """Return whether leader epochs, append times or delete horizons differ: one batch cannot hold both."""
        first, other = self.rests[0].envelope, rest.envelope
        if first.leader_epoch != other.leader_epoch or (first.attributes ^ other.attributes) & NO_TIMESTAMPS:
            return True
        append_time_ms = self.append_time_ms if self.count else rest.append_time_ms
        have = self.append_time_ms, self.horizon_ms
        if self.count and rest.columns.values and have != (rest.append_time_ms, rest.horizon_ms):
            return True
        return append_time_ms is not None and append_time_ms != max(self.latest_ms, rest.envelope.max_timestamp)

    def add(self, rest: RetainedBatch) -> None:
        """Add the next batch."""
        if rest.columns.values and not self.count:
            self.horizon_ms, self.append_time_ms = rest.horizon_ms, rest.append_time_ms
        self.rests.append(rest)
        self.latest_ms = max(self.latest_ms, rest.envelope.max_timestamp)
        self.count += len(rest.columns.values)
        self.size += rest.size
        self.replaced_bytes += rest.row.length
        self.replaced_count += rest.envelope.count

    def copies(self) -> Iterator[Copy]:
        """Yield the copy, unless all batches can stay unchanged."""
        if len(self.rests) > 1 or (self.rests and self.rests[0].is_changed):
            rows = [rest.row for rest in self.rests]
            first, last = self.rests[0].envelope, self.rests[-1].envelope
            yield Copy(self.log_id, self._sealed(first, last), first.base_offset, last.leader_epoch, rows)

    def _sealed(self, first: Envelope, last: Envelope) -> SealedBatch:
        """Return the remaining records as one batch."""
        if self.size > compression.MAX_PAYLOAD_BYTES:
            raise UnsupportedError(f"the batch at offset {first.base_offset} is too large to be rewritten")
        columns = Columns(*(list(chain(*parts)) for parts in zip(*(rest.columns for rest in self.rests), strict=True)))
        latest_ms = max(of_records(one.envelope, one.columns) for one in self.rests) if self.count else self.latest_ms
        base_ms = columns.timestamps_ms[0] if self.count else latest_ms
        if min(columns.timestamps_ms, default=0) < 0:  # otherwise a delta could exceed 64 bits
            base_ms = 0
        attributes = first.attributes & NO_TIMESTAMPS | (0 if self.append_time_ms is None else LOG_APPEND_TIME)
        if self.horizon_ms is not None:
            base_ms = self.horizon_ms
        if self.horizon_ms is not None or not self.count:  # which also says that no record was lost
            attributes |= DELETE_HORIZON
        codec = compression.ZSTD if any(rest.envelope.codec for rest in self.rests) else self.codec
        producer = (first.producer_id, first.producer_epoch, first.base_sequence)
        payload, codec = _payload(
            columns, first.base_offset, base_ms, compression.NONE if self.is_for_lookups else codec
        )
        if self.is_for_lookups:
            payload, codec = compression.compress_for_lookups(payload), compression.ZSTD
        return seal(
            payload,
            self.count, base_ms, latest_ms, attributes | codec, last.last_offset - first.base_offset,
            *(producer if self.rests[0].is_separate else NO_PRODUCER),
        )  # fmt: skip


def _payload(columns: Columns, base_offset: int, base_ms: int, codec: int) -> tuple[bytes | memoryview, int]:
    """Return a payload, and the codec that it has."""
    offsets, timestamps, keys, values, headers = columns
    is_dense = bool(offsets) and offsets[-1] - base_offset == len(offsets) - 1
    sealed = native.encode(
        values,
        keys=keys if any(key is not None for key in keys) else None,
        base_timestamp=base_ms,
        timestamp_deltas=[timestamp - base_ms for timestamp in timestamps] or None,
        headers=headers if any(headers) else None,
        offset_deltas=None if is_dense else [offset - base_offset for offset in offsets],
        codec=codec,
    )
    return sealed.payload, codec_of(sealed)


def with_records(envelope: Envelope, columns: Columns) -> SealedBatch:
    """Return a batch that has only some of its records. Its offsets, producer and transaction stay the same."""
    codec = compression.ZSTD if envelope.codec else compression.NONE
    payload, codec = _payload(columns, envelope.base_offset, envelope.base_timestamp, codec)
    attributes = envelope.attributes & ~CODEC_BITS | codec | (0 if columns.offsets else DELETE_HORIZON)
    latest_ms = of_records(envelope, columns) if columns.offsets else envelope.max_timestamp
    return seal(
        payload,
        len(columns.offsets), envelope.base_timestamp, latest_ms, attributes, envelope.last_offset_delta,
        envelope.producer_id, envelope.producer_epoch, envelope.base_sequence,
    )  # fmt: skip


def compacted(
    log_id: int, rests: Iterable[RetainedBatch], max_bytes: int = COPY_BYTES, *, has_index: bool = False
) -> Iterator[Copy]:
    """Yield copies for what is left of a log's batches, except for unchanged ones."""
    run = Merge(log_id, max_bytes, has_index)
    for rest in rests:
        if not run.accepts(rest):
            yield from run.copies()
            run = Merge(log_id, max_bytes, has_index)
        run.add(rest)
    yield from run.copies()


# In a store


def compact(engine: Engine, log_id: int, settings: Mapping[str, Any], *, force: bool = False) -> int:
    """Compact a log if that is worthwhile, or with `force`; return how many records were removed.

    Raises `CorruptRecordError` at a damaged batch, and `UnsupportedError` at one whose codec is not installed, after it
    has compacted all batches before.
    """
    log = _Log(engine, log_id, settings)
    with engine.reading, engine.snapshot() as transaction:
        is_due = force or due_ms(engine, transaction, log_id, settings) <= clock.now_ms()
    while is_due and log.compact():
        pass
    return log.removed


def due_ms(engine: Engine, transaction: lmdb.Transaction, log_id: int, settings: Mapping[str, Any]) -> int:
    """Return when a log is worth compacting, unless it changes: when enough new records are past
    `min_compaction_lag_ms`, the first one has waited too long, or tombstones have expired.
    """
    clean_end, horizon_ms = index.cleaned(transaction, log_id)
    totals, times = ledger.totals(transaction, log_id), [horizon_ms or ledger.NEVER]
    begin = max(clean_end, index.log_bounds(transaction, log_id)[0])

    def eligible_ms(row: BatchRow) -> int:
        lag_ms: int = settings["min_compaction_lag_ms"]
        return row.max_timestamp + lag_ms if lag_ms else 0

    first = index.batch_at(transaction, log_id, begin)
    if first is None or first.last_offset >= totals.end:
        return times[0]
    if (lag_ms := settings["max_compaction_lag_ms"]) < ledger.NEVER:
        first_ms = min(first.max_timestamp, retention.timestamp_of(engine, log_id, first))
        times.append(max(eligible_ms(first), first_ms + lag_ms + 1))
    dirty, ratio = max(first.length, min(totals.dirty, totals.size)), settings["min_cleanable_dirty_ratio"]
    if dirty >= ratio * totals.size:  # the first part of it may be enough: estimate where that ends
        part = ratio * (totals.size - dirty) / ((1 - ratio) * dirty) if ratio < 1 else 0
        offset = min(begin + int(part * (totals.end - begin)), totals.end - 1)
        times.append(eligible_ms(index.batch_at(transaction, log_id, offset) or first))
    return min(times)


class _Log:
    """A log during its compaction."""

    def __init__(self, engine: Engine, log_id: int, settings: Mapping[str, Any]) -> None:
        self._engine = engine
        self._id = log_id
        self._settings = settings
        self._now_ms = clock.now_ms()
        self.removed = 0
        self._steps: list[replacements.Step] = []
        """The steps that the index does not have yet."""
        self._unreadable: KafkaliteError | None = None
        """The error that stopped the first pass, if a batch cannot be read."""
        self._clean_end, self._horizon_ms = engine.read_index(index.cleaned, log_id)

    def _rows(self, offset: int = 0) -> Iterator[BatchRow]:
        """Yield the batches that may be compacted, from an offset on."""
        lag_ms = self._settings["min_compaction_lag_ms"]
        latest_ms = self._now_ms - lag_ms if lag_ms else index.OFFSET_MAX
        return takewhile(lambda row: row.max_timestamp <= latest_ms, published.forward(self._engine, self._id, offset))

    def compact(self) -> bool:
        """Compact as far as the keys fit into memory; return whether there is more."""
        latest, end = self._read(index.OFFSET_MAX)
        undecided = latest.first_undecided()
        if undecided is not None:
            known = latest
            latest, end = self._read(undecided)
            latest.decide_as(known)
        is_full = latest.size > KEYS_BYTES
        group: list[Copy] = []
        before, self._horizon_ms = (self._clean_end, self._horizon_ms), 0
        max_bytes = min(COPY_BYTES, self._settings["max_message_bytes"])
        has_index = self._settings["key_index"]
        for made in compacted(self._id, self._retained_batches(latest, end), max_bytes, has_index=has_index):
            copy = made.with_dropped(self._engine.journal) if has_index else made
            if group and _is_full([*group, copy]):
                self._replace(group)
                group = []
            group.append(copy)
        if group:
            self._replace(group)
        self._clean_end = end
        if (end, self._horizon_ms) != before:
            self._save_progress()
        if self._unreadable is not None and not is_full:
            raise self._unreadable
        return is_full

    def _read(self, limit: int) -> tuple[KeyOffsetMap, int]:
        """Return the latest records of the uncompacted part, up to a maximum offset, and where that part ends.

        When memory is full, it keeps reading for the markers of transactions that began before. Otherwise compaction
        would never get past a transaction that is longer than that.
        """
        latest, end = KeyOffsetMap(), self._clean_end
        for row in self._rows(self._clean_end):
            is_full = latest.size > KEYS_BYTES
            if row.last_offset >= limit or (is_full and latest.first_undecided() is None):
                break
            try:
                found = self._batch(row)
                if not is_full or found.envelope.is_control:
                    latest.add(found)
            except (CorruptRecordError, UnsupportedError) as error:
                self._unreadable = error
                break
            if not is_full:
                end = row.last_offset + 1
        return latest, end

    def _batch(self, row: BatchRow) -> LogBatch:
        view = published.read(self._engine, self._id, row)
        return LogBatch(row, parse(view), view[HEADER_SIZE:])

    def _retained_batches(self, latest: KeyOffsetMap, end: int) -> Iterator[RetainedBatch]:
        remembered = self._engine.read_index(index.remembered_batches, self._id)
        horizons = set[int]()
        for row in takewhile(lambda row: row.last_offset < end, published.forward(self._engine, self._id)):
            found = self._batch(row)
            if found.envelope.is_control and row.last_offset + 1 == end:
                break
            rest = filter_batch(found, latest, remembered, self._now_ms, self._settings["delete_retention_ms"])
            if rest.is_changed:
                self.removed += rest.envelope.count - len(rest.columns.values)
            self._steps += rest.steps
            if rest.horizon_ms is not None:
                horizons.add(rest.horizon_ms)
            yield rest
        if horizons:  # wait for the last one, unless it is from before `delete_retention_ms` was lowered
            latest_ms = self._now_ms + self._settings["delete_retention_ms"]
            self._horizon_ms = max((one for one in horizons if one <= latest_ms), default=min(horizons))

    def _replace(self, group: Sequence[Copy]) -> None:
        if steps := replacements.reduced(self._steps):
            self._engine.write_index(lambda transaction: replacements.add(transaction, self._id, steps))
            self._steps.clear()
        self._engine.commit(Relocation(group, Priority.BOOKKEEPING), waits=False)

    def _save_progress(self) -> None:
        engine = self._engine
        end = engine.read_index(ledger.totals, self._id).end
        left = takewhile(lambda row: row.last_offset < end, published.forward(engine, self._id, self._clean_end))
        dirty = sum(row.length for row in left)

        def save(transaction: lmdb.Transaction) -> None:
            index.set_cleaned(transaction, self._id, index.Cleaned(self._clean_end, self._horizon_ms))
            ledger.set_totals(transaction, self._id, dirty=dirty)
            index.put_rows(transaction, ledger.mark(transaction, self._id))

        engine.write_index(save)


def _is_full(group: Sequence[Copy]) -> bool:
    return (
        sum(copy.batch.size for copy in group) > COPY_BYTES
        or sum(len(copy.replaced) for copy in group) > ROWS_PER_STEP
        or sum(sum(map(len, copy.dropped.values())) for copy in group if copy.dropped) > INDEXED_RECORDS_PER_STEP
    )

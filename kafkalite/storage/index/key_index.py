"""The key index: the offsets of each key's records, for topics with the setting `key_index`.

The commit that appends a record adds an *entry* to the row of its key: the record's offset (8, signed), or -1 - offset
if the record has no value (a tombstone). When that row is full, all entries but the last move to a second table.

    table     key after the first byte                                     value
    KEYS      log id (4), token                                            the key's last entries, oldest first
    HISTORY   log id (4), length of the token (2), token, an offset (8)    earlier entries, up to that offset

A key is its own token. Of a key longer than `MAX_KEY_BYTES` bytes, the token has the first ones, then its digest:
BLAKE2b with 256 bits, which has no known collisions, so none are handled.

Entries are offsets, not positions, so moving or merging batches changes none. A copy that drops records removes their
entries (`remove_dropped`). An entry has no effect when it lies before the log start offset, or when the topic has no
key index (any more). The cleaner deletes the rows that have only such entries (`cleaner.changed_logs`).
"""

import contextlib
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import islice
from struct import Struct, unpack
from types import MappingProxyType
from typing import Final

import lmdb
import msgpack

from kafkalite.common.operation import NO_RECORD, Prepared
from kafkalite.errors import CorruptRecordError, TopicSettingsError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import CODEC_BITS, CONTROL, MAGIC_NATIVE, TRANSACTIONAL, SealedBatch, parse
from kafkalite.formats.records.native import SMALL_BYTES, Columns
from kafkalite.noop import do_nothing
from kafkalite.storage import batch_reads, catalog
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal.journal import Journal

MAX_KEY_BYTES: Final = 255
"""Bytes of a key that a row holds as it is. A longer key takes one byte more, so no row can mean two keys."""
DIGEST_SIZE: Final = 32
ENTRY: Final = Struct(">q")
MAX_ROW_BYTES: Final = 32 * ENTRY.size
MAX_HISTORY_ROW_BYTES: Final = 4 * MAX_ROW_BYTES
TABLES: Final = (index.KEYS, index.HISTORY)
STEP_RECORDS: Final = 1000
"""Records that one step of `KeyIndexBuilder` indexes, in whole batches. That blocks appends for a few milliseconds."""
DERIVE_RECORDS: Final = 50_000
"""The same while nothing appends. The longer a step, the more records of a key share one write."""

Entries = dict[bytes, bytes]
"""New entries, by the key of their row in `KEYS`."""
Dropped = dict[bytes, set[int]]
"""The offsets whose entries are to be removed, by the same key."""

_pack = ENTRY.pack
_pack_log = index.LOG_KEY.pack
_KEYS: Final = index.KEYS[0]
_TOKEN: Final = index.LOG_KEY.size
_NOT_PLAIN: Final = CODEC_BITS | TRANSACTIONAL | CONTROL


def row_key(log_id: int, key: bytes) -> bytes:
    """Return the key of the row in `KEYS` that belongs to a record's key."""
    return _pack_log(_KEYS, log_id) + (key if len(key) <= MAX_KEY_BYTES else long_token(key))


def long_token(key: bytes) -> bytes:
    """Return the token of a key that is longer than `MAX_KEY_BYTES`."""
    from hashlib import blake2b  # noqa: PLC0415  (it loads OpenSSL)

    return key[: MAX_KEY_BYTES + 1 - DIGEST_SIZE] + blake2b(key, digest_size=DIGEST_SIZE).digest()


def _history_prefix(row: bytes) -> bytes:
    return index.HISTORY + row[1:_TOKEN] + (len(row) - _TOKEN).to_bytes(2) + row[_TOKEN:]


def last_entry(value: bytes) -> int:
    """Return the last entry of a row."""
    return int.from_bytes(value[-8:], signed=True)


def last_offset(value: bytes) -> int:
    """Return the offset of a row's last record, tombstone or not."""
    entry = int.from_bytes(value[-8:], signed=True)
    return entry if entry >= 0 else -1 - entry


def _offsets(value: bytes) -> list[int]:
    return [entry if entry >= 0 else -1 - entry for entry in unpack(f">{len(value) >> 3}q", value)]


def _kept(value: bytes, is_kept: Callable[[int], bool]) -> bytes:
    return b"".join(value[8 * at : 8 * at + 8] for at, offset in enumerate(_offsets(value)) if is_kept(offset))


# Writing


def entries_of(log_id: int, sealed: SealedBatch, base_offset: int, prepared: Prepared | None = None) -> Entries:
    """Return the entries of a batch. Raises `UnsupportedError` for a batch of an undecided transaction."""
    attributes = sealed.fields[1]
    is_single = sealed.last_offset_delta == 0 < sealed.count and len(sealed.payload) <= SMALL_BYTES
    if is_single and sealed.magic == MAGIC_NATIVE and not attributes & _NOT_PLAIN:
        values, keys, *_ = msgpack.unpackb(sealed.payload)
        if keys and keys[0] is not None:
            return {row_key(log_id, keys[0]): _pack(base_offset if values[0] is not None else -1 - base_offset)}
    _refuse_transactions(attributes)
    if prepared is not None and prepared.keys is not None:
        return _packed(prepared.keys, base_offset)
    return _packed(by_row(log_id, [batch.opened(sealed, with_headers=False)[1]]), base_offset)


def _refuse_transactions(attributes: int) -> None:
    if attributes & (TRANSACTIONAL | CONTROL):
        raise UnsupportedError(
            "a topic with key_index=True does not accept transactions from Kafka clients, because records are "
            "indexed before their transaction completes: use store.transaction(), or topic.alter(key_index=False)"
        )


def by_row(log_id: int, batches: Iterable[Columns]) -> dict[bytes, list[int]]:
    """Return the entries of records as numbers, by the key of their row."""
    rows: dict[bytes, list[int]] = {}
    for offsets, _, keys, values, _ in batches:
        by_key: dict[bytes | None, list[int]] = {None: []}
        for key, value, offset in zip(keys, values, offsets, strict=True):
            if (some := by_key.get(key)) is None:
                some = by_key[key] = rows.setdefault(row_key(log_id, key or b""), [])
            some.append(offset if value is not None else -1 - offset)
    return rows


def _packed(rows: Mapping[bytes, Sequence[int]], shift: int = 0) -> Entries:
    return {
        row: b"".join([_pack(one + shift if one >= 0 else one - shift) for one in some]) for row, some in rows.items()
    }


def add(transaction: lmdb.Transaction, entries: Entries) -> None:
    """Add the entries of records that come after all that the index has of their log."""
    for row, new in entries.items():
        value: bytes = transaction.get(row, b"") + new  # type: ignore[operator]  # buffers are never requested
        if len(value) > MAX_ROW_BYTES:
            prefix, earlier, value = _history_prefix(row), value[:-8], value[-8:]
            for at in range(0, len(earlier), MAX_HISTORY_ROW_BYTES):
                part = earlier[at : at + MAX_HISTORY_ROW_BYTES]
                transaction.put(prefix + last_offset(part).to_bytes(8), part)
        transaction.put(row, value)


def remove_dropped(
    transaction: lmdb.Transaction,
    journal: Journal,
    log_id: int,
    copy: SealedBatch,
    base_offset: int,
    dropped: Dropped | None = None,
) -> None:
    """Remove the entries of the records that a copy lacks. Call it before the copy replaces the batches."""
    if copy.count > copy.last_offset_delta or not has_rows(transaction, log_id):
        return
    if dropped is None:
        replaced = index.batches(transaction, log_id, base_offset, base_offset + copy.last_offset_delta + 1)
        views = [view for row in replaced if (view := _read(journal, log_id, row)) is not None]
        dropped = dropped_from(views, log_id, copy, base_offset)
    for row, some in dropped.items():
        _remove(transaction, row, some)


def dropped_from(replaced: Sequence[memoryview], log_id: int, copy: SealedBatch, base_offset: int) -> Dropped:
    """Return the records of these batches that their copy lacks."""
    if sum(parse(view).count for view in replaced) == copy.count:
        return {}
    kept = set(batch.opened(copy, base_offset, with_headers=False)[1].offsets)
    rows = by_row(log_id, (batch.decode(view, with_headers=False)[1] for view in replaced))
    return {row: gone for row, some in rows.items() if (gone := {max(one, -1 - one) for one in some} - kept)}


def _remove(transaction: lmdb.Transaction, row: bytes, offsets: set[int]) -> None:
    """Remove entries of one key. Its row in `KEYS` stays as long as it has any."""
    changes: list[tuple[bytes, bytes | None]] = []
    last, prefix = max(offsets), _history_prefix(row)
    for key, value in _rows_from(transaction, row, min(offsets)):
        is_empty = offsets.issuperset(_offsets(value))
        changes.append((key, None if is_empty else _kept(value, lambda offset: offset not in offsets)))
        if last_offset(value) >= last:
            break
    index.put_rows(transaction, changes)
    if (row, None) in changes:
        for key, value in _history_before(transaction, prefix, index.OFFSET_MAX):
            index.put_rows(transaction, [(key, None), (row, value)])
            return


# Reading


def has_rows(transaction: lmdb.Transaction, log_id: int) -> bool:
    """Return whether the index has any key of a log."""
    return any(index.next_log(transaction, table, log_id) == log_id for table in TABLES)


def latest(transaction: lmdb.Transaction, log_id: int, key: bytes) -> int:
    """Return the offset of a key's last record, published or not; `NO_RECORD` for none, or a tombstone."""
    row = index.get(transaction, row_key(log_id, key))
    if row is None:
        return NO_RECORD
    offset = last_entry(row)
    return offset if offset >= index.log_bounds(transaction, log_id)[0] else NO_RECORD


def _rows_from(transaction: lmdb.Transaction, row: bytes, start: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a key, oldest first, from the one that may have the offset `start`."""
    if (value := index.get(transaction, row)) is not None:
        prefix = _history_prefix(row)
        yield from index.rows(transaction, prefix, prefix + start.to_bytes(8))
        yield row, value


def _history_before(transaction: lmdb.Transaction, prefix: bytes, end: int) -> Iterator[tuple[bytes, bytes]]:
    """Yield a key's rows in `HISTORY` that may have offsets before `end`, newest first."""
    key = prefix + end.to_bytes(8)
    yield from islice(index.rows(transaction, prefix, key), 1)
    yield from index.rows_backward(transaction, prefix, key)


def offsets(transaction: lmdb.Transaction, row: bytes, start: int, end: int) -> Iterator[int]:
    """Yield the offsets of a key's records with start <= offset < end, given the key of its row."""
    for _, value in _rows_from(transaction, row, start):
        some = _offsets(value)
        yield from some if start <= some[0] and some[-1] < end else [one for one in some if start <= one < end]
        if some[-1] >= end:
            return


def offsets_backward(transaction: lmdb.Transaction, row: bytes, start: int, end: int) -> Iterator[int]:
    """Yield the same offsets as `offsets`, newest first."""
    for some in map(_offsets, _values_backward(transaction, row, end)):
        yield from [one for one in reversed(some) if start <= one < end]
        if some[0] <= start:
            return


def _values_backward(transaction: lmdb.Transaction, row: bytes, end: int) -> Iterator[bytes]:
    if (last := index.get(transaction, row)) is not None:
        yield last
        yield from (value for _, value in _history_before(transaction, _history_prefix(row), end))


def start_of_last(transaction: lmdb.Transaction, row: bytes, start: int, end: int, count: int) -> int:
    """Return where the last `count` of `offsets` start. It skips whole rows."""
    for whole in _values_backward(transaction, row, end):
        if (last := last_offset(whole)) < start:
            break
        value = whole if last < end else _kept(whole, end.__gt__)
        if len(value) >= count * ENTRY.size:
            return max(start, _offsets(value)[-count])
        count -= len(value) // ENTRY.size
    return start


def entries(transaction: lmdb.Transaction, row: bytes, start: int, end: int) -> bytes:
    """Return the entries that belong to `offsets`, however they are divided into rows."""
    return b"".join(_kept(value, range(start, end).__contains__) for _, value in _rows_from(transaction, row, start))


def _read(journal: Journal, log_id: int, row: BatchRow) -> memoryview | None:
    """Return the bytes of a batch. An unreadable batch has no entries: reads and `check` report it."""
    try:
        return batch_reads.read(journal, log_id, row)
    except CorruptRecordError:
        return None


# Building


class KeyIndexBuilder:
    """Writes the rows of logs that have none yet, a few batches in each transaction.

    With `partition_of`, raises `TopicSettingsError` for a key in a partition that it does not belong to: a lookup
    would not find it there.
    """

    def __init__(
        self,
        journal: Journal,
        log_ids: Sequence[int],
        partition_of: Callable[[bytes], int] | None = None,
        starts: Mapping[int, int] = MappingProxyType({}),
        on_progress: Callable[[], object] = do_nothing,
    ) -> None:
        self._on_progress = on_progress
        self._journal = journal
        self._log_ids = log_ids
        self._partition_of = partition_of
        self._next = dict(starts)
        self._partition = 0

    def step(self, target: index.Index, write: Callable[..., bool], max_records: int | None = None) -> bool:
        """Index the next batches; return False after the last log. `write` is `Index.write`, under WRITE if needed.

        The batches are decoded before that. If the cleaner has replaced one since, the next step repeats this one.
        """
        found, has_more = target.read(self._find, self._partition, self._next, max_records or STEP_RECORDS)
        if found and not write(self._add, found, self._entries(found)):
            return True
        for partition, rows in found.items():
            self._partition, self._next[self._log_ids[partition]] = partition, rows[-1].last_offset + 1
        return has_more

    def finish(self, transaction: lmdb.Transaction) -> None:
        """Index all that is left, and what was appended since. May be called again, in another transaction."""
        partition, reached = 0, dict(self._next)
        while found := self._find(transaction, partition, reached, DERIVE_RECORDS)[0]:
            add(transaction, _missing(transaction, self._entries(found)))
            for partition, rows in found.items():
                reached[self._log_ids[partition]] = rows[-1].last_offset + 1

    def _find(
        self, transaction: lmdb.Transaction, first: int, starts: Mapping[int, int], max_records: int
    ) -> tuple[dict[int, list[BatchRow]], bool]:
        """Return the next batches by partition, from partition `first` on, and whether there are more."""
        found: dict[int, list[BatchRow]] = {}
        for partition in range(first, len(self._log_ids)):
            log_id = self._log_ids[partition]
            start = max(starts.get(log_id, 0), index.log_bounds(transaction, log_id)[0])
            for row in index.batches(transaction, log_id, start):
                if max_records <= 0:
                    return found, True
                found.setdefault(partition, []).append(row)
                max_records, start = max_records - (row.last_offset + 1 - start), row.last_offset + 1
        return found, False

    def _add(self, transaction: lmdb.Transaction, found: Mapping[int, list[BatchRow]], new: Entries) -> bool:
        for partition, rows in found.items():
            now = index.batches(transaction, self._log_ids[partition], rows[0].last_offset)
            if list(islice(now, len(rows))) != rows:
                return False
        add(transaction, _missing(transaction, dict(new)))
        return True

    def _entries(self, found: Mapping[int, Sequence[BatchRow]]) -> Entries:
        new: Entries = {}
        for partition, rows in found.items():
            new |= _packed(by_row(self._log_ids[partition], self._records(partition, rows)))
        return new

    def _records(self, partition: int, rows: Iterable[BatchRow]) -> Iterator[Columns]:
        """Yield the records of the readable batches: reads and `check` report the others."""
        for row in rows:
            self._on_progress()
            with contextlib.suppress(CorruptRecordError):
                view = batch_reads.read(self._journal, self._log_ids[partition], row)
                envelope, columns = batch.decode(view, with_headers=False)
                _refuse_transactions(envelope.attributes)
                if self._partition_of is not None:
                    self._refuse_misplaced(partition, columns.keys, self._partition_of)
                yield columns

    def _refuse_misplaced(
        self, partition: int, keys: Sequence[bytes | None], partition_of: Callable[[bytes], int]
    ) -> None:
        for key in {key for key in keys if key is not None}:
            if partition_of(key) != partition:
                raise TopicSettingsError(
                    f"key {key!r} has records in partition {partition}, but a key index would expect it in partition "
                    f"{partition_of(key)}: partitions were added, or a producer chose one explicitly. Use "
                    "kafkalite.repartition() to move each key to its partition"
                )


def _missing(transaction: lmdb.Transaction, entries: Entries) -> Entries:
    """Omit the entries that the index has: a batch may have been merged with indexed ones, or be indexed twice."""
    for row, new in entries.items():
        if (old := index.get(transaction, row)) and (last := last_offset(old)) >= last_offset(new[:8]):
            entries[row] = _kept(new, last.__lt__)
    return entries


def log_ids(transaction: lmdb.Transaction) -> set[int]:
    """Return the logs that have batches, of all topics that have a key index."""
    found = set()
    for name in catalog.topic_names(transaction):
        topic = catalog.read_topic(transaction, name, -1)
        for first, count in topic.extents if topic and topic.settings["key_index"] else ():
            at = first
            while (log_id := index.next_log(transaction, index.BATCHES, at)) and log_id < first + count:
                found.add(log_id)
                at = log_id + 1
    return found


def derive(target: index.Index, journal: Journal, starts: Mapping[int, int]) -> None:
    """Write this table into an index that has all others. `starts` has the logs whose rows it already has, up to an
    offset; rows of other logs do not count.
    """
    target.write(_delete_others, starts)
    builder = KeyIndexBuilder(journal, sorted(target.read(log_ids)), starts=starts)
    while builder.step(target, target.write, DERIVE_RECORDS):
        pass


def _delete_others(transaction: lmdb.Transaction, kept: Collection[int]) -> None:
    """Delete the rows of all logs but these."""
    for log_id in index.logs_in(transaction, *TABLES):
        if log_id not in kept:
            delete_log_rows(transaction, log_id)


def delete_log_rows(transaction: lmdb.Transaction, log_id: int, on_progress: Callable[[], object] = do_nothing) -> None:
    """Delete all rows of a log."""
    for table in TABLES:
        log, cursor = _pack_log(table[0], log_id), transaction.cursor()
        cursor.set_range(log)
        while bytes(cursor.key()).startswith(log):
            cursor.delete()
            on_progress()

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
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import chain, takewhile
from struct import Struct, unpack
from types import MappingProxyType
from typing import Final

import lmdb
import msgpack

from kafkalite.common.operation import NO_RECORD
from kafkalite.errors import CorruptRecordError, TopicSettingsError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import CODEC_BITS, CONTROL, MAGIC_NATIVE, TRANSACTIONAL, SealedBatch, parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage import batch_reads, catalog
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal.journal import Journal
from kafkalite.system.clock import Deadline

MAX_KEY_BYTES: Final = 255
"""Bytes of a key that a row holds as it is. A longer key takes one byte more, so no row can mean two keys."""
DIGEST_SIZE: Final = 32
ENTRY: Final = Struct(">q")
MAX_ROW_BYTES: Final = 32 * ENTRY.size
MAX_HISTORY_ROW_BYTES: Final = 4 * MAX_ROW_BYTES
TABLES: Final = (index.KEYS, index.HISTORY)
WRITE_SECONDS: Final = 0.0025
"""Time that one step of `KeyIndexBuilder` reads batches, at least one. It blocks appends for about twice as long."""
DERIVE_SECONDS: Final = 0.25
"""The same while nothing appends. The longer a step, the more records of a key share one write."""

Entries = dict[bytes, bytes]
"""New entries, by the key of their row in `KEYS`."""

_pack = ENTRY.pack
_pack_log = index.LOG_KEY.pack
_KEYS: Final = index.KEYS[0]
_TOKEN: Final = index.LOG_KEY.size
_NOT_PLAIN: Final = CODEC_BITS | TRANSACTIONAL | CONTROL


def row_key(log_id: int, key: bytes) -> bytes:
    """Return the key of the row in `KEYS` that belongs to a record's key."""
    if len(key) > MAX_KEY_BYTES:
        from hashlib import blake2b  # noqa: PLC0415  (it loads OpenSSL)

        key = key[: MAX_KEY_BYTES + 1 - DIGEST_SIZE] + blake2b(key, digest_size=DIGEST_SIZE).digest()
    return _pack_log(_KEYS, log_id) + key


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


def entries_of(log_id: int, sealed: SealedBatch, base_offset: int) -> Entries:
    """Return the entries of a batch. Raises `UnsupportedError` for a batch of an undecided transaction."""
    attributes = sealed.fields[1]
    if sealed.last_offset_delta == 0 < sealed.count and sealed.magic == MAGIC_NATIVE and not attributes & _NOT_PLAIN:
        values, keys, *_ = msgpack.unpackb(sealed.payload)
        if keys and keys[0] is not None:
            return {row_key(log_id, keys[0]): _pack(base_offset if values[0] is not None else -1 - base_offset)}
    _refuse_transactions(attributes)
    return _entries(log_id, [batch.opened(sealed, base_offset)[1]])


def _refuse_transactions(attributes: int) -> None:
    if attributes & (TRANSACTIONAL | CONTROL):
        raise UnsupportedError(
            "a topic with key_index=True does not accept transactions from Kafka clients, because records are "
            "indexed before their transaction completes: use store.transaction(), or topic.alter(key_index=False)"
        )


def _entries(log_id: int, batches: Sequence[Columns]) -> Entries:
    by_key: dict[bytes | None, list[bytes]] = {}
    for offsets, _, keys, values, _ in batches:
        for key, value, offset in zip(keys, values, offsets, strict=True):
            by_key.setdefault(key, []).append(_pack(offset if value is not None else -1 - offset))
    return {row_key(log_id, key): b"".join(some) for key, some in by_key.items() if key is not None}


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
    transaction: lmdb.Transaction, journal: Journal, log_id: int, copy: SealedBatch, base_offset: int
) -> None:
    """Remove the entries of the records that a copy lacks. Call it before the copy replaces the batches."""
    if copy.count > copy.last_offset_delta or not has_rows(transaction, log_id):
        return
    replaced = index.batches(transaction, log_id, base_offset, base_offset + copy.last_offset_delta + 1)
    views = [view for row in replaced if (view := _read(journal, log_id, row)) is not None]
    if sum(parse(view).count for view in views) == copy.count:
        return
    kept, dropped = set(batch.opened(copy, base_offset)[1].offsets), dict[bytes, set[int]]()
    for view in views:
        offsets, _, keys, _, _ = batch.decode(view)[1]
        for key, offset in zip(keys, offsets, strict=True):
            if key is not None and offset not in kept:
                dropped.setdefault(key, set()).add(offset)
    for key, some in dropped.items():
        _remove(transaction, row_key(log_id, key), some)


def _remove(transaction: lmdb.Transaction, row: bytes, offsets: Collection[int]) -> None:
    """Remove entries of one key. Its row in `KEYS` stays as long as it has any."""
    changes: list[tuple[bytes, bytes | None]] = []
    last, prefix = max(offsets), _history_prefix(row)
    for key, value in _rows_from(transaction, row, min(offsets)):
        changes.append((key, _kept(value, lambda offset: offset not in offsets) or None))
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
    cursor = transaction.cursor()
    if cursor.set_range(prefix + end.to_bytes(8)):
        if bytes(cursor.key()).startswith(prefix):
            yield bytes(cursor.key()), bytes(cursor.value())
        is_found = cursor.prev()
    else:
        is_found = cursor.last()
    rows = ((bytes(key), bytes(value)) for key, value in cursor.iterprev()) if is_found else ()
    yield from takewhile(lambda one: one[0].startswith(prefix), rows)


def offsets(transaction: lmdb.Transaction, row: bytes, start: int, end: int) -> Iterator[int]:
    """Yield the offsets of a key's records with start <= offset < end, given the key of its row."""
    for _, value in _rows_from(transaction, row, start):
        some = _offsets(value)
        yield from some if start <= some[0] and some[-1] < end else [one for one in some if start <= one < end]
        if some[-1] >= end:
            return


def offsets_backward(transaction: lmdb.Transaction, row: bytes, start: int, end: int) -> Iterator[int]:
    """Yield the same offsets as `offsets`, newest first."""
    if (last := index.get(transaction, row)) is not None:
        for _, value in chain([(row, last)], _history_before(transaction, _history_prefix(row), end)):
            some = _offsets(value)
            yield from [one for one in reversed(some) if start <= one < end]
            if some[0] <= start:
                return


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
        on_progress: Callable[[], object] = bool,
    ) -> None:
        self._on_progress = on_progress
        self._journal = journal
        self._log_ids = log_ids
        self._partition_of = partition_of
        self._next = dict(starts)
        self._partition = 0

    def step(self, target: index.Index, seconds: float = WRITE_SECONDS) -> bool:
        """Index the next batches, in one transaction; return False after the last log."""
        self._partition, reached = target.write(self._take, self._partition, seconds, self._next)
        self._next.update(reached)
        return self._partition < len(self._log_ids)

    def finish(self, transaction: lmdb.Transaction) -> None:
        """Index all that is left, and what was appended since. May be called again, in another transaction."""
        partition, reached = 0, dict(self._next)
        while partition < len(self._log_ids):
            partition, more = self._take(transaction, partition, DERIVE_SECONDS, reached)
            reached |= more

    def _take(
        self, transaction: lmdb.Transaction, first: int, timeout: float, starts: Mapping[int, int]
    ) -> tuple[int, dict[int, int]]:
        """Index batches from partition `first` on; return the partition to continue with, and the offsets reached."""
        deadline = Deadline(timeout)
        reached: dict[int, int] = {}
        for partition in range(first, len(self._log_ids)):
            log_id = self._log_ids[partition]
            start, found = max(starts.get(log_id, 0), index.log_bounds(transaction, log_id)[0]), list[Columns]()
            for row in index.batches(transaction, log_id, start):
                found += self._records(partition, log_id, row)
                reached[log_id] = row.last_offset + 1
                self._on_progress()
                if deadline.passed():
                    break
            add(transaction, _missing(transaction, _entries(log_id, found)))
            if log_id in reached and deadline.passed():
                return partition, reached
        return len(self._log_ids), reached

    def _records(self, partition: int, log_id: int, row: BatchRow) -> list[Columns]:
        """Return the records of a batch, with empty values."""
        with contextlib.suppress(CorruptRecordError):
            if (view := _read(self._journal, log_id, row)) is not None:
                envelope, columns = batch.decode(view)
                _refuse_transactions(envelope.attributes)
                if self._partition_of is not None:
                    self._refuse_misplaced(partition, columns.keys, self._partition_of)
                return [columns._replace(values=[value and b"" for value in columns.values], headers=())]
        return []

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
    """Return the logs of all topics that have a key index."""
    topics = [catalog.read_topic(transaction, name, -1) for name in catalog.topic_names(transaction)]
    return {log_id for topic in topics if topic and topic.settings["key_index"] for log_id in topic.log_ids}


def derive(target: index.Index, journal: Journal, starts: Mapping[int, int]) -> None:
    """Write this table into an index that has all others. `starts` has the logs whose rows it already has, up to an
    offset; rows of other logs do not count.
    """
    target.write(_delete_others, starts)
    with target.reading, target.snapshot() as transaction:
        builder = KeyIndexBuilder(journal, sorted(log_ids(transaction)), starts=starts)
    while builder.step(target, DERIVE_SECONDS):
        pass


def _delete_others(transaction: lmdb.Transaction, kept: Collection[int]) -> None:
    """Delete the rows of all logs but these."""
    for table in TABLES:
        log_id = index.next_log(transaction, table, 0)
        while log_id is not None:
            if log_id not in kept:
                delete_log_rows(transaction, log_id)
            log_id = index.next_log(transaction, table, log_id + 1)


def delete_log_rows(transaction: lmdb.Transaction, log_id: int, on_progress: Callable[[], object] = bool) -> None:
    """Delete all rows of a log."""
    for table in TABLES:
        log, cursor = _pack_log(table[0], log_id), transaction.cursor()
        cursor.set_range(log)
        while bytes(cursor.key()).startswith(log):
            cursor.delete()
            on_progress()

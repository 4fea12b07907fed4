"""The key index: where the last record of each key is, for topics with the setting `key_index`.

It is a table of the index (`index.KEYS`) with one row for each key of a partition. The commit that appends a record
writes the row of its key.

    key     log id (4), the record's key. Of a key longer than `MAX_KEY_BYTES` bytes the first ones, then its digest
    value   offset of the key's last record (8, signed); when that record has no value (a tombstone), -1 - offset

The digest is BLAKE2b with 256 bits, which has no known collisions, so none are handled.

A row has no effect when its record was removed, when its record is a tombstone, or when the topic has no key index
(any more). The cleaner deletes such rows (`cleaner.changed_logs`).
"""

import contextlib
from collections.abc import Callable, Collection, Mapping, Sequence
from struct import Struct
from types import MappingProxyType
from typing import Final

import lmdb

from kafkalite.common.operation import NO_RECORD
from kafkalite.errors import CorruptRecordError, TopicSettingsError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import Envelope
from kafkalite.formats.records.native import Columns
from kafkalite.storage import catalog
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.journal import Journal
from kafkalite.system.clock import Deadline

MAX_KEY_BYTES: Final = 255
"""Bytes of a key that a row holds as it is. A longer key takes one byte more, so no row can mean two keys."""
DIGEST_SIZE: Final = 32
ROW: Final = Struct(">q")
WRITE_SECONDS: Final = 0.005
"""Time that one step of `KeyIndexBuilder` may block appends; each step indexes at least one batch."""

_pack = ROW.pack


def row_key(log_id: int, key: bytes) -> bytes:
    """Return the key of the row that belongs to a record's key."""
    if len(key) > MAX_KEY_BYTES:
        from hashlib import blake2b  # noqa: PLC0415  (it loads OpenSSL)

        key = key[: MAX_KEY_BYTES + 1 - DIGEST_SIZE] + blake2b(key, digest_size=DIGEST_SIZE).digest()
    return index.LOG_KEY.pack(index.KEYS[0], log_id) + key


def rows(log_id: int, whole: bytes | memoryview) -> dict[bytes, bytes]:
    """Return the rows that a whole batch sets. Raises `UnsupportedError` for a batch of an undecided transaction."""
    return _rows(log_id, *batch.decode(whole))


def _rows(log_id: int, envelope: Envelope, columns: Columns) -> dict[bytes, bytes]:
    if envelope.is_transactional or envelope.is_control:
        raise UnsupportedError(
            "a topic with key_index=True does not accept transactions from Kafka clients, because records are "
            "indexed before their transaction completes: use store.transaction(), or topic.alter(key_index=False)"
        )
    log = row_key(log_id, b"")
    return {
        (log + key if len(key) <= MAX_KEY_BYTES else row_key(log_id, key)): _pack(
            offset if value is not None else -1 - offset
        )
        for key, value, offset in zip(columns.keys, columns.values, columns.offsets, strict=True)
        if key is not None
    }


def offset_of(row: bytes) -> int:
    """Return the offset of the key's last record, tombstone or not."""
    offset: int = ROW.unpack(row)[0]
    return offset if offset >= 0 else -1 - offset


def latest(transaction: lmdb.Transaction, log_id: int, key: bytes) -> int:
    """Return the offset of a key's last record, published or not; `NO_RECORD` for none, or a tombstone."""
    row = index.get(transaction, row_key(log_id, key))
    if row is None:
        return NO_RECORD
    offset: int = ROW.unpack(row)[0]
    return offset if offset >= index.log_bounds(transaction, log_id)[0] else NO_RECORD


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

    def step(self, target: index.Index) -> bool:
        """Index the next batches, in one transaction; return False after the last log."""
        self._partition, reached = target.write(self._take, self._partition, WRITE_SECONDS)
        self._next.update(reached)
        return self._partition < len(self._log_ids)

    def finish(self, transaction: lmdb.Transaction) -> None:
        """Index all that is left, and what was appended since. May be called again, in another transaction."""
        self._take(transaction, 0, None)

    def _take(self, transaction: lmdb.Transaction, first: int, timeout: float | None) -> tuple[int, dict[int, int]]:
        """Index batches from partition `first` on; return the partition to continue with, and the offsets reached."""
        deadline = Deadline(timeout)
        reached: dict[int, int] = {}
        for partition in range(first, len(self._log_ids)):
            log_id = self._log_ids[partition]
            start = max(self._next.get(log_id, 0), index.log_bounds(transaction, log_id)[0])
            while (row := index.batch_at(transaction, log_id, start)) is not None:
                for key, value in self._rows(partition, log_id, row).items():
                    transaction.put(key, value)
                reached[log_id] = start = row.last_offset + 1
                self._on_progress()
                if deadline.passed():
                    return partition, reached
        return len(self._log_ids), reached

    def _rows(self, partition: int, log_id: int, row: BatchRow) -> dict[bytes, bytes]:
        """Return the rows of a batch. An unreadable batch has none: reads and `check` report it."""
        with contextlib.suppress(CorruptRecordError):
            data = self._journal.read(row.position, frame.HEADER_SIZE + row.length)
            view = frame.batch_of(data, row.position, log_id)
            if view is not None:
                envelope, columns = batch.decode(view)
                if self._partition_of is not None:
                    self._refuse_misplaced(partition, columns.keys, self._partition_of)
                return _rows(log_id, envelope, columns)
        return {}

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
    while builder.step(target):
        pass


def _delete_others(transaction: lmdb.Transaction, kept: Collection[int]) -> None:
    """Delete the rows of all logs but these."""
    log_id = index.next_log(transaction, index.KEYS, 0)
    while log_id is not None:
        if log_id not in kept:
            delete_log_rows(transaction, log_id)
        log_id = index.next_log(transaction, index.KEYS, log_id + 1)


def delete_log_rows(transaction: lmdb.Transaction, log_id: int, on_progress: Callable[[], object] = bool) -> None:
    """Delete all rows of a log."""
    log, cursor = row_key(log_id, b""), transaction.cursor()
    cursor.set_range(log)
    while bytes(cursor.key()).startswith(log):
        cursor.delete()
        on_progress()

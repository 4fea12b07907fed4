"""The records of a share group: reading them by acquired offsets, and copying them to a dead letter topic.

Records are acquired in runs of offsets, and read by the batch. A reader keeps the last batch, so that records acquired
one by one out of a batch are read once. An offset may hold no record: a control record, or one that compaction or
retention removed. It is reported as a gap, because the member must acknowledge it as well.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat
from typing import Any, NamedTuple, TypeVar

from kafkalite.errors import (
    CorruptRecordError,
    DeserializationError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
)
from kafkalite.formats.records.native import Columns
from kafkalite.formats.serde import BatchSerde
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import FetchedBatch, LogReader
from kafkalite.local.share_groups.state import Letters, SharePartitionKey
from kafkalite.model import Record
from kafkalite.storage.commit import Append
from kafkalite.storage.dead_letter import dead_letter
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.storage.engine import Engine

K_co = TypeVar("K_co", covariant=True)
V_co = TypeVar("V_co", covariant=True)

_new = tuple.__new__


class ShareRecord(Record[K_co, V_co]):
    """A `Record` from a share group. `delivery_count` says how often it was delivered, this time included (KIP-932)."""

    delivery_count: int

    def __repr__(self) -> str:
        return f"{super().__repr__()[:-1]}, delivery_count={self.delivery_count})"


class Item(NamedTuple):
    """What the member hands out: a record, or the error that is raised in place of one that cannot be decoded."""

    key: "SharePartitionReader"
    record: ShareRecord[Any, Any]
    error: DeserializationError | None
    until_ms: int
    was_handed_out: bool = False


class Run(NamedTuple):
    """The result of reading an acquired run: its records, the offsets without a record, and the first offset that was
    not read.

    With `error`, the batch at that offset is damaged; without it, the batch cannot be read yet.
    """

    items: list[Item]
    gaps: list[tuple[int, int]]
    unread_from: int | None = None
    error: CorruptRecordError | None = None


class SharePartitionReader:
    """Reads acquired records of one share partition, by their offsets."""

    __slots__ = ("_batch", "_engine", "_key", "_reader", "_value", "average_size", "share_partition")

    def __init__(
        self, engine: Engine, share_partition: SharePartitionKey, key: BatchSerde[Any], value: BatchSerde[Any]
    ) -> None:
        self._engine = engine
        self.share_partition = share_partition
        self._key = key
        self._value = value
        self._reader: LogReader | None = None
        self._batch: FetchedBatch | None = None
        self.average_size = 0
        """Bytes of a record in the batch that was read last."""

    def read(self, first: int, last: int, delivery_count: int, until_ms: int) -> Run:
        """The records with first <= offset <= last; raises `UnknownTopicError`, `ClosedError`."""
        items: list[Item] = []
        gaps: list[tuple[int, int]] = []
        expected = first
        try:
            for columns in self._columns(first, last):
                for item in self._items(columns, delivery_count, until_ms):
                    if item.record.offset > expected:
                        gaps.append((expected, item.record.offset - 1))
                    expected = item.record.offset + 1
                    items.append(item)
        except CorruptRecordError as error:
            return Run(items, gaps, expected, error)
        if expected <= last:
            if self._batch is None:
                return Run(items, gaps, expected)
            gaps.append((expected, last))
        if self._batch is not None and self._batch.envelope.last_offset <= last:
            self._batch = None  # all of it was acquired; keeping it would cost memory, with thousands of keys
        return Run(items, gaps)

    def _columns(self, first: int, last: int) -> Iterator[Columns]:
        offset = first
        while offset <= last:
            batch = self._batch_at(offset)
            if batch is None:
                return
            offset = max(offset, batch.envelope.last_offset + 1)
            if not batch.envelope.is_control:
                columns = log_reader.between(batch.columns, first, last + 1)
                if columns.values:
                    yield columns

    def _batch_at(self, offset: int) -> FetchedBatch | None:
        """The first batch that ends at or after an offset; None at the end of the log."""
        batch = self._batch
        if batch is not None and batch.envelope.base_offset <= offset <= batch.envelope.last_offset:
            return batch
        if self._reader is None or self._reader.offset != offset:
            self._reader = LogReader(self._engine, self.share_partition.topic, self.share_partition.partition, offset)
        topic, partition = self.share_partition.topic, self.share_partition.partition
        while True:
            try:
                batch = self._reader.next_batch()
                break
            except OffsetOutOfRangeError:  # removed after it was acquired: continue at the log start offset
                start, _ = log_reader.bounds(self._engine, topic, [partition])[partition]
                self._reader = LogReader(self._engine, topic, partition, start)
            except CorruptRecordError:
                self._reader = None
                raise
        self._batch = batch
        if batch is not None:
            self.average_size = batch.envelope.batch_length // max(1, batch.envelope.count)
        return batch

    def _items(self, columns: Columns, delivery_count: int, until_ms: int) -> Iterator[Item]:
        try:
            keys = columns.keys if self._key.is_identity else self._key.deserialize_many(columns.keys)
            values = columns.values if self._value.is_identity else self._value.deserialize_many(columns.values)
        except DeserializationError:
            for record in self._records(columns, columns.keys, columns.values, delivery_count):
                yield self._one(record, until_ms)
        else:
            for record in self._records(columns, keys, values, delivery_count):
                yield Item(self, record, None, until_ms)

    def _one(self, raw: ShareRecord[Any, Any], until_ms: int) -> Item:
        """Decode a single record, of a batch that cannot be decoded as a whole."""
        try:
            row = (*raw[:4], self._key.deserialize(raw.key), self._value.deserialize(raw.value), raw.headers)
        except DeserializationError as error:
            where = f"topic {raw.topic!r}, partition {raw.partition}, offset {raw.offset}"
            named = DeserializationError(f"{where}: {error}; asking for more rejects it", raw)
            named.__cause__ = error
            return Item(self, raw, named, until_ms)
        return Item(self, _share_record(row, raw.delivery_count), None, until_ms)

    def _records(
        self, columns: Columns, keys: Sequence[Any], values: Sequence[Any], delivery_count: int
    ) -> Iterator[ShareRecord[Any, Any]]:
        rows = zip(
            repeat(self.share_partition.topic.name), repeat(self.share_partition.partition),
            columns.offsets, columns.timestamps_ms, keys, values, columns.headers,
        )  # fmt: skip
        for row in rows:
            yield _share_record(row, delivery_count)

    # Dead letters

    def letters(
        self,
        first: int,
        last: int,
        count: int,
        target: TopicEncoder[Any, Any],
        group_id: str,
        messages: Mapping[int, str],
    ) -> Letters:
        """The appends that copy these records, delivered `count` times, as raw bytes into the dead letter topic.

        `messages` gives reasons by offset, where they are known. A record that cannot be read, or is too large with its
        headers, has no append.
        """
        found: list[tuple[int, int, Sequence[Append]]] = []
        offset = first
        try:
            for columns in self._columns(first, last):
                for number, at in enumerate(columns.offsets):
                    found.append((offset, at, self._letter(columns, number, count, target, group_id, messages.get(at))))
                    offset = at + 1
        except CorruptRecordError:
            self._batch = None
        if offset <= last:
            found.append((offset, last, ()))
        return found

    def _letter(
        self,
        columns: Columns,
        number: int,
        delivery_count: int,
        target: TopicEncoder[Any, Any],
        group_id: str,
        message: str | None,
    ) -> Sequence[Append]:
        source = self.share_partition.topic.name, self.share_partition.partition
        try:
            return [dead_letter(target, source, columns, number, group_id, delivery_count, message)]
        except RecordTooLargeError:
            return ()


def _share_record(row: tuple[Any, ...], delivery_count: int) -> ShareRecord[Any, Any]:
    record: ShareRecord[Any, Any] = _new(ShareRecord, row)
    record.delivery_count = delivery_count
    return record

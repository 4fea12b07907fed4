"""The records of a share group: reading them by acquired offsets, and copying them to a dead letter topic.

Records are acquired in ranges of offsets, and read by the batch. A reader caches its last batch, so that a batch is
read once even if its records are acquired one at a time. An offset may have no record to deliver: it is a control
record's, or compaction or retention removed it. That is reported as a gap, because the member must acknowledge it too.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise, repeat
from typing import Any, Final, NamedTuple

from kafkalite.backend import Acknowledgement, AcquiredBatch, Fetched, Source
from kafkalite.common.dead_letter import dead_letter
from kafkalite.common.encoder import TopicEncoder
from kafkalite.common.operation import Append, Priority
from kafkalite.errors import CorruptRecordError, OffsetOutOfRangeError
from kafkalite.formats.records.budget import is_budget_spent
from kafkalite.formats.records.envelope import Envelope
from kafkalite.formats.records.limits import DECODED_HEADER_BYTES, record_size
from kafkalite.formats.records.native import Columns, HeaderTuple
from kafkalite.local.read import log_reader
from kafkalite.local.read.log_reader import FetchedBatch, LogReader
from kafkalite.local.share_groups.state import Letters, SharePartitionKey
from kafkalite.local.share_groups.state_machine import Acquired
from kafkalite.storage.engine import Engine
from kafkalite.storage.prepared import prepare_all
from kafkalite.storage.snapshot import Snapshot

MAX_LETTER_BYTES: Final = 16 << 20
"""The size at which a commit takes no more dead letters, and at which a member starts to forget held records."""
MIN_LETTER_BYTES: Final = 64 << 10
HELD_BYTES: Final = 250
"""The memory that a held record, or one of its headers, needs besides its data."""


class ReadResult(NamedTuple):
    """The records at acquired offsets, the offsets without a record, and the first offset that was not read."""

    batches: list[AcquiredBatch]
    gaps: list[tuple[int, int]]
    size: int = 0
    """The bytes of the records, if they were limited."""
    unread_from: int | None = None
    error: CorruptRecordError | None = None
    """The damage at `unread_from`."""
    is_undecided: bool = False
    """Whether the record at `unread_from` belongs to an open transaction."""


def max_letter_bytes(engine: Engine) -> int:
    """Return the size at which a commit takes no more letters. A small one also fits the reserve of a full store."""
    space = engine.space
    return min(MAX_LETTER_BYTES, space.segment_limit() // 2, max(MIN_LETTER_BYTES, space.room(Priority.APPEND) // 8))


def letter_size(letter: Append, columns: Columns, number: int) -> int:
    """Return what a dead letter counts toward `max_letter_bytes`: its work does not shrink if it is compressed."""
    return max(letter.batch.size, record_size(columns.keys[number], columns.values[number], columns.headers[number]))


class HeldRecords:
    """A member's unacknowledged records, for their dead letters: the log may lose a record while it is processed."""

    def __init__(self) -> None:
        self._rows: dict[SharePartitionKey, dict[int, tuple[bytes | None, bytes | None, HeaderTuple, int, int]]] = {}
        """Key, value, headers, delivery count and size, by offset."""
        self._size = 0

    def add(self, key: SharePartitionKey, batches: Iterable[AcquiredBatch]) -> None:
        """Keep records that were just acquired."""
        rows = self._rows.setdefault(key, {})
        for batch in batches:
            for offset, _, record_key, value, headers in zip(*batch.fetched.columns, strict=True):
                size = HELD_BYTES + record_size(record_key, value, headers, HELD_BYTES)
                self._size += size - (rows[offset][-1] if offset in rows else 0)
                rows[offset] = record_key, value, headers, batch.delivery_count, size

    def trim(self) -> None:
        """Forget records beyond the limit. One whose lock has expired may never be acknowledged."""
        for rows in self._rows.values() if self._size > MAX_LETTER_BYTES else ():
            for offset in list(rows):
                if self._size > MAX_LETTER_BYTES:
                    self._size -= rows.pop(offset)[-1]

    def matching(
        self, key: SharePartitionKey, some: Iterable[Acknowledgement]
    ) -> Iterator[tuple[int, Acknowledgement]]:
        """Yield each held offset that is acknowledged, once, with its acknowledgement."""
        offsets = sorted(self._rows.get(key, ()))
        for one in some:
            part = slice(bisect_left(offsets, one.first), bisect_right(offsets, one.last))
            yield from zip(offsets[part], repeat(one))
            del offsets[part]

    def delivery_count(self, key: SharePartitionKey, offset: int) -> int:
        return self._rows[key][offset][3]

    def columns(self, key: SharePartitionKey, offset: int) -> Columns:
        """Return one record, without its timestamp."""
        record_key, value, headers, *_ = self._rows[key][offset]
        return Columns([offset], [0], [record_key], [value], [headers])

    def remove(self, key: SharePartitionKey, some: Iterable[Acknowledgement]) -> None:
        """Forget acknowledged records."""
        for offset, _ in self.matching(key, some) if self._size else ():
            self._size -= self._rows[key].pop(offset)[-1]


class SharePartitionReader:
    """Reads acquired records of one share partition, by their offsets."""

    __slots__ = ("_batch", "_engine", "_reader", "_rewrites", "share_partition", "source")

    def __init__(self, engine: Engine, share_partition: SharePartitionKey, source: Source) -> None:
        self._engine = engine
        self.share_partition = share_partition
        self.source = source
        self._reader: LogReader | None = None
        self._batch: FetchedBatch | None = None
        self._rewrites = 0
        """The log's `rewrite_count` at some time before all that is cached was looked up."""

    def read(self, acquired: Acquired, max_bytes: int | None) -> ReadResult:
        """Read acquired records. Stop after the record that reaches `max_bytes`."""
        batches: list[AcquiredBatch] = []
        gaps: list[tuple[int, int]] = []
        expected, last, size = acquired.first, acquired.last, 0
        reader = self._reader
        if self._batch is not None or reader is None or reader.has_looked_up() or reader.markers is not None:
            rewrites = self._engine.read(Snapshot.rewrite_count, self.share_partition.log_id)
            if rewrites != self._rewrites:  # cached records may have been deleted
                self._batch, self._reader, self._rewrites = None, None, rewrites
        try:
            for header, columns in self._columns(expected, last):
                fetched = Fetched(
                    self.source, self.share_partition.partition, columns, header.leader_epoch, header.is_log_append_time
                )
                if max_bytes is not None:
                    count, size = _fitting(columns, size, max_bytes)
                    fetched = fetched.part(0, count)
                offsets = fetched.columns.offsets
                if offsets[-1] - expected >= len(offsets):
                    gaps += [
                        (one + 1, other - 1) for one, other in pairwise([expected - 1, *offsets]) if other > one + 1
                    ]
                expected = offsets[-1] + 1
                record_bytes = max(header.batch_length // header.count, len(columns.values[0] or b""))  # if compressed
                batches.append(AcquiredBatch(fetched, acquired.delivery_count, acquired.until_ms, record_bytes))
                if max_bytes is not None and (size >= max_bytes or is_budget_spent()) and expected <= last:
                    return ReadResult(batches, gaps, size, expected)
        except CorruptRecordError as error:
            return ReadResult(batches, gaps, size, expected, error)
        if expected <= last:
            if self._batch is None:
                return ReadResult(batches, gaps, size, expected, is_undecided=True)
            gaps.append((expected, last))
        if self._batch is not None and self._batch.envelope.last_offset <= last:
            self.clear()  # all of it was acquired, and there may be thousands of readers
        return ReadResult(batches, gaps, size)

    def gap_at(self, offset: int) -> range:
        """Return the offsets from this one on that have no record, as far as the cached batch shows."""
        batch = self._batch
        if batch is None or offset < batch.envelope.base_offset:
            return range(0)
        offsets = batch.columns.offsets
        following = bisect_left(offsets, offset)
        return range(offset, offsets[following] if following < len(offsets) else batch.envelope.last_offset + 1)

    def clear(self) -> None:
        """Free the cached batch."""
        self._batch = None

    def _columns(self, first: int, last: int) -> Iterator[tuple[Envelope, Columns]]:
        offset = first
        while offset <= last:
            batch = self._batch_at(offset, last + 1)
            if batch is None:
                return
            first, offset = offset, max(offset, batch.envelope.last_offset + 1)
            if not batch.envelope.is_control:  # it may have been merged with the previous one since
                columns = log_reader.between(batch.columns, first, last + 1)
                if columns.values:
                    yield batch.envelope, columns

    def _batch_at(self, offset: int, end: int) -> FetchedBatch | None:
        """Return the first batch that ends at or after an offset, or a run before `end`. None at the end of the log."""
        batch = self._batch
        if batch is not None and batch.envelope.base_offset <= offset <= batch.envelope.last_offset:
            return batch
        topic, partition = self.share_partition.topic, self.share_partition.partition
        if self._reader is None or self._reader.offset != offset:
            self._reader = LogReader(self._engine, topic, partition, offset, end)  # a retry needs no later batch
        while True:
            try:
                self._batch = self._reader.next_run(end)
            except OffsetOutOfRangeError:  # removed after it was acquired: continue at the log start offset
                start, _ = log_reader.bounds(self._engine, topic, [partition])[partition]
                self._reader = LogReader(self._engine, topic, partition, start)
            except CorruptRecordError:
                self._reader = None
                raise
            else:
                return self._batch

    # Dead letters

    def letters(
        self,
        first: int,
        last: int,
        count: int,
        target: TopicEncoder[Any, Any],
        group_id: str,
        messages: Mapping[int, str | None],
    ) -> Letters:
        """Return the appends that copy these records, delivered `count` times, to the dead letter topic.

        `messages` has the reasons, by offset. A record that cannot be read has no append. The result ends before
        `last` if it has reached `max_letter_bytes`.
        """
        source = self.share_partition.topic.name, self.share_partition.partition
        found: list[tuple[int, int, Sequence[Append]]] = []
        offset, size, limit = first, 0, max_letter_bytes(self._engine)
        try:
            for _, columns in self._columns(first, last):
                for number, at in enumerate(columns.offsets):
                    letter = dead_letter(target, source, columns, number, group_id, count, messages.get(at))
                    found.append((offset, at, prepare_all([letter])))
                    offset, size = at + 1, size + letter_size(letter, columns, number)
                    if size >= limit:
                        return found
        except CorruptRecordError:
            self._batch = None
        if offset <= last:
            found.append((offset, last, ()))
        return found


def _fitting(columns: Columns, size: int, max_bytes: int) -> tuple[int, int]:
    """Return how many records it takes for `size` to reach `max_bytes`, at least one, and the size with them."""
    count = 0
    for key, value, headers in zip(columns.keys, columns.values, columns.headers, strict=True):
        count += 1
        size += record_size(key, value, headers, DECODED_HEADER_BYTES)
        if size >= max_bytes:
            break
    return count, size

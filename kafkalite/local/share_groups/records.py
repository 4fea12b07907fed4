"""The records of a share group: reading them by acquired offsets, and copying them to a dead letter topic.

Records are acquired in ranges of offsets, and read by the batch. A reader caches its last batch, so that a batch is
read once even if its records are acquired one at a time. An offset may have no record to deliver: it is a control
record's, or compaction or retention removed it. That is reported as a gap, because the member must acknowledge it too.

A run of small batches is handled as one batch.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import pairwise, repeat
from typing import Any, Final, NamedTuple

from kafkalite.backend.dead_letter import dead_letter
from kafkalite.backend.encoder import TopicEncoder
from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.protocols import Acknowledgement, AcknowledgeType, AcquiredBatch, Fetched, Source
from kafkalite.backend.read_limits import prefix_within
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
"""The size that a commit of dead letters may reach even in a full store."""
HELD_BYTES: Final = 250
"""The memory that a held record, or one of its headers, needs besides its data."""


class ReadResult(NamedTuple):
    """The records at acquired offsets, the offsets without a record, and the first offset that was not read."""

    batches: list[AcquiredBatch]
    gaps: list[tuple[int, int]]
    size: int = 0
    """The bytes of the records. They are counted only if the read has a `max_bytes`."""
    unread_from: int | None = None
    error: CorruptRecordError | None = None
    """The damage at `unread_from`."""
    is_undecided: bool = False
    """Whether the record at `unread_from` belongs to an open transaction."""


def max_letter_bytes(engine: Engine) -> int:
    """Return the size at which a commit takes no more letters. A small one also fits the reserve of a full store."""
    space = engine.space
    # `segment_limit` is the size of the largest journal segment that the cleaner could still move.
    segment_limit = space.segment_limit() // 2
    # `room` is the number of bytes that ordinary appends may still take.
    free_space_limit = max(MIN_LETTER_BYTES, space.room(Priority.APPEND) // 8)
    return min(MAX_LETTER_BYTES, segment_limit, free_space_limit)


def letter_size(letter: Append, columns: Columns, index: int) -> int:
    """Return what the dead letter of the record at `index` counts toward `max_letter_bytes`.

    That is at least the record's own size, because compressing a letter does not reduce the work of creating it.
    """
    uncompressed_size = record_size(columns.keys[index], columns.values[index], columns.headers[index])
    return max(letter.batch.size, uncompressed_size)


_HeldRow = tuple[bytes | None, bytes | None, HeaderTuple, int, int]
"""Key, value, headers, delivery count and size. It is a plain tuple, because one is created for each record."""
_ROW_DELIVERY_COUNT: Final = 3
_ROW_SIZE: Final = 4


class HeldRecords:
    """A member's unacknowledged records, for their dead letters: the log may lose a record while it is processed."""

    def __init__(self) -> None:
        self._rows: dict[SharePartitionKey, dict[int, _HeldRow]] = {}
        """The records by partition and offset."""
        self._size = 0

    def add(self, key: SharePartitionKey, batches: Iterable[AcquiredBatch]) -> None:
        """Keep records that were just acquired."""
        rows = self._rows.setdefault(key, {})
        for batch in batches:
            for offset, _, record_key, value, headers in zip(*batch.fetched.columns, strict=True):
                size = HELD_BYTES + record_size(record_key, value, headers, HELD_BYTES)
                if offset in rows:
                    # The member has acquired the record again, after its lock expired.
                    self._size -= rows[offset][_ROW_SIZE]
                self._size += size
                rows[offset] = (record_key, value, headers, batch.delivery_count, size)

    def trim(self) -> None:
        """Forget records beyond the limit. One whose lock has expired may never be acknowledged."""
        if self._size <= MAX_LETTER_BYTES:
            return
        for rows in self._rows.values():
            for offset in list(rows):
                if self._size > MAX_LETTER_BYTES:
                    self._size -= rows.pop(offset)[_ROW_SIZE]

    def matching(
        self, key: SharePartitionKey, acknowledgements: Iterable[Acknowledgement]
    ) -> Iterator[tuple[int, Acknowledgement]]:
        """Yield each held offset that is acknowledged, with the first acknowledgement that covers it."""
        offsets = sorted(self._rows.get(key, ()))
        for acknowledgement in acknowledgements:
            start = bisect_left(offsets, acknowledgement.first)
            end = bisect_right(offsets, acknowledgement.last)
            yield from zip(offsets[start:end], repeat(acknowledgement))
            del offsets[start:end]

    def delivery_count(self, key: SharePartitionKey, offset: int) -> int:
        return self._rows[key][offset][_ROW_DELIVERY_COUNT]

    def columns(self, key: SharePartitionKey, offset: int) -> Columns:
        """Return one record, without its timestamp."""
        record_key, value, headers, *_ = self._rows[key][offset]
        return Columns([offset], [0], [record_key], [value], [headers])

    def remove(self, key: SharePartitionKey, acknowledgements: Iterable[Acknowledgement]) -> None:
        """Forget acknowledged records, unless their locks were only renewed."""
        if not self._size:
            return
        for offset, acknowledgement in self.matching(key, acknowledgements):
            if acknowledgement.type is not AcknowledgeType.RENEW:
                self._size -= self._rows[key].pop(offset)[_ROW_SIZE]


class SharePartitionReader:
    """Reads acquired records of one share partition, by their offsets."""

    __slots__ = ("_batch", "_engine", "_is_trimmed", "_reader", "_rewrites", "share_partition", "source")

    def __init__(self, engine: Engine, share_partition: SharePartitionKey, source: Source) -> None:
        self._engine = engine
        self.share_partition = share_partition
        self.source = source
        self._reader: LogReader | None = None
        self._batch: FetchedBatch | None = None
        self._is_trimmed = False
        self._rewrites = 0
        """The log's `rewrite_count`, as read before anything that is now cached was looked up."""

    def read(self, acquired: Acquired, max_bytes: int | None) -> ReadResult:
        """Read acquired records. Stop after the record that reaches `max_bytes`."""
        # If batches of the log were rewritten, cached records may have been deleted. This check is skipped only for
        # an existing reader that has nothing cached.
        reader = self._reader
        if self._batch is not None or reader is None or reader.has_looked_up() or reader.markers is not None:
            rewrites = self._engine.read(Snapshot.rewrite_count, self.share_partition.log_id)
            if rewrites != self._rewrites:
                self._batch = None
                self._reader = None
                self._rewrites = rewrites

        batches: list[AcquiredBatch] = []
        gaps: list[tuple[int, int]] = []
        next_offset = acquired.first
        last = acquired.last
        size = 0
        try:
            for header, columns in self._columns(next_offset, last):
                fetched = Fetched(
                    self.source, self.share_partition.partition, columns, header.leader_epoch, header.is_log_append_time
                )
                if max_bytes is not None:
                    count, size = _count_fitting(columns, size, max_bytes)
                    fetched = fetched.part(0, count)

                offsets = fetched.columns.offsets
                has_gaps = offsets[-1] - next_offset >= len(offsets)
                if has_gaps:
                    gaps += _find_gaps(next_offset, offsets)
                next_offset = offsets[-1] + 1

                # In a compressed batch, the first value may be a better estimate than the average stored size.
                record_bytes = max(header.batch_length // header.count, len(columns.values[0] or b""))
                batches.append(AcquiredBatch(fetched, acquired.delivery_count, acquired.until_ms, record_bytes))

                # On a server, decoding a batch charges the budget of the current request. Elsewhere there is none.
                is_response_full = max_bytes is not None and (size >= max_bytes or is_budget_spent())
                if is_response_full and next_offset <= last:
                    return ReadResult(batches, gaps, size, unread_from=next_offset)
        except CorruptRecordError as error:
            return ReadResult(batches, gaps, size, unread_from=next_offset, error=error)

        if next_offset <= last:
            gap_end = self._end_of_gap(last + 1)
            if next_offset < gap_end:
                gaps.append((next_offset, gap_end - 1))
            if gap_end <= last:
                return ReadResult(batches, gaps, size, unread_from=max(next_offset, gap_end), is_undecided=True)

        if self._batch is not None and self._batch.envelope.last_offset <= last:
            # The batch was acquired to its end. Free it, because there may be thousands of readers.
            self.clear()
        return ReadResult(batches, gaps, size)

    def _end_of_gap(self, end: int) -> int:
        """Return the offset, at most `end`, up to which the last read has shown that no further record follows."""
        if self._batch is not None:
            return end

        # The reader has stopped at an open transaction or at the end of the log, after any markers and aborted batches.
        assert self._reader is not None
        return min(end, self._reader.offset)

    def gap_at(self, offset: int) -> range:
        """Return the offsets from this one on that have no record, as far as the cached batch shows."""
        batch = self._batch
        if batch is None or offset < batch.envelope.base_offset:
            return range(0)

        offsets = batch.columns.offsets
        next_index = bisect_left(offsets, offset)
        if next_index < len(offsets):
            return range(offset, offsets[next_index])
        return range(offset, batch.envelope.last_offset + 1)

    def trim(self, start: int, max_bytes: int) -> None:
        """Reduce a newly cached batch to the records from the offset `start` on that fit in `max_bytes` of memory."""
        if self._batch is None or self._is_trimmed:
            return
        envelope, columns = self._batch
        rest = log_reader.between(columns, start, None)
        kept = prefix_within(rest, max_bytes)

        # The header must not cover a dropped record, which would then be skipped as a gap.
        first = max(start, envelope.base_offset)
        last = envelope.last_offset
        if len(kept.offsets) < len(rest.offsets):
            last = rest.offsets[len(kept.offsets)] - 1
        self._batch = FetchedBatch(envelope._replace(base_offset=first, last_offset_delta=last - first), kept)
        self._is_trimmed = True

    def clear(self) -> None:
        """Free the cached batch."""
        self._batch = None

    def _columns(self, first: int, last: int) -> Iterator[tuple[Envelope, Columns]]:
        """Yield the records from `first` to `last`, a batch at a time with its header. Skips control records."""
        offset = first
        while offset <= last:
            batch = self._batch_at(offset, last + 1)
            if batch is None:
                return

            if not batch.envelope.is_control:
                # The cleaner may just have merged this batch with the previous one, so cut at `offset`, not `first`.
                columns = log_reader.between(batch.columns, offset, last + 1)
                if columns.values:
                    yield batch.envelope, columns
            offset = max(offset, batch.envelope.last_offset + 1)

    def _batch_at(self, offset: int, end: int) -> FetchedBatch | None:
        """Cache and return the first batch that ends at or after an offset, or a run that stops before `end`.

        Returns None at the end of the log, or at an open transaction.
        """
        batch = self._batch
        if batch is not None and batch.envelope.base_offset <= offset <= batch.envelope.last_offset:
            return batch

        topic = self.share_partition.topic
        partition = self.share_partition.partition
        if self._reader is None or self._reader.offset != offset:
            # The new reader is told the end, because a redelivery needs no later batch.
            self._reader = LogReader(self._engine, topic, partition, offset, end)

        self._is_trimmed = False
        while True:
            try:
                self._batch = self._reader.next_run(end)
            except OffsetOutOfRangeError:
                # The records were removed after they were acquired. Continue at the log start offset.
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
        delivery_count: int,
        target: TopicEncoder[Any, Any],
        group_id: str,
        messages: Mapping[int, str | None],
    ) -> Letters:
        """Return the appends that copy these records to the dead letter topic, each with the offsets that it finishes.

        `messages` has the reasons, by offset. A record that cannot be read has no append. The result ends before
        `last` if it has reached `max_letter_bytes`.
        """
        source = (self.share_partition.topic.name, self.share_partition.partition)
        max_size = max_letter_bytes(self._engine)
        letters: Letters = []
        next_offset = first
        size = 0

        try:
            for _, columns in self._columns(first, last):
                for index, offset in enumerate(columns.offsets):
                    letter = dead_letter(target, source, columns, index, group_id, delivery_count, messages.get(offset))
                    # A letter also finishes the gap before its record.
                    letters.append((next_offset, offset, prepare_all([letter])))
                    next_offset = offset + 1
                    size += letter_size(letter, columns, index)
                    if size >= max_size:
                        return letters
        except CorruptRecordError:
            self._batch = None

        if next_offset <= last:
            letters.append((next_offset, last, ()))
        return letters


def _find_gaps(start: int, offsets: Sequence[int]) -> list[tuple[int, int]]:
    """Return the first and last offset of each range, from `start` on, that these ascending offsets skip."""
    neighbors = pairwise([start - 1, *offsets])
    return [(previous + 1, offset - 1) for previous, offset in neighbors if offset > previous + 1]


def _count_fitting(columns: Columns, size: int, max_bytes: int) -> tuple[int, int]:
    """Return how many records it takes for `size` to reach `max_bytes`, at least one, and the size with them."""
    count = 0
    for key, value, headers in zip(columns.keys, columns.values, columns.headers, strict=True):
        count += 1
        size += record_size(key, value, headers, DECODED_HEADER_BYTES)
        if size >= max_bytes:
            break
    return count, size

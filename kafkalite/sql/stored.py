"""Scans a topic for a query, skipping the partitions, offsets, timestamps and keys that its condition excludes.

A query has the records before the ends that it has found for all of its topics at once, however late or often it reads
them. Only if compaction replaces one of them meanwhile does a table have the later record of that key.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from datetime import timedelta
from itertools import chain, islice

from kafkalite.api.checked_reads import ScanExtent
from kafkalite.api.topic import with_unchecked_reads
from kafkalite.api.topic_reads import bounds_of, is_overtaken, whole_topics
from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk, from_batches
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, SAMPLE_RECORDS, Layout, sample
from kafkalite.formats.tables.readers import MAX_OFFSET, RawBatch, read_ranges
from kafkalite.model import EPOCH, RawRecord
from kafkalite.sql.chunks import from_records, latest
from kafkalite.sql.table import Condition
from kafkalite.sql.topics import RawTopic, SourceTopic


def scans_of(topics: Sequence[SourceTopic]) -> list[ScanExtent]:
    """Return the offsets of these topics, from one snapshot that has this process's earlier sends."""
    if not topics:
        return []
    for topic in topics:
        topic.raw.end_offsets()  # This stores the sends.
    # A task's transaction checks these scans as a whole, whether the query's plan has lookups or reads.
    return whole_topics([with_unchecked_reads(topic.raw) for topic in topics])


class StoredRecords:
    """The records that a topic has when the query is prepared. For a compacted topic, the last record of each key."""

    def __init__(self, topic: SourceTopic, scan: ScanExtent, layout: Layout) -> None:
        self._layout = layout
        self._topic = topic
        self._ranges = {number: range(start, end or 0) for number, start, end in scan.ranges}
        self._ends = {number: offsets.stop for number, offsets in self._ranges.items()}
        self._state: list[Chunk] | None = None
        """The last record of each key of a compacted topic, once a scan has cached them."""

    def __call__(self, condition: Condition | None = None, *, repeatable: bool = False) -> Iterator[Chunk]:
        """Read the records that may satisfy a condition. With `repeatable`, later calls return the same records."""
        key = None
        if condition is not None:
            if condition.has_single_key():
                self._topic.check_lookup()
            if self._topic.has_key_index:
                key = condition.key(self._layout)

        if self._topic.is_compacted:
            yield from self._read_table(key, repeatable=repeatable)
        else:
            yield from self._read_stream(condition, key)

    def _read_stream(self, condition: Condition | None, key: bytes | None) -> Iterator[Chunk]:
        raw = self._topic.raw
        ranges = self._ranges if condition is None else prune(raw, self._ranges, condition)
        batches = read_ranges(raw, ranges) if key is None else _history(raw, ranges, key)
        if self._layout.shows_tombstones:
            yield from from_batches(batches)
        else:
            yield from map(Chunk.without_tombstones, from_batches(batches))

    def _read_table(self, key: bytes | None, *, repeatable: bool) -> Iterator[Chunk]:
        """Read the last record of each key. If `key` is given, the others may be left out."""
        topic = self._topic
        if key is not None and self._state is None and not repeatable:
            records = [topic.raw.get(key, partition=number) for number in self._ranges]
            if self._later_ranges():
                records = [self._last_record(number, key) for number in self._ranges]
            yield from from_records(filter(None, records))
            return

        if self._state is None and (repeatable or not topic.has_key_index):
            self._state = list(self._current_state())
        if self._state is None:
            yield from self._current_state()
        else:
            yield from self._state

    def sample(self) -> Iterator[Chunk]:
        """Read some records. Those of a compacted topic that were replaced must not affect its columns."""
        topic = self._topic
        if not topic.is_compacted:
            return sample(topic.raw)
        if topic.has_key_index and sum(map(len, self._ranges.values())) > CHUNK_RECORDS:
            # Reading only the end avoids listing all keys of a large table.
            return latest(from_records(topic.raw.tail(SAMPLE_RECORDS // len(self._ranges) + 1)))
        return islice(self(), 1)

    def _current_state(self) -> Iterator[Chunk]:
        if self._topic.has_key_index:
            return from_records(self._indexed_state())
        return latest(from_batches(self._table_batches()))

    def _table_batches(self) -> Iterator[RawBatch]:
        """Read to the query's ends, and if compaction has overtaken that, on to the replacements."""
        raw = self._topic.raw
        yield from raw.batches(until=self._ends)
        later_ranges = self._later_ranges()
        if later_ranges and is_overtaken(raw, self._ends):
            yield from self._later_batches(later_ranges)

    def _indexed_state(self) -> Iterator[RawRecord]:
        """Return the topic's items, and for each key that has changed since the query's ends, its record there."""
        raw = self._topic.raw
        items = raw.items()
        later_ranges = self._later_ranges()
        if not later_ranges:
            return items

        changed = {(batch.partition, key) for batch in self._later_batches(later_ranges) for key in batch.keys}
        unchanged_records = (record for record in items if (record.partition, record.key) not in changed)
        earlier_records = (self._last_record(number, key) for number, key in changed if key is not None)
        return chain(unchanged_records, filter(None, earlier_records))

    def _later_ranges(self) -> dict[int, range]:
        """Return the offsets after the query's ends, if there are any. Otherwise, each earlier read has ended there."""
        bounds = bounds_of([self._topic.raw])[self._topic.name]
        ranges = {number: range(max(start, self._ends.get(number, 0)), end) for number, (start, end) in bounds.items()}
        return ranges if any(ranges.values()) else {}

    def _later_batches(self, later_ranges: dict[int, range]) -> Iterator[RawBatch]:
        """Read on to the topic's end, which moves if compaction overtakes this read too."""
        return self._topic.raw.batches(start={number: offsets.start for number, offsets in later_ranges.items()})

    def _last_record(self, partition: int, key: bytes) -> RawRecord | None:
        """Look up a key's last record before the query's ends, unless it is a tombstone."""
        raw = self._topic.raw
        end = self._ends.get(partition, 0)
        record = next(raw.read(partition, key=key, until=end, reverse=True), None)
        if record is None and is_overtaken(raw, {partition: end}):
            record = next(raw.read(partition, key=key, until=MAX_OFFSET, reverse=True), None)
        return None if record is None or record.value is None else record


def _history(topic: RawTopic, ranges: dict[int, range], key: bytes) -> Iterator[RawBatch]:
    """Read a key in every partition, because a producer may have chosen one."""
    for number, offsets in ranges.items():
        if offsets:
            yield from topic.batches(number, key=key, start=offsets.start, until=offsets.stop)


def prune(topic: RawTopic, ranges: dict[int, range], condition: Condition) -> dict[int, range]:
    """Remove the offsets at both ends of each range whose records cannot satisfy a condition.

    A lower bound on the timestamp moves the start. An upper bound removes nothing, since timestamps need not be in
    order. A range that is excluded entirely becomes empty at its end.
    """
    if {"_partition", "_offset", "_timestamp"}.isdisjoint(condition.names):
        return ranges

    pruned = {partition: _prune_offsets(partition, offsets, condition) for partition, offsets in ranges.items()}
    min_timestamp_ms = _min_timestamp_ms(condition) if "_timestamp" in condition.names else 0
    if min_timestamp_ms:
        starts = topic.offsets_for_time(EPOCH + timedelta(milliseconds=min_timestamp_ms))
        return {number: offsets[max(0, starts[number] - offsets.start) :] for number, offsets in pruned.items()}
    return pruned


def _prune_offsets(partition: int, offsets: range, condition: Condition) -> range:
    """Remove the offsets at both ends of a range that the condition excludes, whatever their timestamps."""

    def may_hold(start: int, end: int) -> bool:
        return condition.may_hold(partition, start, end, EARLIEST_MS, LATEST_MS)

    if not offsets:
        return offsets
    if not may_hold(offsets.start, offsets.stop):
        return range(offsets.stop, offsets.stop)
    if "_offset" not in condition.names:
        return offsets

    # Search for the first offset that can satisfy the condition, and then for the end of those that can.
    first_index = bisect_left(offsets, True, key=lambda last: may_hold(offsets.start, last + 1))
    rest = offsets[first_index:]
    end_index = bisect_left(rest, True, key=lambda start: not may_hold(start, rest.stop))
    return rest[:end_index]


def _min_timestamp_ms(condition: Condition) -> int:
    """Return a lower bound on the timestamps that can satisfy a condition, or 0 if there is no positive one."""

    def may_hold(last_ms: int) -> bool:
        return condition.may_hold(None, 0, MAX_OFFSET, EARLIEST_MS, last_ms)

    if may_hold(0):
        return 0
    return bisect_left(range(LATEST_MS), True, key=may_hold)

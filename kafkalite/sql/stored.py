"""Scans a topic for a query, skipping the partitions, offsets, timestamps and keys that its condition excludes."""

from bisect import bisect_left
from collections.abc import Iterator
from datetime import timedelta
from itertools import islice

from kafkalite.api import enclosing
from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk, from_batches
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, SAMPLE_RECORDS, Layout, sample
from kafkalite.formats.tables.readers import MAX_OFFSET, RawBatch, offset_ranges, read_ranges
from kafkalite.model import EPOCH
from kafkalite.sql.chunks import from_records, latest
from kafkalite.sql.table import Condition
from kafkalite.sql.topics import RawTopic, SourceTopic


class StoredRecords:
    """The records that a topic has when the query is prepared. For a compacted topic, the last record of each key."""

    def __init__(self, topic: SourceTopic, layout: Layout) -> None:
        self._layout = layout
        self._topic = topic
        self._ranges = offset_ranges(topic.raw)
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
            # In a task, a query's result must not depend on whether its plan has a lookup or a scan.
            with enclosing.suspended():
                records = [topic.raw.get(key, partition=number) for number in self._ranges]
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
        raw = self._topic.raw
        if self._topic.has_key_index:
            return from_records(raw.items())
        return latest(from_batches(raw.batches()))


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

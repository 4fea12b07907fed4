"""Scans a topic for a query, skipping the partitions, offsets, timestamps and keys that its condition excludes."""

from bisect import bisect_left
from collections.abc import Iterator
from datetime import timedelta
from itertools import islice

from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk, from_batches, from_records, latest
from kafkalite.formats.tables.layout import EARLIEST_MS, LATEST_MS, SAMPLE_RECORDS, Layout, sample
from kafkalite.formats.tables.readers import MAX_OFFSET, RawBatch, offset_ranges, read_ranges
from kafkalite.model import EPOCH
from kafkalite.sql.table import Condition
from kafkalite.sql.topics import RawTopic, SourceTopic


class StoredRecords:
    """The records that a topic has when the query is prepared. For a compacted topic, the last record of each key."""

    def __init__(self, topic: SourceTopic, layout: Layout) -> None:
        self._layout = layout
        self._topic = topic
        self._ranges = offset_ranges(topic.raw)
        self._state: list[Chunk] | None = None

    def __call__(self, condition: Condition | None = None, *, repeatable: bool = False) -> Iterator[Chunk]:
        """Read the records that may satisfy a condition. With `repeatable`, later calls return the same records."""
        topic, ranges = self._topic, self._ranges
        key = condition.key(self._layout) if condition is not None and topic.has_key_index else None
        if not topic.is_compacted:
            ranges = ranges if condition is None else prune(topic.raw, ranges, condition)
            chunks = from_batches(read_ranges(topic.raw, ranges) if key is None else _history(topic.raw, ranges, key))
            yield from chunks if self._layout.shows_tombstones else map(Chunk.without_tombstones, chunks)
            return
        if key is not None and self._state is None and not repeatable:
            yield from from_records(filter(None, (topic.raw.get(key, partition=number) for number in ranges)))
            return
        if self._state is None and (repeatable or not topic.has_key_index):
            self._state = list(self._current_state())
        yield from self._current_state() if self._state is None else self._state

    def sample(self) -> Iterator[Chunk]:
        """Read some records. Those of a compacted topic that were replaced must not affect its columns."""
        topic = self._topic
        if topic.is_compacted and topic.has_key_index and sum(map(len, self._ranges.values())) > CHUNK_RECORDS:
            return latest(from_records(topic.raw.tail(SAMPLE_RECORDS // len(self._ranges) + 1)))  # it lists no keys
        return islice(self(), 1) if topic.is_compacted else sample(topic.raw)

    def _current_state(self) -> Iterator[Chunk]:
        raw = self._topic.raw
        if self._topic.has_key_index:
            return from_records(raw.items())
        return latest(from_batches(raw.batches()))


def _history(topic: RawTopic, ranges: dict[int, range], key: bytes) -> Iterator[RawBatch]:
    """Read a key in every partition, because a producer may have chosen one."""
    for number, offsets in ranges.items():
        yield from topic.batches(number, key=key, start=offsets.start, until=offsets.stop) if offsets else ()


def prune(topic: RawTopic, ranges: dict[int, range], condition: Condition) -> dict[int, range]:
    """Remove the offsets at both ends of each range whose records cannot satisfy a condition.

    A lower bound on the timestamp moves the start. An upper bound removes nothing, since timestamps need not be in
    order. A range that is excluded entirely becomes empty at its end.
    """
    pruned = {partition: _prune_offsets(partition, offsets, condition) for partition, offsets in ranges.items()}
    min_timestamp_ms = _min_timestamp_ms(condition) if "_timestamp" in condition.names else 0
    if min_timestamp_ms:
        starts = topic.offsets_for_time(EPOCH + timedelta(milliseconds=min_timestamp_ms))
        return {number: offsets[max(0, starts[number] - offsets.start) :] for number, offsets in pruned.items()}
    return pruned


def _prune_offsets(partition: int, offsets: range, condition: Condition) -> range:
    def may_hold(start: int, end: int) -> bool:
        return condition.may_hold(partition, start, end, EARLIEST_MS, LATEST_MS)

    if not offsets:
        return offsets
    if not may_hold(offsets.start, offsets.stop):
        return range(offsets.stop, offsets.stop)
    if "_offset" not in condition.names:
        return offsets
    rest = offsets[bisect_left(offsets, True, key=lambda last: may_hold(offsets.start, last + 1)) :]
    return rest[: bisect_left(rest, True, key=lambda start: not may_hold(start, rest.stop))]


def _min_timestamp_ms(condition: Condition) -> int:
    """Return a lower bound on the timestamps that can satisfy a condition, or 0 if there is no positive one."""

    def may_hold(last_ms: int) -> bool:
        return condition.may_hold(None, 0, MAX_OFFSET, EARLIEST_MS, last_ms)

    return 0 if may_hold(0) else bisect_left(range(LATEST_MS), True, key=may_hold)

"""Turns the `start` and `until` arguments of reads into offsets, and opens readers for them.

A read stays between the log start offset of a partition and its end offset, or its last stable offset. To miss no key,
a reader that compaction overtakes moves its end past the replacement (`kafkalite.backend.catch_up`).
"""

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from kafkalite.backend.catch_up import CatchUpReader
from kafkalite.backend.protocols import Backend, Fetched, Range, Reader, Source, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import ConfigError, OffsetOutOfRangeError
from kafkalite.model import EPOCH, Position, Until
from kafkalite.system import clock
from kafkalite.system.wakeup import Wait

MAX_OFFSET: Final = 2**63 - 1
MIN_TAIL_CHUNK: Final = 64
"""The fewest offsets that `tail_offsets` reads at a time, after its first chunk did not have enough records."""
TAIL_CHUNK_GROWTH: Final = 4
"""The factor by which each chunk of `tail_offsets` is larger than the previous one."""


def open_reader(backend: Backend, sources: Sequence[Source], until: Until, wait: Wait | None) -> Reader:
    """Return a reader of sources whose ranges were resolved from `until`."""
    reader = backend.reader(sources, follow=until is None, wait=wait)
    if until == "end":
        return catching_up(backend, reader, sources, wait)
    return reader


def catching_up(
    backend: Backend, reader: Reader, sources: Sequence[Source], wait: Wait | None, max_records: int = INT64_MAX
) -> Reader:
    """Wrap a reader of these sources, so that it continues past their ends if compaction overtakes it.

    `max_records` limits the records of each partition.
    """
    reopen = partial(backend.reader, follow=False, wait=wait)
    return CatchUpReader(backend.topics, reader, sources, reopen, max_records)


def tail_offsets(backend: Backend, source: Source, counts: Mapping[int, int]) -> dict[int, Range]:
    """Return, by partition, the offsets of its last `counts[partition]` records.

    Transaction markers, aborted records and compaction leave offsets without a record. So this reads backward in
    growing chunks, until it has seen enough records.
    """
    bounds = backend.topics.stable_bounds(source.topic, list(counts))
    log_starts = {partition: log_start for partition, (log_start, _) in bounds.items()}
    ends = {partition: end for partition, (_, end) in bounds.items()}

    tail_starts = dict(ends)
    missing_counts = dict(counts)
    chunk_sizes = dict(counts)
    while True:
        # Each partition that still lacks records gets the chunk before its tail.
        chunks = []
        for partition, tail_start in tail_starts.items():
            if missing_counts[partition] and tail_start > log_starts[partition]:
                chunk_start = max(log_starts[partition], tail_start - chunk_sizes[partition])
                chunks.append(Range(partition, chunk_start, tail_start))
        if not chunks:
            break

        # A chunk that begins at the log start offset, and cannot have too many records, is taken without reading it.
        chunks_to_read = []
        for chunk in chunks:
            reaches_log_start = chunk.start == log_starts[chunk.partition]
            may_have_too_many = chunk_sizes[chunk.partition] > missing_counts[chunk.partition]
            if may_have_too_many or not reaches_log_start:
                chunks_to_read.append(chunk)
        offsets_by_partition = _last_offsets(backend, source._replace(ranges=chunks_to_read), missing_counts)

        for partition, chunk_start, _ in chunks:
            offsets = offsets_by_partition.get(partition, ())
            missing_counts[partition] -= len(offsets)
            tail_starts[partition] = chunk_start if missing_counts[partition] else offsets[0]
            chunk_sizes[partition] = max(MIN_TAIL_CHUNK, TAIL_CHUNK_GROWTH * chunk_sizes[partition])

    return {partition: Range(partition, start, ends[partition]) for partition, start in tail_starts.items()}


def _last_offsets(backend: Backend, source: Source, counts: Mapping[int, int]) -> Mapping[int, Sequence[int]]:
    """Read the source's ranges. Return, by partition, the offsets of the last `counts[partition]` records in them."""
    last_offsets: dict[int, deque[int]] = {}
    for partition, _, _ in source.ranges:
        max_count = min(counts[partition], MAX_OFFSET)  # A larger `maxlen` would raise OverflowError.
        last_offsets[partition] = deque(maxlen=max_count)

    def collect(fetched: Fetched) -> None:
        last_offsets[fetched.partition].extend(fetched.columns.offsets)

    reader = backend.reader([source], follow=False, wait=None)
    with suppress(StopIteration):
        while True:
            reader.take(collect, None)
    return last_offsets


def resolve_range(
    topic: TopicState, partitions: Sequence[int], start: Position, until: Until, topics: Topics
) -> list[Range]:
    """Return the offsets to read in each partition. Raises `ConfigError`, `OffsetOutOfRangeError`."""
    # Only two mappings select partitions. Saved offsets alone must not, because they lack those that were empty.
    if isinstance(start, Mapping) and isinstance(until, Mapping):
        partitions = [partition for partition in partitions if partition in start or partition in until]
    bounds = topics.stable_bounds(topic, partitions)
    starts = _resolve_position(topics, topic, bounds, start, "start")
    if len(starts) < len(bounds):
        starts = {partition: starts.get(partition, log_start) for partition, (log_start, _) in bounds.items()}

    # A partition is read to its current end, unless `until` has another offset for it. With None, it has no end.
    ends: dict[int, int] = {}
    if until is not None:
        ends = {partition: end for partition, (_, end) in bounds.items()}
        if until != "end":
            ends |= _resolve_position(topics, topic, bounds, until, "until")

    for partition, offset in starts.items():
        log_start, end = bounds[partition]
        if offset > end:
            # An offset within an open transaction is valid too, so compare it with the high watermark.
            log_start, end = topics.bounds(topic, [partition])[partition]
        if not log_start <= offset <= end:
            raise OffsetOutOfRangeError(
                f"start={offset} is outside of topic {topic.name!r}, partition {partition}, which has "
                f"offsets {log_start} to {end}: start within them, or from 'earliest' or 'latest'"
            )

    return [Range(partition, offset, ends.get(partition)) for partition, offset in starts.items()]


def _resolve_position(
    topics: Topics, topic: TopicState, bounds: Mapping[int, tuple[int, int]], position: Any, name: str
) -> dict[int, int]:
    """Convert the argument `name` to an offset for each partition in `bounds`. A mapping may omit partitions."""
    if position == "earliest":
        return {partition: log_start for partition, (log_start, _) in bounds.items()}
    if position == "latest":
        return {partition: end for partition, (_, end) in bounds.items()}
    if isinstance(position, datetime | timedelta):
        return topics.offsets_for_time(topic, list(bounds), timestamp_of(position, name))

    if isinstance(position, Mapping):
        for partition in position:
            topic.log_id(partition)  # raises UnknownPartitionError
        return {
            partition: _checked_offset(offset, name) for partition, offset in position.items() if partition in bounds
        }

    if len(bounds) != 1 and type(position) is int:
        raise ConfigError(
            f"{name}={position!r} is an offset, and topic {topic.name!r} has {topic.partition_count} partitions: "
            f"specify a partition, or pass {{partition: offset}}"
        )
    return {partition: _checked_offset(position, name) for partition in bounds}


def _checked_offset(offset: Any, name: str) -> int:
    if type(offset) is not int or not 0 <= offset <= MAX_OFFSET:
        message = (
            f"{name}={offset!r} is not valid: pass 'earliest', 'latest', an offset, a mapping of partition to offset, "
            "an aware datetime, or a timedelta before now"
        )
        if name == "start" and type(offset) is int and offset < 0:
            message += f". To read the last records, use topic.tail({-offset})"
        raise ConfigError(message)
    return offset


def timestamp_of(position: datetime | timedelta, name: str) -> int:
    """Return a time, or an interval before now, in milliseconds since the Unix epoch. `name` is for errors."""
    if isinstance(position, timedelta):
        return clock.now_ms() - int(position.total_seconds() * 1000)
    if position.tzinfo is None:
        raise ConfigError(f"{name}={position!r} has no time zone: pass an aware datetime, such as datetime.now(UTC)")

    # Dividing the negated interval rounds up, so that the result is never before `position`.
    return -((EPOCH - position) // timedelta(milliseconds=1))

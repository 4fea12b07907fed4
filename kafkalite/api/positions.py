"""Turns the `start` and `until` arguments of reads into offsets."""

from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from kafkalite.backend import Backend, Range, Reader, Source, Topics
from kafkalite.catch_up import CatchUpReader, PolicyChangeReader
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import ConfigError, OffsetOutOfRangeError
from kafkalite.model import EPOCH, Position, Until
from kafkalite.system import clock
from kafkalite.system.wakeup import Wait

MAX_OFFSET: Final = 2**63 - 1
MIN_TAIL_STEP: Final = 64
"""The fewest offsets by which `tail_offsets` steps back when it has not found enough records."""


def open_reader(backend: Backend, sources: Sequence[Source], until: Until, wait: Wait | None) -> Reader:
    """Return a reader of sources whose ranges were resolved from `until`."""
    reader = backend.reader(sources, follow=until is None, wait=wait)
    return catching_up(backend, reader, sources, wait) if until == "end" else reader


def catching_up(backend: Backend, reader: Reader, sources: Sequence[Source], wait: Wait | None) -> Reader:
    """Make a reader of these sources pass their ends if compaction overtakes it."""
    compacted = [source for source in sources if source.topic.is_compacted]
    if compacted:
        reader = CatchUpReader(backend.topics, reader, compacted, partial(backend.reader, follow=False, wait=wait))
        sources = [source for source in sources if source not in compacted]
    return PolicyChangeReader(backend, reader, sources, wait) if sources else reader


def catching_up_tail(backend: Backend, reader: Reader, source: Source, count: int, wait: Wait | None) -> Reader:
    """Like `catching_up`, but return at most `count` records of each partition."""
    if not source.topic.is_compacted:
        return reader
    return CatchUpReader(backend.topics, reader, [source], partial(backend.reader, follow=False, wait=wait), count)


def tail_offsets(backend: Backend, source: Source, counts: Mapping[int, int]) -> dict[int, Range]:
    """Return, by partition, the offsets of its last `counts[partition]` records.

    Transaction markers, aborted records and compaction leave offsets without a record. So this reads backward in
    growing steps, until it has seen enough records.
    """
    bounds = backend.topics.stable_bounds(source.topic, list(counts))
    missing = dict(counts)
    starts = {partition: end for partition, (_, end) in bounds.items()}
    steps = dict(counts)
    while ranges := [
        Range(partition, max(bounds[partition][0], start - steps[partition]), start)
        for partition, start in starts.items()
        if missing[partition] and start > bounds[partition][0]
    ]:
        is_whole = {one.partition for one in ranges if one.start == bounds[one.partition][0]}
        unsure = [
            one for one in ranges if one.partition not in is_whole or steps[one.partition] > missing[one.partition]
        ]
        found = _last_offsets(backend, source._replace(ranges=unsure), missing)
        for partition, start, _ in ranges:
            offsets = found.get(partition, ())
            missing[partition] -= len(offsets)
            starts[partition] = start if missing[partition] else offsets[0]
            steps[partition] = max(MIN_TAIL_STEP, 4 * steps[partition])
    return {partition: Range(partition, start, bounds[partition][1]) for partition, start in starts.items()}


def _last_offsets(backend: Backend, source: Source, counts: Mapping[int, int]) -> dict[int, Sequence[int]]:
    found = {one.partition: deque[int](maxlen=min(counts[one.partition], MAX_OFFSET)) for one in source.ranges}

    reader = backend.reader([source], follow=False, wait=None)
    with suppress(StopIteration):
        while True:
            reader.take(lambda fetched: found[fetched.partition].extend(fetched.columns.offsets), None)
    return dict(found)


def resolve_range(
    topic: TopicState, partitions: Sequence[int], start: Position, until: Until, topics: Topics
) -> list[Range]:
    """Return the offsets to read in each partition. Raises `ConfigError`, `OffsetOutOfRangeError`."""
    if isinstance(start, Mapping) and type(until) is not int:  # a plain offset is refused if there are several
        partitions = [partition for partition in partitions if partition in start]
    bounds = topics.stable_bounds(topic, partitions)
    starts = _offsets(topics, topic, bounds, start, "start")
    ends = {} if until is None else _offsets(topics, topic, bounds, "latest" if until == "end" else until, "until")
    for partition, offset in starts.items():
        first, end = bounds[partition]
        if offset > end:  # an offset within an open transaction is valid too
            first, end = topics.bounds(topic, [partition])[partition]
        if not first <= offset <= end:
            raise OffsetOutOfRangeError(
                f"start={offset} is outside of topic {topic.name!r}, partition {partition}, which has "
                f"offsets {first} to {end}: "
                "start within them, or from 'earliest' or 'latest'"
            )
    if until is not None:
        ends = {partition: end for partition, (_, end) in bounds.items()} | ends
    return [Range(partition, offset, ends.get(partition)) for partition, offset in starts.items()]


def _offsets(
    topics: Topics, topic: TopicState, bounds: Mapping[int, tuple[int, int]], position: Any, name: str
) -> dict[int, int]:
    """Convert a position to offsets, for the partitions that it applies to."""
    if position == "earliest":
        return {partition: first for partition, (first, _) in bounds.items()}
    if position == "latest":
        return {partition: end for partition, (_, end) in bounds.items()}
    if isinstance(position, datetime | timedelta):
        return topics.offsets_for_time(topic, list(bounds), timestamp_of(position, name))
    if isinstance(position, Mapping):
        for partition in position:
            topic.log_id(partition)  # raises UnknownPartitionError
        return {partition: _offset(offset, name) for partition, offset in position.items() if partition in bounds}
    if len(bounds) != 1 and type(position) is int:
        raise ConfigError(
            f"{name}={position!r} is an offset, and topic {topic.name!r} has {topic.partition_count} partitions: "
            f"specify a partition, or pass {{partition: offset}}"
        )
    return {partition: _offset(position, name) for partition in bounds}


def _offset(offset: Any, name: str) -> int:
    if type(offset) is not int or not 0 <= offset <= MAX_OFFSET:
        raise ConfigError(
            f"{name}={offset!r} is not valid: pass 'earliest', 'latest', an offset, a mapping of partition to offset, "
            "an aware datetime, or a timedelta before now"
        )
    return offset


def timestamp_of(position: datetime | timedelta, name: str) -> int:
    """Return a time, or an interval before now, in milliseconds since the Unix epoch. `name` is for errors."""
    if isinstance(position, timedelta):
        return clock.now_ms() - int(position.total_seconds() * 1000)
    if position.tzinfo is None:
        raise ConfigError(f"{name}={position!r} has no time zone: pass an aware datetime, such as datetime.now(UTC)")
    return -((EPOCH - position) // timedelta(milliseconds=1))

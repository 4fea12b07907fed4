"""Turns the `start` and `until` arguments of reads into offsets, and opens readers for them.

A read stays between the log start offset of a partition and its end offset, or its last stable offset. To miss no key,
a reader that compaction overtakes moves its end past the replacement (`kafkalite.backend.catch_up`).
"""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

from kafkalite.backend.catch_up import CatchUpReader
from kafkalite.backend.protocols import Backend, Range, Reader, Source, Topics
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX
from kafkalite.errors import ConfigError, OffsetOutOfRangeError
from kafkalite.model import EPOCH, Position, Until
from kafkalite.system import clock
from kafkalite.system.wakeup import Wait

MAX_OFFSET: Final = 2**63 - 1
_new_tuple: Final = tuple.__new__
"""Creates a named tuple without the cost of its constructor."""


def open_reader(backend: Backend, sources: Sequence[Source], until: Until, wait: Wait | None) -> Reader:
    """Return a reader of sources whose ranges were resolved from `until`."""
    if until is not None:
        # A program that polls for news finds most partitions unchanged, and those need no reader.
        sources = [_without_empty_ranges(source) for source in sources]

    reader = backend.reader(sources, follow=until is None, wait=wait)
    if until == "end":
        return catching_up(backend, reader, sources, wait)
    return reader


def _without_empty_ranges(source: Source) -> Source:
    return source._replace(ranges=[offsets for offsets in source.ranges if offsets.start != offsets.end])


def catching_up(
    backend: Backend, reader: Reader, sources: Sequence[Source], wait: Wait | None, max_records: int = INT64_MAX
) -> Reader:
    """Wrap a reader of these sources, so that it continues past their ends if compaction overtakes it.

    `max_records` limits the records of each partition.
    """
    reopen = partial(backend.reader, follow=False, wait=wait)
    return CatchUpReader(backend.topics, reader, sources, reopen, max_records)


def resolve_range(
    topic: TopicState, bounds: Mapping[int, tuple[int, int]], start: Position, until: Until, topics: Topics
) -> list[Range]:
    """Return the offsets to read in each partition of `bounds`. Raises `ConfigError`, `OffsetOutOfRangeError`.

    A read with an end selects its records by time afterward (`api.periods`), so it may begin before a time in `start`.
    """
    if isinstance(start, datetime | timedelta):
        starts = topics.offsets_for_time(topic, list(bounds), timestamp_of(start, "start"), is_exact=until is None)
    else:
        starts = _resolve_position(topic, bounds, start, "start")
    if len(starts) < len(bounds):
        starts = {partition: starts.get(partition, log_start) for partition, (log_start, _) in bounds.items()}

    # A partition is read to its current end, unless `until` has another offset for it. With None, it has no end.
    ends = {} if until is None or until == "end" else _resolve_position(topic, bounds, until, "until")

    ranges = []
    for partition, offset in starts.items():
        log_start, end = bounds[partition]
        range_end = None if until is None else ends.get(partition, end)
        ranges.append(_new_tuple(Range, (partition, offset, range_end)))
        if offset > end:
            # An offset within an open transaction is valid too, so compare it with the high watermark.
            log_start, end = topics.bounds(topic, [partition])[partition]
        if not log_start <= offset <= end:
            raise OffsetOutOfRangeError(
                f"start={offset} is outside of topic {topic.name!r}, partition {partition}, which has "
                f"offsets {log_start} to {end}: start within them, or from 'earliest' or 'latest'"
            )
    return ranges


def _resolve_position(
    topic: TopicState, bounds: Mapping[int, tuple[int, int]], position: Any, name: str
) -> dict[int, int]:
    """Convert the argument `name` to an offset for each partition in `bounds`. A mapping may omit partitions."""
    if position == "earliest":
        return {partition: log_start for partition, (log_start, _) in bounds.items()}
    if position == "latest":
        return {partition: end for partition, (_, end) in bounds.items()}

    if isinstance(position, Mapping):
        for partition in position:
            if type(partition) is not int or partition not in bounds:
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

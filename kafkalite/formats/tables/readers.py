"""The part of the public API that tables are read through. Keys and values are raw bytes."""

from collections.abc import Iterator, Sequence
from typing import Final, Protocol

from kafkalite.formats.records.native import HeaderTuple
from kafkalite.model import Position, Until

MAX_OFFSET: Final = 2**63 - 1
"""As `until`, this reads to the end that a partition has when the reader gets there."""


class RawBatch(Protocol):
    """A `RecordBatch`."""

    @property
    def partition(self) -> int: ...
    @property
    def offsets(self) -> Sequence[int]: ...
    @property
    def timestamps_ms(self) -> Sequence[int]: ...
    @property
    def keys(self) -> Sequence[bytes | None]: ...
    @property
    def values(self) -> Sequence[bytes | None]: ...
    @property
    def headers(self) -> Sequence[HeaderTuple]: ...


class TopicReader(Protocol):
    """A `Topic` without serdes."""

    def batches(
        self, partition: int | None = None, *, start: Position, until: Until, timeout: float | None = None
    ) -> Iterator[RawBatch]: ...
    def beginning_offsets(self) -> dict[int, int]: ...
    def end_offsets(self) -> dict[int, int]: ...


class StoreReader(Protocol):
    """A `Store`."""

    def topic(self, name: str, *, create: bool) -> TopicReader: ...


def offset_ranges(topic: TopicReader) -> dict[int, range]:
    """Return each partition's offsets, from the log start offset to the last stable offset."""
    starts = topic.beginning_offsets()
    ends = topic.end_offsets()
    return {partition: range(start, max(start, ends.get(partition, 0))) for partition, start in starts.items()}


def read_ranges(topic: TopicReader, ranges: dict[int, range]) -> Iterator[RawBatch]:
    """Read these offsets of each partition."""
    starts = {partition: offsets.start for partition, offsets in ranges.items() if offsets}
    if not starts:
        return iter(())
    return topic.batches(start=starts, until={partition: ranges[partition].stop for partition in starts})

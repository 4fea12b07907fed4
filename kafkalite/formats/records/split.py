"""Splitting a batch: by size, or among the partitions of a topic that has more of them than when the batch was made.

A record with a key goes where the key belongs. A record without one stays in the partition that it was in.
"""

from bisect import bisect_left
from collections.abc import Container, Sequence
from typing import NamedTuple

from kafkalite.formats.records import compression, limits, native
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CODEC_BITS, LOG_APPEND_TIME, Envelope, SealedBatch, codec_of
from kafkalite.formats.records.partitioner import KeyPartitions


class Part(NamedTuple):
    """The records of a batch that go to one partition, as a new batch, with their original offsets."""

    partition: int
    batch: SealedBatch
    offsets: Sequence[int]


def split(
    batch: SealedBatch,
    partition: int,
    partitions: KeyPartitions,
    *,
    base_offset: int = 0,
    start: int = 0,
    left_out: Container[bytes | None] = (),
) -> list[Part]:
    """Return the parts of a batch of a partition, without records before offset `start`, and without those of the keys
    `left_out`. Raises `CorruptRecordError`.
    """
    envelope, columns = opened(batch, base_offset)
    places: dict[int, list[int]] = {}
    for place in range(bisect_left(columns.offsets, start), len(columns.offsets)):
        key = columns.keys[place]
        if key not in left_out:
            places.setdefault(partition if key is None else partitions[key], []).append(place)
    if [*map(len, places.values())] == [batch.last_offset_delta + 1]:
        return [Part(number, batch, columns.offsets) for number in places]
    return [
        Part(number, _sealed(envelope, native.pick(columns, chosen)), [columns.offsets[place] for place in chosen])
        for number, chosen in places.items()
    ]


def fitted(batch: SealedBatch, max_record_bytes: int, *, decompress: bool = False) -> list[SealedBatch]:
    """Return a batch's records, in order, as batches that a server accepts for a topic with this limit."""
    if decompress and codec_of(batch):
        envelope, columns = opened(batch, 0)
        batch = _sealed(envelope._replace(attributes=envelope.attributes & ~CODEC_BITS), columns)
    if limits.fits(batch.count, len(batch.payload), max_record_bytes):
        return [batch]
    envelope, columns = opened(batch, 0)
    length = max(1, batch.count * max_record_bytes // len(batch.payload))
    runs = (native.pick(columns, range(at, min(at + length, batch.count))) for at in range(0, batch.count, length))
    return [part for run in runs for part in fitted(_sealed(envelope, run), max_record_bytes)]


def _sealed(envelope: Envelope, columns: native.Columns) -> SealedBatch:
    first = columns.timestamps_ms[0] if min(columns.timestamps_ms) >= 0 else 0  # deltas must fit into 64 bits
    return native.encode(
        columns.values,
        keys=columns.keys if any(key is not None for key in columns.keys) else None,
        base_timestamp=first,
        timestamp_deltas=[stamp - first for stamp in columns.timestamps_ms],
        headers=columns.headers if any(columns.headers) else None,
        codec=compression.ZSTD if envelope.codec else compression.NONE,
        attributes=envelope.attributes & LOG_APPEND_TIME,
        append_time_ms=envelope.max_timestamp,
    )

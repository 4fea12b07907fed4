"""Splitting a batch by size: to fit a server's limit, or so that a lookup by key has little to read and decode."""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate, pairwise
from typing import Final

from kafkalite.config import KIB
from kafkalite.formats.records import compression, limits, native
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import (
    CODEC_BITS,
    DELETE_HORIZON,
    LOG_APPEND_TIME,
    NO_TIMESTAMPS,
    Envelope,
    SealedBatch,
    codec_of,
)

LOOKUP_BATCH_BYTES: Final = 4 * KIB
LOOKUP_BATCH_RECORDS: Final = 128
"""The limits of a batch in a topic with a key index, before compression. A larger record is a batch of its own."""
_FRAMING_BYTES: Final = 4
"""What the native format usually adds to a record's key and value."""


def may_be_large(offset_count: int, size: int) -> bool:
    """Return whether a stored batch may be too large for lookups, judging by its offsets and its stored size."""
    if offset_count > LOOKUP_BATCH_RECORDS:
        return True
    return offset_count > 1 and size > 2 * LOOKUP_BATCH_BYTES


def split_for_lookups(envelope: Envelope, columns: native.Columns) -> list[SealedBatch]:
    """Return a batch as consecutive small ones, which cover the same offsets. Return none if it is small already."""
    bounds = [0, *_ends_of_parts(columns)]
    if len(bounds) <= 2:
        return []

    # Offsets without a record belong to the part before them.
    inner_offsets = [columns.offsets[bound] for bound in bounds[1:-1]]
    offset_ranges = pairwise([envelope.base_offset, *inner_offsets, envelope.last_offset + 1])
    offsets, timestamps_ms, keys, values, headers = columns

    parts = []
    for (start, end), (first_offset, end_offset) in zip(pairwise(bounds), offset_ranges, strict=True):
        records = native.Columns(
            offsets[start:end], timestamps_ms[start:end], keys[start:end], values[start:end], headers[start:end]
        )
        parts.append(_sealed_part(envelope, records, first_offset, end_offset))
    return parts


def _ends_of_parts(columns: native.Columns) -> Iterator[int]:
    """Yield the index after the last record of each part."""
    if any(columns.headers):
        record_sizes = map(limits.record_size, columns.keys, columns.values, columns.headers, strict=False)
        sizes = [size + _FRAMING_BYTES for size in record_sizes]
    else:
        records = zip(columns.keys, columns.values, strict=True)
        sizes = [len(key or b"") + len(value or b"") + _FRAMING_BYTES for key, value in records]
    bytes_before = list(accumulate(sizes, initial=0))

    start = 0
    while start < len(sizes):
        end = bisect_right(bytes_before, bytes_before[start] + LOOKUP_BATCH_BYTES) - 1
        end = min(end, start + LOOKUP_BATCH_RECORDS)
        start = max(end, start + 1)
        yield start


def _sealed_part(whole: Envelope, records: native.Columns, first_offset: int, end_offset: int) -> SealedBatch:
    """Return some records of a batch as one with its attributes, for the offsets [first_offset, end_offset)."""
    offsets, timestamps_ms, keys, values, headers = records
    base_timestamp = timestamps_ms[0]
    if whole.attributes & DELETE_HORIZON:
        base_timestamp = whole.base_timestamp  # This is the delete horizon then.
    elif min(timestamps_ms) < 0:
        base_timestamp = 0  # With another base, a record's delta could exceed 64 bits.

    timestamp_deltas = None
    if timestamps_ms.count(base_timestamp) < len(timestamps_ms):
        timestamp_deltas = [timestamp - base_timestamp for timestamp in timestamps_ms]
    offset_deltas = None
    if len(offsets) < end_offset - first_offset:
        offset_deltas = [offset - first_offset for offset in offsets]

    return native.encode(
        values,
        keys=keys if keys.count(None) < len(keys) else None,
        base_timestamp=base_timestamp,
        timestamp_deltas=timestamp_deltas,
        headers=headers if any(headers) else None,
        offset_deltas=offset_deltas,
        codec=compression.ZSTD if whole.codec else compression.NONE,
        attributes=whole.attributes & (LOG_APPEND_TIME | DELETE_HORIZON | NO_TIMESTAMPS),
        last_offset_delta=end_offset - first_offset - 1,
        append_time_ms=whole.max_timestamp,
    )


def split_to_fit(batch: SealedBatch, max_record_bytes: int, *, decompress: bool = False) -> list[SealedBatch]:
    """Return a batch's records, in order, as batches that a server accepts for a topic with this limit."""
    if decompress and codec_of(batch):
        envelope, columns = opened(batch, 0)
        batch = sealed_like(envelope._replace(attributes=envelope.attributes & ~CODEC_BITS), columns)
    if limits.fits(batch.count, len(batch.payload), max_record_bytes):
        return [batch]

    # Estimate the records in a part from their average size. A part that is still too large is split again.
    envelope, columns = opened(batch, 0)
    part_length = max(1, batch.count * max_record_bytes // len(batch.payload))
    parts = []
    for start in range(0, batch.count, part_length):
        records = native.pick(columns, range(start, min(start + part_length, batch.count)))
        parts += split_to_fit(sealed_like(envelope, records), max_record_bytes)
    return parts


def sealed_like(envelope: Envelope, columns: native.Columns) -> SealedBatch:
    """Return records as a native batch with the timestamp type of another, compressed if that one is."""
    base_timestamp = columns.timestamps_ms[0]
    if min(columns.timestamps_ms) < 0:
        base_timestamp = 0  # so that the deltas fit into 64 bits
    return native.encode(
        columns.values,
        keys=columns.keys if any(key is not None for key in columns.keys) else None,
        base_timestamp=base_timestamp,
        timestamp_deltas=[timestamp - base_timestamp for timestamp in columns.timestamps_ms],
        headers=columns.headers if any(columns.headers) else None,
        codec=compression.ZSTD if envelope.codec else compression.NONE,
        attributes=envelope.attributes & LOG_APPEND_TIME,
        append_time_ms=envelope.max_timestamp,
    )

"""Splitting a batch by size."""

from kafkalite.formats.records import compression, limits, native
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CODEC_BITS, LOG_APPEND_TIME, Envelope, SealedBatch, codec_of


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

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
    envelope, columns = opened(batch, 0)
    length = max(1, batch.count * max_record_bytes // len(batch.payload))
    runs = (native.pick(columns, range(at, min(at + length, batch.count))) for at in range(0, batch.count, length))
    return [part for run in runs for part in split_to_fit(sealed_like(envelope, run), max_record_bytes)]


def sealed_like(envelope: Envelope, columns: native.Columns) -> SealedBatch:
    """Return records as a native batch with the timestamp type of another, compressed if that one is."""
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

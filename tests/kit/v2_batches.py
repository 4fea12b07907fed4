"""Builds batches in Kafka's v2 format, as its clients send them."""

from collections.abc import Sequence

from kafkalite.formats.records import compression
from kafkalite.formats.records.envelope import MAGIC_V2, SealedBatch, seal
from kafkalite.formats.records.kafka_v2 import pack
from kafkalite.formats.records.native import HeaderTuple


def encode(
    values: Sequence[bytes | None],
    *,
    keys: Sequence[bytes | None] | None = None,
    base_timestamp: int,
    timestamp_deltas: Sequence[int] | None = None,
    headers: Sequence[HeaderTuple | None] | None = None,
    offset_deltas: Sequence[int] | None = None,
    codec: int = compression.NONE,
    attributes: int = 0,
    producer_id: int = -1,
    producer_epoch: int = -1,
    base_sequence: int = -1,
    last_offset_delta: int | None = None,
) -> SealedBatch:
    """Pack and seal records given as columns, as `native.encode` does; the checksum needs the `wire` extra.

    Raises `SerializationError` when a header's name is not valid text or a delta needs more than 64 bits.
    """
    if offset_deltas and last_offset_delta is None:
        last_offset_delta = offset_deltas[-1]
    max_timestamp_delta = max(timestamp_deltas) if timestamp_deltas else 0

    payload = pack(values, keys, timestamp_deltas, headers, offset_deltas)
    if codec:
        payload = compression.compress(codec, payload)

    return seal(
        payload,
        count=len(values),
        base_timestamp=base_timestamp,
        max_timestamp=base_timestamp + max_timestamp_delta,
        attributes=attributes | codec,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        base_sequence=base_sequence,
        last_offset_delta=last_offset_delta,
        magic=MAGIC_V2,
    )

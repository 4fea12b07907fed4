"""Control records: the markers that end a transaction over the wire, in Kafka's schemas (KIP-98).

A control batch has the bits CONTROL and TRANSACTIONAL, the producer id and epoch of the transaction that it ends (with
the bit NEXT_EPOCH, the epoch after that), and one record, big-endian:

    key      int16 version, 0     int16 type: 0 abort, 1 commit
    value    int16 version, 0     int32 coordinator epoch

It occupies an offset, and users never see it. A later version may only add fields at the end, so bytes after the known
fields are ignored. An unknown type is returned as its number, and the reader skips it.
"""

import struct
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, native
from kafkalite.formats.records.envelope import CONTROL, NEXT_EPOCH, TRANSACTIONAL, Envelope, SealedBatch

KEY: Final = Struct(">hh")
VALUE: Final = Struct(">hi")
VERSION: Final = 0
ABORT: Final = 0
COMMIT: Final = 1
MARKER_SIZE: Final = 81
"""The bytes of every batch that `encode` returns. A damaged batch of another size was not a marker."""


class Marker(NamedTuple):
    """A decoded control record; `coordinator_epoch` is -1 for a type other than `ABORT` and `COMMIT`."""

    type: int
    coordinator_epoch: int


def encode(
    kind: int, *, producer_id: int, producer_epoch: int, coordinator_epoch: int, timestamp_ms: int, fences: bool = False
) -> SealedBatch:
    """Return the sealed batch of one marker, `ABORT` or `COMMIT`. One that `fences` gets the next epoch."""
    assert kind in (ABORT, COMMIT)
    attributes = CONTROL | TRANSACTIONAL
    if fences:
        attributes |= NEXT_EPOCH
        producer_epoch += 1

    return native.encode(
        [VALUE.pack(VERSION, coordinator_epoch)],
        keys=[KEY.pack(VERSION, kind)],
        base_timestamp=timestamp_ms,
        attributes=attributes,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
    )


def decode(envelope: Envelope, payload: bytes | memoryview) -> Marker:
    """Return the marker of a control batch, native or v2; raises `CorruptRecordError` for anything else."""
    columns = batch.columns(envelope, payload)
    if not envelope.is_control or len(columns.keys) != 1:
        raise CorruptRecordError(
            f"the batch at offset {envelope.base_offset} is not a control batch of one record: attributes "
            f"{envelope.attributes:#x}, {len(columns.keys)} records"
        )

    key = columns.keys[0] or b""
    value = columns.values[0] or b""
    value_version = VERSION
    epoch = -1
    try:
        version, kind = KEY.unpack_from(key)
        if kind in (ABORT, COMMIT):
            value_version, epoch = VALUE.unpack_from(value)
    except struct.error as error:
        raise _unreadable(envelope, key, value) from error
    if version < VERSION or value_version < VERSION:
        raise _unreadable(envelope, key, value)
    return Marker(kind, epoch)


def _unreadable(envelope: Envelope, key: bytes, value: bytes) -> CorruptRecordError:
    return CorruptRecordError(
        f"the control record at offset {envelope.base_offset} is not a transaction marker: key {key[:16].hex()}, "
        f"value {value[:16].hex()}"
    )

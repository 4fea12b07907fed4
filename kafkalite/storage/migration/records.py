"""Converts the internal records that format 1 stored in another form. All other batches stay as they are.

log 0  a topic `unfinished-copy.ID`, which an interrupted repartition or copy left hidden, is deleted
       a topic loses the fields "former" and "base", its logs before a repartition and its first offset after it
log 4  a scheduled record gets its id: its due time, and the number that makes its key unique
"""

import re
from collections.abc import Callable
from typing import Final

import msgpack

from kafkalite.backend import scheduled
from kafkalite.formats.records import batch, native
from kafkalite.formats.records.envelope import parse, sealed
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.internal_logs import DELAYED_LOG
from kafkalite.storage.journal import frame
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch

_UNFINISHED_COPY: Final = re.compile(r"unfinished-copy\.[0-9a-f]{32}(\.\d+)?")


def _convert_fact(key: bytes, value: bytes) -> bytes | None:
    kind, *arguments = msgpack.unpackb(key)
    if kind != "topic":
        return value
    (name,) = arguments
    if _UNFINISHED_COPY.fullmatch(name):
        return None

    topic = msgpack.unpackb(value)
    topic.pop("former", None)
    topic.pop("base", None)
    packed_topic: bytes = msgpack.packb(topic)
    return packed_topic


def _convert_delayed(key: bytes, value: bytes) -> bytes:
    if not key.startswith(b"s"):
        return value  # This is a share group's retry.

    due_ms, number = scheduled.SUFFIX.unpack(key[-scheduled.SUFFIX.size :])
    packed_record: bytes = msgpack.packb([*msgpack.unpackb(value), scheduled.id_from(due_ms, number)])
    return packed_record


_CONVERTERS: Final[dict[int, Callable[[bytes, bytes], bytes | None]]] = {
    CATALOG_LOG: _convert_fact,
    DELAYED_LOG: _convert_delayed,
}
"""For each log that has changed, the function that returns a record's new value from its key and its old value."""


def converted(old_frame: Frame) -> SalvagedBatch:
    """Return a frame's batch for the new journal, with the same offsets."""
    envelope = parse(old_frame.batch)
    new_batch = sealed(envelope, old_frame.batch)

    convert = _CONVERTERS.get(old_frame.log_id)
    if convert is not None and envelope.count:
        _, columns = batch.decode(old_frame.batch)
        records = zip(columns.keys, columns.values, strict=True)
        values = [convert(key, value) if key and value else value for key, value in records]
        has_gaps = envelope.count <= envelope.last_offset_delta
        new_batch = native.encode(
            values,
            keys=columns.keys,
            base_timestamp=envelope.base_timestamp,
            timestamp_deltas=[timestamp_ms - envelope.base_timestamp for timestamp_ms in columns.timestamps_ms],
            offset_deltas=[offset - envelope.base_offset for offset in columns.offsets] if has_gaps else None,
            attributes=envelope.attributes,
            last_offset_delta=envelope.last_offset_delta,
        )

    flags = old_frame.flags & frame.RELOCATED
    return SalvagedBatch(old_frame.log_id, envelope.base_offset, envelope.leader_epoch, new_batch, flags)

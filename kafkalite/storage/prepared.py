"""What a commit needs from the records of its batches. It is decoded before WRITE is acquired.

Only a topic with a key index or a limit on old timestamps needs any, and scheduled records. Code under WRITE decodes a
batch itself if it is small, or if the topic's settings have changed in the meantime.

A lookup by key reads its record's whole batch. So a large native batch for a topic with a key index is stored as small
parts, whoever has written it. A batch in Kafka's format stays as it is, so that a fetch need not convert it.
"""

from collections.abc import Sequence
from typing import Final

import msgpack

from kafkalite.backend.operation import Append, Prepared
from kafkalite.backend.topic_state import TopicState
from kafkalite.config import INT64_MAX, KIB
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CODEC_BITS, MAGIC_NATIVE, SealedBatch, with_producer
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.formats.records.split import split_for_lookups
from kafkalite.storage import append_rules
from kafkalite.storage.index import key_index

SMALL_BYTES: Final = 4 * KIB
"""An uncompressed payload up to this size takes less than a millisecond to decode."""


def prepare_all(appends: Sequence[Append]) -> Sequence[Append]:
    """Return the appends with `Append.prepared`, where that saves time under WRITE.

    If any batch is large or compressed, all pass through `prepare`. Otherwise none does.
    """
    for append in appends:
        batch = append.batch
        low_attribute_bits = batch.fields[1]
        if len(batch.payload) > SMALL_BYTES or low_attribute_bits & CODEC_BITS:
            return list(map(prepare, appends))
    return appends


def prepare(append: Append) -> Append:
    """Return an append with `Append.prepared`, if its commit needs the records."""
    log_id, batch, topic, _, schedule_ids, prepared = append
    if topic is None or prepared is not None:
        return append

    # `opened` decodes a batch into columns. Its offsets start at 0, and the commit shifts the key index's entries.
    if schedule_ids:
        _, columns = opened(batch)
        prepared = Prepared(columns.timestamps_ms, scheduled=_scheduled_values(topic, append, columns))
    elif topic.settings["key_index"]:
        may_split = batch.magic == MAGIC_NATIVE and batch.count > 1
        envelope, columns = opened(batch, with_headers=may_split)
        parts = split_for_lookups(envelope, columns) if may_split else ()
        prepared = Prepared(columns.timestamps_ms, key_index.by_row(log_id, [columns]), parts=parts)
    elif topic.settings[append_rules.BEFORE] < INT64_MAX:
        # A limit on old timestamps needs the batch's minimum, which its header does not have.
        _, columns = opened(batch, with_headers=False)
        prepared = Prepared(columns.timestamps_ms)
    else:
        return append
    return append._replace(prepared=prepared)


def _scheduled_values(topic: TopicState, append: Append, columns: Columns) -> list[bytes]:
    """Return each record as the log of delayed records stores it: the fields of `Scheduled`, and its schedule id."""
    partition = topic.log_ids.index(append.log_id)
    key_partitions = KeyPartitions(topic.partition_count)
    pack = msgpack.Packer().pack

    packed_records = []
    _, timestamps_ms, keys, values, header_column = columns
    records = zip(timestamps_ms, keys, values, header_column, append.schedule_ids, strict=True)
    for timestamp_ms, key, value, headers, schedule_id in records:
        # A record without a stored partition follows its key if the topic has other partitions when it is due.
        follows_key = key is not None and key_partitions[key] == partition
        stored_partition = None if follows_key else partition
        packed_records.append(pack((stored_partition, timestamp_ms, key, value, headers, schedule_id)))
    return packed_records


def stored_batches(append: Append) -> Sequence[SealedBatch]:
    """Return the batches that the journal gets for an append. Only the first one has the append's producer."""
    batch = append.batch
    if append.prepared is None or not append.prepared.parts:
        return (batch,)

    first_part, *later_parts = append.prepared.parts
    if batch.producer_id >= 0:
        first_part = with_producer(first_part, batch.producer_id, batch.producer_epoch, batch.base_sequence)
    return (first_part, *later_parts)


def stored_bytes(append: Append) -> int:
    """Return about how many bytes a prepared append adds to the journal and the key index."""
    if append.prepared is None or append.topic is None:
        return append.batch.size

    key_rows = append.prepared.keys or {}
    key_index_bytes = sum(len(row_key) + key_index.ENTRY.size * len(entries) for row_key, entries in key_rows.items())
    scheduled_bytes = sum(map(len, append.prepared.scheduled))
    batch_bytes = sum(batch.size for batch in stored_batches(append))
    return batch_bytes + key_index_bytes + scheduled_bytes

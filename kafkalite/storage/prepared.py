"""What a commit needs from the records of its batches. It is decoded before WRITE is acquired.

Only a topic with a key index or a limit on old timestamps needs any, and scheduled records. Code under WRITE decodes a
batch itself if it is small, or if the topic's settings have changed in the meantime.
"""

from collections.abc import Sequence
from typing import Final

import msgpack

from kafkalite.common.operation import Append, Prepared
from kafkalite.common.topic_state import TopicState
from kafkalite.config import INT64_MAX, KIB
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CODEC_BITS
from kafkalite.formats.records.native import Columns
from kafkalite.formats.records.partitioner import KeyPartitions
from kafkalite.storage import append_rules
from kafkalite.storage.index import key_index

SMALL_BYTES: Final = 4 * KIB
"""An uncompressed payload up to this size takes less than a millisecond to decode."""


def prepare_all(appends: Sequence[Append]) -> Sequence[Append]:
    """Return the appends with `Append.prepared`, where that saves time under WRITE."""
    for one in appends:
        if len(one.batch.payload) > SMALL_BYTES or one.batch.fields[1] & CODEC_BITS:
            return list(map(prepare, appends))
    return appends


def prepare(append: Append) -> Append:
    """Return an append with `Append.prepared`, if its commit needs the records."""
    log_id, batch, topic, _, schedule_ids, prepared = append
    if topic is None or prepared is not None:
        return append
    if schedule_ids:
        columns = opened(batch)[1]
        prepared = Prepared(columns.timestamps_ms, scheduled=_scheduled_values(topic, append, columns))
    elif topic.settings["key_index"]:
        columns = opened(batch, with_headers=False)[1]
        prepared = Prepared(columns.timestamps_ms, key_index.by_row(log_id, [columns]))
    elif topic.settings[append_rules.BEFORE] < INT64_MAX:
        prepared = Prepared(opened(batch, with_headers=False)[1].timestamps_ms)
    return append if prepared is None else append._replace(prepared=prepared)


def _scheduled_values(topic: TopicState, append: Append, columns: Columns) -> list[bytes]:
    partition, partitions = topic.log_ids.index(append.log_id), KeyPartitions(topic.partition_count)
    pack = msgpack.Packer().pack
    return [
        pack((None if key is not None and partitions[key] == partition else partition, stamp, key, *others))
        for stamp, key, *others in zip(*columns[1:], append.schedule_ids, strict=True)
    ]


def stored_bytes(append: Append) -> int:
    """Return about how many bytes a prepared append adds to the journal and the key index."""
    if append.prepared is None or append.topic is None:
        return append.batch.size
    _, keys, scheduled, _ = append.prepared
    rows = sum(len(row) + key_index.ENTRY.size * len(some) for row, some in (keys or {}).items())
    return append.batch.size + rows + sum(map(len, scheduled))

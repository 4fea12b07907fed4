"""Finds the offsets that may have records before a time: see `Topics.ranges_before`.

They reach to the first batch with a timestamp well after that time. Beyond it, only late records can be earlier, and
the index knows where those are (`storage.index.zones`).
"""

from collections.abc import Mapping
from itertools import islice
from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records.envelope import parse
from kafkalite.storage import batch_reads
from kafkalite.storage.engine import Engine
from kafkalite.storage.index.zones import MAX_LAG_MS
from kafkalite.storage.snapshot import Snapshot

MAX_CHECKED_BYTES: Final = 4 << 20
MAX_CHECKED_BATCHES: Final = 256
"""A search for a batch that reaches a time gives up at these limits. The read then covers the whole partition."""


def ranges_before(
    engine: Engine, topic: TopicState, starts: Mapping[int, int], timestamp_ms: int
) -> dict[int, list[tuple[int, int]]]:
    """Return ascending ranges for each partition, but omit a partition that must be read to its end."""
    ranges = {}
    for partition, start in starts.items():
        try:
            found = batch_reads.retrying(engine.read, _find, engine, topic, partition, max(0, start), timestamp_ms)
        except CorruptRecordError:
            continue  # The read reports the damage.
        if found is not None:
            ranges[partition] = found
    return ranges


def _find(
    snapshot: Snapshot, engine: Engine, topic: TopicState, partition: int, start: int, timestamp_ms: int
) -> list[tuple[int, int]] | None:
    snapshot.refresh(topic)
    log_id = topic.log_id(partition)
    ordered_end = _end_of_batch_reaching(snapshot, engine, log_id, timestamp_ms + MAX_LAG_MS)
    if ordered_end is None:
        return None

    ranges = snapshot.late_ranges(log_id, max(start, ordered_end), timestamp_ms)
    if start >= ordered_end:
        return ranges
    if ranges and ranges[0][0] == ordered_end:
        _, ordered_end = ranges.pop(0)
    return [(start, ordered_end), *ranges]


def _end_of_batch_reaching(snapshot: Snapshot, engine: Engine, log_id: int, timestamp_ms: int) -> int | None:
    """Return the offset after the first batch that has a record with at least this timestamp, or None."""
    first_row = snapshot.first_batch_since(log_id, timestamp_ms, snapshot.high_watermark(log_id))
    if first_row is None:
        return None

    # After a removal or a split, a row's timestamp is only an upper bound. So is that of a partly removed batch.
    log_start = snapshot.log_start_offset(log_id)
    size = 0
    for row in islice(snapshot.batches(log_id, first_row.last_offset), MAX_CHECKED_BATCHES):
        if size > MAX_CHECKED_BYTES or not snapshot.is_published(row):
            break
        header = parse(batch_reads.read(engine.journal, log_id, row))
        if header.count and header.base_offset >= log_start and header.max_timestamp >= timestamp_ms:
            return row.last_offset + 1
        size += row.length
    return None

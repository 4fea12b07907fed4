"""Retention: which records a topic no longer has to keep.

Two functions over index rows decide that: `expired` for `retention_ms`, and `exceeding` for `retention_bytes`.
`apply_retention` then raises the log start offsets.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

import msgpack

from kafkalite.common.topic_state import TopicState
from kafkalite.errors import CorruptRecordError, UnsupportedError
from kafkalite.formats.records import batch
from kafkalite.formats.records.envelope import parse
from kafkalite.formats.records.native import Columns
from kafkalite.storage.cleaner import published
from kafkalite.storage.cleaner.log_start import remove_before
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

LOGS_PER_STEP: Final = 100
LOOKAHEAD_ROWS: Final = 10
"""How many later rows to inspect to determine a batch's age."""


def expired(
    rows: Iterable[BatchRow],
    oldest_ms: int,
    timestamp_of: Callable[[BatchRow], int],
    records_of: Callable[[BatchRow], Columns | None] = lambda _: None,
) -> int | None:
    """Return the end offset of a log's leading records that are all older than `oldest_ms`; None if there are none.

    The maximum timestamp of a batch decides. A row has the maximum timestamp of its log so far, which may come from
    an earlier batch. Then `timestamp_of` returns the batch's own. Compaction joins old and new records, so a batch that
    is not old enough still loses its first records if `records_of` returns them.
    """
    end = None
    for row in rows:
        if row.max_timestamp < oldest_ms or timestamp_of(row) < oldest_ms:
            end = row.last_offset + 1
            continue
        records = records_of(row)
        if records is None:
            return end
        for offset, timestamp_ms in zip(records.offsets, records.timestamps_ms, strict=True):
            if not 0 <= timestamp_ms < oldest_ms:
                return end
            end = offset + 1
    return end


def exceeding(rows: Iterable[BatchRow], max_bytes: int) -> int | None:
    """Return the end of the batches that can be removed so that `max_bytes` are left; `rows` begin with the last
    batch.

    None if no batch can be removed.
    """
    kept = 0
    for row in rows:
        if kept >= max_bytes:
            return row.last_offset + 1
        kept += row.length
    return None


class CleanableTopic(NamedTuple):
    """A topic with a retention or compaction."""

    name: str
    log_ids: Sequence[int]
    settings: Mapping[str, Any]

    @property
    def is_compacted(self) -> bool:
        return "compact" in self.settings["cleanup_policy"]

    @property
    def retention(self) -> tuple[int, int]:
        """Milliseconds and bytes; -1 for no limit."""
        if "delete" not in self.settings["cleanup_policy"]:
            return -1, -1
        return self.settings["retention_ms"], self.settings["retention_bytes"]


def apply_retention(engine: Engine, topic: CleanableTopic) -> tuple[dict[int, int], int]:
    """Remove a topic's expired records; return the new log start offsets and the number of records removed."""
    starts: dict[int, int] = {}
    retention_ms, retention_bytes = topic.retention
    if retention_ms < 0 and retention_bytes < 0:
        return starts, 0
    for partition, log_id in enumerate(topic.log_ids):
        ends: list[int | None] = []
        if retention_ms >= 0:
            oldest_ms = clock.now_ms() - retention_ms
            rows, timestamp_of = published.forward(engine, log_id), partial(_timestamp_of, engine, log_id)
            ends.append(expired(rows, oldest_ms, timestamp_of, partial(_records_of, engine, log_id, topic)))
        if retention_bytes >= 0:
            ends.append(exceeding(published.backward(engine, log_id), retention_bytes))
        end = max((end for end in ends if end is not None), default=None)
        if end is not None:
            starts[partition] = end
    by_log = [(topic.log_ids[partition], start) for partition, start in starts.items()]
    parts = range(0, len(by_log), LOGS_PER_STEP)
    return starts, sum(remove_before(engine, dict(by_log[first : first + LOGS_PER_STEP])) for first in parts)


def cleanable_topics(engine: Engine) -> Iterator[CleanableTopic]:
    """Yield the topics that do not keep everything."""
    for key, value in published.table(engine, index.TOPICS):
        topic = TopicState(key[1:].decode(), msgpack.unpackb(value), -1)
        found = CleanableTopic(topic.name, topic.log_ids, topic.settings)
        if found.is_compacted or max(found.retention) >= 0:
            yield found


def _timestamp_of(engine: Engine, log_id: int, row: BatchRow) -> int:
    """Return a batch's own maximum timestamp. For a damaged batch, the one in its row."""
    try:
        return parse(published.read(engine, log_id, row)).max_timestamp
    except CorruptRecordError:
        return row.max_timestamp


def _records_of(engine: Engine, log_id: int, topic: CleanableTopic, row: BatchRow) -> Columns | None:
    """Return the records of a batch that compaction has joined, or could join; None for any other batch."""
    if not (topic.is_compacted or row.is_copy):
        return None
    try:
        envelope, columns = batch.decode(published.read(engine, log_id, row))
    except (CorruptRecordError, UnsupportedError):
        return None
    return None if envelope.is_control else columns

"""The cleaner's scans of the index, above all of published batches.

Rows are read in chunks, each in a snapshot of its own, because a long snapshot makes the index grow. No snapshot is
open while the caller has a row, so it may write in between.

In the ledger, `CHANGED` has a row for each log that the cleaner has yet to process. `DUE` has the logs in which it will
have work, sorted by the time of that work.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, islice, repeat, starmap
from typing import Final

from kafkalite.backend.topic_state import TopicState
from kafkalite.storage import batch_reads
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

ROWS_PER_CHUNK: Final = 500
FIRST_CHUNK_SIZES: Final = (4, 32)
"""A scan begins with small chunks, because its first rows often suffice."""


def table(engine: Engine, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a table, or of the part with this prefix, from the key `start` on."""
    for chunk_size in _chunk_sizes():
        with engine.reading, engine.snapshot() as transaction:
            rows = list(islice(index.rows(transaction, prefix, start), chunk_size))
        yield from rows

        if len(rows) < chunk_size:
            return
        last_key, _ = rows[-1]
        start = last_key + b"\0"


def segment_sizes(engine: Engine) -> dict[int, int]:
    """Return the size of each segment by its number, in ascending order."""
    return {index.segment_number(key): index.segment_size(value) for key, value in table(engine, index.SEGMENTS)}


def changed(engine: Engine) -> Iterator[int]:
    """Yield the logs that have changed since the cleaner last processed them."""
    return (index.log_id_of(key) for key, _ in table(engine, ledger.CHANGED))


def due(engine: Engine) -> Iterator[int]:
    """Yield the logs in which the cleaner has work now."""
    return _due_by(engine, clock.now_ms())


def _due_by(engine: Engine, time_ms: int) -> Iterator[int]:
    for key, _ in table(engine, ledger.DUE):
        _, due_ms, log_id = ledger.DUE_KEY.unpack(key)
        if due_ms > time_ms:
            return
        yield log_id


def owned(engine: Engine, log_ids: Iterable[int]) -> Iterator[tuple[TopicState, int]]:
    """Yield (topic, log id) for each of these logs that belongs to a topic."""
    topic = None
    for log_id in log_ids:
        if topic is None or not topic.has_log(log_id):
            topic = engine.read_index(ledger.owner, log_id)
        if topic is not None:
            yield topic, log_id


def _chunk_sizes() -> Iterator[int]:
    return chain(FIRST_CHUNK_SIZES, repeat(ROWS_PER_CHUNK))


def forward(engine: Engine, log_id: int, offset: int = 0) -> Iterator[BatchRow]:
    """Yield the published batches of a log, from its start or a later offset on."""
    for chunk_size in _chunk_sizes():
        with engine.reading, engine.snapshot() as transaction:
            published = engine.index.visible_positions(transaction).published
            log_start, _ = index.log_bounds(transaction, log_id)
            rows = list(islice(index.batches(transaction, log_id, max(offset, log_start)), chunk_size))
        # The cleaner's copy is visible at any position, because the batches that it replaces were published.
        yield from (row for row in rows if row.position < published or row.is_copy)

        if len(rows) < chunk_size:
            return
        offset = rows[-1].last_offset + 1


def stored(engine: Engine, log_id: int, offset: int = 0) -> Iterator[BatchRow]:
    """Yield the rows of a log's batches from an offset on, including removed and unpublished ones."""
    prefix = index.LOG_KEY.pack(index.BATCH, log_id)
    start_key = index.BATCH_KEY.pack(index.BATCH, log_id, offset)
    return starmap(index.batch_row, table(engine, prefix, start_key))


def read(engine: Engine, log_id: int, row: BatchRow) -> memoryview:
    """Return the bytes of a batch, verified; raises `CorruptRecordError`."""
    return batch_reads.read(engine.journal, log_id, row)

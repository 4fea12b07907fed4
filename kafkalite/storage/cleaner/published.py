"""Published batches, for the cleaner: looked up a few at a time, so that no snapshot of the index lasts for long."""

from collections.abc import Iterable, Iterator
from itertools import chain, islice, repeat, starmap, takewhile
from typing import Final

from kafkalite.common.topic_state import TopicState
from kafkalite.storage import batch_reads
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index, ledger
from kafkalite.storage.index.index import BatchRow
from kafkalite.system import clock

ROWS_PER_STEP: Final = 500


def table(engine: Engine, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield the rows of a table, or of the part with this prefix, from the key `start` on."""
    for count in _counts():
        with engine.reading, engine.snapshot() as transaction:
            found = list(islice(index.rows(transaction, prefix, start), count))
        yield from found
        if len(found) < count:
            return
        start = found[-1][0] + b"\0"


def segment_sizes(engine: Engine) -> dict[int, int]:
    """Like `index.segment_sizes`, in short snapshots."""
    rows = table(engine, index.SEGMENTS)
    return {index.SEGMENT_KEY.unpack(key)[1]: index.SEGMENT_ROW.unpack(value)[0] for key, value in rows}


def due(engine: Engine) -> Iterator[int]:
    """Yield the logs in which the cleaner has work now."""
    now_ms, rows = clock.now_ms(), (ledger.DUE_KEY.unpack(key) for key, _ in table(engine, ledger.DUE))
    return (log_id for _, _, log_id in takewhile(lambda row: row[1] <= now_ms, rows))


def owned(engine: Engine, log_ids: Iterable[int]) -> Iterator[tuple[TopicState, int]]:
    """Yield those logs that belong to a topic, each after its topic."""
    topic = None
    for log_id in log_ids:
        if topic is None or not topic.has_log(log_id):
            topic = engine.read_index(ledger.owner, log_id)
        if topic is not None:
            yield topic, log_id


def _counts() -> Iterator[int]:
    """Yield how many rows to read at once: few at first, since the first ones often suffice."""
    return chain((4, 32), repeat(ROWS_PER_STEP))


def forward(engine: Engine, log_id: int, offset: int = 0) -> Iterator[BatchRow]:
    """Yield the published batches of a log, from its start or a later offset on."""
    for count in _counts():
        with engine.reading, engine.snapshot() as transaction:
            published = engine.index.visible_positions(transaction).published
            start = max(offset, index.log_bounds(transaction, log_id)[0])
            found = list(islice(index.batches(transaction, log_id, start), count))
        yield from (row for row in found if row.position < published or row.is_copy)
        if len(found) < count:
            return
        offset = found[-1].last_offset + 1


def stored(engine: Engine, log_id: int, offset: int = 0) -> Iterator[BatchRow]:
    """Yield the rows of a log's batches from an offset on, including removed and unpublished ones."""
    first = index.BATCH_KEY.pack(index.BATCH, log_id, offset)
    return starmap(index.batch_row, table(engine, index.LOG_KEY.pack(index.BATCH, log_id), first))


def read(engine: Engine, log_id: int, row: BatchRow) -> memoryview:
    """Return the bytes of a batch, verified; raises `CorruptRecordError`."""
    return batch_reads.read(engine.journal, log_id, row)

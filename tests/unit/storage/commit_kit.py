"""Reads an engine's log, and fills its current segment."""

from kafkalite.backend.operation import Append, Operation
from kafkalite.local.read.log_reader import LogReader
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.frame import HEADER_SIZE
from tests.unit.storage.kit import sized

FORTY = 40.0


def read(engine: Engine, name: str, partition: int = 0) -> list[bytes | None]:
    reader = LogReader(engine, engine.topic(name), partition, 0)
    values: list[bytes | None] = []
    while (fetched := reader.next_batch()) is not None:
        values += fetched.columns.values
    return values


def room(engine: Engine) -> int:
    """Bytes of the segment after the tail, its END frame set aside."""
    positions = engine.index.positions()
    return positions.segment_size - segment.byte_of(positions.tail) - HEADER_SIZE


def fill(engine: Engine, left: int) -> None:
    """Leave about `left` bytes of the segment, another log's records before them, and the next one prepared."""
    if room(engine) < 200_000:
        engine.commit(Operation([Append(9, sized(300_000))]))
    engine.commit(Operation([Append(9, sized(room(engine) - left))]))
    engine.allocator.prepare_ahead()

"""Writes batches and transaction markers as a Kafka client would."""

from collections.abc import Callable

from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import control
from kafkalite.formats.records.envelope import TRANSACTIONAL, SealedBatch
from kafkalite.storage.engine import Engine
from tests.unit.storage.kit import LOG

Encode = Callable[..., SealedBatch]


def put(engine: Engine, batch: SealedBatch) -> None:
    engine.commit(Operation([Append(LOG, batch)]))


class Wire:
    """A producer over the wire, as far as its batches go."""

    def __init__(self, engine: Engine, encode: Encode, producer: int) -> None:
        self._engine = engine
        self._encode = encode
        self._producer = producer
        self._sequence = 0

    def send(self, *data: bytes) -> None:
        sealed = self._encode(
            list(data), base_timestamp=1_000, attributes=TRANSACTIONAL, producer_id=self._producer, producer_epoch=0,
            base_sequence=self._sequence,
        )  # fmt: skip
        self._sequence += len(data)
        put(self._engine, sealed)

    def end(self, kind: int) -> None:
        mark(self._engine, self._producer, kind)


def mark(engine: Engine, producer: int, kind: int) -> None:
    """A marker, as the coordinator appends it."""
    put(engine, control.encode(kind, producer_id=producer, producer_epoch=0, coordinator_epoch=0, timestamp_ms=1_000))

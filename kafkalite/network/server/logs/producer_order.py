"""Keeps an idempotent producer's batches in order after one of them was refused (KIP-98).

A client has up to five batches in flight for a partition. When one is refused, the client sends it again, perhaps split
in two, but the following ones are already on their way. Two things must hold for them:

- None is appended before the refused batch. The store's sequence check ensures that for a producer that it knows. But
  it lets an unknown producer start at any sequence, because it may have forgotten an idle one.
- They get the same error as the refused batch, if that error is retriable. OUT_OF_ORDER_SEQUENCE_NUMBER makes clients
  take a new epoch and resend everything, including a batch that was appended but not acknowledged.

So the server remembers, for each producer and partition, the earliest batch that it has received and not appended.
That batch is a *sequence gap*.
"""

import threading
from dataclasses import dataclass
from typing import Final, NamedTuple

from kafkalite.errors import KafkaliteError, SequenceError
from kafkalite.formats.records.envelope import FIELDS, HEADER_SIZE, MAGIC_V2, PREFIX_SIZE
from kafkalite.storage.index.producers import SEQUENCE_LIMIT, next_sequence
from kafkalite.system import clock

MAX_SEQUENCE_GAPS: Final = 50_000
"""Beyond this many, the oldest gap is forgotten."""
SEQUENCE_GAP_SECONDS: Final = 300.0
"""How long a gap is remembered after its last batch. The client may have filled it through another broker."""
MAGIC_AT: Final = 16
RETRIED_CODES: Final = frozenset({3, 6, 7, 19, 56})
"""Errors after which clients send the same batch again: UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER,
REQUEST_TIMED_OUT, NOT_ENOUGH_REPLICAS and KAFKA_STORAGE_ERROR."""


class Sequenced(NamedTuple):
    """A batch of an idempotent producer. `stream` is the topic, the partition, the producer id and who sent it."""

    stream: tuple[str, int, int, str]
    epoch: int
    sequence: int

    @classmethod
    def of(cls, topic: str, partition: int, batch: bytes | memoryview, principal: str = "") -> "Sequenced | None":
        """Read the header of a batch that may be invalid. Returns None if it names no producer."""
        if len(batch) < HEADER_SIZE or batch[MAGIC_AT] != MAGIC_V2:
            return None
        producer_id, epoch, sequence = FIELDS.unpack_from(batch, PREFIX_SIZE)[4:7]
        stream = topic, partition, producer_id, principal
        return cls(stream, epoch, sequence) if min(producer_id, epoch, sequence) >= 0 else None


@dataclass(slots=True)
class _SequenceGap:
    """A batch that is not appended yet. `retriable` is the type and message of its error, if that is retriable."""

    epoch: int
    sequence: int
    expires: float
    retriable: tuple[type[KafkaliteError], str] | None = None

    def precedes(self, batch: Sequenced) -> bool:
        """Return whether a batch of the same epoch comes after this one. Sequence numbers wrap around."""
        return batch.epoch == self.epoch and 0 < next_sequence(batch.sequence, -self.sequence) <= SEQUENCE_LIMIT // 2


class ProducerOrder:
    """The gaps in the sequences of a server's producers. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._gaps: dict[tuple[str, int, int, str], _SequenceGap] = {}
        """In the order in which they expire."""

    def receive(self, batch: Sequenced) -> bool:
        """Record that a batch has arrived. Returns False if an earlier batch of its producer is not appended yet."""
        with self._lock:
            return not self._gap_up_to(batch).precedes(batch)

    def appended(self, batch: Sequenced) -> None:
        """Record that a batch is in the log."""
        with self._lock:
            self._gaps.pop(batch.stream, None)

    def refused(self, batch: Sequenced, error: KafkaliteError) -> KafkaliteError:
        """Record that a batch was not appended, and return the error to respond with."""
        with self._lock:
            gap = self._gap_up_to(batch)
            if not gap.precedes(batch):
                gap.retriable = (type(error), str(error)) if error.code in RETRIED_CODES else None
            elif gap.retriable is not None and isinstance(error, SequenceError):
                error_class, message = gap.retriable
                return error_class(f"an earlier batch of this producer was refused: {message}")
            return error

    def _gap_up_to(self, batch: Sequenced) -> _SequenceGap:
        """Return the gap that precedes a batch. If there is none, the batch itself becomes the gap."""
        gaps = self._gaps
        now = clock.monotonic()
        while gaps and (len(gaps) >= MAX_SEQUENCE_GAPS or next(iter(gaps.values())).expires <= now):
            del gaps[next(iter(gaps))]

        gap = gaps.pop(batch.stream, None)
        if gap is None or not gap.precedes(batch):
            gap = _SequenceGap(batch.epoch, batch.sequence, now)
        gap.expires = now + SEQUENCE_GAP_SECONDS
        gaps[batch.stream] = gap
        return gap

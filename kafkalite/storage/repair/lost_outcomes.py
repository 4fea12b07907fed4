"""Outcomes of transactions whose markers are lost: how a repaired store treats their records.

The end of a Kafka client's transaction is one commit: a marker for each of its partitions, and the state of its
transactional id. Damage may destroy a marker and leave the records before it. Readers would wait there forever, or
mistake the marker of the producer's next transaction for theirs.

So a batch is in doubt if offsets are lost between it and its producer's next marker. The evidence, in order:

header    A damaged batch's header can show that it was no marker, or whose marker it was, and of which type.
epoch     If a commit bumped the producer's epoch (KIP-890), that epoch had no other transaction.
order     This reads all commits in order, and numbers each producer's transactions. Any other marker of a transaction,
          or the state of its id, tells its outcome. The cleaner's copies are out of order, so they have no number. If
          two states are missing, they may have been an end and a beginning, so the number proves nothing.

Without evidence, a transaction is aborted. One that is still open stays open: its client, or its timeout, ends it.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kafkalite.formats.codec.internal_records import NO_BATCH, NO_TIMESTAMP, TransactionLog, decode
from kafkalite.formats.records import control
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CONTROL, NEXT_EPOCH, TRANSACTIONAL, Envelope, SealedBatch
from kafkalite.storage.internal_logs import TRANSACTION_LOG
from kafkalite.storage.journal import frame

COMPLETE_COMMIT: Final = 4
COMPLETE_ABORT: Final = 5

Outcomes = Mapping[tuple[int, int], bool | None]
"""Whether a batch was committed, by its log and base offset. None, or no entry, if its own marker decides."""


class SalvagedBatch(NamedTuple):
    """A batch for the repaired journal, with its log, offset and leader epoch."""

    log_id: int
    base_offset: int
    leader_epoch: int
    batch: SealedBatch
    flags: int = 0
    """`frame.RELOCATED` if it is the cleaner's copy."""


class Remnant(NamedTuple):
    """What a damaged batch is known to have been: its end offset and, for a marker, its producer and type."""

    end: int
    producer_id: int | None = None
    is_commit: bool = False


Remnants = dict[tuple[int, int], set[Remnant | None]]
"""By log and base offset. Several damaged frames may claim the same offset."""


def remnant_of(header: Envelope, size: int) -> Remnant | None:
    """Identify a damaged batch by its header. Return None if it may have been any marker, or have replaced one."""
    end = header.last_offset + 1
    if size != control.MARKER_SIZE or (not header.is_control and (header.producer_id < 0 or header.base_sequence >= 0)):
        return Remnant(end) if 0 < header.count == end - header.base_offset else None
    fences = bool(header.attributes & NEXT_EPOCH)
    for kind in (control.ABORT, control.COMMIT):  # the type is all that the checksum covers and the header lacks
        marker = control.encode(
            kind, producer_id=header.producer_id, producer_epoch=header.producer_epoch - fences,
            coordinator_epoch=0, timestamp_ms=header.base_timestamp, fences=fences,
        )  # fmt: skip
        if marker.checksum == header.checksum:
            return Remnant(header.base_offset + 1, header.producer_id, kind == control.COMMIT)
    return None


@dataclass(slots=True)
class _Producer:
    """A producer's progress: the number of its transaction, and whether that has ended."""

    number: int = 0
    has_ended: bool = True
    begun: tuple[int, int] | None = None
    """Epoch and start time of the transaction, if the state of its id is known."""
    begins: Mapping[tuple[str | None, int | None], int] = field(default_factory=dict)
    """The open transaction's partitions, if the state of its id is known. None of its batches lies before the offset.
    """
    unconfirmed: int = 0
    """The first transaction that had not ended at the last state of its id."""
    missed: int = 0
    """How many states, of any id, are missing since then."""


class _Seen(NamedTuple):
    """A batch or a marker, with the number and epoch of its transaction. A copy has no number."""

    offset: int
    number: int | None
    epoch: int


class LostOutcomes:
    """Follows the transactions through all commits."""

    def __init__(self) -> None:
        self._producers: dict[int, _Producer] = {}
        self._was_committed: dict[tuple[int, int | None], bool] = {}
        """By producer id and number of the transaction."""
        self._ambiguous: set[tuple[int, int | None]] = set()
        """The producer ids and numbers that may stand for several transactions."""
        self._epoch_outcomes: dict[tuple[int, int], set[bool]] = {}
        """By producer id and epoch, whether each known end was a commit that bumped the epoch."""
        self._undecided: dict[tuple[int, int], list[_Seen]] = {}
        """By log and producer id, the batches without a marker after them so far."""
        self._last_empty: dict[int, int] = {}
        """By log, the offset of the last batch that may be a filler."""
        self._doubted: list[tuple[int, int, _Seen, _Seen | None]] = []
        """Log, producer id, batch and next marker, where a filler may lie between the two."""

    def add(self, commit: Sequence[SalvagedBatch]) -> None:
        """Process the next commit."""
        for one in commit:
            if one.log_id == TRANSACTION_LOG and one.batch.count and not one.flags & frame.RELOCATED:
                _, columns = opened(one.batch)
                for key, value in zip(columns.keys, columns.values, strict=True):
                    state = decode(TRANSACTION_LOG, key, value) if key and value else None
                    if isinstance(state, TransactionLog):
                        self._take_state(state)
                        if producer := self._producers.get(state.producer_id):
                            producer.unconfirmed, producer.missed = producer.number + producer.has_ended, 0
            elif one.log_id == TRANSACTION_LOG:
                self.miss_states(one.batch.last_offset_delta + 1)
        for one in commit:
            attributes = one.batch.fields[1]
            if attributes & CONTROL:
                self._take_marker(one)
            elif attributes & TRANSACTIONAL:
                self._take_batch(one)
            elif not one.batch.count:
                self._last_empty[one.log_id] = one.base_offset

    def miss_states(self, count: int) -> None:
        """Record that states of transactional ids are missing here."""
        for producer_id, producer in self._producers.items():
            producer.missed += count
            if producer.missed > 1:
                self._ambiguous.update((producer_id, one) for one in range(producer.unconfirmed, producer.number + 1))

    def _take_state(self, state: TransactionLog) -> None:
        if state.start_timestamp_ms == NO_TIMESTAMP:  # no transaction is open
            if state.status in (COMPLETE_COMMIT, COMPLETE_ABORT):
                ended = state.producer_id, state.producer_epoch - state.is_renewed
                self._epoch_outcomes.setdefault(ended, set()).add(state.status == COMPLETE_COMMIT and state.is_renewed)
            for producer_id in (state.producer_id, state.previous_producer_id):
                self._end(producer_id, is_commit=state.status == COMPLETE_COMMIT)
            return
        producer = self._producers.setdefault(state.producer_id, _Producer())
        begun = state.producer_epoch, state.start_timestamp_ms
        places = ((name, one) for name, some in (state.partitions or {}).items() for one in some)
        begins: dict[tuple[str | None, int | None], int] = dict(zip(places, state.begins, strict=True))
        # Two transactions may start in the same millisecond. Within one, partitions are only added, and begun once.
        is_same = all(one in begins and begin in (begins[one], NO_BATCH) for one, begin in producer.begins.items())
        if producer.has_ended or producer.begun not in (None, begun) or not is_same:
            producer.number += 1
        producer.has_ended, producer.begun, producer.begins = False, begun, begins

    def _end(self, producer_id: int, *, is_commit: bool) -> None:
        """Record how the producer's transaction ended, unless that is known."""
        producer = self._producers.get(producer_id)
        if producer is not None and not producer.has_ended:
            self._was_committed[producer_id, producer.number] = is_commit
            producer.has_ended = True

    def _take_batch(self, one: SalvagedBatch) -> None:
        producer_id, is_copy = one.batch.producer_id, bool(one.flags & frame.RELOCATED)
        producer = self._producers.setdefault(producer_id, _Producer())
        if producer.has_ended and not is_copy:  # the state of its id is lost
            producer.number, producer.has_ended, producer.begun = producer.number + 1, False, None
            producer.begins = {}
        undecided = self._undecided.setdefault((one.log_id, producer_id), [])
        undecided.append(_Seen(one.base_offset, None if is_copy else producer.number, one.batch.producer_epoch))

    def _take_marker(self, one: SalvagedBatch) -> None:
        """Record where readers might attribute this marker to the wrong batch.

        Readers assume that the producer's first marker after a batch is the batch's own.
        """
        envelope, _ = opened(one.batch)
        kind, producer_id = control.decode(envelope, one.batch.payload).type, one.batch.producer_id
        if kind not in (control.COMMIT, control.ABORT):
            return
        is_commit, is_copy = kind == control.COMMIT, bool(one.flags & frame.RELOCATED)
        epoch = envelope.producer_epoch - bool(envelope.attributes & NEXT_EPOCH)
        self._epoch_outcomes.setdefault((producer_id, epoch), set()).add(is_commit and epoch != envelope.producer_epoch)
        if not is_copy:
            self._end(producer_id, is_commit=is_commit)
        marker = _Seen(
            one.base_offset, None if is_copy else self._producers.get(producer_id, _Producer()).number, epoch
        )
        for batch in self._undecided.pop((one.log_id, producer_id), ()):
            if batch.offset < self._last_empty.get(one.log_id, 0):
                self._doubted.append((one.log_id, producer_id, batch, marker))

    def found(
        self,
        owner_of: Callable[[int], tuple[str | None, int | None]],
        lost_after: Callable[[int, int, int | None], Iterator[Remnant | None]],
    ) -> Outcomes:
        """Return all outcomes, after the last commit. The arguments are methods of the salvage."""
        for (log_id, producer_id), batches in self._undecided.items():
            producer = self._producers[producer_id]
            begin = None if producer.has_ended else producer.begins.get(owner_of(log_id))
            self._doubted += [
                (log_id, producer_id, one, None) for one in batches if begin is None or one.offset < begin
            ]
        found = {}
        for log_id, producer_id, batch, marker in self._doubted:
            for lost in lost_after(log_id, batch.offset, marker.offset if marker else None):
                if lost is None or lost.producer_id == producer_id:
                    found[log_id, batch.offset] = lost.is_commit if lost else self._infer(producer_id, batch, marker)
                    break
        return found

    def _infer(self, producer_id: int, batch: _Seen, marker: _Seen | None) -> bool | None:
        """Return whether a batch is known to be committed, or None if the next marker is known to be its own."""
        if self._epoch_outcomes.get((producer_id, batch.epoch)) == {True}:
            return None if marker and marker.epoch == batch.epoch else True
        if batch.number is None or (producer_id, batch.number) in self._ambiguous:
            return False
        is_its_own = marker and marker.number == batch.number
        return None if is_its_own else self._was_committed.get((producer_id, batch.number), False)

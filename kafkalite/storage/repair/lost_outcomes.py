"""Outcomes of transactions whose markers are lost: how a repaired store treats their records.

The end of a Kafka client's transaction is one commit: a marker for each of its partitions, and the state of its
transactional id. Damage may destroy a marker and leave the records before it. Readers would wait there forever, or
mistake the marker of the producer's next transaction for theirs.

This reads all commits that a salvage finds, in order, and follows each producer from transaction to transaction. A
transaction was committed, or aborted, if any other marker of its end is left, or the state of its id. If nothing is
left, it is aborted. One that is still open stays open: its client, or its timeout, ends it.

The cleaner's copies are no longer among the other batches of their transaction. They were committed if all that is left
of their producer's epoch was.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kafkalite.formats.codec.internal_records import NO_BATCH, NO_TIMESTAMP, TransactionLog, decode
from kafkalite.formats.records import control
from kafkalite.formats.records.batch import opened
from kafkalite.formats.records.envelope import CONTROL, NEXT_EPOCH, TRANSACTIONAL, SealedBatch
from kafkalite.storage.internal_logs import TRANSACTION_LOG
from kafkalite.storage.journal import frame

COMPLETE_COMMIT: Final = 4
COMPLETE_ABORT: Final = 5

Outcomes = Mapping[tuple[int, int], bool]
"""Whether a batch was committed, by its log and base offset, for batches that no marker decides correctly."""


class SalvagedBatch(NamedTuple):
    """A batch for the repaired journal, with its log, offset and leader epoch."""

    log_id: int
    base_offset: int
    leader_epoch: int
    batch: SealedBatch
    flags: int = 0
    """`frame.RELOCATED` if it is the cleaner's copy."""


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


class _Undecided(NamedTuple):
    """A batch without a marker after it so far."""

    offset: int
    number: int
    epoch: int
    is_copy: bool


class LostOutcomes:
    """Follows the transactions through all commits."""

    def __init__(self) -> None:
        self._producers: dict[int, _Producer] = {}
        self._was_committed: dict[tuple[int, int], bool] = {}
        """By producer id and number of the transaction."""
        self._epoch_outcomes: dict[tuple[int, int], set[bool]] = {}
        """By producer id and epoch, whether its transactions were committed."""
        self._undecided: dict[tuple[int, int], list[_Undecided]] = {}
        """By log and producer id."""
        self._found: dict[tuple[int, int], bool] = {}

    def add(self, commit: Sequence[SalvagedBatch]) -> None:
        """Process the next commit."""
        for one in commit:
            if one.log_id == TRANSACTION_LOG and one.batch.count and not one.flags & frame.RELOCATED:
                _, columns = opened(one.batch)
                for key, value in zip(columns.keys, columns.values, strict=True):
                    state = decode(TRANSACTION_LOG, key, value) if key and value else None
                    if isinstance(state, TransactionLog):
                        self._take_state(state)
        for one in commit:
            attributes = one.batch.fields[1]
            if attributes & CONTROL:
                self._take_marker(one)
            elif attributes & TRANSACTIONAL:
                self._take_batch(one)

    def _take_state(self, state: TransactionLog) -> None:
        if state.start_timestamp_ms == NO_TIMESTAMP:  # no transaction is open
            if state.status in (COMPLETE_COMMIT, COMPLETE_ABORT):
                ended = state.producer_id, state.producer_epoch - state.is_renewed
                self._epoch_outcomes.setdefault(ended, set()).add(state.status == COMPLETE_COMMIT)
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
        undecided.append(_Undecided(one.base_offset, producer.number, one.batch.producer_epoch, is_copy))

    def _take_marker(self, one: SalvagedBatch) -> None:
        """Record where readers would attribute this marker to the wrong batch.

        Readers assume that the producer's first marker after a batch is the batch's own.
        """
        envelope, _ = opened(one.batch)
        kind, producer_id = control.decode(envelope, one.batch.payload).type, one.batch.producer_id
        if kind not in (control.COMMIT, control.ABORT):
            return
        is_commit, is_copy = kind == control.COMMIT, bool(one.flags & frame.RELOCATED)
        epoch = envelope.producer_epoch - bool(envelope.attributes & NEXT_EPOCH)
        self._epoch_outcomes.setdefault((producer_id, epoch), set()).add(is_commit)
        if not is_copy:
            self._end(producer_id, is_commit=is_commit)
        now = self._producers.get(producer_id, _Producer()).number
        for batch in self._undecided.pop((one.log_id, producer_id), ()):
            is_its_own = is_copy or batch.is_copy or batch.number == now  # the cleaner's copies come later than written
            if not is_its_own and self._was_committed.get((producer_id, batch.number), False) != is_commit:
                self._found[one.log_id, batch.offset] = not is_commit

    def found(self, owner_of: Callable[[int], tuple[str | None, int | None]]) -> Outcomes:
        """Return all outcomes, after the last commit. `owner_of` returns the topic and partition of a log."""
        for (log_id, producer_id), batches in self._undecided.items():
            producer = self._producers[producer_id]
            for batch in batches:
                begin = None if producer.has_ended else producer.begins.get(owner_of(log_id))
                if begin is None or batch.offset < begin:
                    self._found[log_id, batch.offset] = self._is_committed(producer_id, batch)
        return self._found

    def _is_committed(self, producer_id: int, batch: _Undecided) -> bool:
        if batch.is_copy:
            return self._epoch_outcomes.get((producer_id, batch.epoch)) == {True}
        return self._was_committed.get((producer_id, batch.number), False)

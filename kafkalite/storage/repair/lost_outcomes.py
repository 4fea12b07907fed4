"""Outcomes of transactions whose markers are lost: how a repaired store treats their records.

The end of a Kafka client's transaction is one commit: a marker for each of its partitions, and the state of its
transactional id, which is a record of log 2. Damage may destroy a marker and leave the records before it. Readers would
wait there forever, or mistake the marker of the producer's next transaction for theirs.

So a batch's outcome is unknown if offsets are lost between it and its producer's next marker. The evidence, in order:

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

# These are values of `TransactionLog.status`.
COMPLETE_COMMIT: Final = 4
COMPLETE_ABORT: Final = 5

Owner = tuple[str | None, int | None]
"""The topic and the partition of a log. Both are None if they are not known."""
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

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.batch.last_offset_delta

    @property
    def is_copy(self) -> bool:
        return bool(self.flags & frame.RELOCATED)


class Remnant(NamedTuple):
    """What a damaged batch is known to have been: its end offset and, for a marker, its producer and type."""

    end: int
    producer_id: int | None = None
    is_commit: bool = False


Remnants = dict[tuple[int, int], set[Remnant | None]]
"""The remnants of damaged batches, by log and base offset. Several damaged frames may claim the same offset."""


def remnant_of(header: Envelope, size: int) -> Remnant | None:
    """Identify a damaged batch by its header. Return None if it may have been any marker, or have replaced one."""
    # The control bit may itself be damaged. A marker also differs from data by having a producer, but no sequence.
    looks_like_marker = header.is_control or (header.producer_id >= 0 and header.base_sequence < 0)
    if size != control.MARKER_SIZE or not looks_like_marker:
        end = header.last_offset + 1
        has_record_at_every_offset = 0 < header.count == end - header.base_offset
        return Remnant(end) if has_record_at_every_offset else None

    # Of all that a marker's checksum covers, the header lacks only the type. So try both types.
    fences = bool(header.attributes & NEXT_EPOCH)
    for kind in (control.ABORT, control.COMMIT):
        marker = control.encode(
            kind,
            producer_id=header.producer_id,
            producer_epoch=_transaction_epoch(header),
            coordinator_epoch=0,
            timestamp_ms=header.base_timestamp,
            fences=fences,
        )
        if marker.checksum == header.checksum:
            return Remnant(header.base_offset + 1, header.producer_id, kind == control.COMMIT)
    return None


def _transaction_epoch(marker: Envelope) -> int:
    """Return the producer epoch of the transaction that a marker ends. A marker that bumps it has the next one."""
    if marker.attributes & NEXT_EPOCH:
        return marker.producer_epoch - 1
    return marker.producer_epoch


@dataclass(slots=True)
class _Producer:
    """A producer's progress: the number of its transaction, and whether that has ended."""

    number: int = 0
    has_ended: bool = True
    epoch_and_start: tuple[int, int] | None = None
    """The epoch and the start time of the transaction, if the state of its id is known."""
    begins: Mapping[Owner, int] = field(default_factory=dict)
    """For each partition of the open transaction, an offset before which it has no batch, if its state is known."""
    first_unconfirmed: int = 0
    """The number of the first transaction that had not ended at the last state of its id."""
    missing_states: int = 0
    """How many states, of any id, are missing since the last state of its id."""


class _TransactionBatch(NamedTuple):
    """A batch or a marker, with the number and epoch of its transaction. A copy has no number."""

    offset: int
    number: int | None
    epoch: int


class _Doubt(NamedTuple):
    """A batch whose own marker may be lost, and its producer's next surviving marker in that log, if there is one."""

    log_id: int
    producer_id: int
    batch: _TransactionBatch
    marker: _TransactionBatch | None


class LostOutcomes:
    """Follows the transactions through all commits. Call `add` with each commit, and then `decide`."""

    def __init__(self) -> None:
        self._producers: dict[int, _Producer] = {}
        self._was_committed: dict[tuple[int, int | None], bool] = {}
        """The known outcomes, by producer id and number of the transaction."""
        self._ambiguous: set[tuple[int, int | None]] = set()
        """The producer ids and numbers that may stand for several transactions."""
        self._epoch_outcomes: dict[tuple[int, int], set[bool]] = {}
        """By producer id and epoch, whether each known end was a commit that bumped the epoch."""

        self._undecided: dict[tuple[int, int], list[_TransactionBatch]] = {}
        """By log and producer id, the batches without a marker after them so far."""
        self._last_empty: dict[int, int] = {}
        """By log, the offset of the last batch that may be a filler."""
        self._doubts: list[_Doubt] = []

    def add(self, commit: Sequence[SalvagedBatch]) -> None:
        """Process the next commit."""
        # The states are applied first, so the commit's batches and markers are numbered according to them.
        for entry in commit:
            if entry.log_id != TRANSACTION_LOG:
                continue
            if entry.batch.count and not entry.is_copy:
                self._add_states(entry.batch)
            else:
                # A filler has no states, and those of a copy are out of order. Each offset counts as a missing state.
                self.add_missing_states(entry.batch.last_offset_delta + 1)

        for entry in commit:
            attributes = entry.batch.fields[1]  # This is the low byte of the attributes, which has both flags.
            if attributes & CONTROL:
                self._add_marker(entry)
            elif attributes & TRANSACTIONAL:
                self._add_batch(entry)
            elif not entry.batch.count:
                self._last_empty[entry.log_id] = entry.base_offset

    def add_missing_states(self, count: int) -> None:
        """Record that `count` states of unknown transactional ids are missing at this point of the journal."""
        for producer_id, producer in self._producers.items():
            producer.missing_states += count
            if producer.missing_states > 1:
                # They may have been the end of one transaction and the beginning of the next.
                numbers = range(producer.first_unconfirmed, producer.number + 1)
                self._ambiguous.update((producer_id, number) for number in numbers)

    def _add_states(self, batch: SealedBatch) -> None:
        """Process a batch of the internal log that has the states of transactional ids."""
        _, columns = opened(batch)
        for key, value in zip(columns.keys, columns.values, strict=True):
            if not key or not value:
                continue
            state = decode(TRANSACTION_LOG, key, value)
            if not isinstance(state, TransactionLog):
                continue

            if state.start_timestamp_ms == NO_TIMESTAMP:
                self._add_idle_state(state)
            else:
                self._add_open_state(state)

            producer = self._producers.get(state.producer_id)
            if producer:
                producer.first_unconfirmed = producer.number + 1 if producer.has_ended else producer.number
                producer.missing_states = 0

    def _add_idle_state(self, state: TransactionLog) -> None:
        """Process a state in which no transaction is open. With `is_renewed`, the last one has bumped the epoch."""
        is_commit = state.status == COMPLETE_COMMIT
        if state.status in (COMPLETE_COMMIT, COMPLETE_ABORT):
            epoch = state.producer_epoch - 1 if state.is_renewed else state.producer_epoch
            self._epoch_outcomes.setdefault((state.producer_id, epoch), set()).add(is_commit and state.is_renewed)
        # A transactional id gets a new producer id when its epochs are exhausted, so the transaction may have the old
        # one.
        for producer_id in (state.producer_id, state.previous_producer_id):
            self._end_transaction(producer_id, is_commit=is_commit)

    def _add_open_state(self, state: TransactionLog) -> None:
        """Process a state with an open transaction, which gets the next number unless it is the current one."""
        producer = self._producers.setdefault(state.producer_id, _Producer())
        epoch_and_start = state.producer_epoch, state.start_timestamp_ms
        owners: list[Owner] = []
        for topic, partitions in (state.partitions or {}).items():
            owners += [(topic, partition) for partition in partitions]
        # A partition that the transaction has added, but not written to yet, begins at `NO_BATCH`.
        begins = dict(zip(owners, state.begins, strict=True))

        # Two transactions may start in the same millisecond. Within one, partitions are only added, and begun once.
        has_same_start = producer.epoch_and_start in (None, epoch_and_start)
        keeps_partitions = all(
            owner in begins and begin in (begins[owner], NO_BATCH) for owner, begin in producer.begins.items()
        )
        if producer.has_ended or not has_same_start or not keeps_partitions:
            producer.number += 1

        producer.has_ended = False
        producer.epoch_and_start = epoch_and_start
        producer.begins = begins

    def _end_transaction(self, producer_id: int, *, is_commit: bool) -> None:
        """Record how the producer's transaction ended, unless that is known."""
        producer = self._producers.get(producer_id)
        if producer is not None and not producer.has_ended:
            self._was_committed[producer_id, producer.number] = is_commit
            producer.has_ended = True

    def _add_batch(self, entry: SalvagedBatch) -> None:
        """Process a batch with the records of a transaction, which then waits for its marker."""
        producer_id = entry.batch.producer_id
        producer = self._producers.setdefault(producer_id, _Producer())
        if producer.has_ended and not entry.is_copy:
            # The batch belongs to a new transaction, and the state that began it is lost or was cleaned away.
            producer.number += 1
            producer.has_ended = False
            producer.epoch_and_start = None
            producer.begins = {}

        number = None if entry.is_copy else producer.number
        undecided_batches = self._undecided.setdefault((entry.log_id, producer_id), [])
        undecided_batches.append(_TransactionBatch(entry.base_offset, number, entry.batch.producer_epoch))

    def _add_marker(self, entry: SalvagedBatch) -> None:
        """Process a marker, and record the batches to which readers might attribute it wrongly."""
        envelope, _ = opened(entry.batch)
        kind = control.decode(envelope, entry.batch.payload).type
        if kind not in (control.COMMIT, control.ABORT):
            return

        producer_id = entry.batch.producer_id
        is_commit = kind == control.COMMIT
        epoch = _transaction_epoch(envelope)
        bumps_epoch = epoch != envelope.producer_epoch
        self._epoch_outcomes.setdefault((producer_id, epoch), set()).add(is_commit and bumps_epoch)

        number = None
        if not entry.is_copy:
            self._end_transaction(producer_id, is_commit=is_commit)
            number = self._producers.get(producer_id, _Producer()).number
        marker = _TransactionBatch(entry.base_offset, number, epoch)

        # Readers take the producer's first marker after a batch for the batch's own. But a filler between the two
        # may have replaced the real one.
        for batch in self._undecided.pop((entry.log_id, producer_id), ()):
            if batch.offset < self._last_empty.get(entry.log_id, 0):
                self._doubts.append(_Doubt(entry.log_id, producer_id, batch, marker))

    def decide(
        self,
        owner_of: Callable[[int], Owner],
        lost_after: Callable[[int, int, int | None], Iterator[Remnant | None]],
    ) -> Outcomes:
        """Return the outcomes of the batches in doubt, after the last commit.

        `lost_after(log_id, offset, end)` yields the lost batches between two offsets, and None for an unknown one.
        """
        # A batch without any marker after it is in doubt too, unless it belongs to a transaction that is still open.
        for (log_id, producer_id), batches in self._undecided.items():
            producer = self._producers[producer_id]
            open_offset = None if producer.has_ended else producer.begins.get(owner_of(log_id))
            for batch in batches:
                if open_offset is None or batch.offset < open_offset:
                    self._doubts.append(_Doubt(log_id, producer_id, batch, marker=None))

        # The first lost batch that was the producer's marker, or may have been, decides.
        outcomes = {}
        for log_id, producer_id, batch, marker in self._doubts:
            marker_offset = marker.offset if marker else None
            for remnant in lost_after(log_id, batch.offset, marker_offset):
                if remnant is None:
                    outcomes[log_id, batch.offset] = self._infer(producer_id, batch, marker)
                    break
                if remnant.producer_id == producer_id:
                    outcomes[log_id, batch.offset] = remnant.is_commit
                    break
        return outcomes

    def _infer(self, producer_id: int, batch: _TransactionBatch, marker: _TransactionBatch | None) -> bool | None:
        """Return whether a batch is known to be committed, or None if the next marker is known to be its own."""
        # An epoch that was ended by a commit that bumped it had only that one transaction.
        if self._epoch_outcomes.get((producer_id, batch.epoch)) == {True}:
            if marker and marker.epoch == batch.epoch:
                return None
            return True

        # Otherwise, the only evidence is the transaction's number.
        if batch.number is None or (producer_id, batch.number) in self._ambiguous:
            return False
        if marker and marker.number == batch.number:
            return None
        return self._was_committed.get((producer_id, batch.number), False)

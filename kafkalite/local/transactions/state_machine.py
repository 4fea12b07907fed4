"""The state of a transactional id: Kafka's transaction states (KIP-98, KIP-360), as a pure state machine.

A transactional id belongs to the producer that claimed it last. A claim raises the epoch, and events with an older
epoch are refused (`ProducerFencedError`). So a process that was presumed dead and resumes cannot commit anything.

    state             a transaction                          left by
    EMPTY             was never begun since the claim        `Add`, `Whole`, `Claim`, `End` (an abort)
    ONGOING           has batches in partitions, undecided   `End`, `Claim` (aborts it), `Expire` (aborts it)
    COMPLETE_COMMIT   was committed                          `Add`, `Whole`, `Claim`, `End` (an abort)
    COMPLETE_ABORT    was aborted                            `Add`, `Whole`, `Claim`, `End` (an abort)

`TRANSITIONS` is that table, and `step` uses it: it refuses an event without a row, and asserts the resulting state.
Kafka's states in between (PREPARE_COMMIT, PREPARE_ABORT, PREPARE_EPOCH_FENCE) do not occur: in one store, one commit
writes all markers and the state.

Embedded transactions are buffered and arrive as one commit, so they are never ongoing: `Whole` leads from any state but
ONGOING to COMPLETE_COMMIT. Transactions over the wire first `Add` partitions, and `End` later; the step's `ended` then
says what to mark. A request that the client repeats, because it did not get the first response, changes nothing.

In the second version of the protocol (KIP-890) each transaction has its own epoch: the `End` of one gives the next
epoch to the producer, and to its markers. Then a late batch of an ended transaction can never become part of the next
one. Only in that version may a client abort an empty transaction.

The cleaner forgets an id that is unused for a week. The next commit of an embedded producer brings its id back. That
may be an older producer, which was fenced before: it is fenced again by the next commit of the newest. A Kafka client
gets an error, and claims its id again.

Each event carries its time, in ms since 1970. Invariants (`check`): an epoch never decreases; only an ONGOING
transaction has partitions and offsets.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import TYPE_CHECKING, Final

from kafkalite.errors import ProducerFencedError, TransactionStateError, UnknownTransactionalIdError
from kafkalite.model import TopicPartition

if TYPE_CHECKING:
    from kafkalite.local.groups.group_log import Committed

LAST_EPOCH: Final = 2**15 - 2
"""The highest epoch of a claim. After it, the id gets another producer id. One more epoch is left for fencing."""
NO_TIMESTAMP: Final = -1
NO_PRODUCER: Final = -1

Partitions = Mapping[TopicPartition, int]
"""A transaction's partitions, each with the offset of its first batch there, or `NO_BATCH`."""
Offsets = Mapping[str, Mapping[TopicPartition, "Committed"]]
"""Offsets to commit with a transaction, by group. A group may have none yet."""


class TransactionalIdState(IntEnum):
    """The state of a transactional id, with Kafka's numbers."""

    EMPTY = 0
    ONGOING = 1
    COMPLETE_COMMIT = 4
    COMPLETE_ABORT = 5

    @property
    def kafka_name(self) -> str:
        """The name as Kafka's tools show it, such as CompleteCommit."""
        return self.name.title().replace("_", "")


@dataclass(frozen=True, slots=True)
class Claim:
    """A producer starts using the id. `producer_id` is for an id that has none, or whose epochs are exhausted.

    A producer that claims its id again (KIP-360) passes its current producer id and epoch as `claimed`. The claim is
    then refused unless that producer still has the id.
    """

    producer_id: int
    timeout_ms: int
    now_ms: int
    claimed: tuple[int, int] | None = None


@dataclass(frozen=True, slots=True)
class Add:
    """Partitions and offsets are added to the transaction. Later offsets replace earlier ones."""

    producer_id: int
    epoch: int
    now_ms: int
    partitions: Partitions = field(default_factory=dict)
    offsets: Offsets = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Whole:
    """A whole transaction in one commit."""

    producer_id: int
    epoch: int
    now_ms: int


@dataclass(frozen=True, slots=True)
class End:
    """The transaction is committed or aborted.

    With `next_producer_id` the producer gets a new epoch, or that id if its epochs are used up.
    """

    producer_id: int
    epoch: int
    now_ms: int
    is_commit: bool
    next_producer_id: int = NO_PRODUCER


@dataclass(frozen=True, slots=True)
class Expire:
    """Time has passed: a transaction past its timeout is aborted. Its producer must claim the id again (KIP-588).

    With `is_forced`, an administrator aborts it before its timeout.
    """

    now_ms: int
    is_forced: bool = False


Event = Claim | Add | Whole | End | Expire

_IDLE: Final = (TransactionalIdState.EMPTY, TransactionalIdState.COMPLETE_COMMIT, TransactionalIdState.COMPLETE_ABORT)

TRANSITIONS: Final[Mapping[tuple[TransactionalIdState, type[Event]], set[TransactionalIdState]]] = {
    **{(state, Claim): {TransactionalIdState.EMPTY} for state in TransactionalIdState},
    **{(state, Add): {TransactionalIdState.ONGOING} for state in TransactionalIdState},
    **{(state, Whole): {TransactionalIdState.COMPLETE_COMMIT} for state in _IDLE},
    **{(state, Expire): {state} for state in _IDLE},
    (TransactionalIdState.ONGOING, Expire): {TransactionalIdState.ONGOING, TransactionalIdState.COMPLETE_ABORT},
    (TransactionalIdState.EMPTY, End): {TransactionalIdState.COMPLETE_ABORT},
    (TransactionalIdState.ONGOING, End): {TransactionalIdState.COMPLETE_COMMIT, TransactionalIdState.COMPLETE_ABORT},
    (TransactionalIdState.COMPLETE_COMMIT, End): {
        TransactionalIdState.COMPLETE_COMMIT,
        TransactionalIdState.COMPLETE_ABORT,
    },
    (TransactionalIdState.COMPLETE_ABORT, End): {TransactionalIdState.COMPLETE_ABORT},
}


@dataclass(frozen=True, slots=True)
class EndedTransaction:
    """The partitions to mark in the same commit, and the offsets to commit.

    `epoch` is the transaction's own. With `fences`, the markers get the next one.
    """

    producer_id: int
    epoch: int
    partitions: Partitions
    offsets: Offsets
    is_commit: bool
    fences: bool


@dataclass(frozen=True, slots=True)
class TransactionalId:
    """A transactional id: its producer, and the state of its transaction.

    `previous_producer_id` is the one whose epochs were exhausted. `is_renewed` means that the current epoch replaced
    the same producer's previous one: if it still uses that, it missed the response. `started_ms` belongs to the
    latest transaction, even if that has ended.
    """

    name: str
    producer_id: int = NO_PRODUCER
    epoch: int = -1
    state: TransactionalIdState = TransactionalIdState.EMPTY
    timeout_ms: int = 0
    updated_ms: int = NO_TIMESTAMP
    started_ms: int = NO_TIMESTAMP
    partitions: Partitions = field(default_factory=dict)
    offsets: Offsets = field(default_factory=dict)
    previous_producer_id: int = NO_PRODUCER
    is_renewed: bool = False

    def is_repeated_by(self, producer_id: int, epoch: int) -> bool:
        """Return whether a request is a retry from this producer, which has not learned its current epoch."""
        if not self.is_renewed or self.state is TransactionalIdState.ONGOING:
            return False
        if self.epoch == 0:
            # The renewal gave the producer another id, because its epochs were exhausted.
            return producer_id == self.previous_producer_id and epoch == LAST_EPOCH
        return producer_id == self.producer_id and epoch == self.epoch - 1

    def next_deadline(self) -> int | None:
        """Return when `Expire` would abort the transaction, or None if none is open."""
        if self.state is not TransactionalIdState.ONGOING:
            return None
        return self.started_ms + self.timeout_ms

    def check(self) -> None:
        """Assert the invariants."""
        assert 0 <= self.epoch <= LAST_EPOCH + 1, self
        if self.state is TransactionalIdState.ONGOING:
            assert self.started_ms != NO_TIMESTAMP, self
        else:
            assert not self.partitions, self
            assert not self.offsets, self


@dataclass(frozen=True, slots=True)
class TransactionStep:
    """The id after an event, and the partitions to mark."""

    after: TransactionalId
    ended: EndedTransaction | None = None


def step(before: TransactionalId, event: Event) -> TransactionStep:
    """Apply an event.

    Raises `ProducerFencedError`, `UnknownTransactionalIdError` or `TransactionStateError`, without changing anything.
    """
    # With KIP-890, an `End` raises the epoch. A client that missed the response repeats it with the old epoch, so this
    # case comes before the check for a fenced producer.
    if (
        isinstance(event, End)
        and event.next_producer_id != NO_PRODUCER
        and before.is_repeated_by(event.producer_id, event.epoch)
    ):
        if before.state is _final_state(event):
            return TransactionStep(before)
        if before.state is TransactionalIdState.COMPLETE_COMMIT:
            raise _invalid_transition(before, event)

    if isinstance(event, Whole) and _was_forgotten(before, event):
        before = replace(before, producer_id=event.producer_id, epoch=event.epoch)
    if not isinstance(event, Claim | Expire):
        refuse_fenced(before, event.producer_id, event.epoch)
        if event.epoch > LAST_EPOCH:
            raise ProducerFencedError(
                f"no producer was given epoch {event.epoch} of transactional_id={before.name!r}: create a new producer "
                "with that transactional id"
            )

    allowed_states = TRANSITIONS.get((before.state, type(event)))
    if allowed_states is None:
        raise _invalid_transition(before, event)

    transition = _transition(before, event)
    assert transition.after.state in allowed_states, (before, event, transition)
    transition.after.check()
    return transition


def _transition(before: TransactionalId, event: Event) -> TransactionStep:
    """Apply an event that `step` has found to be allowed."""
    match event:
        case Claim():
            return _claim(before, event)
        case Add():
            return TransactionStep(_add(before, event))
        case Whole():
            return TransactionStep(_without_transaction(before, TransactionalIdState.COMPLETE_COMMIT, event.now_ms))
        case End():
            return _end(before, event)
        case Expire():
            return _expire(before, event)


def _was_forgotten(before: TransactionalId, event: Whole) -> bool:
    """Return whether the store forgot an embedded producer's claim.

    The id then has no producer, or a lower epoch if an older producer has brought it back first.
    """
    is_newer = event.producer_id == before.producer_id and event.epoch > before.epoch
    return before.producer_id == NO_PRODUCER or is_newer


def refuse_fenced(current: TransactionalId, producer_id: int, epoch: int) -> None:
    """Raise `ProducerFencedError` unless this producer has the id, `UnknownTransactionalIdError` if none has."""
    if current.producer_id == NO_PRODUCER:
        raise UnknownTransactionalIdError(
            f"no producer has claimed transactional_id={current.name!r}, or the store forgot it after "
            "transactional_id_expiration_ms without use: create a new producer with that transactional id"
        )
    if (current.producer_id, current.epoch) != (producer_id, epoch):
        raise ProducerFencedError(
            f"transactional_id={current.name!r} was claimed by a newer producer: this one has producer id "
            f"{producer_id}, epoch {epoch}, the newer one {current.producer_id}, epoch {current.epoch}; "
            "nothing was committed"
        )


def _invalid_transition(before: TransactionalId, event: Event) -> TransactionStateError:
    return TransactionStateError(
        f"transactional_id={before.name!r} is in state {before.state.name}, which does not allow "
        f"{type(event).__name__}: begin a transaction before you end it, and end it before you begin another"
    )


def _claim(before: TransactionalId, event: Claim) -> TransactionStep:
    """Give the id to a producer with a new epoch, and abort the open transaction, if there is one."""
    # An id that the store has forgotten is free, whatever the producer says it had.
    claimed = event.claimed if before.producer_id != NO_PRODUCER else None
    after = _without_transaction(before, TransactionalIdState.EMPTY, event.now_ms)
    after = replace(after, timeout_ms=event.timeout_ms, started_ms=NO_TIMESTAMP)

    if claimed is not None:
        if before.is_repeated_by(*claimed):
            # The producer has not learned its current epoch, so it gets that one instead of another.
            if before.state is TransactionalIdState.EMPTY:
                return TransactionStep(before)
            return TransactionStep(replace(after, is_renewed=True))
        refuse_fenced(before, *claimed)
    elif before.state is TransactionalIdState.ONGOING:
        # The markers that abort the previous producer's transaction take an epoch of their own.
        after = replace(after, epoch=_fencing_epoch(before))

    after = _with_next_epoch(after, event.producer_id)
    after = replace(after, is_renewed=claimed is not None)
    return TransactionStep(after, _forced_abort(before))


def _with_next_epoch(before: TransactionalId, producer_id: int) -> TransactionalId:
    """Bump the producer's epoch, or use this producer id if it has none or its epochs are exhausted."""
    if before.producer_id >= 0 and before.epoch < LAST_EPOCH:
        return replace(before, epoch=before.epoch + 1, is_renewed=True)
    return replace(before, producer_id=producer_id, epoch=0, previous_producer_id=before.producer_id, is_renewed=True)


def _forced_abort(before: TransactionalId) -> EndedTransaction | None:
    """Abort the open transaction, if there is one. As in Kafka, the epoch of its markers fences its producer."""
    if before.state is not TransactionalIdState.ONGOING:
        return None

    # No transaction begins in the highest epoch, which leaves none for fencing. But a malformed record can have one.
    fences = _fencing_epoch(before) > before.epoch
    return EndedTransaction(
        before.producer_id, before.epoch, before.partitions, before.offsets, is_commit=False, fences=fences
    )


def _fencing_epoch(before: TransactionalId) -> int:
    """Return the epoch after the current one, unless that is already the highest possible."""
    return min(before.epoch, LAST_EPOCH) + 1


def _add(before: TransactionalId, event: Add) -> TransactionalId:
    """Return the id with the event's partitions and offsets in its transaction, which begins if none is open."""
    started_ms = before.started_ms if before.state is TransactionalIdState.ONGOING else event.now_ms

    partitions = dict(before.partitions)
    for partition, first_offset in event.partitions.items():
        # `NO_BATCH` is higher than any offset, so the minimum is the transaction's first batch.
        partitions[partition] = min(first_offset, partitions.get(partition, first_offset))

    offsets = dict(before.offsets)
    for group_id, new_offsets in event.offsets.items():
        offsets[group_id] = {**offsets.get(group_id, {}), **new_offsets}

    return replace(
        before,
        state=TransactionalIdState.ONGOING,
        started_ms=started_ms,
        updated_ms=event.now_ms,
        partitions=partitions,
        offsets=offsets,
    )


def _without_transaction(before: TransactionalId, state: TransactionalIdState, now_ms: int) -> TransactionalId:
    """Return the id in a state that has no open transaction."""
    started_ms = before.started_ms if before.state is TransactionalIdState.ONGOING else now_ms
    return replace(
        before, state=state, updated_ms=now_ms, started_ms=started_ms, partitions={}, offsets={}, is_renewed=False
    )


def _final_state(event: End) -> TransactionalIdState:
    if event.is_commit:
        return TransactionalIdState.COMPLETE_COMMIT
    return TransactionalIdState.COMPLETE_ABORT


def _end(before: TransactionalId, event: End) -> TransactionStep:
    """Commit or abort the transaction at its producer's request."""
    final_state = _final_state(event)
    gets_epoch = event.next_producer_id != NO_PRODUCER
    if before.state is final_state and not gets_epoch:
        # The client has repeated its request.
        return TransactionStep(before)

    # Without an open transaction, only an abort of the second protocol version (KIP-890) is valid.
    is_open = before.state is TransactionalIdState.ONGOING
    if not is_open and (event.is_commit or not gets_epoch):
        raise _invalid_transition(before, event)

    after = _without_transaction(before, final_state, event.now_ms)
    if gets_epoch:
        after = _with_next_epoch(after, event.next_producer_id)
    if not is_open:
        return TransactionStep(after)

    ended = EndedTransaction(
        before.producer_id, before.epoch, before.partitions, before.offsets, event.is_commit, fences=gets_epoch
    )
    return TransactionStep(after, ended)


def _expire(before: TransactionalId, event: Expire) -> TransactionStep:
    """Abort the open transaction if it has timed out, or if the event is forced."""
    deadline = before.next_deadline()
    if deadline is None or (event.now_ms < deadline and not event.is_forced):
        return TransactionStep(before)

    after = _without_transaction(before, TransactionalIdState.COMPLETE_ABORT, event.now_ms)
    # `is_renewed` lets the producer claim the id again with its old epoch. It then gets the new epoch, so that must
    # not be the one that is reserved for fencing.
    after = replace(after, epoch=_fencing_epoch(before), is_renewed=before.epoch < LAST_EPOCH)
    return TransactionStep(after, _forced_abort(before))

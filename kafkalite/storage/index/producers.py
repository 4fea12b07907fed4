"""The state of idempotent producers in a log (KIP-98): the same rules at an append, on a follower and at a rebuild."""

from operator import itemgetter
from typing import Final

from kafkalite.errors import InvalidProducerEpochError, SequenceError, TransactionStateError
from kafkalite.formats.records.envelope import CONTROL, NEXT_EPOCH, TRANSACTIONAL, SealedBatch
from kafkalite.storage.index.index import ProducerState

REMEMBERED_BATCHES: Final = 5
SEQUENCE_LIMIT: Final = 2**31

_new = tuple.__new__


def duplicate_offset(state: ProducerState | None, batch: SealedBatch) -> int | None:
    """Return the base offset of a batch that was appended before, or None for the next one in sequence (KIP-98).

    An unknown producer may begin with any sequence: it may have been idle for a long time. Raises
    `InvalidProducerEpochError` for an older epoch, and `SequenceError` for any other sequence. As in Kafka, that
    includes sequences before the remembered batches: nothing proves that they were appended. Raises
    `TransactionStateError` for a nontransactional batch within a transaction.
    """
    if state is None:
        return None
    if batch.producer_epoch < state.epoch:
        raise InvalidProducerEpochError(
            f"producer {batch.producer_id} of epoch {batch.producer_epoch} was fenced by epoch {state.epoch}: close it"
        )
    last = next_sequence(batch.base_sequence, batch.last_offset_delta)
    is_new = batch.producer_epoch > state.epoch or not state.batches
    for base_sequence, last_sequence, offset in () if is_new else state.batches:
        if (base_sequence, last_sequence) == (batch.base_sequence, last):
            return offset
    expected = 0 if is_new else next_sequence(state.batches[-1][1], 1)
    if batch.base_sequence != expected:
        raise SequenceError(
            f"producer {batch.producer_id} sent sequences {batch.base_sequence} to {last}, {expected} is next: open "
            "another producer"
        )
    if state.is_in_transaction and not batch.fields[1] & TRANSACTIONAL:
        raise TransactionStateError(
            f"producer {batch.producer_id} sent a nontransactional batch while its transaction is open in this "
            "partition: commit or abort the transaction first"
        )
    return None


def next_sequence(sequence: int, count: int) -> int:
    """Return the sequence number `count` records later. Sequences wrap from 2^31 - 1 to 0."""
    return (sequence + count) % SEQUENCE_LIMIT


def next_state(state: ProducerState | None, batch: SealedBatch, offset: int) -> ProducerState | None:
    """Return the producer's state once a batch or marker is appended at `offset`; None if it is still unknown."""
    if batch.base_sequence < 0:
        return _after_marker(state, batch, offset) if batch.fields[1] & CONTROL else state
    epoch, first = batch.producer_epoch, batch.base_sequence
    entry = first, (first + batch.last_offset_delta) % SEQUENCE_LIMIT, offset  # compacted records count too
    batches = (entry,) if state is None or state.epoch != epoch else (*state.batches, entry)[-REMEMBERED_BATCHES:]
    is_in_transaction, has_marker = batch.fields[1] & TRANSACTIONAL != 0, state is not None and state.has_marker
    return _new(ProducerState, (epoch, offset, batch.max_timestamp, is_in_transaction, has_marker, batches))


def _after_marker(state: ProducerState | None, marker: SealedBatch, offset: int) -> ProducerState | None:
    """Only a marker that fences starts an epoch at sequence 0. Before any other, batches may have been removed."""
    if int.from_bytes(marker.fields[:2]) & NEXT_EPOCH and (state is None or state.epoch < marker.producer_epoch):
        state = ProducerState(marker.producer_epoch)
    return state and state._replace(
        last_offset=offset, last_timestamp=marker.max_timestamp, is_in_transaction=False, has_marker=True
    )


def state_with_copy(state: ProducerState | None, batch: SealedBatch, offset: int) -> ProducerState | None:
    """Return the producer's state with a batch or marker that the cleaner copied, perhaps after later ones."""
    after = next_state(state, batch, offset)
    if state is None or after is None or state.epoch < after.epoch:
        return after
    if state.epoch > batch.producer_epoch:
        return state
    batches = sorted({*state.batches, *after.batches}, key=itemgetter(2))
    latest = after if offset >= state.last_offset else state
    return latest._replace(has_marker=after.has_marker, batches=tuple(batches[-REMEMBERED_BATCHES:]))

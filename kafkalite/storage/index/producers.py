"""The state of idempotent producers in a log (KIP-98): the same rules at an append, on a follower and at a rebuild.

A marker that fences a producer also begins its next epoch.
"""

from operator import itemgetter
from typing import Final

from kafkalite.errors import InvalidProducerEpochError, SequenceError, TransactionStateError
from kafkalite.formats.records.envelope import CONTROL, NEXT_EPOCH, TRANSACTIONAL, SealedBatch
from kafkalite.storage.index.index import ProducerState

REMEMBERED_BATCHES: Final = 5
SEQUENCE_LIMIT: Final = 2**31

# Places in `SealedBatch.fields`. The low byte of the attributes has `TRANSACTIONAL` and `CONTROL`.
_ATTRIBUTES: Final = slice(0, 2)
_LOW_ATTRIBUTES: Final = 1

_new_tuple = tuple.__new__
"""Creates a named tuple without calling its constructor, which is written in Python."""
_base_offset_of = itemgetter(2)
"""Returns the base offset of an entry of `ProducerState.batches`."""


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

    batch_last_sequence = next_sequence(batch.base_sequence, batch.last_offset_delta)
    starts_epoch = batch.producer_epoch > state.epoch or not state.batches
    if starts_epoch:
        expected_sequence = 0
    else:
        for base_sequence, last_sequence, offset in state.batches:
            if base_sequence == batch.base_sequence and last_sequence == batch_last_sequence:
                return offset
        _, newest_sequence, _ = state.batches[-1]
        expected_sequence = next_sequence(newest_sequence, 1)

    if batch.base_sequence != expected_sequence:
        raise SequenceError(
            f"producer {batch.producer_id} sent sequences {batch.base_sequence} to {batch_last_sequence}, "
            f"{expected_sequence} is next: open another producer"
        )
    if state.is_in_transaction and not batch.fields[_LOW_ATTRIBUTES] & TRANSACTIONAL:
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
    # A marker has no sequence number. Any other batch without one leaves the state as it is.
    if batch.base_sequence < 0:
        if batch.fields[_LOW_ATTRIBUTES] & CONTROL:
            return _after_marker(state, batch, offset)
        return state

    # This is `next_sequence`, inlined for speed. Unlike the record count, the offset delta includes compacted records.
    last_sequence = (batch.base_sequence + batch.last_offset_delta) % SEQUENCE_LIMIT
    batches: tuple[tuple[int, int, int], ...] = ((batch.base_sequence, last_sequence, offset),)
    epoch = batch.producer_epoch
    if state is not None and state.epoch == epoch:
        batches = (state.batches + batches)[-REMEMBERED_BATCHES:]

    is_in_transaction = (batch.fields[_LOW_ATTRIBUTES] & TRANSACTIONAL) != 0
    has_marker = state is not None and state.has_marker
    return _new_tuple(ProducerState, (epoch, offset, batch.max_timestamp, is_in_transaction, has_marker, batches))


def _after_marker(state: ProducerState | None, marker: SealedBatch, offset: int) -> ProducerState | None:
    """Return the producer's state after a marker; None if it is still unknown.

    Only a marker that fences starts an epoch at sequence 0. Any other says nothing about the next sequence, because
    the batches before it may have been removed.
    """
    is_fencing = int.from_bytes(marker.fields[_ATTRIBUTES]) & NEXT_EPOCH
    if is_fencing and (state is None or state.epoch < marker.producer_epoch):
        state = ProducerState(marker.producer_epoch)

    if state is None:
        return None
    return state._replace(
        last_offset=offset, last_timestamp=marker.max_timestamp, is_in_transaction=False, has_marker=True
    )


def state_with_copy(state: ProducerState | None, batch: SealedBatch, offset: int) -> ProducerState | None:
    """Return the producer's state with a batch or marker that the cleaner copied, perhaps after later ones."""
    new_state = next_state(state, batch, offset)
    if state is None or new_state is None or state.epoch < new_state.epoch:
        return new_state
    if state.epoch > batch.producer_epoch:
        return state

    # Within an epoch, the offsets say which batches are the last ones. Their order in the journal does not.
    batches = sorted({*state.batches, *new_state.batches}, key=_base_offset_of)
    latest_state = new_state if offset >= state.last_offset else state
    return latest_state._replace(has_marker=new_state.has_marker, batches=tuple(batches[-REMEMBERED_BATCHES:]))

"""The state machine of a transactional id: every transition, rejected requests, fencing, and random walks."""

import random
from contextlib import suppress
from itertools import product

import pytest

from kafkalite.errors import ProducerFencedError, TransactionStateError
from kafkalite.local.groups.group_log import Committed
from kafkalite.local.transactions.state_machine import (
    LAST_EPOCH,
    TRANSITIONS,
    Add,
    Claim,
    End,
    EndedTransaction,
    Event,
    Expire,
    TransactionalId,
    TransactionalIdState,
    TransactionStep,
    Whole,
    step,
)
from kafkalite.model import TopicPartition

PID = 7
NEXT = 9
TIMEOUT = 100
ONE = TopicPartition("t", 0)
TWO = TopicPartition("t", 1)
ADDED = {ONE: 5, TWO: 0}
OFFSETS = {"g": {ONE: Committed(3)}}


def claimed() -> TransactionalId:
    return step(TransactionalId("a"), Claim(PID, TIMEOUT, 1)).after


def in_state(state: TransactionalIdState) -> TransactionalId:
    begun = claimed()
    if state is TransactionalIdState.EMPTY:
        return begun
    ongoing = step(begun, Add(PID, 0, 10, ADDED, OFFSETS)).after
    if state is TransactionalIdState.ONGOING:
        return ongoing
    return step(ongoing, End(PID, 0, 11, state is TransactionalIdState.COMPLETE_COMMIT)).after


def events(now: int) -> list[Event]:
    return [
        Claim(9, TIMEOUT, now), Add(PID, 0, now, {TWO: 9}), Whole(PID, 0, now), End(PID, 0, now, is_commit=True),
        End(PID, 0, now, is_commit=False), End(PID, 0, now, False, NEXT), End(PID, 0, now, True, NEXT), Expire(now),
    ]  # fmt: skip


@pytest.mark.parametrize(("state", "number"), list(product(TransactionalIdState, range(8))), ids=str)
def test_every_event_in_every_state_follows_its_row_or_is_refused_and_changes_nothing(
    state: TransactionalIdState, number: int
) -> None:
    before = in_state(state)
    assert before.state is state
    for now in (20, 10 + TIMEOUT):
        event = events(now)[number]
        try:
            done = step(before, event)
        except TransactionStateError:
            assert (state, type(event)) not in TRANSITIONS or isinstance(event, End)
        else:
            assert done.after.state in TRANSITIONS[state, type(event)]


def test_every_row_of_the_table_is_reached() -> None:
    seen = set()
    for state, now in product(TransactionalIdState, (20, 10 + TIMEOUT)):
        for event in events(now):
            with suppress(TransactionStateError):
                seen.add((state, type(event), step(in_state(state), event).after.state))
    assert seen == {(state, kind, after) for (state, kind), afters in TRANSITIONS.items() for after in afters}


@pytest.mark.parametrize("kind", range(1, 5))
def test_older_epoch_is_fenced_in_every_state(kind: int) -> None:
    for state in TransactionalIdState:
        newer = step(in_state(state), Claim(9, TIMEOUT, 12)).after
        assert newer.producer_id == PID
        assert newer.epoch == (2 if state is TransactionalIdState.ONGOING else 1)
        with pytest.raises(ProducerFencedError, match="newer producer"):
            step(newer, events(20)[kind])


def test_claim_aborts_the_ongoing_transaction_with_the_new_epoch() -> None:
    done = step(in_state(TransactionalIdState.ONGOING), Claim(9, TIMEOUT, 20))
    assert done.ended == EndedTransaction(PID, 0, ADDED, OFFSETS, is_commit=False, fences=True)
    assert done.after.state is TransactionalIdState.EMPTY
    assert not done.after.partitions


def test_an_end_marks_every_partition_once_and_an_end_again_marks_nothing() -> None:
    ongoing = in_state(TransactionalIdState.ONGOING)
    first = step(ongoing, End(PID, 0, 20, is_commit=True))
    assert first.ended == EndedTransaction(PID, 0, ADDED, OFFSETS, is_commit=True, fences=False)
    again = step(first.after, End(PID, 0, 21, is_commit=True))
    assert again.ended is None
    assert again.after == first.after


def test_a_transaction_expires_at_its_timeout_and_not_before_and_its_owner_is_fenced() -> None:
    ongoing = in_state(TransactionalIdState.ONGOING)
    assert ongoing.next_deadline() == 10 + TIMEOUT
    assert step(ongoing, Expire(9 + TIMEOUT)).after == ongoing
    expired = step(ongoing, Expire(10 + TIMEOUT)).after
    assert expired.state == TransactionalIdState.COMPLETE_ABORT
    assert expired.epoch == 1
    with pytest.raises(ProducerFencedError):
        step(expired, End(PID, 0, 200, is_commit=True))


def test_adding_more_moves_neither_the_deadline_nor_the_begin() -> None:
    more = Add(PID, 0, 50, {ONE: 8, TopicPartition("u", 0): 1}, {"g": {ONE: Committed(4), TWO: Committed(1)}, "h": {}})
    later = step(in_state(TransactionalIdState.ONGOING), more).after
    assert later.next_deadline() == 10 + TIMEOUT
    assert later.partitions == {ONE: 5, TWO: 0, TopicPartition("u", 0): 1}
    assert later.offsets == {"g": {ONE: Committed(4), TWO: Committed(1)}, "h": {}}


@pytest.mark.parametrize("is_commit", [True, False])
def test_an_end_with_a_new_epoch_may_be_repeated(is_commit: bool) -> None:
    event = End(PID, 0, 20, is_commit, NEXT)
    ended = step(in_state(TransactionalIdState.ONGOING), event).after
    assert ended.producer_id == PID
    assert ended.epoch == 1
    assert step(ended, event) == TransactionStep(ended)
    with pytest.raises(TransactionStateError if is_commit else ProducerFencedError):
        step(ended, End(PID, 0, 20, not is_commit, NEXT))
    begun = step(ended, Add(PID, 1, 30, ADDED)).after
    with pytest.raises(ProducerFencedError):
        step(begun, event)


def test_end_switches_the_producer_id_when_epochs_are_exhausted() -> None:
    ongoing = step(TransactionalId("a", PID, LAST_EPOCH, timeout_ms=TIMEOUT), Add(PID, LAST_EPOCH, 1, ADDED)).after
    event = End(PID, LAST_EPOCH, 2, True, NEXT)
    done = step(ongoing, event)
    assert done.after.producer_id == NEXT
    assert done.after.epoch == 0
    assert done.ended == EndedTransaction(PID, LAST_EPOCH, ADDED, {}, is_commit=True, fences=True)
    assert step(done.after, event) == TransactionStep(done.after)


def test_claim_switches_the_producer_id_when_epochs_are_exhausted() -> None:
    worn = TransactionalId("a", PID, LAST_EPOCH, timeout_ms=TIMEOUT)
    after = step(worn, Claim(9, TIMEOUT, 1)).after
    assert after.producer_id == 9
    assert after.epoch == 0
    with pytest.raises(ProducerFencedError):
        step(after, Whole(PID, LAST_EPOCH, 2))


def test_renewing_a_claim_requires_the_current_epoch() -> None:
    mine = claimed()
    again = step(mine, Claim(9, TIMEOUT, 2, claimed=(PID, 0))).after
    assert again.epoch == 1
    assert step(again, Claim(9, TIMEOUT, 3, claimed=(PID, 0))) == TransactionStep(again), (
        "it did not get the first answer"
    )
    other = step(mine, Claim(9, TIMEOUT, 2)).after
    with pytest.raises(ProducerFencedError):
        step(other, Claim(9, TIMEOUT, 3, claimed=(PID, 0)))


def test_the_newest_claim_counts_though_an_older_one_was_first_to_bring_the_id_back() -> None:
    forgotten = TransactionalId("a")
    older = step(forgotten, Whole(PID, 0, 1)).after
    newest = step(older, Whole(PID, 1, 2)).after
    assert newest.epoch == 1
    with pytest.raises(ProducerFencedError):
        step(newest, Whole(PID, 0, 3))


def test_random_walks_keep_the_invariants_and_never_lower_an_epoch() -> None:
    chance = random.Random(1)
    taken = refused = 0
    for _ in range(200):
        known = claimed()
        for now in range(20, 60):
            pid = known.producer_id
            epoch = known.epoch - chance.randrange(2)
            event = chance.choice([
                Claim(chance.randrange(100), 5, now), Add(pid, epoch, now, {ONE: now}), Whole(pid, epoch, now),
                End(pid, epoch, now, bool(chance.randrange(2)), chance.choice([-1, NEXT])), Expire(now),
            ])  # fmt: skip

            before = known
            try:
                known = step(known, event).after
                taken += 1
            except ProducerFencedError, TransactionStateError:
                refused += 1

            known.check()
            assert known.epoch >= before.epoch

    assert taken > 1000
    assert refused > 1000


def test_the_epoch_that_fences_the_last_one_belongs_to_no_producer() -> None:
    ongoing = step(TransactionalId("a", PID, LAST_EPOCH, timeout_ms=TIMEOUT), Add(PID, LAST_EPOCH, 1, ADDED)).after
    fenced = step(ongoing, Expire(1 + TIMEOUT)).after
    assert fenced.epoch == 2**15 - 1
    for event in (
        Add(PID, fenced.epoch, 200, ADDED),
        Whole(PID, fenced.epoch, 200),
        End(PID, fenced.epoch, 200, False),
    ):
        with pytest.raises(ProducerFencedError, match=r"no producer .* epoch 32767"):
            step(fenced, event)
    renewed = step(fenced, Claim(NEXT, TIMEOUT, 200)).after
    assert renewed.producer_id == NEXT
    assert renewed.epoch == 0


@pytest.mark.parametrize("event", [Expire(1 + TIMEOUT), Claim(NEXT, TIMEOUT, 2)])
def test_a_malformed_transaction_in_the_highest_epoch_is_aborted(event: Event) -> None:
    stuck = TransactionalId("a", PID, 2**15 - 1, TransactionalIdState.ONGOING, TIMEOUT, 1, 1, ADDED)
    assert step(stuck, event).ended == EndedTransaction(PID, 2**15 - 1, ADDED, {}, is_commit=False, fences=False)

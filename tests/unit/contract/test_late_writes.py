"""The participant of a transaction, on which unique tasks and the eviction of results are built."""

from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import OffsetConflictError, Store, StoreFullError, Topic, Transaction
from kafkalite.api.framework import join
from kafkalite.errors import TransactionStateError
from kafkalite.tasks.participant import TaskParticipant
from tests.unit.contract.kit import only

pytestmark = [only("file", "served", "replicated"), pytest.mark.real_time]


@pytest.fixture
def store(target: str) -> Iterator[Store]:
    with kafkalite.connect(target) as store:
        yield store


@pytest.fixture
def totals(store: Store) -> Topic[str, int]:
    return store.topic("totals", key=str, value=int, key_index=True)


def write_at_commit(tx: Transaction, write: Callable[[Transaction], object]) -> None:
    with join(tx, TaskParticipant()) as participant:
        participant.late_writes.append(write)


def on_store_full(tx: Transaction, make_room: Callable[[], bool]) -> None:
    with join(tx, TaskParticipant()) as participant:
        participant.make_room = make_room


def increment(tx: Transaction, totals: Topic[str, int]) -> None:
    record = tx.get(totals, "late")
    tx.send(totals, record.value + 1 if record else 1, key="late")


def values(topic: Topic[Any, int]) -> list[int]:
    return [record.value for record in topic.read()]


def test_late_writes_see_the_latest_value_and_each_other(store: Store, totals: Topic[str, int]) -> None:
    with store.transaction() as tx:
        for _ in range(2):
            write_at_commit(tx, lambda late: increment(late, totals))
        delivery = tx.send(totals, 0, key="own")
        with store.autocommit():
            totals.append(10, key="late")

    assert values(totals) == [10, 0, 11, 12]
    assert delivery.result().offset == 1


def test_a_change_after_the_late_read_repeats_only_the_late_write(store: Store, totals: Topic[str, int]) -> None:
    changes = [10, 20, 30, 40, 50]

    def write(late: Transaction) -> None:
        increment(late, totals)
        if changes:
            totals.append(changes.pop(0), key="late")

    with store.transaction() as tx:
        delivery = tx.send(totals, 0, key="own")
        write_at_commit(tx, write)

    assert values(totals) == [10, 20, 30, 40, 50, 0, 51]
    assert delivery.result().offset == 5


def test_a_conflict_of_the_transaction_itself_is_raised(store: Store, totals: Topic[str, int]) -> None:
    tx = store.transaction()

    def commit() -> None:
        with tx:
            tx.get(totals, "own")
            write_at_commit(tx, lambda late: increment(late, totals))
            with store.autocommit():
                totals.append(7, key="own")

    with pytest.raises(OffsetConflictError):
        commit()

    assert values(totals) == [7]


def test_an_error_of_a_late_write_stores_nothing(store: Store, totals: Topic[str, int]) -> None:
    tx = store.transaction()

    def commit() -> None:
        with tx:
            tx.send(totals, 0, key="own")
            write_at_commit(tx, Mock(side_effect=ZeroDivisionError))

    with pytest.raises(ZeroDivisionError):
        commit()

    assert values(totals) == []
    with pytest.raises(TransactionStateError):
        write_at_commit(tx, Mock())


@pytest.fixture
def bounded(store: Store) -> Iterator[Store]:
    store.alter(max_store_bytes=1 << 30)
    yield store
    store.alter(max_store_bytes=-1)


def test_a_commit_is_repeated_once_there_is_room(bounded: Store, totals: Topic[str, int]) -> None:
    def make_room() -> bool:
        bounded.alter(max_store_bytes=-1)
        return True

    with bounded.transaction() as tx:
        tx.require_free_space(0.999999)
        tx.send(totals, 0, key="own")
        write_at_commit(tx, lambda late: increment(late, totals))
        on_store_full(tx, make_room)

    assert bounded.settings["max_store_bytes"] == -1
    assert values(totals) == [0, 1]


def test_a_commit_fails_once_no_more_room_can_be_made(bounded: Store, totals: Topic[str, int]) -> None:
    make_room = Mock(side_effect=[True, True, False])

    def commit() -> None:
        with bounded.transaction() as tx:
            tx.require_free_space(0.999999)
            tx.send(totals, 0, key="own")
            on_store_full(tx, make_room)

    with pytest.raises(StoreFullError):
        commit()

    assert make_room.call_count == 3
    assert values(totals) == []

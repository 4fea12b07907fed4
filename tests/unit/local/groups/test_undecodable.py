"""Records that cannot be decoded, without `on_error`: each raises an error, and the group stays at it."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import ConsumerGroup, Topic
from kafkalite.errors import DeserializationError
from tests.unit.local.groups.kit import FIRST, Store, next_offset, one

pytestmark = pytest.mark.store(durability="none")


@pytest.fixture
def spoiled(store: Store) -> Topic[Any, Any]:
    """1, bad, 3, bad; 5."""
    raw = store.topic("t")
    raw.append_many([b"1", b"{", b"3", b"{"])
    raw.append(b"5")
    return store.topic("t", value=kafkalite.JSON)


def seek_past(group: ConsumerGroup[Any, Any], error: DeserializationError) -> int:
    """Skip the record of an error, and return its offset."""
    assert error.record is not None
    offset: int = error.record.offset
    group.seek(FIRST, offset + 1)
    return offset


def collected(group: ConsumerGroup[Any, Any], records: Iterator[Any]) -> list[Any]:
    """Values, and in the place of bad records their offsets as strings."""
    received: list[Any] = []
    while True:
        try:
            received.append(next(records).value)
        except StopIteration:
            return received
        except DeserializationError as error:
            received.append(f"bad {seek_past(group, error)}")


def test_iteration_continues_after_a_seek_past_an_undecodable_record(store: Store, spoiled: Topic[Any, Any]) -> None:
    with store.consumer_group("g", spoiled) as group:
        assert collected(group, group.records(until="end")) == [1, "bad 1", 3, "bad 3", 5]
    assert next_offset(store) == 5


def test_new_loop_gets_the_record_that_raised(store: Store, spoiled: Topic[Any, Any]) -> None:
    with store.consumer_group("g", spoiled) as group:
        received: list[Any] = []
        for _ in range(7):
            with pytest.raises(DeserializationError, match=r"offset 1.*on_error='skip', or dead_letter=TOPIC"):
                received.extend(record.value for record in group.records(until="end"))

    assert received == [1]
    assert next_offset(store) == 1


def test_leaving_right_at_the_raised_record_repeats_it(store: Store, spoiled: Topic[Any, Any]) -> None:
    for _ in range(2):
        with pytest.raises(DeserializationError), store.consumer_group("g", spoiled) as group:
            list(group)
        assert next_offset(store) == 1
    with store.consumer_group("g", spoiled) as group:
        with pytest.raises(DeserializationError):
            one(group)
        group.commit()
        assert group.committed() == {FIRST: 1}


def test_max_records_and_batches_survive_raising(store: Store, spoiled: Topic[Any, Any]) -> None:
    with store.consumer_group("g", spoiled) as group:
        assert collected(group, group.records(until="end", max_records=4)) == [1, "bad 1", 3, "bad 3"]
        assert one(group).value == 5
    with store.consumer_group("other", spoiled) as group:
        batches = group.batches(until="end")
        assert next(batches).values == [1]
        with pytest.raises(DeserializationError):
            next(batches)
        group.seek(FIRST, 2)
        assert next(batches).values == [3]


def test_partial_poll_loses_no_record_after_a_bad_one(store: Store) -> None:
    store.topic("t").append_many([b"0", b"{", b"2", b"3", b"4"])
    with store.consumer_group("g", store.topic("t", value=kafkalite.JSON), on_error="skip") as group:
        polls = [[record.value for record in group.poll(timeout=0, max_records=3)] for _ in range(3)]
    assert polls == [[0], [2, 3, 4], []]


def test_poll_raises_the_bad_record_in_its_place(store: Store, spoiled: Topic[Any, Any]) -> None:
    with store.consumer_group("g", spoiled) as group:
        polls: list[Any] = []
        for _ in range(6):
            try:
                polls.append([record.value for record in group.poll(timeout=0)])
            except DeserializationError as error:
                polls.append(seek_past(group, error))
        assert polls == [[1], 1, [3], 3, [5], []]

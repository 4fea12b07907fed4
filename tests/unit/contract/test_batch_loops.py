"""A commit never covers the records of a batch that the program's loop has not reached."""

import asyncio
import copy
import pickle
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import groupby, islice
from typing import Any

import pytest

from kafkalite import ConsumerGroup, Store, aio
from kafkalite.errors import TransactionStateError
from tests.unit.contract.kit import CLUSTERS, SERVERS, only

Group = ConsumerGroup[Any, int]
COUNT = 5
LOOPS: dict[str, Callable[[Any], Iterable[Any]]] = {
    "for": iter,
    "enumerate": enumerate,
    "zip": lambda batch: zip(range(COUNT), batch, strict=True),
    "generator": lambda batch: (record.value for record in batch),
    "groupby": lambda batch: groupby(batch, lambda record: record.value // 2),
    "reversed": reversed,
}

pytestmark = pytest.mark.filterwarnings("error::RuntimeWarning")
everywhere = only("file", *SERVERS, *CLUSTERS)


@pytest.fixture
def group(store: Store) -> Iterator[Group]:
    store.topic("out")
    topic = store.topic("in", value=int)
    topic.append_many(range(COUNT))
    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        yield group


@pytest.fixture(params=["poll", "batches"])
def batch(request: pytest.FixtureRequest, group: Group) -> Any:
    if request.param == "poll":
        return group.poll(None)
    return next(group.batches(max_records=COUNT, max_wait=3600))


def committed(group: Group) -> int:
    (offset,) = group.committed().values()
    return offset or 0


def commit_each(group: Group, loop: Iterable[Any]) -> list[int]:
    """Commit in each iteration of a loop, and return the offsets that were stored."""
    offsets = []
    for _ in loop:
        group.commit()
        offsets.append(committed(group))
    return offsets


def assert_refuses_a_transaction(store: Store, group: Group) -> None:
    with pytest.raises(TransactionStateError, match=r"group\.records\(\)"), store.transaction(group):
        pytest.fail("the transaction has begun")


@everywhere
def test_a_transaction_is_refused_at_every_record_of_a_loop(store: Store, group: Group, batch: Any) -> None:
    for loop in LOOPS.values():
        for _ in loop(batch):
            assert_refuses_a_transaction(store, group)

    assert committed(group) == 0
    assert [record.value for record in group.records(until="end")] == list(range(COUNT))


@only("file")
def test_a_transaction_is_refused_in_a_batch_of_one_record(store: Store, group: Group) -> None:
    for _ in group.poll(None, max_records=1):
        assert_refuses_a_transaction(store, group)


@only("file")
def test_a_transaction_is_refused_in_the_batch_of_an_aborted_one(store: Store, group: Group, batch: Any) -> None:
    with store.transaction(group) as tx:
        tx.abort()

    for _ in batch:
        assert_refuses_a_transaction(store, group)


@only("file")
def test_a_transaction_cannot_commit_in_a_loop_that_began_inside_it(store: Store, group: Group, batch: Any) -> None:
    def commit_each_record() -> None:
        with store.transaction(group) as tx:
            for _ in batch:
                tx.send("out", b"")
                tx.commit()

    with pytest.raises(TransactionStateError):
        commit_each_record()

    assert list(store.topic("out").read()) == []
    assert len(group.poll(None)) == COUNT


@only("file")
def test_dropped_and_exhausted_iterators_are_finished(store: Store, group: Group, batch: Any) -> None:
    next(iter(batch))
    for _ in batch:
        break
    exhausted = iter(batch)
    list(exhausted)

    with store.transaction(group) as tx:
        for _ in batch:
            tx.send("out", b"")

    assert committed(group) == COUNT


@only("file")
def test_an_iterator_matters_until_it_is_dropped(store: Store, group: Group) -> None:
    unfinished = iter(group.poll(None, max_records=2))
    next(unfinished)
    assert_refuses_a_transaction(store, group)

    group.poll(None)
    assert_refuses_a_transaction(store, group)

    del unfinished
    with store.transaction(group):
        pass

    assert committed(group) == COUNT


@everywhere
def test_a_commit_covers_the_earlier_records_and_finally_all(group: Group, batch: Any) -> None:
    assert commit_each(group, enumerate(batch)) == [0, 1, 2, 3, 5]


@only("file")
def test_a_commit_leaves_out_the_record_that_groupby_has_read_ahead(group: Group, batch: Any) -> None:
    runs = (list(run) for _, run in groupby(batch, lambda record: record.value // 3))

    assert commit_each(group, runs) == [3, 5]


@only("file")
def test_a_commit_in_a_reversed_loop_covers_nothing_until_the_end(group: Group, batch: Any) -> None:
    assert commit_each(group, reversed(batch)) == [0, 0, 0, 0, 5]


@only("file")
def test_the_slowest_of_nested_loops_limits_a_commit(group: Group, batch: Any) -> None:
    offsets = [commit_each(group, batch) for _ in islice(batch, 3)]

    assert offsets == [[0, 0, 0, 0, 0], [0, 1, 1, 1, 1], [1, 1, 2, 2, 2]]


@only("file")
def test_a_new_loop_gets_the_records_that_a_commit_left_out(group: Group, batch: Any) -> None:
    commit_each(group, islice(batch, 3))

    assert [record.value for record in group.records(until="end")] == [2, 3, 4]


@only("file")
def test_a_commit_follows_a_list_that_was_sorted_and_filtered(group: Group) -> None:
    records = group.poll(None)
    records[:] = [records[index] for index in (0, 4, 2, 3)]

    assert commit_each(group, records) == [0, 2, 2, 5]


@only("file")
def test_a_commit_does_not_depend_on_the_list_of_values(group: Group) -> None:
    batch: Any = next(group.batches())
    batch.values.extend([7, 8])

    assert commit_each(group, batch) == [0, 1, 2, 3, 5]


@only("file")
def test_a_commit_does_not_pass_other_objects_in_the_list(group: Group) -> None:
    records: list[Any] = group.poll(None)
    records[:] = [record.value for record in records]

    assert commit_each(group, records) == [0, 0, 0, 0, 5]


@only("file")
def test_a_commit_in_a_loop_covers_the_earlier_batch_of_another_partition(store: Store) -> None:
    topic = store.topic("in", partitions=2, value=int)
    for partition in range(2):
        topic.append_many(range(COUNT), partition=partition)

    with store.consumer_group("g", topic, enable_auto_commit=False) as group:
        group.poll(None)
        for _ in islice(group.poll(None), 2):
            group.commit()

        assert set(group.committed().values()) == {1, COUNT}


@only("file")
def test_a_batch_can_be_copied_during_a_loop(batch: Any) -> None:
    for _ in batch:
        assert list(pickle.loads(pickle.dumps(batch))) == list(batch)
        assert list(copy.deepcopy(batch)) == list(batch)


@only("file", *SERVERS)
def test_a_share_groups_commit_covers_only_the_accepted_records(store: Store) -> None:
    topic = store.topic("jobs", value=int)
    topic.append_many(range(COUNT))

    with store.share_group("g", topic) as group:
        for record in islice(group.poll(None), 2):
            group.accept(record)
            group.commit()

    with store.share_group("g", topic) as group:
        assert sorted(record.value for record in group.records(until="end")) == [2, 3, 4]


@pytest.mark.real_time
def test_a_commit_keeps_its_limit_if_a_cancellation_ends_the_loop() -> None:
    async def commit_at_the_third_record(group: aio.ConsumerGroup[Any, int]) -> None:
        for record in await group.poll(None):
            if record.value == 2:
                # This keeps the member's thread from beginning the commit until the loop is gone.
                group._call_queue.begin(loop_has_ended.wait)
                async with asyncio.timeout(0):
                    await group.commit()

    async def main() -> list[int | None]:
        async with aio.connect(":memory:") as store:
            topic = await store.topic("in", value=int)
            await topic.append_many(range(COUNT))
            async with store.consumer_group("g", topic, enable_auto_commit=False) as group:
                await asyncio.gather(commit_at_the_third_record(group), return_exceptions=True)
                loop_has_ended.set()
                return list((await group.committed()).values())

    loop_has_ended = threading.Event()

    assert asyncio.run(main()) == [2]


@everywhere
@pytest.mark.parametrize("way", ["poll", "records"])
def test_a_failed_transaction_cannot_be_repeated_with_the_same_records(store: Store, group: Group, way: str) -> None:
    def take() -> list[Any]:
        return group.poll(None) if way == "poll" else list(group.records(max_records=COUNT))

    records = take()
    with store.transaction(group) as tx:
        tx.abort()

    with pytest.raises(TransactionStateError), store.transaction(group) as tx:
        tx.send_many("out", [b"" for _ in records])
    with store.transaction(group) as tx:
        tx.send_many("out", [b"" for _ in take()])

    assert len(list(store.topic("out").read())) == COUNT
    assert committed(group) == COUNT


@only("file", *SERVERS)
@pytest.mark.real_time
def test_concurrent_transactions_for_one_batch_commit_nothing(target: str) -> None:
    async def bill(store: aio.Store, group: Any) -> None:
        async with store.transaction(group):
            pass

    async def consume() -> None:
        async with aio.connect(target) as store:
            topic = await store.topic("in", value=int)
            await topic.append_many(range(COUNT))
            async with store.consumer_group("g", topic, enable_auto_commit=False) as group:
                bills = [bill(store, group) for _ in await group.poll(None)]
                errors = await asyncio.gather(*bills, return_exceptions=True)

                assert [type(error) for error in errors] == [TransactionStateError] * COUNT
                assert len(await group.poll(None)) == COUNT

    asyncio.run(consume())


@everywhere
@pytest.mark.parametrize("is_extended", [True, False])
def test_nothing_is_committed_in_a_loop_over_an_earlier_poll(store: Store, group: Group, is_extended: bool) -> None:
    records = group.poll(None, max_records=2)
    later_records = group.poll(None, max_records=1)
    if is_extended:
        records += later_records

    for _ in records:
        assert_refuses_a_transaction(store, group)
        with pytest.raises(TransactionStateError, match="earlier poll"):
            group.commit()
        break
    committed_in_the_loop = committed(group)
    group.commit()

    assert committed_in_the_loop == 0
    assert committed(group) == 3


def test_nothing_is_committed_in_a_loop_that_polls(store: Store, group: Group) -> None:
    for _ in group.poll(None, max_records=2):
        group.poll(None, max_records=2)

        assert_refuses_a_transaction(store, group)
        with pytest.raises(TransactionStateError, match="earlier poll"):
            group.commit()
        break

    assert committed(group) == 0


def test_a_commit_follows_a_zip_over_several_polls(group: Group) -> None:
    records = group.poll(None, max_records=2)
    records += group.poll(None, max_records=2)
    # This takes the last record, but never asks for one after it.
    pairs = zip(range(4), records, strict=False)
    list(pairs)

    group.commit()

    assert committed(group) == 4


def test_an_iterator_of_a_failed_transaction_does_not_block_the_retry(store: Store, group: Group, batch: Any) -> None:
    """A variable may keep such an iterator, as the loop variable of `groupby` does."""
    with suppress(ZeroDivisionError), store.transaction(group):
        abandoned = iter(batch)
        next(abandoned)
        raise ZeroDivisionError

    redelivered = group.poll(None)
    with store.transaction(group):
        values = [record.value for record in redelivered]

    assert values == list(range(COUNT))
    assert committed(group) == COUNT

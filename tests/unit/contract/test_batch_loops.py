"""No request, commit or transaction covers the records of a batch that the program's loop has not reached."""

import asyncio
import copy
import gc
import pickle
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import groupby, islice
from typing import Any

import pytest

from kafkalite import JSON, ConsumerGroup, Store, aio
from kafkalite.errors import DeserializationError, TransactionStateError, UsageError
from tests.unit.contract.kit import CLUSTERS, SERVERS, blocking_only, only

Group = ConsumerGroup[Any, int]
COUNT = 5
LOOPS: dict[str, Callable[[Any], Iterable[Any]]] = {
    "for": iter,
    "enumerate": enumerate,
    "zip": lambda batch: zip(range(COUNT), batch, strict=True),
    "generator": lambda batch: (record.value for record in batch),
    "groupby": lambda batch: groupby(batch, lambda record: record.value // 2),
    "reversed": reversed,
    "columns": lambda batch: zip(batch.keys, batch.values, strict=False) if hasattr(batch, "keys") else batch,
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


# Loops that are left early

ALL = list(range(COUNT))
COLUMNS = ["offsets", "timestamps_ms", "keys", "values", "headers"]


def leave_at(index: int, items: Iterable[Any]) -> None:
    """Loop until an exception at this item, which is caught outside the loop."""
    with suppress(OSError):
        for current, _ in enumerate(items):
            if current == index:
                raise OSError


def unread(group: Group) -> list[int]:
    return [record.value for record in group.records(until="end")]


@pytest.fixture(params=["poll", "batches"])
def request_more(request: pytest.FixtureRequest, group: Group) -> Callable[[], Any]:
    if request.param == "poll":
        return partial(group.poll, None)
    return partial(next, group.batches(max_records=COUNT))


@everywhere
@pytest.mark.parametrize("index", [0, 2, COUNT - 1])
def test_the_next_request_returns_what_a_loop_has_not_passed(request_more: Any, index: int) -> None:
    leave_at(index, request_more())

    assert [record.value for record in request_more()] == ALL[index:]


@only("file", *SERVERS)
@pytest.mark.parametrize("names", [*([name] for name in COLUMNS), ["keys", "values"]], ids="+".join)
def test_a_loop_over_columns_confirms_what_it_has_passed(group: Group, names: list[str]) -> None:
    batches = group.batches(max_records=COUNT)
    batch = next(batches)

    leave_at(2, zip(*(getattr(batch, name) for name in names), strict=False))

    assert next(batches).values == [2, 3, 4]


@only("file")
def test_a_zip_of_columns_may_stay_in_a_variable(store: Store, group: Group) -> None:
    batch = next(group.batches())

    with store.transaction(group):
        rows = zip(batch.keys, batch.values, strict=False)
        list(rows)

    assert committed(group) == COUNT


@only("file")
def test_a_loop_over_a_changed_column_passes_nothing(group: Group) -> None:
    batch: Any = next(group.batches())
    batch.values.reverse()
    leave_at(3, batch.values)

    group.commit()

    assert committed(group) == 0


@only("file")
def test_a_loop_over_a_reordered_list_passes_no_record_that_is_ahead(group: Group) -> None:
    records = group.poll(None)
    records[:] = [records[index] for index in (0, 4, 3, 1, 2)]

    leave_at(3, records)

    assert [record.value for record in group.poll(None)] == [1, 2, 3, 4]


@everywhere
@pytest.mark.parametrize("index", [2, COUNT - 1])
def test_a_commit_after_a_loop_covers_what_it_has_passed(group: Group, batch: Any, index: int) -> None:
    leave_at(index, batch)

    group.commit()

    assert committed(group) == index


@only("file")
def test_the_furthest_loop_decides(group: Group, batch: Any) -> None:
    for index in (0, 3, 2, 1):
        leave_at(index, batch)

    group.commit()

    assert committed(group) == 3


@only("file")
def test_peeks_around_and_inside_a_complete_loop_change_nothing(group: Group, batch: Any) -> None:
    next(iter(batch))
    for _ in batch:
        next(iter(batch))
    any(batch)

    group.commit()

    assert committed(group) == COUNT


@only("file")
def test_a_batch_without_a_loop_is_confirmed(group: Group, batch: Any) -> None:
    assert batch[0] in batch
    assert len(batch[1:]) == len(batch) - 1

    group.commit()

    assert committed(group) == COUNT


@only("file")
def test_a_poll_in_a_running_loop_returns_the_rest(group: Group) -> None:
    running = iter(group.poll(None))
    list(islice(running, 3))

    assert [record.value for record in group.poll(None)] == [2, 3, 4]


@only("file")
def test_a_new_iterator_gets_the_whole_batch(group: Group) -> None:
    """The exception has also left the loop over the batches, and may have rolled back a bulk insert."""
    leave_at(2, next(group.batches()))

    assert next(group.batches()).values == ALL


@only("file")
@blocking_only("The event loop keeps its last results.")
def test_a_peek_does_not_keep_a_confirmed_list_in_memory(group: Group) -> None:
    records = group.poll(None)
    next(iter(records))
    reference = weakref.ref(records)

    gc.disable()
    try:
        del records
        group.poll(0)

        assert reference() is None
    finally:
        gc.enable()


# Nothing repeats forever


@everywhere
def test_five_loops_that_are_left_at_one_record_raise(group: Group, request_more: Any) -> None:
    leave_at(2, request_more())
    for _ in range(4):
        leave_at(0, request_more())
    with pytest.raises(UsageError, match=r"offset 2.*group\.records\(\).*list\(batch\)"):
        request_more()

    for _ in range(5):
        leave_at(0, request_more())
    with pytest.raises(UsageError):
        request_more()

    assert unread(group) == [2, 3, 4]


@only("file")
def test_progress_starts_the_count_again(group: Group) -> None:
    for _ in range(COUNT - 1):
        leave_at(1, group.poll(None))
        for _ in range(3):
            leave_at(0, group.poll(None))

    assert [record.value for record in group.poll(None)] == [COUNT - 1]


@only("file")
def test_a_program_that_seeks_may_retry_without_a_limit(group: Group) -> None:
    for _ in range(10):
        leave_at(0, group.poll(None))
        group.seek(group.assignment[0], 0)

    assert unread(group) == ALL


@only("file")
def test_partitions_that_take_turns_reach_the_limit(store: Store) -> None:
    topic = store.topic("in", partitions=2, value=int)
    for partition in range(2):
        topic.append_many(range(COUNT), partition=partition)

    def peek_at_each_list(group: Group) -> None:
        for _ in range(10):
            any(group.poll(None))

    with store.consumer_group("g", topic) as group, pytest.raises(UsageError):
        peek_at_each_list(group)


# Leaving the block


def read_once(store: Store, handle: Callable[[Any], object], *, way: str = "poll", **settings: Any) -> list[int]:
    """Run a script that handles one list or batch, and return what is left for its next run."""
    topic = store.topic("in", value=int)
    topic.append_many(range(COUNT))
    with suppress(OSError), store.consumer_group("g", topic, **settings) as group:
        handle(group.poll(None) if way == "poll" else next(group.batches()))
    with store.consumer_group("g", topic) as group:
        return unread(group)


@everywhere
@pytest.mark.parametrize("way", ["poll", "batches"])
@pytest.mark.parametrize(
    ("handle", "expected"), [(list, []), (partial(leave_at, 2), [2, 3, 4]), (len, ALL)], ids=["end", "left", "no loop"]
)
def test_a_normal_exit_confirms_what_a_loop_has_passed(store: Store, way: str, handle: Any, expected: Any) -> None:
    assert read_once(store, handle, way=way) == expected


@only("file", *SERVERS)
def test_an_exit_by_an_exception_confirms_nothing(store: Store) -> None:
    def fail_after_the_loop(records: Any) -> None:
        list(records)
        raise OSError

    assert read_once(store, fail_after_the_loop) == ALL


@only("file", *SERVERS)
def test_an_exit_without_auto_commit_confirms_nothing(store: Store) -> None:
    assert read_once(store, list, enable_auto_commit=False) == ALL


@everywhere
def test_an_undecodable_record_is_not_confirmed(store: Store) -> None:
    raw_topic = store.topic("in")
    raw_topic.append_many([b"0", b"{", b"2"])

    with store.consumer_group("g", store.topic("in", value=JSON)) as group:
        list(group.poll(None))
        for request_more in (partial(group.poll, None), partial(next, group.batches()), partial(unread, group)):
            with pytest.raises(DeserializationError, match=r"offset 1.*on_error='skip'"):
                request_more()
        group.commit()

    with store.consumer_group("g", raw_topic) as raw_group:
        assert [record.value for record in raw_group.records(until="end")] == [b"{", b"2"]


# A transaction covers the whole batch


@everywhere
def test_a_transaction_is_refused_after_a_loop_that_was_left_early(store: Store, group: Group, batch: Any) -> None:
    def send_two() -> None:
        with store.transaction(group) as tx:
            for _ in islice(batch, 2):
                tx.send("out", b"")

    with pytest.raises(TransactionStateError, match="left early"):
        send_two()

    assert list(store.topic("out").read()) == []
    assert unread(group) == ALL


@only("file")
def test_a_transaction_may_leave_its_loop_at_the_last_record(store: Store, group: Group, batch: Any) -> None:
    with store.transaction(group):
        list(zip(range(COUNT), batch, strict=False))

    assert committed(group) == COUNT
    assert unread(group) == []


@only("file")
def test_a_transaction_is_refused_if_it_gets_a_record_twice(store: Store, group: Group) -> None:
    def poll_twice() -> None:
        with store.transaction(group):
            leave_at(2, group.poll(None))
            list(group.poll(None))

    with pytest.raises(TransactionStateError, match="left early"):
        poll_twice()

    assert unread(group) == ALL


@only("file")
def test_a_transaction_that_polls_may_follow_a_failed_one(store: Store, group: Group) -> None:
    with store.transaction(group) as tx:
        leave_at(2, group.poll(None))
        tx.abort()

    with store.transaction(group):
        list(group.poll(None))

    assert committed(group) == COUNT


@everywhere
def test_a_second_transaction_for_one_batch_is_refused(store: Store, group: Group, batch: Any) -> None:
    with store.transaction(group) as tx:
        tx.send("out", b"")

    for _ in range(2):
        with pytest.raises(TransactionStateError, match="offsets 0 to 4"), store.transaction(group) as tx:
            tx.send("out", b"")

    assert len(list(store.topic("out").read())) == 1


@only("file")
def test_each_transaction_may_poll_its_own_list(store: Store, group: Group) -> None:
    for _ in range(COUNT + 2):
        with store.transaction(group):
            list(group.poll(0, max_records=1))

    assert committed(group) == COUNT


@only("file")
def test_a_transaction_may_commit_a_seek_after_another_one(store: Store, group: Group, batch: Any) -> None:
    with store.transaction(group):
        pass
    group.seek(group.assignment[0], 1)

    with store.transaction(group):
        pass

    assert committed(group) == 1

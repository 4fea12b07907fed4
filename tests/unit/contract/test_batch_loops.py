"""A commit never covers the records of a batch that the program's loop has not reached."""

import asyncio
import copy
import gc
import logging
import pickle
import re
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import groupby, islice
from typing import Any

import pytest

from kafkalite import ConsumerGroup, Store, aio
from kafkalite.api.groups import batch_loops
from kafkalite.errors import TransactionStateError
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


# Abandoned loops


@pytest.fixture
def warned_counts(caplog: pytest.LogCaptureFixture) -> Callable[[], list[int]]:
    """A function that returns the number of unreached records in each warning so far."""
    return lambda: [int(count) for count in re.findall(r"never reached (\d+)", caplog.text)]


def fail_at_the_second_record(batch: Iterable[Any]) -> None:
    with suppress(OSError):
        for record in batch:
            if record.value == 1:
                raise OSError


@everywhere
def test_a_poll_warns_of_an_abandoned_loop(group: Group, warned_counts: Any) -> None:
    fail_at_the_second_record(group.poll(None))

    records = group.poll(0)

    assert records == []
    assert warned_counts() == [3]


@only("file", *SERVERS)
def test_the_next_batch_warns_of_an_abandoned_loop(group: Group, warned_counts: Any) -> None:
    for batch in group.batches(until="end"):
        fail_at_the_second_record(batch)

    assert warned_counts() == [3]


@only("file", *SERVERS)
def test_a_commit_warns_of_an_abandoned_loop(group: Group, batch: Any, warned_counts: Any) -> None:
    fail_at_the_second_record(batch)

    group.commit()

    assert committed(group) == COUNT
    assert warned_counts() == [3]


@only("file", *SERVERS)
def test_a_transaction_warns_of_an_abandoned_loop(store: Store, group: Group, batch: Any, warned_counts: Any) -> None:
    with store.transaction(group):
        fail_at_the_second_record(batch)

    assert warned_counts() == [3]


@only("file")
def test_the_warning_is_printed_if_logging_is_not_configured(
    group: Group, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    fail_at_the_second_record(group.poll(None))

    with monkeypatch.context() as patch:
        patch.setattr(logging.root, "handlers", [])
        group.poll(0)

    assert "group.records()" in capsys.readouterr().err


@only("file")
def test_a_batch_is_reported_once(group: Group, warned_counts: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch_loops, "WARNING_INTERVAL_SECONDS", 0.0)
    fail_at_the_second_record(group.poll(None))

    group.commit()
    group.poll(0)

    assert warned_counts() == [3]


@only("file")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_warnings_of_abandoned_loops_are_rate_limited(store: Store, kind: str, warned_counts: Any) -> None:
    topic = store.topic("in", value=int)
    topic.append_many(range(30))

    with getattr(store, kind)("g", topic) as group:
        while records := group.poll(0, max_records=3):
            next(iter(records))

    assert warned_counts() == [2]


@only("file")
def test_the_furthest_loop_counts(group: Group, batch: Any, warned_counts: Any) -> None:
    for count in (1, 3, 2, 1):
        list(islice(batch, count))

    group.commit()

    assert warned_counts() == [2]


@only("file")
def test_peeks_around_and_inside_a_full_loop_cause_no_warning(group: Group, batch: Any, warned_counts: Any) -> None:
    next(iter(batch))
    for _ in batch:
        next(iter(batch))
        next(iter(batch))
    group.commit()
    next(iter(batch))
    group.poll(0)

    assert warned_counts() == []


@only("file")
def test_a_batch_without_a_loop_causes_no_warning(group: Group, warned_counts: Any) -> None:
    for batch in group.batches(until="end"):
        sum(batch.values)

    assert warned_counts() == []


@only("file")
def test_records_that_are_delivered_again_cause_no_warning(store: Store, group: Group, warned_counts: Any) -> None:
    fail_at_the_second_record(next(group.batches()))
    with store.transaction(group) as tx:
        fail_at_the_second_record(group.poll(None))
        tx.abort()
    fail_at_the_second_record(group.poll(None))
    group.seek(group.assignment[0], 1)
    fail_at_the_second_record(group.poll(None))
    group.close()

    assert warned_counts() == []


@only("file")
@pytest.mark.parametrize(("enable_auto_commit", "expected"), [(True, [4]), (False, [])])
def test_a_poll_in_an_unfinished_loop_warns_if_it_leads_to_a_commit(
    store: Store, enable_auto_commit: bool, expected: list[int], warned_counts: Any
) -> None:
    topic = store.topic("in", value=int)
    topic.append_many(range(COUNT))

    with store.consumer_group("g", topic, enable_auto_commit=enable_auto_commit) as group:
        for _ in group.poll(None):
            group.poll(0)

    assert warned_counts() == expected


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


@only("file", *SERVERS)
@pytest.mark.parametrize(("released_count", "expected"), [(0, [3]), (1, [2]), (3, [])])
def test_a_share_group_warns_of_the_unreached_records_that_it_accepts(
    store: Store, released_count: int, expected: list[int], warned_counts: Any
) -> None:
    topic = store.topic("jobs", value=int)
    topic.append_many(range(COUNT))

    with store.share_group("g", topic) as group:
        records = group.poll(None)
        fail_at_the_second_record(records)
        for record in records[COUNT - released_count :]:
            group.release(record)
        group.poll(0)

    assert warned_counts() == expected


@only("file", *SERVERS)
def test_a_share_group_does_not_warn_of_records_that_a_loop_reaches(store: Store, warned_counts: Any) -> None:
    topic = store.topic("jobs", value=int)
    topic.append_many(range(COUNT))

    with store.share_group("g", topic) as group:
        fail_at_the_second_record(group.poll(None))
        next(group.records())
        records = group.poll(None)
        next(iter(records))
        list(records)
        group.poll(0)

    assert warned_counts() == []

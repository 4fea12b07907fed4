"""Async consumer groups: confirmation, commits, waiting, cancellation and callbacks."""

import asyncio
import gc
import re
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition, aio
from kafkalite.errors import ClosedError, ConcurrentUseError, FencedMemberError, UnknownTopicError
from kafkalite.system.member_file import HEARTBEAT
from kafkalite.system.wakeup import Interest
from tests.kit.internals import membership
from tests.kit.manual_clock import until
from tests.unit.aio.kit import PATIENCE, assert_few_threads, in_loop, sockets, soon, turns

ZERO = TopicPartition("t", 0)


@in_loop
async def test_group_delivers_each_record_and_commits_confirmed_offsets(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=3, value=int)
        for number in range(30):
            await topic.append(number, partition=number % 3)
        async with store.consumer_group("g", topic) as group:
            seen = [record.value async for record in group.records(until="end")]
            assert sorted(group.assignment) == [TopicPartition("t", number) for number in range(3)]
            assert set((await group.lag()).values()) == {0}
            assert list((await group.members()).values()) == [group.assignment]
        assert sorted(seen) == list(range(30))
        async with store.consumer_group("g", [topic]) as group:
            assert [record async for record in group.records(until="end")] == []
            assert await group.committed() == {TopicPartition("t", number): 10 for number in range(3)}
        assert repr(group) == "<aio.ConsumerGroup 'g', not entered>"


@pytest.mark.parametrize("breaks", [False, True])
@in_loop
async def test_closing_unmaps_the_members_file_without_a_garbage_collection(path: Path, breaks: bool) -> None:
    """Windows cannot delete a store while one of its files is mapped."""
    gc.disable()
    try:
        async with aio.connect(path) as store:
            await (await store.topic("t")).append_many([b"1", b"2"])
            async with store.consumer_group("g", "t") as group:
                async for _ in group.records(until="end"):
                    if breaks:
                        break
                mapped = weakref.ref(membership(group._sync).file.words.obj)
        await turns(3)
        until(lambda: mapped() is None, "the file is unmapped")
    finally:
        gc.enable()


@in_loop
async def test_break_confirms_nothing_and_commit_includes_the_in_flight_record(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        await topic.append_many(range(10))
        async with store.consumer_group("g", [topic]) as group:
            async for record in group:
                if record.value == 3:
                    break
        async with store.consumer_group("g", [topic]) as group:
            assert (await anext(aiter(group))).value == 3  # it was in flight
            await group.commit()
        async with store.consumer_group("g", [topic]) as group:
            assert [record.value async for record in group.records(until="end", max_records=2)] == [4, 5]
            assert await group.position() == {ZERO: 6}  # the loop asked for more than `max_records`
            await group.commit({ZERO: 8})
            await group.seek(ZERO, 7)
            assert (await anext(aiter(group))).value == 7
            await group.pause([ZERO])
            assert await group.poll(timeout=0) == []
            await group.resume([ZERO])


@in_loop
async def test_callbacks_of_many_groups_may_all_wait_for_a_commit_at_once(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        told = await store.topic("told", value=str)
        await topic.append(1)

        async def on_assigned(group: aio.ConsumerGroup[Any, Any], _: object) -> None:
            await told.append(group.group_id)

        async def read(group_id: str) -> list[int]:
            async with store.consumer_group(group_id, topic, on_assigned=on_assigned) as group:
                return [record.value async for record in group.records(until="end")]

        names = [f"g{number}" for number in range(9)]
        assert await asyncio.gather(*map(read, names)) == [[1]] * 9
        assert sorted([record.value async for record in told.read()]) == names


@in_loop
async def test_poll_and_batches_confirm_the_previous_records(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        await topic.append_many(range(6))
        async with store.consumer_group("g", [topic]) as group:
            assert [record.value for record in await group.poll(timeout=60, max_records=2)] == [0, 1]
            assert [record.value for record in await group.poll(timeout=60, max_records=2)] == [2, 3]
        async with store.consumer_group("g", [topic]) as group:
            batches = [list(batch.values) async for batch in group.batches(until="end")]
            assert batches == [[4, 5]]
        async with store.consumer_group("g", "t") as group:
            assert await group.poll(timeout=0.001) == []
            assert await group.committed() == {ZERO: 6}


@in_loop
async def test_a_member_that_waits_is_woken_and_costs_no_thread(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=4, value=int)
        seen: list[int] = []

        async def work() -> None:
            async with store.consumer_group("g", [topic]) as group:
                groups.append(group)
                async for record in group:
                    seen.append(record.value)  # noqa: PERF401  (each as it comes)

        groups: list[aio.ConsumerGroup[bytes, int]] = []
        workers = [asyncio.create_task(work()) for _ in range(6)]
        await soon(lambda: len(groups) == 6)
        for number in range(40):
            await topic.append(number, partition=number % 4)
            await turns(number % 3)
        await soon(lambda: len(set(seen)) == 40)
        assert_few_threads(4)
        for group in groups:
            group.stop()
        await asyncio.gather(*workers)
        assert sockets(store) == []
    assert sorted(set(seen)) == list(range(40))


@in_loop
async def test_a_pipe_from_before_a_rebalance_needs_no_garbage_collection(
    path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    uncollected: list[Interest] = []

    def new_interest(*arguments: Any) -> Interest:
        uncollected.append(Interest(*arguments))
        return uncollected[-1]

    monkeypatch.setattr("kafkalite.local.groups.assignment.Interest", new_interest)
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=2)
        async with store.consumer_group("g", [topic]) as first:
            while not sockets(store):
                await first.poll(timeout=0.01)
            async with store.consumer_group("g", [topic]):
                await first.poll(timeout=0)

        assert sockets(store) == []


@in_loop
async def test_a_cancelled_wait_has_taken_nothing(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        for kind in ("records", "poll", "batches"):
            async with store.consumer_group(kind, [topic], auto_offset_reset="latest") as group:
                seen = await _seen_in_spite_of_cancelling(topic, group, kind)
            assert seen == list(range(40)), kind
        assert sockets(store) == []


async def _seen_in_spite_of_cancelling(
    topic: aio.Topic[bytes, int], group: aio.ConsumerGroup[bytes, int], kind: str
) -> list[int]:
    take = partial(_take, kind, group, aiter(group), group.batches())
    seen: list[int] = []
    for number in range(40):
        task = asyncio.create_task(take())
        await turns(number % 7)
        await topic.append(number)
        await turns((number * 7) % 60)
        task.cancel()
        try:
            seen += await task
        except asyncio.CancelledError:
            continue
    while len(seen) < 40:
        seen += await take()
    return seen


@in_loop
async def test_records_fetched_for_a_canceled_task_are_redelivered(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        await topic.append_many(range(5))
        for kind in ("records", "poll", "batches"):
            async with store.consumer_group(kind, [topic]) as group:
                records = aiter(group)
                batches = group.batches()
                name = {"records": "_next_run", "poll": "poll", "batches": "_next_batch"}[kind]
                with _slow(group, name) as (has_taken, go_on):
                    task = asyncio.create_task(_take(kind, group, records, batches))
                    await soon(has_taken.is_set)
                    task.cancel()
                    with pytest.raises(asyncio.CancelledError):
                        await task
                    go_on.set()
                assert (await _take(kind, group, records, batches))[0] == 0, kind


@contextmanager
def _slow(group: aio.ConsumerGroup[bytes, int], name: str) -> Iterator[tuple[threading.Event, threading.Event]]:
    """A member whose thread fetches something, and then takes its time."""
    has_taken = threading.Event()
    go_on = threading.Event()
    take = getattr(group._sync, name)

    def slow(*arguments: Any, **named: Any) -> Any:
        taken = take(*arguments, **named)
        has_taken.set()
        assert go_on.wait(PATIENCE)
        return taken

    setattr(group._sync, name, slow)
    try:
        yield has_taken, go_on
    finally:
        go_on.set()
        delattr(group._sync, name)


async def _take(kind: str, group: aio.ConsumerGroup[bytes, int], records: Any, batches: Any) -> list[int]:
    """The next record or records of a member, in one of three ways."""
    if kind == "records":
        return [(await anext(records)).value]
    if kind == "poll":
        return [record.value for record in await group.poll(timeout=None)]
    return list((await anext(batches)).values)


@in_loop
async def test_leaving_by_an_exception_or_by_cancelling_confirms_nothing(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        await topic.append_many(range(5))

        async def work(end: BaseException | None) -> None:
            async with store.consumer_group("g", [topic]) as group:
                async for record in group:
                    seen.append(record.value)
                    if end is not None and len(seen) % 2 == 0:
                        raise end

        seen: list[int] = []
        with pytest.raises(ZeroDivisionError):
            await work(ZeroDivisionError())
        assert seen == [0, 1]
        task = asyncio.create_task(work(None))
        await soon(lambda: len(seen) == 6)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        assert seen == [0, 1, 1, 2, 3, 4]
        async with store.consumer_group("g", [topic]) as group:
            assert [record.value async for record in group.records(until="end")] == []  # it had asked for more


@in_loop
async def test_callbacks_are_called_in_the_loop_and_awaited(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=2)
        said: list[tuple[str, list[TopicPartition]]] = []

        async def assigned(_group: object, partitions: list[TopicPartition]) -> None:
            await asyncio.sleep(0)
            said.append(("assigned", partitions))

        def revoked(_group: object, partitions: list[TopicPartition]) -> None:
            assert asyncio.get_running_loop()
            said.append(("revoked", partitions))

        async with store.consumer_group("g", [topic], on_assigned=assigned, on_revoked=revoked) as group:
            both = [TopicPartition("t", 0), TopicPartition("t", 1)]
            assert await group.poll(timeout=0) == []
            assert said == [("assigned", both)]
        assert said[1:] == [("revoked", both)]

        def fail(_group: object, _partitions: object) -> None:
            raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError):
            async with store.consumer_group("other", [topic], on_assigned=fail) as group:
                await group.poll(timeout=0)


@in_loop
async def test_only_one_task_reads_but_others_may_call_methods(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        async with store.consumer_group("g", [topic]) as group:
            waiting = asyncio.create_task(anext(aiter(group)))  # type: ignore[arg-type]
            await soon(lambda: sockets(store) != [])
            with pytest.raises(ConcurrentUseError):
                await group.poll()
            assert await group.lag() == {ZERO: 0}
            await group.commit()
            await topic.append(1)
            assert (await waiting).value == 1  # type: ignore[attr-defined]


@in_loop
async def test_closing_the_store_leaves_the_group_and_stops_waiting_tasks(path: Path) -> None:
    store = await aio.connect(path)
    topic = await store.topic("t", value=int)
    await topic.append(1)
    group = store.consumer_group("g", [topic])
    await group.join()
    records = aiter(group)
    assert (await anext(records)).value == 1
    waiting = asyncio.create_task(anext(records))  # type: ignore[arg-type]
    await soon(lambda: sockets(store) != [])
    await store.close()
    with pytest.raises(ClosedError):
        await waiting
    await group.close()
    with pytest.raises(ClosedError):
        await group.poll()
    with kafkalite.connect(path) as again, again.consumer_group("g", ["t"]) as member:
        assert member.committed() == {ZERO: 1}


@in_loop
async def test_member_that_waited_once_is_still_fenced_when_it_stops_polling(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        async with store.consumer_group("g", [topic], max_poll_interval_ms=200) as group:
            waiting = asyncio.create_task(anext(aiter(group)))  # type: ignore[arg-type]
            await soon(lambda: sockets(store) != [])
            await topic.append(1)
            await waiting
            member = membership(group._sync)
            await soon(lambda: not member.file.words[HEARTBEAT])
            with pytest.raises(FencedMemberError):
                await group.commit()


@in_loop
async def test_rejoined_member_is_not_fenced_while_waiting(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", value=int)
        async with store.consumer_group("g", [topic]) as group:
            former = membership(group._sync)
            assert former is not None
            former.remove()
            waiting = asyncio.create_task(anext(aiter(group)))  # type: ignore[arg-type]
            await soon(lambda: sockets(store) != [])
            member = membership(group._sync)
            assert member is not former
            assert member.is_waiting
            await topic.append(1)
            await waiting


@in_loop
async def test_patterns_and_unknown_topics(path: Path) -> None:
    async with aio.connect(path) as store:
        await (await store.topic("order-1", value=int)).append(1)
        async with store.consumer_group("g", re.compile("order-.*"), key=str, value=int) as group:
            assert [record.value async for record in group.records(until="end")] == [1]
        with pytest.raises(UnknownTopicError):
            await store.consumer_group("g", ["nowhere"]).join()

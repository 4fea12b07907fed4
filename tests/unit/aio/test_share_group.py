"""Async share groups: acknowledgements, waiting, cancellation and work sharing."""

import asyncio
import contextlib
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import TopicPartition, aio
from kafkalite.aio.context import Context
from kafkalite.errors import (
    ClosedError,
    ConcurrentUseError,
    ConfigError,
    InvalidGroupIdError,
    InvalidRecordStateError,
    UnknownTopicError,
)
from kafkalite.system import wakeup
from kafkalite.system.loop.waiting import LogWatcher
from tests.unit.aio.kit import PATIENCE, assert_few_threads, in_loop, sockets, soon, turns, values

ZERO = TopicPartition("jobs", 0)


@in_loop
async def test_each_record_goes_to_one_member_and_asking_for_more_accepts(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", partitions=2, value=int)
        await jobs.append_many(range(200))
        seen: list[int] = []

        async def work() -> None:
            async with store.share_group("g", [jobs]) as group:
                async for record in group.records(until="end"):
                    assert record.delivery_count == 1
                    seen.append(record.value)
                    await turns(1)

        await asyncio.gather(*(work() for _ in range(4)))
        assert sorted(seen) == list(range(200))
        async with store.share_group("g", "jobs") as group:
            assert [record async for record in group.records(until="end")] == []
            assert await group.lag() == {ZERO: 0, TopicPartition("jobs", 1): 0}
            assert [partition["partition"] for partition in await group.describe()] == [0, 1]


@in_loop
async def test_acknowledgements_are_queued_immediately_and_written_by_commit(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        dead = await store.topic("dead", value=int)
        await jobs.append_many(range(3))
        async with store.share_group("g", jobs, dead_letter=dead) as group:
            first, second, third = await group.poll(timeout=0)
            group.accept(first)
            group.release(second)
            group.reject(third)
            with pytest.raises(InvalidRecordStateError):
                group.accept(first)
            await group.commit()
            assert await group.lag() == {ZERO: 1}
            assert group.archived_count == 1
            assert [(record.value, record.delivery_count) for record in await group.poll(timeout=0)] == [(1, 2)]
        assert await values(dead) == [2]


@in_loop
async def test_in_flight_records_are_released_on_exit(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append_many(range(5))
        with pytest.raises(ZeroDivisionError):  # noqa: PT012  (the block is what is tested)
            async with store.share_group("g", jobs) as group:
                async for record in group:
                    if record.value == 2:
                        raise ZeroDivisionError
        async with store.share_group("g", jobs) as group:
            delivered = [(record.value, record.delivery_count) async for record in group.records(until="end")]
        assert sorted(delivered) == [(2, 2), (3, 1), (4, 1)]


@in_loop
async def test_waiting_member_is_woken_without_polling_or_a_thread(path: Path) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup, "MAX_SLEEP", PATIENCE)
        async with aio.connect(path) as store:
            jobs = await store.topic("jobs", value=int)
            groups: list[aio.ShareGroup[bytes, int]] = []
            seen: list[int] = []

            async def work() -> None:
                async with store.share_group("g", [jobs]) as group:
                    groups.append(group)
                    async for record in group:
                        seen.append(record.value)  # noqa: PERF401  (each as it comes)

            workers = [asyncio.create_task(work()) for _ in range(8)]
            await soon(lambda: len(groups) == 8 and sockets(store) != [])
            for number in range(20):
                await jobs.append(number)
                await soon(lambda number=number: len(seen) > number)  # type: ignore[misc]
            await soon(lambda: len(sockets(store)) == 1)
            assert_few_threads(4)
            for group in groups:
                group.stop()
            await asyncio.gather(*workers)
            assert sorted(seen) == list(range(20))
            assert sockets(store) == []


@in_loop
async def test_released_record_reaches_a_waiting_member_after_its_delay(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append(1)
        async with store.share_group("g", [jobs]) as group:
            records = aiter(group)
            group.release(await anext(records), delay=0.05)
            again = await anext(records)
            assert again.value == 1
            assert again.delivery_count == 2


@in_loop
async def test_until_end_waits_for_in_flight_records_of_other_members(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append_many([1, 2])
        async with store.share_group("g", [jobs]) as first, store.share_group("g", [jobs]) as second:
            taken = [await anext(aiter(first)) for _ in range(1)]
            rest = asyncio.create_task(_all(second.records(until="end")))
            await soon(lambda: sockets(store) != [])
            assert not rest.done()
            first.release(taken[0])
            await first.close()
            assert sorted(await rest) == [1, 2]


async def _all(records: Any) -> list[int]:
    return [record.value async for record in records]


@in_loop
async def test_limits_of_an_iterator_hold(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append_many(range(5))
        async with store.share_group("g", [jobs]) as group:
            limited = group.records(until="end", max_records=2)
            assert await _all(limited) == [0, 1]
            assert [record async for record in limited] == []
            assert await _all(group.records(until=None, timeout=1e-9)) == [2, 3, 4]  # it looks before it times out
            assert await group.poll(timeout=0.01) == []
            for wrong in ({"until": "start"}, {"max_records": 0}):
                with pytest.raises(ConfigError):
                    group.records(**wrong)  # type: ignore[arg-type]


@in_loop
async def test_a_cancelled_wait_has_taken_nothing(path: Path) -> None:
    async with aio.connect(path) as store:
        for kind in ("records", "poll"):
            jobs = await store.topic(kind, value=int)
            async with store.share_group("g", [jobs]) as group:
                seen = await _seen_in_spite_of_cancelling(jobs, group, kind)
            assert sorted(seen) == list(range(40)), kind
        assert sockets(store) == []


async def _seen_in_spite_of_cancelling(
    jobs: aio.Topic[bytes, int], group: aio.ShareGroup[bytes, int], kind: str
) -> list[int]:
    records = aiter(group)
    seen: list[int] = []
    for number in range(40):
        task = asyncio.create_task(_take(kind, group, records))
        await turns(number % 7)
        await jobs.append(number)
        await turns((number * 7) % 60)
        task.cancel()
        try:
            seen += await task
        except asyncio.CancelledError:
            continue
    while len(seen) < 40:
        seen += await _take(kind, group, records)
    return seen


async def _take(kind: str, group: aio.ShareGroup[bytes, int], records: Any) -> list[int]:
    """The next record or records, all delivered for the first time as far as anybody has seen."""
    delivered = [await anext(records)] if kind == "records" else await group.poll(timeout=None)
    assert [record.delivery_count for record in delivered] == [1] * len(delivered)
    return [record.value for record in delivered]


@in_loop
async def test_records_acquired_for_a_canceled_task_are_returned_immediately(path: Path) -> None:
    async with aio.connect(path) as store:
        for kind in ("records", "poll"):
            jobs = await store.topic(kind, value=int)
            await jobs.append(7)
            async with store.share_group("g", [jobs]) as group, store.share_group("g", [jobs]) as other:
                with _slow(group) as (has_acquired, go_on):
                    task = asyncio.create_task(_take(kind, group, aiter(group)))
                    await soon(has_acquired.is_set)
                    task.cancel()
                    with pytest.raises(asyncio.CancelledError):
                        await task
                    assert await other.poll(timeout=0) == []
                    go_on.set()
                delivered = await other.poll(timeout=PATIENCE)
                assert [(record.value, record.delivery_count) for record in delivered] == [(7, 1)], kind


@contextmanager
def _slow(group: aio.ShareGroup[bytes, int]) -> Iterator[tuple[threading.Event, threading.Event]]:
    """A member whose thread acquires something, and then takes its time."""
    has_acquired = threading.Event()
    go_on = threading.Event()
    assert group._sync is not None
    member = group._sync._acquisitions
    fetch = member.fetch

    def slow(*arguments: Any) -> bool:
        fetched = fetch(*arguments)
        has_acquired.set()
        assert go_on.wait(PATIENCE)
        return fetched

    member.fetch = slow  # type: ignore[method-assign]
    try:
        yield has_acquired, go_on
    finally:
        go_on.set()
        del member.fetch  # type: ignore[method-assign]


@in_loop
async def test_a_record_of_a_former_iterator_stays_delivered_when_the_next_is_cancelled(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append(7)
        async with store.share_group("g", [jobs]) as group:
            assert (await anext(aiter(group))).delivery_count == 1
            assert group._sync is not None
            await group._call_queue.call(lambda: group._sync._next(group._sync._begin_iteration(None, None), 0))  # type: ignore[union-attr]
            await group._call_queue.call(group._withdraw)
            assert (await anext(aiter(group))).delivery_count == 2


@in_loop
async def test_one_task_takes_others_may_acknowledge_and_ask(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs", value=int)
        await jobs.append(1)
        async with store.share_group("g", [jobs]) as group:
            (record,) = await group.poll(timeout=60)
            waiting = asyncio.create_task(group.poll(timeout=None))
            await soon(lambda: sockets(store) != [])
            with pytest.raises(ConcurrentUseError):
                await group.poll()
            with pytest.raises(ConcurrentUseError):
                await anext(aiter(group))
            with pytest.raises(InvalidRecordStateError):
                group.accept(record)  # asking for the next has done it
            assert await group.lag() == {ZERO: 0}
            await jobs.append(2)
            assert [delivered.value for delivered in await waiting] == [2]


@in_loop
async def test_closing_the_store_releases_records_and_stops_waiting_tasks(path: Path) -> None:
    store = await aio.connect(path)
    jobs = await store.topic("jobs", value=int)
    await jobs.append(1)
    group = store.share_group("g", [jobs])
    other = store.share_group("other", [jobs])
    await group.__aenter__()
    await other.__aenter__()

    in_flight = await anext(aiter(group))
    assert in_flight.value == 1
    polled = await other.poll(timeout=60)
    assert [record.value for record in polled] == [1]
    waiting = asyncio.create_task(other.poll(timeout=None))
    await soon(lambda: sockets(store) != [])

    await store.close()

    with pytest.raises(ClosedError):
        await waiting
    await group.close()
    with pytest.raises(ClosedError):
        await group.poll()

    with kafkalite.connect(path) as again:
        with again.share_group("g", ["jobs"]) as member:
            redelivered = list(member.records(until="end"))
            assert [record.delivery_count for record in redelivered] == [2]
        with again.share_group("other", ["jobs"]) as member:
            remaining = list(member.records(until="end"))
            assert remaining == []


@in_loop
async def test_invalid_arguments_raise_at_the_call_or_on_entry(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs")
        with pytest.raises(InvalidGroupIdError):
            store.share_group("", [jobs])
        with pytest.raises(ConfigError):
            store.share_group("g", [jobs], max_delivery_count=0)
        with pytest.raises(ConfigError):
            store.share_group("g", [b"jobs"])  # type: ignore[list-item]

        with pytest.raises(UnknownTopicError):
            await store.share_group("g", ["nowhere"]).__aenter__()
        with pytest.raises(UnknownTopicError):
            await store.share_group("g", [jobs], dead_letter="nowhere").__aenter__()

        group = store.share_group("g", jobs)
        assert "not entered" in repr(group)
        with pytest.raises(ClosedError):
            await group.poll()
        group.stop()
        assert group.archived_count == 0

        async with group:
            assert "closed" not in repr(group)
        assert "closed" in repr(group)
        with pytest.raises(ClosedError):
            await group.commit()
        await group.close()


@in_loop
async def test_cancellation_while_joining_leaves_no_member(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs")
        for count in range(30):
            group = store.share_group("g", [jobs])
            task = asyncio.create_task(group.__aenter__())
            await turns(count)
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
                await group.close()
            await soon(lambda group=group: group._call_queue.is_idle)  # type: ignore[misc]
            assert group._sync is None or group._sync._closed


@in_loop
async def test_a_busy_index_starts_no_step(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise each idle member reads again in a thread, which keeps the index busy for the others."""
    steps = list[object]()
    busy = list(range(20))
    until = LogWatcher.until
    poll = kafkalite.ShareGroup.poll

    async def busy_at_first(self: LogWatcher, interest: Any, ready: Any, deadline: Any) -> bool:
        def check() -> bool:
            with pytest.MonkeyPatch.context() as patch:
                if busy:
                    busy.pop()
                    patch.setattr(Context, "can_read_now", lambda _: False)
                return bool(ready())

        return await until(self, interest, check, deadline)

    def counted(*arguments: Any, **keywords: Any) -> Any:
        steps.append(arguments)
        return poll(*arguments, **keywords)

    monkeypatch.setattr(LogWatcher, "until", busy_at_first)
    monkeypatch.setattr(kafkalite.ShareGroup, "poll", counted)
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs")
        async with store.share_group("g", jobs) as group:
            waiting = asyncio.create_task(group.poll(timeout=PATIENCE))
            while busy:  # noqa: ASYNC110
                await asyncio.sleep(0)
            await jobs.append(b"job")
            assert len(await waiting) == 1
            assert len(steps) == 2

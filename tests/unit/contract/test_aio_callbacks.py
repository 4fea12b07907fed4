"""An asyncio rebalance callback can await its own group, as in aiokafka."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from kafkalite import TopicPartition, aio
from kafkalite.errors import ClosedError, OffsetOutOfRangeError
from tests.unit.aio.kit import PATIENCE, in_loop, turns

Group = aio.ConsumerGroup[Any, Any]
Partitions = list[TopicPartition]
FIRST = TopicPartition("orders", 0)


@asynccontextmanager
async def shop(target: str, partitions: int = 1) -> AsyncIterator[aio.Store]:
    """Open a store with four orders in each partition."""
    async with aio.connect(target) as store:
        orders = await store.topic("orders", partitions=partitions)
        for partition in range(partitions):
            for _ in range(4):  # on Kafka, `append_many` would add a transaction marker
                await orders.append(b"order", partition=partition)
        yield store


def member(store: aio.Store, **callbacks: Any) -> Group:
    return store.consumer_group("billing", "orders", enable_auto_commit=False, **callbacks)


async def read_offsets(group: Group) -> list[int]:
    return [record.offset async for record in group.records(until="end")]


async def committed_offsets(store: aio.Store) -> list[int | None]:
    (group,) = await store.admin.groups("billing")
    return [partition.committed for partition in group.partitions]


@in_loop
async def test_callbacks_seek_and_commit(target: str) -> None:
    async def seek(group: Group, _: Partitions) -> None:
        await group.seek(FIRST, 2)

    async def commit(group: Group, _: Partitions) -> None:
        await group.commit()

    async with shop(target) as store:
        async with member(store, on_assigned=seek, on_revoked=commit) as group:
            assert await read_offsets(group) == [2, 3]

        assert await committed_offsets(store) == [4]


@in_loop
async def test_a_callback_awaits_the_group_through_other_tasks(target: str) -> None:
    answers: list[object] = []

    async def on_assigned(group: Group, partitions: Partitions) -> None:
        await asyncio.wait_for(group.seek(FIRST, 3), PATIENCE)
        await asyncio.gather(group.pause(partitions), group.resume(partitions), group.commit({FIRST: 1}))
        answers.extend(await asyncio.gather(group.position(), group.committed(), group.lag()))
        assert group.member_id in await group.members()
        with pytest.raises(OffsetOutOfRangeError):
            await group.seek(FIRST, 99)

    async with shop(target) as store, member(store, on_assigned=on_assigned) as group:
        assert await read_offsets(group) == [3]

    position, committed, lag = answers
    assert position == {FIRST: 3}
    assert committed == {FIRST: 1}
    assert lag == {FIRST: 1}  # from the position to the end, which is 4


@pytest.mark.parametrize("committer", ["transaction", "older task"])
@in_loop
async def test_a_new_member_starts_at_what_on_revoked_commits(target: str, committer: str) -> None:
    is_revoking = asyncio.Event()

    async def finish_work() -> None:
        await is_revoking.wait()
        if committer == "older task":
            await first.commit()

    async def on_revoked(group: Group, _: Partitions) -> None:
        is_revoking.set()
        await worker
        if committer == "transaction":
            async with store.transaction(group) as transaction:
                await transaction.send(totals, b"8 orders")

    async with shop(target, partitions=2) as store:
        totals = await store.topic("totals")
        worker = asyncio.create_task(finish_work())
        async with member(store, on_revoked=on_revoked) as first:
            await read_offsets(first)
            pending_poll = asyncio.create_task(first.poll(timeout=None))

            async with member(store) as second:
                while not second.assignment:
                    assert await second.poll(timeout=0.05) == []
                positions = await second.position()
                assert list(positions.values()) == [4]  # the end of the one partition that has moved
                await first.close()

        assert await pending_poll == []


@in_loop
async def test_a_callback_polls(target: str) -> None:
    offsets: list[int] = []

    async def drain(group: Group, _: Partitions) -> None:
        records = await asyncio.wait_for(group.poll(max_records=1, timeout=None), PATIENCE)
        offsets.extend(record.offset for record in records)

    async with shop(target) as store, member(store, on_assigned=drain) as group:
        await group.poll(timeout=None)

    assert offsets == [0]


@pytest.mark.parametrize("closed", ["group", "store"])
@in_loop
async def test_a_callback_closes(target: str, closed: str) -> None:
    async def close(group: Group, _: Partitions) -> None:
        if closed == "group":
            await group.close()
        else:
            await store.close()

    async with shop(target) as store:
        with pytest.raises(ClosedError):
            async with member(store, on_assigned=close) as group:
                await read_offsets(group)


@in_loop
async def test_close_from_another_task_lets_a_callback_finish(target: str) -> None:
    has_started = asyncio.Event()

    async def close_during_callback() -> None:
        await has_started.wait()
        await group.close()

    async def on_assigned(group: Group, _: Partitions) -> None:
        has_started.set()
        await turns(3)
        await group.commit({FIRST: 2})

    async with shop(target) as store:
        group = member(store, on_assigned=on_assigned)
        closing = asyncio.create_task(close_during_callback())

        await group.join()
        if not has_started.is_set():  # a broker may assign partitions only after the join
            await group.poll(timeout=None)
        await closing

        assert await committed_offsets(store) == [2]


@in_loop
async def test_on_revoked_commits_when_the_store_closes(target: str) -> None:
    async def commit(group: Group, _: Partitions) -> None:
        await group.commit()

    async with shop(target) as store:
        group = member(store, on_revoked=commit)
        await group.join()
        await read_offsets(group)

    if target != ":memory:":
        async with aio.connect(target) as store:
            assert await committed_offsets(store) == [4]

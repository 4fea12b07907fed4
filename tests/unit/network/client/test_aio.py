"""The async API on a cluster."""

import asyncio
import threading

import pytest

import kafkalite
from kafkalite import TopicPartition, aio
from kafkalite.errors import ClosedError, DeserializationError, UnsupportedError
from tests.unit.aio.kit import in_loop, soon, values
from tests.unit.local.read.waiting import on_wait


async def connected(server: kafkalite.Server) -> aio.Store:
    return await aio.connect(f"kafka://{server.bootstrap}")


@in_loop
async def test_topics_appends_and_reading(server: kafkalite.Server) -> None:
    async with await connected(server) as store:
        topic = await store.topic("t", partitions=2, value=str)
        assert await store.topics() == ["t"]
        assert topic.partition_count == 2
        assert await topic.append("a", partition=1) == ("t", 1, 0, (await anext(topic.read())).timestamp_ms)
        await asyncio.gather(*(topic.append(value, partition=0) for value in "bcd"))
        assert sorted(await values(topic)) == ["a", "b", "c", "d"]
        assert await topic.end_offsets() == {0: 3, 1: 1}
        assert len([record async for record in topic.tail(1)]) == 2
        assert len([record async for record in store.read([topic, "t"])]) == 4
        with pytest.raises(UnsupportedError, match="works on the files"):
            await store.check()


@in_loop
async def test_a_cancelled_read_takes_no_record(server: kafkalite.Server) -> None:
    async with await connected(server) as store:
        topic = await store.topic("t", value=str)
        records = topic.read(until=None)

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(records), 0.1)
        await topic.append("a")
        after_timeout = await anext(records)
        assert after_timeout.value == "a"

        # A record that cannot be deserialized fails one call, and the read continues after it.
        raw = await store.topic("t")
        await raw.append(b"\xff")
        await topic.append("c")
        with pytest.raises(DeserializationError):
            await anext(records)
        after_error = await anext(records)
        assert after_error.value == "c"

        # Closing the store fails a read that is waiting.
        is_waiting = threading.Event()
        with on_wait(is_waiting.set):
            waiting = asyncio.create_task(anext(records))
            await soon(is_waiting.is_set)
        await store.close()
        with pytest.raises(ClosedError):
            await waiting


@in_loop
async def test_producers_and_groups(server: kafkalite.Server) -> None:
    told: list[TopicPartition] = []

    async def assigned(_: object, places: list[TopicPartition]) -> None:
        told.extend(places)

    async with await connected(server) as store:
        topic = await store.topic("t", value=str)
        async with store.producer() as producer:
            places = await asyncio.gather(*(producer.send(topic, value) for value in "abc"))
            assert [place.offset for place in places] == [0, 1, 2]
            assert await producer.send_many(topic, "de") == {0: range(3, 5)}
        async with store.consumer_group("g", topic, on_assigned=assigned) as group:
            assert [record.value async for record in group.records(until="end", max_records=2)] == ["a", "b"]
            await group.commit()
            assert [record.value async for record in group.records(until="end")] == ["c", "d", "e"]
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await anext(aiter(group))
            await topic.append("f")
            assert [record.value for record in await group.poll(timeout=60)] == ["f"]
            assert told == group.assignment == [TopicPartition("t", 0)]
        assert [info.group_id for info in await store.admin.groups()] == ["g"]

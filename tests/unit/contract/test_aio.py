"""Behavior that is specific to asyncio: concurrent tasks, and cancellation."""

import asyncio

import pytest

from kafkalite import OffsetConflictError, aio
from tests.unit.contract.kit import over

pytestmark = pytest.mark.real_time


@over(clusters="Kafka has no conditional appends and no key index")
def test_tasks_use_an_event_store(target: str) -> None:
    async def place(orders: aio.Topic[str, str], value: str) -> bool:
        try:
            await orders.append(value, key="order-1", expected_key_offset=-1)
        except OffsetConflictError:
            return False
        return True

    async def main() -> None:
        async with aio.connect(target) as store:
            orders = await store.topic("orders", partitions=3, key_index=True, key=str, value=str)

            were_placed = await asyncio.gather(*(place(orders, str(number)) for number in range(5)))
            assert were_placed == [True, False, False, False, False]  # concurrent calls take effect in order

            latest = await orders.get("order-1")
            assert latest is not None
            async with store.transaction() as transaction:
                await transaction.send(orders, "paid", key="order-1", expected_key_offset=latest.offset)

            assert [record.value async for record in orders.read(key="order-1")] == ["0", "paid"]
            assert [record.value async for record in orders.items()] == ["paid"]
            assert store.settings["durability"] == "commit"
            stats = await store.admin.stats()
            assert stats.topics == 1

    asyncio.run(main())


def test_tasks_produce_and_consume_in_order(target: str) -> None:
    values = [b"%d" % number for number in range(50)]

    async def main() -> None:
        async with aio.connect(target) as store:
            topic = await store.topic("t")

            async with store.producer() as producer:
                outcomes = await asyncio.gather(*(producer.send(topic, value) for value in values))

            assert [outcome.offset for outcome in outcomes] == list(range(50))
            assert [record.value async for record in topic.tail(2)] == values[-2:]
            assert len([record async for record in topic.read(until=None, timeout=0.01)]) == 50
            assert [tuple(row) async for row in await store.sql("SELECT count(*) FROM t")] == [(50,)]

            async with store.consumer_group("tasks", topic) as group:
                assert [record.value async for record in group.records(until="end")] == values

                # A poll that is canceled after it has started must not take the next record.
                poll = asyncio.ensure_future(group.poll(timeout=None))
                await asyncio.sleep(0)
                poll.cancel()
                await topic.append(b"later")
                assert [record.value for record in await group.poll(timeout=60)] == [b"later"]

    asyncio.run(main())

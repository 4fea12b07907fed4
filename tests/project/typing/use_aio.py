"""A user's asynchronous program, as a type checker must see it: it is checked, never run. See `use.py`."""

import asyncio
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any, assert_type

import kafkalite
from kafkalite import Delivery, Record, RecordBatch, RecordMetadata, ShareRecord, TopicPartition, aio
from kafkalite.reports import CheckReport


@dataclass
class Order:
    id: int
    amount: float


async def main() -> None:
    awaited = await aio.connect("shop.klite", durability="commit")
    assert_type(awaited, aio.Store)
    async with aio.connect("shop.klite", flush_interval_ms=50) as store:
        assert_type(store, aio.Store)
        assert_type(await store.topic("raw"), aio.Topic[bytes, bytes | None])
        orders = await store.topic("orders", partitions=3, value=Order)
        assert_type(orders, aio.Topic[bytes, Order])
        assert_type(await store.topic("orders", key=str, value=Order), aio.Topic[str, Order])
        assert_type(await store.topic("keyed", key=str), aio.Topic[str, bytes | None])
        assert_type(await store.topic("lists", value=list[Order], validate=False), aio.Topic[bytes, list[Order]])
        assert_type(await store.topic("table", key=str, value=Order | None), aio.Topic[str, Order | None])
        assert_type(await store.topics(), list[str])
        assert_type(await orders.end_offsets(isolation_level="read_uncommitted"), dict[int, int])
        await store.delete_topic(orders)  # type: ignore[arg-type]  # error
        await orders.alter(retenton_ms=5)  # type: ignore[call-arg]  # error
        await store.topic("typo", retenton_ms=5)  # type: ignore[call-overload]  # error

        assert_type(await orders.append(Order(1, 2.0), key=b"k"), RecordMetadata)
        assert_type(await orders.append_many([Order(1, 2.0)]), kafkalite.OffsetRanges)
        await orders.append(None)  # type: ignore[arg-type]  # error
        async with store.producer(compression_type="zstd") as producer:
            assert_type(await producer.send(orders, Order(1, 2.0)), RecordMetadata)
            assert_type(await producer.send_many(orders, [Order(1, 2.0)]), kafkalite.OffsetRanges)
            await producer.send("orders", b"{}")
            await producer.send("orders", "text")  # type: ignore[call-overload]  # error
        store.producer(linger=1)  # type: ignore[call-arg]  # error

        assert_type(orders.read(0, start=5, until=None), AsyncIterator[Record[bytes, Order]])
        async for record in orders.read():
            assert_type(record, Record[bytes, Order])
        async for batch in orders.batches():
            assert_type(batch, RecordBatch[bytes, Order])
        async for mixed in store.read([orders, "raw"]):
            assert_type(mixed, Record[Any, Any])
        orders.read(start="first")  # type: ignore[arg-type]  # error

        async with store.consumer_group("billing", [orders], auto_offset_reset="latest") as group:
            assert_type(group, aio.ConsumerGroup[bytes, Order])
            async for one in group:
                assert_type(one, Record[bytes, Order])
            assert_type(await group.poll(), list[Record[bytes, Order]])
            assert_type(await group.lag(), dict[TopicPartition, int])
        assert_type(store.consumer_group("g", "orders"), aio.ConsumerGroup[bytes, bytes | None])
        assert_type(store.consumer_group("g", re.compile("o.*"), key=str, value=int), aio.ConsumerGroup[str, int])
        assert_type(await store.admin.groups(), list[kafkalite.GroupInfo])

        await shared(store, orders)
        async with store.producer(transactional_id="t") as producer, producer.transaction(group) as tx:
            assert_type(tx, aio.Transaction)
            assert_type(await tx.send(orders, Order(1, 2.0)), Delivery[RecordMetadata])
            assert_type(await tx.send_many("raw", [b"x"]), Delivery[kafkalite.OffsetRanges])
            await tx.send("raw", "text")  # type: ignore[call-overload]  # error
            await tx.abort()
        with store.transaction():  # type: ignore[attr-defined]  # error
            pass
        assert_type(await store.check(), CheckReport)
        assert_type((await store.backup("copy.klite")).path.name, str)


async def shared(store: aio.Store, orders: aio.Topic[bytes, Order]) -> None:
    async with store.share_group("workers", orders, dead_letter="failed") as queue:
        assert_type(queue, aio.ShareGroup[bytes, Order])
        async for job in queue:
            assert_type(job, ShareRecord[bytes, Order])
            assert_type(job.delivery_count, int)
            queue.accept(job)
            queue.release(job, delay=1)
        assert_type(await queue.poll(max_records=10), list[ShareRecord[bytes, Order]])
        assert_type(await queue.lag(), dict[TopicPartition, int])
        await queue.commit()
    assert_type(store.share_group("g", ["orders"]), aio.ShareGroup[bytes, bytes | None])
    assert_type(store.share_group("g", [orders, "raw"]), aio.ShareGroup[Any, Any])
    store.share_group("g", orders, max_deliveries=3)  # type: ignore[call-overload]  # error
    store.transaction(queue)  # type: ignore[arg-type]  # error


async def pass_on(
    tx: aio.Transaction, names: aio.Topic[str, str], record: Record[str, int], raw: Record[bytes, int]
) -> None:
    """What one call returns fits the next, without a test for None."""
    assert_type(await tx.get(names, record.key), Record[str, str] | None)
    assert_type(await tx.get("names", raw.key), Record[bytes, bytes | None] | None)
    assert_type(await names.get(record.key), Record[str, str] | None)
    await names.delete_key(record.key)
    appended = await names.append("a", delay=1)
    sent = await tx.send(names, "a", delay=1)
    await names.cancel(appended.schedule_id)
    await tx.cancel(names, sent.schedule_id)
    await tx.get(names, raw.key)  # type: ignore[misc]  # error
    await names.get(raw.key)  # type: ignore[arg-type]  # error
    await names.delete_key(raw.key)  # type: ignore[arg-type]  # error
    names.read(key=b"raw")  # type: ignore[arg-type]  # error
    names.read(key=None)  # type: ignore[arg-type]  # error
    names.read(key=record.key)  # type: ignore[arg-type]  # error
    names.batches(key=record.key)  # type: ignore[arg-type]  # error
    names.tail(key=record.key)  # type: ignore[arg-type]  # error


asyncio.run(main())


async def habits(producer: aio.Producer) -> None:
    """The errors that answer other libraries' names hide neither those names nor typos."""
    await producer.send("orders", b"", headers={"source": "web", "trace": b"1"})
    producer.produce("orders", b"")  # type: ignore[attr-defined]  # error
    producer.sned("orders", b"")  # type: ignore[attr-defined]  # error
    aio.KafkaProducer()  # type: ignore[attr-defined]  # error
    aio.conect("shop.klite")  # type: ignore[attr-defined]  # error


async def blocking_topic_in_a_transaction(tx: aio.Transaction, ledger: kafkalite.Topic[str, int]) -> None:
    assert_type(await tx.get(ledger, "ada"), kafkalite.Record[str, int] | None)
    await tx.send(ledger, 1, key="ada")
    await tx.send_many(ledger, [1], keys=["ada"])
    await tx.cancel(ledger, "id")
    await tx.send(ledger, "one")  # type: ignore[misc]  # error

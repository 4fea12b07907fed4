"""The asyncio API. The peer runs each of SQLite's calls in a thread, as aiosqlite does."""

import asyncio
import itertools

import kafkalite
from tests.benchmarks.wide.groups import job_queue
from tests.benchmarks.wide.inputs import (
    LARGE_64,
    MEDIUM,
    TYPED,
    Data,
    database,
)
from tests.benchmarks.wide.rows import count, fresh, new_name, row


def in_loop(work):
    return lambda clock: asyncio.run(work(clock))


async def async_topic(data, store, name="orders"):
    return await store.topic(name, key=str, value=data.type, partitions=data.partitions)


@row("aio-read", "sqlite3, thread", LARGE_64, TYPED[1])
def aio_read(data):
    async def ours(clock):
        async with kafkalite.aio.connect(data.store) as store:
            topic = await async_topic(data, store)
            with clock:
                return len([record.offset async for record in topic.read() if record.value])

    async def peer(clock):
        total = 0
        with database(data.db) as db, clock:
            rows = data.select(db)
            while some := await asyncio.to_thread(list, itertools.islice(rows, 500)):
                total += count(some)
        return total

    return in_loop(ours), in_loop(peer)


@row("aio-append", "sqlite3, thread", Data(300), Data(3000))
def aio_append(data):
    """Await one append after another."""

    async def ours(clock):
        async with kafkalite.aio.connect(fresh(".klite")) as store:
            topic = await async_topic(data, store)
            with clock:
                for key, value in zip(data.keys, data.values, strict=True):
                    await topic.append(value, key=key)

    async def peer(clock):
        with database(fresh(".db")) as db, clock:
            for key, value in zip(data.keys, data.values, strict=True):
                await asyncio.to_thread(data.insert, db, [value], [key], [0], None)

    return in_loop(ours), in_loop(peer)


@row("aio-transaction", "sqlite3, thread", Data(300))
def aio_transaction(data):
    async def ours(clock):
        async with kafkalite.aio.connect(fresh(".klite")) as store:
            topics = [await async_topic(data, store, name) for name in "ab"]
            with clock:
                for key, value in zip(data.keys, data.values, strict=True):
                    async with store.transaction() as tx:
                        for topic in topics:
                            await tx.send(topic, value, key=key)

    async def peer(clock):
        with database(fresh(".db")) as db, clock:
            for key, value in zip(data.keys, data.values, strict=True):
                await asyncio.to_thread(data.insert, db, [value, value], [key, key], [0, 0], None)

    return in_loop(ours), in_loop(peer)


@row("aio-gather", "sqlite3", MEDIUM)
def aio_gather(data):
    """Send each record in a task of its own."""

    async def ours(clock):
        async with kafkalite.aio.connect(fresh(".klite")) as store:
            topic = await async_topic(data, store)
            with clock:
                async with store.producer() as sender:
                    await asyncio.gather(
                        *(sender.send(topic, v, key=k) for k, v in zip(data.keys, data.values, strict=True))
                    )

    async def peer(clock):
        with database(fresh(".db")) as db, clock:
            await asyncio.gather(*(asyncio.sleep(0) for _ in data.values))  # The tasks are not kafkalite's cost.
            await asyncio.to_thread(data.insert, db, **next(data.chunks(data.size)))

    return in_loop(ours), in_loop(peer)


@row("aio-job-loop", "sqlite3", MEDIUM)
def aio_job_loop(data):
    async def ours(clock):
        async with kafkalite.aio.connect(data.store) as store:
            topic = await async_topic(data, store)
            with clock:
                async with store.share_group(new_name(), topic) as group:
                    return len([job.value async for job in group.records(until="end")])

    return in_loop(ours), job_queue(data)

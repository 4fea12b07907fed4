"""asyncio: concurrent producers, followers, consumer groups, exactly-once processing and a job queue.

    python examples/asyncio_events.py

`kafkalite.aio` provides the same API with `await`. The event loop keeps running while a task waits.
"""

import asyncio
import tempfile
from pathlib import Path

from kafkalite import aio


async def handle_request(producer: aio.Producer, clicks: aio.Topic[str, int], user: str, page: int) -> int:
    """Handle one web request. Concurrent sends share a commit, and are on disk when they return."""
    metadata = await producer.send(clicks, page, key=user)
    return metadata.offset


async def watch(clicks: aio.Topic[str, int], wanted: int) -> int:
    """Follow the topic, as a live page would. Waiting does not use a thread."""
    count = 0
    async for _ in clicks.read(start="latest", until=None):
        count += 1
        if count == wanted:
            break  # otherwise the loop waits forever
    return count


async def work(store: aio.Store, clicks: aio.Topic[str, int], done: list[int]) -> None:
    """Consume as a group member. Requesting the next record confirms the previous one."""
    async with store.consumer_group("billing", [clicks]) as group:
        async for record in group.records(until="end"):
            await asyncio.sleep(0)  # simulate slow work
            done.append(record.value)


async def bill(store: aio.Store, clicks: aio.Topic[str, int], bills: aio.Topic[str, int]) -> None:
    """Commit each bill atomically with its input offset. An exception or cancellation aborts the transaction."""
    async with store.consumer_group("bills", [clicks], enable_auto_commit=False) as group:
        async for record in group.records(until="end"):
            async with store.transaction(group) as tx:
                await tx.send(bills, record.value, key=record.key)


async def send_bills(store: aio.Store, bills: aio.Topic[str, int], sent: list[int]) -> None:
    """Consume from a job queue. Each bill goes to one worker, regardless of partition, and can be retried."""
    async with store.share_group("mailers", bills) as group:
        async for record in group.records(until="end"):
            if record.value % 50 == 0 and record.delivery_count == 1:
                group.release(record)  # the mail server was busy
            else:
                sent.append(record.value)


async def main() -> None:
    """Run the requests, watchers and workers in one event loop."""
    with tempfile.TemporaryDirectory() as directory:
        async with aio.connect(Path(directory) / "shop.klite") as store:
            clicks = await store.topic("clicks", partitions=4, key=str, value=int)
            watchers = [asyncio.create_task(watch(clicks, 200)) for _ in range(10)]
            await asyncio.sleep(0)

            async with store.producer() as producer:
                requests = [handle_request(producer, clicks, f"user {page % 7}", page) for page in range(200)]
                print("requests answered:", len(await asyncio.gather(*requests)))
            print("each of 10 watchers saw:", set(await asyncio.gather(*watchers)))

            done: list[int] = []
            await asyncio.gather(*(work(store, clicks, done) for _ in range(3)))
            print("all processed:", set(done) == set(range(200)))

            bills = await store.topic("bills", key=str, value=int)
            await bill(store, clicks, bills)
            sent: list[int] = []
            await asyncio.gather(*(send_bills(store, bills, sent) for _ in range(3)))
            print("bills sent:", len(sent), "each once:", sorted(sent) == list(range(200)))
            print("check:", "clean" if (await store.check()).ok else "damaged")


if __name__ == "__main__":
    asyncio.run(main())

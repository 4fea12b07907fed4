"""asyncio: concurrent producers, followers, consumer groups, exactly-once processing and a job queue.

    python examples/asyncio_events.py

`kafkalite.aio` provides the same API with `await`. The event loop keeps running while a task waits.
"""

import asyncio
import tempfile
from pathlib import Path

from kafkalite import aio

CLICKS = 200
WATCHERS = 10
WORKERS = 3


async def handle_request(producer: aio.Producer, clicks: aio.Topic[str, int], user: str, page: int) -> int:
    """Handle one web request. Concurrent sends share a commit, and are on disk when they return."""
    metadata = await producer.send(clicks, page, key=user)
    return metadata.offset


async def watch(clicks: aio.Topic[str, int], expected_count: int) -> int:
    """Follow the topic, as a live page would. Waiting does not use a thread."""
    count = 0
    async for _ in clicks.read(start="latest", until=None):
        count += 1
        if count == expected_count:
            break  # Otherwise the loop waits forever.
    return count


async def work(store: aio.Store, clicks: aio.Topic[str, int], processed_pages: list[int]) -> None:
    """Consume as a group member. Requesting the next record confirms the previous one."""
    async with store.consumer_group("billing", [clicks]) as group:
        async for record in group.records(until="end"):
            await asyncio.sleep(0)  # This stands in for slow work.
            processed_pages.append(record.value)


async def bill(store: aio.Store, clicks: aio.Topic[str, int], bills: aio.Topic[str, int]) -> None:
    """Commit each bill atomically with its input offset. An exception or cancellation aborts the transaction."""
    async with store.consumer_group("bills", [clicks], enable_auto_commit=False) as group:
        async for record in group.records(until="end"):
            async with store.transaction(group) as tx:
                await tx.send(bills, record.value, key=record.key)


async def send_bills(store: aio.Store, bills: aio.Topic[str, int], sent_bills: list[int]) -> None:
    """Consume from a job queue. Each bill goes to one worker, regardless of partition, and can be retried."""
    async with store.share_group("mailers", bills) as group:
        async for record in group.records(until="end"):
            is_mail_server_busy = record.value % 50 == 0 and record.delivery_count == 1
            if is_mail_server_busy:
                group.release(record)  # The bill is delivered again, to any worker.
            else:
                sent_bills.append(record.value)


async def main() -> None:
    """Run the requests, watchers and workers in one event loop."""
    with tempfile.TemporaryDirectory() as directory:
        async with aio.connect(Path(directory) / "shop.klite") as store:
            clicks = await store.topic("clicks", partitions=4, key=str, value=int)
            watchers = [asyncio.create_task(watch(clicks, CLICKS)) for _ in range(WATCHERS)]
            await asyncio.sleep(0)  # Let the watchers start, because they see only later clicks.

            async with store.producer() as producer:
                requests = [handle_request(producer, clicks, f"user {page % 7}", page) for page in range(CLICKS)]
                offsets = await asyncio.gather(*requests)
                print("requests answered:", len(offsets))
            counts = await asyncio.gather(*watchers)
            print(f"each of {WATCHERS} watchers saw:", set(counts))

            processed_pages: list[int] = []
            await asyncio.gather(*(work(store, clicks, processed_pages) for _ in range(WORKERS)))
            print("all processed:", set(processed_pages) == set(range(CLICKS)))

            bills = await store.topic("bills", key=str, value=int)
            await bill(store, clicks, bills)
            sent_bills: list[int] = []
            await asyncio.gather(*(send_bills(store, bills, sent_bills) for _ in range(WORKERS)))
            print("bills sent:", len(sent_bills), "each once:", sorted(sent_bills) == list(range(CLICKS)))

            report = await store.check()
            print("check:", "clean" if report.ok else "damaged")


if __name__ == "__main__":
    asyncio.run(main())

"""Integration tests that extend `tests/unit/aio/test_transaction.py`."""

from pathlib import Path

from kafkalite import (
    aio,
)
from tests.kit import procs
from tests.unit.aio.kit import in_loop, values

WORKER = """
import asyncio, sys
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store, store.producer() as producer:
        source, target = await store.topic("source", value=int), await store.topic("target", value=int)
        async with store.consumer_group("g", [source], enable_auto_commit=False) as group:
            async for record in group:
                async with producer.transaction(group) as tx:
                    await tx.send(target, record.value)
                    print("has sent", record.value, flush=True)
                    if record.value == 7:
                        await asyncio.sleep(3600)

asyncio.run(main())
"""


async def _booked(store: aio.Store, producer: aio.Producer) -> list[int]:
    """Book ten times each remaining value exactly once, and return those values."""
    source = await store.topic("source", value=int)
    target = await store.topic("target", value=int)
    seen: list[int] = []
    async with store.consumer_group("g", [source], enable_auto_commit=False) as group:
        async for record in group.records(until="end"):
            seen.append(record.value)
            async with producer.transaction(group) as tx:
                await tx.send(target, 10 * record.value)
    return seen


@in_loop
async def test_killed_process_duplicates_and_loses_nothing(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        source = await store.topic("source", value=int)
        target = await store.topic("target", value=int)
        await source.append_many(range(10))
        with procs.python(WORKER, path) as worker:
            worker.wait_for("has sent 7")
            worker.kill()
        assert await _booked(store, producer) == [7, 8, 9]
        assert await values(target) == [*range(7), 70, 80, 90]

"""System tests that extend `tests/default/aio/test_transaction.py`."""

from pathlib import Path

from kafkalite import (
    aio,
)
from tests.default.aio.kit import in_loop, values
from tests.default.aio.test_transaction import _booked
from tests.kit import procs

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


@in_loop
async def test_a_killed_process_leaves_nothing_twice_and_nothing_out(path: Path) -> None:
    async with aio.connect(path) as store, store.producer() as producer:
        source, target = await store.topic("source", value=int), await store.topic("target", value=int)
        await source.append_many(range(10))
        with procs.python(WORKER, path) as worker:
            worker.wait_for("has sent 7")
            worker.kill()
        assert await _booked(store, producer, None) == [7, 8, 9]
        assert await values(target) == [*range(7), 70, 80, 90]

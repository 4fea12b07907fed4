"""Integration tests that extend `tests/unit/aio/test_consumer_group.py`."""

import asyncio
from pathlib import Path

from kafkalite import aio
from tests.kit import procs
from tests.unit.aio.kit import in_loop, soon

WORKER = """
import asyncio, sys
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store:
        topic = await store.topic("t", value=int)
        async with store.consumer_group("g", [topic]) as group:
            print("joined", flush=True)
            async for record in group:
                print("got", record.value, flush=True)

asyncio.run(main())
"""


@in_loop
async def test_member_takes_over_the_partitions_of_a_killed_process(path: Path) -> None:
    async with aio.connect(path) as store:
        topic = await store.topic("t", partitions=2, value=int)
        with procs.python(WORKER, path) as worker:
            worker.wait_for("joined")
            async with store.consumer_group("g", [topic]) as group:
                seen: set[int] = set()

                async def work() -> None:
                    async for record in group:
                        seen.add(record.value)

                working = asyncio.create_task(work())
                await soon(lambda: len(group.assignment) == 1)
                worker.kill()
                for number in range(20):
                    await topic.append(number, partition=number % 2)
                await soon(lambda: seen == set(range(20)))
                group.stop()
                await working

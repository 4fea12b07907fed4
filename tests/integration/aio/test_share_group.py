"""Integration tests that extend `tests/unit/aio/test_share_group.py`."""

import asyncio
from pathlib import Path

from kafkalite import (
    aio,
)
from tests.kit import procs
from tests.unit.aio.kit import PATIENCE, in_loop, sockets, soon

WORKER = """
import asyncio, sys
from kafkalite import aio

async def main():
    async with aio.connect(sys.argv[1]) as store:
        async with store.share_group("g", ["jobs"]) as group:
            async for record in group:
                print("has", record.value, flush=True)
                await asyncio.sleep(3600)

asyncio.run(main())
"""


@in_loop
async def test_records_of_a_killed_process_reach_a_waiting_member(path: Path) -> None:
    async with aio.connect(path) as store:
        jobs = await store.topic("jobs")
        await jobs.append(b"1")
        with procs.python(WORKER, path) as worker:
            worker.wait_for("has")
            async with store.share_group("g", [jobs]) as group:
                waiting = asyncio.create_task(group.poll(timeout=PATIENCE))
                await soon(lambda: sockets(store) != [])
                worker.kill()
                assert [(record.value, record.delivery_count) for record in await waiting] == [(b"1", 2)]

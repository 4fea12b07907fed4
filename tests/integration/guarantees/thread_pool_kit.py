"""A program whose loop hands its records to a thread pool, which sends the output. Tests run it in a child."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import kafkalite
from kafkalite import aio

LINGER_MS = 300
"""Long enough for most kills to find output in the buffer."""


def copy(path: str, kind: str, api: str, has_sensor: bool) -> None:
    """Copy the topic `in` to `out`, and print each value that the loop has finished."""
    with kafkalite.connect(path) as store, store.producer(linger_ms=LINGER_MS) as producer:
        output = store.topic("out", value=int)
        sensor = store.producer(holds_progress=False) if has_sensor else None
        settings = {"auto_commit_interval_ms": 10} if kind == "consumer_group" else {"max_delivery_count": 100}

        def process(value: int) -> None:
            producer.send(output, value)
            if sensor is not None:
                sensor.send("readings", b"21.5")
            time.sleep(0.002)
            print("sent", value, flush=True)

        async def loop_with_asyncio(threads: ThreadPoolExecutor) -> None:
            async with aio.connect(path) as connection:
                source = await connection.topic("in", value=int)
                group: Any = getattr(connection, kind)("copy", source, **settings)
                async with group:
                    async for record in group.records(until="end"):
                        await asyncio.get_running_loop().run_in_executor(threads, process, record.value)

        with ThreadPoolExecutor(3) as threads:
            if api == "asyncio":
                asyncio.run(loop_with_asyncio(threads))
                return

            with getattr(store, kind)("copy", store.topic("in", value=int), **settings) as group:
                for record in group.records(until="end"):
                    threads.submit(process, record.value).result()
